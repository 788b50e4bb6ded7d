//! Single rules of the machine. The simulator runs whole clusters.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::spread::{Ports, SpreadHash, SpreadSettings};
use cygnet_base::vip::{PeerNode, Protocol};
use cygnet_netlink::sockets::flows::Flow;

use super::buckets::Table;
use super::report::Report;
use super::*;

fn shares(weights: &[u16]) -> Vec<usize> {
    let owners = (1..).zip(weights.iter().copied()).collect();
    Table::new(1, &BTreeSet::new(), &owners).shares.into_values().collect()
}

#[test]
fn the_fullest_node_has_little_more_than_the_mean() {
    for (count, percent_max) in [(2, 110), (3, 110), (4, 110), (8, 115), (16, 125)] {
        let fullest = shares(&vec![100; count]).into_iter().max().unwrap();
        assert!(fullest * count * 100 <= BUCKETS * percent_max, "{count} nodes: {fullest}");
    }
}

#[test]
fn shares_follow_the_weights() {
    let found = shares(&[50, 100, 250]);
    for (share, eighths) in found.iter().zip([1, 2, 5]) {
        assert!(share.abs_diff(BUCKETS * eighths / 8) < BUCKETS / 40, "{found:?}");
    }
}

#[test]
fn only_the_buckets_of_a_drained_node_move_and_their_walk_begins_there() {
    let (all, rest): (Owners, Owners) = ([(1, 100), (2, 100), (3, 100)].into(), [(1, 100), (3, 100)].into());
    for bucket in 0..BUCKETS {
        let (before, after) = (buckets::owner(bucket, &all).unwrap(), buckets::owner(bucket, &rest).unwrap());
        let others = all.keys().copied().filter(|node| *node != after).collect();
        assert!(before == after || before == 2 && buckets::next(bucket, &others, None) == Some(2));
    }
}

#[test]
fn the_order_of_the_buckets_is_the_same_in_every_version() {
    let nodes = (1..=4).collect();
    let first: Vec<u64> = (0..12).filter_map(|bucket| buckets::next(bucket, &nodes, None)).collect();
    // Computed by another program.
    assert_eq!(first, [3, 4, 2, 1, 4, 4, 1, 2, 2, 4, 2, 4]);
}

const HTTP: &str = "192.0.2.100:80";

fn settings(ports: &[&str]) -> VipSettings {
    let node = PeerNode { id: 1, name: "lb1".into() };
    let proxied = ports.iter().map(|port| (Transport::Tcp, port.parse().unwrap())).collect();
    VipSettings {
        spread: Some(SpreadSettings { hash: Some(SpreadHash::Source), node, weight: 100 }),
        ports: Ports { proxied, ..Ports::default() },
        ..VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![[192, 0, 2, 100].into()])
    }
}

/// The machine of lb1, beside an lb2 that agrees with everything.
struct Pair {
    machine: Machine,
    now: Time,
    local: Local,
    /// lb2's report; `None` while it is silent.
    peer: Option<Report>,
    flows: Vec<Flow>,
}

impl Pair {
    fn new(settings: &VipSettings) -> Self {
        let machine = Machine::new(Time::ZERO, settings, settings.spread.as_ref().unwrap(), false, false);
        let local = Local { members: Some(vec![PeerNode { id: 2, name: "lb2".into() }]), ..Local::default() };
        let peer = Report { is_member: true, weight: 100, walk: vec![1], ..Report::default() };
        let mut pair = Self { machine, now: Time::ZERO, local, peer: Some(peer), flows: Vec::new() };
        pair.run(1000);
        pair
    }

    fn run(&mut self, ms: u64) -> Layout {
        for _ in 0..ms / 50 {
            self.now = self.now + Duration::from_millis(50);
            if let Some(peer) = &self.peer {
                let Report { prepared, owners, .. } = self.machine.report();
                self.machine.receive(self.now, 2, Some(&Report { prepared, owners, ..peer.clone() }));
            }
            for action in self.machine.update(self.now, self.local.clone()) {
                if let Action::List { close, .. } = action {
                    self.flows.retain(|flow| !close.contains(flow));
                    self.machine.listed(self.now, Some((self.flows.clone(), 0)), close.len());
                }
            }
            self.machine.on_applied(self.machine.layout().as_ref(), &Ok(()));
        }
        self.machine.layout().unwrap()
    }

    /// The owners and the walk after this time.
    fn table_after(&mut self, ms: u64) -> (Vec<u64>, Vec<u64>) {
        let layout = self.run(ms);
        (layout.owners.into_keys().collect(), layout.walk.into_iter().collect())
    }

    fn connect(&mut self) {
        self.flows.push(Flow::connection("198.51.100.7:4000".parse().unwrap(), HTTP.parse().unwrap()));
    }
}

#[test]
fn a_silent_node_loses_its_buckets_before_it_leaves_the_walk() {
    let mut pair = Pair::new(&settings(&[HTTP]));
    pair.peer = None;
    assert_eq!(pair.table_after(400), (vec![1, 2], vec![2]));
    assert_eq!(pair.table_after(200), (vec![1], vec![2]));
    assert!(!pair.run(1000).syn_walk, "the dead node would swallow SYNs");
    assert_eq!(pair.table_after(500), (vec![1], vec![]));
}

