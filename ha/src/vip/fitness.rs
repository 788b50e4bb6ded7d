//! Whether another node would serve better than this one; pure.
//!
//! ```text
//!             worse than a peer, as standby at once, as holder for [`WORSE_FOR`]
//!   +---------+ ------------------------------------------------------> +----------+
//!   |  Equal  |                                                         |  Yields  |
//!   +---------+ <------------------------------------------------------ +----------+
//!             not worse than any peer for [`BETTER_FOR`]
//! ```
//!
//! The better node is the one that can serve more, and between equals the fitter one ([`Handicap`]). A node that yields
//! has a priority below those of the better peers, and hands over what it holds. A fault of both nodes is no reason to
//! move: only the difference counts. A peer without a recent status is not compared.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::names::FirstNames;
use crate::time::Time;

/// A holder must be worse for this long before it yields, because two nodes do not notice a common fault at the same
/// moment.
pub const WORSE_FOR: Duration = Duration::from_secs(3);

/// A node stops yielding after it has been no worse for this long, so that a flapping server does not move the
/// address.
pub const BETTER_FOR: Duration = Duration::from_secs(10);

/// Maximum lost services that are reported by name; a node with more counts as having lost this many.
pub const LOST_MAX: usize = 64;

/// The services that a node cannot serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    /// Services that no client gets through this node: no listener, or no server within reach. At most [`LOST_MAX`].
    pub lost: BTreeSet<String>,
}

/// Makes a node the last resort although it can serve: its configuration is outdated, or may be. Such a node never
/// preempts. It judges that alone, so peers of any version need to know nothing about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handicap {
    /// The cause, in one line.
    pub why: String,
    /// The peers that have no handicap, or a smaller one.
    pub fitter: BTreeSet<u64>,
}

/// This node's part in the replicated log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The version of the configuration that this node runs.
    pub version: u64,
    /// With a quorum, a higher version of a node without a link may be from a history that a recovery has discarded.
    pub has_quorum: bool,
}

/// A peer, according to its recent status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rival {
    /// The peer's node ID.
    pub node: u64,
    /// The peer's name.
    pub name: String,
    /// The peer's priority, lowered if it yields itself.
    pub priority: u8,
    /// The services that the peer cannot serve.
    pub fitness: Fitness,
    /// Why the peer is fitter than this node, if it is.
    pub why_fitter: Option<String>,
}

impl Rival {
    /// Whether the peer would serve better than a node with this fitness.
    #[must_use]
    pub fn is_better_than(&self, own: &Fitness) -> bool {
        (self.fitness.lost.len(), self.why_fitter.is_none()) < (own.lost.len(), true)
    }
}

/// The node to which this one yields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Yield {
    /// The best of the better nodes.
    pub to: u64,
    /// Why, in one line.
    pub why: String,
    /// The priority must not be above this one.
    pub priority: u8,
    /// For how long this node has been worse; `None` if it is not any more, and only waits for [`BETTER_FOR`].
    pub worse_for: Option<Duration>,
}

/// A change in whether this node yields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// This node yields from now on.
    Yields(Yield),
    /// This node no longer yields, for this reason.
    Recovers(String),
}

/// Compares this node's fitness with its peers' over time.
#[derive(Clone, Debug, Default)]
pub struct FitnessMonitor {
    yields: Option<Yield>,
    /// Since when the next change is due, if nothing intervenes.
    since: Option<Time>,
    worse_since: Option<Time>,
}

impl FitnessMonitor {
    /// The node to which this one currently yields.
    #[must_use]
    pub fn yields(&self) -> Option<&Yield> {
        self.yields.as_ref()
    }

    /// The priority of this node, which was configured with `base`.
    #[must_use]
    pub fn priority(&self, base: u8) -> u8 {
        self.yields.as_ref().map_or(base, |yields| base.min(yields.priority))
    }

