//! A pair of cores behind model firewalls. The simulator adds restarts, upgrades, splits and packet loss.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::Role;
use cygnet_netlink::netfilter::probes::{Selection, Sign};

use super::core::Core;
use super::target::{Hops, Probe, ProbeFate, Target, Test};
use crate::shared::view::{ClusterView, Observation, PeerObservation, ViewTracker};
use crate::types::probes::{Port, ProbeReport, Stage};
use crate::types::report::NodeReport;

const CLIENT: [u8; 4] = [198, 51, 100, 10];
const STRANGER: [u8; 4] = [203, 0, 113, 5];
const INPUT: ProbeFate = ProbeFate::Stopped(Stage::Input);

type Firewall = fn(Test) -> ProbeFate;
const OPEN: Firewall = |_| ProbeFate::Passed;
const CLOSED: Firewall = |_| INPUT;
const ALLOW_LIST: Firewall =
    |test| if test == Test::Client(CLIENT.into()) { ProbeFate::Passed } else { INPUT };
const ALLOW_PEER: Firewall = |test| if test == Test::Peer { ProbeFate::Passed } else { INPUT };

fn port() -> Port {
    Port { address: ([192, 0, 2, 100], 80).into(), udp: false }
}

fn busy_port() -> Port {
    Port { address: ([192, 0, 2, 100], 443).into(), udp: false }
}

/// Node 0 is the holder at first.
struct Pair {
    now: Time,
    cores: [Core; 2],
    targets: [Target; 2],
    firewalls: [Firewall; 2],
    /// A further port on both nodes, with the firewall of node 1 for it. Node 0 serves clients there.
    busy_port: Option<Firewall>,
    /// The number of all probes.
    sent: usize,
    /// When each node has probed with the client's address.
    borrowed: [Vec<Time>; 2],
}

impl Pair {
    fn new(firewalls: [Firewall; 2]) -> Self {
        let targets = [true, false].map(|serves| Target { vip: "www".into(), serves, ..Target::new(port()) });
        let mut pair = Self {
            now: Time::ZERO,
            cores: Default::default(),
            targets,
            firewalls,
            busy_port: None,
            sent: 0,
            borrowed: Default::default(),
        };
        pair.run(1, &[]);
        pair
    }

    /// Both nodes are open, and a client has been served.
    fn with_client() -> Self {
        let mut pair = Self::new([OPEN; 2]);
        pair.serve();
        pair
    }

    fn serve(&mut self) {
        self.run(
            1,
            &[Sign::Request, Sign::Admitted, Sign::Response, Sign::Ack, Sign::Data].map(|it| (it, CLIENT)),
        );
        self.run(12, &[]);
    }

    fn view(&self, other: usize) -> Arc<ClusterView> {
        let role = if self.targets[other].serves { Role::Active } else { Role::Standby };
        let (roles, probes) = ([("www".to_owned(), role)].into(), Some(self.report(other)));
        let report = Some(Arc::new(NodeReport { ready: true, roles, probes, ..NodeReport::default() }));
        let peer = PeerObservation { id: other as u64, has_link: true, report, ..PeerObservation::default() };
        ViewTracker::default()
            .update(self.now, Observation { id: 9, peers: vec![peer], ..Observation::default() })
    }

