//! Decides whether the clients' path to one port of this node is open. Pure.
//!
//! ```text
//!          a client's probe stops         so do those of all known clients,         another node passes that test,
//!   open -------------------------> ? ---- and of an address beside them ----> failing ---- or real clients fail ----> closed
//!     ^                                                                                                                 |
//!     +------------------------- one of these probes passes, or a real client gets a response --------------------------+
//! ```
//!
//! A probe from the other node's own address can prove the path open, but never closed: a firewall may admit only some
//! clients. It also hints at changes. Probes with a client's address are rare, because a firewall may count them against
//! that client's rate. While no client is known, any address will do if the firewall has no rule that tells them apart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_ha::coverage;
use cygnet_ha::time::Time;
use cygnet_ha::vip::Role;
use cygnet_netlink::netfilter::probes::{Selection, Sign};
use serde::{Deserialize, Serialize};

use super::demand::{Demand, STALL_TIME};
use super::mtu::Mtu;
use super::relay::Relay;
use super::takeover::Takeover;
use super::target::{Access, Hops, Outcome, Probe, Target, Test, sibling};
use crate::shared::view::{ClusterView, Peer};
use crate::types::probes::{ClientTest, Dropped, Port, ProbeReport, ServedClients, Stage, Stall};

/// The interval of probes from the other node's address, while they pass.
const FAST: Duration = Duration::from_secs(2);
/// The interval of all other probes. `ufw limit` permits five connections in 30 s.
const SLOW: Duration = Duration::from_secs(10);
/// The interval of probes that show no fault if the firewall may count them. They would use up a rate that clients share,
/// or get their source banned.
const SPARSE: Duration = Duration::from_secs(60);
/// Changes of the firewall or the routes cause a round at most this often, unless the port is failing.
const RECHECK_GAP: Duration = Duration::from_secs(15);
/// A port is in use for this long after it has served a client.
const IN_USE_FOR: Duration = Duration::from_secs(60);
/// The delay before a new failure is tested again.
const RETRY: Duration = Duration::from_secs(1);
/// After this many probes in a row that have not passed, the port is not verified.
const MISSES_MAX: u32 = 3;
/// Maximum number of remembered clients, and of those that are tested for other nodes.
const CLIENTS_MAX: usize = 3;
/// How long a holder's failure stands if the node, as a standby, cannot repeat that test.
const INEXACT_HOLD: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct Path {
    pub(super) target: Target,
    pub(super) relay: Relay,
    pub(super) mtu: Mtu,
    /// The time of the last round with this port.
    pub(super) probed: Time,
    served: ServedClients,
    demand: Demand,
    /// When a probe or a real client last passed.
    proven: Option<Time>,
    /// A real client has got a response from this process.
    has_responded: bool,
    peer: PeerProbes,
    clients_due: Time,
    /// The probes of the other node have begun to stop.
    is_suspect: bool,
    failure: Option<Failure>,
    takeover: Takeover,
    /// This standby admits only some of the clients that another node has served.
    drops_some_clients: bool,
    /// The clients that fail on other nodes, with their result here since then.
    retests: BTreeMap<IpAddr, Option<bool>>,
    /// The node that has passed the failing test reports that now, and could take the clients.
    is_better_ready: bool,
    /// That node has verified all ports that are in use here.
    is_better_verified: bool,
    /// Another node has yet to repeat the failing test.
    awaits_comparison: bool,
    /// When the port last served a client.
    used: Option<Time>,
    /// This node serves clients on other ports, which a move would put at risk.
    are_others_in_use: bool,
    /// The service does not depend on this port, which may be closed on purpose.
    is_secondary: bool,
    /// When this node last got the new clients.
    held: Option<Time>,
    /// The firewall or the routes have changed since the last round.
    pub(super) is_outdated: bool,
    recheck_due: Time,
}

#[derive(Debug, Default)]
struct PeerProbes {
    due: Time,
    last: Option<Outcome>,
    /// Since when none has passed, and how many.
    misses: Option<(Time, u32)>,
}

