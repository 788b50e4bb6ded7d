//! The last failures of each client, for `cygnet why`.
//!
//! Each worker has its own `Store`, and only a failure touches it. Repeats of one cause share an entry, which has the
//! latest request. A client or network that has used its share replaces its own oldest entry, and so displaces no other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cygnet_base::time::{Time, milliseconds};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The most entries that a query returns.
pub const LISTED_MAX: usize = 200;

/// The entries that the addresses with a common prefix may have together.
struct Share {
    v4_prefix: u8,
    v6_prefix: u8,
    entries: usize,
}

/// A host can choose among the addresses of a /64, and a subscriber often among those of a /48.
const CLIENT: Share = Share { v4_prefix: 32, v6_prefix: 64, entries: 32 };
const NETWORK: Share = Share { v4_prefix: 24, v6_prefix: 48, entries: 128 };

/// A failure of a client, with its repeats. A text is empty if it does not apply. Fields are only ever added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failure {
    /// `None` for a client of a Unix socket.
    pub client: Option<IpAddr>,
    pub count: u64,
    /// The time since the last repeat, and since the first.
    pub age_ms: u64,
    pub first_age_ms: u64,
    /// The site or service that the client has addressed.
    pub service: String,
    /// Instead of `service`, the address that several sites share, if the client has named none of them.
    pub listen: String,
    /// The service that a rule has led to.
    pub upstream_service: String,
    pub server: String,
    /// The number of the rule that has matched, and of the policy that has refused, from 1.
    pub rule: Option<usize>,
    pub policy: Option<usize>,
    pub protocol: String,
    /// The status that the client has got.
    pub status: Option<u16>,
    /// The name of the outcome.
    pub cause: String,
    pub reason: String,
    /// These three are of the last repeat. The path has no query.
    pub method: String,
    pub host: String,
    pub path: String,
}

impl Failure {
    /// What the repeats of a failure have in common.
    fn identity(&self) -> impl Ord {
        let place = (&self.service, &self.listen, &self.upstream_service, &self.server);
        (self.client, self.status, self.rule, self.policy, &self.cause, &self.reason, &self.protocol, place)
    }

    /// Cuts the path after its first segment. The rest may be a secret, as in a link that resets a password.
    pub fn hide_path(&mut self) {
        let bytes = self.path.as_bytes();
        let is_separator = |at: &usize| {
            matches!(
                bytes[*at..],
                [b'/' | b'\\', ..] | [b'%', b'2', b'f' | b'F', ..] | [b'%', b'5', b'c' | b'C', ..]
            )
        };
        if let Some(end) = (1..bytes.len()).find(is_separator).filter(|end| end + 1 < bytes.len()) {
            self.path.truncate(end);
            self.path.push_str("/…");
        }
    }
}

/// Selects the failures that match all fields that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureFilter {
    pub client: Option<IpNet>,
    pub service: Option<String>,
    /// The shared addresses whose failures count for `service`.
    pub listen: Vec<String>,
}

impl FailureFilter {
    fn has(&self, failure: &Failure) -> bool {
        let has_client = |network: IpNet| failure.client.is_some_and(|client| network.contains(&client));
        let has_service = |name: &String| {
            [&failure.service, &failure.upstream_service].contains(&name)
                || self.listen.contains(&failure.listen)
        };
        self.client.is_none_or(has_client) && self.service.as_ref().is_none_or(has_service)
    }
}

/// Joins the repeats that several workers or processes have seen, and sorts the newest first.
#[must_use]
pub fn merge(mut failures: Vec<Failure>) -> Vec<Failure> {
    failures.sort_by(|a, b| a.identity().cmp(&b.identity()).then(a.age_ms.cmp(&b.age_ms)));
    failures.dedup_by(|older, newest| {
        let is_repeat = older.identity() == newest.identity();
        if is_repeat {
            newest.count += older.count;
            newest.first_age_ms = newest.first_age_ms.max(older.first_age_ms);
        }
        is_repeat
    });
    failures.sort_by_key(|failure| failure.age_ms);
    failures
}

