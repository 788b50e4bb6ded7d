//! The state that belongs to one worker thread alone, and so needs no lock.

pub(crate) mod queues;
pub(crate) mod reconnect;
pub(crate) mod requester;
mod requests;

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;

use self::queues::LocalQueues;
use self::reconnect::Reconnects;
use self::requester::Requester;
use self::requests::RequestResources;

use crate::access::bans::BanList;
use crate::http2::Wakeups;
use crate::log::Queue;
use crate::plan::ServicePlan;
use crate::proxy::disk::Disk;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Reactor;
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::{PipeLimits, PipePool};
use crate::proxy::io::timeouts::Timeouts;
use crate::proxy::limits::handshakes::{HANDSHAKES_MAX, HandshakeLimit};
use crate::proxy::limits::head_budget::HeadBudget;
use crate::proxy::limits::response_budget::ResponseLedger;
use crate::proxy::reporting::access_log::AccessLog;
use crate::proxy::reporting::failures::FailureLog;
use crate::proxy::worker_shared::WorkerShared;
use crate::proxy::worker_shared::plans::Plans;

/// The size of the buffer through which all bytes of a worker pass. 8 KiB cost a quarter more CPU on large
/// bodies. One buffer of this size per connection costs half as much again on short ones, because its pages
/// have to be faulted in each time.
pub(crate) const BUFFER: usize = 64 * 1024;

pub(crate) struct WorkerLocal {
    pub(crate) worker: Arc<WorkerShared>,
    pub(crate) reactor: Reactor,
    pub(crate) buffer: Box<[u8]>,
    pub(crate) timeouts: Timeouts,
    pub(crate) pipes: PipePool,
    /// Connections that have borrowed pipes.
    pub(crate) pipe_borrowers: Vec<Key>,
    /// Connections that had more to do than one turn allows.
    pub(crate) rescheduled: Vec<Key>,
    /// The sessions and streams of HTTP/2 and HTTP/3 that can make progress, as the bits of tokens.
    pub(crate) wakeups: Wakeups,
    /// Clients that are to be reset as soon as they have acknowledged all bytes.
    pub(crate) pending_resets: Vec<Key>,
    /// Allocated for the first connection that needs them.
    buffers: Option<Box<Buffers>>,
    pub(crate) head_budget: HeadBudget,
    pub(crate) responses: ResponseLedger,
    pub(crate) handshakes: HandshakeLimit,
    pub(crate) queues: LocalQueues,
    pub(crate) requests: RequestResources,
    pub(crate) disk: Disk,
    pub(crate) reconnects: Reconnects,
    pub(crate) log: AccessLog,
    pub(crate) failures: FailureLog,
    pub(crate) bans: Arc<BanList>,
    /// The number of connects in progress.
    pub(crate) connecting: usize,
    /// The round-robin counter for services with several source addresses.
    pub(crate) next_source: usize,
    /// The time of this turn. The clock is read once per turn.
    pub(crate) now: Time,
}

impl WorkerLocal {
    pub(crate) fn new(
        reactor: Reactor,
        worker: Arc<WorkerShared>,
        plans: Arc<Plans>,
        pipes: PipeLimits,
        log: Queue,
    ) -> Self {
        let wakeups = Wakeups::default();
        Self {
            now: worker.clock.now(),
            log: AccessLog::new(worker.index, log),
            failures: FailureLog::per_worker(worker.count),
            head_budget: HeadBudget::per_worker(worker.count),
            responses: ResponseLedger::new(Arc::clone(&worker.response_budget), worker.count),
            worker,
            queues: LocalQueues::new(reactor.waker()),
            disk: Disk::new(reactor.waker()),
            reactor,
            buffer: vec![0; BUFFER].into_boxed_slice(),
            timeouts: Timeouts::default(),
            pipes: PipePool::new(pipes),
            pipe_borrowers: Vec::new(),
            rescheduled: Vec::new(),
            pending_resets: Vec::new(),
            buffers: None,
            handshakes: HandshakeLimit::new(HANDSHAKES_MAX),
            requests: RequestResources::new(plans, wakeups.clone()),
            wakeups,
            reconnects: Reconnects::default(),
            bans: Arc::default(),
            connecting: 0,
            next_source: 0,
        }
    }

    /// Lends the buffers for TLS and HTTP to `work`, and clears them afterwards, so that no bytes reach another
    /// connection. Calls must not be nested: the inner one would allocate a second set.
    pub(crate) fn with_buffers<T>(&mut self, work: impl FnOnce(&mut Buffers, &mut Self) -> T) -> T {
        let mut buffers = self.buffers.take().unwrap_or_default();
        let result = work(&mut buffers, self);
        buffers.scratch.clear();
        self.buffers = Some(buffers);
        result
    }

    pub(crate) fn set_timeout(&mut self, requester: Requester, time: Duration) {
        match requester {
            Requester::Connection(key) => self.timeouts.set(key.index(), Some(time)),
            Requester::Exchange(key) => self.requests.timeouts.set(key.index(), Some(time)),
        }
    }

    /// The Unix time in seconds if the service has sticky clients; otherwise 0, which saves reading the clock.
    pub(crate) fn unix(&self, service: &ServicePlan) -> u32 {
        if service.sticky.is_some() { self.worker.clock.unix() } else { 0 }
    }
}