/// Probes with the addresses of clients that stop on this node.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Failure {
    /// The client that the other nodes test.
    client: IpAddr,
    stage: Stage,
    /// A second round has failed, with all known clients.
    is_repeated: bool,
    /// Real clients would stop there too.
    is_certain: bool,
    /// Real clients have arrived lately.
    has_victims: bool,
    #[serde(skip)]
    last_victim: Time,
    /// The probes have also stopped while this node did not have the address.
    is_seen_on_standby: bool,
    /// A peer that has passed this probe after it failed here.
    better: Option<u64>,
    /// When the probes last stopped.
    #[serde(skip)]
    since: Time,
}

/// A failure for the next process, which would otherwise take the address back after an upgrade.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedFailure {
    served: ServedClients,
    failure: Failure,
}

/// A port that clients do not reach through this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Closed {
    pub at: Dropped,
    /// Another node does better on the same test, so the clients should go there.
    pub is_worse: bool,
}

/// What is known of a port.
pub(super) enum Proof {
    /// It was open at this time.
    Open(Time),
    /// Probes stop on this node.
    Dropped(Dropped),
    /// Nothing, for this reason.
    Unknown(&'static str),
    /// No probe has had a result yet.
    Pending,
}

impl Path {
    pub(super) fn new(port: Port) -> Self {
        Self {
            target: Target::new(port),
            relay: Relay::default(),
            mtu: Mtu::default(),
            probed: Time::ZERO,
            served: ServedClients { port, clients: Vec::new(), unix_ms: 0 },
            demand: Demand::default(),
            proven: None,
            has_responded: false,
            peer: PeerProbes::default(),
            clients_due: Time::ZERO,
            is_suspect: false,
            failure: None,
            takeover: Takeover::None,
            drops_some_clients: false,
            retests: BTreeMap::new(),
            is_better_ready: false,
            is_better_verified: false,
            awaits_comparison: false,
            used: None,
            are_others_in_use: false,
            is_secondary: false,
            held: None,
            is_outdated: false,
            recheck_due: Time::ZERO,
        }
    }

    pub(super) fn restore(SavedFailure { served, failure }: SavedFailure) -> Self {
        let empty = Self::new(served.port);
        Self { served, failure: Some(failure), ..empty }
    }

    pub(super) fn save(&self) -> Option<SavedFailure> {
        Some(SavedFailure { served: self.served.clone(), failure: self.certain_failure()?.clone() })
    }

    pub(super) fn configure(&mut self, target: Target) {
        if target.serves != self.target.serves {
            // The test is another one now.
            self.failure.take_if(|failure| !failure.is_certain);
            (self.demand, self.clients_due) = (Demand::default(), Time::ZERO);
            self.drops_some_clients = false;
        }
        if matches!(target.access, Access::None(_)) && self.target.access != target.access {
            // No probe could end a failure, or renew a proof.
            (self.failure, self.proven) = (None, None);
            (self.peer, self.relay) = (PeerProbes::default(), Relay::default());
            self.drops_some_clients = false;
        }
        if self.served.clients.is_empty() && target.selection == Selection::ByClient {
            self.failure = None;
        }
        if !target.tests_mtu {
            self.mtu = Mtu::default();
        }
        self.relay.configure(&target);
        self.target = target;
    }

    pub(super) fn served(&self) -> Option<&ServedClients> {
        Some(&self.served).filter(|served| !served.clients.is_empty())
    }

    /// Takes over the clients that another node knows, if they are newer.
    pub(super) fn learn(&mut self, mut served: ServedClients) {
        if served.unix_ms <= self.served.unix_ms {
            return;
        }
        served.clients.retain(|client| client.is_ipv4() == self.target.port.address.is_ipv4());
        served.clients.truncate(CLIENTS_MAX);
        if self.takeover.is_imminent(self.probed)
            && served.clients.iter().any(|it| !self.served.clients.contains(it))
        {
            self.clients_due = Time::ZERO;
        }
        self.served = served;
        if self.target.is_spread {
            self.demand.on_served_elsewhere();
        }
    }