#[test]
fn a_restarted_node_installs_no_rules_while_a_peer_has_its_old_buckets() {
    let Pair { local, peer, .. } = Pair::new(&settings(&[HTTP]));
    let settings = settings(&[HTTP]);
    let mut machine = Machine::new(Time::ZERO, &settings, settings.spread.as_ref().unwrap(), false, false);
    for (owners, has_rules) in [(vec![1, 2], false), (vec![2], true)] {
        machine.receive(Time::ZERO, 2, Some(&Report { owners, ..peer.clone().unwrap() }));
        machine.update(Time::ZERO, local.clone());
        assert_eq!(machine.layout().is_some(), has_rules);
    }
}

#[test]
fn a_node_is_not_prepared_while_its_kernel_may_end_the_walk_of_syns() {
    let mut pair = Pair::new(&settings(&[HTTP]));
    assert!(pair.run(50).syn_walk);
    // The kernel confirms no further change.
    for step in 1..=100 {
        let now = pair.now + Duration::from_millis(50 * step);
        let weight = if step < 100 { 100 } else { 0 };
        pair.machine.receive(now, 2, Some(&Report { weight, ..pair.peer.clone().unwrap() }));
        pair.machine.update(now, pair.local.clone());
    }
    assert!(pair.machine.layout().unwrap().syn_walk, "the drain of lb2 begins a change");
    assert_eq!(pair.machine.report().prepared, 0);
}

#[test]
fn the_silence_of_an_upgrade_changes_nothing_on_either_node() {
    let mut other = Pair::new(&settings(&[HTTP]));
    other.peer.as_mut().unwrap().is_paused = true;
    other.run(100);
    let mut upgraded = Pair::new(&settings(&[HTTP]));
    upgraded.local.is_paused = true;
    for mut pair in [other, upgraded] {
        pair.peer = None;
        assert_eq!(pair.table_after(4000), (vec![1, 2], vec![2]));
    }
}

/// A pair whose lb2 is being upgraded, and has returned probes for this many tenths of a second.
fn beside_an_upgrade(tenths: u32) -> Pair {
    let mut pair = Pair::new(&settings(&[HTTP]));
    pair.peer.as_mut().unwrap().is_paused = true;
    pair.run(100);
    pair.peer = None;
    for _ in 0..tenths {
        pair.machine.on_echo(pair.now, 2);
        assert_eq!(pair.table_after(100), (vec![1, 2], vec![2]));
    }
    pair
}

#[test]
fn a_node_that_dies_in_its_upgrade_is_left_out_when_its_rules_stop_returning_probes() {
    let mut pair = beside_an_upgrade(30);
    assert_eq!(pair.table_after(800), (vec![1, 2], vec![2]));
    assert_eq!(pair.table_after(200), (vec![1], vec![]));
    assert!(pair.run(100).drops_unknown, "it may only be cut off");
}

#[test]
fn stalls_of_this_node_do_not_keep_a_node_that_has_died_in_its_upgrade() {
    let mut pair = beside_an_upgrade(5);
    for _ in 0..2 {
        pair.now = pair.now + Duration::from_millis(400);
        pair.run(1500);
    }
    assert_eq!(pair.table_after(100), (vec![1], vec![]));
}

#[test]
fn a_node_that_reports_but_gets_no_packets_is_left_out_and_shown() {
    let mut second_holder = Pair::new(&settings(&[HTTP]));
    (second_holder.local.holds, second_holder.peer.as_mut().unwrap().holds) = (true, true);
    let mut behind_firewall = Pair::new(&settings(&[HTTP]));
    behind_firewall.local.location.is_tunnelled = true;
    behind_firewall.local.unreachable.insert(2);
    for mut pair in [second_holder, behind_firewall] {
        assert_eq!(pair.table_after(2200), (vec![1], vec![]));
        let shown = &pair.machine.view(pair.now).nodes[1];
        assert_eq!((shown.role, shown.broken), (SpreadRole::Down, true));
    }
}

#[test]
fn a_draining_node_keeps_its_route_until_the_deadline_closes_its_connections() {
    let mut routed = VipSettings { routed: true, ..settings(&[HTTP]) };
    routed.drain_policy.deadline = Some(Duration::from_secs(10));
    let mut pair = Pair::new(&routed);
    pair.connect();
    pair.local.unready = Some("db cannot be served from here".into());
    assert!(pair.run(11_000).offers_route && pair.flows.len() == 1, "a fault has no deadline");
    pair.local.unready = None;
    pair.run(1000);
    (pair.local.unready, pair.local.is_drained) = (Some("drained".into()), true);
    let layout = pair.run(9000);
    assert!(layout.offers_route && !layout.owners.contains_key(&1));
    assert_eq!(pair.machine.left(pair.now).map(|(view, _)| view.left), Some(1));
    assert!(!pair.run(2000).offers_route && pair.flows.is_empty());
}

