//! Translates between the names that an old process knows and the current ones. Servers and services may have been
//! renamed since the hand-over.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use cygnet_traffic::plan::Plan;
use cygnet_traffic::proxy::{ConnectionFilter, OpenConnection};

use super::query::{Count, listener};
use crate::connections::counts::Upstream;

/// The connections of an old process, by the current names of their servers.
pub(super) type Sessions = BTreeMap<Upstream, Vec<Count>>;

/// A server is recognised by its address, and a service by its name or else by its listener. Those that the plan lacks
/// keep their names.
pub(super) fn by_current_names(plan: &Plan, counts: Vec<Count>) -> Sessions {
    let by_name: HashMap<&str, _> = plan.services.iter().map(|service| (&*service.name, service)).collect();
    let by_listener: HashMap<String, _> =
        plan.services.iter().filter_map(|service| Some((listener(service)?, service))).collect();
    let current = |Count { upstream, listener, .. }: &Count| {
        let service = by_name.get(&*upstream.service).or_else(|| by_listener.get(listener.as_ref()?))?;
        let named = service.servers.iter().filter(|server| *server.name == upstream.server);
        let server =
            named.chain(&service.servers).find(|server| server.address.to_string() == upstream.address)?;
        Some(Upstream::new(&service.name, &server.name, &upstream.address))
    };
    let mut sessions = Sessions::new();
    for count in counts {
        sessions.entry(current(&count).unwrap_or_else(|| count.upstream.clone())).or_default().push(count);
    }
    sessions
}

/// Each server with sessions, under its current and its former names.
fn pairs(sessions: &Sessions) -> impl Iterator<Item = (&Upstream, &Upstream)> {
    sessions.iter().flat_map(|(current, counts)| counts.iter().map(move |count| (current, &count.upstream)))
}

/// The filters that select in the old process what `filter` selects by the current names.
pub(super) fn former_filters(sessions: &Sessions, filter: &ConnectionFilter) -> Vec<ConnectionFilter> {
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
pub(super) fn rename(sessions: &Sessions, connections: &mut [OpenConnection]) {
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