/// The client of an entry, and its serial number.
type Key = (Option<IpAddr>, u64);

#[derive(Debug)]
struct Entry {
    failure: Failure,
    first: Time,
    last: Time,
}

#[derive(Debug)]
pub(crate) struct Store {
    capacity: usize,
    entries: BTreeMap<Key, Entry>,
    /// The keys, by the time of their last repeat.
    by_age: BTreeSet<(Time, Key)>,
    next_serial: u64,
}

impl Store {
    pub(crate) fn new(capacity: usize) -> Self {
        assert!(capacity > NETWORK.entries, "one network must not fill the store");
        Self { capacity, entries: BTreeMap::new(), by_age: BTreeSet::new(), next_serial: 0 }
    }

    /// Adds one occurrence of `failure`, whose count and ages do not matter.
    pub(crate) fn record(&mut self, failure: &Failure, now: Time) {
        let client = failure.client;
        let mut own = self.entries.range_mut((client, 0)..=(client, u64::MAX));
        if let Some((key, entry)) = own.find(|(_, entry)| entry.failure.identity() == failure.identity()) {
            self.by_age.remove(&(entry.last, *key));
            self.by_age.insert((now, *key));
            entry.last = now;
            entry.failure.count += 1;
            entry.failure.method.clone_from(&failure.method);
            entry.failure.host.clone_from(&failure.host);
            entry.failure.path.clone_from(&failure.path);
            return;
        }
        let displaced = self
            .oldest_of_full_share(client, &CLIENT)
            .or_else(|| self.oldest_of_full_share(client, &NETWORK))
            .or_else(|| self.by_age.first().copied().filter(|_| self.entries.len() >= self.capacity));
        if let Some((last, key)) = displaced {
            self.by_age.remove(&(last, key));
            self.entries.remove(&key);
        }
        let key = (client, self.next_serial);
        self.next_serial += 1;
        self.entries
            .insert(key, Entry { failure: Failure { count: 1, ..failure.clone() }, first: now, last: now });
        self.by_age.insert((now, key));
        debug_assert!(self.entries.len() == self.by_age.len() && self.entries.len() <= self.capacity);
    }

    fn oldest_of_full_share(&self, client: Option<IpAddr>, share: &Share) -> Option<(Time, Key)> {
        let network = client.map(|client| {
            IpNet::new_assert(client, if client.is_ipv4() { share.v4_prefix } else { share.v6_prefix })
        });
        let first = (network.map(|network| network.network()), 0);
        let last = (network.map(|network| network.broadcast()), u64::MAX);
        let entries = self.entries.range(first..=last);
        if entries.clone().count() < share.entries {
            return None;
        }
        entries.map(|(key, entry)| (entry.last, *key)).min()
    }

    /// The newest matching failures: one more than [`LISTED_MAX`], so that the caller can tell whether there are more.
    pub(crate) fn list(&self, filter: &FailureFilter, now: Time) -> Vec<Failure> {
        let mut matching: Vec<&Entry> = self.entries.values().filter(|it| filter.has(&it.failure)).collect();
        matching.sort_by_key(|entry| Reverse(entry.last));
        let with_ages = |entry: &Entry| Failure {
            age_ms: milliseconds(now.since(entry.last)),
            first_age_ms: milliseconds(now.since(entry.first)),
            ..entry.failure.clone()
        };
        matching.into_iter().take(LISTED_MAX + 1).map(with_ages).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};
    use std::time::Duration;

    use super::*;

    const CAPACITY: usize = 256;

    fn failure(client: impl Into<IpAddr>, reason: impl ToString) -> Failure {
        Failure { client: Some(client.into()), reason: reason.to_string(), ..Failure::default() }
    }

    fn at(ms: u32) -> Time {
        Time::ZERO + Duration::from_millis(ms.into())
    }

    fn of(store: &Store, network: &str) -> Vec<Failure> {
        store.list(
            &FailureFilter { client: Some(network.parse().unwrap()), ..FailureFilter::default() },
            at(9000),
        )
    }

