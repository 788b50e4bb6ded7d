//! The event history, for `cygnet events` and `cygnet why`.
//!
//! A node records an event in its own ring first (`cygnet_base::events`). The thread of the replicated log then proposes
//! it, at a limited rate, and all nodes keep the newest events of the cluster.

mod repeats;
pub(crate) mod routes;

use std::sync::Arc;

use cygnet_base::events::Event;
use cygnet_ha::consensus::Status;
use cygnet_ha::state::Remembered;

use repeats::Seen;

use crate::shared::context::NodeContext;
use crate::types::events::{ClusterEvent, ClusterEvents, Events, EventsQuery};

/// The newest events that match `wanted`, at most `count` from each node, oldest first, with the names of
/// their nodes.
pub(crate) fn newest(
    node: &NodeContext,
    status: &Status,
    count: usize,
    wanted: impl Fn(&Event) -> bool,
) -> Vec<(String, Event)> {
    let chronicle = node.log.chronicle();
    let mut taken = std::collections::HashMap::<u64, usize>::new();
    let mut events: Vec<_> = chronicle
        .after(0)
        .rev()
        .filter(|remembered| wanted(&remembered.event))
        .filter(|remembered| {
            let of_node = taken.entry(remembered.node).or_default();
            *of_node += 1;
            *of_node <= count
        })
        .map(|remembered| (node_name(status, remembered.node), remembered.event.clone()))
        .collect();
    events.reverse();
    events
}

fn node_name(status: &Status, id: u64) -> String {
    let member = status.members.iter().find(|member| member.id == id);
    member.map_or_else(|| format!("node {id}"), |member| member.name.clone())
}

/// A page of this node's events.
fn local(node: &NodeContext, query: &EventsQuery) -> Events {
    let events = if query.distinct {
        let mut seen = Seen::default();
        node.events.newest(query.page_size(), |event| event.sequence > query.after && seen.insert(0, event))
    } else {
        node.events.next(query.after, query.page_size())
    };
    Events { node: node.config.name.clone(), events, last: node.events.last() }
}

/// A page of the shared history.
fn shared(node: &NodeContext, query: &EventsQuery) -> ClusterEvents {
    let (chronicle, status) = (node.log.chronicle(), node.log.status());
    let named = |remembered: &Arc<Remembered>| {
        let Remembered { number, node, event, .. } = remembered.as_ref();
        ClusterEvent { number: *number, node: node_name(&status, *node), event: event.clone() }
    };
    let later = chronicle.after(query.after);
    let events = if query.distinct {
        let mut seen = Seen::default();
        let distinct = later.rev().filter(|it| seen.insert(it.node, &it.event));
        let mut newest: Vec<_> = distinct.take(query.page_size()).map(named).collect();
        newest.reverse();
        newest
    } else {
        later.take(query.page_size()).map(named).collect()
    };
    ClusterEvents { events, last: chronicle.newest(), waiting: node.log.events_waiting() }
}

/// The shared history, followed by this node's events, which are missing from it while there is no quorum. Each event
/// comes with the name of its node, and may come twice.
pub(crate) fn all(node: &NodeContext) -> Vec<(String, Event)> {
    let (chronicle, status) = (node.log.chronicle(), node.log.status());
    let shared = chronicle.after(0).map(|it| (node_name(&status, it.node), it.event.clone()));
    shared.chain(node.events.after(0).into_iter().map(|event| (node.config.name.clone(), event))).collect()
}
