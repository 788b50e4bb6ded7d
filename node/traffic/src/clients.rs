//! The sticky table, which maps clients to servers. It has a bounded size, and all workers share it without blocking.
//!
//! The table is an array of buckets of 32 entries, each allocated with its first client. Before the table is
//! half full it gets a second, larger array, once; entries of the first one stay there. A sequence number
//! guards each bucket (a seqlock): a reader copies, and starts again if a writer was active; writers take
//! turns. Retries are bounded: after the last one, a reader finds nothing, and a writer's entry is lost and
//! counted. Entries about clients are soft state: losing one is better than delaying traffic. A full bucket
//! evicts its oldest entry.
//!
//! New, changed and refreshed entries of this node are replicated to the others: each is marked in its
//! bucket, and its position goes into a bounded queue. When the queue is full the mark stays, and
//! [`ClientTable::changes`] finds it by sweeping the table: nothing waits, and nothing is lost for good.

mod bucket;
pub mod identity;
mod names;
mod rates;

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

use bucket::{Bucket, Entry, PackedKey, SLOTS};
use names::Names;

pub use names::NameId;
pub use rates::{Rates, Usage};

/// The first capacity of a table that grows. 100,000 clients fill it so little that one bucket overflows by
/// one client, in one table of two hundred. 9 MiB when all buckets are in use.
const INITIAL_CAPACITY: usize = 1 << 18;
/// Maximum number of clients in a grown table: as many as the nodes replicate.
pub const CLIENTS_MAX: usize = cygnet_base::limits::CLIENTS_MAX;
/// The capacity of the second array. [`CLIENTS_MAX`] clients fill half of it: of a million, one or two are evicted by
/// chance. 70 MiB when all buckets are in use.
const GROWN_CAPACITY: usize = 2 * CLIENTS_MAX;
/// Changes that can be queued for the other nodes before the table is swept for them: 64 KiB.
const CHANGES_QUEUED: usize = 1 << 12;
/// The buckets that one call of [`ClientTable::changes`] sweeps, so that it does not delay its caller.
const SWEEP_BUCKETS: usize = 1024;

/// One client of a service, as the other nodes and the operator see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientEntry {
    pub service: Arc<str>,
    pub client: IpAddr,
    /// The server to which the client is bound.
    pub server: Arc<str>,
    /// When the client was last seen, in Unix time. An entry is refreshed only now and then, so the client
    /// may have been active up to `sticky / 16` later.
    pub seen: u32,
}

/// The entry of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remembered {
    /// The server to which the client is bound.
    pub server: NameId,
    /// When the client was last seen, in Unix time.
    pub seen: u32,
}

impl Remembered {
    /// Whether the client was seen within `keep` seconds before `now`.
    #[must_use]
    pub fn is_fresh(&self, now: u32, keep: u32) -> bool {
        now.saturating_sub(self.seen) <= keep
    }
}

/// The table of sticky clients, as described in the module documentation.
pub struct ClientTable {
    buckets: Buckets,
    /// The second array; its buckets are numbered after those of the first.
    more: OnceLock<Buckets>,
    /// The number of entries at which the second array is allocated, and its capacity.
    grows: Option<(u64, usize)>,
    hasher: RandomState,
    names: Names,
    queue: SyncSender<(u32, u8)>,
    /// Whether some change did not fit into the queue.
    overflowed: AtomicBool,
    /// Has a permit while a change waits. Only the first change after a pause finds a task to wake.
    changed: Notify,
    drain: Mutex<Drain>,
    entries: AtomicU64,
    evicted: AtomicU64,
    contended: AtomicU64,
}

type Buckets = Box<[OnceLock<Box<Bucket>>]>;

/// Allocates buckets for `capacity` entries, rounded up to a power of two.
fn allocate_buckets(capacity: usize) -> Buckets {
    (0..capacity.div_ceil(SLOTS).max(1).next_power_of_two()).map(|_| OnceLock::new()).collect()
}

struct Drain {
    queue: Receiver<(u32, u8)>,
    /// The bucket at which the sweep continues.
    sweep: Option<usize>,
}

impl std::fmt::Debug for ClientTable {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ClientTable").field("entries", &self.len()).finish_non_exhaustive()
    }
}

