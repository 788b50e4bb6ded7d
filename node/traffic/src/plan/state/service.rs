//! The counters and limits of a service. All of them are atomics, shared by the workers and by successive plans.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::clients::Rates;
use crate::ending::{By, End};
use crate::outcome::{Counts, Outcome};
use crate::plan::counters::counter::Counter;
use crate::plan::counters::event_limiter::EventLimiter;
use crate::plan::counters::histogram::{Distribution, Histogram};
use crate::plan::counters::responses::Responses;
use crate::plan::counters::samples::{Sample, Samples};
use crate::plan::counters::shards::Shards;
use crate::plan::counters::unknown_hosts::UnknownHosts;
use crate::plan::state::queue::Queue;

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
    /// Indexed by [`Outcome`].
    pub outcomes: [Counter; Outcome::ALL.len()],
    /// The results of clients that have reached none of its own servers.
    pub samples: Samples,
    /// The bytes from and to clients that have passed no server: those of files, redirects and errors.
    pub local_from_client: Counter,
    pub local_to_client: Counter,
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
    /// Limits the events about clients that are no longer admitted.
    pub disconnect_reports: EventLimiter,
    /// When a client was last refused because of a connection limit, and because of an error on this node.
    pub refused_full: crate::plan::counters::last_time::LastTime,
    pub refused_locally: crate::plan::counters::last_time::LastTime,
    /// When a request was last refused because the disk did not take its body.
    pub refused_body: crate::plan::counters::last_time::LastTime,
    /// When a new UDP flow was last refused at the limit of flows.
    pub refused_flow: crate::plan::counters::last_time::LastTime,
    has_responded: AtomicBool,
    /// The process that has taken over has a usable server that this one cannot select.
    pub is_outdated: AtomicBool,
    /// How many lost log lines were reported in the log itself, and how many as events.
    pub lost_lines_logged: Counter,
    pub lost_lines_reported: Counter,
    /// Limits the events about lost log lines.
    pub log_reports: EventLimiter,
    /// Limits the events about connections without the configured source address.
    pub source_reports: EventLimiter,
    /// Limits the log lines with the standard error of scripts.
    pub script_reports: EventLimiter,
    /// The failed handshakes of clients, by their cause.
    pub tls_failures: [Counter; crate::tls::HandshakeFailure::ALL.len()],
    /// For the ports that sites share: the hosts that none of them has.
    pub(in crate::plan) unknown_hosts: UnknownHosts,
    rates: OnceLock<Box<Rates>>,
    queue: Arc<Queue>,
    shards: Shards<ServiceShard>,
}

impl ServiceState {
    pub(in crate::plan) fn new(shards: usize) -> Arc<Self> {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        Arc::new(Self {
            serial: SERIAL.fetch_add(1, Ordering::Relaxed),
            turn: AtomicU64::new(0),
            last: AtomicUsize::new(0),
            current: AtomicUsize::new(0),
            refusals: EventLimiter::default(),
            disconnect_reports: EventLimiter::default(),
            refused_full: crate::plan::counters::last_time::LastTime::default(),
            refused_body: crate::plan::counters::last_time::LastTime::default(),
            refused_locally: crate::plan::counters::last_time::LastTime::default(),
            refused_flow: crate::plan::counters::last_time::LastTime::default(),
            has_responded: AtomicBool::new(false),
            is_outdated: AtomicBool::new(false),
            lost_lines_logged: Counter::default(),
            lost_lines_reported: Counter::default(),
            log_reports: EventLimiter::default(),
            source_reports: EventLimiter::default(),
            script_reports: EventLimiter::default(),
            tls_failures: Default::default(),
            unknown_hosts: UnknownHosts::default(),
            rates: OnceLock::new(),
            queue: Queue::new(shards),
            shards: Shards::new(shards),
        })
    }

    pub(crate) fn set_responded(&self) {
        if !self.has_responded() {
            self.has_responded.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a server has ever sent a byte. In some protocols, such as syslog, none does.
    pub(crate) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    /// The outcomes over all workers.
    #[must_use]
    pub fn outcomes(&self) -> Counts {
        let mut counts = Counts::default();
        for shard in self.shards.iter() {
            for (sum, counter) in counts.iter_mut().zip(&shard.outcomes) {
                *sum += counter.get();
            }
        }
        counts
    }

    /// The connection rates of its clients; allocated with the first call.
    #[must_use]
    pub fn rates(&self) -> &Rates {
        self.rates.get_or_init(Box::default)
    }

    /// Sizes [`Self::rates`] for a configuration with this number of services, unless they exist.
    pub(in crate::plan) fn prepare_rates(&self, services: usize) {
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

    /// Empties the samples of all workers, and returns their sum.
    #[must_use]
    pub fn take_samples(&self) -> Vec<Sample> {
        let mut sum = Vec::new();
        self.shards.iter().for_each(|shard| shard.samples.drain_into(&mut sum));
        sum
    }

    /// The sum of one counter over all workers.
    #[must_use]
    pub fn sum(&self, figure: impl Fn(&ServiceShard) -> &Counter) -> u64 {
        self.shards.iter().map(|shard| figure(shard).get()).sum()
    }
}
