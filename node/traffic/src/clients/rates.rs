//! Counts the recent connections or requests of each client against one limit, on this node and as reported by the others.
//!
//! This is a sliding window in two counters: connections are counted in windows as long as the time of `client_rate`.
//! Of the previous window only the part counts that still lies within that time, as if its connections had been spread
//! evenly. The buckets are those of the client table, with the same bounded retries: a client whose bucket stays busy
//! is accepted.

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::ClientRate;
use cygnet_config::size::SMALL_SERVICES_MAX;
use ipnet::IpNet;

use super::bucket::{Bucket, Entry, PackedKey, Written};
use super::{Buckets, allocate_buckets};

/// Maximum number of clients that are counted at a time, in 2.3 MiB. Beyond that, the client that was quiet for the
/// longest time is forgotten, and starts again at zero.
const TRACKED_CLIENTS_MAX: usize = 1 << 16;

/// The counters of one limit.
pub struct Rates {
    own: Buckets,
    /// The [`Usage`] on the other nodes, once they have reported any.
    remote: OnceLock<Buckets>,
    hasher: RandomState,
    /// From this time on, all own counts are zero, so a report need not read them. It changes once in a period.
    idle_from: AtomicU64,
}

/// How much of a limit a client has used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub count: u16,
    /// The time until the count is zero.
    pub remaining: Duration,
}

impl Usage {
    /// For a count without a time, as nodes report it for `client_rate`.
    #[must_use]
    pub fn of_count(count: u16, rate: ClientRate, now: Time) -> Self {
        let moment = WindowTime::new(rate, now);
        let decay = interval(rate) * u32::from(count.min(rate.connections));
        Self { count, remaining: Duration::from_nanos(moment.length - moment.passed) + decay }
    }

    /// The usage of a client whose requests are paid off after `debt`.
    fn of_debt(debt: Duration, rate: ClientRate) -> Self {
        let count = debt.as_nanos().div_ceil(interval(rate).as_nanos().max(1));
        Self { count: u16::try_from(count).unwrap_or(u16::MAX), remaining: debt }
    }

    /// The fields of a remote entry: the count with the milliseconds of its end, and the seconds of that end.
    fn pack(self, now: Time) -> (u32, u32) {
        let end = Duration::from_nanos((now + self.remaining).0);
        (u32::from(self.count) << 16 | end.subsec_millis(), end.as_secs() as u32)
    }

    /// Decodes a remote entry at `now`. The count falls at the limit's rate, so it reaches zero without a further report.
    fn unpack(entry: Entry, rate: ClientRate, now: Time) -> Self {
        let end =
            Duration::from_secs(entry.seen.into()) + Duration::from_millis((entry.value & 0xffff).into());
        let left = Self::of_debt((Time::ZERO + end).since(now), rate);
        Self { count: left.count.min((entry.value >> 16) as u16), ..left }
    }
}

/// The time in which a limit allows one more connection or request.
fn interval(rate: ClientRate) -> Duration {
    rate.within / u32::from(rate.connections.max(1))
}

/// The time in an entry of [`Rates::schedule`].
fn paid_off(entry: Entry) -> Time {
    Time((u64::from(entry.seen) << 32) | u64::from(entry.value))
}

impl std::fmt::Debug for Rates {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Rates").finish_non_exhaustive()
    }
}

impl Default for Rates {
    fn default() -> Self {
        Self::for_one_of(1)
    }
}

impl Rates {
    /// The one client under which a limit for all clients together is counted.
    pub const EVERYONE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    /// The counters for a limit in a configuration with this number of services.
    #[must_use]
    pub fn for_one_of(services: usize) -> Self {
        // In a large configuration each service counts fewer clients, so that all together take no more memory.
        let parts = services.div_ceil(SMALL_SERVICES_MAX).next_power_of_two();
        Self {
            own: allocate_buckets(TRACKED_CLIENTS_MAX / parts),
            remote: OnceLock::new(),
            hasher: RandomState::new(),
            idle_from: AtomicU64::new(0),
        }
    }

    /// Counts a client's new connection at `now`. False if the client has reached its limit. Such a connection does not
    /// count, so that a client that keeps trying is served at the allowed rate.
    #[must_use]
    pub fn admit(&self, client: IpAddr, rate: ClientRate, now: Time) -> bool {
        let moment = WindowTime::new(rate, now);
        let remote_count = u32::from(self.remote_usage(client, rate, now).count);
        self.keep_active(now + 2 * rate.within, rate);
        let one_more = |known: Option<Entry>| {
            let counts = Counts::of(known, &moment);
            let may = counts.sum(&moment) + remote_count < u32::from(rate.connections);
            may.then(|| Counts { now: counts.now.saturating_add(1), ..counts }.pack(&moment))
        };
        self.write(&self.own, client, one_more).is_none_or(|written| written.changed)
    }

