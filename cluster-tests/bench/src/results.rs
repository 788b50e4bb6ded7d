//! Turns the measurements of one load into costs and ratios, and holds them against the limits.

use serde::Serialize;

use super::limits::{self, Measure};
use super::memory::Memory;
use super::pair::Usage;
use super::{Contender, Workload};

/// The middle, and the ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Spread {
    pub(super) median: f64,
    pub(super) least: f64,
    pub(super) most: f64,
}

impl Spread {
    /// The spread of the values; `None` if there are none.
    pub(super) fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let (&least, &most) = (values.first()?, values.last()?);
        let middle = values.len() / 2;
        let upper = *values.get(middle)?;
        let median =
            if values.len() % 2 == 1 { upper } else { f64::midpoint(*values.get(middle - 1)?, upper) };
        Some(Self { median, least, most })
    }
}

/// The cost of one contender in one round, in the unit of the load.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Cost {
    /// All programs on both nodes, without `rest`.
    pub(super) programs: f64,
    /// The CPU time that those programs would have used in the same time without clients.
    pub(super) rest: f64,
    /// The client and the servers.
    pub(super) ends: f64,
    /// The part of `ends` that counts as the nodes'. See [`Results::new`].
    pub(super) charged: f64,
}

/// One figure of a round.
pub(super) type Figure = fn(&Cost) -> f64;

impl Cost {
    /// The main figure.
    pub(super) fn operation(&self) -> f64 {
        self.programs + self.charged
    }

    pub(super) fn with_rest(&self) -> f64 {
        self.operation() + self.rest
    }
}

/// All rounds of one contender under one load.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) contender: Contender,
    /// Empty after an error.
    pub(super) rounds: Vec<Cost>,
    pub(super) error: Option<String>,
    pub(super) operations: u64,
    /// Datagrams without an echo, and those that reached another client.
    pub(super) lost: u64,
    pub(super) strays: u64,
    /// A second, on both nodes.
    pub(super) wakeups: f64,
    /// The size of the program before its clients came, where memory is measured.
    pub(super) base_mib: f64,
}

impl Row {
    pub(super) const fn new(contender: Contender, rounds: Vec<Cost>) -> Self {
        Self {
            contender,
            rounds,
            error: None,
            operations: 0,
            lost: 0,
            strays: 0,
            wakeups: 0.0,
            base_mib: 0.0,
        }
    }

    pub(super) fn failed(contender: Contender, error: &anyhow::Error) -> Self {
        Self { error: Some(format!("{error:#}")), ..Self::new(contender, Vec::new()) }
    }

    pub(super) fn of_memory(contender: Contender, memory: &Memory) -> Self {
        let cost = Cost { programs: memory.each_kib, ..Cost::default() };
        Self { base_mib: memory.base_kib as f64 / 1024.0, ..Self::new(contender, vec![cost]) }
    }

    pub(super) fn of_rounds(
        contender: Contender,
        workload: Workload,
        rest: &Usage,
        rounds: &[Usage],
    ) -> Self {
        let cost = |round: &Usage| {
            let cost_of = |ns: f64| workload.cost(ns, &round.done);
            let nodes = cost_of(round.nodes_ns as f64);
            if workload == Workload::Rest {
                return Cost { programs: nodes, ..Cost::default() };
            }
            let rest = cost_of(rest.nodes_ns as f64 * round.elapsed.div_duration_f64(rest.elapsed));
            Cost { programs: nodes - rest, rest, ends: cost_of(round.ends_ns as f64), charged: 0.0 }
        };
        let seconds: f64 = rounds.iter().map(|round| round.elapsed.as_secs_f64()).sum();
        Self {
            operations: rounds.iter().map(|round| round.done.operations).sum(),
            lost: rounds.iter().map(|round| round.done.lost).sum(),
            strays: rounds.iter().map(|round| round.done.strays).sum(),
            wakeups: rounds.iter().map(|round| round.wakeups).sum::<u64>() as f64 / seconds,
            ..Self::new(contender, rounds.iter().map(cost).collect())
        }
    }

