//! The states of the servers that an upgrade passes to the new process.

use std::collections::{HashMap, HashSet};

use cygnet_base::coverage;
use cygnet_config::model::{Endpoint, Role};

use super::{Key, State, key_of};
use crate::hash::hash_of_name;

/// The results of the previous process's checks.
#[derive(Debug)]
pub struct Inherited {
    not_up: HashMap<Key, State>,
    checked: Option<HashSet<u32>>,
}

impl Inherited {
    /// `not_up`: service, name and state.
    /// `checked`: the fingerprints of all servers, if they are known.
    #[must_use]
    pub fn new(not_up: impl IntoIterator<Item = (String, String, State)>, checked: Option<Vec<u32>>) -> Self {
        let states = not_up.into_iter().map(|(service, server, state)| (key_of(&service, &server), state));
        Self { not_up: states.collect(), checked: checked.map(HashSet::from_iter) }
    }

    /// The state in which a server starts. An apply during the upgrade may have added it, or moved its name.
    pub(super) fn state(&self, key: &Key, address: &Endpoint, role: Role) -> State {
        if self.checked.as_ref().is_some_and(|checked| !checked.contains(&fingerprint(key, address, role))) {
            coverage::mark("primary: a server changes its name during an upgrade");
            return State::Unknown;
        }
        self.not_up.get(key).copied().unwrap_or(State::Up)
    }
}

/// Identifies what a verdict is about. It is short, because the upgrade's message has one for each server.
pub(super) fn fingerprint((service, server): &Key, address: &Endpoint, role: Role) -> u32 {
    (hash_of_name(&format!("{service} {server} {address} {role:?}")) >> 32) as u32
}