#[test]
fn the_port_of_a_removed_service_is_spread_until_its_connections_have_ended() {
    let mut pair = Pair::new(&settings(&[HTTP]));
    pair.connect();
    pair.machine.configure(pair.now, &settings(&[]));
    assert_eq!(pair.run(10_000).ports.len(), 1);
    pair.flows.clear();
    assert!(pair.run(1000).ports.is_empty());
}

#[test]
fn a_link_that_is_down_for_a_moment_costs_the_buckets_but_not_the_connections() {
    let mut pair = Pair::new(&settings(&[HTTP]));
    pair.local.link_fault = Some("eth0 is down".into());
    assert_eq!(pair.table_after(1500).0, [2]);
    assert!(pair.machine.report().is_member);
    pair.run(1000);
    assert!(!pair.machine.report().is_member);
    pair.local.link_fault = None;
    assert_eq!(pair.table_after(500).0, [1, 2]);
}

#[test]
fn tables_that_differ_for_seconds_are_shown() {
    let mut pair = Pair::new(&settings(&[HTTP]));
    pair.peer.as_mut().unwrap().walk.push(3);
    pair.run(3000);
    assert!(pair.machine.view(pair.now).differing.is_empty());
    pair.run(2000);
    assert_eq!(pair.machine.view(pair.now).differing, ["lb2"]);
}

#[test]
fn a_node_that_was_cut_off_resets_nothing_until_the_others_could_be_back() {
    let mut pair = Pair::new(&VipSettings { routed: true, ..settings(&[HTTP]) });
    pair.peer = None;
    assert!(pair.run(60_000).drops_unknown);
    pair.machine.on_packets(pair.now);
    assert!(pair.run(3500).drops_unknown);
    assert!(!pair.run(60_000).drops_unknown, "it is the last survivor, although clients are rare");
}

#[test]
fn a_survivor_resets_the_connections_of_a_silent_node_late_and_those_of_a_killed_one_at_once() {
    for (is_killed, seconds) in [(false, 12), (true, 0)] {
        let mut pair = Pair::new(&VipSettings { routed: true, ..settings(&[HTTP]) });
        pair.peer = None;
        if is_killed {
            pair.machine.on_death(2);
        }
        let mut drops_unknown = || {
            pair.machine.on_packets(pair.now);
            pair.run(500).drops_unknown
        };
        assert!((1..seconds * 2).all(|_| drops_unknown()));
        assert!((0..10).all(|_| !drops_unknown()));
    }
}

#[test]
fn a_report_that_has_waited_on_the_link_does_not_undo_a_heartbeat() {
    let mut pair = Pair::new(&settings(&[HTTP]));
    let old = pair.peer.take().unwrap();
    pair.machine.receive_heartbeat(pair.now, 2, &Report { sequence: 9, reason: "new".into(), ..old.clone() });
    pair.machine.receive_heartbeat(pair.now, 2, &Report { sequence: 8, ..old.clone() });
    pair.machine.receive(pair.now, 2, Some(&Report { sequence: 7, ..old }));
    assert_eq!(pair.machine.view(pair.now).nodes[1].reason, "new");
}

#[test]
fn of_two_nodes_that_the_tunnel_does_not_connect_only_one_serves() {
    for (peer_holds, keeps_route) in [(true, false), (false, true)] {
        let mut pair = Pair::new(&VipSettings { routed: true, ..settings(&[HTTP]) });
        pair.connect();
        (pair.local.location.is_tunnelled, pair.local.unreachable) = (true, [2].into());
        let peer = pair.peer.as_mut().unwrap();
        (peer.unreachable, peer.holds) = (vec![1], peer_holds);
        assert_eq!(pair.run(4000).offers_route, keeps_route);
        assert_eq!(pair.machine.report().is_broken, !keeps_route);
        pair.local.unreachable.clear();
        assert_eq!(pair.table_after(1000).0, [1, 2]);
    }
}

#[test]
fn a_node_that_hears_the_holder_only_advertise_leaves_the_clients_to_it() {
    let mut pair = Pair::new(&VipSettings { routed: true, ..settings(&[HTTP]) });
    let peer = pair.peer.take().map(|peer| Report { holds: true, ..peer });
    let mut layout_after = |seconds, peer: &Option<Report>| {
        pair.peer.clone_from(peer);
        let layouts = (0..seconds).map(|_| {
            pair.local.advertised = Some(pair.now);
            pair.run(1000)
        });
        Vec::from_iter(layouts).pop().unwrap()
    };
    let joined = layout_after(3, &peer);
    assert!(joined.offers_route && joined.holder.is_some());
    let [suspect, gone] = [1, 1].map(|seconds| layout_after(seconds, &None));
    assert!(gone.drops_unknown);
    assert_eq!([suspect.holder, gone.holder], [joined.holder; 2], "forwarded services still need the holder");
    assert!(!layout_after(3, &None).offers_route);
    let back = layout_after(2, &peer);
    assert!(back.offers_route && back.drops_unknown, "a third node may not be back yet");
    assert!(!layout_after(3, &peer).drops_unknown);
}