    /// Records a packet of a real client.
    pub(super) fn observe(&mut self, now: Time, unix_ms: u64, sign: Sign, client: IpAddr) {
        if sign == Sign::Data {
            self.served.clients.retain(|known| *known != client);
            self.served.clients.insert(0, client);
            self.served.clients.truncate(CLIENTS_MAX);
            self.served.unix_ms = unix_ms;
        }
        if !self.target.serves {
            // The holder itself passes on datagrams, and the SYNs of a spread address.
            if let Some(held) =
                self.held.filter(|_| sign == Sign::Arrival && !self.target.port.udp && !self.target.is_spread)
            {
                self.demand.on_stranded(now, client, held);
            }
            return;
        }
        if sign == Sign::Data || (sign == Sign::Admitted && self.target.port.udp) {
            self.used = Some(now);
        }
        let is_tunnelled = self.target.access == Access::Tunnel;
        let is_inbound = |failure: &mut Failure| !matches!(failure.stage, Stage::RouteBack | Stage::Output);
        match (sign, self.target.port.udp) {
            (Sign::Request, _) => {
                self.demand.on_request(now, client, &self.served.clients);
                self.relay.on_request();
                if let Some(failure) = &mut self.failure {
                    (failure.has_victims, failure.last_victim) = (true, now);
                }
            }
            (Sign::Admitted, false) => self.demand.on_admitted(),
            (Sign::Response, _) => self.demand.on_syn_ack(now, client, &self.served.clients),
            (Sign::Ack, _) => {
                self.demand.on_ack(now);
                self.takeover.on_served();
            }
            (Sign::Admitted | Sign::Data, true) => self.demand = Demand::default(),
            (Sign::Data, false) | (Sign::Arrival | Sign::Beacon, _) => {}
        }
        // Real clients outrank probes. But a response may be to a client that has not come through the tunnel.
        let is_response = sign == if self.target.port.udp { Sign::Data } else { Sign::Response };
        self.has_responded |= is_response;
        if is_response && !is_tunnelled {
            (self.failure, self.proven) = (None, Some(now));
        } else if sign == Sign::Admitted {
            self.failure.take_if(is_inbound);
        }
    }

    /// Records whether this node has a route to a client that has sent a request. UDP may need no response.
    pub(super) fn on_route_lookup(&mut self, now: Time, client: IpAddr, has_route: bool) {
        if self.target.serves && !self.target.port.udp {
            self.demand.on_route_lookup(now, client, has_route);
        }
    }

    pub(super) fn unrouted_client(&self) -> Option<IpAddr> {
        self.demand.unrouted_client()
    }

    /// Whether clients are served on this port, and nothing suggests that new ones fail.
    pub(super) fn is_in_use(&self, now: Time) -> bool {
        self.target.serves && self.failure.is_none() && self.used.is_some_and(|at| now.since(at) < IN_USE_FOR)
    }

    pub(super) fn has_just_served(&self, now: Time) -> bool {
        !self.target.port.udp && self.used.is_some_and(|at| now.since(at) < STALL_TIME)
    }

    pub(super) fn has_stranded_clients(&self, now: Time) -> bool {
        self.demand.are_stranded(now)
    }

