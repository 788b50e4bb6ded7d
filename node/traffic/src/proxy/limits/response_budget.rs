//! The memory budget for responses that their clients have not read.
//!
//! Refusing new requests would let one client lock out all others, and the node would seem to have failed. Instead,
//! responses move in small pieces once half of the budget is used, so that a slow download stays within its allowance.
//! Beyond the whole budget, the clients that have left the most unread for the longest lose their connections.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cygnet_base::time::{Time, milliseconds};

use super::memory::usable_memory;
use crate::proxy::io::slots::Key;
use crate::tls::INPUT_LEN;

/// The bytes of a connection that do not count, as long as its worker has an allowance left.
const ALLOWANCE: usize = 64 * 1024;
/// The allowances of a worker add up to a quarter of its share, but there are at least this many.
const ALLOWANCES_MIN: usize = 16;
/// A connection without an allowance also pays for its own state, such as that of TLS and HTTP/2.
const CONNECTION_BYTES: usize = 32 * 1024;
/// The most output for one write while memory is scarce. It fits into the allowance with its head and its framing.
pub(crate) const SCARCE_PIECE: usize = 32 * 1024;
/// The bounds for the age of unread data. Without the upper one, a paused download would outweigh a flood.
const AGE_MIN_MS: u64 = 10;
const AGE_MAX_MS: u64 = 10_000;

/// It has a cache line of its own, which only connections beyond their allowance write to.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct ResponseBudget {
    bytes: AtomicUsize,
    max: usize,
}

impl ResponseBudget {
    /// `None` selects [`default_max`].
    pub(crate) fn new(max: Option<usize>) -> Self {
        Self { bytes: AtomicUsize::new(0), max: max.unwrap_or_else(|| default_max(usable_memory())) }
    }
}

/// A quarter of what the idle process leaves. Its stacks count in full against `ulimit -d`, but hardly against other limits.
fn default_max(memory: usize) -> usize {
    const IDLE_BYTES: usize = 48 << 20;
    (memory.saturating_sub(IDLE_BYTES) / 4).max(memory / 32)
}

/// The state of a connection's output.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) client: IpAddr,
    /// The memory that waits for the client, bytes.
    pub(crate) memory: usize,
    /// The bytes that were written to the client so far.
    pub(crate) written: u64,
}

/// The charges of one worker's connections.
pub(crate) struct ResponseLedger {
    budget: Arc<ResponseBudget>,
    /// Indexed by the slots of the connections.
    charges: Vec<Option<Charge>>,
    own_bytes: usize,
    allowances_left: usize,
    /// The bytes that this worker keeps when the budget is used up.
    own_share: usize,
    /// The bytes of all workers, as of the last change or tick.
    node_bytes: usize,
}

struct Charge {
    key: Key,
    client: IpAddr,
    bytes: usize,
    has_allowance: bool,
    /// When the client had last taken as much as it holds, so that a trickle does not count as reading.
    since: Time,
    written_then: u64,
}

impl ResponseLedger {
    pub(crate) fn new(budget: Arc<ResponseBudget>, workers: usize) -> Self {
        let own_share = budget.max / workers.max(1);
        let allowances_left = (own_share / 4 / ALLOWANCE).max(ALLOWANCES_MIN);
        Self { budget, charges: Vec::new(), own_bytes: 0, allowances_left, own_share, node_bytes: 0 }
    }

    /// Whether responses have to move in small pieces.
    pub(crate) fn is_scarce(&self) -> bool {
        self.node_bytes >= self.budget.max / 2
    }

    /// The most to read at a time for a client that has one response in progress.
    pub(crate) fn piece(&self) -> usize {
        if self.is_scarce() { SCARCE_PIECE } else { INPUT_LEN }
    }