    #[test]
    fn repeats_share_an_entry_with_the_latest_request() {
        let mut store = Store::new(CAPACITY);
        store.record(&failure([192, 0, 2, 1], "rare"), at(0));
        for number in 1..=1000 {
            store.record(
                &Failure { path: format!("/{number}"), ..failure([192, 0, 2, 1], "common") },
                at(number),
            );
        }
        let [common, rare] = &of(&store, "192.0.2.1/32")[..] else { unreachable!("two causes") };
        assert_eq!(
            (common.count, common.age_ms, common.first_age_ms, &*common.path),
            (1000, 8000, 8999, "/1000")
        );
        assert_eq!((rare.count, &*rare.reason), (1, "rare"));
    }

    #[test]
    fn a_noisy_client_or_network_displaces_only_its_own_entries() {
        let v6 = |bits: u128| Ipv6Addr::from_bits(0x2001_0db8_0001 << 80 | bits);
        let mut store = Store::new(4 * CAPACITY);
        store.record(&failure([192, 0, 2, 2], "neighbour"), at(0));
        for number in 0..5000_u32 {
            store.record(&failure([192, 0, 2, 1], number), at(number));
            store.record(&failure([198, 51, 100, number as u8], number), at(number));
            store.record(&failure(v6(number.into()), "each address of a /64"), at(number));
        }
        assert_eq!(of(&store, "2001:db8:1::/64").len(), CLIENT.entries);
        for number in 0..5000_u32 {
            store.record(&failure(v6(u128::from(number) << 64), "each /64 of a /48"), at(5000));
        }
        assert_eq!(of(&store, "192.0.2.2/32").len(), 1);
        assert_eq!(of(&store, "192.0.2.1/32").len(), CLIENT.entries);
        assert_eq!(of(&store, "192.0.2.1/32")[0].reason, "4999");
        assert_eq!(of(&store, "198.51.100.0/24").len(), NETWORK.entries);
        assert_eq!(of(&store, "2001:db8:1::/48").len(), NETWORK.entries);
    }

    #[test]
    fn a_full_store_forgets_the_failure_that_was_not_repeated_for_longest() {
        let mut store = Store::new(CAPACITY);
        for number in 0..1000 {
            store.record(&failure([192, 0, 2, 1], "goes on"), at(number));
            store.record(&failure(Ipv4Addr::from_bits(10 << 24 | number << 8), "once"), at(number));
        }
        assert_eq!(store.entries.len(), CAPACITY);
        assert_eq!(of(&store, "192.0.2.1/32")[0].count, 1000);
        assert_eq!(of(&store, "10.0.0.0/16"), []);
        assert_eq!(of(&store, "10.0.0.0/8").len(), LISTED_MAX + 1);
    }

    #[test]
    fn the_repeats_of_several_workers_are_joined() {
        let seen = |reason, age_ms, path: &str| Failure {
            count: 2,
            age_ms,
            first_age_ms: 2 * age_ms,
            path: path.to_owned(),
            ..failure([192, 0, 2, 1], reason)
        };
        let merged = merge(vec![seen("a", 30, "/old"), seen("b", 20, "/"), seen("a", 10, "/new")]);
        assert_eq!(
            merged,
            [Failure { count: 4, first_age_ms: 60, ..seen("a", 10, "/new") }, seen("b", 20, "/")]
        );
    }

    #[test]
    fn a_hidden_path_has_only_its_first_segment() {
        for (path, shown) in [
            ("", ""),
            ("/", "/"),
            ("/login", "/login"),
            ("/docs/", "/docs/"),
            ("/reset/secret", "/reset/…"),
            ("//reset/secret", "//…"),
            ("/reset%2Fsecret", "/reset/…"),
            ("/reset\\secret", "/reset/…"),
        ] {
            let mut failure = Failure { path: path.to_owned(), ..Failure::default() };
            failure.hide_path();
            assert_eq!(failure.path, shown);
        }
    }
}