    /// Compares this node with the others. `in_use`: the ports on which it serves clients, with their services.
    pub(super) fn update(&mut self, now: Time, view: &ClusterView, in_use: &BTreeMap<Port, String>) {
        self.are_others_in_use = !in_use.is_empty();
        self.is_secondary = self.target.is_redirect
            || in_use
                .iter()
                .any(|(port, service)| *port != self.target.port && *service == self.target.service);
        if self.target.serves {
            self.held = Some(now);
        }
        self.demand.expire(now);
        if self.is_outdated && (now >= self.recheck_due || self.certain_failure().is_some()) {
            (self.is_outdated, self.recheck_due) = (false, now + RECHECK_GAP);
            self.peer.due = now;
            coverage::mark_if("probes: a firewall changes after a pass", || {
                self.retests.values().any(|result| *result == Some(true))
            });
            // Another node must not yield to a pass from before the change.
            self.retests.clear();
            if self.target.may_count_probes {
                self.clients_due = now;
            }
        }
        let (port, vip) = (self.target.port, &self.target.vip);
        let failing = view.balancers().filter_map(probes_of).flat_map(|report| &report.failures);
        let failing =
            failing.filter(|test| test.port == port && test.client.is_ipv4() == port.address.is_ipv4());
        let result = |test: &ClientTest| (test.client, self.retests.get(&test.client).copied().flatten());
        self.retests = failing.take(CLIENTS_MAX).map(result).collect();

        let Some(failure) = &mut self.failure else { return };
        failure.has_victims &= now.since(failure.last_victim) < IN_USE_FOR;
        failure.is_certain |= failure.is_repeated && self.demand.clients_fail();
        let test = ClientTest { port, client: failure.client };
        let passes = |peer: &&Peer| {
            let is_ready = |role: &Role| *role != Role::Down;
            peer.report().is_some_and(|report| report.ready && report.roles.get(vip).is_some_and(is_ready))
                && probes_of(peer).is_some_and(|it| it.passes.contains(&test) && !it.has_failed_takeover)
        };
        let fails_too = |id: &mut u64| {
            let report = view.peer(*id).and_then(probes_of);
            report
                .is_some_and(|it| it.has_failed_takeover || it.failures.iter().any(|test| test.port == port))
        };
        let is_verified = |peer: &Peer| {
            probes_of(peer).is_some_and(|ProbeReport { verified_ms, unverified_ports: ports, .. }| {
                verified_ms.is_some()
                    || (!ports.is_empty() && ports.iter().all(|it| !in_use.contains_key(it)))
            })
        };
        let best = view.balancers().filter(passes).min_by_key(|peer| !is_verified(peer));
        let better = best.map(|peer| peer.id);
        self.is_better_verified = best.is_some_and(is_verified);
        failure.better.take_if(fails_too);
        failure.better = better.or(failure.better);
        self.is_better_ready = better.is_some();
        let mut others = view.balancers().filter_map(probes_of).filter(|report| report.sends);
        self.awaits_comparison = others.any(|report| report.failures.iter().all(|test| test.port != port));
    }

    /// Call it after [`Self::update`].
    pub(super) fn judge_takeover(&mut self, now: Time, is_other_failing: bool) {
        let (is_wanted, stalls) = (is_other_failing && self.retests.is_empty(), self.total_stall().is_some());
        self.takeover.update(now, is_wanted, self.target.serves, stalls);
        if self.takeover == Takeover::Expected(now) {
            self.clients_due = now;
        }
    }

    pub(super) fn has_failed_takeover(&self) -> bool {
        self.takeover == Takeover::Failed
    }

    /// The probes to send now. `sender_holds`: their sender is the holder.
    pub(super) fn due(&self, now: Time, sender_holds: bool) -> Vec<Probe> {
        if matches!(self.target.access, Access::None(_)) {
            return Vec::new();
        }
        let peer = (now >= self.peer.due).then_some(Test::Peer);
        let clients = self.due_clients(now).into_iter().map(Test::Client);
        let relay = self.relay.due(now, &self.target, &self.served.clients, sender_holds);
        let needs_ingress = matches!(self.peer.last, Some(Outcome::Lost | Outcome::Stopped(Stage::Ingress)))
            || self.failure.as_ref().is_some_and(|failure| failure.stage == Stage::Ingress);
        let probe = |test| Probe { port: self.target.port, test, needs_ingress };
        let sizes = self.mtu.due(now).filter(|_| self.target.tests_mtu);
        peer.into_iter().chain(clients).chain(relay).chain(sizes).map(probe).collect()
    }

    fn due_clients(&self, now: Time) -> Vec<IpAddr> {
        let has_new_retest =
            self.retests.values().any(Option::is_none) && self.peer.last != Some(Outcome::Lost);
        let is_due = now >= self.clients_due;
        let mut clients: Vec<IpAddr> = match &self.failure {
            Some(failure) if is_due => {
                let failing = [failure.client, sibling(failure.client)];
                self.served
                    .clients
                    .iter()
                    .copied()
                    .chain(failing)
                    .chain(self.retests.keys().copied())
                    .collect()
            }
            Some(_) => Vec::new(),
            None if !self.retests.is_empty() && (is_due || has_new_retest) => {
                self.retests.keys().copied().collect()
            }
            None if is_due && !self.target.serves && !self.served.clients.is_empty() => {
                self.served.clients.clone()
            }
            // A node that serves has real clients as its test.
            None if is_due && (!self.target.serves || self.is_suspect || self.demand.lacks_response()) => {
                self.served.clients.first().copied().or(self.arbitrary_client()).into_iter().collect()
            }
            None => Vec::new(),
        };
        let mut seen = BTreeSet::new();
        clients.retain(|client| seen.insert(*client));
        clients
    }

