//! Keeps the load and latency of the busiest services: one point a minute, in a ring buffer. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use cygnet_config::size::SMALL_SERVICES_MAX;
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::Distribution;
use cygnet_traffic::proxy::{ServerStats, ServiceTimings, Stats};

use crate::types::load::Point;

/// The time between two points.
pub(super) const STEP: Duration = Duration::from_secs(60);
/// How many points are kept of each service: six hours, in 20 KiB.
pub(super) const POINTS_MAX: usize = 360;
/// A point that is still growing is shown from this age on.
const PARTIAL_POINT_AFTER: Duration = Duration::from_secs(3);

/// The counters of a service, since the start of the node or since a point.
#[derive(Clone, Debug, Default)]
struct Sums {
    connections: u64,
    failed: u64,
    from_clients: u64,
    to_clients: u64,
    connect: Distribution,
    first_byte: Distribution,
}

/// The points of all services.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The uptime of the process at the last point.
    at: Duration,
    services: BTreeMap<String, Service>,
    all: Ring,
}

#[derive(Debug, Default)]
struct Service {
    /// The counters at the last point.
    sums: Sums,
    /// The recent connections; a tenth of them is forgotten with each point.
    activity: u64,
    ring: Ring,
}

impl Service {
    /// A service with points counts double, so that similar ones do not take turns.
    fn rank(&self) -> (u64, bool) {
        let has_points = !self.ring.0.is_empty();
        (self.activity.saturating_mul(1 + u64::from(has_points)), has_points)
    }
}

#[derive(Debug, Default)]
struct Ring(VecDeque<Point>);

/// The counters at one moment.
#[derive(Debug)]
pub(super) struct Sample<'m> {
    /// The uptime of the process.
    pub(super) at: Duration,
    pub(super) unix_ms: u64,
    pub(super) stats: &'m Stats,
    pub(super) all_timings: &'m [ServiceTimings],
}

impl Recorder {
    /// Records a point for each of the busiest services, and for all together.
    pub(super) fn record(&mut self, sample: &Sample<'_>) {
        let (over, unix_ms) = (sample.at.saturating_sub(self.at), sample.unix_ms);
        let now = sample.sums();
        // Drop the history of services that were removed.
        self.services.retain(|name, _| now.contains_key(name.as_str()));
        let mut all = Sums::default();
        for name in now.keys() {
            self.services.entry((*name).to_owned()).or_default();
        }
        let mut ranked = Vec::new();
        // Both maps have the same keys now.
        for (service, sums) in self.services.values_mut().zip(now.into_values()) {
            let new = sums.since(&service.sums);
            all.add(&new);
            service.activity =
                (service.activity - service.activity.div_ceil(10)).saturating_add(new.connections);
            service.sums = sums;
            ranked.push((service, new.to_point(over, unix_ms)));
        }
        ranked.sort_by_key(|(service, _)| Reverse(service.rank()));
        for (position, (service, point)) in ranked.into_iter().enumerate() {
            if position < SMALL_SERVICES_MAX {
                service.ring.push(point);
            } else {
                service.ring = Ring::default();
            }
        }
        self.all.push(all.to_point(over, unix_ms));
        self.at = sample.at;
    }

    /// The points of one service or of all services together, followed by a partial point for the current interval.
    /// `None` if there is no such service.
    #[must_use]
    pub(super) fn show(&self, service: Option<&str>, sample: &Sample<'_>) -> Option<Vec<Point>> {
        let mut now = sample.sums();
        now.retain(|name, _| service.is_none_or(|service| service == *name));
        if service.is_some() && now.is_empty() {
            return None;
        }
        let ring = match service {
            Some(service) => self.services.get(service).map(|service| &service.ring),
            None => Some(&self.all),
        };
        let mut points: Vec<Point> = ring.into_iter().flat_map(|ring| &ring.0).copied().collect();
        let over = sample.at.saturating_sub(self.at);
        if over >= PARTIAL_POINT_AFTER {
            let mut new = Sums::default();
            for (name, sums) in &now {
                let before = self.services.get(*name);
                new.add(&before.map_or_else(|| sums.clone(), |before| sums.since(&before.sums)));
            }
            points.push(new.to_point(over, sample.unix_ms));
        }
        Some(points)
    }
}

impl Ring {
    fn push(&mut self, point: Point) {
        if self.0.capacity() == 0 {
            self.0.reserve_exact(POINTS_MAX);
        }
        if self.0.len() >= POINTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(point);
    }
}

impl Sample<'_> {
    fn sums(&self) -> BTreeMap<&str, Sums> {
        let timings: HashMap<&str, &ServiceTimings> =
            self.all_timings.iter().map(|timing| (&*timing.service, timing)).collect();
        let sums = self.stats.services.iter().map(|service| {
            let bytes = |of: fn(&ServerStats) -> u64| service.servers.iter().map(of).sum();
            let mut sums = Sums {
                connections: service.accepted,
                from_clients: bytes(|server| server.to_server),
                to_clients: bytes(|server| server.to_client),
                ..Sums::default()
            };
            if let Some(timing) = timings.get(&*service.name) {
                let failures = timing.ends.iter().filter(|(end, _)| By::FAILURES.map(By::word).contains(end));
                // A connection that is routed by SNI is accepted by two services, but ends in only one.
                sums.connections = timing.duration.counts.iter().sum();
                sums.from_clients += timing.local_from_client;
                sums.to_clients += timing.local_to_client;
                sums.failed = failures.map(|(_, count)| count).sum();
                (sums.connect, sums.first_byte) = (timing.connect.clone(), timing.first_byte.clone());
            }
            (service.name.as_str(), sums)
        });
        sums.collect()
    }
}

