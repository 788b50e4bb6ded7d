//! One bucket: 32 entries of plain atomics under a sequence number (a seqlock).
//!
//! The sequence is odd during a write. A reader copies between two reads of the sequence, and keeps the copy
//! only if both returned the same even number (Boehm, "Can seqlocks get along with programming language
//! memory models?").

use std::hint::spin_loop;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering, fence};

/// Entries per bucket. With 32, hardly any bucket of a half-full table overflows, and their marks fit into
/// one word.
pub(super) const SLOTS: usize = 32;
/// How often to try to access a bucket, about 10 µs in all. A write takes some 100 ns; a writer that holds
/// the bucket longer was descheduled, and is not waited for.
const ATTEMPTS: usize = 400;

/// The key of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PackedKey {
    pub(super) service: u32,
    /// The upper half of the IPv6 address (IPv4 addresses are mapped).
    pub(super) high: u64,
    pub(super) low: u64,
}

/// A copy of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) packed: PackedKey,
    /// The number of the client's server, or how often the client has connected.
    pub(super) value: u32,
    /// When the client was last seen, by the clock of the table. A full bucket evicts the entry with the
    /// lowest value.
    pub(super) seen: u32,
}

/// The result of a write.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) slot: usize,
    /// The entry after the write.
    pub(super) entry: Entry,
    pub(super) changed: bool,
    /// Whether the entry is new.
    pub(super) added: bool,
    /// Whether another client's entry was evicted.
    pub(super) evicted: bool,
}

/// The order of the fields matters: a look-up of an unknown client reads one cache line.
#[derive(Default)]
#[repr(C, align(64))]
pub(super) struct Bucket {
    sequence: AtomicU32,
    /// One bit per slot: changed here and not yet replicated.
    marks: AtomicU32,
    /// A byte of each client's hash; 0: empty.
    tags: [AtomicU8; SLOTS],
    slots: [Slot; SLOTS],
}

/// Half a cache line.
#[derive(Default)]
#[repr(align(32))]
struct Slot {
    service: AtomicU32,
    value: AtomicU32,
    seen: AtomicU32,
    high: AtomicU64,
    low: AtomicU64,
}

/// The byte of a hash that does not take part in choosing the bucket. Never 0, which means "empty".
fn tag(hash: u64) -> u8 {
    hash.to_be_bytes()[0].max(1)
}

/// The bucket during a read or a write.
pub(super) struct View<'a>(&'a Bucket);

impl View<'_> {
    pub(super) fn find(&self, hash: u64, packed: PackedKey) -> Option<usize> {
        let tag = tag(hash);
        (0..SLOTS).find(|slot| self.tag(*slot) == tag && self.entry(*slot).packed == packed)
    }

    pub(super) fn entry(&self, slot: usize) -> Entry {
        let slot = &self.0.slots[slot];
        Entry {
            packed: PackedKey {
                service: slot.service.load(Ordering::Relaxed),
                high: slot.high.load(Ordering::Relaxed),
                low: slot.low.load(Ordering::Relaxed),
            },
            value: slot.value.load(Ordering::Relaxed),
            seen: slot.seen.load(Ordering::Relaxed),
        }
    }

    pub(super) fn entries(&self) -> [Option<Entry>; SLOTS] {
        std::array::from_fn(|slot| (self.tag(slot) != 0).then(|| self.entry(slot)))
    }

    fn tag(&self, slot: usize) -> u8 {
        self.0.tags[slot].load(Ordering::Relaxed)
    }

    /// An empty slot, or else the one with the oldest entry.
    fn slot_to_replace(&self) -> usize {
        let free = (0..SLOTS).find(|slot| self.tag(*slot) == 0);
        let oldest = || (0..SLOTS).min_by_key(|slot| self.0.slots[*slot].seen.load(Ordering::Relaxed));
        free.or_else(oldest).unwrap_or(0)
    }
}