    /// An address to test with if the firewall drops the other node, and so would drop every client.
    fn arbitrary_client(&self) -> Option<IpAddr> {
        let is_dropped =
            matches!(self.peer.last, Some(Outcome::Stopped(stage)) if self.drops_everyone_at(stage));
        is_dropped.then(|| sibling(self.target.port.address.ip()))
    }

    fn drops_everyone_at(&self, stage: Stage) -> bool {
        let is_alike = match self.target.selection {
            Selection::None => true,
            // A client that has got a response, but is not known, has come over another interface.
            Selection::ByInterface => !self.has_responded,
            Selection::ByClient | Selection::ByRate => false,
        };
        is_alike && matches!(stage, Stage::Ingress | Stage::Prerouting | Stage::Input | Stage::Forward)
    }

    /// Records the results of the probes from [`Self::due`].
    pub(super) fn record(&mut self, now: Time, results: &[(Test, Outcome)]) {
        self.probed = now;
        self.relay.record(now, results);
        self.mtu.record(now, results);
        let of_client = |&(test, outcome): &(Test, Outcome)| match test {
            Test::Client(client) => Some((client, outcome)),
            _ => None,
        };
        self.record_clients(now, &results.iter().filter_map(of_client).collect::<Vec<_>>());
        if let Some(&(_, outcome)) = results.iter().find(|(test, _)| *test == Test::Peer) {
            self.record_peer(now, outcome);
        }
    }

    fn record_peer(&mut self, now: Time, outcome: Outcome) {
        let was_stopped = matches!(self.peer.last.replace(outcome), Some(Outcome::Stopped(_)));
        let has_changed = match outcome {
            Outcome::Passed => was_stopped && self.failure.is_some(),
            Outcome::Stopped(_) => !was_stopped && self.failure.is_none(),
            Outcome::Lost => false,
        };
        if has_changed {
            (self.is_suspect, self.clients_due) = (true, now);
        }
        let (since, misses) = self.peer.misses.unwrap_or((now, 0));
        let misses = misses.saturating_add(1);
        self.peer.misses = (outcome != Outcome::Passed).then_some((since, misses));
        if outcome == Outcome::Passed {
            self.proven = Some(now);
        }
        self.peer.due = now
            + match outcome {
                Outcome::Passed => self.calm_pause(FAST),
                _ if misses < MISSES_MAX => RETRY,
                Outcome::Stopped(_) if self.certain_failure().is_some() => FAST,
                Outcome::Stopped(_) => self.calm_pause(SLOW),
                Outcome::Lost => SLOW,
            };
    }

    /// The pause after a probe that has shown no fault.
    fn calm_pause(&self, usual: Duration) -> Duration {
        if self.target.may_count_probes && self.certain_failure().is_none() { SPARSE } else { usual }
    }

    fn record_clients(&mut self, now: Time, results: &[(IpAddr, Outcome)]) {
        let Some(&(client, first)) = results.first() else { return };
        for (client, outcome) in results.iter().filter(|(_, outcome)| *outcome != Outcome::Lost) {
            self.retests.entry(*client).and_modify(|result| *result = Some(*outcome == Outcome::Passed));
        }
        let has = |wanted: Outcome| results.iter().any(|(_, outcome)| *outcome == wanted);
        if !self.target.serves
            && self.served.clients.iter().all(|known| results.iter().any(|it| it.0 == *known))
        {
            self.drops_some_clients = results.iter().any(|(client, outcome)| {
                matches!(outcome, Outcome::Stopped(_)) && self.served.clients.contains(client)
            });
        }
        // A forwarded client also gets no response if its server sends none.
        if has(Outcome::Passed) && self.target.selection == Selection::ByClient && !self.target.is_forwarded {
            self.demand.on_probe_passed(|known| {
                results.iter().any(|it| it.0 == known && matches!(it.1, Outcome::Stopped(_)))
            });
        }
        let pause = match first {
            _ if has(Outcome::Passed) => self.on_client_passed(now),
            Outcome::Stopped(stage) if !has(Outcome::Lost) => self.on_clients_stopped(now, client, stage),
            _ if self.peer.last == Some(Outcome::Lost) => SLOW,
            _ => FAST,
        };
        self.clients_due = now + pause;
    }

