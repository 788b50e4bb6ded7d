//! The latest readings of all nodes, and the rates and sums that follow from them. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::history::STEP_MS;
use crate::types::stats::Figures;
use crate::types::tally::{Counters, Reading, Subject, Tally};

/// Readings that lie further apart give no rate, because the time of the traffic between them is unknown.
const GAP_MAX_MS: u64 = 35_000;
/// Readings that lie closer together give no rate either: it would be mostly chance.
const GAP_MIN_MS: u64 = 500;
/// The readings at the ends of a whole step lie at least this far apart, even if the first one was late.
const COVERED_MIN_MS: u64 = STEP_MS * 3 / 4;

/// The nodes with traffic, by name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Nodes(BTreeMap<String, Node>);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Node {
    latest: Option<Arc<Sample>>,
    /// The samples of the last two steps, the older one first.
    marks: [Option<Arc<Sample>>; 2],
    /// Why the last attempt gave no reading.
    pub(super) problem: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Sample {
    /// The time of arrival by this node's clock, so the nodes' clocks need not agree.
    unix_ms: u64,
    reading: Reading,
}

impl Sample {
    fn gap_since(&self, earlier: &Self) -> Option<u64> {
        self.unix_ms.checked_sub(earlier.unix_ms).filter(|gap| *gap <= GAP_MAX_MS)
    }
}

impl Nodes {
    /// Takes the result of reading each node, and forgets all other nodes.
    pub(super) fn update(&mut self, unix_ms: u64, results: Vec<(String, Result<Reading, String>)>) {
        let mut before = std::mem::take(&mut self.0);
        for (name, result) in results {
            let mut node = before.remove(&name).unwrap_or_default();
            node.problem = result.map(|reading| node.update(Sample { unix_ms, reading })).err();
            self.0.insert(name, node);
        }
    }

    /// Whether all nodes have been counted throughout the current step.
    pub(super) fn covers_step(&self) -> bool {
        let covered = |node: &Node| node.current()?.gap_since(node.marks[1].as_deref()?);
        self.0.values().all(|node| covered(node).is_some_and(|ms| ms >= COVERED_MIN_MS))
    }

    /// Ends a step, and returns the traffic of all nodes in it.
    pub(super) fn end_step(&mut self) -> Tally {
        let mut all = Tally::default();
        for node in self.0.values_mut().filter(|node| node.problem.is_none()) {
            let (Some(latest), Some(mark)) = (node.latest.clone(), node.marks[1].take()) else { continue };
            // If steps were missed, this one gets only its share.
            let steps = (latest.gap_since(&mark).unwrap_or_default() + STEP_MS / 2) / STEP_MS;
            for (subject, growth) in latest.reading.totals.since(&mark.reading.totals).iter() {
                all.add(subject.clone(), &growth.divided_by(steps));
            }
            node.marks = [Some(mark), Some(latest)];
        }
        all
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.0.iter()
    }

    pub(super) fn connections(&self, subject: &Subject) -> u64 {
        self.0.values().map(|node| node.connections(subject)).fold(0, u64::saturating_add)
    }

    pub(super) fn figures(&self, subject: &Subject) -> Figures {
        sum(self.0.values(), subject)
    }
}

impl Node {
    fn update(&mut self, sample: Sample) {
        let sample = Arc::new(sample);
        if self.marks[1].as_ref().is_none_or(|mark| sample.gap_since(mark).is_none()) {
            self.marks = [None, Some(Arc::clone(&sample))];
        }
        self.latest = Some(sample);
    }

    /// When the latest reading arrived.
    pub(super) fn read_at_ms(&self) -> Option<u64> {
        self.latest.as_ref().map(|sample| sample.unix_ms)
    }

    /// This node's share of the cluster's figures.
    pub(super) fn figures(&self) -> Option<Figures> {
        self.latest.as_ref().map(|_| sum([self], &Subject::CLUSTER))
    }

    fn current(&self) -> Option<&Sample> {
        self.latest.as_deref().filter(|_| self.problem.is_none())
    }