    /// `packets` reach node 0 in each second.
    fn run(&mut self, seconds: u32, packets: &[(Sign, [u8; 4])]) {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            for (sign, client) in packets {
                self.cores[0].observe(self.now, self.now.ms(), port(), *sign, IpAddr::from(*client));
            }
            (0..2).for_each(|node| self.turn(node));
        }
    }

    fn turn(&mut self, node: usize) {
        let (now, view, served) =
            (self.now, self.view(1 - node), self.cores[1 - node].served([port(), busy_port()]));
        let core = &mut self.cores[node];
        let target = self.targets[node].clone();
        let busy = busy_port();
        let second = self.busy_port.map(|_| Target { port: busy, service: "busy".into(), ..target.clone() });
        core.configure([target].into_iter().chain(second).collect());
        if node == 0 {
            core.observe(now, now.ms(), busy, Sign::Data, CLIENT.into());
        }
        core.update(now, &view);
        let Some(round) = core.plan(now, &view) else { return };
        let borrows = |probe: &&Probe| probe.test == Test::Client(CLIENT.into());
        self.borrowed[node].extend(round.probes.iter().filter(borrows).map(|_| now));
        self.sent += round.probes.len();
        let (usual, of_busy) = (self.firewalls[node], self.busy_port.filter(|_| node == 1).unwrap_or(OPEN));
        let firewall =
            |probe: &Probe| if probe.port == busy { of_busy(probe.test) } else { usual(probe.test) };
        let outcomes: Vec<ProbeFate> = round.probes.iter().map(firewall).collect();
        core.finish(now, &round, &outcomes, served);
    }

    fn report(&self, node: usize) -> ProbeReport {
        self.cores[node].report(self.now)
    }

    /// For each node whose port is closed: whether it is worse than the other.
    fn closed(&self) -> [Option<bool>; 2] {
        [0, 1].map(|node| self.cores[node].closed().first().map(|closed| closed.is_worse))
    }

    #[track_caller]
    fn assert_stays(&mut self, closed: [Option<bool>; 2], packets: &[(Sign, [u8; 4])]) {
        for _ in 0..60 {
            self.run(1, packets);
            assert_eq!(self.closed(), closed, "at {:?}", self.now);
        }
    }

    fn switch_over(&mut self) {
        self.targets.iter_mut().for_each(|target| target.serves = !target.serves);
    }
}

#[test]
fn a_closed_node_is_found_within_seconds_and_so_is_its_repair() {
    for (node, expected) in [(0, [Some(true), None]), (1, [None, Some(true)])] {
        let mut pair = Pair::with_client();
        assert!(pair.report(node).verified_ms.is_some_and(|ms| ms <= 2000));
        pair.firewalls[node] = CLOSED;
        pair.run(6, &[]);
        pair.assert_stays(expected, &[]);
        let why = "it drops TCP to 192.0.2.100:80 in its firewall (input)";
        assert_eq!(pair.report(node).unverified.as_deref(), Some(why));
        pair.firewalls[node] = OPEN;
        pair.run(3, &[]);
        pair.assert_stays([None; 2], &[]);
    }
}

#[test]
fn a_node_is_testing_from_its_first_failed_probe_until_the_verdict() {
    for (firewalls, verdict) in [([OPEN, CLOSED], Some(true)), ([CLOSED; 2], None)] {
        let mut pair = Pair::with_client();
        assert!(!pair.report(1).is_testing);
        pair.firewalls = firewalls;
        pair.run(2, &[]);
        assert!(pair.report(1).is_testing);
        let ended = (0..8).find(|_| {
            pair.run(1, &[]);
            !pair.report(1).is_testing
        });
        assert_eq!((ended.is_some(), pair.closed()[1]), (true, verdict));
    }
}

#[test]
fn a_standby_that_admits_only_the_other_node_is_found() {
    let mut pair = Pair::with_client();
    pair.firewalls[1] = |test| if test == Test::Peer { ProbeFate::Passed } else { INPUT };
    pair.run(13, &[]);
    assert_eq!(pair.closed(), [None, Some(true)]);
}

#[test]
fn a_port_that_is_closed_to_everyone_is_found_without_a_client() {
    let mut pair = Pair::new([CLOSED, OPEN]);
    pair.assert_stays([None; 2], &[(Sign::Request, STRANGER)]);
    pair.targets[0].selection = Selection::ByInterface;
    pair.run(12, &[(Sign::Request, STRANGER)]);
    pair.assert_stays([Some(true), None], &[]);
    pair.targets[0].selection = Selection::ByClient;
    pair.assert_stays([None; 2], &[]);

    for (selection, expected) in [(Selection::ByInterface, None), (Selection::None, Some(false))] {
        let mut pair = Pair::new([CLOSED; 2]);
        pair.targets.iter_mut().for_each(|target| target.selection = selection);
        pair.run(12, &[(Sign::Request, STRANGER)]);
        pair.assert_stays([expected, None], &[(Sign::Request, STRANGER)]);
    }
}

