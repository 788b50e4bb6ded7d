//! The changes of settings with which a running election can continue.

use super::{PRIORITY_OWNER, Protocol, VipSettings, families};

/// Copies one key of the configuration.
type CopyKey = fn(&mut VipSettings, &VipSettings);

/// The configuration keys that may change while an election runs. Priority, mode and group have their own setters.
const KEYS: [(&str, CopyKey); 17] = [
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

    /// Whether the election can continue with these settings.
    #[must_use]
    pub fn can_change_to(&self, new: &Self) -> bool {
        let mut as_new = Self { priority: new.priority, mode: new.mode, ..self.clone() };
        as_new.sync_group.clone_from(&new.sync_group);
        // These follow from the services, and are no keys of the address.
        as_new.drain_policy.has_udp_service = new.drain_policy.has_udp_service;
        as_new.drain_policy.for_connections_only = new.drain_policy.for_connections_only;
        // The election does not depend on these.
        as_new.spread.clone_from(&new.spread);
        as_new.ports.clone_from(&new.ports);
        KEYS.iter().for_each(|(_, copy)| copy(&mut as_new, new));
        self.restart_cause(new).is_none() && as_new == *new
    }

    /// Copies the keys that may change while an election runs, and returns the names of those that have changed.
    pub fn adopt_keys(&mut self, new: &Self) -> Vec<&'static str> {
        let mut changed = Vec::new();
        for (key, copy) in KEYS {
            let before = self.clone();
            copy(self, new);
            changed.extend((*self != before).then_some(key));
        }
        changed
    }
}