    /// Compares the fitness. `holds`: this node holds an address. Call it on every change, and periodically.
    pub fn update(&mut self, now: Time, own: &Fitness, holds: bool, rivals: &[Rival]) -> Option<Change> {
        let better = rivals.iter().filter(|rival| rival.is_better_than(own));
        // Below all better nodes, so that none of them loses the election if the best one fails.
        let priority = better.clone().map(|rival| rival.priority.saturating_sub(1)).min().unwrap_or(1).max(1);
        let best = better.min_by_key(|rival| (rival.fitness.lost.len(), u8::MAX - rival.priority));
        self.worse_since = best.map(|_| self.worse_since.unwrap_or(now));
        let worse_for = self.worse_since.map(|since| now.since(since));
        self.yields.iter_mut().for_each(|yields| yields.worse_for = worse_for);
        match (best, self.yields.is_some()) {
            (None, false) => {
                self.since = None;
                None
            }
            (Some(best), false) => {
                let since = *self.since.get_or_insert(now);
                let extra_delay = if holds { WORSE_FOR } else { Duration::ZERO };
                (now.since(since) >= extra_delay).then(|| self.give_way(own, best, priority, worse_for))
            }
            (Some(best), true) => {
                self.since = None;
                // The better node may have changed; the reported reason stays.
                if let Some(yields) = &mut self.yields {
                    (yields.to, yields.priority) = (best.node, priority);
                }
                None
            }
            (None, true) => {
                let since = *self.since.get_or_insert(now);
                (now.since(since) >= BETTER_FOR).then(|| self.recover(own))
            }
        }
    }

    fn give_way(&mut self, own: &Fitness, best: &Rival, priority: u8, worse_for: Option<Duration>) -> Change {
        self.since = None;
        let more: Vec<&str> = own.lost.difference(&best.fitness.lost).map(String::as_str).collect();
        let why = match &best.why_fitter {
            Some(why) if best.fitness.lost.len() == own.lost.len() => why.clone(),
            _ => format!("{} cannot be served from here, but from {}", FirstNames(&more), best.name),
        };
        let yields = Yield { to: best.node, why, priority, worse_for };
        self.yields = Some(yields.clone());
        Change::Yields(yields)
    }