#[test]
fn an_allow_list_closes_nothing_and_costs_its_client_few_connections() {
    for firewalls in [[ALLOW_LIST, OPEN], [OPEN, ALLOW_LIST], [ALLOW_LIST; 2]] {
        let mut pair = Pair::new(firewalls);
        let scan = [(Sign::Request, STRANGER)];
        pair.assert_stays([None; 2], &scan);
        assert!((0..2).any(|node| pair.report(node).dropped.is_some()), "without a client, nothing is known");
        pair.serve();
        pair.assert_stays([None; 2], &scan);
        for node in 0..2 {
            let report = pair.report(node);
            assert!(report.verified_ms.is_some() && report.stalls.is_empty(), "{report:?}");
            assert!(pair.borrowed[node].windows(5).all(|it| it[4].since(it[0]).as_secs() > 30));
        }
    }
}

#[test]
fn a_ban_of_the_only_client_and_lost_probes_close_nothing() {
    let ban: Firewall = |test| if test == Test::Client(CLIENT.into()) { INPUT } else { ProbeFate::Passed };
    let lossy: Firewall = |_| ProbeFate::Lost;
    for firewall in [ban, lossy] {
        let mut pair = Pair::with_client();
        pair.firewalls[0] = firewall;
        pair.assert_stays([None; 2], &[(Sign::Request, CLIENT)]);
    }
}

#[test]
fn served_clients_move_neither_for_an_idle_port_nor_to_a_node_in_doubt() {
    let drops_responses: Firewall = |_| ProbeFate::Stopped(Stage::Output);
    for (standby, moves) in [(OPEN, true), (drops_responses, false)] {
        let mut pair = Pair::with_client();
        pair.busy_port = Some(standby);
        pair.run(5, &[]);
        pair.firewalls[0] = CLOSED;
        pair.run(6, &[]);
        pair.assert_stays([Some(false), None], &[]);
        pair.assert_stays([Some(moves), None], &[(Sign::Request, CLIENT)]);
    }
}

#[test]
fn each_change_of_a_firewall_withdraws_the_pass_that_another_node_yields_to() {
    let mut pair = Pair::with_client();
    pair.firewalls[0] = CLOSED;
    pair.run(15, &[]);
    pair.cores[1].on_host_changed();
    pair.run(2, &[]);
    assert_eq!(pair.closed(), [Some(true), None]);

    pair.firewalls[1] = ALLOW_PEER;
    pair.cores[1].on_host_changed();
    pair.run(1, &[]);
    assert_eq!(pair.report(1).passes, []);
}

#[test]
fn a_firewall_that_may_count_gets_few_probes_until_it_changes() {
    let mut pair = Pair::with_client();
    pair.targets.iter_mut().for_each(|target| target.may_count_probes = true);
    pair.run(15, &[]);
    pair.sent = 0;
    pair.run(60, &[]);
    assert!(pair.sent <= 3, "{}", pair.sent);
    pair.firewalls[1] = CLOSED;
    pair.cores[1].on_host_changed();
    pair.run(5, &[]);
    assert_eq!(pair.closed(), [None, Some(true)]);
}

#[test]
fn a_common_fault_makes_no_node_worse_and_counts_when_clients_come() {
    let mut pair = Pair::with_client();
    pair.firewalls = [CLOSED; 2];
    pair.assert_stays([None; 2], &[]);
    pair.assert_stays([Some(false), None], &[(Sign::Request, STRANGER)]);
}

