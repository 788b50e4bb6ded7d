//! A hash table of connections. Each bucket has a digest, by which two nodes compare their lists.

use super::endpoints::{CLIENT, Endpoints, Key, Route, halves, mix};

/// A full table has 64 connections per bucket, which is what one difference costs to repair.
pub(super) const BUCKETS: usize = 4096;

/// The seed is secret, so clients cannot overfill a bucket on purpose. 64 are usual; 130 never happen by chance.
pub(super) const BUCKET_MAX: usize = 256;

/// A connection in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) key: Key,
    pub(super) route: Route,
    /// The kernel has reported this connection since the current dump began.
    pub(super) seen: bool,
}

#[derive(Clone, Debug, Default)]
struct Bucket {
    /// Sorted by key.
    items: Vec<Item>,
    digest: u64,
}

/// The result of inserting a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The connection was present already.
    None,
    /// The connection is now in this bucket.
    Done(usize),
    /// The table or the bucket is full.
    Refused,
}

/// A list of connections.
#[derive(Debug)]
pub(super) struct Table {
    seed: u64,
    buckets: Vec<Bucket>,
    len: usize,
}

impl Table {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, buckets: vec![Bucket::default(); BUCKETS], len: 0 }
    }

    pub(super) fn seed(&self) -> u64 {
        self.seed
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn hash(&self, endpoints: &Endpoints, key: &Key) -> u64 {
        let (high, low) = halves(key.client);
        let client = mix(self.seed ^ low, high ^ u64::from(key.port));
        mix(client, self.seed ^ endpoints.hash(key.service))
    }

    /// A connection's share of its bucket's digest.
    fn digest(endpoints: &Endpoints, hash: u64, route: &Route) -> u64 {
        let source = if route.source == CLIENT { 1 } else { endpoints.hash(route.source) };
        mix(hash ^ endpoints.hash(route.server), source ^ u64::from(route.source_port))
    }

    pub(super) fn get(&self, endpoints: &Endpoints, key: &Key) -> Option<Route> {
        let items = &self.buckets[bucket_of(self.hash(endpoints, key))].items;
        items.binary_search_by(|item| item.key.cmp(key)).ok().map(|at| items[at].route)
    }

    /// Inserts a connection, or replaces the one with the same key. A new key is refused unless `room` is true.
    pub(super) fn set(&mut self, endpoints: &Endpoints, key: Key, route: Route, room: bool) -> Change {
        let hash = self.hash(endpoints, &key);
        let number = bucket_of(hash);
        let new = Self::digest(endpoints, hash, &route);
        let bucket = &mut self.buckets[number];
        match bucket.items.binary_search_by(|item| item.key.cmp(&key)) {
            Ok(at) => {
                let item = &mut bucket.items[at];
                item.seen = true;
                if item.route == route {
                    return Change::None;
                }
                bucket.digest ^= Self::digest(endpoints, hash, &item.route) ^ new;
                item.route = route;
            }
            Err(_) if !room || bucket.items.len() >= BUCKET_MAX => return Change::Refused,
            Err(at) => {
                bucket.items.insert(at, Item { key, route, seen: true });
                bucket.digest ^= new;
                self.len += 1;
            }
        }
        Change::Done(number)
    }

    /// Removes a connection. Returns its route and its bucket.
    pub(super) fn unset(&mut self, endpoints: &Endpoints, key: &Key) -> Option<(Route, usize)> {
        let hash = self.hash(endpoints, key);
        let number = bucket_of(hash);
        let bucket = &mut self.buckets[number];
        let at = bucket.items.binary_search_by(|item| item.key.cmp(key)).ok()?;
        let route = bucket.items.remove(at).route;
        bucket.digest ^= Self::digest(endpoints, hash, &route);
        debug_assert!(!bucket.items.is_empty() || bucket.digest == 0, "an empty bucket has no digest");
        if bucket.items.len() * 4 < bucket.items.capacity() {
            bucket.items.shrink_to(bucket.items.len() * 2);
        }
        self.len -= 1;
        Some((route, number))
    }

    /// Marks a connection as reported by the kernel. False if it is not in the table.
    pub(super) fn mark(&mut self, endpoints: &Endpoints, key: &Key) -> bool {
        let number = bucket_of(self.hash(endpoints, key));
        let items = &mut self.buckets[number].items;
        let Ok(at) = items.binary_search_by(|item| item.key.cmp(key)) else { return false };
        items[at].seen = true;
        true
    }

    /// Clears all marks.
    pub(super) fn unmark(&mut self) {
        self.buckets.iter_mut().flat_map(|bucket| &mut bucket.items).for_each(|item| item.seen = false);
    }

    pub(super) fn items(&self, bucket: usize) -> &[Item] {
        &self.buckets[bucket].items
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Item> {
        self.buckets.iter().flat_map(|bucket| &bucket.items)
    }

    /// The digest of a bucket as it is sent.
    pub(super) fn short_digest(&self, bucket: usize) -> u32 {
        (self.buckets[bucket].digest >> 32) as u32
    }

    /// Rehashes the table with another seed.
    pub(super) fn reseed(&mut self, endpoints: &Endpoints, seed: u64) {
        let old = std::mem::replace(self, Self::new(seed));
        for item in old.iter() {
            self.set(endpoints, item.key, item.route, true);
        }
    }
}

fn bucket_of(hash: u64) -> usize {
    hash as usize % BUCKETS
}

/// One bit for each bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Buckets([u64; BUCKETS / 64]);

impl Default for Buckets {
    fn default() -> Self {
        Self([0; BUCKETS / 64])
    }
}

impl Buckets {
    pub(super) const BYTES: usize = BUCKETS / 8;

    pub(super) fn set(&mut self, bucket: usize, on: bool) {
        let bit = 1 << (bucket % 64);
        let word = &mut self.0[bucket / 64 % (BUCKETS / 64)];
        *word = if on { *word | bit } else { *word & !bit };
    }

    pub(super) fn any(&self) -> bool {
        self.0.iter().any(|word| *word != 0)
    }

    pub(super) fn first(&self) -> Option<usize> {
        let at = self.0.iter().position(|word| *word != 0)?;
        Some(at * 64 + self.0[at].trailing_zeros() as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = usize> {
        let bits = |(at, word): (usize, &u64)| {
            let word = *word;
            (0..64).filter(move |bit| word >> bit & 1 == 1).map(move |bit| at * 64 + bit)
        };
        self.0.iter().enumerate().flat_map(bits)
    }

    pub(super) fn bytes(&self) -> impl Iterator<Item = u8> {
        self.0.iter().flat_map(|word| word.to_le_bytes())
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let mut words = [0; BUCKETS / 64];
        if bytes.len() != Self::BYTES {
            return None;
        }
        for (word, bytes) in words.iter_mut().zip(bytes.chunks_exact(8)) {
            *word = u64::from_le_bytes(bytes.try_into().ok()?);
        }
        Some(Self(words))
    }
}
