//! The results of a few clients since the last reading, from which the daemon derives its verdict.
//!
//! Of too many clients, those with the lowest ranks are kept. A rank depends only on the address, so the same clients
//! recur, and the tables of several workers and servers add up to the table that a single one would have had.

use std::net::IpAddr;

use parking_lot::Mutex;

use crate::hash::hash_of_bytes;
use crate::outcome::{ClientResult, FailureCause};

/// Maximum number of clients in a table.
pub const SAMPLES_MAX: usize = 16;

/// The results of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    rank: u64,
    pub client: IpAddr,
    /// The successes minus the failures.
    balance: i32,
    last_failure: Option<FailureCause>,
}

impl Sample {
    #[inline]
    #[must_use]
    pub fn new(client: IpAddr, result: ClientResult) -> Self {
        let (balance, last_failure) = match result {
            ClientResult::Served => (1, None),
            ClientResult::Failed(cause) => (-1, Some(cause)),
        };
        Self { rank: rank_of(client), client, balance, last_failure }
    }

    /// The result of the majority. A tie is a success.
    #[must_use]
    pub fn result(&self) -> ClientResult {
        match self.last_failure {
            Some(cause) if self.balance < 0 => ClientResult::Failed(cause),
            _ => ClientResult::Served,
        }
    }

    #[must_use]
    pub fn has_failure(&self) -> bool {
        self.last_failure.is_some()
    }

    /// Adds this sample to a table, which is sorted by rank.
    #[inline]
    pub fn add_to(self, table: &mut Vec<Self>) {
        match table.iter_mut().find(|known| known.rank >= self.rank) {
            Some(known) if known.rank == self.rank => {
                known.balance = known.balance.wrapping_add(self.balance);
                if self.last_failure.is_some() {
                    known.last_failure = self.last_failure;
                }
            }
            _ => self.insert_into(table),
        }
    }

    #[inline(never)]
    fn insert_into(self, table: &mut Vec<Self>) {
        let position = table.partition_point(|known| known.rank < self.rank);
        if position < SAMPLES_MAX {
            table.truncate(SAMPLES_MAX - 1);
            table.insert(position, self);
        }
    }
}

/// Multiplying by an odd number spreads neighbouring addresses, and gives no two of them the same rank.
#[inline]
fn rank_of(client: IpAddr) -> u64 {
    let bits = match client.to_canonical() {
        IpAddr::V4(address) => u64::from(address.to_bits()),
        IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
    };
    bits.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Identifies a client: an IPv4 address, or the /64 of IPv6, which one host can have as a whole. State files have it.
#[must_use]
pub fn client_id(client: IpAddr) -> u64 {
    match client.to_canonical() {
        IpAddr::V4(address) => hash_of_bytes(&address.octets()),
        IpAddr::V6(address) => hash_of_bytes(&address.octets()[..8]),
    }
}

/// One worker's table for a service or a server. Only that worker and the daemon use it.
#[derive(Debug, Default)]
pub struct Samples(Mutex<Vec<Sample>>);

impl Samples {
    /// A worker never waits: while the daemon reads the table, the result is left out.
    #[inline]
    pub fn add(&self, client: IpAddr, result: ClientResult) {
        if let Some(mut table) = self.0.try_lock() {
            Sample::new(client, result).add_to(&mut table);
        }
    }

    /// Moves the samples into `sum`. The table keeps its memory, so that the worker allocates none.
    pub(in crate::plan) fn drain_into(&self, sum: &mut Vec<Sample>) {
        let mut table = self.0.lock();
        table.drain(..).for_each(|sample| sample.add_to(sum));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FAILED: ClientResult = ClientResult::Failed(FailureCause::Status(500));

    fn results(tables: &[Samples]) -> Vec<(IpAddr, ClientResult)> {
        let mut sum = Vec::new();
        tables.iter().for_each(|table| table.drain_into(&mut sum));
        sum.iter().map(|sample| (sample.client, sample.result())).collect()
    }

    #[test]
    fn a_client_has_the_result_of_its_majority_whichever_address_of_its_network_it_uses() {
        for addresses in [["2001:db8::1", "2001:db8::2"], ["192.0.2.1", "::ffff:192.0.2.1"]] {
            let [first, second] = addresses.map(|address| address.parse().unwrap());
            assert_eq!(client_id(first), client_id(second));
            for (failures, expected) in [(1, ClientResult::Served), (2, FAILED)] {
                let table = [Samples::default()];
                table[0].add(first, ClientResult::Served);
                (0..failures).for_each(|_| table[0].add(second, FAILED));
                assert_eq!(results(&table), [(first, expected)]);
                assert_eq!(results(&table), []);
            }
        }
    }

    proptest! {
        #[test]
        fn the_tables_of_several_workers_add_up_to_that_of_one(
            requests in prop::collection::vec((0..40u8, any::<bool>(), 0..3usize), 0..300),
        ) {
            let single = [Samples::default()];
            let several: [Samples; 3] = Default::default();
            for (host, is_served, worker) in requests {
                let result = if is_served { ClientResult::Served } else { FAILED };
                single[0].add([192, 0, 2, host].into(), result);
                several[worker].add([192, 0, 2, host].into(), result);
            }
            let expected = results(&single);
            prop_assert!(expected.len() <= SAMPLES_MAX);
            prop_assert_eq!(results(&several), expected);
        }
    }
}