#[test]
fn a_response_that_is_dropped_counts_only_if_real_clients_confirm_it() {
    let mut pair = Pair::with_client();
    pair.firewalls[0] = |_| ProbeFate::Stopped(Stage::Output);
    pair.assert_stays([None; 2], &[(Sign::Request, STRANGER)]);
    pair.run(6, &[(Sign::Request, STRANGER), (Sign::Admitted, STRANGER)]);
    assert_eq!(pair.closed(), [Some(true), None]);
    pair.switch_over();
    pair.assert_stays([Some(true), None], &[]);
}

#[test]
fn a_holders_failure_outlasts_an_upgrade_and_a_test_that_cannot_repeat_it() {
    let mut pair = Pair::with_client();
    pair.firewalls[0] = CLOSED;
    pair.run(6, &[]);
    pair.switch_over();
    (pair.firewalls[0], pair.targets[0].is_inexact) = (OPEN, true);
    let saved = serde_json::to_string(&pair.cores[0].save()).unwrap();
    pair.cores[0] = Core::new(serde_json::from_str(&saved).unwrap());
    pair.assert_stays([Some(true), None], &[]);
    pair.run(600, &[]);
    assert_eq!(pair.closed(), [None; 2]);
}

#[test]
fn a_translation_of_local_destinations_on_both_nodes_moves_the_address_once() {
    let translated: Firewall = |_| ProbeFate::Stopped(Stage::Translation);
    let mut pair = Pair::with_client();
    pair.firewalls[0] = translated;
    pair.run(6, &[]);
    assert_eq!(pair.closed(), [Some(true), None]);
    pair.switch_over();
    (pair.firewalls[1], pair.targets[0].keeps_address) = (translated, true);
    pair.run(2, &[]);
    (pair.firewalls[0], pair.targets[0].keeps_address) = (OPEN, false);
    pair.run(6, &[]);
    pair.assert_stays([None; 2], &[]);
}

#[test]
fn a_port_that_another_program_translates_and_serves_does_not_stall() {
    let mut pair = Pair::with_client();
    pair.firewalls[0] = |_| ProbeFate::Stopped(Stage::Translation);
    pair.run(20, &[(Sign::Request, CLIENT), (Sign::Response, CLIENT)]);
    assert_eq!(pair.report(0).stalls, []);
}

#[test]
fn a_standby_that_drops_one_of_the_served_clients_is_not_verified() {
    let mut pair = Pair::new([OPEN, ALLOW_LIST]);
    pair.run(1, &[(Sign::Data, STRANGER)]);
    pair.serve();
    pair.assert_stays([None; 2], &[]);
    assert_eq!(pair.report(1).unverified.as_deref(), Some("it drops a client that another node has served"));
    pair.firewalls[1] = OPEN;
    pair.run(11, &[]);
    assert!(pair.report(1).verified_ms.is_some());
}

#[test]
fn a_standby_that_drops_one_client_waits_for_its_path_test_and_repeats_it_after_a_repair() {
    for may_count_probes in [false, true] {
        let mut pair = Pair::new([OPEN, ALLOW_LIST]);
        pair.run(1, &[(Sign::Data, STRANGER)]);
        pair.serve();
        pair.targets[1].may_count_probes = may_count_probes;
        let is_awaited = |pair: &Pair| !pair.cores[1].awaited(&pair.view(0)).is_empty();
        // The next regular test is as far away as it can be.
        let tests = pair.borrowed[1].len();
        while pair.borrowed[1].len() == tests {
            pair.run(1, &[]);
        }
        assert!(is_awaited(&pair));
        pair.firewalls[1] = OPEN;
        pair.cores[1].on_host_changed();
        pair.run(1, &[]);
        assert!(!is_awaited(&pair), "may count probes: {may_count_probes}");
    }
}

#[test]
fn a_standby_does_not_wait_for_a_test_that_needs_the_address() {
    let lacks_routes: Firewall = |_| ProbeFate::Stopped(Stage::RouteBack);
    for (firewall, stage) in
        [(lacks_routes, Stage::RouteBack), (CLOSED, Stage::Input), (ALLOW_PEER, Stage::Input)]
    {
        let mut pair = Pair::new([OPEN, firewall]);
        pair.targets[1].doubted.push(stage);
        pair.cores[1] = Core::default();
        pair.serve();
        assert_eq!(pair.cores[1].awaited(&pair.view(0)), [].into(), "{stage:?}");
        assert_eq!(pair.report(1).verified_ms, None, "{stage:?}");
    }
}

