//! Changes the settings of a running holder.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, VipSettings};

use super::slot::AddressSlot;
use super::{Action, Holder, event};
use crate::vip::Role;
use crate::vip::election::settings::protocol_settings;

impl Holder {
    /// Takes over all that [`VipSettings::can_change_to`] allows, but priority, mode and group. The role stays as it is.
    pub fn retune(&mut self, now: Time, new: &VipSettings) -> Vec<Action> {
        let changed = self.settings.adopt_keys(new);
        if changed.is_empty() {
            return Vec::new();
        }
        let what = format!("the election continues with another {}", changed.join(", "));
        let told = event(Severity::Info, what, "the configuration has changed".to_owned());
        let mut actions = vec![told];
        actions.extend(self.follow_addresses());
        if self.settings.mode == Mode::Watch {
            return actions;
        }
        if let Some((due, _)) = &mut self.announce {
            *due = (*due).min(now + self.settings.announce_interval);
        }
        // A running election ignores the initial counter.
        let message = self.election.retune(now, protocol_settings(&self.settings, 0));
        actions.extend(self.follow(now, message));
        actions
    }

    /// Adds the addresses that are new in the settings, and removes those that have left them. The others stay.
    fn follow_addresses(&mut self) -> Vec<Action> {
        let mut before: BTreeMap<IpAddr, AddressSlot> =
            std::mem::take(&mut self.places).into_iter().map(|place| (place.address, place)).collect();
        let holds = self.settings.mode == Mode::Hold && self.role == Role::Active;
        let mut actions = Vec::new();
        for address in self.settings.all_addresses() {
            let place = before.remove(&address);
            if holds && place.as_ref().is_none_or(|place| place.retired) {
                let pending = self.adding.get_or_insert_default();
                pending.waiting.push(address);
                pending.newly_configured.push(address);
                actions.push(Action::AddAddress(address));
            }
            self.places.push(match place {
                Some(place) if holds => AddressSlot { retired: false, remove_retry: None, ..place },
                Some(place) => AddressSlot { retired: false, ..place },
                None => AddressSlot::new(address),
            });
        }
        // A slot that is not ours is still needed if the kernel is adding its address.
        for place in
            before.into_values().filter(|place| place.ours || !place.retired || self.adding.is_some())
        {
            actions.extend((place.ours && !place.retired).then(|| place.remove()));
            self.places.push(AddressSlot { retired: true, ..place });
        }
        actions
    }
}