    /// Reserves the next time at which a client's request fits the rate; `None` if that is more than `max_delay` away.
    /// The limit's whole number may pass at once, and further requests are spaced evenly (the generic cell rate algorithm).
    ///
    /// An entry then holds the time at which the client's requests are paid off, so these counters are only for this
    /// method and [`Self::most_scheduled`].
    #[must_use]
    pub fn schedule(&self, client: IpAddr, rate: ClientRate, max_delay: Duration, now: Time) -> Option<Time> {
        // The remote debt stays out of the entry, or the nodes would report it back to each other.
        let remote_debt = self.remote_usage(client, rate, now).remaining;
        let latest = now + rate.within + max_delay;
        self.keep_active(latest, rate);
        let written = self.write(&self.own, client, |known| {
            let next = known.map_or(now, paid_off).max(now) + interval(rate);
            (next + remote_debt <= latest).then_some((next.0 as u32, (next.0 >> 32) as u32))
        });
        match written {
            Some(written) => {
                written.changed.then(|| (paid_off(written.entry) + remote_debt - rate.within).max(now))
            }
            None => Some(now),
        }
    }

    /// Records a client's usage on all other nodes together.
    pub fn record_remote(&self, client: IpAddr, usage: Usage, now: Time) {
        let remote = self.remote.get_or_init(|| self.own.iter().map(|_| OnceLock::new()).collect());
        self.write(remote, client, |_| Some(usage.pack(now)));
    }

    /// Up to `most` clients that [`Self::admit`] has counted on this node, the busiest first.
    #[must_use]
    pub fn busiest(&self, rate: ClientRate, now: Time, most: usize) -> Vec<(IpAddr, Usage)> {
        let moment = WindowTime::new(rate, now);
        self.largest(now, most, |entry| Counts::of(Some(entry), &moment).usage(&moment))
    }

    /// The same for [`Self::schedule`].
    #[must_use]
    pub fn most_scheduled(&self, rate: ClientRate, now: Time, most: usize) -> Vec<(IpAddr, Usage)> {
        self.largest(now, most, |entry| Usage::of_debt(paid_off(entry).since(now), rate))
    }

    /// The clients in `network` that [`Self::admit`] would refuse now, of those that this node has counted.
    #[must_use]
    pub fn exhausted(&self, network: IpNet, rate: ClientRate, now: Time) -> Vec<IpAddr> {
        let moment = WindowTime::new(rate, now);
        self.select(network, |entry| {
            let remote = self.remote_usage(entry.packed.client(), rate, now);
            Counts::of(Some(entry), &moment).sum(&moment) + u32::from(remote.count)
                >= u32::from(rate.connections)
        })
    }

    /// The same for the clients that [`Self::schedule`] would delay or refuse.
    #[must_use]
    pub fn delayed(&self, network: IpNet, rate: ClientRate, now: Time) -> Vec<IpAddr> {
        self.select(network, |entry| {
            let remote = self.remote_usage(entry.packed.client(), rate, now);
            paid_off(entry).since(now) + remote.remaining + interval(rate) > rate.within
        })
    }

    fn select(&self, network: IpNet, is_wanted: impl Fn(Entry) -> bool) -> Vec<IpAddr> {
        let (first, hash) = self.key(network.network());
        let (last, _) = self.key(network.broadcast());
        let clients = first.client()..=last.client();
        let home = self.home_bucket(hash);
        let buckets = if clients.start() == clients.end() { &self.own[home..=home] } else { &self.own[..] };
        let entries =
            buckets.iter().filter_map(OnceLock::get).filter_map(|bucket| bucket.read(|view| view.entries()));
        entries
            .flatten()
            .flatten()
            .filter(|entry| clients.contains(&entry.packed.client()) && is_wanted(*entry))
            .map(|entry| entry.packed.client())
            .collect()
    }