#[test]
fn a_banned_client_is_no_longer_borrowed_or_held_against_a_standby() {
    let mut pair =
        Pair::new([OPEN, |test| if test == Test::Client(CLIENT.into()) { INPUT } else { ProbeFate::Passed }]);
    pair.run(1, &[(Sign::Data, STRANGER)]);
    pair.serve();
    assert!(pair.report(1).unverified.is_some() && !pair.borrowed[1].is_empty());
    pair.cores.iter_mut().for_each(|core| core.forget_clients(|client| client == IpAddr::from(CLIENT)));
    pair.borrowed[1].clear();
    pair.assert_stays([None; 2], &[]);
    assert!(pair.report(1).verified_ms.is_some() && pair.borrowed[1].is_empty());
}

#[test]
fn a_standby_is_tested_with_the_newest_clients_before_a_move() {
    let mut pair = Pair::with_client();
    pair.targets.iter_mut().for_each(|target| target.may_count_probes = true);
    pair.busy_port = Some(ALLOW_LIST);
    pair.run(15, &[]);
    assert!(pair.report(1).verified_ms.is_some());
    pair.cores[0].observe(pair.now, pair.now.ms(), busy_port(), Sign::Data, STRANGER.into());
    pair.firewalls[0] = CLOSED;
    let mut worse_for = 0;
    for _ in 0..40 {
        pair.run(1, &[(Sign::Request, CLIENT)]);
        worse_for += u32::from(pair.closed()[0] == Some(true));
    }
    assert!(worse_for < 3 && pair.closed() == [Some(false), None], "{worse_for} s, {:?}", pair.closed());
}

#[test]
fn the_address_returns_for_good_from_a_node_whose_clients_stall_after_the_move() {
    let stall = |pair: &mut Pair, node: usize| {
        for _ in 0..12 {
            for sign in [Sign::Request, Sign::Response] {
                pair.cores[node].observe(pair.now, pair.now.ms(), busy_port(), sign, CLIENT.into());
            }
            pair.run(1, &[]);
        }
    };
    let with_closed = |node: usize| {
        let mut pair = Pair::with_client();
        (pair.busy_port, pair.firewalls[node]) = (Some(OPEN), CLOSED);
        pair.run(15, &[(Sign::Request, CLIENT)]);
        pair
    };
    let mut pair = with_closed(0);
    assert_eq!(pair.closed(), [Some(true), None]);
    pair.switch_over();
    stall(&mut pair, 1);
    assert_eq!(pair.closed(), [Some(false), Some(true)]);
    pair.switch_over();
    pair.assert_stays([Some(false), Some(true)], &[(Sign::Request, CLIENT)]);
    pair.firewalls[0] = OPEN;
    pair.run(4, &[]);
    assert_eq!(pair.closed(), [None; 2]);

    let mut pair = with_closed(1);
    stall(&mut pair, 0);
    assert!(!pair.report(0).stalls.is_empty());
    assert_eq!(pair.closed(), [None, Some(true)], "a stall without a move is no reason for one");
}

#[test]
fn known_clients_make_a_stall_and_a_single_stranger_does_not() {
    let stall = |packets: &[(Sign, [u8; 4])]| {
        let mut pair = Pair::with_client();
        pair.run(10, packets);
        pair.report(0).stalls.first().map(|stall| stall.responds)
    };
    assert_eq!(stall(&[(Sign::Request, CLIENT)]), Some(false));
    assert_eq!(stall(&[(Sign::Request, CLIENT), (Sign::Response, CLIENT)]), Some(true));
    assert_eq!(stall(&[(Sign::Request, CLIENT), (Sign::Response, CLIENT), (Sign::Ack, CLIENT)]), None);
    assert_eq!(stall(&[(Sign::Request, STRANGER), (Sign::Response, STRANGER)]), None);
}

