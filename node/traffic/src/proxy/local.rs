//! The state that belongs to one worker thread alone, and so needs no lock.

use std::sync::Arc;

use cygnet_ha::time::Time;

use super::accept::Plans;
use super::access_log::AccessLog;
use super::buffers::Buffers;
use super::disk::Disk;
use super::handshake::limit::HandshakeLimit;
use super::head_budget::HeadBudget;
use super::reactor::Reactor;
use super::requests::Requests;
use super::requests::reconnect::Reconnects;
use super::slots::Key;
use super::splice::{PipeLimits, PipePool};
use super::timeouts::Timeouts;
use super::upstream::queue::LocalQueues;
use super::worker::Worker;
use crate::http2::Wakeups;
use crate::log::Queue;
use crate::plan::ServicePlan;

/// The size of the buffer through which all bytes of a worker pass. 8 KiB cost a quarter more CPU on large
/// bodies. One buffer of this size per connection costs half as much again on short ones, because its pages
/// have to be faulted in each time.
pub(super) const BUFFER: usize = 64 * 1024;

pub(super) struct Local {
    pub(super) worker: Arc<Worker>,
    pub(super) reactor: Reactor,
    pub(super) buffer: Box<[u8]>,
    pub(super) timeouts: Timeouts,
    pub(super) pipes: PipePool,
    /// Connections that have borrowed pipes.
    pub(super) pipe_borrowers: Vec<Key>,
    /// Connections that had more to do than one turn allows.
    pub(super) rescheduled: Vec<Key>,
    /// The sessions and streams of HTTP/2 that can make progress, as the bits of tokens.
    pub(super) wakeups: Wakeups,
    /// Clients that are to be reset as soon as they have acknowledged all bytes.
    pub(super) pending_resets: Vec<Key>,
    /// Allocated for the first connection that needs them.
    buffers: Option<Box<Buffers>>,
    pub(super) head_budget: HeadBudget,
    pub(super) handshakes: HandshakeLimit,
    pub(super) queues: LocalQueues,
    pub(super) requests: Requests,
    pub(super) disk: Disk,
    pub(super) reconnects: Reconnects,
    pub(super) log: AccessLog,
    /// The number of connects in progress.
    pub(super) connecting: usize,
    /// The round-robin counter for services with several source addresses.
    pub(super) next_source: usize,
    /// The time of this turn. The clock is read once per turn.
    pub(super) now: Time,
}

impl Local {
    pub(super) fn new(
        reactor: Reactor,
        worker: Arc<Worker>,
        plans: Arc<Plans>,
        pipes: PipeLimits,
        log: Queue,
    ) -> Self {
        let wakeups = Wakeups::default();
        Self {
            now: worker.clock.now(),
            log: AccessLog::new(worker.index, log),
            head_budget: HeadBudget::per_worker(worker.count),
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
            handshakes: HandshakeLimit::default(),
            requests: Requests::new(plans, wakeups.clone()),
            wakeups,
            reconnects: Reconnects::default(),
            connecting: 0,
            next_source: 0,
        }
    }

    /// Lends the buffers for TLS and HTTP to `work`, and clears them afterwards, so that no bytes reach another
    /// connection. Calls must not be nested: the inner one would allocate a second set.
    pub(super) fn with_buffers<T>(&mut self, work: impl FnOnce(&mut Buffers, &mut Self) -> T) -> T {
        let mut buffers = self.buffers.take().unwrap_or_default();
        let result = work(&mut buffers, self);
        buffers.scratch.clear();
        self.buffers = Some(buffers);
        result
    }

    /// The Unix time in seconds if the service has sticky clients; otherwise 0, which saves reading the clock.
    pub(super) fn unix(&self, service: &ServicePlan) -> u32 {
        if service.sticky.is_some() { self.worker.clock.unix() } else { 0 }
    }
}
