use cygnet_base::time::Time;
use proptest::prelude::*;

use super::*;

fn ms(count: u64) -> Time {
    Time(count * 1_000_000)
}

fn standing(lost: usize, priority: u8) -> Standing {
    Standing { faults: Faults { lost, ..Faults::default() }, priority }
}

const ALONE: Contact = Contact { is_partial: true, is_cut_off: false, lowest: 100 };
const CONNECTED: Contact = Contact { is_partial: false, ..ALONE };

fn alone(lost: usize) -> (Ranking, Contact) {
    (rank(standing(lost, 150), Vec::new()), ALONE)
}

fn beside(lost: usize, lost_there: usize) -> (Ranking, Contact) {
    (rank(standing(lost, 150), vec![(2, standing(lost_there, 100))]), CONNECTED)
}

/// Updates the damper every 100 ms from `from` to `to`. Returns the final priority.
fn run(
    damper: &mut Damper,
    (from, to): (u64, u64),
    holds: bool,
    (ranking, contact): (Ranking, Contact),
) -> u8 {
    for now in (from..=to).step_by(100) {
        damper.update(ms(now), &ranking, holds, contact);
    }
    damper.priority(150)
}

#[test]
fn isolated_holder_lowers_priority_late_and_standby_raises_it_late() {
    let mut damper = Damper::default();
    assert_eq!(run(&mut damper, (0, 2_900), true, alone(1)), 150);
    assert_eq!(run(&mut damper, (3_000, 3_000), true, alone(1)), 9);
    assert_eq!(damper.cause(), Some(Cause::Isolation));
    assert_eq!(run(&mut damper, (3_100, 3_100), true, alone(0)), 150);
    assert_eq!(run(&mut damper, (4_000, 4_000), false, alone(3)), 7);
    // After its recovery the node first ranks above those that cannot serve, and then at its usual priority.
    assert_eq!(run(&mut damper, (4_100, 7_000), false, alone(0)), 7);
    assert_eq!(run(&mut damper, (7_100, 14_000), false, alone(0)), 10);
    assert_eq!(run(&mut damper, (14_100, 14_100), false, alone(0)), 150);
}

#[test]
fn link_down_lowers_the_priority_after_half_a_second() {
    let mut damper = Damper::default();
    let cut_off = || (alone(2).0, Contact { is_cut_off: true, ..ALONE });
    assert_eq!(run(&mut damper, (0, 400), true, cut_off()), 150);
    assert_eq!(run(&mut damper, (500, 500), true, cut_off()), 8);
}

#[test]
fn lowered_priority_is_below_all_configured_ones_where_possible() {
    for (lowest, lost, priority) in [(100, 1, 9), (100, 600, 1), (5, 1, 4), (5, 9, 1), (1, 1, 1)] {
        let inputs = (alone(lost).0, Contact { lowest, ..ALONE });
        assert_eq!(run(&mut Damper::default(), (0, 0), false, inputs), priority, "{lowest}");
    }
}

#[test]
fn a_worse_holder_yields_after_a_delay_and_a_flapping_standby_does_not_return() {
    let mut damper = Damper::default();
    assert_eq!(run(&mut damper, (0, 9_000), true, beside(1, 1)), 150);
    assert_eq!(run(&mut damper, (9_100, 12_000), true, beside(1, 0)), 150);
    assert_eq!(run(&mut damper, (12_100, 12_100), true, beside(1, 0)), 99);
    assert_eq!(damper.cause(), Some(Cause::BetterPeer));
    assert_eq!(run(&mut damper, (12_200, 20_000), false, beside(0, 0)), 99);
    assert_eq!(run(&mut damper, (20_100, 20_100), false, beside(1, 0)), 99);
    assert_eq!(run(&mut damper, (20_200, 30_100), false, beside(0, 0)), 99);
    assert_eq!(run(&mut damper, (30_200, 30_200), false, beside(0, 0)), 150);
    assert_eq!(run(&mut damper, (30_300, 30_300), false, beside(1, 0)), 99, "a standby yields at once");
}