    fn recover(&mut self, own: &Fitness) -> Change {
        (self.since, self.yields) = (None, None);
        Change::Recovers(match own.lost.is_empty() {
            true => "all services can be served from this node".to_owned(),
            false => "no other node can serve more".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lost(names: &[&str]) -> Fitness {
        Fitness { lost: names.iter().map(|name| (*name).to_owned()).collect() }
    }

    fn rival(priority: u8, names: &[&str]) -> Rival {
        Rival { node: 2, name: "lb2".into(), priority, fitness: lost(names), why_fitter: None }
    }

    fn s(count: u64) -> Time {
        Time(count * 1_000_000_000)
    }

    #[test]
    fn common_fault_moves_nothing_even_if_one_node_notices_first() {
        let mut judge = FitnessMonitor::default();
        assert_eq!(judge.update(s(0), &lost(&["web"]), true, &[rival(100, &[])]), None);
        assert_eq!(judge.update(s(2), &lost(&["web"]), true, &[rival(100, &["web"])]), None);
        assert_eq!(judge.update(s(20), &lost(&["web"]), true, &[rival(100, &["web"])]), None);
        assert_eq!(judge.priority(150), 150);
        // There is no peer to compare with.
        assert_eq!(judge.update(s(30), &lost(&["web"]), true, &[]), None);
        assert_eq!(judge.update(s(90), &lost(&["web"]), true, &[]), None);
    }

    #[test]
    fn worse_holder_yields_after_a_delay_and_recovers_after_a_longer_one() {
        let mut judge = FitnessMonitor::default();
        let (own, other) = (lost(&["web"]), [rival(100, &[])]);
        assert_eq!(judge.update(s(0), &own, true, &other), None);
        assert_eq!(judge.update(s(2), &own, true, &other), None);
        let Some(Change::Yields(yields)) = judge.update(s(3), &own, true, &other) else {
            panic!("it is worse")
        };
        assert_eq!((yields.to, yields.why.as_str()), (2, "web cannot be served from here, but from lb2"));
        assert_eq!((judge.priority(150), judge.priority(50)), (99, 50));
        let well = lost(&[]);
        assert_eq!(judge.update(s(4), &well, false, &other), None);
        assert_eq!(judge.update(s(9), &own, false, &other), None, "it flaps");
        assert_eq!(judge.update(s(10), &well, false, &other), None);
        assert_eq!(judge.update(s(19), &well, false, &other), None);
        let recovers = Change::Recovers("all services can be served from this node".into());
        assert_eq!(judge.update(s(20), &well, false, &other), Some(recovers));
        assert_eq!(judge.priority(150), 150);
    }

    #[test]
    fn a_standby_that_is_worse_yields_at_once_so_that_it_does_not_preempt() {
        let mut judge = FitnessMonitor::default();
        let change = judge.update(s(0), &lost(&["web"]), false, &[rival(100, &[])]);
        assert!(matches!(change, Some(Change::Yields(_))), "{change:?}");
        assert_eq!(judge.priority(150), 99);
    }

    #[test]
    fn a_standby_that_notices_a_common_fault_first_is_not_worse_for_long() {
        let mut judge = FitnessMonitor::default();
        let mut worse_for = |time, others: &[&str]| {
            judge.update(s(time), &lost(&["web"]), false, &[rival(100, others)]);
            judge.yields().unwrap().worse_for.map(|time| time.as_secs())
        };
        assert_eq!([worse_for(0, &[]), worse_for(2, &["web"]), worse_for(5, &[])], [Some(0), None, Some(0)]);
        assert_eq!([worse_for(8, &[]), worse_for(9, &["web"])], [Some(3), None]);
    }

    #[test]
    fn a_handicap_decides_only_between_nodes_that_serve_equally() {
        let fitter =
            |priority, names| Rival { why_fitter: Some("outdated".into()), ..rival(priority, names) };
        let mut judge = FitnessMonitor::default();
        assert_eq!(judge.update(s(0), &lost(&[]), false, &[fitter(100, &["web"])]), None);
        judge.update(s(1), &lost(&[]), false, &[fitter(140, &[]), fitter(100, &[])]);
        assert_eq!((judge.yields().unwrap().why.as_str(), judge.priority(120)), ("outdated", 99));
    }

    fn services() -> impl Strategy<Value = Fitness> {
        prop::collection::btree_set(prop::sample::select(vec!["a", "b", "c"]), 0..3)
            .prop_map(|names| Fitness { lost: names.into_iter().map(str::to_owned).collect() })
    }

    fn step() -> impl Strategy<Value = (u64, Fitness, bool, Vec<Rival>)> {
        let rival = (2..5_u64, 1..=254_u8, services()).prop_map(|(node, priority, fitness)| Rival {
            node,
            name: format!("lb{node}"),
            priority,
            fitness,
            why_fitter: None,
        });
        (0..6_000_u64, services(), any::<bool>(), prop::collection::vec(rival, 0..3))
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// For any inputs: a node yields only to one that is currently better, its priority stays between 1 and the
        /// configured one, and it does not change back within [`BETTER_FOR`].
        #[test]
        fn node_yields_only_to_a_better_one_and_does_not_flap(steps in prop::collection::vec(step(), 1..60)) {
            let mut judge = FitnessMonitor::default();
            let (mut now, mut yielded) = (Time::ZERO, None::<Time>);
            for (wait_ms, own, holds, rivals) in steps {
                now = now + Duration::from_millis(wait_ms);
                match judge.update(now, &own, holds, &rivals) {
                    Some(Change::Yields(yields)) => {
                        let to: Vec<_> = rivals.iter().filter(|rival| rival.node == yields.to).collect();
                        prop_assert!(to.iter().any(|rival| rival.fitness.lost.len() < own.lost.len()));
                        let least = rivals.iter().map(|rival| rival.fitness.lost.len()).min();
                        prop_assert!(to.iter().any(|rival| Some(rival.fitness.lost.len()) == least), "the best");
                        yielded = Some(now);
                    }
                    Some(Change::Recovers(_)) => {
                        prop_assert!(rivals.iter().all(|rival| rival.fitness.lost.len() >= own.lost.len()));
                        let since = yielded.take().expect("it had yielded");
                        prop_assert!(now.since(since) >= BETTER_FOR);
                    }
                    None => {}
                }
                prop_assert_eq!(judge.yields().is_some(), yielded.is_some());
                prop_assert!((1..=150).contains(&judge.priority(150)));
            }
        }
    }
}
