//! The limit on connections over all workers: one atomic counter, without a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;

use crate::plan::LastTime;

/// How long the limit counts as reached after a client had to wait. Under load, there is room for moments.
const REACHED_FOR: Duration = Duration::from_secs(2);

/// The limit, and how much of it is used. It has a cache line of its own.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Capacity {
    used: AtomicUsize,
    max: AtomicUsize,
    /// The open sockets of UDP flows, and the open files of requests.
    singles: AtomicUsize,
    /// The listening sockets of port ranges, which are too many for the reserve of descriptors.
    listeners: AtomicUsize,
    /// The descriptors that connections and flows share.
    descriptors: usize,
    /// When a client last had to wait for a permit or a descriptor.
    pub(crate) exhausted: LastTime,
}

/// The right to hold the socket of one UDP flow or the file of one request, given back on drop.
#[derive(Debug)]
pub(crate) struct DescriptorPermit(Arc<Capacity>);

/// The right to hold one connection, given back on drop.
#[derive(Debug)]
pub(crate) struct Permit(Arc<Capacity>);

impl Capacity {
    /// `max` is at least one, or no client would ever be served.
    pub(crate) fn new(max: usize) -> Self {
        let (used, singles) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Self {
            used,
            max: AtomicUsize::new(max.max(1)),
            singles,
            listeners: AtomicUsize::new(0),
            descriptors: usize::MAX,
            exhausted: LastTime::default(),
        }
    }

    /// Also keeps connections and flows together within this many descriptors.
    pub(crate) fn within(self, descriptors: usize) -> Self {
        Self { descriptors, ..self }
    }

    /// Changes the limit. Connections that are open stay open.
    pub(crate) fn set_max(&self, max: usize) {
        self.max.store(max.max(1), Ordering::Relaxed);
    }

    /// Sets the number of descriptors that the listeners of port ranges take.
    pub(crate) fn set_listeners(&self, sockets: usize) {
        self.listeners.store(sockets, Ordering::Relaxed);
    }

    /// A permit, if one is free. Workers that request the last one at the same moment may all be refused, and then
    /// retry.
    pub(crate) fn acquire(self: &Arc<Self>) -> Option<Permit> {
        // The count may exceed `max` for a moment, by one per worker at most. It publishes nothing else, so
        // relaxed is enough.
        let before = self.used.fetch_add(1, Ordering::Relaxed);
        // From here on the drop of the permit corrects the count, whether it is handed out or not.
        let permit = Permit(Arc::clone(self));
        self.admits_after(before).then_some(permit)
    }

    /// A permit for a flow's socket or a file, if a descriptor is free.
    pub(crate) fn acquire_descriptor(self: &Arc<Self>) -> Option<DescriptorPermit> {
        self.singles.fetch_add(1, Ordering::Relaxed);
        let permit = DescriptorPermit(Arc::clone(self));
        self.fits(self.used.load(Ordering::Relaxed)).then_some(permit)
    }

    /// Whether there is room for one more than these connections.
    fn admits_after(&self, connections: usize) -> bool {
        connections < self.max.load(Ordering::Relaxed) && self.fits(connections + 1)
    }

    /// Whether the descriptors suffice for the flows and these connections, which take two each.
    fn fits(&self, connections: usize) -> bool {
        2 * connections + self.singles.load(Ordering::Relaxed) + self.listeners.load(Ordering::Relaxed)
            <= self.descriptors
    }

    /// The number of connections, while new clients have to wait.
    pub(crate) fn reached_limit(&self, now: Time) -> Option<usize> {
        let is_reached = !self.has_room() || self.exhausted.is_within(REACHED_FOR, now);
        is_reached.then(|| self.used.load(Ordering::Relaxed))
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.used.load(Ordering::Relaxed) == 0
    }

    /// Whether a permit was free a moment ago.
    pub(crate) fn has_room(&self) -> bool {
        self.admits_after(self.used.load(Ordering::Relaxed))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for DescriptorPermit {
    fn drop(&mut self) {
        self.0.singles.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_and_flows_share_the_descriptors() {
        let capacity = Arc::new(Capacity::new(2).within(4));
        let (flow, _connection) =
            (capacity.acquire_descriptor().expect("free"), capacity.acquire().expect("free"));
        assert!(!capacity.has_room() && capacity.acquire().is_none());
        drop(flow);
        let _second = capacity.acquire().expect("free again");
        assert!(capacity.acquire_descriptor().is_none());
    }

    #[test]
    fn permits_are_limited_and_can_be_used_again() {
        let capacity = Arc::new(Capacity::new(2));
        let (first, second) = (capacity.acquire().expect("free"), capacity.acquire().expect("free"));
        assert!(capacity.acquire().is_none());
        assert!(capacity.acquire().is_none(), "a refusal uses no permit");
        drop(first);
        let third = capacity.acquire().expect("free again");
        assert!(capacity.acquire().is_none());
        drop((second, third));
        assert_eq!(capacity.used.load(Ordering::Relaxed), 0);
        assert!(Arc::new(Capacity::new(0)).acquire().is_some(), "one at least");
    }

    #[test]
    fn the_limit_may_change_while_permits_are_in_use() {
        let capacity = Arc::new(Capacity::new(1));
        let first = capacity.acquire().expect("free");
        assert!(capacity.acquire().is_none());
        capacity.set_max(2);
        let second = capacity.acquire().expect("one more");
        capacity.set_max(1);
        drop(first);
        assert!(capacity.acquire().is_none(), "one is still in use");
        drop(second);
        assert!(capacity.acquire().is_some());
    }

    #[test]
    fn the_limit_holds_when_many_threads_acquire_at_once() {
        const MAX: usize = 3;
        let (capacity, inside) = (Arc::new(Capacity::new(MAX)), Arc::new(AtomicUsize::new(0)));
        let reach = || {
            let (mut got, mut most) = (0, 0);
            for _ in 0..20_000 {
                if let Some(permit) = capacity.acquire() {
                    got += 1;
                    most = most.max(inside.fetch_add(1, Ordering::SeqCst) + 1);
                    inside.fetch_sub(1, Ordering::SeqCst);
                    drop(permit);
                }
            }
            (got, most)
        };
        let (got, most) = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8).map(|_| scope.spawn(reach)).collect();
            let ends = threads.into_iter().map(|thread| thread.join().expect("no panic"));
            ends.fold((0, 0), |(got, most), (g, m)| (got + g, most.max(m)))
        });
        assert!(most <= MAX, "{most} at once");
        assert!(got > 0, "some are admitted");
        assert_eq!(capacity.used.load(Ordering::Relaxed), 0, "all are given back");
    }
}