#[test]
fn a_confirmed_fault_moves_the_address_at_once_but_only_to_a_better_node() {
    let mut damper = Damper::default();
    damper.is_confirmed = true;
    assert_eq!(run(&mut damper, (0, 9_000), true, beside(1, 1)), 150);
    assert_eq!(run(&mut damper, (9_100, 9_100), true, beside(1, 0)), 99);
    assert_eq!(damper.due_move(ms(9_100), &beside(1, 0).0), Some(2));
}

#[test]
fn move_to_the_better_node_is_retried() {
    let mut damper = Damper::default();
    let (ranking, contact) = beside(1, 0);
    let mut attempts = Vec::new();
    for now in (0..10_000).step_by(100) {
        damper.update(ms(now), &ranking, true, contact);
        attempts.extend(damper.due_move(ms(now), &ranking).map(|to| (now, to)));
    }
    assert_eq!(attempts, [(3_000, 2), (8_000, 2)]);
}

#[test]
fn services_count_before_the_log_the_log_before_routes_and_those_before_the_priority() {
    let with = |faults| Standing { faults, priority: 200 };
    let behind = |versions, is_stopped| {
        with(Faults { backlog: Backlog { versions, is_stopped }, ..Faults::default() })
    };
    let lacks_route = with(Faults { shortfall: Shortfall::Routes, ..Faults::default() });
    let peers =
        [standing(1, 200), behind(1, false), behind(0, true), lacks_route, standing(0, 50), standing(0, 120)];
    let ranking = rank(standing(0, 100), (1..).zip(peers).collect());
    assert_eq!(ranking.peers.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [6, 5, 4, 3, 2, 1]);
    assert_eq!(ranking.preferred().collect::<Vec<_>>(), [6]);
}

fn faults() -> impl Strategy<Value = Faults> {
    let shortfall = prop::sample::select(vec![Shortfall::Nothing, Shortfall::Routes, Shortfall::Addresses]);
    (0..3_usize, 0..2_u64, any::<bool>(), shortfall).prop_map(|(lost, versions, is_stopped, shortfall)| {
        Faults { lost, backlog: Backlog { versions, is_stopped }, shortfall }
    })
}

/// Three nodes that receive each other's advertisements, and perhaps some status messages.
struct Segment {
    nodes: Vec<(Damper, u8, Faults)>,
    holder: usize,
    links: Vec<(usize, usize)>,
    moves: Vec<(u64, usize)>,
}

impl Segment {
    fn new(links: &[(usize, usize)]) -> Self {
        let nodes = [150, 100, 90].map(|base| (Damper::default(), base, Faults::default())).to_vec();
        Self { nodes, holder: 0, links: links.to_vec(), moves: Vec::new() }
    }

    fn receive(&self, one: usize, other: usize) -> bool {
        self.links.contains(&(one.min(other), one.max(other)))
    }

