//! Finds the flow of a datagram: one table per listener and worker.
//!
//! The flows of each [`FlowKind`] are linked in the order in which they were last used, so the oldest is found at once. A busy
//! flow moves in its list once per [`GRAIN`], not once per datagram.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::time::Time;

use crate::proxy::io::cursor::Cursor;

/// The precision of the time at which a flow was last used.
pub(super) const GRAIN: Duration = Duration::from_millis(100);
/// The end of the list.
const NONE: u32 = u32::MAX;

/// Datagrams with equal keys belong to one flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key {
    /// The client's address and port.
    pub(super) client: SocketAddr,
    /// The local address to which the client sent, if the listener has several.
    pub(super) to: Option<SocketAddr>,
}

/// Writes a few whole words, where the derived implementation writes field by field: that is half the cost of
/// a look-up. The hash has a secret key, because clients choose their addresses and ports.
impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        write(self.client, state);
        // Within one listener either all keys have this address or none.
        if let Some(to) = self.to {
            write(to, state);
        }
    }
}

fn write(address: SocketAddr, state: &mut impl Hasher) {
    let port = u64::from(address.port());
    match address.ip() {
        IpAddr::V4(v4) => state.write_u64(u64::from(v4.to_bits()) << 16 | port),
        IpAddr::V6(v6) => {
            let bits = v6.to_bits();
            state.write_u64(bits as u64);
            state.write_u64((bits >> 64) as u64);
            state.write_u64(port);
        }
    }
}

/// What the datagrams of a flow show of its future. That decides whether a new flow may replace it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlowKind {
    /// Its client has got no response, or not all of them.
    Waiting,
    /// It had one or two queries, each with its response.
    Answered,
    /// Any other, such as a call or a tunnel.
    Session,
}

/// The ends of the list of one [`FlowKind`].
#[derive(Clone, Copy, Debug)]
struct List {
    oldest: u32,
    newest: u32,
}

/// A flow's position in its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FlowId(u32);

#[derive(Debug)]
struct Entry<T> {
    key: Key,
    kind: FlowKind,
    seen: Time,
    older: u32,
    newer: u32,
    value: T,
}

/// The table. The caller limits the number of flows.
#[derive(Debug)]
pub(super) struct FlowTable<T> {
    positions: HashMap<Key, u32>,
    entries: Vec<Option<Entry<T>>>,
    free: Vec<u32>,
    /// Indexed by [`FlowKind`].
    lists: [List; 3],
}

impl<T> Default for FlowTable<T> {
    fn default() -> Self {
        let lists = [List { oldest: NONE, newest: NONE }; 3];
        Self { positions: HashMap::new(), entries: Vec::new(), free: Vec::new(), lists }
    }
}

impl<T> FlowTable<T> {
    pub(super) fn find(&self, key: &Key) -> Option<FlowId> {
        self.positions.get(key).copied().map(FlowId)
    }

    /// The value of a flow, with its key.
    pub(super) fn get(&self, id: FlowId) -> Option<(&Key, &T)> {
        self.entry(id.0).map(|entry| (&entry.key, &entry.value))
    }

    /// The value of a flow, which is not marked as used.
    pub(super) fn get_mut(&mut self, id: FlowId) -> Option<&mut T> {
        self.entry_mut(id.0).map(|entry| &mut entry.value)
    }

    /// Returns a flow, and marks it as used now.
    pub(super) fn touch(&mut self, id: FlowId, now: Time) -> Option<(&Key, &mut T)> {
        let entry = self.entry(id.0)?;
        if now.since(entry.seen) >= GRAIN {
            self.unlink(id.0);
            self.link(id.0, now);
        }
        self.entry_mut(id.0).map(|entry| (&entry.key, &mut entry.value))
    }

    /// Sets the kind of a flow that was used just now.
    pub(super) fn set_kind(&mut self, id: FlowId, kind: FlowKind, now: Time) {
        if self.entry(id.0).is_none_or(|entry| entry.kind == kind) {
            return;
        }
        self.unlink(id.0);
        if let Some(entry) = self.entry_mut(id.0) {
            entry.kind = kind;
        }
        self.link(id.0, now);
    }

