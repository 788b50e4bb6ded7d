//! Counters of traffic for the cluster, for services and for servers. Pure.
//!
//! Other nodes, old processes and the statistics file have the same JSON, so counters are only ever appended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_traffic::plan::{BOUNDS, Distribution};
use serde::{Deserialize, Serialize};

/// The positions in [`Counters`].
const TOTAL: usize = 0;
const ERRORS: usize = 1;
const BYTES_IN: usize = 2;
const BYTES_OUT: usize = 3;
const LATENCIES: usize = 4;
const LATENCY_US: usize = 5;
const RESPONSES: usize = 6;
const BUCKETS: usize = RESPONSES + 5;
const LENGTH: usize = BUCKETS + BOUNDS.len() + 1;

/// Maximum number of servers with figures, in the order of the configuration.
pub(crate) const SERVERS_MAX: usize = cygnet_config::size::SMALL_SERVERS_MAX;
/// Maximum size of a part of a [`Reading`] in JSON, which leaves room in a message to another node.
const PART_BYTES_MAX: usize = 768 * 1024;

/// The cluster, a service, or a server of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Subject(String);

impl Subject {
    pub(crate) const CLUSTER: Self = Self(String::new());

    pub(crate) fn service(name: &str) -> Self {
        Self(name.to_owned())
    }

    /// The name of a service has no slash.
    pub(crate) fn server(service: &str, name: &str) -> Self {
        Self(format!("{service}/{name}"))
    }

    pub(crate) fn is_server(&self) -> bool {
        self.0.contains('/')
    }
}

/// The counters of one [`Subject`]. In JSON they are an array without its trailing zeros.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<u64>", into = "Vec<u64>")]
pub(crate) struct Counters([u64; LENGTH]);

impl From<Vec<u64>> for Counters {
    fn from(values: Vec<u64>) -> Self {
        Self(std::array::from_fn(|at| values.get(at).copied().unwrap_or_default()))
    }
}

impl From<Counters> for Vec<u64> {
    fn from(Counters(values): Counters) -> Self {
        values[..values.iter().rposition(|value| *value > 0).map_or(0, |last| last + 1)].to_vec()
    }
}

impl Counters {
    /// `total` counts requests or connections, and `errors` those that have failed.
    pub(crate) fn of_events(total: u64, errors: u64) -> Self {
        let mut counters = Self::default();
        (counters.0[TOTAL], counters.0[ERRORS]) = (total, errors);
        counters
    }

    /// HTTP responses from 1xx to 5xx.
    pub(crate) fn of_responses(by_class: [u64; 5]) -> Self {
        let mut counters = Self::of_events(by_class.iter().sum(), by_class[4]);
        counters.0[RESPONSES..BUCKETS].copy_from_slice(&by_class);
        counters
    }

    pub(crate) fn of_bytes(from_clients: u64, to_clients: u64) -> Self {
        let mut counters = Self::default();
        (counters.0[BYTES_IN], counters.0[BYTES_OUT]) = (from_clients, to_clients);
        counters
    }

    /// A number of latencies with their sum, which give only a mean.
    pub(crate) fn of_latencies(count: u64, microseconds: u64) -> Self {
        let mut counters = Self::default();
        (counters.0[LATENCIES], counters.0[LATENCY_US]) = (count, microseconds);
        counters
    }

    pub(crate) fn of_distribution(latencies: &Distribution) -> Self {
        let microseconds = u64::try_from(latencies.total.as_micros()).unwrap_or(u64::MAX);
        let mut counters = Self::of_latencies(latencies.counts.iter().sum(), microseconds);
        counters.0[BUCKETS..].copy_from_slice(&latencies.counts);
        counters
    }

    #[must_use]
    pub(crate) fn plus(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].saturating_add(other.0[at])))
    }

    /// A counter that has fallen, as after a crash, has not grown.
    #[must_use]
    pub(crate) fn minus(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].saturating_sub(other.0[at])))
    }

    #[must_use]
    pub(crate) fn divided_by(&self, divisor: u64) -> Self {
        Self(self.0.map(|value| value / divisor.max(1)))
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.0 == [0; LENGTH]
    }

    pub(crate) fn total(&self) -> u64 {
        self.0[TOTAL]
    }

    pub(crate) fn errors(&self) -> u64 {
        self.0[ERRORS]
    }

    pub(crate) fn bytes_in(&self) -> u64 {
        self.0[BYTES_IN]
    }

    pub(crate) fn bytes_out(&self) -> u64 {
        self.0[BYTES_OUT]
    }

    pub(crate) fn responses(&self) -> [u64; 5] {
        std::array::from_fn(|class| self.0[RESPONSES + class])
    }

    pub(crate) fn mean_latency_ms(&self) -> Option<f32> {
        let count = self.0[LATENCIES];
        (count > 0).then(|| (self.0[LATENCY_US] as f64 / count as f64 / 1000.0) as f32)
    }

    pub(crate) fn p99_latency_ms(&self) -> Option<f32> {
        // The bound keeps the sum of the buckets from overflowing, whatever a file or another node says.
        let counts = std::array::from_fn(|bucket| self.0[BUCKETS + bucket].min(u64::MAX >> 8));
        Some(Distribution { counts, total: Duration::ZERO }.quantile(0.99)?.as_secs_f32() * 1000.0)
    }
}