    fn turn(&mut self, now: u64) {
        // A changed status reaches the linked nodes before an election can time out.
        for which in (0..self.nodes.len()).cycle().take(2 * self.nodes.len()) {
            let others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != which).collect();
            let standing = |node: usize| {
                let (damper, base, faults) = self.nodes[node];
                Standing { faults, priority: damper.priority(base) }
            };
            let linked = others.iter().filter(|other| self.receive(which, **other));
            let ranking =
                rank(standing(which), linked.map(|other| (*other as u64, standing(*other))).collect());
            let contact =
                Contact { is_partial: ranking.peers.len() < others.len(), is_cut_off: false, lowest: 90 };
            let damper = &mut self.nodes[which].0;
            damper.update(ms(now), &ranking, self.holder == which, contact);
            if self.holder == which
                && let Some(to) = damper.due_move(ms(now), &ranking)
            {
                self.take(now, to as usize);
            }
        }
        let priority = |which: usize| self.nodes[which].0.priority(self.nodes[which].1);
        let best = (0..self.nodes.len()).max_by_key(|which| priority(*which)).unwrap();
        if priority(best) > priority(self.holder) {
            self.take(now, best);
        }
    }

    fn take(&mut self, now: u64, node: usize) {
        self.holder = node;
        self.moves.push((now, node));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_last_node_never_withdraws(history in prop::collection::vec((faults(), faults()), 1..8), is_partial: bool) {
        let mut damper = Damper::default();
        for (step, (own, peer)) in (0..).zip(history) {
            let own = Standing { faults: own, priority: 150 };
            let pair = rank(own, vec![(2, Standing { faults: peer, priority: 100 })]);
            run(&mut damper, (step * 10_000, step * 10_000 + 4_000), true, (pair, CONNECTED));
            let last = rank(own, Vec::new());
            for now in [4_100, 9_000].map(|offset| ms(step * 10_000 + offset)) {
                damper.update(now, &last, true, Contact { is_partial, ..ALONE });
                prop_assert!(!damper.yields(now, false) && damper.due_move(now, &last).is_none());
                prop_assert!(damper.priority(150) > 0, "priority 0 is a resignation");
            }
        }
    }

    #[test]
    fn a_fault_that_all_nodes_share_counts_against_none(own in faults(), peer in faults(), shared in 1..20_000_usize) {
        let compare = |more: usize| {
            let [own, peer] = [own, peer].map(|it| Standing { faults: Faults { lost: it.lost + more, ..it }, priority: 100 });
            rank(own, vec![(2, peer)]).better().count()
        };
        prop_assert_eq!(compare(shared), compare(0));
    }

    #[test]
    fn equal_inputs_move_an_address_at_most_once(all in prop::collection::vec(faults(), 3), holder in 0..3_usize) {
        let mut segment = Segment::new(&[(0, 1), (0, 2), (1, 2)]);
        segment.holder = holder;
        segment.nodes.iter_mut().zip(&all).for_each(|(node, faults)| node.2 = *faults);
        (0..60_000).step_by(100).for_each(|now| segment.turn(now));
        prop_assert!(segment.moves.len() <= 1, "{:?}", segment.moves);
        prop_assert_eq!(Some(&all[segment.holder]), all.iter().min());
    }

    /// Whichever cluster links work: once nothing changes, the address soon reaches a node that can serve as much as
    /// any, and stays.
    #[test]
    fn address_settles_on_the_fittest_node(
        changes in prop::collection::vec((0..9_000_u64, 0..3_usize, 0..4_usize), 0..8),
        links in prop::sample::subsequence(vec![(0, 1), (0, 2), (1, 2)], 0..=3),
    ) {
        let mut segment = Segment::new(&links);
        let mut now = 0;
        for (wait, node, services) in changes {
            let until = now + wait;
            while now < until {
                segment.turn(now);
                now += 100;
            }
            segment.nodes[node].2.lost = services;
        }
        let last = now;
        while now < last + 60_000 {
            segment.turn(now);
            now += 100;
        }
        let least = segment.nodes.iter().map(|(_, _, faults)| faults.lost).min();
        prop_assert_eq!(Some(segment.nodes[segment.holder].2.lost), least, "{:?}", segment.moves);
        prop_assert!(segment.moves.iter().all(|(at, _)| *at < last + 25_000), "it does not rest: {:?}", segment.moves);
        let after = segment.moves.iter().filter(|(at, _)| *at >= last).count();
        prop_assert!(after <= 3, "{:?}", segment.moves);
    }

    /// A fault of all nodes, noticed at different moments, moves nothing, with or without the cluster link.
    #[test]
    fn common_fault_moves_no_address(
        notice in prop::collection::vec(0..2_900_u64, 3),
        mends in prop::collection::vec(0..2_900_u64, 3),
        links in prop::sample::select(vec![vec![], vec![(0, 1), (0, 2), (1, 2)]]),
    ) {
        let mut segment = Segment::new(&links);
        for now in (0..60_000).step_by(100) {
            for (node, (lost, mended)) in notice.iter().zip(&mends).enumerate() {
                segment.nodes[node].2.lost = if now >= 20_000 + lost && now < 40_000 + mended { 2 } else { 0 };
            }
            segment.turn(now);
        }
        prop_assert_eq!(&segment.moves, &[]);
    }
}
