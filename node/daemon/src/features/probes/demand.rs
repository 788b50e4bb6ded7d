//! Compares the connections that real clients attempt on one port with those that they get. Pure.
//!
//! Scans and floods also attempt without success, so a streak counts only with evidence that they do not give: it has clients
//! that were served before, or it has replaced steady traffic. Requests without a route back need no such evidence,
//! so their stall is only reported.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use super::takeover::TRIAL_TIME;

/// A streak ends when no client has tried for this long.
const IDLE_AFTER: Duration = Duration::from_secs(15);
/// A streak of this length, in time and in samples, is a stall.
pub(super) const STALL_TIME: Duration = Duration::from_secs(8);
const STALL_SAMPLES: u32 = 5;
/// Fewer samples may be an effect of the sampling itself.
const SAMPLES_MIN: u32 = 3;
/// Traffic is steady once it has lasted for [`STALL_TIME`] without such a gap.
const TRAFFIC_GAP: Duration = Duration::from_secs(3);
/// Requests that begin to arrive later after a move are routed through this node on purpose.
const STRANDED_WITHIN: Duration = TRIAL_TIME;

#[derive(Clone, Debug, Default)]
pub(super) struct Demand {
    /// The requests since the last response.
    requests: Option<Streak>,
    /// The responses since the last acknowledgment.
    responses: Option<Streak>,
    /// The requests of clients to which this node has no route, and the last of those clients. Clients that are served do
    /// not end this streak.
    unrouted: (Option<Streak>, Option<IpAddr>),
    /// The first and the last acknowledgment of a series without a gap.
    traffic: Option<(Time, Time)>,
    /// When the traffic was last steady.
    steady: Option<Time>,
    /// The requests that still arrive here after the address has moved.
    stranded: Option<Streak>,
}

#[derive(Clone, Debug)]
struct Streak {
    since: Time,
    last: Time,
    samples: u32,
    /// Its clients that have been served before.
    known: BTreeSet<IpAddr>,
    /// It has two such clients, or the only one. A single one may have been banned.
    has_known_clients: bool,
    /// Requests that the firewall has admitted, or clients that other nodes have served meanwhile.
    corroborations: u32,
    /// Its first clients, if it follows steady traffic. The samples of a busy port seldom have a known client.
    crowd: Option<BTreeSet<IpAddr>>,
    /// Probes have shown that the firewall shuts out these clients, and admits others.
    is_selective: bool,
}

impl Streak {
    fn extend(streak: &mut Option<Self>, now: Time, client: IpAddr, served: &[IpAddr], steady: Option<Time>) {
        let streak = streak.get_or_insert_with(|| Self {
            since: now,
            last: now,
            samples: 0,
            known: BTreeSet::new(),
            has_known_clients: false,
            corroborations: 0,
            crowd: steady.is_some_and(|steady| now.since(steady) < IDLE_AFTER).then(BTreeSet::new),
            is_selective: false,
        });
        if let Some(crowd) = streak.crowd.as_mut().filter(|_| now.since(streak.since) < IDLE_AFTER) {
            crowd.insert(client);
        }
        (streak.last, streak.samples) = (now, streak.samples.saturating_add(1));
        if served.contains(&client) && streak.known.len() < served.len() && streak.known.insert(client) {
            streak.has_known_clients |= streak.known.len() >= served.len().min(2);
            streak.is_selective = false;
        }
    }

    fn corroborate(&mut self) {
        self.corroborations = self.corroborations.saturating_add(1);
        self.is_selective = false;
    }

    fn is_credible(&self) -> bool {
        self.samples >= SAMPLES_MIN && (self.has_known_clients || self.corroborations >= SAMPLES_MIN)
    }

    fn is_stall(&self) -> bool {
        let is_crowd = self.crowd.as_ref().is_some_and(|crowd| crowd.len() >= STALL_SAMPLES as usize);
        (self.is_credible() || is_crowd) && self.is_long() && !self.is_selective
    }

    fn is_long(&self) -> bool {
        self.samples >= STALL_SAMPLES && self.last.since(self.since) >= STALL_TIME
    }
}

impl Demand {
    /// `served`: the clients that are known to have been served.
    pub(super) fn on_request(&mut self, now: Time, client: IpAddr, served: &[IpAddr]) {
        Streak::extend(&mut self.requests, now, client, served, self.steady);
    }

