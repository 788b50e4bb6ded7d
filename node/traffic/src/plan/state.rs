//! The state that changes while traffic runs: counters and the availability of servers. All of it is atomics, shared by
//! the workers and by successive plans.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cygnet_ha::time::Time;
use tokio::sync::Notify;

use super::shards::Shards;
use super::unknown_hosts::UnknownHosts;
use super::{
    Distribution, Histogram, PassiveCheck, Queue, RequestFailure, Responses, ServiceResults, SlowStart,
};
use crate::clients::Rates;
use crate::ending::{By, End};
use crate::local_arc::LocalArc;

/// A counter that any thread can read. Relaxed, because the figures are for people: no decision depends on
/// them.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One worker's counters for a server, on cache lines of their own (128: the prefetcher fetches pairs).
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct ServerShard {
    /// Connects that succeeded.
    pub connected: Counter,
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
    /// Requests whose clients gave up while they waited for a response.
    pub abandoned: Counter,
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
}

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
    /// When the server was last blacklisted: nanoseconds of [`Time`] plus [`STAMP_ZERO`], or 0 if it is not
    /// blacklisted.
    stamp: AtomicU64,
    /// The first and the latest failure of the blacklisting, in nanoseconds of [`Time`].
    first_failure: AtomicU64,
    last_failure: AtomicU64,
    /// The latest failure came after the connect, so an open port does not disprove it.
    has_failed_in_tls: AtomicBool,
    /// The [`Admission`]. It is next to the stamp, so that reading both touches one cache line.
    admission: AtomicU8,
    /// The server has refused a connect, and may restart in another role: a health check has to pass first.
    suspect: AtomicBool,
    /// The newest plan lacks the server.
    removed: AtomicBool,
    /// The failures of real requests.
    pub passive: PassiveCheck,
    /// Wakes the task of the health checks when a worker changes `stamp`, `suspect` or `passive`.
    changed: Arc<Notify>,
    /// When the server last became available.
    pub slow_start: SlowStart,
    /// The clients that wait for its service.
    queue: Arc<Queue>,
    /// When the server last got a request of a client that is bound to it, by a cookie or a sticky entry.
    pub bound_request: super::LastTime,
    /// Limits the events about this server.
    pub reports: EventLimiter,
    shards: Shards<ServerShard>,
}

/// [`Time::ZERO`] as a stamp. The computed start of a blacklisting may lie before time zero.
const STAMP_ZERO: u64 = 1 << 62;

fn nanos(duration: Duration) -> u64 {
    // Longer than any blacklisting, and short enough to be added to a stamp.
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX).min(STAMP_ZERO)
}

