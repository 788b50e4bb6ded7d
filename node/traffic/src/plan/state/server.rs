//! The counters and the availability of a server. All of them are atomics, shared by the workers and by successive plans.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU32, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::Service;
use tokio::sync::Notify;

use super::queue::Queue;
use super::results::{PassiveCheck, RequestFailure};
use super::slow_start::SlowStart;
use crate::availability::{Availability, Change, Evidence, FixedBlacklist, Outage, Rules, State};
use crate::local_arc::LocalArc;
use crate::plan::counters::counter::Counter;
use crate::plan::counters::event_limiter::EventLimiter;
use crate::plan::counters::responses::Responses;
use crate::plan::counters::samples::{Sample, Samples};
use crate::plan::counters::shards::Shards;

/// One worker's counters for a server, on cache lines of their own (128: the prefetcher fetches pairs).
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct ServerShard {
    /// Connects that succeeded.
    pub connected: Counter,
    /// UDP flows to data ports. They are not in `connected`, by which silent servers are found.
    pub data_flows: Counter,
    /// Connects that failed or took too long.
    pub failed: Counter,
    /// Bytes from clients to the server.
    pub to_server: Counter,
    /// Bytes from the server to clients.
    pub to_client: Counter,
    /// The server's HTTP responses, and the proxy's own 502 and 504 for requests that it has failed.
    pub responses: Responses,
    /// How often the time to the server's first byte was measured, and the sum of these times.
    pub first_bytes: Counter,
    pub first_byte_us: Counter,
    pub samples: Samples,
}

impl ServerShard {
    pub fn count_first_byte(&self, after: Duration) {
        self.first_bytes.add(1);
        self.first_byte_us.add(u64::try_from(after.as_micros()).unwrap_or(u64::MAX));
    }

    pub fn count_bytes(&self, to_server: u64, to_client: u64) {
        if to_server > 0 {
            self.to_server.add(to_server);
        }
        if to_client > 0 {
            self.to_client.add(to_client);
        }
    }
}

/// Whether a server may get new clients, as decided by [`Pool`](crate::health::Pool).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Admission {
    #[default]
    Open,
    /// The server gets only clients that no open server accepts.
    LastResort,
    /// The server gets no clients until a health check has decided. Clients without another server wait.
    Pending,
    Closed,
}

impl Admission {
    const ALL: [Self; 4] = [Self::Open, Self::LastResort, Self::Pending, Self::Closed];

    fn of(bits: u8) -> Self {
        Self::ALL[usize::from(bits & !SUSPECT) % Self::ALL.len()]
    }
}

/// The bit of a server that has refused a connect, and may restart in another role: a health check has to pass first.
const SUSPECT: u8 = 0x80;

/// Whether a server may be chosen now: its [`Admission`], and the connects that have failed since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Good,
    /// The blacklisting or the ejection is over. The next client tries the server, and the others wait for the result.
    OnTrial,
    /// The server is only a last resort until this time.
    Blacklisted(Time),
    LastResort,
    Pending,
    Closed,
}

impl Standing {
    /// Whether the ordinary choice skips the server.
    #[must_use]
    pub fn is_excluded(self) -> bool {
        !matches!(self, Self::Good | Self::OnTrial)
    }

    /// Whether the server is chosen when no other accepts the client, and only then.
    #[must_use]
    pub fn is_last_resort(self) -> bool {
        matches!(self, Self::Blacklisted(_) | Self::LastResort)
    }
}

/// The state of a server that does not come from its configuration.
#[derive(Debug)]
#[repr(align(128))]
pub struct ServerState {
    connections: AtomicU32,
    availability: Availability,
    /// Takes the place of `availability` under Pen's rules.
    pub fixed_blacklist: FixedBlacklist,
    /// The [`Admission`], and [`SUSPECT`]. They share a byte, so that no worker combines a former admission with the end of a
    /// suspicion. It is next to `availability`, so that reading both touches one cache line.
    admission: AtomicU8,
    /// The newest plan lacks the server.
    removed: AtomicBool,
    /// The percentage of its weight that the server's agent has reported. It may change every few seconds, and connections
    /// keep their plans alive, so it is no part of the plan.
    agent_percent: AtomicU16,
    /// The failures of real requests.
    pub passive: PassiveCheck,
    /// Wakes the task of the health checks when a worker changes `availability`, `passive` or the suspicion.
    changed: Arc<Notify>,
    /// When the server last became available.
    pub slow_start: SlowStart,
    /// The clients that wait for its service.
    queue: Arc<Queue>,
    /// When the server last got a request of a client that is bound to it, by a cookie or a sticky entry.
    pub bound_request: crate::plan::counters::last_time::LastTime,
    keeps_connections: AtomicBool,
    /// Limits the events about this server.
    pub reports: EventLimiter,
    shards: Shards<ServerShard>,
}

