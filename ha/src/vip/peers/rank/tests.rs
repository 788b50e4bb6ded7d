use proptest::prelude::*;

use super::*;

fn lost(count: usize) -> Fitness {
    Fitness { lost: (0..count).map(|service| format!("s{service}")).collect() }
}

fn ms(count: u64) -> Time {
    Time(count * 1_000_000)
}

fn alone(lowest: u8) -> PeerView {
    PeerView { unsure: true, lowest, ..PeerView::default() }
}

fn beside(priority: u8, lost_there: usize) -> PeerView {
    let rival = Rival { node: 2, name: "lb2".into(), priority, fitness: lost(lost_there), why_fitter: None };
    PeerView { rivals: vec![rival], lowest: priority.min(100), ..PeerView::default() }
}

/// Updates the ranking every 100 ms from `from` to `to`. Returns the final priority.
fn looks(ranking: &mut Ranking, (from, to): (u64, u64), own: usize, holds: bool, sight: &PeerView) -> u8 {
    for now in (from..=to).step_by(100) {
        ranking.update(ms(now), &lost(own), holds, false, sight);
    }
    ranking.priority(150)
}

#[test]
fn isolated_holder_lowers_priority_late_and_standby_raises_it_late() {
    let mut ranking = Ranking::default();
    assert_eq!(looks(&mut ranking, (0, 2_900), 1, true, &alone(100)), 150);
    assert_eq!(looks(&mut ranking, (3_000, 3_000), 1, true, &alone(100)), 9);
    assert_eq!(
        ranking.why(),
        Some("s0 cannot be served from here, and not every other node says whether it can")
    );
    assert_eq!(looks(&mut ranking, (3_100, 3_100), 0, true, &alone(100)), 150);
    assert_eq!(looks(&mut ranking, (4_000, 4_000), 3, false, &alone(100)), 7);
    // After its recovery the node first ranks above those that cannot serve, and then at its usual priority.
    assert_eq!(looks(&mut ranking, (4_100, 7_000), 0, false, &alone(100)), 7);
    assert_eq!(looks(&mut ranking, (7_100, 14_000), 0, false, &alone(100)), 10);
    assert_eq!(looks(&mut ranking, (14_100, 14_100), 0, false, &alone(100)), 150);
}

#[test]
fn link_down_lowers_the_priority_after_half_a_second() {
    let mut ranking = Ranking::default();
    let sight = PeerView { certain: true, ..alone(100) };
    assert_eq!(looks(&mut ranking, (0, 400), 2, true, &sight), 150);
    assert_eq!(looks(&mut ranking, (500, 500), 2, true, &sight), 8);
}

#[test]
fn lowered_priority_is_below_all_configured_ones_where_possible() {
    for (lowest, services, priority) in [(100, 1, 9), (100, 60, 1), (5, 1, 4), (5, 9, 1), (1, 1, 1)] {
        let mut ranking = Ranking::default();
        assert_eq!(looks(&mut ranking, (0, 0), services, false, &alone(lowest)), priority, "{lowest}");
    }
}

#[test]
fn connected_peers_compare_fitness_without_the_low_rank() {
    let mut ranking = Ranking::default();
    assert_eq!(looks(&mut ranking, (0, 9_000), 1, true, &beside(100, 1)), 150);
    assert_eq!(looks(&mut ranking, (9_100, 12_100), 1, true, &beside(100, 0)), 99);
    assert!(!ranking.is_limited());
    // The link is cut, so the advertisements carry the rank. It heals, and the other node is still better.
    assert_eq!(looks(&mut ranking, (12_200, 15_200), 1, true, &alone(100)), 9);
    assert_eq!(looks(&mut ranking, (15_300, 20_000), 1, true, &beside(100, 0)), 9);
    // The other node is no longer better.
    looks(&mut ranking, (20_100, 20_100), 1, true, &beside(100, 1));
    assert!(!ranking.is_limited());
}