    pub(super) fn on_route_lookup(&mut self, now: Time, client: IpAddr, has_route: bool) {
        let (streak, last) = &mut self.unrouted;
        if !has_route {
            Streak::extend(streak, now, client, &[], None);
            *last = Some(client);
        } else if *last == Some(client) {
            *streak = None;
        }
    }

    /// A SYN has passed the firewall, so a response is due, whoever has sent it.
    pub(super) fn on_admitted(&mut self) {
        self.requests.iter_mut().for_each(Streak::corroborate);
    }

    pub(super) fn on_syn_ack(&mut self, now: Time, client: IpAddr, served: &[IpAddr]) {
        self.requests = None;
        Streak::extend(&mut self.responses, now, client, served, self.steady);
    }

    pub(super) fn on_ack(&mut self, now: Time) {
        self.responses = None;
        let began =
            self.traffic.filter(|(_, last)| now.since(*last) <= TRAFFIC_GAP).map_or(now, |(began, _)| began);
        self.traffic = Some((began, now));
        if now.since(began) >= STALL_TIME {
            self.steady = Some(now);
        }
    }

    pub(super) fn has_recent_ack(&self, now: Time) -> bool {
        self.traffic.is_some_and(|(_, last)| now.since(last) < STALL_TIME)
    }

    /// Another node of a spread address has served a client.
    pub(super) fn on_served_elsewhere(&mut self) {
        self.responses.iter_mut().for_each(Streak::corroborate);
    }

    /// A probe has passed a firewall that tells clients apart. `is_stopped`: whether that of a client has stopped.
    pub(super) fn on_probe_passed(&mut self, is_stopped: impl Fn(IpAddr) -> bool) {
        if let Some(streak) = self.requests.as_mut().filter(|streak| streak.corroborations == 0) {
            streak.is_selective = streak.known.iter().copied().all(is_stopped);
        }
    }

    /// A request has arrived at a node that has held the address until `held`.
    pub(super) fn on_stranded(&mut self, now: Time, client: IpAddr, held: Time) {
        if self.stranded.is_some() || now.since(held) < STRANDED_WITHIN {
            Streak::extend(&mut self.stranded, now, client, &[], None);
        }
    }

    /// No other node holds the address, as during an election, so the clients have no move to follow.
    pub(super) fn on_vacancy(&mut self) {
        self.stranded = None;
    }

    /// Whether clients have long been arriving here instead of at the holder, and still do.
    pub(super) fn are_stranded(&self, now: Time) -> bool {
        self.stranded
            .as_ref()
            .is_some_and(|streak| streak.is_long() && now.since(streak.last) < STALL_TIME / 2)
    }

    /// Whether a ban of one client, or a list of permitted ones, could explain the requests without a response.
    pub(super) fn may_be_refused(&self) -> bool {
        self.requests
            .as_ref()
            .is_some_and(|streak| streak.known.len() < 2 && streak.corroborations < SAMPLES_MIN)
    }

    pub(super) fn expire(&mut self, now: Time) {
        for streak in [&mut self.requests, &mut self.responses, &mut self.unrouted.0, &mut self.stranded] {
            streak.take_if(|streak| now.since(streak.last) >= IDLE_AFTER);
        }
    }

    /// Whether the last request, of whatever client, has got no response.
    pub(super) fn lacks_response(&self) -> bool {
        self.requests.is_some()
    }

    /// Whether real clients get no response.
    pub(super) fn clients_fail(&self) -> bool {
        self.requests.as_ref().is_some_and(Streak::is_credible)
    }

    /// The last client without a route, while such clients arrive.
    pub(super) fn unrouted_client(&self) -> Option<IpAddr> {
        let (streak, last) = &self.unrouted;
        last.filter(|_| streak.is_some())
    }

    /// That client, once they have tried for long.
    pub(super) fn unrouted_stall(&self) -> Option<IpAddr> {
        let (streak, last) = &self.unrouted;
        last.filter(|_| streak.as_ref().is_some_and(Streak::is_long))
    }

    /// If clients have failed for long: whether this node responds to them.
    pub(super) fn stall(&self) -> Option<bool> {
        let streaks = [(&self.requests, false), (&self.responses, true)];
        streaks
            .into_iter()
            .find(|(streak, _)| streak.as_ref().is_some_and(Streak::is_stall))
            .map(|(_, it)| it)
    }
}
