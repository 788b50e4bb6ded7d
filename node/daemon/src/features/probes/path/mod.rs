//! Decides whether the clients' path to one port of this node is open. Pure.
//!
//! ```text
//!          a client's probe stops         so do those of all known clients,         another node passes that test,
//!   open -------------------------> ? ---- and of an address beside them ----> failing ---- or real clients fail ----> closed
//!     ^                                                                                                                 |
//!     +------------------------- one of these probes passes, or a new client passes the same place ---------------------+
//! ```
//!
//! A probe from the other node's own address can prove the path open, but never closed: a firewall may admit only some
//! clients. It also hints at changes. Probes with a client's address are rare, because a firewall may count them against
//! that client's rate. While no client is known, any address will do if the firewall has no rule that tells them apart.

mod failure;
mod peer_probes;
mod retests;
mod usage;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::Role;
use cygnet_netlink::netfilter::probes::{Selection, Sign};
use serde::{Deserialize, Serialize};

use failure::{Comparison, PathFailure};
use peer_probes::PeerProbes;
use retests::Retests;
use usage::{IN_USE_FOR, Usage};
pub use verdict::Closed;
pub(super) use verdict::Proof;

use super::delivery::Delivery;
use super::demand::{Demand, STALL_TIME};
use super::relay::Relay;
use super::takeover::Takeover;
use super::target::{Access, Probe, ProbeFate, Target, Test, sibling};
use crate::shared::view::{ClusterView, Peer};
use crate::types::probes::{Port, ProbeReport, ServedClients, Stage};

/// The interval of probes from the other node's address, while they pass.
const FAST: Duration = Duration::from_secs(2);
/// The interval of all other probes. `ufw limit` permits five connections in 30 s.
const SLOW: Duration = Duration::from_secs(10);
/// The interval of probes that show no fault if the firewall may count them. They would use up a rate that clients share,
/// or get their source banned.
const SPARSE: Duration = Duration::from_secs(60);
/// Changes of the firewall or the routes cause a round at most this often, unless the port is failing, or another node
/// may yield to a pass from before the change.
const RECHECK_GAP: Duration = Duration::from_secs(15);
/// The delay before a new failure is tested again.
const RETRY: Duration = Duration::from_secs(1);
/// Maximum number of remembered clients, and of those that are tested for other nodes.
const CLIENTS_MAX: usize = 3;

#[derive(Debug)]
pub(super) struct Path {
    pub(super) target: Target,
    pub(super) relay: Relay,
    pub(super) mtu: Delivery,
    virtual_mac: Delivery,
    /// The time of the last round with this port.
    pub(super) probed: Time,
    served: ServedClients,
    demand: Demand,
    /// When a new client has last arrived, whether this node serves the port or not.
    pub(super) last_arrival: Option<Time>,
    /// When a probe or a real client last passed.
    proven: Option<Time>,
    /// A real client has got a response from this process.
    has_responded: bool,
    /// The client of the last sampled request.
    last_request: Option<IpAddr>,
    /// A client, or a probe with its address, has tried the port since the start or `node ready`.
    has_tried_client: bool,
    peer: PeerProbes,
    clients_due: Time,
    /// The probes of the other node have begun to stop.
    is_suspect: bool,
    failure: Option<PathFailure>,
    takeover: Takeover,
    /// Where this standby stops the probe of a client that another node has served.
    client_stop: Option<Stage>,
    retests: Retests,
    comparison: Comparison,
    usage: Usage,
    /// The firewall or the routes have changed since the last round.
    pub(super) is_outdated: bool,
    recheck_due: Time,
}

/// A failure for the next process, which would otherwise take the address back after an upgrade.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SavedFailure {
    served: ServedClients,
    failure: PathFailure,
}