#[test]
fn handover_to_the_better_node_is_retried() {
    let mut ranking = Ranking::default();
    let mut asked = Vec::new();
    for now in (0..10_000).step_by(100) {
        let busy = now < 4_000;
        let looked = ranking.update(ms(now), &lost(1), true, busy, &beside(100, 0));
        asked.extend(looked.hand_over.map(|to| (now, to)));
    }
    assert_eq!(asked, [(4_000, 2), (9_000, 2)]);
}

/// Three nodes that receive each other's advertisements, and perhaps some status messages.
struct Segment {
    nodes: Vec<(Ranking, u8, usize)>,
    holder: usize,
    words: Vec<(usize, usize)>,
    moves: Vec<(u64, usize)>,
}

impl Segment {
    fn new(words: &[(usize, usize)]) -> Self {
        let nodes = [150, 100, 90].map(|base| (Ranking::default(), base, 0)).to_vec();
        Self { nodes, holder: 0, words: words.to_vec(), moves: Vec::new() }
    }

    fn receive(&self, one: usize, other: usize) -> bool {
        self.words.contains(&(one.min(other), one.max(other)))
    }

    fn turn(&mut self, now: u64) {
        for which in 0..self.nodes.len() {
            let others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != which).collect();
            let rival = |other: &usize| {
                let (ranking, base, services) = &self.nodes[*other];
                let (node, name) = (*other as u64, format!("lb{other}"));
                Rival {
                    node,
                    name,
                    priority: ranking.priority(*base),
                    fitness: lost(*services),
                    why_fitter: None,
                }
            };
            let sight = PeerView {
                rivals: others.iter().filter(|other| self.receive(which, **other)).map(rival).collect(),
                unsure: others.iter().any(|other| !self.receive(which, *other)),
                certain: false,
                lowest: 90,
            };
            let (holds, own) = (self.holder == which, lost(self.nodes[which].2));
            let looked = self.nodes[which].0.update(ms(now), &own, holds, false, &sight);
            if let Some(to) = looked.hand_over {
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

    /// Whichever cluster links work: once nothing changes, the address soon reaches a node that can serve as much as
    /// any, and stays.
    #[test]
    fn address_settles_on_the_fittest_node(
        changes in prop::collection::vec((0..9_000_u64, 0..3_usize, 0..4_usize), 0..8),
        words in prop::sample::subsequence(vec![(0, 1), (0, 2), (1, 2)], 0..=3),
    ) {
        let mut segment = Segment::new(&words);
        let mut now = 0;
        for (wait, node, services) in changes {
            let until = now + wait;
            while now < until {
                segment.turn(now);
                now += 100;
            }
            segment.nodes[node].2 = services;
        }
        let last = now;
        while now < last + 60_000 {
            segment.turn(now);
            now += 100;
        }
        let least = segment.nodes.iter().map(|(_, _, lost)| *lost).min();
        prop_assert_eq!(Some(segment.nodes[segment.holder].2), least, "{:?}", segment.moves);
        prop_assert!(segment.moves.iter().all(|(at, _)| *at < last + 25_000), "it does not rest: {:?}", segment.moves);
        let after = segment.moves.iter().filter(|(at, _)| *at >= last).count();
        prop_assert!(after <= 3, "{:?}", segment.moves);
    }

    /// A fault of all nodes, noticed at different moments, moves nothing, with or without the cluster link.
    #[test]
    fn common_fault_moves_no_address(
        notice in prop::collection::vec(0..2_900_u64, 3),
        mends in prop::collection::vec(0..2_900_u64, 3),
        words in prop::sample::select(vec![vec![], vec![(0, 1), (0, 2), (1, 2)]]),
    ) {
        let mut segment = Segment::new(&words);
        for now in (0..60_000).step_by(100) {
            for (node, (lost, mended)) in notice.iter().zip(&mends).enumerate() {
                segment.nodes[node].2 = if now >= 20_000 + lost && now < 40_000 + mended { 2 } else { 0 };
            }
            segment.turn(now);
        }
        prop_assert_eq!(&segment.moves, &[]);
    }
}
