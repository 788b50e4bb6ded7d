//! Translates between the names that an old process knows and the current ones. Servers and services may have been
//! renamed since the hand-over.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use cygnet_traffic::plan::{Identities, Plan};
use cygnet_traffic::proxy::{ConnectionFilter, OpenConnection};

use super::query::Count;
use crate::types::counts::Upstream;

/// The connections of an old process, by the current names of their servers.
pub(crate) type Sessions = BTreeMap<Upstream, Vec<Count>>;

/// The current names of an old process's services. The old process keeps them, because it outlives the processes that have
/// seen the renames.
#[derive(Default)]
pub(crate) struct ServiceNames {
    latest: Identities,
    /// By the name at the hand-over. A service is missing once it is removed and another one has taken its name.
    current: HashMap<Arc<str>, Arc<str>>,
}

impl ServiceNames {
    pub(crate) fn new(plan: &Plan) -> Self {
        let names =
            plan.services.iter().map(|service| (Arc::clone(&service.name), Arc::clone(&service.name)));
        Self { latest: plan.identities(), current: names.collect() }
    }

    pub(crate) fn follow(&mut self, next: Identities) {
        let renamed = self.latest.update(next);
        let taken: BTreeSet<_> = renamed.values().collect();
        self.current.retain(|_, name| renamed.contains_key(name) || !taken.contains(name));
        for name in self.current.values_mut() {
            *name = Arc::clone(renamed.get(name).unwrap_or(name));
        }
    }

    pub(crate) fn current(&self, former: &str) -> Option<&str> {
        self.current.get(former).map(AsRef::as_ref)
    }
}

/// A server is recognised by its address. One that the plan lacks keeps its name.
pub(crate) fn by_current_names(plan: &Plan, counts: Vec<Count>) -> Sessions {
    let by_name: HashMap<&str, _> = plan.services.iter().map(|service| (&*service.name, service)).collect();
    let current = |Count { upstream, current_service, .. }: &Count| {
        let service = current_service.as_ref().unwrap_or(&upstream.service);
        let servers = by_name.get(service.as_str()).map_or(&[][..], |service| &service.servers);
        let named = servers.iter().filter(|server| *server.name == upstream.server);
        let server = named.chain(servers).find(|server| server.address.to_string() == upstream.address);
        Upstream::new(service, server.map_or(&upstream.server, |server| &server.name), &upstream.address)
    };
    let mut sessions = Sessions::new();
    for count in counts {
        sessions.entry(current(&count)).or_default().push(count);
    }
    sessions
}

/// Each server with sessions, under its current and its former names.
fn pairs(sessions: &Sessions) -> impl Iterator<Item = (&Upstream, &Upstream)> {
    sessions.iter().flat_map(|(current, counts)| counts.iter().map(move |count| (current, &count.upstream)))
}

/// The filters that select in the old process what `filter` selects by the current names.
pub(crate) fn former_filters(sessions: &Sessions, filter: &ConnectionFilter) -> Vec<ConnectionFilter> {
    let matches = |upstream: &Upstream| filter.has_names(&upstream.service, Some(&upstream.server));
    if pairs(sessions).all(|(current, former)| matches(current) == matches(former)) {
        return vec![filter.clone()];
    }
    let selected = pairs(sessions).filter(|(current, _)| matches(current));
    let names: BTreeSet<_> = selected.map(|(_, former)| (&former.service, &former.server)).collect();
    let with_names = |(service, server): (&String, &String)| ConnectionFilter {
        service: Some(service.clone()),
        server: Some(server.clone()),
        ..filter.clone()
    };
    names.into_iter().map(with_names).collect()
}

/// Gives connections of the old process their current names.
pub(crate) fn rename(sessions: &Sessions, connections: &mut [OpenConnection]) {
    let renamed = pairs(sessions).filter(|(current, former)| current != former);
    let renamed: HashMap<_, _> =
        renamed.map(|(current, former)| ((&*former.service, &*former.server), current)).collect();
    for connection in connections {
        let former = connection.server.as_deref().map(|server| (&*connection.service, server));
        if let Some(current) = former.and_then(|former| renamed.get(&former).copied()) {
            let names = (current.service.as_str().into(), Some(current.server.as_str().into()));
            (connection.service, connection.server) = names;
        }
    }
}