/// The counters of many subjects. Those that are zero take no room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally(BTreeMap<Subject, Counters>);

impl Tally {
    pub(crate) fn add(&mut self, subject: Subject, counters: &Counters) {
        if !counters.is_zero() {
            let sum = self.0.entry(subject).or_default();
            *sum = sum.plus(counters);
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(subject, counters)| self.add(subject.clone(), counters));
    }

    pub(crate) fn get(&self, subject: &Subject) -> Counters {
        self.0.get(subject).cloned().unwrap_or_default()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Subject, &Counters)> {
        self.0.iter()
    }

    /// The growth since an earlier tally.
    pub(crate) fn since(&self, before: &Self) -> Self {
        let mut growth = Self::default();
        self.iter().for_each(|(subject, now)| growth.add(subject.clone(), &now.minus(&before.get(subject))));
        growth
    }

    pub(crate) fn keep(&mut self, subjects: &BTreeSet<Subject>) {
        self.0.retain(|subject, _| subjects.contains(subject));
    }
}

/// The traffic of one node at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reading {
    /// All traffic so far, also that of the node's earlier processes.
    pub(crate) totals: Tally,
    /// The open connections, where there are any.
    pub(crate) open: BTreeMap<Subject, u64>,
    /// The first subject of the next part, if this is not the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<Subject>,
}

impl Reading {
    /// The subjects from `first` on, as far as they fit into a message to another node.
    pub(crate) fn part(&self, first: &Subject) -> Self {
        let counted = self.totals.0.range(first..).map(|(subject, _)| subject);
        let subjects: BTreeSet<&Subject> =
            counted.chain(self.open.range(first..).map(|(it, _)| it)).collect();
        let (mut part, mut bytes) = (Self::default(), 0);
        for subject in subjects {
            let (counters, open) = (self.totals.get(subject), self.open.get(subject));
            let size = |values: &[u64]| {
                let digits = values.iter().map(|value| value.checked_ilog10().unwrap_or(0) as usize + 2);
                subject.0.len() + r#""":[]"#.len() + digits.sum::<usize>()
            };
            bytes += size(&Vec::from(counters.clone())) + open.map_or(0, |open| size(&[*open]));
            if bytes > PART_BYTES_MAX {
                part.next = Some(subject.clone());
                break;
            }
            part.totals.add(subject.clone(), &counters);
            part.open.extend(open.map(|open| (subject.clone(), *open)));
        }
        part
    }

    /// Adds the part that follows.
    pub(crate) fn append(&mut self, mut part: Self) {
        self.totals.0.append(&mut part.totals.0);
        self.open.append(&mut part.open);
        self.next = part.next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_is_stable_and_tolerates_counters_of_later_versions() {
        let mut totals = Tally::default();
        totals.add(Subject::server("web", "s1"), &Counters::of_responses([0, 7, 0, 0, 2]));
        totals.add(Subject::CLUSTER, &Counters::of_bytes(3, 4));
        totals.add(Subject::service("idle"), &Counters::default());
        let reading = Reading { totals, open: [(Subject::service("web"), 1)].into(), next: None };
        let text = r#"{"totals":{"":[0,0,3,4],"web/s1":[9,2,0,0,0,0,0,7,0,0,2]},"open":{"web":1}}"#;
        assert_eq!(serde_json::to_string(&reading).unwrap(), text);
        assert_eq!(serde_json::from_str::<Reading>(text).unwrap(), reading);
        assert_eq!(Counters::from(vec![1; LENGTH + 9]), Counters([1; LENGTH]));
        assert!(Counters([u64::MAX; LENGTH]).p99_latency_ms().is_some());
    }

    #[test]
    fn a_large_reading_is_sent_in_parts_that_fit() {
        let mut whole = Reading::default();
        for n in 0..5000 {
            whole.totals.add(Subject::service(&format!("s{n}")), &Counters([u64::MAX; LENGTH]));
            whole.open.insert(Subject::service(&format!("s{}", n * 2)), 1);
        }
        let mut joined = Reading { next: Some(Subject::CLUSTER), ..Reading::default() };
        while let Some(next) = &joined.next {
            let part = whole.part(next);
            assert!(serde_json::to_vec(&part).unwrap().len() < PART_BYTES_MAX + 100);
            joined.append(part);
        }
        assert_eq!(joined, whole);
    }
}
