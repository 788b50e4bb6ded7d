//! Servers that fail in the middle of an answer. The client gets everything that has arrived from the server,
//! and is then reset, so that it does not take half an answer for a whole one.
//!
//! ```text
//! relaying --> [ broken, relaying ]  what the server has sent is read to its end, and written
//!                   |
//!                   +--> [ broken, lingering ]  the kernel has all of it; the reset waits until the client has acknowledged it
//!                   +--> [ lingering ]  the server had ended in an orderly way before it failed (linger.rs)
//! ```

use super::connection::{Connection, Outcome, Stage};
use super::local::Local;
use super::reactor::Ready;
use super::slots::Key;
use crate::ending::{By, Phase};

/// The result of a turn for the direction from a failed server to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remaining {
    /// More can be written, or read.
    More,
    /// It waits for the client.
    Blocked,
    /// Everything has been passed on, including the server's end.
    Over,
    /// Everything has been passed on, and there was no orderly end.
    CutOff,
}

impl Connection {
    /// Continues a connection whose server has failed.
    pub(super) fn deliver(&mut self, rest: Remaining, key: Key, local: &mut Local) -> Option<Outcome> {
        self.is_broken = true;
        self.release_lease(local);
        self.course.blame(self.course.first_to_close(), Phase::Data);
        match rest {
            Remaining::Over => return self.begin_lingering(key, local),
            Remaining::CutOff => return self.break_off(key, local),
            Remaining::More => self.requeue(key, local),
            Remaining::Blocked => {}
        }
        self.discard_input(key, local)
    }

    /// Ends the connection to a server that is down, so that its client connects again and gets another one.
    pub(super) fn abandon_server(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        if self.stage != Stage::Relaying {
            return None;
        }
        self.server.as_mut()?.give_up();
        self.course.blame(By::Down, Phase::Data);
        self.is_broken = true;
        self.relay(key, local)
    }

    /// The kernel has everything for the client. A reset now would destroy what the client has not received
    /// yet.
    fn break_off(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        if let Some(server) = self.server.take() {
            server.abort();
        }
        self.give_pipes_back(local);
        self.stage = Stage::Lingering;
        self.is_delivered(key, local)
    }

    /// Resets the client when it has acknowledged everything. Called once a tick, because the kernel does not
    /// report that.
    pub(super) fn is_delivered(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        let left = self.client.on_its_way();
        if left == 0 || self.client.ready().any(Ready::ERROR.with(Ready::FAILED)) {
            return Some(Outcome::Aborted);
        }
        if self.takes_more(left) {
            local.timeouts.moved(key.index());
        }
        local.breaking.push(key);
        None
    }

    /// Whether the client has acknowledged something since the last call; `left` bytes are still on their way
    /// to it.
    pub(super) fn takes_more(&mut self, left: u32) -> bool {
        let before = std::mem::replace(&mut self.on_its_way, left);
        0 < left && left < before
    }
}