impl ServerState {
    /// `late`: whether the server was added to a running service.
    pub(super) fn new(queue: &Arc<Queue>, changed: &Arc<Notify>, shards: usize, late: bool) -> Arc<Self> {
        Arc::new(Self {
            queue: Arc::clone(queue),
            connections: AtomicU32::new(0),
            stamp: AtomicU64::new(0),
            first_failure: AtomicU64::new(0),
            last_failure: AtomicU64::new(0),
            has_failed_in_tls: AtomicBool::new(false),
            admission: AtomicU8::new(Admission::Open as u8),
            suspect: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            passive: PassiveCheck::default(),
            changed: Arc::clone(changed),
            slow_start: SlowStart::new(late),
            bound_request: super::LastTime::default(),
            reports: EventLimiter::default(),
            shards: Shards::new(shards),
        })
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
            self.admission.store(admission as u8, Ordering::Relaxed);
        }
    }

    #[must_use]
    pub fn admission(&self) -> Admission {
        Admission::ALL[usize::from(self.admission.load(Ordering::Relaxed)) % Admission::ALL.len()]
    }

    /// Holds new clients back until [`ServerState::clear_suspicion`].
    pub fn suspect(&self) {
        if self.admission() == Admission::Open && !self.suspect.swap(true, Ordering::Relaxed) {
            self.changed.notify_one();
        }
    }

    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    pub fn clear_suspicion(&self) {
        self.suspect.store(false, Ordering::Relaxed);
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

    pub fn set_removed(&self, is_removed: bool) {
        self.removed.store(is_removed, Ordering::Relaxed);
    }

    /// Whether only outdated plans have the server.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// The server's availability at `now`, if a failed server is blacklisted for `blacklist_time` (zero: only when the
    /// operator wants it).
    #[must_use]
    pub fn standing(&self, now: Time, blacklist_time: Duration) -> Standing {
        match self.admission() {
            Admission::Closed => Standing::Closed,
            Admission::Pending => Standing::Pending,
            Admission::LastResort => Standing::LastResort,
            Admission::Open if self.is_suspect() => Standing::Pending,
            Admission::Open => match (self.blacklisted_until(blacklist_time), self.passive.next_trial()) {
                (Some(until), _) | (_, Some(until)) if until > now => Standing::Blacklisted(until),
                (_, Some(_)) => Standing::OnTrial,
                (Some(_), None) if !blacklist_time.is_zero() => Standing::OnTrial,
                _ => Standing::Good,
            },
        }
    }

    /// The end of the last blacklisting, which may have passed; `None`: there is none, or it was lifted.
    #[must_use]
    pub fn blacklisted_until(&self, blacklist_time: Duration) -> Option<Time> {
        let stamp = self.stamp.load(Ordering::Relaxed);
        (stamp != 0).then(|| Time(stamp.saturating_add(nanos(blacklist_time)).saturating_sub(STAMP_ZERO)))
    }

    /// When the last blacklisting began, in nanoseconds of [`Time`]; negative if an operator set its end so
    /// that the computed start lies before time zero. `None`: there is none, or it was lifted.
    #[must_use]
    pub fn blacklisted_at(&self) -> Option<i64> {
        let stamp = self.stamp.load(Ordering::Relaxed);
        // Both are below 2^63, except for stamps centuries from now.
        (stamp != 0).then(|| i64::try_from(stamp).unwrap_or(i64::MAX) - STAMP_ZERO as i64)
    }

    /// Claims the trial of a server whose blacklisting has expired. The others skip it for `timeout`, so that a server
    /// that is still dead delays one client, not all. False: another client was first, or the blacklisting is not over.
    #[must_use]
    pub fn begin_trial(&self, now: Time, timeout: Duration, blacklist_time: Duration) -> bool {
        let seen = self.stamp.load(Ordering::Relaxed);
        seen != 0 && self.standing(now, blacklist_time) == Standing::OnTrial && {
            let stamp = stamp_of(now, timeout, blacklist_time);
            self.stamp.compare_exchange(seen, stamp, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        }
    }

    /// Blacklists the server for `blacklist_time` after a failed connect. Returns true if it was not blacklisted
    /// before.
    pub fn blacklist(&self, now: Time, blacklist_time: Duration) -> bool {
        if blacklist_time.is_zero() {
            return false;
        }
        // A failed trial continues the series. A failure long after that begins another one.
        if self.last_failure().is_none_or(|last| now.since(last) > blacklist_time.saturating_mul(2)) {
            self.first_failure.store(now.0, Ordering::Relaxed);
        }
        self.last_failure.store(now.0, Ordering::Relaxed);
        let is_new = self.stamp.swap(stamp_of(now, blacklist_time, blacklist_time), Ordering::Release) == 0;
        if is_new {
            self.changed.notify_one();
        }
        is_new
    }

    /// The latest failure of a blacklisting that has not been lifted.
    #[must_use]
    pub fn last_failure(&self) -> Option<Time> {
        (self.stamp.load(Ordering::Acquire) != 0).then(|| Time(self.last_failure.load(Ordering::Relaxed)))
    }

    /// The time that the failures since the last success span.
    #[must_use]
    pub fn outage(&self) -> Option<Duration> {
        self.last_failure().map(|last| last.since(Time(self.first_failure.load(Ordering::Relaxed))))
    }

    #[must_use]
    pub fn has_failed_for(&self, time: Duration) -> bool {
        self.outage().is_some_and(|outage| outage >= time)
    }

    pub(crate) fn set_failed_in_tls(&self, has_failed: bool) {
        self.has_failed_in_tls.store(has_failed, Ordering::Relaxed);
    }

    #[must_use]
    pub fn has_failed_in_tls(&self) -> bool {
        self.has_failed_in_tls.load(Ordering::Relaxed)
    }

    /// Blacklists the server for `time` on the operator's behalf, where `blacklist_time` is the usual time; zero lifts
    /// a blacklisting.
    pub fn blacklist_for(&self, now: Time, time: Duration, blacklist_time: Duration) {
        let stamp = if time.is_zero() { 0 } else { stamp_of(now, time, blacklist_time) };
        self.stamp.store(stamp, Ordering::Relaxed);
    }

    /// Lifts the blacklisting after a successful connect. True if there was one.
    pub fn clear_blacklisting(&self) -> bool {
        // Nearly always zero. All workers read this cache line, so it is not written without need.
        let lifted = self.stamp.load(Ordering::Relaxed) != 0 && self.stamp.swap(0, Ordering::Relaxed) != 0;
        if lifted {
            self.changed.notify_one();
        }
        lifted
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

    /// The sum of one counter over all workers.
    #[must_use]
    pub fn sum(&self, figure: impl Fn(&ServerShard) -> &Counter) -> u64 {
        self.shards.iter().map(|shard| figure(shard).get()).sum()
    }
}

/// The stamp of a blacklisting that ends in `time`, if the usual one takes `blacklist_time`.
fn stamp_of(now: Time, time: Duration, blacklist_time: Duration) -> u64 {
    now.0.saturating_add(STAMP_ZERO).saturating_add(nanos(time)).saturating_sub(nanos(blacklist_time)).max(1)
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

/// One worker's counters for a service.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct ServiceShard {
    /// Connections accepted from clients.
    pub accepted: Counter,
    /// Connections of clients that were closed because no server was left.
    pub refused: Counter,
    /// Connections that got another server than the one that was tried first.
    pub failovers: Counter,
    /// Connections that were closed by the idle timeout.
    pub idle: Counter,
    /// Connections that ended by a reset or an error of either side.
    pub aborted: Counter,
    /// The number of access log lines that were dropped.
    pub unlogged: Counter,
    /// The time to connect to a server, including failed connects.
    pub connect: Histogram,
    /// The time from the connect, or with HTTP from each request, to the server's first byte.
    pub first_byte: Histogram,
    /// How long connections lasted.
    pub duration: Histogram,
    /// The number of ends for each cause, indexed by [`By`].
    pub ends: [Counter; By::ALL.len()],
    /// The HTTP responses to the service's clients.
    pub responses: Responses,
    /// The requests, or without HTTP the connections, that a server has served, and those that have failed.
    pub successes: Counter,
    pub failures: Counter,
    /// The connections that a route has passed to another service, which counts them too.
    pub routed: Counter,
    /// The responses to requests that a rule has passed to another service, which counts them too.
    pub delegated: Responses,
    /// The number of consecutive connections in which the client sent first, up to [`CLIENT_FIRST_STREAK`].
    client_first: AtomicU32,
}

/// After this many connections in a row in which the client sent first, the next client is expected to send
/// first too. If it does not, the server's greeting arrives up to 200 ms late.
const CLIENT_FIRST_STREAK: u32 = 64;

impl ServiceShard {
    /// Counts the duration and the end of a connection or UDP flow.
    pub fn count_end(&self, after: Duration, end: End) {
        self.duration.add(after);
        self.ends[end.by as usize].add(1);
    }

    /// Records who sent the first bytes of a connection.
    pub fn record_first_sender(&self, by_client: bool) {
        let before = self.client_first.load(Ordering::Relaxed);
        let now = if by_client { CLIENT_FIRST_STREAK.min(before + 1) } else { 0 };
        // Nearly always equal, and then the shared cache line is not written.
        if now != before {
            self.client_first.store(now, Ordering::Relaxed);
        }
    }

    /// Whether clients speak first, by the recent connections. That is a property of the protocol, which is
    /// not configured.
    #[must_use]
    pub fn is_client_first(&self) -> bool {
        self.client_first.load(Ordering::Relaxed) == CLIENT_FIRST_STREAK
    }
}

/// The state of a service that does not come from its configuration.
#[derive(Debug)]
pub struct ServiceState {
    /// Identifies the service within this process, also after a rename.
    pub serial: u64,
    turn: AtomicU64,
    /// The server that Pen's round robin chose last.
    last: AtomicUsize,
    /// The server that was tried last, by whatever rule.
    current: AtomicUsize,
    /// Limits the events about refused clients.
    pub refusals: EventLimiter,
    /// When a client was last refused because of a connection limit, and because of an error on this node.
    pub refused_full: super::LastTime,
    pub refused_locally: super::LastTime,
    /// When a request was last refused because the disk did not take its body.
    pub refused_body: super::LastTime,
    /// The cause and the client of the latest failure.
    pub results: ServiceResults,
    /// The process that has taken over has a usable server that this one cannot select.
    pub is_outdated: AtomicBool,
    /// How many lost log lines were reported in the log itself, and how many as events.
    pub lost_lines_logged: Counter,
    pub lost_lines_reported: Counter,
    /// Limits the events about lost log lines.
    pub log_reports: EventLimiter,
    /// Limits the events about connections without the configured source address.
    pub source_reports: EventLimiter,
    /// The failed handshakes of clients, by their cause.
    pub tls_failures: [Counter; crate::tls::HandshakeFailure::ALL.len()],
    /// For the ports that sites share: the hosts that none of them has.
    pub(super) unknown_hosts: UnknownHosts,
    rates: OnceLock<Box<Rates>>,
    queue: Arc<Queue>,
    shards: Shards<ServiceShard>,
}

impl ServiceState {
    pub(super) fn new(shards: usize) -> Arc<Self> {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        Arc::new(Self {
            serial: SERIAL.fetch_add(1, Ordering::Relaxed),
            turn: AtomicU64::new(0),
            last: AtomicUsize::new(0),
            current: AtomicUsize::new(0),
            refusals: EventLimiter::default(),
            refused_full: super::LastTime::default(),
            refused_body: super::LastTime::default(),
            refused_locally: super::LastTime::default(),
            results: ServiceResults::default(),
            is_outdated: AtomicBool::new(false),
            lost_lines_logged: Counter::default(),
            lost_lines_reported: Counter::default(),
            log_reports: EventLimiter::default(),
            source_reports: EventLimiter::default(),
            tls_failures: Default::default(),
            unknown_hosts: UnknownHosts::default(),
            rates: OnceLock::new(),
            queue: Queue::new(shards),
            shards: Shards::new(shards),
        })
    }

    /// The connection rates of its clients; allocated with the first call.
    #[must_use]
    pub fn rates(&self) -> &Rates {
        self.rates.get_or_init(Box::default)
    }

    /// Sizes [`Self::rates`] for a configuration with this number of services, unless they exist.
    pub(super) fn prepare_rates(&self, services: usize) {
        self.rates.get_or_init(|| Box::new(Rates::for_one_of(services)));
    }

    /// The queue of clients that wait for a free server.
    #[must_use]
    pub fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// The next turn; all workers share one sequence.
    #[must_use]
    pub fn next_turn(&self) -> u64 {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// The server that Pen's round robin chose last; 0 before the first choice, so that the first one is
    /// server 1.
    pub(crate) fn last_in_turn(&self) -> usize {
        self.last.load(Ordering::Relaxed)
    }

    pub(crate) fn set_last_in_turn(&self, server: usize) {
        self.last.store(server, Ordering::Relaxed);
    }

    /// The position of the server that was tried last, with Pen's rules.
    #[must_use]
    pub fn current(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(crate) fn set_current(&self, server: usize) {
        self.current.store(server, Ordering::Relaxed);
    }

    /// The counters of one worker.
    #[must_use]
    pub fn shard(&self, worker: usize) -> &ServiceShard {
        self.shards.get(worker)
    }

    /// Whether any worker has counters. Until then, all sums are zero.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.shards.is_used()
    }

    /// One histogram over all workers.
    #[must_use]
    pub fn distribution(&self, figure: impl Fn(&ServiceShard) -> &Histogram) -> Distribution {
        Distribution::of(self.shards.iter().map(figure))
    }

    /// The HTTP responses over all workers, from 1xx to 5xx.
    #[must_use]
    pub fn responses(&self) -> [u64; 5] {
        Responses::sum(self.shards.iter().map(|shard| &shard.responses))
    }

    /// Those of [`Self::responses`] that another service counts too.
    #[must_use]
    pub fn delegated(&self) -> [u64; 5] {
        Responses::sum(self.shards.iter().map(|shard| &shard.delegated))
    }

    /// The sum of one counter over all workers.
    #[must_use]
    pub fn sum(&self, figure: impl Fn(&ServiceShard) -> &Counter) -> u64 {
        self.shards.iter().map(|shard| figure(shard).get()).sum()
    }
}

/// Lets one message through per interval and counts the rest, so that a fault cannot flood the log.
#[derive(Debug, Default)]
pub struct EventLimiter {
    next: AtomicU64,
    suppressed: AtomicU64,
}

impl EventLimiter {
    /// Returns how many messages were suppressed since the last one, if a message may be written at `now`.
    pub fn pass(&self, now: Time, interval: Duration) -> Option<u64> {
        let next = self.next.load(Ordering::Relaxed);
        let due = now.0 >= next
            && self
                .next
                .compare_exchange(next, (now + interval).0, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if due {
            return Some(self.suppressed.swap(0, Ordering::Relaxed));
        }
        self.suppressed.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_blacklisting_ends_with_one_trial_and_a_success_clears_it() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        let start = Time(1_000);
        assert_eq!(server.standing(start, SECOND), Standing::Good);
        assert!(server.blacklist(start, SECOND));
        assert!(!server.blacklist(start, SECOND), "it was blacklisted already");
        assert_eq!(server.standing(start, SECOND), Standing::Blacklisted(start + SECOND));
        assert!(!server.begin_trial(start, SECOND, SECOND), "too early");
        let over = start + SECOND;
        assert_eq!(server.standing(over, SECOND), Standing::OnTrial);
        assert!(server.begin_trial(over, 3 * SECOND, SECOND));
        assert!(!server.begin_trial(over, 3 * SECOND, SECOND), "one trial at a time");
        assert_eq!(server.standing(over, SECOND), Standing::Blacklisted(over + 3 * SECOND));
        let ended = server.standing(over + 3 * SECOND, SECOND);
        assert_eq!(ended, Standing::OnTrial, "a trial nobody ended ends itself");
        assert!(server.clear_blacklisting());
        assert!(!server.clear_blacklisting());
        assert_eq!(server.standing(over, SECOND), Standing::Good);
    }

    #[test]
    fn a_closed_server_stays_closed_even_if_a_connection_succeeds() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        server.set_admission(Admission::Closed);
        assert_eq!(server.standing(Time(5), SECOND), Standing::Closed);
        server.blacklist(Time(5), SECOND);
        assert!(!server.begin_trial(Time(5) + SECOND, SECOND, SECOND), "no trial");
        assert!(server.clear_blacklisting());
        assert!(server.standing(Time(5), Duration::ZERO).is_excluded(), "one connect does not bring it back");
        server.set_admission(Admission::Open);
        assert_eq!(server.standing(Time(5), SECOND), Standing::Good);
    }

    #[test]
    fn a_blacklist_time_of_zero_disables_blacklisting() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        assert!(!server.blacklist(Time(5), Duration::ZERO));
        assert!(server.blacklist(Time(5), SECOND));
        assert_eq!(
            server.standing(Time(5), Duration::ZERO),
            Standing::Good,
            "not even who was blacklisted before"
        );
    }

    #[test]
    fn the_operator_can_blacklist_without_a_blacklist_time() {
        let (server, start) = (ServerState::new(&Queue::new(1), &Arc::default(), 1, false), Time(5));
        server.blacklist_for(start, 60 * SECOND, Duration::ZERO);
        let standing = |after| server.standing(start + after, Duration::ZERO);
        assert_eq!(standing(59 * SECOND), Standing::Blacklisted(start + 60 * SECOND));
        assert_eq!(standing(60 * SECOND), Standing::Good, "nobody needs to try it");
    }

    #[test]
    fn a_new_blacklist_time_applies_to_a_current_blacklisting() {
        let server = ServerState::new(&Queue::new(1), &Arc::default(), 1, false);
        let start = Time(1_000);
        server.blacklist(start, 30 * SECOND);
        assert_eq!(server.standing(start, 10 * SECOND), Standing::Blacklisted(start + 10 * SECOND));
        assert_eq!(server.standing(start, 60 * SECOND), Standing::Blacklisted(start + 60 * SECOND));
        server.blacklist_for(start, 5 * SECOND, 30 * SECOND);
        assert_eq!(server.standing(start, 30 * SECOND), Standing::Blacklisted(start + 5 * SECOND));
        assert_eq!(server.standing(start, 25 * SECOND), Standing::OnTrial, "by its stamp it is over");
        assert_eq!(server.blacklisted_at(), Some(1_000 - 25_000_000_000));
        server.blacklist_for(start, Duration::ZERO, 30 * SECOND);
        assert_eq!((server.standing(start, 30 * SECOND), server.blacklisted_at()), (Standing::Good, None));
        server.blacklist_for(Time(u64::MAX), Duration::MAX, Duration::ZERO);
        assert!(matches!(server.standing(start, Duration::MAX), Standing::Blacklisted(_)), "no overflow");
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

    #[test]
    fn the_limiter_lets_one_message_through_and_counts_the_others() {
        let limiter = EventLimiter::default();
        assert_eq!(limiter.pass(Time(10), SECOND), Some(0));
        assert_eq!(limiter.pass(Time(11), SECOND), None);
        assert_eq!(limiter.pass(Time(12), SECOND), None);
        assert_eq!(limiter.pass(Time(10) + SECOND, SECOND), Some(2));
    }
}