#[test]
fn many_strangers_make_a_stall_only_in_place_of_steady_traffic() {
    let stalls = |traffic: u32, pause: u32| {
        let mut pair = Pair::with_client();
        pair.run(traffic, &[(Sign::Request, CLIENT), (Sign::Response, CLIENT), (Sign::Ack, CLIENT)]);
        pair.run(pause, &[]);
        for host in 1..=10 {
            pair.run(1, &[(Sign::Request, [203, 0, 113, host]), (Sign::Response, [203, 0, 113, host])]);
        }
        !pair.report(0).stalls.is_empty()
    };
    assert_eq!([stalls(10, 0), stalls(3, 0), stalls(10, 20)], [true, false, false]);
}

#[test]
fn a_switch_that_drops_the_addresses_of_clients_costs_the_share() {
    let mut pair = Pair::with_client();
    (pair.targets[1].walks, pair.targets[1].hops) = (true, Hops::FromHolder);
    pair.firewalls[1] = |test| if matches!(test, Test::Hop(_)) { ProbeFate::Lost } else { ProbeFate::Passed };
    pair.assert_stays([None; 2], &[]);
    pair.firewalls[1] =
        |test| if matches!(test, Test::Hop(Some(_))) { ProbeFate::Lost } else { ProbeFate::Passed };
    pair.run(7, &[]);
    assert_eq!(pair.closed(), [None, Some(true)]);
}

#[test]
fn a_switch_that_passes_only_a_syn_costs_the_share() {
    let mut pair = Pair::with_client();
    pair.targets[1].walks = true;
    pair.targets[1].hops = Hops::FromHolder;
    pair.firewalls[1] =
        |test| if matches!(test, Test::Segment(_)) { ProbeFate::Lost } else { ProbeFate::Passed };
    pair.run(7, &[]);
    assert_eq!(pair.closed(), [None, Some(true)]);
}

#[test]
fn a_switch_that_drops_every_hop_is_reported_unless_clients_arrive() {
    let mut pair = Pair::with_client();
    (pair.targets[0].walks, pair.targets[0].hops) = (true, Hops::FromAll);
    pair.firewalls[0] = |test| if matches!(test, Test::Hop(_)) { ProbeFate::Lost } else { ProbeFate::Passed };
    pair.run(6, &[]);
    assert_eq!(pair.report(0).lost_hop, None);
    pair.run(6, &[]);
    assert_eq!((pair.report(0).lost_hop.as_deref(), pair.closed()), (Some("www"), [None; 2]));
    pair.run(20, &[Sign::Request, Sign::Admitted, Sign::Response, Sign::Ack].map(|it| (it, CLIENT)));
    assert_eq!(pair.report(0).lost_hop, None);
    pair.run(12, &[]);
    assert!(pair.report(0).lost_hop.is_some());
    pair.firewalls[0] = OPEN;
    pair.run(2, &[]);
    assert_eq!(pair.report(0).lost_hop, None);
}

#[test]
fn a_client_verifies_a_node_only_for_a_while_when_probes_are_lost() {
    let mut pair = Pair::with_client();
    pair.firewalls[0] = |_| ProbeFate::Lost;
    pair.run(3, &[]);
    pair.serve();
    assert!(pair.report(0).verified_ms.is_some());
    pair.assert_stays([None; 2], &[]);
    assert_eq!(pair.report(0).unverified.as_deref(), Some("probes from the other nodes do not arrive"));
}

