//! The role of a node that only watches: another daemon moves the address.

use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::shown;

use super::{Action, Holder, event};
use crate::vip::Role;

impl Holder {
    /// Watch mode: the role is what the kernel shows.
    pub(super) fn watched(&mut self, now: Time, obstacle: Option<String>) -> Vec<Action> {
        let interface = self.interfaces_found();
        // An address of ours is from before a change of the mode, and about to be removed.
        let here = self.configured().filter(|place| place.presence.any() && !place.ours);
        let here: Vec<IpAddr> = here.map(|place| place.address).collect();
        let (role, why) = match obstacle {
            Some(why) => (Role::Down, why),
            None if !here.is_empty() => (Role::Active, format!("{} is on {interface}", shown(&here))),
            None => {
                let all = self.shown_addresses();
                (Role::Standby, format!("{all} is not on {interface}"))
            }
        };
        if role == self.role {
            self.reason = why;
            return Vec::new();
        }
        self.enter(now, role, why.clone());
        let severity = if role == Role::Down { Severity::Warning } else { Severity::Info };
        let mut actions = vec![event(severity, format!("this node {}", role.describe()), why)];
        if let (Role::Active, Some(unready)) = (role, &self.unready) {
            let what = "this node holds the address but is not ready".to_owned();
            actions.push(event(Severity::Warning, what, unready.clone()));
        }
        actions
    }
}
