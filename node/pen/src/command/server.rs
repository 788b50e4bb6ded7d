//! `server N …`.

use super::{Refusal, Response, Run, done, refuse, whole};
use crate::environment::Effect;
use crate::model::{Host, SLOTS_MAX, ServerId, Slot};
use crate::words::number;

/// The text that `write` prints for a slot without a server. The words after it have no meaning.
const UNSET_WORD: &str = "(unknown";

impl Run<'_> {
    /// Sets any number of pairs in any order. As in Pen, pairs before a wrong one take effect, unknown keys
    /// are skipped, and an invalid address ends the command.
    pub(super) fn server(&mut self, args: &[&str]) -> Response {
        let Some((slot, pairs)) = args.split_first() else { return refuse("server: which one?") };
        let given = whole("server", slot)?;
        let Some(slot) = usize::try_from(given).ok().filter(|slot| *slot < SLOTS_MAX) else {
            return refuse(format!("server: {given} is not from 0 to {}", SLOTS_MAX - 1));
        };
        if self.pen.servers.len() <= slot {
            self.pen.servers.resize_with(slot + 1, Slot::default);
        }
        self.changed = true;
        let mut wrong = None;
        for pair in pairs.chunks(2) {
            if *pair == ["address", UNSET_WORD] {
                break;
            }
            let done = match pair {
                [key, value] => self.server_pair(slot, key, value)?,
                [key, ..] => Err(format!("server: '{key}' without a value")),
                [] => Ok(()),
            };
            wrong = wrong.or(done.err());
        }
        wrong.map_or_else(done, refuse)
    }

    /// Returns `Ok(Err(_))` if this pair is wrong but the following ones still count.
    fn server_pair(&mut self, slot: usize, key: &str, value: &str) -> Result<Result<(), String>, Refusal> {
        if key == "address" {
            let host = self.host(value)?;
            self.pen.servers[slot].host = host;
            return Ok(Ok(()));
        }
        if key == "port" {
            let Some(port) = self.port(value) else {
                return Ok(Err(format!("server: '{value}' is not a port")));
            };
            self.pen.servers[slot].port = port;
            return Ok(Ok(()));
        }
        let known = ["acl", "max", "hard", "blacklist", "weight", "prio"].contains(&key);
        if !known {
            return Ok(Err(format!("server: there is no '{key}' to set")));
        }
        let Some(value) = number(value) else {
            return Ok(Err(format!("server: {key}: '{value}' is not a number")));
        };
        let server = &mut self.pen.servers[slot];
        match key {
            "acl" => server.acl = value,
            "max" => server.max = value,
            "hard" => server.hard = value,
            "weight" => server.weight = value,
            "prio" => server.prio = value,
            _ => {
                let seconds = u32::try_from(value).unwrap_or(0);
                self.effects.push(Effect::Blacklist { server: ServerId::Regular(slot), seconds });
            }
        }
        Ok(Ok(()))
    }

    fn host(&self, word: &str) -> Result<Host, Refusal> {
        let found = Host::find(word, self.environment.names);
        found.map_or_else(|| refuse(format!("server: unknown or invalid address [{word}]")), Ok)
    }

    fn port(&self, word: &str) -> Option<u16> {
        match number(word) {
            Some(port) => u16::try_from(port).ok(),
            None => self.environment.names.port(word, self.pen.transport),
        }
    }
}
