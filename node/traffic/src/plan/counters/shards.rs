//! A value for each worker, allocated at its first use. Most of many sites have no client on most workers.

use std::sync::OnceLock;

type Slot<T> = OnceLock<Box<T>>;

#[derive(Debug)]
pub(in crate::plan) struct Shards<T> {
    workers: usize,
    slots: OnceLock<Box<[Slot<T>]>>,
}

impl<T: Default> Shards<T> {
    pub(in crate::plan) fn new(workers: usize) -> Self {
        Self { workers: workers.max(1), slots: OnceLock::new() }
    }

    /// Only a worker's first call writes to shared memory.
    #[inline]
    pub(in crate::plan) fn get(&self, worker: usize) -> &T {
        match self.slots.get().and_then(|slots| slots.get(worker)?.get()) {
            Some(shard) => shard,
            None => self.allocate(worker),
        }
    }

    #[cold]
    fn allocate(&self, worker: usize) -> &T {
        let slots = self.slots.get_or_init(|| (0..self.workers).map(|_| Slot::new()).collect());
        slots[worker % self.workers].get_or_init(Box::default)
    }

    pub(in crate::plan) fn is_used(&self) -> bool {
        self.slots.get().is_some()
    }

    /// The values that have been allocated.
    pub(in crate::plan) fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        let slots = self.slots.get().map_or(&[][..], |slots| slots);
        slots.iter().filter_map(|slot| slot.get().map(Box::as_ref))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::counters::counter::Counter;

    #[test]
    fn only_workers_that_count_get_a_shard() {
        let shards = &Shards::<Counter>::new(32);
        assert_eq!(shards.iter().count(), 0);
        assert!(!shards.is_used());
        std::thread::scope(|scope| {
            for worker in [3, 3, 31, 32 + 3] {
                scope.spawn(move || shards.get(worker).add(1));
            }
        });
        assert!(shards.is_used());
        assert_eq!(shards.iter().map(Counter::get).collect::<Vec<_>>(), [3, 1]);
    }
}
