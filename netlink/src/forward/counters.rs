//! Counters that go on when the kernel's begin anew, because their table was replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::Counters;
use super::plan::{BEGUN, counters};
use crate::nft::{Family, Kernel, counter};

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
            self.now.entry(family).or_default().extend(counter::read(kernel, family)?);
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