impl Path {
    pub(super) fn new(port: Port) -> Self {
        Self {
            target: Target::new(port),
            relay: Relay::default(),
            mtu: Delivery::of_full_size(),
            virtual_mac: Delivery::to_virtual_mac(),
            probed: Time::ZERO,
            served: ServedClients { port, clients: Vec::new(), unix_ms: 0 },
            demand: Demand::default(),
            last_arrival: None,
            proven: None,
            has_responded: false,
            last_request: None,
            has_tried_client: false,
            peer: PeerProbes::default(),
            clients_due: Time::ZERO,
            is_suspect: false,
            failure: None,
            takeover: Takeover::None,
            client_stop: None,
            retests: Retests::default(),
            comparison: Comparison::default(),
            usage: Usage::default(),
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
            self.client_stop = None;
        }
        if matches!(target.access, Access::None(_)) && self.target.access != target.access {
            // No probe could end a failure, or renew a proof.
            (self.failure, self.proven) = (None, None);
            (self.peer, self.relay) = (PeerProbes::default(), Relay::default());
            self.client_stop = None;
        }
        if self.served.clients.is_empty() && target.selection == Selection::ByClient {
            self.failure = None;
        }
        if !target.tests_mtu {
            self.mtu = Delivery::of_full_size();
        }
        if target.has_virtual_mac != self.target.has_virtual_mac {
            self.virtual_mac = Delivery::to_virtual_mac();
            self.peer.due = Time::ZERO;
        }
        self.relay.configure(&target);
        self.target = target;
    }

