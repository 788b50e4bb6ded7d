//! Schedules the probes of all ports, and sums up their results. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::{Time, milliseconds};
use cygnet_ha::vip::Role;
use cygnet_ha::vip::ranking::fitness::CheckState;
use cygnet_netlink::netfilter::probes::Sign;

use super::beacons::Beacons;
use super::path::{Closed, Path, Proof, SavedFailure, probes_of};
use super::status::describe;
use super::takeover::TRIAL_TIME;
use super::target::{ProbeFate, Round, Target};
use crate::shared::view::{ClusterView, Peer};
use crate::types::probes::{Port, ProbeReport, ServedClients, UnfollowedMove};
use crate::types::report::NodeReport;

/// A round takes no further port once it has this many probes. The rest is first in the next one.
const ROUND_PROBES: usize = 96;
/// Maximum number of failures, and of other entries, in a report. Together they take at most 5 KiB.
const FAILURES_REPORTED: usize = 8;
const OTHERS_REPORTED: usize = 4;
/// Maximum number of failures in a hand-over.
const FAILURES_SAVED: usize = 32;
/// The holders know the clients, and send most rounds. Each round with this number goes to the next of all nodes.
const ROTATION: usize = 4;
/// While a port with few probes has no known client, an empty round fetches the clients this often.
const FETCH_INTERVAL: Duration = Duration::from_secs(5);

/// The knowledge of one node about the clients' paths through itself.
#[derive(Debug, Default)]
pub struct Core {
    paths: BTreeMap<Port, Path>,
    beacons: Beacons,
    rounds: usize,
    has_sender: bool,
    fetch_due: Time,
    unfollowed: Vec<UnfollowedMove>,
    /// When this node has last handed each address back.
    undone: BTreeMap<String, Time>,
}

impl Core {
    /// `saved`: the previous process's [`Self::save`] after an upgrade.
    #[must_use]
    pub fn new(saved: Vec<SavedFailure>) -> Self {
        let paths = saved.into_iter().map(Path::restore).map(|path| (path.target.port, path)).collect();
        Self { paths, ..Self::default() }
    }

    #[must_use]
    pub fn save(&self) -> Vec<SavedFailure> {
        self.paths.values().filter_map(Path::save).take(FAILURES_SAVED).collect()
    }

    pub fn configure(&mut self, targets: Vec<Target>) {
        self.beacons.configure(&targets);
        let mut before = std::mem::take(&mut self.paths);
        for target in targets {
            let mut path = before.remove(&target.port).unwrap_or_else(|| Path::new(target.port));
            path.configure(target);
            self.paths.insert(path.target.port, path);
        }
    }

    /// Records a sample of the packets from outside the cluster.
    pub fn observe(&mut self, now: Time, unix_ms: u64, port: Port, sign: Sign, client: IpAddr) {
        if matches!(sign, Sign::Request | Sign::Ack | Sign::Beacon) {
            self.beacons.on_packet(port.address.ip(), sign == Sign::Beacon);
        }
        if let Some(path) = self.paths.get_mut(&port) {
            path.observe(now, unix_ms, sign, client);
        }
    }

    /// Records whether the kernel has a route to the client of a sampled request.
    pub fn on_route_lookup(&mut self, now: Time, port: Port, client: IpAddr, has_route: bool) {
        if let Some(path) = self.paths.get_mut(&port) {
            path.on_route_lookup(now, client, has_route);
        }
    }

    /// A client of the last seconds to which this node has no route.
    pub fn unrouted_client(&self) -> Option<IpAddr> {
        self.paths.values().find_map(Path::unrouted_client)
    }

    pub(super) fn last_arrivals(&self) -> BTreeMap<String, Time> {
        let mut arrivals = BTreeMap::new();
        for path in self.paths.values() {
            let Some(at) = path.last_arrival else { continue };
            let last = arrivals.entry(path.target.vip.clone()).or_insert(at);
            *last = at.max(*last);
        }
        arrivals
    }

