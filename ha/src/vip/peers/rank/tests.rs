use proptest::prelude::*;

use super::*;

fn lost(count: usize) -> Fitness {
    Fitness { lost: (0..count).map(|service| format!("s{service}")).collect() }
}

fn ms(count: u64) -> Time {
    Time(count * 1_000_000)
}

fn alone(lowest: u8) -> Sight {
    Sight { unsure: true, lowest, ..Sight::default() }
}

fn beside(priority: u8, lost_there: usize) -> Sight {
    let rival = Rival { node: 2, name: "lb2".into(), priority, fitness: lost(lost_there) };
    Sight { rivals: vec![rival], lowest: priority.min(100), ..Sight::default() }
}

/// Looks every 100 ms from here to there; the priority at the end.
fn looks(ranking: &mut Ranking, (from, to): (u64, u64), own: usize, holds: bool, sight: &Sight) -> u8 {
    for now in (from..=to).step_by(100) {
        ranking.update(ms(now), &lost(own), holds, false, sight);
    }
    ranking.priority(150)
}

#[test]
fn a_holder_that_hears_nobody_goes_down_after_a_while_and_up_at_once_and_a_standby_the_other_way_round() {
    let mut ranking = Ranking::default();
    assert_eq!(looks(&mut ranking, (0, 2_900), 1, true, &alone(100)), 150);
    assert_eq!(looks(&mut ranking, (3_000, 3_000), 1, true, &alone(100)), 9);
    assert_eq!(
        ranking.why(),
        Some("s0 cannot be served from here, and not every other node says whether it can")
    );
    assert_eq!(looks(&mut ranking, (3_100, 3_100), 0, true, &alone(100)), 150);
    assert_eq!(looks(&mut ranking, (4_000, 4_000), 3, false, &alone(100)), 7);
    // Well again: after a while better than who cannot serve, and then as good as ever.
    assert_eq!(looks(&mut ranking, (4_100, 7_000), 0, false, &alone(100)), 7);
    assert_eq!(looks(&mut ranking, (7_100, 14_000), 0, false, &alone(100)), 10);
    assert_eq!(looks(&mut ranking, (14_100, 14_100), 0, false, &alone(100)), 150);
}

#[test]
fn where_the_kernel_says_that_the_link_is_down_half_a_second_is_enough() {
    let mut ranking = Ranking::default();
    let sight = Sight { certain: true, ..alone(100) };
    assert_eq!(looks(&mut ranking, (0, 400), 2, true, &sight), 150);
    assert_eq!(looks(&mut ranking, (500, 500), 2, true, &sight), 8);
}

#[test]
fn the_priority_is_below_all_that_are_configured_as_far_as_there_is_room() {
    for (lowest, services, priority) in [(100, 1, 9), (100, 60, 1), (5, 1, 4), (5, 9, 1), (1, 1, 1)] {
        let mut ranking = Ranking::default();
        assert_eq!(looks(&mut ranking, (0, 0), services, false, &alone(lowest)), priority, "{lowest}");
    }
}

#[test]
fn nodes_that_hear_each_other_compare_and_advertise_nothing_of_the_kind() {
    let mut ranking = Ranking::default();
    assert_eq!(looks(&mut ranking, (0, 9_000), 1, true, &beside(100, 1)), 150);
    assert_eq!(looks(&mut ranking, (9_100, 12_100), 1, true, &beside(100, 0)), 99);
    assert!(!ranking.is_limited());
    // The link is cut: whoever hears the advertisements is told. It heals, and the other one is still better.
    assert_eq!(looks(&mut ranking, (12_200, 15_200), 1, true, &alone(100)), 9);
    assert_eq!(looks(&mut ranking, (15_300, 20_000), 1, true, &beside(100, 0)), 9);
    // It is not any more.
    looks(&mut ranking, (20_100, 20_100), 1, true, &beside(100, 1));
    assert!(!ranking.is_limited());
}

#[test]
fn what_is_held_is_handed_to_the_better_node_and_again_when_that_did_not_take_it() {
    let mut ranking = Ranking::default();
    let mut asked = Vec::new();
    for now in (0..10_000).step_by(100) {
        let busy = now < 4_000;
        let looked = ranking.update(ms(now), &lost(1), true, busy, &beside(100, 0));
        asked.extend(looked.hand_over.map(|to| (now, to)));
    }
    assert_eq!(asked, [(4_000, 2), (9_000, 2)]);
}

/// Three nodes that hear each other's advertisements, and perhaps the words of some.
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
                Rival { node, name, priority: ranking.priority(*base), fitness: lost(*services) }
            };
            let sight = Sight {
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

    /// Whoever hears whose words: when nothing changes any more, the address is soon on a node that can serve as much as any, and stays.
    #[test]
    fn the_address_comes_to_rest_on_a_node_that_can_serve_the_most(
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

    /// What all nodes lose is not noticed by all in the same moment, and moves nothing, with the link between them or without.
    #[test]
    fn what_is_lost_for_all_moves_nothing(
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