    /// Reads the charges of the other workers.
    pub(crate) fn refresh(&mut self) {
        self.node_bytes = self.budget.bytes.load(Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn record(&mut self, key: Key, backlog: Backlog, now: Time) {
        if backlog.memory > 0 { self.charge(key, backlog, now) } else { self.release(key) }
    }

    #[inline]
    pub(crate) fn release(&mut self, key: Key) {
        if let Some(charge) = self.charges.get_mut(key.index()).and_then(Option::take) {
            self.allowances_left += usize::from(charge.has_allowance);
            self.update(charge.bytes, 0);
        }
    }

    fn charge(&mut self, key: Key, backlog: Backlog, now: Time) {
        if self.charges.len() <= key.index() {
            self.charges.resize_with(key.index() + 1, || None);
        }
        let Backlog { client, memory, written } = backlog;
        let fresh = Charge { key, client, bytes: 0, has_allowance: false, since: now, written_then: written };
        let charge = self.charges[key.index()].get_or_insert(fresh);
        if written >= charge.written_then + memory as u64 {
            charge.since = now;
            charge.written_then = written;
        }
        if !charge.has_allowance && self.allowances_left > 0 {
            charge.has_allowance = true;
            self.allowances_left -= 1;
        }
        let bytes =
            if charge.has_allowance { memory.saturating_sub(ALLOWANCE) } else { memory + CONNECTION_BYTES };
        let before = std::mem::replace(&mut charge.bytes, bytes);
        self.update(before, bytes);
    }

    fn update(&mut self, before: usize, after: usize) {
        if before != after {
            self.own_bytes = self.own_bytes - before + after;
            // Wrapping makes a negative difference a subtraction.
            let total = self.budget.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
            self.node_bytes = total - before + after;
        }
    }

    /// Whether this worker has to close connections. One within its share leaves that to the others.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.own_bytes > self.own_share && self.node_bytes > self.budget.max
    }

    /// The connections to close, the worst first.
    pub(crate) fn select_evictions(&mut self, now: Time) -> Vec<Key> {
        self.refresh();
        if !self.is_overdrawn() {
            return Vec::new();
        }
        let charged = self.charges.iter().flatten().filter(|charge| charge.bytes > 0);
        let mut ranked: Vec<_> = charged.map(|it| (it.weight(now), it)).collect();
        // Each connection also bears the lighter ones of its host, so that spreading the data over many gains nothing.
        ranked.sort_unstable_by_key(|(weight, _)| *weight);
        let mut hosts = HashMap::<IpAddr, u64>::new();
        for (weight, charge) in &mut ranked {
            let sum = hosts.entry(host_of(charge.client)).or_default();
            *sum += *weight;
            *weight = *sum;
        }
        ranked.sort_unstable_by_key(|(weight, _)| Reverse(*weight));
        let excess = (self.node_bytes - self.budget.max).min(self.own_bytes - self.own_share);
        // Without a margin, each further event would sort the connections again.
        let wanted = excess + self.own_share / 16;
        let mut freed = 0;
        let mut keys = Vec::new();
        for (_, charge) in ranked {
            keys.push(charge.key);
            freed += charge.bytes;
            if freed >= wanted {
                break;
            }
        }
        keys
    }
}

impl Charge {
    fn weight(&self, now: Time) -> u64 {
        self.bytes as u64 * milliseconds(now.since(self.since)).clamp(AGE_MIN_MS, AGE_MAX_MS)
    }
}

/// One host can have a whole /64.
fn host_of(client: IpAddr) -> IpAddr {
    match client.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::proxy::io::slots::Slots;

    fn ledgers<const N: usize>() -> [ResponseLedger; N] {
        let budget = Arc::new(ResponseBudget::new(Some(1000)));
        std::array::from_fn(|_| ResponseLedger::new(Arc::clone(&budget), N))
    }

    fn keys<const N: usize>() -> [Key; N] {
        let mut slots = Slots::default();
        std::array::from_fn(|_| slots.insert(()))
    }

    fn backlog(client: &str, charged: usize) -> Backlog {
        Backlog { client: client.parse().unwrap(), memory: ALLOWANCE + charged, written: 0 }
    }

    #[test]
    fn a_client_that_trickles_loses_before_a_reader_that_holds_more() {
        let [mut ledger] = ledgers();
        let [reader, trickler] = keys();
        let later = Time::ZERO + Duration::from_secs(1);
        for (key, charged, written) in [(reader, 800, 100_000), (trickler, 300, 100)] {
            ledger.record(key, backlog("192.0.2.1", charged), Time::ZERO);
            ledger.record(key, Backlog { written, ..backlog("192.0.2.1", charged) }, later);
        }
        assert_eq!(ledger.select_evictions(later), [trickler]);
    }

    #[test]
    fn a_host_with_many_small_backlogs_loses_before_a_long_pause() {
        let [mut ledger] = ledgers();
        ledger.allowances_left = 100;
        let [paused, flood @ ..] = keys::<100>();
        ledger.record(paused, backlog("192.0.2.1", 50), Time::ZERO);
        let later = Time::ZERO + Duration::from_secs(3000);
        for (n, key) in flood.into_iter().enumerate() {
            ledger.record(key, backlog(&format!("2001:db8::{n}"), 10), later);
        }
        let evicted = ledger.select_evictions(later + Duration::from_secs(1));
        assert!(evicted.len() == 11 && !evicted.contains(&paused), "{evicted:?}");
    }

    #[test]
    fn a_small_node_keeps_its_own_memory_out_of_the_budget() {
        assert_eq!([32, 56, 1072].map(|mib| default_max(mib << 20) >> 20), [1, 2, 256]);
    }

    #[test]
    fn small_backlogs_count_once_the_allowances_are_taken() {
        let [mut ledger] = ledgers();
        let [last, others @ ..] = keys::<{ ALLOWANCES_MIN + 1 }>();
        let small = Backlog { memory: 1, ..backlog("192.0.2.1", 0) };
        for key in others.into_iter().chain([last]) {
            ledger.record(key, small, Time::ZERO);
        }
        assert_eq!(ledger.select_evictions(Time::ZERO), [last]);
        ledger.release(others[0]);
        ledger.record(last, small, Time::ZERO);
        assert_eq!(ledger.node_bytes, 0);
    }

    #[test]
    fn a_worker_may_exceed_its_share_until_another_needs_the_memory() {
        let [mut busy, mut quiet] = ledgers();
        let [key] = keys();
        busy.record(key, backlog("192.0.2.1", 1000), Time::ZERO);
        assert!(busy.is_scarce() && !busy.is_overdrawn());
        quiet.record(key, backlog("192.0.2.2", 400), Time::ZERO);
        assert!(quiet.select_evictions(Time::ZERO).is_empty());
        assert_eq!(busy.select_evictions(Time::ZERO), [key]);
        busy.release(key);
        quiet.record(key, backlog("192.0.2.2", 0), Time::ZERO);
        assert_eq!(quiet.node_bytes, 0);
    }
}