impl Sums {
    fn since(&self, before: &Self) -> Self {
        Self {
            connections: self.connections.saturating_sub(before.connections),
            failed: self.failed.saturating_sub(before.failed),
            from_clients: self.from_clients.saturating_sub(before.from_clients),
            to_clients: self.to_clients.saturating_sub(before.to_clients),
            connect: self.connect.since(&before.connect),
            first_byte: self.first_byte.since(&before.first_byte),
        }
    }

    fn add(&mut self, other: &Self) {
        self.connections += other.connections;
        self.failed += other.failed;
        self.from_clients += other.from_clients;
        self.to_clients += other.to_clients;
        self.connect.add(&other.connect);
        self.first_byte.add(&other.first_byte);
    }

    fn to_point(&self, over: Duration, unix_ms: u64) -> Point {
        let count = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
        let rate = |bytes: u64| (bytes as f64 / over.as_secs_f64().max(0.001)) as f32;
        let quantile = |of: &Distribution, part| Some((of.quantile(part)?.as_secs_f64() * 1000.0) as f32);
        Point {
            unix_ms,
            over_ms: u32::try_from(over.as_millis()).unwrap_or(u32::MAX),
            connections: count(self.connections),
            failed: count(self.failed),
            in_per_s: rate(self.from_clients),
            out_per_s: rate(self.to_clients),
            first_byte_ms: quantile(&self.first_byte, 0.5),
            first_byte_99_ms: quantile(&self.first_byte, 0.99),
            connect_99_ms: quantile(&self.connect, 0.99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::timing;
    use crate::tests::stats::service_stats;

    fn sample<'m>(minute: u64, stats: &'m Stats, all_timings: &'m [ServiceTimings]) -> Sample<'m> {
        Sample { at: STEP * minute as u32, unix_ms: 60_000 * minute, stats, all_timings }
    }

    #[test]
    fn each_point_covers_its_own_interval_and_the_ring_is_bounded() {
        let mut stats = Stats { generation: 1, services: vec![service_stats("web")], workers: Vec::new() };
        let mut recorder = Recorder::default();
        let mut all_timings = [timing()];
        recorder.record(&sample(1, &stats, &all_timings));
        stats.services[0].servers[0].to_client += 6_000;
        all_timings[0].duration.counts[2] += 30;
        all_timings[0].ends[1].1 += 3;
        all_timings[0].first_byte.counts[2] += 30;
        // Half a minute later, it is seen already.
        let half = Sample { at: STEP + STEP / 2, ..sample(1, &stats, &all_timings) };
        let points = recorder.show(Some("web"), &half).unwrap();
        assert_eq!(points.iter().map(|point| point.connections).collect::<Vec<_>>(), [102, 30]);
        recorder.record(&sample(2, &stats, &all_timings));
        let last = *recorder.show(None, &sample(2, &stats, &all_timings)).unwrap().last().unwrap();
        assert_eq!((last.unix_ms, last.connections, last.failed, last.out_per_s), (120_000, 30, 3, 100.0));
        assert_eq!((last.first_byte_ms, last.connect_99_ms), (Some(1.75), None));
        for minute in 3..1000 {
            recorder.record(&sample(minute, &stats, &all_timings));
        }
        let points = recorder.show(Some("web"), &sample(999, &stats, &all_timings)).unwrap();
        assert_eq!((points.len(), points[0].unix_ms), (POINTS_MAX, 60_000 * (1000 - POINTS_MAX as u64)));
        let ring = &recorder.services["web"].ring;
        assert!(ring.0.capacity() * size_of::<Point>() <= 20 * 1024);
        stats.services.clear();
        recorder.record(&sample(1000, &stats, &[]));
        assert!(recorder.services.is_empty());
        assert_eq!(recorder.show(Some("web"), &sample(1000, &stats, &[])), None);
    }

    #[test]
    fn only_the_busiest_services_keep_their_points() {
        let service = |n: u64| {
            let mut service = service_stats(&format!("s{n}"));
            service.accepted = n;
            service
        };
        let stats = Stats { generation: 1, services: (1..=300).map(service).collect(), workers: Vec::new() };
        let (mut recorder, sample) = (Recorder::default(), sample(1, &stats, &[]));
        recorder.record(&sample);
        let points = |service| recorder.show(service, &sample).unwrap();
        assert_eq!((points(Some("s44")).len(), points(Some("s45")).len()), (0, 1));
        assert_eq!(points(None)[0].connections, (1..=300).sum::<u32>());
    }
}