    /// Returns the pause until the next test.
    fn on_client_passed(&mut self, now: Time) -> Duration {
        self.is_suspect = false;
        // The address would return, and fail again. A rule before routing may apply only to local destinations.
        let stands = |failure: &Failure| {
            let is_early = self.target.lacks_address()
                && matches!(failure.stage, Stage::Prerouting | Stage::Translation);
            (self.target.is_inexact || is_early)
                && !failure.is_seen_on_standby
                && now.since(failure.since) < INEXACT_HOLD
        };
        if !self.certain_failure().is_some_and(stands) {
            (self.failure, self.proven) = (None, Some(now));
        }
        self.calm_pause(SLOW)
    }

    /// Returns the pause until the next test.
    fn on_clients_stopped(&mut self, now: Time, client: IpAddr, stage: Stage) -> Duration {
        self.is_suspect = false;
        if self.served.clients.is_empty() && !self.drops_everyone_at(stage) {
            self.failure = None;
            return SLOW;
        }
        let Some(failure) = &mut self.failure else {
            self.failure = Some(Failure {
                client,
                stage,
                is_repeated: false,
                is_certain: false,
                has_victims: self.demand.lacks_response(),
                last_victim: now,
                is_seen_on_standby: false,
                better: None,
                since: now,
            });
            return RETRY;
        };
        let stays_certain = failure.is_certain && failure.stage == stage;
        failure.is_certain = stays_certain || !self.target.doubted.contains(&stage);
        failure.is_seen_on_standby |= self.target.lacks_address();
        (failure.stage, failure.is_repeated, failure.since) = (stage, true, now);
        if failure.better.is_none() {
            // The other nodes may have shut the earlier client out too.
            failure.client = client;
        }
        self.calm_pause(SLOW)
    }

    fn certain_failure(&self) -> Option<&Failure> {
        self.failure.as_ref().filter(|failure| failure.is_certain)
    }

    fn dropped_at(&self, stage: Stage) -> Dropped {
        let Target { vip, port, access, .. } = &self.target;
        Dropped { vip: vip.clone(), port: *port, stage, tunnel: *access == Access::Tunnel }
    }

    /// A node that serves is worse only while a better one is ready. Any other stays so until it passes, or it would take
    /// the address as soon as the cluster's link fails.
    pub(super) fn closed(&self) -> Option<Closed> {
        if self.relay.is_hop_blocked() {
            let is_worse = self.target.hops == Hops::FromHolder;
            return Some(Closed { at: self.dropped_at(Stage::Switch), is_worse });
        }
        if self.has_failed_takeover() {
            return Some(Closed { at: self.dropped_at(Stage::Handshake), is_worse: true });
        }
        // Those who arrive may be scanners, while the clients use another interface.
        let victims_count = !self.served.clients.is_empty() || self.target.selection == Selection::None;
        let failure =
            self.certain_failure().filter(|it| it.better.is_some() || (it.has_victims && victims_count))?;
        // No probe proves as much as served clients do, so they are not moved for an idle port, or to a node in doubt.
        let is_worth_it = !self.are_others_in_use || (failure.has_victims && self.is_better_verified);
        let is_worse =
            failure.better.is_some() && (!self.target.serves || (self.is_better_ready && is_worth_it));
        let has_lost_clients = self.demand.clients_fail() || self.demand.stall().is_some();
        (is_worse || has_lost_clients || !self.is_secondary)
            .then(|| Closed { at: self.dropped_at(failure.stage), is_worse })
    }