    /// Adds a waiting flow. `None` if there is one with this key already, or 2^32 - 1 of them.
    pub(super) fn insert(&mut self, key: Key, now: Time, value: T) -> Option<FlowId> {
        if self.positions.contains_key(&key) {
            return None;
        }
        let entry = Some(Entry { key, kind: FlowKind::Waiting, seen: now, older: NONE, newer: NONE, value });
        let at = match self.free.pop() {
            Some(at) => {
                self.entries[at as usize] = entry;
                at
            }
            None => {
                let at = u32::try_from(self.entries.len()).ok().filter(|at| *at != NONE)?;
                self.entries.push(entry);
                at
            }
        };
        self.positions.insert(key, at);
        self.link(at, now);
        Some(FlowId(at))
    }

    /// Removes a flow.
    pub(super) fn remove(&mut self, id: FlowId) -> Option<(Key, T)> {
        self.entry(id.0)?;
        self.unlink(id.0);
        let entry = self.entries[id.0 as usize].take()?;
        self.positions.remove(&entry.key);
        self.free.push(id.0);
        Some((entry.key, entry.value))
    }

    /// The flow that was unused for the longest time, and since when.
    pub(super) fn oldest(&self) -> Option<(FlowId, Time)> {
        let kinds = [FlowKind::Waiting, FlowKind::Answered, FlowKind::Session].into_iter();
        kinds.filter_map(|kind| self.oldest_of(kind)).min_by_key(|(_, seen)| *seen)
    }

    /// The same among the flows of one kind.
    pub(super) fn oldest_of(&self, kind: FlowKind) -> Option<(FlowId, Time)> {
        let at = self.lists[kind as usize].oldest;
        self.entry(at).map(|entry| (FlowId(at), entry.seen))
    }

    /// When the flow was last used, or up to [`GRAIN`] before that.
    pub(super) fn seen(&self, id: FlowId) -> Option<Time> {
        self.entry(id.0).map(|entry| entry.seen)
    }

    /// All flows, each with the time at which it was last used.
    pub(super) fn iter(&self) -> impl Iterator<Item = (FlowId, &Key, Time, &T)> {
        (0..).zip(&self.entries).filter_map(|(at, entry)| {
            entry.as_ref().map(|entry| (FlowId(at), &entry.key, entry.seen, &entry.value))
        })
    }

    /// The flows in the next part of the table.
    pub(super) fn next_part(&mut self, cursor: &mut Cursor) -> impl Iterator<Item = (&Key, &mut T)> {
        let part = cursor.advance(self.entries.len());
        self.entries[part].iter_mut().flatten().map(|entry| (&entry.key, &mut entry.value))
    }

