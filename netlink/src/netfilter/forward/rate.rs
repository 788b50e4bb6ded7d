//! Limits how many connections a client may begin: a set of clients, each with a token bucket.

use std::time::Duration;

use crate::netfilter::nft::rule::{Base, End, FIRST};
use crate::netfilter::nft::set::{Type, new_dynamic};
use crate::netfilter::nft::{Batch, Family, Rule};

/// Maximum clients counted at a time, in 13 MiB. Further ones are not limited.
const CLIENTS_MAX: u32 = 1 << 16;
/// A host has a whole /64 of IPv6 addresses (RFC 4291 section 2.5.4), and counts as one client.
const HOST6: [u8; 16] = [255, 255, 255, 255, 255, 255, 255, 255, 0, 0, 0, 0, 0, 0, 0, 0];

/// How many connections a client may open. One that was quiet may open up to twice as many within one period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// The number of connections per period; more than 0.
    pub connections: u16,
    /// The period: at least a millisecond and at most a week.
    pub within: Duration,
}

impl Rate {
    /// The rate in a unit that nft knows: a count, and a period in seconds.
    fn in_unit(self) -> (u64, u64) {
        const WEEK: u64 = 604_800;
        let within = u64::try_from(self.within.as_millis()).unwrap_or(u64::MAX).max(1);
        let all = |unit: u64| u64::from(self.connections) * unit * 1000;
        let unit = [1, 60, 3600, 86_400].into_iter().find(|unit| all(*unit).is_multiple_of(within));
        let unit = unit.unwrap_or(WEEK);
        (all(unit).div_ceil(within), unit)
    }
}

/// Creates the set of clients. A client that was idle for a whole period is forgotten, as it has all its tokens
/// again.
pub(super) fn new_clients(batch: &mut Batch, family: Family, name: &str, rate: Rate) {
    new_dynamic(batch, family, name, Type::Address, (CLIENTS_MAX, Some(rate.within)));
}

impl Rule<'_, '_> {
    /// Matches packets up to a rate, over all clients.
    pub(super) fn within_rate(&mut self, rate: Rate) -> &mut Self {
        let (packets, unit) = rate.in_unit();
        self.expression("limit", |it| {
            // NFTA_LIMIT_RATE, _UNIT, _BURST.
            it.bytes(1, &packets.to_be_bytes());
            it.bytes(2, &unit.to_be_bytes());
            it.number(3, rate.connections.into());
        })
    }

    /// Matches packets of clients that have no tokens left.
    pub(super) fn exceeds_rate(&mut self, clients: &str, rate: Rate) -> &mut Self {
        const UPDATE: u32 = 1;
        const PACKETS: u32 = 0;
        const INVERTED: u32 = 1;
        let (at, length) = self.address_at(End::Source);
        self.load(Base::Network, at, length, FIRST);
        if self.family == Family::Ip6 {
            self.mask(&HOST6);
        }
        let (connections, unit) = rate.in_unit();
        self.expression("dynset", |it| {
            it.text(1, clients);
            it.number(3, UPDATE);
            it.number(4, FIRST);
            it.nest(7, |each| {
                each.text(1, "limit");
                each.nest(2, |limit| {
                    limit.bytes(1, &connections.to_be_bytes());
                    limit.bytes(2, &unit.to_be_bytes());
                    limit.number(3, rate.connections.into());
                    limit.number(4, PACKETS);
                    limit.number(5, INVERTED);
                });
            });
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_converts_to_an_nft_unit_without_rounding_down() {
        for (connections, within, said) in [
            (100, 10_000, (10, 1)),
            (5, 10_000, (30, 60)),
            (1, 3_600_000, (1, 3600)),
            (3, 1_500, (2, 1)),
            (10_000, 7_000, (864_000_000, 604_800)),
            (1, 3_599_000, (169, 604_800)),
        ] {
            assert_eq!(Rate { connections, within: Duration::from_millis(within) }.in_unit(), said);
        }
    }
}