    pub(super) fn median(&self, figure: Figure) -> Option<f64> {
        Some(Spread::of(self.rounds.iter().map(figure))?.median)
    }

    /// The ratio to the cheapest of the `others` in each round.
    pub(super) fn ratio_to(&self, others: &[&Self], figure: Figure) -> Option<Spread> {
        Spread::of(self.rounds.iter().enumerate().filter_map(|(round, own)| {
            let costs = others.iter().filter_map(|other| other.rounds.get(round)).map(figure);
            Some(figure(own) / costs.min_by(f64::total_cmp)?)
        }))
    }
}

/// All contenders under one load.
pub(super) struct Results {
    pub(super) workload: Workload,
    pub(super) rows: Vec<Row>,
}

impl Results {
    /// Charges each contender with the time that its ends need beyond those of the contender whose ends need least.
    ///
    /// On a veth link, the sender's thread also does the receiver's work. So a node's nftables rules for incoming packets
    /// run in the time of the client and of the servers. Their own work is the same behind every contender.
    pub(super) fn new(workload: Workload, mut rows: Vec<Row>) -> Self {
        let medians = rows.iter().filter_map(|row| Some((row, row.median(|cost| cost.ends)?)));
        let least = medians.min_by(|(_, one), (_, other)| one.total_cmp(other));
        let baseline = least.map(|(row, _)| row.rounds.clone()).unwrap_or_default();
        for row in &mut rows {
            for (cost, baseline) in row.rounds.iter_mut().zip(&baseline) {
                cost.charged = cost.ends - baseline.ends;
            }
        }
        Self { workload, rows }
    }

    pub(super) fn row(&self, contender: Contender) -> Option<&Row> {
        self.rows.iter().find(|row| row.contender == contender)
    }

    /// The ratio of a row to the best other peer of the same round. There is none if a peer has failed, which might
    /// have been the best.
    pub(super) fn to_best_peer(&self, row: &Row, figure: Figure) -> Option<Spread> {
        let others = self.rows.iter().filter(|other| !std::ptr::eq(*other, row));
        let peers: Vec<&Row> = others.filter(|other| other.contender.is_peer()).collect();
        row.ratio_to(&peers, figure).filter(|_| peers.iter().all(|peer| peer.error.is_none()))
    }

    /// The ratio of a row to the previous release, if that takes part.
    pub(super) fn to_previous(&self, row: &Row) -> Option<Spread> {
        row.ratio_to(&[self.row(Contender::CygnetOld)?], Cost::operation)
    }

    /// Describes the errors of all contenders, and the limits that Cygnet exceeds.
    pub(super) fn failures(&self) -> Vec<String> {
        let name = self.workload.name();
        let errors = self.rows.iter().filter_map(|row| Some((row.contender.title(), row.error.as_ref()?)));
        let mut failures: Vec<String> =
            errors.map(|(title, error)| format!("{name}, {title}: {error}")).collect();
        let Some(own) = self.row(Contender::Cygnet) else { return failures };
        if own.strays > 0 {
            failures.push(format!("{name}: Cygnet has sent {} datagrams to another client", own.strays));
        }
        let (measure, figure) = if self.workload.is_memory() {
            (Measure::Memory, own.median(Cost::operation))
        } else {
            (Measure::Cpu, self.to_best_peer(own, Cost::operation).map(|ratio| ratio.median))
        };
        failures.extend(figure.and_then(|figure| limits::exceeded(self.workload, measure, figure)));
        failures.extend(limits::exceeded(self.workload, Measure::Wakeups, own.wakeups));
        failures
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use anyhow::anyhow;

    use super::*;
    use crate::load::Done;

    pub(crate) fn row(contender: Contender, costs: &[f64]) -> Row {
        Row::new(contender, costs.iter().map(|&programs| Cost { programs, ..Cost::default() }).collect())
    }

    fn usage(seconds: u64, operations: u64, nodes_ms: u64) -> Usage {
        Usage {
            done: Done { operations, elapsed_us: seconds * 1_000_000, ..Done::default() },
            elapsed: Duration::from_secs(seconds),
            nodes_ns: nodes_ms * 1_000_000,
            ends_ns: 0,
            wakeups: seconds * 10_000,
        }
    }

    #[test]
    fn median_of_odd_and_even_counts() {
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Some(Spread { median: 2.0, least: 1.0, most: 3.0 }));
        assert_eq!(Spread::of([4.0, 1.0, 2.0, 3.0]).map(|s| s.median), Some(2.5));
        assert_eq!(Spread::of([]), None);
    }

