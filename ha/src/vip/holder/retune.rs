//! Changes the settings of a running holder.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::election::protocol_settings;
use super::slot::AddressSlot;
use super::{Action, Holder, event};
use crate::events::Severity;
use crate::time::Time;
use crate::vip::speaker::vrrp::PRIORITY_OWNER;
use crate::vip::{Mode, Protocol, Role, VipSettings, families};

/// Copies one key of the configuration.
type Copy = fn(&mut VipSettings, &VipSettings);

/// The configuration keys that may change while an election runs. Priority, mode and group have their own setters.
const KEYS: [(&str, Copy); 17] = [
    ("name", |to, from| to.name.clone_from(&from.name)),
    ("list of addresses", |to, from| to.addresses.clone_from(&from.addresses)),
    ("prefix length", |to, from| to.prefixes.clone_from(&from.prefixes)),
    ("unadvertised", |to, from| to.unadvertised.clone_from(&from.unadvertised)),
    ("routes", |to, from| to.routes.clone_from(&from.routes)),
    ("announce_interval", |to, from| to.announce_interval = from.announce_interval),
    ("probes", |to, from| to.probes = from.probes),
    ("preempt", |to, from| to.preempt = from.preempt),
    ("preempt_delay", |to, from| to.preempt_delay = from.preempt_delay),
    ("interval", |to, from| to.interval = from.interval),
    ("password", |to, from| to.password.clone_from(&from.password)),
    ("auth", |to, from| to.auth.clone_from(&from.auth)),
    ("checksum", |to, from| to.checksum = from.checksum),
    ("peers", |to, from| to.peers.clone_from(&from.peers)),
    ("min_ttl", |to, from| to.min_ttl = from.min_ttl),
    ("drain_deadline", |to, from| to.drain_policy.deadline = from.drain_policy.deadline),
    ("at_deadline", |to, from| to.drain_policy.at_deadline = from.drain_policy.at_deadline),
];

impl VipSettings {
    /// The first changed setting with which the election cannot continue.
    #[must_use]
    pub fn restart_cause(&self, new: &Self) -> Option<&'static str> {
        let causes = [
            ("`protocol`", self.protocol != new.protocol),
            ("`id`", self.id != new.id),
            ("`virtual_mac`", self.virtual_mac != new.virtual_mac),
            ("`routed`", self.routed != new.routed),
            // The interval is a part of the rank.
            ("the `interval` of CARP", new.protocol == Protocol::Carp && self.interval != new.interval),
            ("the advertised address families", families(&self.addresses).ne(families(&new.addresses))),
            ("all addresses", !self.all_addresses().any(|address| new.has_address(address))),
            (
                "the owner (priority 255)",
                (self.priority == PRIORITY_OWNER) != (new.priority == PRIORITY_OWNER),
            ),
            (
                "the interfaces in the node file",
                self.interface != new.interface
                    || self.interfaces != new.interfaces
                    || self.track_interfaces != new.track_interfaces,
            ),
        ];
        causes.into_iter().find(|(_, has_changed)| *has_changed).map(|(cause, _)| cause)
    }
}

impl Holder {
    /// Whether the election can continue with these settings.
    #[must_use]
    pub fn can_retune(&self, new: &VipSettings) -> bool {
        let mut as_new = VipSettings { priority: new.priority, mode: new.mode, ..self.settings.clone() };
        as_new.sync_group.clone_from(&new.sync_group);
        // This follows from the services, and is no key of the address.
        as_new.drain_policy.for_connections_only = new.drain_policy.for_connections_only;
        // The election does not depend on these.
        (as_new.spread, as_new.ports) = (new.spread.clone(), new.ports.clone());
        KEYS.iter().for_each(|(_, copy)| copy(&mut as_new, new));
        self.settings.restart_cause(new).is_none() && as_new == *new
    }

    /// Takes over all that [`Holder::can_retune`] allows, but priority, mode and group. The role stays as it is.
    pub fn retune(&mut self, now: Time, new: &VipSettings) -> Vec<Action> {
        let mut changed = Vec::new();
        for (key, copy) in KEYS {
            let before = self.settings.clone();
            copy(&mut self.settings, new);
            changed.extend((self.settings != before).then_some(key));
        }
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
        let said = self.speaker.retune(now, protocol_settings(&self.settings, 0));
        actions.extend(self.follow(now, said));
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