impl ServerState {
    /// `late`: whether the server was added to a running service.
    pub(in crate::plan) fn new(
        queue: &Arc<Queue>,
        changed: &Arc<Notify>,
        shards: usize,
        late: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            queue: Arc::clone(queue),
            connections: AtomicU32::new(0),
            availability: Availability::default(),
            fixed_blacklist: FixedBlacklist::default(),
            admission: AtomicU8::new(Admission::Open as u8),
            removed: AtomicBool::new(false),
            agent_percent: AtomicU16::new(100),
            passive: PassiveCheck::default(),
            changed: Arc::clone(changed),
            slow_start: SlowStart::new(late),
            bound_request: crate::plan::counters::last_time::LastTime::default(),
            keeps_connections: AtomicBool::new(false),
            reports: EventLimiter::default(),
            shards: Shards::new(shards),
        })
    }

    /// Whether the server has responded on a pooled connection since it last closed one without announcing that.
    pub(crate) fn keeps_connections(&self) -> bool {
        self.keeps_connections.load(Ordering::Relaxed)
    }

    /// Writes only a change, so that the workers share the cache line.
    pub(crate) fn set_keeps_connections(&self, keeps: bool) {
        if self.keeps_connections() != keeps {
            self.keeps_connections.store(keeps, Ordering::Relaxed);
        }
    }

    /// Connections now, including those whose connect is in progress (with Pen's rules: without them).
    #[must_use]
    pub fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Takes one of `max` connections (0: no limit) over all workers; `None` when all are taken.
    #[must_use]
    pub fn reserve(self: &Arc<Self>, max: u32) -> Option<Lease> {
        let limit = if max == 0 { u32::MAX } else { max };
        self.connections
            .fetch_update(Ordering::SeqCst, Ordering::Relaxed, |now| (now < limit).then(|| now + 1))
            .ok()
            .map(|_| Lease { server: LocalArc::new(self), counted: true, counts_against_service: false })
    }

    /// Like [`ServerState::reserve`], but the connection is only counted when the connect has completed, as
    /// in Pen: several workers together may exceed the limit.
    #[must_use]
    pub fn admit(self: &Arc<Self>, max: u32) -> Option<Lease> {
        let below = max == 0 || self.connections() < max;
        below.then(|| Lease { server: LocalArc::new(self), counted: false, counts_against_service: false })
    }

    pub fn set_admission(&self, admission: Admission) {
        // Workers read this cache line with each choice, so it is not written without need.
        if self.admission() != admission {
            let keep_suspicion = |bits| Some(bits & SUSPECT | admission as u8);
            let _ = self.admission.fetch_update(Ordering::Relaxed, Ordering::Relaxed, keep_suspicion);
        }
    }

    #[must_use]
    pub fn admission(&self) -> Admission {
        Admission::of(self.admission.load(Ordering::Relaxed))
    }

    /// Holds new clients back until [`ServerState::clear_suspicion`].
    pub fn suspect(&self) {
        let may_open = matches!(self.admission(), Admission::Open | Admission::Pending);
        if may_open && self.admission.fetch_or(SUSPECT, Ordering::Relaxed) & SUSPECT == 0 {
            self.changed.notify_one();
        }
    }

    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.admission.load(Ordering::Relaxed) & SUSPECT != 0
    }

    pub fn clear_suspicion(&self) {
        self.admission.fetch_and(!SUSPECT, Ordering::Relaxed);
    }

    /// Counts a failure for the passive check, if the service has one.
    pub fn count_failure(&self, failure: RequestFailure, max_fails: u32, now: Time) {
        if max_fails > 0 && self.passive.count_failure(failure, now) == u64::from(max_fails) {
            self.changed.notify_one();
        }
    }

    /// Ends a series of failures, and an ejection.
    pub fn count_success(&self) {
        if self.passive.reset() {
            self.changed.notify_one();
        }
    }

    pub fn set_agent_percent(&self, percent: u16) {
        // Workers read this cache line with each choice, so it is not written without need.
        if self.agent_percent.load(Ordering::Relaxed) != percent {
            self.agent_percent.store(percent, Ordering::Relaxed);
        }
    }

    /// The factor for the server's weight, above 0. At 0 % the next plan drains the server.
    pub(in crate::plan) fn agent_factor(&self) -> f64 {
        f64::from(self.agent_percent.load(Ordering::Relaxed).max(1)) / 100.0
    }

    pub fn set_removed(&self, is_removed: bool) {
        self.removed.store(is_removed, Ordering::Relaxed);
    }

    /// Whether only outdated plans have the server.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Whether a client that is not bound to the server may get it at `now`.
    #[must_use]
    pub fn standing(&self, now: Time, service: &Service) -> Standing {
        let bits = self.admission.load(Ordering::Relaxed);
        match Admission::of(bits) {
            Admission::Closed => Standing::Closed,
            Admission::Pending => Standing::Pending,
            Admission::LastResort => Standing::LastResort,
            Admission::Open if bits & SUSPECT != 0 => Standing::Pending,
            Admission::Open if service.quirks.fixed_blacklist => self
                .fixed_blacklist
                .until(now, service.blacklist)
                .map_or(Standing::Good, Standing::Blacklisted),
            Admission::Open => match self.next_trial(service).max(self.passive.next_trial()) {
                None => Standing::Good,
                Some(until) if until > now => Standing::Blacklisted(until),
                Some(_) => Standing::OnTrial,
            },
        }
    }

    #[inline]
    fn next_trial(&self, service: &Service) -> Option<Time> {
        let outage = self.outage(service)?;
        Some(outage.trial_at(&Rules::of(service)).max(self.availability.next_claim()))
    }

    /// The server's failures since it last worked.
    #[inline]
    #[must_use]
    pub fn outage(&self, service: &Service) -> Option<Outage> {
        if self.availability.is_good() {
            return None;
        }
        self.availability.outage(&Rules::of(service))
    }

    #[must_use]
    pub fn availability(&self, service: &Service, now: Time) -> State {
        self.outage(service).map_or(State::Good, |outage| outage.state(&Rules::of(service), now))
    }

    /// Passes an observation to the state machine. An error on this node is no evidence.
    #[inline]
    pub fn report(&self, evidence: Evidence, service: &Service, now: Time) -> Change {
        if evidence == Evidence::Works && self.availability.is_good() {
            return Change::None;
        }
        self.report_change(evidence, service, now)
    }

    fn report_change(&self, evidence: Evidence, service: &Service, now: Time) -> Change {
        if service.quirks.fixed_blacklist {
            let is_new =
                matches!(evidence, Evidence::Failed(_)) && self.fixed_blacklist.fail(now, service.blacklist);
            return if is_new { Change::Failed } else { Change::None };
        }
        let change = self.availability.report(evidence, &Rules::of(service), now);
        if change != Change::None {
            self.changed.notify_one();
        }
        change
    }

    /// Claims the trial that is due, so that a server that is still dead delays one client, not all. False if another
    /// client was first.
    pub(crate) fn claim_trial(&self, service: &Service, now: Time) -> bool {
        if self.passive.next_trial().is_some() {
            return self.passive.begin_trial(now, service.fail_timeout);
        }
        let is_claimed = self.availability.claim_trial(&Rules::of(service), now);
        if is_claimed {
            self.report(Evidence::TrialBegan, service, now);
        }
        is_claimed
    }

    /// The counters of one worker.
    #[must_use]
    pub fn shard(&self, worker: usize) -> &ServerShard {
        self.shards.get(worker)
    }

    /// Whether any worker has counters. Until then, all sums are zero.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.shards.is_used()
    }

    /// The HTTP responses over all workers, from 1xx to 5xx.
    #[must_use]
    pub fn responses(&self) -> [u64; 5] {
        Responses::sum(self.shards.iter().map(|shard| &shard.responses))
    }

    /// Empties the samples of all workers, and returns their sum.
    #[must_use]
    pub fn take_samples(&self) -> Vec<Sample> {
        let mut sum = Vec::new();
        self.shards.iter().for_each(|shard| shard.samples.drain_into(&mut sum));
        sum
    }

    /// The sum of one counter over all workers.
    #[must_use]
    pub fn sum(&self, figure: impl Fn(&ServerShard) -> &Counter) -> u64 {
        self.shards.iter().map(|shard| figure(shard).get()).sum()
    }
}