    #[test]
    fn the_ratio_is_to_the_best_peer_of_each_round_and_never_to_cygnet() {
        let rows = vec![
            row(Contender::Cygnet, &[5.0, 10.0, 50.0]),
            row(Contender::CygnetOld, &[1.0, 1.0, 1.0]),
            row(Contender::Haproxy, &[10.0, 30.0, 100.0]),
            row(Contender::Nginx, &[11.0, 20.0, 101.0]),
        ];
        let results = Results::new(Workload::KeepAlive, rows);
        let ratio = results.to_best_peer(&results.rows[0], Cost::operation);
        assert_eq!(ratio, Some(Spread { median: 0.5, least: 0.5, most: 0.5 }));
        assert_eq!(results.failures(), Vec::<String>::new());
    }

    #[test]
    fn a_failed_peer_leaves_no_ratio_and_fails_the_run() {
        let failed = Row::failed(Contender::Pen, &anyhow!("status 502"));
        let rows = vec![row(Contender::Cygnet, &[5.0]), row(Contender::Nginx, &[10.0]), failed];
        let results = Results::new(Workload::KeepAlive, rows);
        assert_eq!(results.to_best_peer(&results.rows[0], Cost::operation), None);
        assert_eq!(results.failures(), ["keep-alive, Pen: status 502"]);
    }

    #[test]
    fn the_work_at_rest_is_subtracted_for_the_length_of_the_round() {
        let rounds = [usage(1, 1_000, 150)];
        let row = Row::of_rounds(Contender::Cygnet, Workload::KeepAlive, &usage(2, 0, 100), &rounds);
        assert_eq!(row.median(Cost::operation), Some(100.0));
        assert_eq!(row.median(Cost::with_rest), Some(150.0));
    }

    #[test]
    fn wakeups_at_rest_fail_without_any_peer() {
        let row = Row::of_rounds(Contender::Cygnet, Workload::Rest, &usage(2, 0, 100), &[usage(10, 0, 500)]);
        assert_eq!(row.median(Cost::operation), Some(5.0));
        let failures = Results::new(Workload::Rest, vec![row]).failures();
        assert!(failures.len() == 1 && failures[0].contains("10000.00 wake-ups"), "{failures:?}");
    }

    #[test]
    fn work_that_a_contender_causes_in_the_ends_counts_as_its_own() {
        let mut rows = vec![row(Contender::Pen, &[10.0; 3]), row(Contender::Cygnet, &[9.0; 3])];
        // The machine is slow in the second round.
        for (row, ends) in rows.iter_mut().zip([[20.0, 30.0, 20.0], [41.0, 51.0, 41.0]]) {
            row.rounds.iter_mut().zip(ends).for_each(|(cost, ends)| cost.ends = ends);
        }
        let failures = Results::new(Workload::KeepAlive, rows).failures();
        assert!(failures.len() == 1 && failures[0].contains("3.00 times the CPU"), "{failures:?}");
    }

    #[test]
    fn too_much_memory_or_one_misdelivered_datagram_fails_the_run() {
        assert_eq!(
            Results::new(Workload::SiteIdle, vec![row(Contender::Cygnet, &[9.0])]).failures().len(),
            1
        );
        let own = Row { strays: 1, ..row(Contender::Cygnet, &[1.0]) };
        assert_eq!(Results::new(Workload::UdpEcho, vec![own]).failures().len(), 1);
    }
}
