//! Recognises the services of the last configuration under other names.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use cygnet_config::all_servers;
use cygnet_config::model::{Endpoint, Role, Service};

/// The services of the last configuration, by name.
#[derive(Debug, Default)]
pub(super) struct Identities(BTreeMap<Arc<str>, Identity>);

#[derive(Debug)]
struct Identity {
    listen: Vec<Endpoint>,
    servers: HashSet<Endpoint>,
    /// The services for writers and for readers have the same servers, and differ in this.
    role: Role,
}

impl Identity {
    fn of(service: &Service) -> Self {
        let servers = all_servers(service).map(|server| server.address.clone()).collect();
        Self { listen: service.listen.clone(), servers, role: service.role() }
    }

    fn shares_a_server(&self, other: &Self) -> bool {
        !self.servers.is_disjoint(&other.servers)
    }

    fn has_listeners_of(&self, other: &Self) -> bool {
        !self.listen.is_empty() && self.listen == other.listen
    }
}

impl Identities {
    /// Records the next configuration, and returns the new name of each renamed service by its old one.
    ///
    /// A renamed service keeps one of its servers. Where a name is in both configurations, the listeners must have moved too:
    /// two services that exchange only their servers keep their identities.
    pub(super) fn update(&mut self, services: &[Service]) -> HashMap<Arc<str>, Arc<str>> {
        let next = services.iter().map(|service| (Arc::from(service.name.as_str()), Identity::of(service)));
        let mut before = std::mem::replace(&mut self.0, next.collect());
        let mut unmatched = Vec::new();
        for (name, new) in &self.0 {
            match before.get(name) {
                Some(old) if old.listen == new.listen || old.role == new.role && old.shares_a_server(new) => {
                    before.remove(name);
                }
                old => unmatched.push((name, new, old.is_none())),
            }
        }
        let mut renamed = HashMap::new();
        for by_listeners in [true, false] {
            unmatched.retain(|(name, new, has_new_name)| {
                let fits = |(old_name, old): &(&Arc<str>, &Identity)| {
                    let is_evident = match by_listeners {
                        true => old.has_listeners_of(new),
                        false => *has_new_name && !self.0.contains_key(*old_name),
                    };
                    is_evident && old.shares_a_server(new)
                };
                let Some(old_name) = before.iter().find(fits).map(|(name, _)| Arc::clone(name)) else {
                    return true;
                };
                before.remove(&old_name);
                renamed.insert(old_name, Arc::clone(name));
                false
            });
        }
        renamed
    }
}
