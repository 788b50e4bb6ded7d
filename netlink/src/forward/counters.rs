//! Counters that go on when the kernel's begin anew, because their table was replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::plan::{BEGUN, counters};
use super::rules::COUNTER;
use super::{Counters, TABLE};
use crate::dump::{self, attribute};
use crate::netfilter::HEADER;
use crate::nft::message::{SUBSYSTEM, request};
use crate::nft::{Family, Kernel, MessageType};

/// NFT_MSG_GETOBJ.
const GET_OBJECTS: u16 = 19;

/// Counts the connections that have left this host, to whatever server.
pub(super) const PASSED: &str = "passed";

#[derive(Debug, Default)]
pub(super) struct Counts {
    /// The totals of earlier tables.
    before: BTreeMap<String, u64>,
    /// The counters of the current tables, as last read.
    now: BTreeMap<Family, BTreeMap<String, u64>>,
    /// Connections that were dropped before the present tables.
    dropped: u64,
}

impl Counts {
    pub(super) fn read<'f>(
        &mut self,
        kernel: &Kernel,
        families: impl Iterator<Item = &'f Family>,
    ) -> io::Result<()> {
        for &family in families {
            let wanted = request(GET_OBJECTS, dump::REQUEST_DUMP, family as u8, |it| {
                it.text(1, TABLE);
                it.number(3, COUNTER);
            });
            let now = self.now.entry(family).or_default();
            kernel.list(&wanted, |answers| {
                packets(answers, &mut |name, packets| _ = now.insert(name.to_owned(), packets))
            })?;
        }
        Ok(())
    }

    /// Handles a table of this family that was replaced, or deleted by another program.
    pub(super) fn restart(&mut self, family: Family) {
        let gone = self.now.remove(&family).unwrap_or_default();
        if family != Family::Netdev {
            self.dropped += dropped(&gone);
        }
        for (name, packets) in gone {
            *self.before.entry(name).or_default() += packets;
        }
    }

    /// Forgets the counters of services that are gone.
    pub(super) fn keep(&mut self, names: &[String]) {
        let kept: BTreeSet<String> =
            names.iter().flat_map(|name| <[String; 2]>::from(counters(name))).collect();
        self.before.retain(|name, _| kept.contains(name));
    }

    pub(super) fn of(&self, service: &str) -> Counters {
        let sum = |name: String| {
            let now = self.now.values().filter_map(|counters| counters.get(&name));
            now.chain(self.before.get(&name)).sum()
        };
        let (begun, refused) = counters(service);
        Counters { begun: sum(begun), refused: sum(refused) }
    }

    pub(super) fn dropped(&self) -> u64 {
        // Packets with direct server return do not pass the counter of those that leave this host.
        let translated = self.now.iter().filter(|(family, _)| **family != Family::Netdev);
        self.dropped + translated.map(|(_, counters)| dropped(counters)).sum::<u64>()
    }
}

/// The connections that were led to a server and have not left this host.
fn dropped(counters: &BTreeMap<String, u64>) -> u64 {
    let begun = counters.iter().filter(|(name, _)| name.starts_with(BEGUN)).map(|(_, packets)| packets);
    begun.sum::<u64>().saturating_sub(counters.get(PASSED).copied().unwrap_or(0))
}

/// Passes the name and the packets of each counter in a datagram to `each`. Returns true at the end of the
/// list.
fn packets(bytes: &[u8], each: &mut impl FnMut(&str, u64)) -> io::Result<bool> {
    /// NFTA_OBJ_NAME, NFTA_OBJ_DATA, and in it NFTA_COUNTER_PACKETS.
    const NAME: u16 = 2;
    const DATA: u16 = 4;
    const PACKETS: u16 = 2;
    dump::messages(bytes, &mut |kind, body| {
        let counter = || {
            let body = body.get(HEADER - dump::HEADER..)?;
            let name = std::str::from_utf8(attribute(body, NAME)?).ok()?;
            let packets = attribute(attribute(body, DATA)?, PACKETS)?.first_chunk()?;
            Some((name.trim_end_matches('\0'), u64::from_be_bytes(*packets)))
        };
        if kind == SUBSYSTEM << 8 | MessageType::NewObject as u16
            && let Some((name, packets)) = counter()
        {
            each(name, packets);
        }
    })
}