/// One connection of a server, counted against its limit until it is dropped.
#[derive(Debug)]
pub struct Lease {
    server: LocalArc<ServerState>,
    counted: bool,
    /// Whether the connection also counts against the `max` of its service.
    counts_against_service: bool,
}

impl Lease {
    #[must_use]
    pub fn server(&self) -> &Arc<ServerState> {
        &self.server
    }

    /// Makes the lease release its connection from the service's limit on drop. The caller has acquired it.
    pub(crate) fn count_against_service(&mut self) {
        self.counts_against_service = true;
    }

    /// Records that the connect has completed: from now on the connection counts, if it did not before.
    pub fn connected(&mut self) {
        if !self.counted {
            self.counted = true;
            self.server.connections.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.counted {
            self.server.connections.fetch_sub(1, Ordering::SeqCst);
        }
        if self.counts_against_service {
            self.server.queue.release_connection();
        }
        if self.server.queue.waiting() > 0 {
            self.server.queue.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::availability::ServerFailure;

    #[test]
    fn a_closed_server_stays_closed_even_if_a_connection_succeeds() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        let service = Service::new("web");
        server.set_admission(Admission::Closed);
        server.report(Evidence::Failed(ServerFailure::Refused), &service, Time::ZERO);
        let now = Time::ZERO + service.blacklist;
        assert_eq!(server.standing(now, &service), Standing::Closed, "no trial");
        assert_eq!(server.report(Evidence::Works, &service, now), Change::Recovered);
        assert_eq!(server.standing(now, &service), Standing::Closed, "one connect does not bring it back");
        server.set_admission(Admission::Open);
        assert_eq!(server.standing(now, &service), Standing::Good);
    }

    #[test]
    fn a_suspicion_outlasts_a_change_of_the_admission() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        let service = Service::new("db");
        server.set_admission(Admission::Pending);
        server.suspect();
        server.set_admission(Admission::Open);
        assert_eq!(server.standing(Time::ZERO, &service), Standing::Pending);
        server.clear_suspicion();
        assert_eq!(server.standing(Time::ZERO, &service), Standing::Good);
    }

    #[test]
    fn an_admitted_connection_counts_from_the_completed_connect_on() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        let (mut first, second) = (server.admit(1).unwrap(), server.admit(1).unwrap());
        assert_eq!(server.connections(), 0);
        first.connected();
        first.connected();
        assert_eq!(server.connections(), 1);
        assert!(server.admit(1).is_none());
        drop(second);
        assert_eq!(server.connections(), 1, "one that was never made is not taken off");
        drop(first);
        assert_eq!(server.connections(), 0);
    }

    #[test]
    fn a_dropped_lease_no_longer_counts() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        let first = server.reserve(2).unwrap();
        let second = server.reserve(2).unwrap();
        assert!(server.reserve(2).is_none());
        drop(first);
        let third = server.reserve(2).unwrap();
        assert_eq!(server.connections(), 2);
        drop((second, third));
        assert_eq!(server.connections(), 0);
    }

    #[test]
    fn the_limit_holds_when_many_threads_reserve_at_once() {
        let server = ServerState::new(&Queue::new(4), &Arc::default(), 4, false);
        let most = AtomicU32::new(0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..20_000 {
                        if let Some(lease) = server.reserve(3) {
                            most.fetch_max(server.connections(), Ordering::Relaxed);
                            drop(lease);
                        }
                    }
                });
            }
        });
        assert!(most.load(Ordering::Relaxed) <= 3);
        assert_eq!(server.connections(), 0);
    }
}