    fn connections(&self, subject: &Subject) -> u64 {
        self.current().and_then(|sample| sample.reading.open.get(subject)).copied().unwrap_or_default()
    }

    /// The recent traffic, and the seconds that it took.
    fn growth(&self, subject: &Subject) -> Option<(Counters, f64)> {
        let latest = self.current()?;
        let (mark, gap) =
            self.marks.iter().flatten().find_map(|mark| Some((mark, latest.gap_since(mark)?)))?;
        let growth = latest.reading.totals.get(subject).minus(&mark.reading.totals.get(subject));
        (gap >= GAP_MIN_MS).then_some((growth, gap as f64 / 1000.0))
    }
}

/// A node without a current reading still counts in the totals, so that they do not fall when it dies.
fn sum<'n>(nodes: impl IntoIterator<Item = &'n Node>, subject: &Subject) -> Figures {
    let (mut figures, mut totals, mut recent) =
        (Figures::default(), Counters::default(), Counters::default());
    for node in nodes {
        figures.connections = figures.connections.saturating_add(node.connections(subject));
        if let Some(latest) = &node.latest {
            totals = totals.plus(&latest.reading.totals.get(subject));
        }
        if let Some((growth, seconds)) = node.growth(subject) {
            let rate = |amount: u64| (amount as f64 / seconds) as f32;
            figures.rate += rate(growth.total());
            figures.error_rate += rate(growth.errors());
            figures.in_rate += rate(growth.bytes_in());
            figures.out_rate += rate(growth.bytes_out());
            recent = recent.plus(&growth);
        }
    }
    Figures {
        latency_ms: recent.mean_latency_ms(),
        latency_p99_ms: recent.p99_latency_ms(),
        total: totals.total(),
        errors: totals.errors(),
        bytes_in: totals.bytes_in(),
        bytes_out: totals.bytes_out(),
        responses: Some(totals.responses()),
        ..figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads lb1 and lb2, which have these totals and one open connection each. `None`: no response.
    fn read(nodes: &mut Nodes, second: u64, totals: [Option<u64>; 2]) -> (u64, f32, u64) {
        let reading = |total| {
            let mut totals = Tally::default();
            totals.add(Subject::CLUSTER, &Counters::of_events(total, 0));
            Reading { totals, open: [(Subject::CLUSTER, 1)].into(), next: None }
        };
        let results = totals.map(|total| total.map(reading).ok_or_else(|| "no response".to_owned()));
        nodes.update(second * 1000, ["lb1", "lb2"].map(String::from).into_iter().zip(results).collect());
        let figures = nodes.figures(&Subject::CLUSTER);
        (figures.total, figures.rate, figures.connections)
    }

    fn end_step(nodes: &mut Nodes) -> u64 {
        nodes.end_step().get(&Subject::CLUSTER).total()
    }

    #[test]
    fn a_lost_node_keeps_its_totals_and_its_return_makes_no_peak() {
        let mut nodes = Nodes::default();
        assert_eq!(read(&mut nodes, 0, [Some(1000), Some(5000)]), (6000, 0.0, 2));
        assert_eq!(read(&mut nodes, 10, [Some(1100), Some(5200)]), (6300, 30.0, 2));
        assert!(nodes.covers_step());
        assert_eq!(end_step(&mut nodes), 300);
        for step in 2..10 {
            let own = 1000 + step * 100;
            assert_eq!(read(&mut nodes, step * 10, [Some(own), None]), (own + 5200, 10.0, 1));
            assert_eq!(end_step(&mut nodes), 100);
        }
        assert_eq!(read(&mut nodes, 100, [Some(2000), Some(90_000)]), (92_000, 10.0, 2));
        assert!(!nodes.covers_step());
        assert_eq!(end_step(&mut nodes), 100);
    }

    #[test]
    fn missed_steps_and_totals_that_fall_make_no_peak() {
        let mut nodes = Nodes::default();
        read(&mut nodes, 0, [Some(0), Some(5000)]);
        assert_eq!(read(&mut nodes, 30, [Some(300), Some(40)]), (340, 10.0, 2));
        assert_eq!(end_step(&mut nodes), 100);
    }
}