    /// Compares this node with the others. Call it every second, and after each round.
    pub fn update(&mut self, now: Time, view: &ClusterView) {
        self.has_sender = view.balancers().any(sends_probes);
        let in_use = self.paths.values().filter(|path| path.is_in_use(now));
        let in_use = in_use.map(|path| (path.target.port, path.target.service.clone())).collect();
        let is_other_failing = view.balancers().filter_map(probes_of).any(|it| !it.failures.is_empty());
        for path in self.paths.values_mut() {
            path.update(now, view, &in_use);
            path.judge_takeover(now, is_other_failing);
        }
        self.unfollowed.clear();
        for peer in view.balancers() {
            for vip in probes_of(peer).into_iter().flat_map(|report| &report.stranded) {
                let held = self.paths.values().filter(|path| path.target.serves && path.target.vip == *vip);
                if let Some(is_total) = held.map(|path| !path.has_just_served(now)).min() {
                    self.unfollowed.push(UnfollowedMove {
                        vip: vip.clone(),
                        from: peer.name.clone(),
                        is_total,
                    });
                }
            }
        }
    }

    /// A move to undo now, because its clients reach only the former holder. `can_return`: that node would serve no worse.
    pub fn take_undo(
        &mut self,
        now: Time,
        can_return: impl Fn(&UnfollowedMove) -> bool,
    ) -> Option<UnfollowedMove> {
        self.undone.retain(|_, at| now.since(*at) < TRIAL_TIME);
        let due = self
            .unfollowed
            .iter()
            .find(|it| it.is_total && !self.undone.contains_key(&it.vip) && can_return(it))?;
        self.undone.insert(due.vip.clone(), now);
        Some(due.clone())
    }

    /// Forgets the clients that are banned, whose failure would say nothing about a port.
    pub(super) fn forget_clients(&mut self, is_banned: impl Fn(IpAddr) -> bool) {
        self.paths.values_mut().for_each(|path| path.forget_clients(&is_banned));
    }

    /// The firewall or the routes of this host have changed.
    pub fn on_host_changed(&mut self) {
        self.paths.values_mut().for_each(|path| path.is_outdated = true);
    }

    /// The probes that are due, with the node that should send them. They stay due until [`Self::finish`].
    pub fn plan(&mut self, now: Time, view: &ClusterView) -> Option<Round> {
        let sender = self.choose_sender(view)?;
        let mut paths: Vec<&Path> = self.paths.values().collect();
        paths.sort_by_key(|path| path.probed);
        let mut probes = Vec::new();
        for path in paths {
            if probes.len() >= ROUND_PROBES {
                break;
            }
            let role = sender.report().and_then(|report| report.roles.get(&path.target.vip));
            probes.extend(path.due(now, role == Some(&Role::Active)));
        }
        if probes.is_empty() {
            let lacks_client = |path: &Path| path.target.may_count_probes && path.served().is_none();
            if now < self.fetch_due || !self.paths.values().any(lacks_client) {
                return None;
            }
            self.fetch_due = now + FETCH_INTERVAL;
        }
        self.rounds = self.rounds.wrapping_add(1);
        Some(Round { sender: sender.id, probes })
    }

