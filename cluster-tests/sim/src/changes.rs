//! The requests of operators and workers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::state::{Admin, AnnounceTicketKey, ClientRecord, ConfirmConfig, Kind, PutConfig, SetServer};

use crate::clock::unix_ms;
use crate::process::{Input, change};
use crate::world::{Event, World};

/// The longest trial of a configuration, ms. Short enough to be over when the cluster has to have converged.
const TRIAL_MS_MAX: u64 = 3000;

/// The number of distinct clients.
const CLIENTS: u64 = 40;

impl World {
    /// A change or a client record at a random node, until all faults are over.
    pub fn next_change(&mut self) {
        if self.healed {
            return;
        }
        let mean = u64::try_from(self.plan.change_gap.as_millis()).unwrap_or(100);
        let gap = Duration::from_millis(self.load.between(1, mean * 2));
        self.after(gap, Event::Change);
        let node = self.load.between(1, self.plan.nodes);
        let input = match self.load.below(10) {
            0 => self.on_trial(node),
            1..=3 => self.put(),
            4 if self.load.per_mille(200) => self.hurry_tickets(node),
            4 => self.set_server(),
            5 => self.read(node),
            _ => self.client_record(),
        };
        self.send_input(node, input);
    }

    pub fn burst(&mut self, node: u64) {
        let changes = self.load.between(10, 120);
        for _ in 0..changes {
            let input = if self.load.per_mille(300) { self.put() } else { self.client_record() };
            self.send_input(node, input);
        }
    }

    fn put(&mut self) -> Input {
        self.changes += 1;
        let length = usize::try_from(self.load.below(300)).unwrap_or(0);
        let text = format!("change {} {}", self.changes, "x".repeat(length));
        // Now and then with `if_version`.
        let if_version = self.load.per_mille(100).then(|| self.load.below(50));
        change(Kind::PutConfig(PutConfig { text, if_version, ..PutConfig::default() }))
    }

    /// A configuration on trial, or a confirmation: of the version that this node sees on trial, or of another.
    fn on_trial(&mut self, node: u64) -> Input {
        let version = self.core(node).map_or(0, |core| core.state().version());
        if self.load.per_mille(300) {
            let version = version.saturating_sub(self.load.below(2));
            return change(Kind::ConfirmConfig(ConfirmConfig { version, author: "anna".to_owned() }));
        }
        self.changes += 1;
        let put = PutConfig {
            text: format!("trial {}", self.changes),
            unix_ms: unix_ms(self.now),
            confirm_within_ms: Some(self.load.between(200, TRIAL_MS_MAX)),
            ..PutConfig::default()
        };
        change(Kind::PutConfig(put))
    }

    /// An operator does not like the key of session tickets any more.
    fn hurry_tickets(&mut self, node: u64) -> Input {
        let after = self.core(node).map_or(0, |core| core.state().tickets().newest());
        let (unix_ms, author) = (unix_ms(self.now), "anna".to_owned());
        let announce = AnnounceTicketKey { after, unix_ms, encrypted: vec![0], hurry: true, author };
        change(Kind::AnnounceTicketKey(announce))
    }

    fn set_server(&mut self) -> Input {
        let state = if self.load.per_mille(500) { Admin::Drain } else { Admin::Ready };
        let server = format!("s{}", self.load.below(6));
        let service = "web".to_owned();
        change(Kind::SetServer(SetServer { service, server, state: state as i32 }))
    }

    fn client_record(&mut self) -> Input {
        let client = IpAddr::from([10, 0, 0, u8::try_from(self.load.below(CLIENTS)).unwrap_or(0)]);
        let server: Arc<str> = format!("s{}", self.load.below(6)).into();
        // The wall clocks of the nodes differ, and are set back now and then.
        let seen = u32::try_from(unix_ms(self.now) / 1000 + self.load.below(5)).unwrap_or(0);
        let records = vec![ClientRecord { service: "web".into(), client, server, seen }];
        Input::Clients { records, dropped: 0 }
    }

    /// When all is well again, a change must be possible.
    pub fn propose_last_change(&mut self) {
        let able: Vec<u64> =
            self.machines.iter().map(|machine| machine.id).filter(|id| self.core(*id).is_some()).collect();
        let node = self.load.pick(&able).copied().unwrap_or(1);
        self.trace.note(self.now, node, format_args!("is asked for the last change"));
        let text = "the last change".to_owned();
        self.last_change = Some(text.clone());
        self.send_input(node, change(Kind::PutConfig(PutConfig { text, ..PutConfig::default() })));
    }
}
