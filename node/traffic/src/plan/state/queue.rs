//! A service's queue across all workers: how many clients wait for a free server, and whose turn it is.
//!
//! Each client has a ticket. Each worker keeps its own clients, and publishes the ticket of the first. When a
//! lease is released, the worker with the lowest ticket is notified. This needs no lock, and while no client
//! waits, the end of a connection costs one atomic load.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The ticket that a worker publishes while it has no waiting clients.
const NO_TICKET: u64 = u64::MAX;

/// Wakes a worker.
pub trait Wake: Send + Sync {
    /// Makes the worker serve its queues soon.
    fn wake(&self);
}

/// The queue of a service.
#[derive(Debug)]
pub struct Queue {
    /// Clients that wait.
    waiting: AtomicU32,
    tickets: AtomicU64,
    workers: usize,
    /// Allocated when the first client waits.
    slots: OnceLock<Box<[WorkerSlot]>>,
    connections: ConnectionCount,
}

/// Connections that count against the limit of the service, on a cache line of their own: it is written for
/// each connection.
#[derive(Debug, Default)]
#[repr(align(128))]
struct ConnectionCount(AtomicU32);

/// One worker's part of the queue.
#[repr(align(128))]
struct WorkerSlot {
    /// The ticket of the worker's first client.
    first: AtomicU64,
    /// The worker was notified, and has not served the queue since.
    is_notified: AtomicBool,
    waker: OnceLock<Arc<dyn Wake>>,
}

impl fmt::Debug for WorkerSlot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Desk").field("first", &self.first).finish_non_exhaustive()
    }
}

impl Queue {
    pub(in crate::plan) fn new(workers: usize) -> Arc<Self> {
        Arc::new(Self {
            waiting: AtomicU32::new(0),
            tickets: AtomicU64::new(0),
            workers: workers.max(1),
            slots: OnceLock::new(),
            connections: ConnectionCount::default(),
        })
    }

    /// The number of clients that wait.
    #[must_use]
    pub fn waiting(&self) -> u32 {
        // A client checks for a free server again after it has entered the queue, and a released lease checks
        // for waiting clients. With sequential consistency, at least one of the two sees the other.
        self.waiting.load(Ordering::SeqCst)
    }

    /// Adds a client, if fewer than `max` wait, and returns its ticket.
    #[must_use]
    pub fn enter(&self, max: u32) -> Option<u64> {
        let more = |waiting| (waiting < max).then_some(waiting + 1);
        self.waiting.fetch_update(Ordering::SeqCst, Ordering::Relaxed, more).ok()?;
        Some(self.tickets.fetch_add(1, Ordering::Relaxed))
    }

    /// Removes a client, for whatever reason.
    pub fn leave(&self) {
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }

    /// Publishes the ticket of this worker's first client.
    pub fn publish_head(&self, worker: usize, first: Option<u64>, waker: &Arc<dyn Wake>) {
        let slot = self.slot(worker);
        slot.waker.get_or_init(|| Arc::clone(waker));
        slot.first.store(first.unwrap_or(NO_TICKET), Ordering::SeqCst);
    }

    /// Whether no other worker has a client with an earlier ticket.
    #[must_use]
    pub fn is_first(&self, worker: usize, ticket: u64) -> bool {
        let own = worker % self.workers;
        let mut others = self.slots().iter().enumerate().filter(|(n, _)| *n != own);
        others.all(|(_, slot)| slot.first.load(Ordering::SeqCst) > ticket)
    }

    /// Notifies the worker whose client is next that a server may be free.
    pub fn notify(&self) {
        if self.waiting() == 0 {
            return;
        }
        let first = self.slots().iter().min_by_key(|slot| slot.first.load(Ordering::SeqCst));
        if let Some(slot) = first.filter(|slot| slot.first.load(Ordering::SeqCst) != NO_TICKET)
            && !slot.is_notified.swap(true, Ordering::SeqCst)
            && let Some(waker) = slot.waker.get()
        {
            waker.wake();
        }
    }

    /// Whether this worker was notified since the last call.
    #[must_use]
    pub fn take_notification(&self, worker: usize) -> bool {
        let notified = &self.slot(worker).is_notified;
        notified.load(Ordering::Relaxed) && notified.swap(false, Ordering::SeqCst)
    }

    fn slots(&self) -> &[WorkerSlot] {
        let slot = |_| WorkerSlot {
            first: AtomicU64::new(NO_TICKET),
            is_notified: AtomicBool::new(false),
            waker: OnceLock::new(),
        };
        self.slots.get_or_init(|| (0..self.workers).map(slot).collect())
    }

    fn slot(&self, worker: usize) -> &WorkerSlot {
        &self.slots()[worker % self.workers]
    }

    /// Counts a connection against the service's limit. Returns false if `max` is reached.
    pub(crate) fn acquire_connection(&self, max: u32) -> bool {
        let more = |taken| (taken < max).then_some(taken + 1);
        self.connections.0.fetch_update(Ordering::SeqCst, Ordering::Relaxed, more).is_ok()
    }

    /// Reverts [`Self::acquire_connection`].
    pub(crate) fn release_connection(&self) {
        self.connections.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Wakeups(AtomicUsize);

    impl Wake for Wakeups {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn the_worker_of_the_first_client_is_notified_once() {
        let queue = Queue::new(3);
        let wakers: Vec<Arc<Wakeups>> = (0..3).map(|_| Arc::default()).collect();
        let publish_head = |worker: usize, first| {
            let waker: Arc<dyn Wake> = Arc::clone(&wakers[worker]) as _;
            queue.publish_head(worker, first, &waker);
        };
        let wakeups = || wakers.iter().map(|waker| waker.0.load(Ordering::Relaxed)).collect::<Vec<_>>();
        queue.notify();
        assert_eq!(wakeups(), [0, 0, 0], "nobody waits");
        let tickets = [2, 0, 1].map(|worker| (worker, queue.enter(3).unwrap()));
        assert_eq!((queue.enter(3), queue.waiting()), (None, 3), "as many as may");
        tickets.into_iter().for_each(|(worker, ticket)| publish_head(worker, Some(ticket)));
        queue.notify();
        queue.notify();
        assert_eq!(wakeups(), [0, 0, 1]);
        assert!(queue.is_first(2, tickets[0].1) && !queue.is_first(0, tickets[1].1));
        assert!(queue.take_notification(2) && !queue.take_notification(2) && !queue.take_notification(0));
        queue.leave();
        publish_head(2, None);
        queue.notify();
        assert_eq!(wakeups(), [1, 0, 1], "the second is next");
        assert!(queue.is_first(0, tickets[1].1));
    }
}
