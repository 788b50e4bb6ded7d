//! The event history, for `cygnet events` and `cygnet why`.
//!
//! A node records an event in its own ring first (`cygnet_ha::events`). The thread of the replicated log then proposes
//! it, at a limited rate, and all nodes keep the newest events of the cluster.

pub(crate) mod routes;
pub mod types;

use std::sync::Arc;

use cygnet_ha::consensus::Status;
use cygnet_ha::events::Event;
use cygnet_ha::state::Remembered;

use crate::context::NodeContext;
use types::{ClusterEvent, ClusterEvents, Events};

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

/// At most `limit` events of this node after a sequence number.
fn local(node: &NodeContext, after: u64, limit: usize) -> Events {
    Events {
        node: node.config.name.clone(),
        events: node.events.next(after, limit),
        last: node.events.last(),
    }
}

/// At most `limit` events of all nodes after a number in the shared history.
fn shared(node: &NodeContext, after: u64, limit: usize) -> ClusterEvents {
    let (chronicle, status) = (node.log.chronicle(), node.log.status());
    let named = |remembered: &Arc<Remembered>| {
        let Remembered { number, node, event, .. } = remembered.as_ref();
        ClusterEvent { number: *number, node: node_name(&status, *node), event: event.clone() }
    };
    let events = chronicle.after(after).take(limit).map(named).collect();
    ClusterEvents { events, last: chronicle.newest(), waiting: node.log.events_waiting() }
}

/// The shared history, followed by this node's events, which are missing from it while there is no quorum. Each event
/// comes with the name of its node, and may come twice.
pub(crate) fn all(node: &NodeContext) -> Vec<(String, Event)> {
    let shared = shared(node, 0, usize::MAX).events.into_iter().map(|shared| (shared.node, shared.event));
    shared.chain(node.events.after(0).into_iter().map(|event| (node.config.name.clone(), event))).collect()
}