    fn largest(&self, now: Time, most: usize, usage_of: impl Fn(Entry) -> Usage) -> Vec<(IpAddr, Usage)> {
        let mut busy = Vec::new();
        if now.0 >= self.idle_from.load(Ordering::Relaxed) {
            return busy;
        }
        let keep_the_busiest = |busy: &mut Vec<(IpAddr, Usage)>| {
            busy.sort_unstable_by_key(|(client, usage)| (std::cmp::Reverse(usage.count), *client));
            busy.truncate(most);
        };
        for bucket in self.own.iter().filter_map(OnceLock::get) {
            for entry in bucket.read(|view| view.entries()).unwrap_or_default().into_iter().flatten() {
                let usage = usage_of(entry);
                if usage.count > 0 {
                    busy.push((entry.packed.client(), usage));
                }
            }
            // A flood of clients must not build a long list first.
            if busy.len() >= 2 * most.max(1) {
                keep_the_busiest(&mut busy);
            }
        }
        keep_the_busiest(&mut busy);
        busy
    }

    /// Notes that a count may last until `end`. The added period spares the next requests this shared write.
    fn keep_active(&self, end: Time, rate: ClientRate) {
        if self.idle_from.load(Ordering::Relaxed) < end.0 {
            self.idle_from.fetch_max((end + rate.within).0, Ordering::Relaxed);
        }
    }

    fn remote_usage(&self, client: IpAddr, rate: ClientRate, now: Time) -> Usage {
        let Some(remote) = self.remote.get() else { return Usage::default() };
        let (packed, hash) = self.key(client);
        let find = |bucket: &Bucket| bucket.read(|view| view.find(hash, packed).map(|slot| view.entry(slot)));
        let known = remote[self.home_bucket(hash)].get().and_then(|bucket| find(bucket)).flatten();
        known.map(|entry| Usage::unpack(entry, rate, now)).unwrap_or_default()
    }

    fn write(
        &self,
        buckets: &Buckets,
        client: IpAddr,
        decide: impl Fn(Option<Entry>) -> Option<(u32, u32)>,
    ) -> Option<Written> {
        let (packed, hash) = self.key(client);
        buckets[self.home_bucket(hash)].get_or_init(Box::default).write(hash, packed, decide)
    }

    /// A host has a whole /64 of IPv6 addresses (RFC 4291 section 2.5.4), and counts as one client.
    fn key(&self, client: IpAddr) -> (PackedKey, u64) {
        let client = match client.to_canonical() {
            IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() >> 64 << 64)),
            v4 @ IpAddr::V4(_) => v4,
        };
        let packed = PackedKey::of(client);
        (packed, self.hasher.hash_one(packed))
    }

    fn home_bucket(&self, hash: u64) -> usize {
        hash as usize & (self.own.len() - 1)
    }
}

/// A point in time, as a window number and an offset.
struct WindowTime {
    window: u32,
    /// How much of the window has passed, ns, and its length.
    passed: u64,
    length: u64,
}

impl WindowTime {
    fn new(rate: ClientRate, now: Time) -> Self {
        let length = u64::try_from(rate.within.as_nanos()).unwrap_or(u64::MAX).max(1);
        // Windows of a second do not repeat for 136 years.
        Self { window: (now.0 / length) as u32, passed: now.0 % length, length }
    }
}

/// The connections of a client in the current window, and in the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    before: u16,
    now: u16,
}

impl Counts {
    /// The counters of an entry at a point in time.
    fn of(entry: Option<Entry>, moment: &WindowTime) -> Self {
        let Some(Entry { value, seen, .. }) = entry else { return Self::default() };
        let (before, now) = ((value >> 16) as u16, value as u16);
        match moment.window.checked_sub(seen) {
            Some(0) => Self { before, now },
            Some(1) => Self { before: now, now: 0 },
            _ => Self::default(),
        }
    }

    /// The fields of an entry: its value, and when it was seen.
    fn pack(self, moment: &WindowTime) -> (u32, u32) {
        (u32::from(self.before) << 16 | u32::from(self.now), moment.window)
    }

    /// The estimated number of connections in the period that ends now, rounded up.
    fn sum(self, moment: &WindowTime) -> u32 {
        let left = u128::from(moment.length - moment.passed);
        let before = (u128::from(self.before) * left).div_ceil(u128::from(moment.length));
        before as u32 + u32::from(self.now)
    }

    fn usage(self, moment: &WindowTime) -> Usage {
        let left = moment.length - moment.passed;
        let remaining = if self.now > 0 { left + moment.length } else { left };
        Usage {
            count: u16::try_from(self.sum(moment)).unwrap_or(u16::MAX),
            remaining: Duration::from_nanos(remaining),
        }
    }
}

#[cfg(test)]
mod tests;
