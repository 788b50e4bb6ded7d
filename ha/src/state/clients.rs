//! Sticky clients: which server a client of a service was last sent to.

use std::collections::{BTreeMap, HashSet};
use std::hash::RandomState;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::limits::CLIENTS_MAX;
use lru::LruCache;
use prost::Message;

/// How many clients are remembered over all services in a new cluster. At some 130 bytes in memory and 16 to 30 in a snapshot:
/// 32 MiB and 4 to 8 MiB.
const CLIENTS_INITIAL_LIMIT: usize = 262_144;

/// The name table is cleaned when it has grown beyond this and beyond twice what the last cleaning left.
const NAMES_CLEANUP_THRESHOLD: usize = 1024;

/// A client of a service was sent to a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClientRecord {
    /// Name of the service.
    pub service: Arc<str>,
    /// Address of the client, without port.
    pub client: IpAddr,
    /// Name of the server.
    pub server: Arc<str>,
    /// Last seen, seconds since 1970, by the clock of the node that saw it.
    pub seen: u32,
}

/// Which clients have expired. The proposer brings the times, because the state has no clock.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ClientExpiry {
    /// By service: clients that were last seen before this time have expired, seconds since 1970.
    #[prost(btree_map = "string, fixed32", tag = "1")]
    pub services: BTreeMap<String, u32>,
    /// The same for all other services.
    #[prost(fixed32, tag = "2")]
    pub others: u32,
}

impl ClientExpiry {
    /// Whether a client of `service` that was last seen at `seen` has expired.
    #[must_use]
    pub fn covers(&self, service: &str, seen: u32) -> bool {
        seen < *self.services.get(service).unwrap_or(&self.others)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Key {
    service: Arc<str>,
    client: IpAddr,
}

#[derive(Clone, Debug)]
struct Slot {
    server: Arc<str>,
    seen: u32,
}

/// The bounded table. When it is full, the client that was written longest ago, by the order of the log, goes.
#[derive(Clone, Debug)]
pub struct Clients {
    limit: usize,
    /// In the order of the log.
    slots: LruCache<Key, Slot, RandomState>,
    names: HashSet<Arc<str>>,
    names_clean_at: usize,
}

impl Default for Clients {
    fn default() -> Self {
        Self::with_limit(CLIENTS_INITIAL_LIMIT)
    }
}

impl PartialEq for Clients {
    /// Compares the records and their order, not how they are stored.
    fn eq(&self, other: &Self) -> bool {
        self.limit == other.limit && self.slots.len() == other.slots.len() && self.iter().eq(other.iter())
    }
}

impl Clients {
    /// An empty table of another size. All nodes must use the same.
    #[must_use]
    pub fn with_limit(limit: usize) -> Self {
        Self {
            limit: limit.max(1),
            // The table grows on demand; this module enforces the limit.
            slots: LruCache::unbounded_with_hasher(RandomState::new()),
            names: HashSet::new(),
            names_clean_at: NAMES_CLEANUP_THRESHOLD,
        }
    }

    /// How many clients are remembered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether no client is remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The maximum number of clients.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Whether the limit should be raised.
    #[must_use]
    pub fn is_crowded(&self) -> bool {
        self.limit < CLIENTS_MAX && self.slots.len() > self.limit / 2
    }

    /// Raises the limit; a lower value has no effect.
    pub(super) fn raise_limit(&mut self, limit: u64) {
        self.limit = usize::try_from(limit).unwrap_or(usize::MAX).min(CLIENTS_MAX).max(self.limit);
    }

    /// The server of a client.
    #[must_use]
    pub fn get(&self, service: &str, client: IpAddr) -> Option<ClientRecord> {
        let key = Key { service: Arc::from(service), client };
        self.slots.peek(&key).map(|slot| client_record(&key, slot))
    }

    /// All records, the least recently written first.
    pub fn iter(&self) -> impl Iterator<Item = ClientRecord> + '_ {
        self.slots.iter().rev().map(|(key, slot)| client_record(key, slot))
    }

    /// Stores a record unless a newer one is known. True if it was stored. Names should come from
    /// [`Clients::intern`], or each client would hold its own copy.
    pub(super) fn put(&mut self, record: &ClientRecord) -> bool {
        let key = Key { service: Arc::clone(&record.service), client: record.client };
        if self.slots.peek(&key).is_some_and(|known| known.seen > record.seen) {
            return false;
        }
        self.slots.put(key, Slot { server: Arc::clone(&record.server), seen: record.seen });
        while self.slots.len() > self.limit {
            self.slots.pop_lru();
        }
        true
    }

    /// Removes the expired clients.
    pub(super) fn expire(&mut self, expiry: &ClientExpiry) {
        let expired = self.slots.iter().filter(|(key, slot)| expiry.covers(&key.service, slot.seen));
        for key in expired.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.slots.pop(&key);
        }
    }

    /// Returns the shared copy of a name.
    pub(super) fn intern(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.names.get(name) {
            return Arc::clone(known);
        }
        if self.names.len() >= self.names_clean_at {
            // Frees the names that only this table refers to.
            self.names.retain(|name| Arc::strong_count(name) > 1);
            self.names_clean_at = NAMES_CLEANUP_THRESHOLD.max(2 * self.names.len());
        }
        let name: Arc<str> = Arc::from(name);
        self.names.insert(Arc::clone(&name));
        name
    }
}

fn client_record(key: &Key, slot: &Slot) -> ClientRecord {
    ClientRecord {
        service: Arc::clone(&key.service),
        client: key.client,
        server: Arc::clone(&slot.server),
        seen: slot.seen,
    }
}
