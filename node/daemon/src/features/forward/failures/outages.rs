//! Decides from sampled packets when a UDP server is blacklisted, and which flows leave it. Pure.
//!
//! | evidence | result |
//! |---|---|
//! | the server refuses a flow | it is blacklisted |
//! | it refuses a flow that has had responses, so its program has stopped | all its flows end |
//! | it is blacklisted, gets a datagram of such a flow, and sends nothing at all | that flow ends |
//! | it sends any datagram | the blacklisting is lifted, and no flow ends |

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::time::Time;
use cygnet_netlink::netfilter::conntrack::Connection;
use cygnet_traffic::plan::Plan;

use super::Upstream;

/// A quick restart: the time until the first trial, and for which bound clients stay.
const RESTART_TIME: Duration = Duration::from_secs(2);
/// The time between further trials. Each failed one loses datagrams until the rules have changed again.
const TRIAL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a flow waits for a blacklisted server. With the rate of samples, this bounds the waiting flows.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The name of a service, and the address of one of its servers.
pub(super) type Key = (Arc<str>, SocketAddr);

/// The failures of a server since its last response.
#[derive(Default)]
struct Outage {
    /// The times of the first and of the latest refusal.
    refusals: Option<(Time, Time)>,
    has_stopped: bool,
    /// The flows that have sent a datagram, and when.
    waiting: BTreeMap<Connection, Time>,
}

#[derive(Default)]
pub(super) struct Outages(BTreeMap<Key, Outage>);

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

impl Outages {
    /// Returns whether the refusal has blacklisted the server.
    pub(super) fn refusal(&mut self, now: Time, upstream: Upstream<'_>, had_response: bool) -> bool {
        let settings = &upstream.service.settings;
        // A server that sees its clients' addresses may refuse only this one, as with fail2ban.
        if settings.transparent {
            return false;
        }
        let outage = self.0.entry(key(upstream)).or_default();
        let first = outage.refusals.map_or(now, |(first, _)| first);
        outage.refusals = Some((first, now));
        outage.has_stopped |= had_response;
        let may_be_restart = now.since(first) < RESTART_TIME;
        if may_be_restart && upstream.binds_clients() {
            return false;
        }
        if settings.check.is_some() {
            // The checks bring the server back, at no cost to clients.
            upstream.blacklist(now, settings.blacklist);
        } else if upstream.has_good_alternative(now) {
            upstream.blacklist(now, if may_be_restart { RESTART_TIME } else { TRIAL_INTERVAL });
        } else {
            // Trials cost nothing now, and only they find a one-way server that is back.
            upstream.blacklist(now, RESTART_TIME);
            upstream.alternatives().for_each(|other| other.try_within(now, RESTART_TIME));
        }
        true
    }

    pub(super) fn request(&mut self, now: Time, upstream: Upstream<'_>, flow: Connection) {
        if upstream.is_blacklisted(now) {
            self.0.entry(key(upstream)).or_default().waiting.entry(flow).or_insert(now);
        }
    }

    pub(super) fn response(&mut self, upstream: Upstream<'_>) {
        self.0.remove(&key(upstream));
        upstream.server.state.clear_blacklisting();
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = SocketAddr> {
        self.0.keys().map(|(_, address)| *address)
    }

    /// Takes the flows that end now, and forgets old outages. `is_replaced`: whether the installed rules send new flows
    /// to other servers.
    pub(super) fn take_stranded(
        &mut self,
        now: Time,
        plan: &Plan,
        is_replaced: impl Fn(&str, SocketAddr) -> bool,
    ) -> Stranded {
        let mut stranded = Stranded::default();
        self.0.retain(|(service, address), outage| {
            let Some(upstream) = Upstream::find(plan, service, *address) else { return false };
            let settings = &upstream.service.settings;
            let may_leave = settings.check.as_ref().is_none_or(|check| check.closes)
                && upstream.is_blacklisted(now)
                && is_replaced(service, *address);
            if may_leave && std::mem::take(&mut outage.has_stopped) {
                stranded.servers.insert(key(upstream));
                outage.waiting.clear();
            }
            outage.waiting.retain(|flow, since| {
                let has_timed_out = now.since(*since) >= RESPONSE_TIMEOUT;
                stranded.flows.extend((has_timed_out && may_leave).then_some(*flow));
                !has_timed_out
            });
            // A failed trial continues the outage. A refusal long after that begins another one.
            outage.refusals.take_if(|(_, last)| now.since(*last) > 2 * settings.blacklist.max(RESTART_TIME));
            outage.refusals.is_some() || !outage.waiting.is_empty()
        });
        stranded
    }
}