#[test]
fn clients_without_a_route_are_reported_although_a_local_one_is_served() {
    let mut pair = Pair::with_client();
    let attempt = |pair: &mut Pair, seconds, has_route| {
        for _ in 0..seconds {
            pair.cores[0].on_route_lookup(pair.now, port(), STRANGER.into(), has_route);
            pair.cores[0].on_route_lookup(pair.now, port(), CLIENT.into(), true);
            pair.run(1, &[Sign::Request, Sign::Response, Sign::Ack, Sign::Data].map(|it| (it, CLIENT)));
        }
        let report = pair.report(0);
        (report.stalls.first().and_then(|stall| stall.unrouted), report.verified_ms.is_some())
    };
    assert_eq!(attempt(&mut pair, 8, false), (None, true));
    assert_eq!(attempt(&mut pair, 1, false), (Some(STRANGER.into()), false));
    assert_eq!(pair.closed(), [None; 2], "the source may be forged");
    assert_eq!(attempt(&mut pair, 1, true), (None, true));

    assert!(attempt(&mut pair, 9, false).0.is_some());
    pair.run(15, &[]);
    assert_eq!(pair.report(0).stalls, []);
}

#[test]
fn strangers_at_a_closed_port_do_not_count_while_its_service_has_clients() {
    let mut pair = Pair::with_client();
    pair.targets.iter_mut().for_each(|target| target.service = "busy".into());
    (pair.busy_port, pair.firewalls) = (Some(OPEN), [CLOSED; 2]);
    pair.assert_stays([None; 2], &[(Sign::Request, STRANGER)]);
    pair.run(4, &[(Sign::Request, CLIENT)]);
    assert_eq!(pair.closed(), [Some(false), None]);
}

#[test]
fn a_finding_expires_with_its_victims() {
    let mut pair = Pair::with_client();
    pair.firewalls = [CLOSED; 2];
    pair.run(15, &[(Sign::Request, STRANGER)]);
    assert_eq!(pair.closed(), [Some(false), None]);
    pair.run(61, &[]);
    assert_eq!(pair.closed(), [None; 2]);
}

#[test]
fn a_stall_is_total_unless_a_ban_may_explain_it() {
    let is_total = |selection, firewall: Firewall| {
        let mut pair = Pair::with_client();
        (pair.targets[0].selection, pair.firewalls[0]) = (selection, firewall);
        pair.run(15, &[(Sign::Request, CLIENT)]);
        pair.report(0).stalls.first().map(|stall| stall.is_total)
    };
    let ban: Firewall = |test| if test == Test::Client(CLIENT.into()) { INPUT } else { ProbeFate::Passed };
    assert_eq!(is_total(Selection::None, |_| ProbeFate::Lost), Some(true));
    assert_eq!(is_total(Selection::ByClient, |_| ProbeFate::Lost), Some(false));
    assert_eq!(is_total(Selection::ByClient, ban), None);
}

#[test]
fn a_move_is_undone_once_and_only_if_no_client_has_followed_it() {
    // Data without an acknowledgment is a retransmission.
    for (signs, is_total) in [(&[][..], true), (&[Sign::Data], true), (&[Sign::Data, Sign::Ack], false)] {
        let mut pair = Pair::with_client();
        pair.switch_over();
        let mut undone = 0;
        for _ in 0..30 {
            for sign in signs {
                pair.cores[1].observe(pair.now, pair.now.ms(), port(), *sign, STRANGER.into());
            }
            pair.run(1, &[(Sign::Arrival, CLIENT)]);
            undone += u32::from(pair.cores[1].take_undo(pair.now, |_| true).is_some());
        }
        assert_eq!((pair.report(1).unfollowed[0].is_total, undone), (is_total, u32::from(is_total)));
        pair.run(5, &[]);
        assert_eq!(pair.report(1).unfollowed, []);
    }
}

#[test]
fn clients_that_arrive_during_elections_are_not_stranded() {
    let mut pair = Pair::with_client();
    pair.switch_over();
    for seconds in [3, 3, 12] {
        pair.targets[1].serves = false;
        pair.run(seconds, &[(Sign::Arrival, CLIENT)]);
        pair.targets[1].serves = true;
        for _ in 0..8 {
            pair.run(1, &[]);
            assert_eq!(pair.report(1).unfollowed, []);
        }
    }
}
