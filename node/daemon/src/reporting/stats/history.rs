//! The past traffic of the cluster: six hours for the cluster and each service, five minutes for each server. Pure.
//!
//! The points of the cluster are the timeline. All other subjects keep only the intervals in which they had traffic.
//! If too many services have traffic, only the busiest have a history, and that of the others is unknown.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cygnet_config::size::SMALL_SERVICES_MAX;
use serde::{Deserialize, Serialize};

use crate::types::stats::{Graph, Point};
use crate::types::tally::{Counters, Subject, Tally};

/// The time between two steps. They end at its multiples on the wall clock, and so at the same time on all nodes.
pub(super) const STEP_MS: u64 = 10_000;
const MINUTE_MS: u64 = 60_000;
/// The time that a [`Graph`] covers.
const GRAPH_MS: u64 = 30 * STEP_MS;
/// How long steps are kept. The minute that contains the oldest one is shown as a whole.
const STEPS_KEPT_MS: u64 = GRAPH_MS + MINUTE_MS;
const MINUTES_KEPT_MS: u64 = 360 * MINUTE_MS;
/// A service displaces another one only if it is this many times as busy, so that similar ones do not take turns.
const DISPLACING_FACTOR: u64 = 2;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct History {
    series: BTreeMap<Subject, Series>,
    /// The end of the last step.
    end_ms: u64,
    /// The number of steps in the current minute.
    steps: u64,
    /// The start and end of the periods in which not all nodes were counted, oldest first.
    #[serde(default)]
    partial: VecDeque<(u64, u64)>,
    /// The end of the last step in which the history of a service was dropped or not begun.
    #[serde(default)]
    dropped_ms: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Series {
    steps: VecDeque<Interval>,
    /// Empty for a server.
    minutes: VecDeque<Interval>,
    /// The traffic of the current minute, and its most open connections.
    current: Option<Box<(Counters, u64)>>,
    /// Before this time, a missing interval is unknown rather than idle.
    #[serde(default)]
    known_from_ms: u64,
}

impl Series {
    /// The most requests or connections in a recent step.
    fn peak(&self) -> u64 {
        self.steps.iter().map(|step| step.total.max(step.connections).into()).max().unwrap_or(0)
    }
}

/// The traffic of a step or a minute. In JSON it is an array, which halves the statistics file.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Packed", into = "Packed")]
struct Interval {
    end_ms: u64,
    over_ms: u32,
    connections: u32,
    total: u32,
    errors: u32,
    bytes: [f32; 2],
    latency_ms: [Option<f32>; 2],
    /// From 1xx to 5xx.
    responses: Option<[u32; 5]>,
}

/// Files that were written by 0.1.0 lack the last field.
#[derive(Serialize, Deserialize)]
struct Packed(u64, [u32; 4], [f32; 2], [Option<f32>; 2], #[serde(default)] Option<[u32; 5]>);

impl From<Packed> for Interval {
    fn from(packed: Packed) -> Self {
        let Packed(end_ms, [over_ms, connections, total, errors], bytes, latency_ms, responses) = packed;
        Self { end_ms, over_ms, connections, total, errors, bytes, latency_ms, responses }
    }
}

impl From<Interval> for Packed {
    fn from(it: Interval) -> Self {
        Self(
            it.end_ms,
            [it.over_ms, it.connections, it.total, it.errors],
            it.bytes,
            it.latency_ms,
            it.responses,
        )
    }
}

impl Interval {
    fn new(end_ms: u64, over_ms: u64, growth: &Counters, connections: u64) -> Self {
        let narrow = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        Self {
            end_ms,
            over_ms: narrow(over_ms),
            connections: narrow(connections),
            total: narrow(growth.total()),
            errors: narrow(growth.errors()),
            bytes: [growth.bytes_in() as f32, growth.bytes_out() as f32],
            latency_ms: [growth.mean_latency_ms(), growth.p99_latency_ms()],
            responses: Some(growth.responses().map(narrow)),
        }
    }

    fn start_ms(&self) -> u64 {
        self.end_ms.saturating_sub(self.over_ms.into())
    }

    fn to_point(self, partial: bool) -> Point {
        let rate = |amount: f32| amount * 1000.0 / self.over_ms.max(1) as f32;
        Point {
            unix_ms: self.end_ms,
            over_ms: self.over_ms,
            rate: rate(self.total as f32),
            error_rate: rate(self.errors as f32),
            in_rate: rate(self.bytes[0]),
            out_rate: rate(self.bytes[1]),
            response_rates: self.responses.map(|counts| counts.map(|count| rate(count as f32))),
            connections: self.connections,
            partial,
            latency_ms: self.latency_ms[0],
            latency_p99_ms: self.latency_ms[1],
        }
    }
}

fn is_service(subject: &Subject) -> bool {
    !subject.is_server() && *subject != Subject::CLUSTER
}

fn find(intervals: &VecDeque<Interval>, end_ms: u64) -> Option<Interval> {
    intervals.binary_search_by_key(&end_ms, |interval| interval.end_ms).ok().map(|at| intervals[at])
}

impl History {
    pub(super) fn end_ms(&self) -> u64 {
        self.end_ms
    }

    /// Records the step that ends at `end_ms`, and forgets all subjects but `subjects`.
    pub(super) fn record(
        &mut self,
        end_ms: u64,
        growth: &Tally,
        open: impl Fn(&Subject) -> u64,
        subjects: &BTreeSet<Subject>,
    ) {
        if end_ms.div_ceil(MINUTE_MS) != self.end_ms.div_ceil(MINUTE_MS) || end_ms <= self.end_ms {
            self.close_minute();
        }
        // Intervals lie in the future if the clock was set back.
        let is_within = |time, it: &Interval| it.end_ms < end_ms && end_ms - it.end_ms < time;
        self.partial.retain(|(_, end)| *end < end_ms && end_ms - *end < MINUTES_KEPT_MS);
        self.series.retain(|subject, series| {
            series.steps.retain(|step| is_within(STEPS_KEPT_MS, step));
            series.minutes.retain(|minute| is_within(MINUTES_KEPT_MS, minute));
            series.known_from_ms = series.known_from_ms.min(end_ms);
            subjects.contains(subject) && !(series.steps.is_empty() && series.minutes.is_empty())
        });
        self.dropped_ms = self.dropped_ms.min(end_ms);
        let mut newcomers = Vec::new();
        for subject in subjects {
            let (growth, connections) = (growth.get(subject), open(subject));
            if growth.is_zero() && connections == 0 && *subject != Subject::CLUSTER {
                continue;
            }
            if is_service(subject) && !self.series.contains_key(subject) {
                newcomers.push((growth.total().max(connections), subject));
            } else {
                self.push(subject, end_ms, &growth, connections);
            }
        }
        for subject in self.admit(newcomers, end_ms) {
            self.push(subject, end_ms, &growth.get(subject), open(subject));
        }
        (self.end_ms, self.steps) = (end_ms, self.steps.saturating_add(1));
    }

    fn push(&mut self, subject: &Subject, end_ms: u64, growth: &Counters, connections: u64) {
        let series = self.series.entry(subject.clone()).or_default();
        series.steps.push_back(Interval::new(end_ms, STEP_MS, growth, connections));
        if !subject.is_server() {
            let (sum, most) = &mut **series.current.get_or_insert_default();
            (*sum, *most) = (sum.plus(growth), connections.max(*most));
        }
    }

    /// Begins a series, of some 30 KB, for those services that find room or displace a quieter one, and returns them.
    fn admit<'s>(&mut self, mut newcomers: Vec<(u64, &'s Subject)>, end_ms: u64) -> Vec<&'s Subject> {
        let kept = self.series.iter().filter(|(subject, _)| is_service(subject));
        let mut kept: Vec<(u64, Subject)> = kept.map(|(it, series)| (series.peak(), it.clone())).collect();
        kept.sort_by_key(|(peak, _)| Reverse(*peak));
        newcomers.sort_by_key(|(load, _)| Reverse(*load));
        let (known_from_ms, mut admitted) = (self.dropped_ms, Vec::new());
        for (load, subject) in newcomers {
            if kept.len() + admitted.len() >= SMALL_SERVICES_MAX {
                self.dropped_ms = end_ms;
                let Some((_, quietest)) = kept.pop().filter(|(peak, _)| load > peak * DISPLACING_FACTOR)
                else {
                    break;
                };
                self.series.remove(&quietest);
            }
            self.series.insert(subject.clone(), Series { known_from_ms, ..Series::default() });
            admitted.push(subject);
        }
        admitted
    }

    /// The time before which the traffic of a subject is unknown.
    fn known_from_ms(&self, subject: &Subject) -> u64 {
        let without_series = if is_service(subject) { self.dropped_ms } else { 0 };
        self.series.get(subject).map_or(without_series, |series| series.known_from_ms)
    }

    /// Whether the points of a subject cover all that those of the cluster do.
    pub(super) fn is_complete(&self, subject: &Subject) -> bool {
        let timeline = self.series.get(&Subject::CLUSTER);
        let first = timeline.and_then(|it| it.minutes.front().or(it.steps.front()));
        first.is_none_or(|first| first.start_ms() >= self.known_from_ms(subject))
    }

    /// Marks the last step as lacking the traffic of a node.
    pub(super) fn mark_partial(&mut self) {
        let start_ms = self.end_ms.saturating_sub(STEP_MS);
        match self.partial.back_mut() {
            Some((_, end)) if *end == start_ms => *end = self.end_ms,
            _ => self.partial.push_back((start_ms, self.end_ms)),
        }
    }

    fn is_partial(&self, interval: &Interval) -> bool {
        self.partial.iter().any(|(start, end)| *start < interval.end_ms && interval.start_ms() < *end)
    }

    fn close_minute(&mut self) {
        let over_ms = std::mem::take(&mut self.steps).saturating_mul(STEP_MS);
        for series in self.series.values_mut() {
            if let Some(current) = series.current.take() {
                series.minutes.push_back(Interval::new(self.end_ms, over_ms, &current.0, current.1));
            }
        }
    }

    /// The counts of the last steps.
    pub(super) fn graph(&self, subject: &Subject) -> Graph {
        let Some(timeline) = self.series.get(&Subject::CLUSTER) else { return Graph::default() };
        let (series, known_from_ms) = (self.series.get(subject), self.known_from_ms(subject));
        let is_kept = |step: &Interval| step.start_ms() >= known_from_ms;
        let are_all_kept = timeline.steps.front().is_none_or(is_kept);
        if series.is_none() && are_all_kept {
            return Graph::default();
        }
        let first = timeline.steps.front().map_or(self.end_ms, |step| step.end_ms);
        let ends = (first.max(self.end_ms.saturating_sub(GRAPH_MS - STEP_MS))..=self.end_ms)
            .step_by(STEP_MS as usize);
        // If this node had no traffic and another one is missing, the count is unknown rather than zero.
        let is_known = |step: &Interval| step.total > 0 || !self.is_partial(step);
        let step = |end| {
            let known = find(&timeline.steps, end).filter(is_known).filter(is_kept);
            known.map(|_| series.and_then(|series| find(&series.steps, end)).unwrap_or_default())
        };
        let steps: Vec<Option<Interval>> = ends.map(step).collect();
        let counts = |of: fn(&Interval) -> u32| {
            if are_all_kept && steps.iter().flatten().all(|step| of(step) == 0) {
                return Vec::new();
            }
            steps.iter().map(|step| step.as_ref().map(of)).collect()
        };
        Graph { total: counts(|step| step.total), errors: counts(|step| step.errors) }
    }

    /// The points of the cluster or of a service: minutes, and then the steps that are still kept.
    pub(super) fn points(&self, subject: &Subject) -> Vec<Point> {
        let Some(timeline) = self.series.get(&Subject::CLUSTER) else { return Vec::new() };
        let idle = Series::default();
        let series = self.series.get(subject).unwrap_or(&idle);
        let point = |own: &VecDeque<Interval>, at: &Interval| {
            let idle = Interval::new(at.end_ms, at.over_ms.into(), &Counters::default(), 0);
            find(own, at.end_ms).unwrap_or(idle).to_point(self.is_partial(at))
        };
        let steps_start = timeline.steps.front().map_or(u64::MAX, Interval::start_ms);
        let minutes = timeline.minutes.iter().take_while(|minute| minute.start_ms() < steps_start);
        let mut points: Vec<Point> = minutes.map(|minute| point(&series.minutes, minute)).collect();
        let covered = points.last().map_or(0, |point| point.unix_ms);
        let steps = timeline.steps.iter().filter(|step| step.end_ms > covered);
        points.extend(steps.map(|step| point(&series.steps, step)));
        let known_from_ms = self.known_from_ms(subject);
        points.retain(|point| point.unix_ms.saturating_sub(point.over_ms.into()) >= known_from_ms);
        points
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    fn web() -> Subject {
        Subject::service("web")
    }

    /// Records a step in which the service `web` had `count` requests.
    fn record(history: &mut History, step: u64, count: u64) {
        let (subjects, mut growth) = (BTreeSet::from([Subject::CLUSTER, web()]), Tally::default());
        subjects.iter().for_each(|subject| growth.add(subject.clone(), &Counters::of_events(count, 0)));
        history.record(START_MS + step * STEP_MS, &growth, |_| 0, &subjects);
    }

    #[test]
    fn points_cover_six_hours_without_gap_or_overlap() {
        let mut history = History::default();
        for step in 1..=2500 {
            record(&mut history, step, 50);
            if !(100..=2490).contains(&step) {
                let points = history.points(&web());
                assert!(
                    points.windows(2).all(|two| two[1].unix_ms - two[0].unix_ms == u64::from(two[1].over_ms))
                );
                assert!(points.iter().all(|point| point.rate == 5.0));
                let covered: u64 = points.iter().map(|point| u64::from(point.over_ms)).sum();
                let expected = (step * STEP_MS).min(MINUTES_KEPT_MS);
                assert!((expected..expected + MINUTE_MS).contains(&covered), "step {step}: {covered}");
            }
        }
        assert_eq!(history.graph(&web()).total, [Some(50); 30]);
    }

    #[test]
    fn an_idle_step_is_zero_and_a_step_that_the_node_has_missed_is_null() {
        let mut history = History::default();
        [(1, 7), (2, 0), (4, 9)].into_iter().for_each(|(step, count)| record(&mut history, step, count));
        let history: History = serde_json::from_str(&serde_json::to_string(&history).unwrap()).unwrap();
        assert_eq!(
            history.graph(&web()),
            Graph { total: vec![Some(7), Some(0), None, Some(9)], errors: vec![] }
        );
        assert_eq!(
            history.points(&web()).iter().map(|point| point.rate).collect::<Vec<_>>(),
            [0.7, 0.0, 0.9]
        );
    }

    #[test]
    fn a_step_without_another_node_is_partial_and_not_drawn_as_an_outage() {
        let mut history = History::default();
        for (step, count, is_partial) in [(1, 7, false), (2, 0, true), (3, 5, true), (4, 0, false)] {
            record(&mut history, step, count);
            if is_partial {
                history.mark_partial();
            }
        }
        assert_eq!(history.graph(&web()).total, [Some(7), None, Some(5), Some(0)]);
        let partial: Vec<bool> = history.points(&web()).iter().map(|point| point.partial).collect();
        assert_eq!(partial, [false, true, true, false]);
    }

    #[test]
    fn status_classes_are_kept_and_unknown_in_a_released_file() {
        let read = |text: &str| serde_json::from_str::<Interval>(text).unwrap().to_point(false);
        let interval = Interval::new(START_MS, STEP_MS, &Counters::of_responses([0, 70, 0, 20, 10]), 0);
        let point = read(&serde_json::to_string(&interval).unwrap());
        assert_eq!(point.response_rates, Some([0.0, 7.0, 0.0, 2.0, 1.0]));
        let released = read("[1800000000000,[10000,0,100,10],[0.0,0.0],[null,null]]");
        assert_eq!(released, Point { response_rates: None, ..point });
    }

    #[test]
    fn points_stay_in_order_when_the_clock_is_set_back() {
        let mut history = History::default();
        (1..200).chain(100..150).chain(148..160).for_each(|step| record(&mut history, step, 1));
        let points = history.points(&web());
        assert!(points.windows(2).all(|two| two[0].unix_ms < two[1].unix_ms));
        assert_eq!(points.last().unwrap().unix_ms, START_MS + 159 * STEP_MS);
    }

    #[test]
    fn only_the_busiest_services_have_a_history_and_the_others_show_no_zeros() {
        let service = |n: u64| Subject::service(&format!("s{n}"));
        let subjects: BTreeSet<Subject> = (1..=300).map(service).chain([Subject::CLUSTER]).collect();
        let mut history = History::default();
        for (step, surge) in [(1, 0), (2, 999)] {
            let mut growth = Tally::default();
            (1..=300).for_each(|n| growth.add(service(n), &Counters::of_events(n, 0)));
            growth.add(service(1), &Counters::of_events(surge, 0));
            history.record(START_MS + step * STEP_MS, &growth, |_| 0, &subjects);
        }
        assert_eq!(history.series.len(), SMALL_SERVICES_MAX + 1);
        let shown = |n| {
            let subject = service(n);
            (history.graph(&subject).total, history.points(&subject).len(), history.is_complete(&subject))
        };
        assert_eq!(shown(300), (vec![Some(300); 2], 2, true));
        assert_eq!(shown(1), (vec![None, Some(1000)], 1, false));
        assert_eq!(shown(2), (vec![None; 2], 0, false));
    }
}