impl Bucket {
    /// Calls `inspect` on a consistent state, and returns its result; `None` if every attempt collided with a writer.
    pub(super) fn read<T>(&self, inspect: impl Fn(View<'_>) -> T) -> Option<T> {
        for _ in 0..ATTEMPTS {
            let before = self.sequence.load(Ordering::Acquire);
            if before & 1 == 0 {
                let seen = inspect(View(self));
                fence(Ordering::Acquire);
                if self.sequence.load(Ordering::Relaxed) == before {
                    return Some(seen);
                }
            }
            spin_loop();
        }
        None
    }

    /// Calls `decide` with the client's entry, and stores the (value, seen) that it returns, if any. Returns `None` if
    /// every attempt collided with another writer.
    pub(super) fn write(
        &self,
        hash: u64,
        packed: PackedKey,
        decide: impl Fn(Option<Entry>) -> Option<(u32, u32)>,
    ) -> Option<Written> {
        let guard = self.lock()?;
        let view = View(self);
        let found = view.find(hash, packed);
        let known = found.map(|slot| view.entry(slot));
        let slot = found.unwrap_or_else(|| view.slot_to_replace());
        let Some((value, seen)) = decide(known) else {
            let entry = known.unwrap_or(Entry { packed, value: 0, seen: 0 });
            return Some(Written { slot, entry, changed: false, added: false, evicted: false });
        };
        let evicted = found.is_none() && view.tag(slot) != 0;
        let target = &self.slots[slot];
        self.tags[slot].store(tag(hash), Ordering::Relaxed);
        target.service.store(packed.service, Ordering::Relaxed);
        target.high.store(packed.high, Ordering::Relaxed);
        target.low.store(packed.low, Ordering::Relaxed);
        target.value.store(value, Ordering::Relaxed);
        target.seen.store(seen, Ordering::Relaxed);
        drop(guard);
        let entry = Entry { packed, value, seen };
        Some(Written { slot, entry, changed: true, added: found.is_none(), evicted })
    }

    /// Removes the entries that `is_expired` selects, and returns their number. A busy bucket is skipped.
    pub(super) fn remove(&self, is_expired: impl Fn(&Entry) -> bool) -> u64 {
        // Selected without the lock, which the workers do not wait for.
        let Some(entries) = self.read(|view| view.entries()) else { return 0 };
        let expired = entries.map(|entry| entry.filter(&is_expired));
        let Some(_guard) = expired.iter().any(Option::is_some).then(|| self.lock()).flatten() else {
            return 0;
        };
        let mut removed = 0;
        for (slot, entry) in View(self).entries().into_iter().enumerate() {
            if entry.is_some() && entry == expired[slot] {
                self.tags[slot].store(0, Ordering::Relaxed);
                removed += 1;
            }
        }
        removed
    }

    /// Marks a slot as changed; true if it was not marked.
    pub(super) fn mark(&self, slot: usize) -> bool {
        self.marks.fetch_or(1 << slot, Ordering::AcqRel) & (1 << slot) == 0
    }

    /// Removes the mark; true if there was one.
    pub(super) fn unmark(&self, slot: usize) -> bool {
        self.marks.fetch_and(!(1 << slot), Ordering::AcqRel) & (1 << slot) != 0
    }

    pub(super) fn marked(&self) -> impl Iterator<Item = usize> + use<> {
        let marks = self.marks.load(Ordering::Acquire);
        (0..SLOTS).filter(move |slot| marks & (1 << slot) != 0)
    }

    fn lock(&self) -> Option<WriteGuard<'_>> {
        for _ in 0..ATTEMPTS {
            let before = self.sequence.load(Ordering::Relaxed);
            if before & 1 == 0
                && self
                    .sequence
                    .compare_exchange(before, before.wrapping_add(1), Ordering::Acquire, Ordering::Relaxed)
                    .is_ok()
            {
                // The odd number must be visible before any of the stores that follow.
                fence(Ordering::Release);
                return Some(WriteGuard(self));
            }
            spin_loop();
        }
        None
    }
}

/// The write lock of a bucket, released on drop.
struct WriteGuard<'a>(&'a Bucket);

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.0.sequence.fetch_add(1, Ordering::Release);
    }
}