    fn choose_sender<'v>(&self, view: &'v ClusterView) -> Option<&'v Peer> {
        let all: Vec<&Peer> = view.balancers().filter(|peer| sends_probes(peer)).collect();
        let holds = |peer: &&Peer| peer.report().is_some_and(NodeReport::is_active);
        let holders: Vec<&Peer> = all.iter().copied().filter(holds).collect();
        let (nodes, turn) = match self.rounds % ROTATION {
            _ if holders.is_empty() => (all, self.rounds),
            0 => (all, self.rounds / ROTATION),
            _ => (holders, self.rounds),
        };
        nodes.get(turn.checked_rem(nodes.len())?).copied()
    }

    /// Records the outcome of each probe of a round, and the clients that its sender knows.
    pub fn finish(&mut self, now: Time, round: &Round, outcomes: &[ProbeFate], served: Vec<ServedClients>) {
        let mut results: BTreeMap<Port, Vec<_>> = BTreeMap::new();
        for (probe, outcome) in round.probes.iter().zip(outcomes) {
            results.entry(probe.port).or_default().push((probe.test, *outcome));
        }
        for (port, results) in results {
            if let Some(path) = self.paths.get_mut(&port) {
                path.record(now, &results);
            }
        }
        for served in served {
            if let Some(path) = self.paths.get_mut(&served.port) {
                path.learn(served);
            }
        }
    }

    /// The known clients of these ports, for another node.
    pub fn served(&self, ports: impl IntoIterator<Item = Port>) -> Vec<ServedClients> {
        ports.into_iter().filter_map(|port| self.paths.get(&port)?.served().cloned()).collect()
    }

    /// The newest client of a port.
    pub(super) fn client_of(&self, port: Port) -> Option<IpAddr> {
        self.paths.get(&port)?.served()?.clients.first().copied()
    }

    /// The ports to which a beacon must be sent now. A node without probes would take one for a client.
    pub fn take_beacons(&mut self, now: Time, view: &ClusterView) -> Vec<Port> {
        if view.balancers().all(sends_probes) { self.beacons.take_due(now) } else { Vec::new() }
    }

    /// The node is made ready, so earlier passes prove nothing.
    pub fn expire(&mut self) {
        self.paths.values_mut().for_each(Path::expire);
    }

    /// The addresses, by name, with a port that has neither passed here nor failed on the other nodes too.
    #[must_use]
    pub fn awaited(&self, view: &ClusterView) -> BTreeSet<String> {
        // A node that is not connected may send probes when it is.
        let is_refused = view.balancers().any(|peer| probes_of(peer).is_some_and(|report| !report.sends));
        if view.balancers().next().is_none() || (is_refused && !view.balancers().any(sends_probes)) {
            return BTreeSet::new();
        }
        let is_awaited =
            |path: &&Path| path.state(view).is_some_and(|state| state != CheckState::FailsEverywhere);
        self.paths.values().filter(is_awaited).map(|path| path.target.vip.clone()).collect()
    }

    /// The ports that clients do not reach through this node.
    #[must_use]
    pub fn closed(&self) -> Vec<Closed> {
        self.paths.values().filter_map(Path::closed).collect()
    }

    #[must_use]
    pub fn report(&self, now: Time) -> ProbeReport {
        let paths = || self.paths.values();
        let blocked_walks = paths().filter(|path| path.relay.is_walk_blocked());
        let stranded: BTreeSet<&String> =
            paths().filter(|it| it.has_stranded_clients(now)).map(|it| &it.target.vip).collect();
        let unverified = paths().filter(|path| !matches!(path.proof(), Proof::Open(_)));
        let unverified: Vec<Port> = unverified.map(|path| path.target.port).collect();
        let mut report = ProbeReport {
            stranded: stranded.into_iter().take(OTHERS_REPORTED).cloned().collect(),
            unfollowed: self.unfollowed.iter().take(OTHERS_REPORTED).cloned().collect(),
            unverified_ports: if unverified.len() <= 2 * FAILURES_REPORTED { unverified } else { Vec::new() },
            sends: true,
            is_testing: self.has_sender && paths().any(Path::is_testing),
            failures: paths().filter_map(Path::failing_test).take(FAILURES_REPORTED).collect(),
            passes: paths().flat_map(Path::passed_tests).take(2 * FAILURES_REPORTED).collect(),
            has_failed_takeover: paths().any(Path::has_failed_takeover),
            stalls: paths().filter_map(Path::stall).take(OTHERS_REPORTED).collect(),
            blocked_walks: blocked_walks.map(|path| path.target.vip.clone()).take(OTHERS_REPORTED).collect(),
            lost_hop: paths().find(|path| path.relay.is_hop_lost()).map(|path| path.target.vip.clone()),
            small_mtu: paths().find(|path| path.mtu.fails()).map(|path| path.target.vip.clone()),
            silent_routes: self.beacons.silent().take(OTHERS_REPORTED).collect(),
            ..ProbeReport::default()
        };
        report.blocked_walks.dedup();
        let (mut oldest, mut stopped, mut unknown) = (now, None, None);
        for path in paths() {
            match path.proof() {
                Proof::Open(time) => oldest = oldest.min(time),
                Proof::Dropped(at) => {
                    stopped = stopped.or_else(|| Some(describe(&at, "it")));
                    report.dropped = report.dropped.or(path.closed().is_none().then_some(at));
                }
                Proof::Unknown(reason) => unknown = Some(reason),
                Proof::Pending if self.has_sender => unknown = unknown.or(Some("it has not been probed yet")),
                Proof::Pending => unknown = unknown.or(Some("no other node sends probes")),
            }
        }
        report.unverified = stopped.or(unknown.map(str::to_owned));
        report.verified_ms = report.unverified.is_none().then(|| milliseconds(now.since(oldest)));
        report
    }
}

pub(super) fn sends_probes(peer: &Peer) -> bool {
    probes_of(peer).is_some_and(|report| report.sends)
}
