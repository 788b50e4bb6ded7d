//! The state that a worker's thread shares with the rest of the process.
//!
//! A plain request writes three times to memory that workers share: it takes a turn of the service, and raises and
//! lowers its server's count of connections. References to the plan are counted within the worker (`LocalArc`), which
//! clones each of them again once per tick. Each worker has its own counters.

pub(crate) mod plans;
pub(crate) mod quic;

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use cygnet_base::clock::utc;
use cygnet_base::events::EventLog;
use cygnet_base::time::Time;

use self::quic::QuicShared;

use crate::clients::ClientTable;
use crate::failures::Store;
use crate::proxy::disk::StateDir;
use crate::proxy::disk::spool::SpoolSpace;
use crate::proxy::limits::body_budget::BodyBudget;
use crate::proxy::limits::capacity::Capacity;
use crate::proxy::limits::response_budget::ResponseBudget;

/// The deadline of a worker that is not stopping.
const NEVER: u64 = u64::MAX;

/// The time of the data path: [`Time`] since the start of the workers, the same for all of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(self) -> Time {
        Time::ZERO + self.0.elapsed()
    }

    pub(crate) fn instant(self, time: Time) -> Instant {
        self.0 + time.since(Time::ZERO)
    }

    /// Seconds since 1970, for the client table.
    pub(crate) fn unix(self) -> u32 {
        u32::try_from(utc().as_secs()).unwrap_or(u32::MAX)
    }
}

/// Limits on how many clients a worker accepts. They may change at any time.
#[derive(Debug)]
pub(crate) struct Bounds {
    /// With this many connects in progress, no clients are accepted.
    pending: AtomicUsize,
    /// Maximum number of clients accepted from a listener in one turn.
    accepts: AtomicUsize,
}

impl Bounds {
    pub(crate) fn new(pending: usize, accepts: usize) -> Self {
        let bounds = Self { pending: AtomicUsize::new(1), accepts: AtomicUsize::new(accepts.max(1)) };
        bounds.set_pending(pending);
        bounds
    }

    pub(crate) fn set_pending(&self, pending: usize) {
        self.pending.store(pending.max(1), Ordering::Relaxed);
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    pub(crate) fn accepts(&self) -> usize {
        self.accepts.load(Ordering::Relaxed)
    }
}

/// The memory, the disk space and the keys that all workers share.
#[derive(Clone)]
pub(crate) struct Storage {
    pub(crate) body_budget: Arc<BodyBudget>,
    pub(crate) response_budget: Arc<ResponseBudget>,
    pub(crate) spool: Arc<SpoolSpace>,
    pub(crate) state_dir: StateDir,
    pub(crate) quic: Arc<QuicShared>,
}

/// The state that a worker's thread, its connections and the rest of the process share.
pub(crate) struct WorkerShared {
    pub(crate) index: usize,
    /// The number of workers.
    pub(crate) count: usize,
    pub(crate) clock: Clock,
    pub(crate) clients: Arc<ClientTable>,
    pub(crate) events: EventLog,
    /// The limit on connections, over all workers.
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) body_budget: Arc<BodyBudget>,
    pub(crate) response_budget: Arc<ResponseBudget>,
    pub(crate) spool: Arc<SpoolSpace>,
    pub(crate) state_dir: StateDir,
    pub(crate) quic: Arc<QuicShared>,
    pub(crate) bounds: Bounds,
    pub(crate) counters: WorkerCounters,
    /// The failures of a worker that has ended. The others of an old process may go on for days.
    pub(crate) last_failures: OnceLock<[Store; 2]>,
    /// When the worker has to have stopped, in nanoseconds of the clock.
    deadline: AtomicU64,
}

/// A worker's own counters, on cache lines of their own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct WorkerCounters {
    /// Open connections and flows.
    pub(crate) connections: AtomicUsize,
    /// The UDP flows among them.
    pub(crate) flows: AtomicUsize,
    /// Clients accepted so far.
    pub(crate) accepted: AtomicU64,
    /// Connections, flows and requests that a ban has refused so far.
    pub(crate) ban_hits: AtomicU64,
    /// Connections to servers that are kept open without a client.
    pub(crate) idlers: AtomicUsize,
    /// When the worker's loop last ran, in nanoseconds of its clock.
    pub(crate) last_turn: AtomicU64,
    /// Connections that were cut at the deadline of a stop.
    pub(crate) cut: AtomicUsize,
}

impl WorkerShared {
    pub(crate) fn new(
        (index, count): (usize, usize),
        clock: Clock,
        clients: Arc<ClientTable>,
        events: EventLog,
        capacity: Arc<Capacity>,
        Storage { body_budget, response_budget, spool, state_dir, quic }: Storage,
        bounds: Bounds,
    ) -> Self {
        let (counters, deadline) = (WorkerCounters::default(), AtomicU64::new(NEVER));
        Self {
            index,
            count,
            clock,
            clients,
            events,
            capacity,
            body_budget,
            response_budget,
            spool,
            state_dir,
            quic,
            bounds,
            counters,
            last_failures: OnceLock::new(),
            deadline,
        }
    }

    /// Makes the worker stop accepting, and end when its connections have ended, at the latest at `deadline`.
    /// The caller has to wake it.
    pub(crate) fn stop_at(&self, deadline: Time) {
        self.deadline.store(deadline.0, Ordering::Release);
    }

    pub(crate) fn stops_at(&self) -> Option<Time> {
        let deadline = self.deadline.load(Ordering::Acquire);
        (deadline != NEVER).then_some(Time(deadline))
    }
}
