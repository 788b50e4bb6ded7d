//! Applies [`FlowFacts::leaves`] to forwarded flows, of which only samples are known. Pure.
//!
//! It covers the flows that have had responses. The others move with the buckets of their server.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::netfilter::conntrack::Connection;
use cygnet_traffic::availability::Rules;
use cygnet_traffic::balance::FlowFacts;

use super::Upstream;

/// The name of a service, and the address of one of its servers.
pub(super) type Key = (Arc<str>, SocketAddr);

/// The flows of one failed server.
#[derive(Default)]
struct Flows {
    /// All have been ended, which takes a pass over the kernel's table.
    are_ended: bool,
    /// The flows that have sent a datagram within the restart time, and when. The rate of samples bounds them.
    waiting: BTreeMap<Connection, Time>,
}

#[derive(Default)]
pub(super) struct WatchedFlows(BTreeMap<Key, Flows>);

/// The flows that are to end.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Stranded {
    /// All flows of these servers.
    pub(super) servers: BTreeSet<Key>,
    pub(super) flows: Vec<Connection>,
}

fn key(upstream: Upstream<'_>) -> Key {
    (Arc::clone(&upstream.service.name), upstream.address)
}

impl WatchedFlows {
    pub(super) fn request(&mut self, now: Time, upstream: Upstream<'_>, flow: Connection) {
        self.0.entry(key(upstream)).or_default().waiting.entry(flow).or_insert(now);
    }

    pub(super) fn response(&mut self, upstream: Upstream<'_>) {
        self.0.remove(&key(upstream));
    }

    /// Takes the flows that end now. `replaced`: the failed servers whose new flows the installed rules send elsewhere.
    pub(super) fn take_stranded<'p>(
        &mut self,
        now: Time,
        replaced: impl Iterator<Item = Upstream<'p>>,
    ) -> Stranded {
        let mut stranded = Stranded::default();
        let mut before = std::mem::take(&mut self.0);
        for upstream in replaced {
            let mut flows = before.remove(&key(upstream)).unwrap_or_default();
            let leaves = |waited| {
                FlowFacts { has_responses: true, waited }.leaves(upstream.service, upstream.server, now)
            };
            if !flows.are_ended && leaves(Duration::ZERO) {
                flows.are_ended = true;
                flows.waiting.clear();
                stranded.servers.insert(key(upstream));
            }
            let leaving = flows.waiting.extract_if(.., |_, since| leaves(now.since(*since)));
            stranded.flows.extend(leaving.map(|(flow, _)| flow));
            let restart_time = Rules::of(&upstream.service.settings).restart_time;
            flows.waiting.retain(|_, since| now.since(*since) < restart_time);
            self.0.insert(key(upstream), flows);
        }
        stranded
    }
}