    pub(super) fn for_each(&mut self, mut each: impl FnMut(FlowId, &mut T)) {
        for (at, entry) in (0..).zip(&mut self.entries) {
            if let Some(entry) = entry {
                each(FlowId(at), &mut entry.value);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.positions.len()
    }

    fn entry(&self, at: u32) -> Option<&Entry<T>> {
        self.entries.get(at as usize)?.as_ref()
    }

    fn entry_mut(&mut self, at: u32) -> Option<&mut Entry<T>> {
        self.entries.get_mut(at as usize)?.as_mut()
    }

    /// Links a flow in as the most recently used.
    fn link(&mut self, at: u32, now: Time) {
        let Some(list) = self.entry(at).map(|entry| entry.kind as usize) else { return };
        let older = self.lists[list].newest;
        if let Some(entry) = self.entry_mut(at) {
            (entry.seen, entry.older, entry.newer) = (now, older, NONE);
        }
        match self.entry_mut(older) {
            Some(before) => before.newer = at,
            None => self.lists[list].oldest = at,
        }
        self.lists[list].newest = at;
    }

    fn unlink(&mut self, at: u32) {
        let Some(&Entry { kind, older, newer, .. }) = self.entry(at) else { return };
        match self.entry_mut(older) {
            Some(before) => before.newer = newer,
            None => self.lists[kind as usize].oldest = newer,
        }
        match self.entry_mut(newer) {
            Some(after) => after.older = older,
            None => self.lists[kind as usize].newest = older,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(client: u16) -> Key {
        Key { client: SocketAddr::from(([192, 0, 2, 1], client)), to: None }
    }

    fn at(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_client_that_uses_two_addresses_has_two_flows() {
        let mut table = FlowTable::default();
        let one = Key { to: Some("192.0.2.8:0".parse().unwrap()), ..key(1) };
        let other = Key { to: Some("192.0.2.9:0".parse().unwrap()), ..key(1) };
        let flow = table.insert(one, at(0), "one").unwrap();
        assert_eq!(table.find(&other), None);
        assert!(table.insert(one, at(0), "again").is_none());
        assert_ne!(table.insert(other, at(0), "other"), Some(flow));
        assert_eq!(table.remove(flow), Some((one, "one")));
        assert_eq!((table.find(&one), table.len()), (None, 1));
        assert_eq!(table.remove(flow), None);
    }

    #[test]
    fn activity_refreshes_a_flow() {
        let mut table = FlowTable::default();
        let first = table.insert(key(1), at(0), ()).unwrap();
        let second = table.insert(key(2), at(10), ()).unwrap();
        table.touch(first, at(99));
        assert_eq!(table.oldest(), Some((first, at(0))), "too soon to count");
        table.touch(first, at(100));
        assert_eq!(table.oldest(), Some((second, at(10))));
        table.remove(second);
        assert_eq!(table.oldest(), Some((first, at(100))));
        table.remove(first);
        assert_eq!(table.oldest(), None);
    }

    #[test]
    fn keys_that_are_equal_have_equal_hashes_and_others_do_not() {
        use std::hash::{BuildHasher, RandomState};
        let state = RandomState::new();
        let texts =
            ["192.0.2.1:5", "192.0.2.1:6", "192.0.2.2:5", "[::1]:5", "[1::]:5", "[fe80::1%3]:5", "[::1]:6"];
        let clients: Vec<SocketAddr> = texts.iter().map(|text| text.parse().unwrap()).collect();
        let keys = clients.iter().flat_map(|client| {
            [None, Some(clients[0]), Some(clients[3])].map(|to| Key { client: *client, to })
        });
        let hashes: Vec<u64> = keys.clone().map(|key| state.hash_one(key)).collect();
        assert_eq!(hashes, keys.map(|key| state.hash_one(key)).collect::<Vec<_>>());
        assert_eq!(hashes.iter().collect::<std::collections::BTreeSet<_>>().len(), hashes.len());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Datagram(u16),
        Remove(u16),
        Recycle,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0u16..12).prop_map(Step::Datagram),
            1 => (0u16..12).prop_map(Step::Remove),
            1 => Just(Step::Recycle),
        ]
    }

    proptest! {
        /// Compares with a plain list whose last element is the newest.
        #[test]
        fn flows_are_ordered_by_last_activity(steps in prop::collection::vec(step(), 0..200)) {
            let (mut table, mut model) = (FlowTable::default(), Vec::<u16>::new());
            for (step, now) in steps.into_iter().zip((0..).step_by(100)) {
                match step {
                    Step::Datagram(client) => {
                        match table.find(&key(client)) {
                            Some(flow) => prop_assert_eq!(table.touch(flow, at(now)), Some((&key(client), &mut client.clone()))),
                            None => prop_assert!(table.insert(key(client), at(now), client).is_some()),
                        }
                        let kind = [FlowKind::Waiting, FlowKind::Answered, FlowKind::Session][now as usize / 100 % 3];
                        table.set_kind(table.find(&key(client)).unwrap(), kind, at(now));
                        model.retain(|known| *known != client);
                        model.push(client);
                    }
                    Step::Remove(client) => {
                        let removed = table.find(&key(client)).and_then(|flow| table.remove(flow));
                        prop_assert_eq!(removed.is_some(), model.contains(&client));
                        model.retain(|known| *known != client);
                    }
                    Step::Recycle => {
                        let oldest = table.oldest().and_then(|(flow, _)| table.remove(flow));
                        let expected = (!model.is_empty()).then(|| model.remove(0));
                        prop_assert_eq!(oldest.map(|(_, client)| client), expected);
                    }
                }
                prop_assert_eq!(table.len(), model.len());
                let oldest = table.oldest().and_then(|(flow, _)| table.get(flow)).map(|(_, client)| *client);
                prop_assert_eq!(oldest, model.first().copied());
            }
            prop_assert!(table.entries.len() <= 12, "places are used again");
        }
    }
}
