//! Switches a running holder between taking part in the election and only watching it.

use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use super::{Action, Holder};
use crate::vip::election;
use crate::vip::election::settings::protocol_settings;

/// The reason for leaving the election.
const WATCHES: &str = "this node only watches from now on";

impl Holder {
    /// Changes the mode. An Active router that begins to watch removes its addresses and resigns.
    pub fn set_mode(&mut self, now: Time, mode: Mode) -> Vec<Action> {
        let message = match mode {
            Mode::Watch => self.election.stop(WATCHES).into_iter().map(down_to_standby).collect(),
            // The election has missed the changes of settings while it was out of the election.
            Mode::Hold => self.election.retune(now, protocol_settings(&self.settings, 0)),
        };
        self.settings.mode = mode;
        let mut actions = self.follow(now, message);
        if mode == Mode::Hold {
            self.enter(now, self.election.role(), self.reason.clone());
        }
        actions.extend(self.settle(now));
        actions
    }
}

/// A router that watches without having the address is a standby, although its election is down.
fn down_to_standby(action: election::Action) -> election::Action {
    match action {
        election::Action::BecomeDown(reason) => election::Action::BecomeStandby(reason),
        other => other,
    }
}
