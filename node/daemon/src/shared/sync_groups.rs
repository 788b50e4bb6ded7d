//! Which addresses move together, and which services count for them, in the ranking and in planned moves alike. Pure.

use std::collections::{HashMap, HashSet};

/// An address without a `sync_group` is a group of its own.
#[derive(Default)]
pub(crate) struct SyncGroups {
    /// The number of each address's group.
    numbers: HashMap<String, usize>,
    /// The services behind each group that has any.
    services: HashMap<usize, HashSet<String>>,
    /// The services whose addresses are known. Any other one counts everywhere.
    located: HashSet<String>,
}

impl SyncGroups {
    /// `vips`: the name and the `sync_group` of each address.
    pub(crate) fn new<'v>(vips: impl Iterator<Item = (&'v str, Option<&'v str>)>) -> Self {
        let mut groups = Self::default();
        let mut named = HashMap::new();
        for (position, (vip, group)) in vips.enumerate() {
            let number = group.map_or(position, |group| *named.entry(group).or_insert(position));
            groups.numbers.insert(vip.to_owned(), number);
        }
        groups
    }

    pub(crate) fn add_service(&mut self, name: &str, vips: &[String], has_listener: bool) {
        if has_listener || !vips.is_empty() {
            self.located.insert(name.to_owned());
        }
        for number in vips.iter().filter_map(|vip| self.numbers.get(vip)) {
            self.services.entry(*number).or_default().insert(name.to_owned());
        }
    }

    pub(crate) fn move_together(&self, vip: &str, other: &str) -> bool {
        self.numbers.get(vip) == self.numbers.get(other)
    }

    /// The services behind the group of an address; `None` if it has none.
    pub(crate) fn services_of(&self, vip: &str) -> Option<&HashSet<String>> {
        self.services.get(self.numbers.get(vip)?)
    }

    /// A group without services, such as the servers' gateway, follows all of them.
    pub(crate) fn counts_for(&self, service: &str, vip: &str) -> bool {
        !self.located.contains(service) || self.services_of(vip).is_none_or(|own| own.contains(service))
    }
}