    /// Discards the proof that the port is open, and has it tested at once.
    pub(super) fn expire(&mut self) {
        self.proven = None;
        self.has_tried_client = false;
        self.peer = PeerProbes::default();
        self.clients_due = Time::ZERO;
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

    pub(super) fn forget_clients(&mut self, is_banned: impl Fn(IpAddr) -> bool) {
        let known = self.served.clients.len();
        self.served.clients.retain(|client| !is_banned(*client));
        // A probe that was under way when its ban began may have failed for that.
        let has_lost_failure = self.failure.take_if(|failure| is_banned(failure.client)).is_some();
        if has_lost_failure || self.served.clients.len() < known {
            self.client_stop = None;
            self.clients_due = Time::ZERO;
        }
    }

    /// Records a packet of a real client.
    pub(super) fn observe(&mut self, now: Time, unix_ms: u64, sign: Sign, client: IpAddr) {
        let is_known = self.served.clients.contains(&client);
        if sign == Sign::Data {
            self.served.clients.retain(|known| *known != client);
            self.served.clients.insert(0, client);
            self.served.clients.truncate(CLIENTS_MAX);
            self.served.unix_ms = unix_ms;
        }
        if !self.target.serves {
            // The holder itself passes on datagrams, and the SYNs of a spread address.
            if sign == Sign::Arrival && !self.target.port.udp && !self.target.is_spread {
                self.last_arrival = Some(now);
                if let Some(held) = self.usage.held.filter(|_| !self.target.awaits_hook) {
                    self.demand.on_stranded(now, client, held);
                }
            }
            return;
        }
        if sign == Sign::Data || (sign == Sign::Admitted && self.target.port.udp) {
            self.usage.used = Some(now);
        }
        let is_tunnelled = self.target.access == Access::Tunnel;
        match (sign, self.target.port.udp) {
            (Sign::Request, _) => {
                self.last_arrival = Some(now);
                self.last_request = Some(client);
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
                self.relay.on_ack();
                self.takeover.on_served();
            }
            (Sign::Admitted | Sign::Data, true) => self.demand = Demand::default(),
            (Sign::Data, false) | (Sign::Arrival | Sign::Beacon, _) => {}
        }
        // Real clients outrank probes. But a response may be to a client that has not come through the tunnel.
        let is_response = sign == if self.target.port.udp { Sign::Data } else { Sign::Response };
        self.has_responded |= is_response;
        if is_response {
            self.virtual_mac.on_client(now);
        }
        let is_response = is_response && !is_tunnelled;
        if self
            .failure
            .as_ref()
            .is_some_and(|it| self.refutes(it.stage, (sign, is_response), (client, is_known)))
        {
            self.failure = None;
        }
        if is_response && self.failure.is_none() {
            self.proven = Some(now);
            self.has_tried_client = true;
        }
    }

    /// Whether a client's packet shows that new clients pass the `stage` at which probes stop. An outgoing packet does not
    /// show that the way in is open: the kernel repeats a SYN-ACK for a minute.
    fn refutes(
        &self,
        stage: Stage,
        (sign, is_response): (Sign, bool),
        (client, is_known): (IpAddr, bool),
    ) -> bool {
        if matches!(stage, Stage::RouteBack | Stage::Output) {
            return is_response;
        }
        if self.target.port.udp {
            // A firewall goes on passing the datagrams of an old flow, so they count only where a probe may be wrong.
            let is_like_probe = match self.target.selection {
                Selection::None => true,
                Selection::ByClient => is_known,
                Selection::ByInterface | Selection::ByRate => false,
            };
            let is_decided = is_like_probe && !self.target.doubted.contains(&stage);
            return !is_decided && (is_response || sign == Sign::Admitted);
        }
        // These requests never pass the input chains.
        let is_unsampled = self.target.is_forwarded || stage == Stage::Translation;
        sign == Sign::Admitted || (is_response && is_unsampled && self.last_request == Some(client))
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
        self.target.serves && self.failure.is_none() && self.usage.has_served_within(now, IN_USE_FOR)
    }

    /// Data alone proves nothing: a node whose packets the switch drops retransmits it for minutes.
    pub(super) fn has_just_served(&self, now: Time) -> bool {
        !self.target.port.udp
            && self.usage.has_served_within(now, STALL_TIME)
            && self.demand.has_recent_ack(now)
    }

    pub(super) fn has_stranded_clients(&self, now: Time) -> bool {
        self.demand.are_stranded(now)
    }

    /// Compares this node with the others. `in_use`: the ports on which it serves clients, with their services.
    pub(super) fn update(&mut self, now: Time, view: &ClusterView, in_use: &BTreeMap<Port, String>) {
        self.usage.update(now, &self.target, in_use);
        self.demand.expire(now);
        let mut roles = view.balancers().map(|peer| peer.report()?.roles.get(&self.target.vip));
        if roles.all(|role| role.is_some_and(|role| *role != Role::Active)) {
            self.demand.on_vacancy();
        }
        let is_compared = self.certain_failure().is_some() || self.retests.passed().next().is_some();
        if self.is_outdated && (now >= self.recheck_due || is_compared) {
            (self.is_outdated, self.recheck_due) = (false, now + RECHECK_GAP);
            self.peer.due = now;
            self.retests.on_host_changed();
            if self.target.may_count_probes || self.client_stop.is_some() {
                self.clients_due = now;
            }
        }
        self.retests.update(view, self.target.port);

        let Some(failure) = &mut self.failure else { return };
        failure.has_victims &= now.since(failure.last_victim) < IN_USE_FOR;
        failure.is_certain |= failure.is_repeated && self.demand.clients_fail();
        self.comparison = failure.compare(view, &self.target, in_use);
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
        let needs_ingress =
            matches!(self.peer.last, Some(ProbeFate::Lost | ProbeFate::Stopped(Stage::Ingress)))
                || self.failure.as_ref().is_some_and(|failure| failure.stage == Stage::Ingress);
        let probe = |test| Probe { port: self.target.port, test, needs_ingress };
        let sizes = self.mtu.due(now).filter(|_| self.target.tests_mtu);
        let mut tests: Vec<Test> = peer.into_iter().chain(clients).chain(relay).chain(sizes).collect();
        if self.target.has_virtual_mac
            && (self.peer.last == Some(ProbeFate::Lost) || self.virtual_mac.fails())
        {
            tests.extend(self.virtual_mac.due(now));
        }
        tests.into_iter().map(probe).collect()
    }

    fn due_clients(&self, now: Time) -> Vec<IpAddr> {
        let has_new_retest = self.retests.has_untested() && self.peer.last != Some(ProbeFate::Lost);
        let is_due = now >= self.clients_due;
        let mut clients: Vec<IpAddr> = match &self.failure {
            Some(failure) if is_due => {
                let failing = [failure.client, sibling(failure.client)];
                self.served.clients.iter().copied().chain(failing).chain(self.retests.clients()).collect()
            }
            Some(_) => Vec::new(),
            None if !self.retests.is_empty() && (is_due || has_new_retest) => {
                self.retests.clients().collect()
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
            matches!(self.peer.last, Some(ProbeFate::Stopped(stage)) if self.drops_everyone_at(stage));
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
    pub(super) fn record(&mut self, now: Time, results: &[(Test, ProbeFate)]) {
        self.probed = now;
        self.relay.record(now, results);
        self.mtu.record(now, results);
        self.virtual_mac.record(now, results);
        let of_client = |&(test, outcome): &(Test, ProbeFate)| match test {
            Test::Client(client) => Some((client, outcome)),
            _ => None,
        };
        self.record_clients(now, &results.iter().filter_map(of_client).collect::<Vec<_>>());
        if let Some(&(_, outcome)) = results.iter().find(|(test, _)| *test == Test::Peer) {
            self.record_peer(now, outcome);
        }
    }

    fn record_peer(&mut self, now: Time, outcome: ProbeFate) {
        let was_stopped = matches!(self.peer.last, Some(ProbeFate::Stopped(_)));
        let has_changed = match outcome {
            ProbeFate::Passed => was_stopped && self.failure.is_some(),
            ProbeFate::Stopped(_) => !was_stopped && self.failure.is_none(),
            ProbeFate::Lost => false,
        };
        if has_changed {
            (self.is_suspect, self.clients_due) = (true, now);
        }
        self.peer.record(now, outcome);
        if outcome == ProbeFate::Passed {
            self.proven = Some(now);
        }
        self.peer.due = now
            + match outcome {
                ProbeFate::Passed => self.calm_pause(FAST),
                _ if self.peer.is_retrying() => RETRY,
                ProbeFate::Stopped(_) if self.certain_failure().is_some() => FAST,
                ProbeFate::Stopped(_) => self.calm_pause(SLOW),
                ProbeFate::Lost => SLOW,
            };
    }

    /// The pause after a probe that has shown no fault.
    fn calm_pause(&self, usual: Duration) -> Duration {
        if self.target.may_count_probes && self.certain_failure().is_none() { SPARSE } else { usual }
    }

    fn record_clients(&mut self, now: Time, results: &[(IpAddr, ProbeFate)]) {
        let Some(&(client, first)) = results.first() else { return };
        self.retests.record(results);
        self.has_tried_client = true;
        let has = |wanted: ProbeFate| results.iter().any(|(_, outcome)| *outcome == wanted);
        if !self.target.serves
            && self.served.clients.iter().all(|known| results.iter().any(|it| it.0 == *known))
        {
            let stops = results.iter().filter_map(|(client, outcome)| match outcome {
                ProbeFate::Stopped(stage) if self.served.clients.contains(client) => Some(*stage),
                _ => None,
            });
            self.client_stop = stops.max_by_key(|stage| self.target.can_test(*stage));
        }
        // A forwarded client also gets no response if its server sends none.
        if has(ProbeFate::Passed) && self.target.selection == Selection::ByClient && !self.target.is_forwarded
        {
            self.demand.on_probe_passed(|known| {
                results.iter().any(|it| it.0 == known && matches!(it.1, ProbeFate::Stopped(_)))
            });
        }
        let pause = match first {
            _ if has(ProbeFate::Passed) => self.on_client_passed(now),
            ProbeFate::Stopped(stage) if !has(ProbeFate::Lost) => self.on_clients_stopped(now, client, stage),
            _ if self.peer.last == Some(ProbeFate::Lost) => SLOW,
            _ => FAST,
        };
        self.clients_due = now + pause;
    }

    /// Returns the pause until the next test.
    fn on_client_passed(&mut self, now: Time) -> Duration {
        self.is_suspect = false;
        if !self.certain_failure().is_some_and(|failure| failure.outlasts_pass(now, &self.target)) {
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
            self.failure = Some(PathFailure::new(now, client, stage, self.demand.lacks_response()));
            return RETRY;
        };
        failure.repeat(now, client, stage, &self.target);
        self.calm_pause(SLOW)
    }

    fn certain_failure(&self) -> Option<&PathFailure> {
        self.failure.as_ref().filter(|failure| failure.is_certain)
    }
}

/// The results of a connected node.
pub(super) fn probes_of(peer: &Peer) -> Option<&ProbeReport> {
    peer.report()?.probes.as_ref()
}
