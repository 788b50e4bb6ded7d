//! Recognises the services of the last configuration under other names.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use cygnet_config::all_servers;
use cygnet_config::model::{Role, Service};
use serde::{Deserialize, Serialize};

/// The services of a configuration, by name. An upgrade passes them between processes as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Identities(BTreeMap<Arc<str>, Identity>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Identity {
    listen: Vec<String>,
    servers: HashSet<String>,
    /// The services for writers and for readers have the same servers, and differ in this. `None`: any role passes.
    needs_primary: Option<bool>,
}

impl Identity {
    fn of(service: &Service) -> Self {
        Self {
            listen: service.listen.iter().map(ToString::to_string).collect(),
            servers: all_servers(service).map(|server| server.address.to_string()).collect(),
            needs_primary: (service.role() != Role::Any).then(|| service.role() == Role::Primary),
        }
    }

    fn shares_a_server(&self, other: &Self) -> bool {
        !self.servers.is_disjoint(&other.servers)
    }

    fn has_listeners_of(&self, other: &Self) -> bool {
        !self.listen.is_empty() && self.listen == other.listen
    }
}

impl Identities {
    pub fn of<'a>(services: impl IntoIterator<Item = &'a Service>) -> Self {
        Self(
            services
                .into_iter()
                .map(|service| (service.name.as_str().into(), Identity::of(service)))
                .collect(),
        )
    }

    /// Records the next configuration, and returns the new name of each renamed service by its old one.
    ///
    /// A renamed service keeps one of its servers. Where a name is in both configurations, the listeners must have moved too:
    /// two services that exchange only their servers keep their identities.
    pub fn update(&mut self, next: Self) -> HashMap<Arc<str>, Arc<str>> {
        let mut before = std::mem::replace(self, next).0;
        let mut unmatched = Vec::new();
        for (name, new) in &self.0 {
            match before.get(name) {
                Some(old)
                    if old.listen == new.listen
                        || old.needs_primary == new.needs_primary && old.shares_a_server(new) =>
                {
                    before.remove(name);
                }
                old => unmatched.push((name, new, old.is_none())),
            }
        }
        let mut users: HashMap<String, Vec<Arc<str>>> = HashMap::new();
        for (name, old) in before.iter().rev() {
            old.servers
                .iter()
                .for_each(|server| users.entry(server.clone()).or_default().push(Arc::clone(name)));
        }
        let mut renamed = HashMap::new();
        for by_listeners in [true, false] {
            unmatched.retain(|(name, new, has_new_name)| {
                let is_evident = |old_name: &&Arc<str>| {
                    before.get(*old_name).is_some_and(|old| match by_listeners {
                        true => old.has_listeners_of(new),
                        false => *has_new_name && !self.0.contains_key(*old_name),
                    })
                };
                let candidates = new.servers.iter().filter_map(|it| users.get(it)?.iter().rfind(is_evident));
                let Some(old_name) = candidates.min().cloned() else { return true };
                for server in before.remove(&old_name).into_iter().flat_map(|old| old.servers) {
                    // The first candidates are at the end, where a removal is cheap.
                    users.get_mut(&server).and_then(|all| all.pop_if(|last| *last == old_name));
                }
                renamed.insert(old_name, Arc::clone(name));
                false
            });
        }
        renamed
    }
}