    /// Whether tests that are under way may still find the port closed.
    pub(super) fn is_testing(&self) -> bool {
        match &self.failure {
            Some(failure) if failure.is_certain => failure.better.is_none() && self.awaits_comparison,
            Some(failure) => !failure.is_repeated,
            None => {
                matches!(self.proof(), Proof::Pending)
                    || self.peer.misses.is_some_and(|(_, count)| count < MISSES_MAX)
            }
        }
    }

    /// The test that the other nodes should repeat.
    pub(super) fn failing_test(&self) -> Option<ClientTest> {
        Some(ClientTest { port: self.target.port, client: self.certain_failure()?.client })
    }

    /// The tests of other nodes that have passed here.
    pub(super) fn passed_tests(&self) -> impl Iterator<Item = ClientTest> {
        let passed =
            self.retests.iter().filter(|(_, result)| **result == Some(true) && self.failure.is_none());
        passed.map(|(client, _)| ClientTest { port: self.target.port, client: *client })
    }

    pub(super) fn stall(&self) -> Option<Stall> {
        let unrouted = self.demand.unrouted_stall();
        let responds = if unrouted.is_some() { false } else { self.total_stall()? };
        let Target { service, port, selection, is_spread, .. } = &self.target;
        let may_be_refused =
            matches!(selection, Selection::ByClient | Selection::ByRate) && self.demand.may_be_refused();
        let is_total = !is_spread
            && !self.target.is_redirect
            && self.total_stall().is_some_and(|responds| responds || !may_be_refused);
        Some(Stall { service: service.clone(), port: *port, responds, unrouted, is_total })
    }

    /// If no client has succeeded for long: whether this node responds to them.
    fn total_stall(&self) -> Option<bool> {
        // The ACKs of a port that another program translates are not sampled. A probe that it sends to a server is lost.
        let is_translated =
            matches!(self.peer.last, Some(Outcome::Stopped(Stage::Translation) | Outcome::Lost));
        self.demand.stall().filter(|responds| self.target.may_stall && !(*responds && is_translated))
    }

    pub(super) fn proof(&self) -> Proof {
        // A client may pass after the first miss. While probes are lost, nothing renews that proof on an idle port.
        let is_expired = self.peer.last == Some(Outcome::Lost)
            && self.proven.is_some_and(|at| self.probed.since(at) >= SLOW * MISSES_MAX);
        let is_missing = (self.peer.misses)
            .is_some_and(|(since, count)| count >= MISSES_MAX && (self.proven < Some(since) || is_expired));
        let (stage, is_certain) = match (&self.failure, self.peer.last, self.proven) {
            _ if self.relay.is_hop_blocked() => (Stage::Switch, true),
            _ if self.has_failed_takeover() => (Stage::Handshake, true),
            (Some(failure), ..) if failure.is_repeated => (failure.stage, failure.is_certain),
            _ if self.demand.unrouted_stall().is_some() => {
                return Proof::Unknown("it has no route to some clients");
            }
            _ if self.drops_some_clients => {
                return Proof::Unknown("it drops a client that another node has served");
            }
            (_, Some(Outcome::Stopped(stage)), _) if is_missing => (stage, false),
            _ if is_missing => return Proof::Unknown("probes from the other nodes do not arrive"),
            (_, _, Some(time)) => return Proof::Open(time),
            _ => {
                return match self.target.access {
                    Access::None(reason) => Proof::Unknown(reason),
                    Access::Link | Access::Tunnel => Proof::Pending,
                };
            }
        };
        match stage {
            _ if is_certain || stage == Stage::Output || !self.target.doubted.contains(&stage) => {
                Proof::Dropped(self.dropped_at(stage))
            }
            _ if self.target.serves => Proof::Unknown("probes take another way than its clients"),
            Stage::Input => Proof::Unknown("its firewall can be tested only while it has the address"),
            _ => Proof::Unknown("its routes can be tested only while it has the address"),
        }
    }
}

/// The results of a connected node.
pub(super) fn probes_of(peer: &Peer) -> Option<&ProbeReport> {
    peer.report()?.probes.as_ref()
}