impl Default for ClientTable {
    /// A table that grows to [`CLIENTS_MAX`].
    fn default() -> Self {
        Self::growing(INITIAL_CAPACITY, GROWN_CAPACITY)
    }
}

impl ClientTable {
    /// A table for at least `capacity` entries (rounded up to a power of two, at least 32).
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self::with_queue(capacity, CHANGES_QUEUED)
    }

    fn growing(capacity: usize, later: usize) -> Self {
        // Above this, some buckets would overflow.
        Self { grows: Some((capacity as u64 * 3 / 8, later)), ..Self::new(capacity) }
    }

    fn with_queue(capacity: usize, queue: usize) -> Self {
        let (sender, receiver) = sync_channel(queue);
        Self {
            buckets: allocate_buckets(capacity),
            more: OnceLock::new(),
            grows: None,
            hasher: RandomState::new(),
            names: Names::default(),
            queue: sender,
            overflowed: AtomicBool::new(false),
            changed: Notify::new(),
            drain: Mutex::new(Drain { queue: receiver, sweep: None }),
            entries: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
            contended: AtomicU64::new(0),
        }
    }

    /// The number that stands for the name of a service or a server in this table, for as long as the table
    /// lives.
    #[must_use]
    pub fn name(&self, name: &str) -> NameId {
        self.names.id(name)
    }

    /// The server of a client, however long ago it was seen.
    #[must_use]
    pub fn lookup(&self, service: NameId, client: IpAddr) -> Option<Remembered> {
        let packed = PackedKey::new(service, client);
        let hash = self.hash(packed);
        let entry = self.candidate_buckets(hash).find_map(|home| self.find(home, hash, packed))?;
        Some(Remembered { server: entry.server(), seen: entry.seen })
    }

    fn find(&self, home: usize, hash: u64, packed: PackedKey) -> Option<Entry> {
        let found = self.bucket(home)?.read(|view| view.find(hash, packed).map(|slot| view.entry(slot)));
        if found.is_none() {
            self.contended.fetch_add(1, Ordering::Relaxed);
        }
        found.flatten()
    }

    /// Binds a new client to `server`, unless another connection of the same client on another worker has
    /// just bound it, within `keep` seconds before `now`. Returns the server that the client is bound to.
    #[must_use]
    pub fn claim(&self, service: NameId, client: IpAddr, server: NameId, now: u32, keep: u32) -> NameId {
        let written = self.write(service, client, |known| match known {
            Some(known) if (Remembered { server: known.server(), seen: known.seen }).is_fresh(now, keep) => {
                None
            }
            Some(known) => Some((server, now.max(known.seen.saturating_add(1)))),
            None => Some((server, now)),
        });
        written.map_or(server, |entry| entry.server())
    }

    /// Records that `server` serves the client now. Writes only if that is new, or if the entry is older than
    /// `refresh` seconds. A change of the server always gets a later time than the entry it replaces, by a
    /// second if need be, so that it wins on every node, whatever the clocks say.
    pub fn remember(&self, service: NameId, client: IpAddr, server: NameId, now: u32, refresh: u32) {
        if let Some(known) = self.lookup(service, client)
            && known.server == server
            && now.saturating_sub(known.seen) < refresh
        {
            return;
        }
        self.write(service, client, |known| match known {
            Some(known) if known.server() != server => Some((server, now.max(known.seen.saturating_add(1)))),
            Some(known) => (now > known.seen).then_some((server, now)),
            None => Some((server, now)),
        });
    }

    /// Like [`ClientTable::remember`], for a client whose connection to `server` continues or has just ended.
    /// If the client has moved to another server since, it stays there.
    pub fn refresh(&self, service: NameId, client: IpAddr, server: NameId, now: u32, refresh: u32) {
        if self.lookup(service, client).is_none_or(|known| known.server == server) {
            self.remember(service, client, server, now, refresh);
        }
    }

    /// Applies entries from the log. One that is older than the local entry changes nothing. Entries with
    /// names beyond the limit on names are skipped.
    pub fn insert_remote<'a>(&self, facts: impl IntoIterator<Item = (&'a str, IpAddr, &'a str, u32)>) {
        for (service, client, server, seen) in facts {
            let (service, server) = (self.names.id(service), self.names.id(server));
            if service.is_none() || server.is_none() {
                continue;
            }
            let packed = PackedKey::new(service, client);
            let (home, hash) = self.home_bucket(packed);
            let Some(bucket) = self.bucket_or_allocate(home) else { continue };
            // This node's own entries also return from the log, and change nothing.
            let fact = |known: Option<Entry>| {
                let is_news =
                    |known: Entry| (known.seen, known.server()) != (seen, server) && known.seen <= seen;
                known.is_none_or(is_news).then_some((server.number(), seen))
            };
            // This is not the data path, so it may wait, within bounds.
            let done = (0..REMOTE_ATTEMPTS).any(|_| {
                let written = bucket.write(hash, packed, fact);
                if written.is_none() {
                    std::thread::yield_now();
                }
                written.inspect(|written| self.count(written)).is_some()
            });
            if !done {
                self.contended.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Removes the entries that `is_expired` selects by their service and the time they were last seen.
    pub fn expire(&self, is_expired: impl Fn(&str, u32) -> bool) {
        let is_expired = |entry: &Entry| {
            self.names.name(entry.packed.service()).is_some_and(|service| is_expired(&service, entry.seen))
        };
        for bucket in (0..self.bucket_count()).filter_map(|position| self.bucket(position)) {
            self.entries.fetch_sub(bucket.remove(is_expired), Ordering::Relaxed);
        }
    }

    /// Calls `each` with every entry, in no order. Entries that change meanwhile may be skipped.
    pub fn for_each(&self, mut each: impl FnMut(ClientEntry)) {
        for bucket in (0..self.bucket_count()).filter_map(|position| self.bucket(position)) {
            let entries = bucket.read(|view| view.entries()).unwrap_or_default();
            entries.iter().flatten().filter_map(|entry| self.entry(entry)).for_each(&mut each);
        }
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.entries.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many entries were evicted because their bucket was full.
    #[must_use]
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }

    /// How many look-ups and changes were given up because the bucket was busy.
    #[must_use]
    pub fn contended(&self) -> u64 {
        self.contended.load(Ordering::Relaxed)
    }

    /// Takes up to about `most` entries that this node has created, changed or refreshed and not yet replicated. An
    /// entry that changed several times is returned once.
    #[must_use]
    pub fn changes(&self, most: usize) -> Vec<ClientEntry> {
        let mut drain = self.drain.lock();
        let mut changes = Vec::new();
        while changes.len() < most
            && let Ok((bucket, slot)) = drain.queue.try_recv()
        {
            self.take_change(bucket as usize, usize::from(slot), &mut changes);
        }
        if drain.sweep.is_none() && self.overflowed.swap(false, Ordering::AcqRel) {
            drain.sweep = Some(0);
        }
        if let Some(start) = drain.sweep {
            let mut position = start;
            let end = self.bucket_count().min(start + SWEEP_BUCKETS);
            while position < end && changes.len() < most {
                for slot in self.bucket(position).into_iter().flat_map(Bucket::marked) {
                    self.take_change(position, slot, &mut changes);
                }
                position += 1;
            }
            drain.sweep = (position < self.bucket_count()).then_some(position);
        }
        if changes.len() >= most || drain.sweep.is_some() || self.overflowed.load(Ordering::Acquire) {
            self.changed.notify_one();
        }
        changes
    }

    /// Completes when [`Self::changes`] may have entries. For one task only.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    fn take_change(&self, position: usize, slot: usize, changes: &mut Vec<ClientEntry>) {
        let Some(bucket) = self.bucket(position) else { return };
        // Unmark first, so that a change during the copy marks the slot again.
        if !bucket.unmark(slot) {
            return;
        }
        match bucket.read(|view| view.entry(slot)) {
            Some(entry) => changes.extend(self.entry(&entry)),
            None => {
                bucket.mark(slot);
                self.overflowed.store(true, Ordering::Release);
            }
        }
    }

    fn write(
        &self,
        service: NameId,
        client: IpAddr,
        decide: impl Fn(Option<Entry>) -> Option<(NameId, u32)>,
    ) -> Option<Entry> {
        let packed = PackedKey::new(service, client);
        let (home, hash) = self.home_bucket(packed);
        let bucket = self.bucket_or_allocate(home)?;
        let decide = |known| decide(known).map(|(server, seen)| (server.number(), seen));
        let Some(written) = bucket.write(hash, packed, decide) else {
            self.contended.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        self.count(&written);
        if written.changed && bucket.mark(written.slot) {
            self.queue_change(home, written.slot);
        }
        Some(written.entry)
    }

    fn queue_change(&self, home: usize, slot: usize) {
        let location = (u32::try_from(home), u8::try_from(slot));
        let (Ok(bucket), Ok(slot)) = location else { return };
        if self.queue.try_send((bucket, slot)).is_err() {
            self.overflowed.store(true, Ordering::Release);
        }
        self.changed.notify_one();
    }

    fn count(&self, written: &bucket::Written) {
        if written.evicted {
            self.evicted.fetch_add(1, Ordering::Relaxed);
        } else if written.added {
            let before = self.entries.fetch_add(1, Ordering::Relaxed);
            // One thread allocates the second array. The others need not wait, because the first array is not full yet.
            if let Some((_, later)) = self.grows.filter(|(when, _)| *when == before) {
                let _ = self.more.set(allocate_buckets(later));
            }
        }
    }

    /// The buckets in which a client's entry can be, by its hash, the most likely first.
    fn candidate_buckets(&self, hash: u64) -> impl Iterator<Item = usize> {
        let within = |buckets: &Buckets| hash as usize & (buckets.len() - 1);
        let later = self.more.get().map(|more| self.buckets.len() + within(more));
        later.into_iter().chain([within(&self.buckets)])
    }

    /// The bucket of a client's entry, present or new, and the client's hash.
    fn home_bucket(&self, packed: PackedKey) -> (usize, u64) {
        let hash = self.hash(packed);
        let mut homes = self.candidate_buckets(hash);
        let newest = homes.next().unwrap_or_default();
        let is_there = |home: &usize| {
            self.bucket(*home)
                .and_then(|bucket| bucket.read(|view| view.find(hash, packed)))
                .flatten()
                .is_some()
        };
        (homes.find(is_there).unwrap_or(newest), hash)
    }

    fn bucket_index_of(&self, position: usize) -> Option<&OnceLock<Box<Bucket>>> {
        match position.checked_sub(self.buckets.len()) {
            None => self.buckets.get(position),
            Some(position) => self.more.get()?.get(position),
        }
    }

    fn bucket(&self, position: usize) -> Option<&Bucket> {
        self.bucket_index_of(position)?.get().map(|bucket| &**bucket)
    }

    fn bucket_or_allocate(&self, position: usize) -> Option<&Bucket> {
        self.bucket_index_of(position).map(|location| &**location.get_or_init(Box::default))
    }

    fn bucket_count(&self) -> usize {
        self.buckets.len() + self.more.get().map_or(0, |more| more.len())
    }

    /// The low bits choose the bucket, the high ones are the tag in it.
    fn hash(&self, packed: PackedKey) -> u64 {
        self.hasher.hash_one(packed)
    }

    fn entry(&self, entry: &Entry) -> Option<ClientEntry> {
        Some(ClientEntry {
            service: self.names.name(entry.packed.service())?,
            client: entry.packed.client(),
            server: self.names.name(entry.server())?,
            seen: entry.seen,
        })
    }
}

impl Entry {
    fn server(&self) -> NameId {
        NameId::from_number(self.value)
    }
}

/// How often a write of a replicated entry is retried, with a yield in between.
const REMOTE_ATTEMPTS: usize = 64;

impl PackedKey {
    fn new(service: NameId, client: IpAddr) -> Self {
        Self { service: service.number(), ..Self::of(client) }
    }

    /// The key of a client without a service.
    fn of(client: IpAddr) -> Self {
        let bits = match client {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().to_bits(),
            IpAddr::V6(v6) => v6.to_bits(),
        };
        Self { service: 0, high: (bits >> 64) as u64, low: bits as u64 }
    }

    fn service(self) -> NameId {
        NameId::from_number(self.service)
    }

    fn client(self) -> IpAddr {
        Ipv6Addr::from_bits(u128::from(self.high) << 64 | u128::from(self.low)).to_canonical()
    }
}

#[cfg(test)]
mod tests;
