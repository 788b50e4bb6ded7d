//! Counters that go on when the kernel's begin anew, because their table was replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::plan::{BEGUN, counters};
use super::{Counters, TableCounters};
use crate::netfilter::nft::audit::Finding;
use crate::netfilter::nft::{Family, Kernel, counter};

/// Counts the connections that have left this host, to whatever server.
pub(super) const PASSED: &str = "passed";

#[derive(Debug, Default)]
pub(super) struct Counts {
    /// The totals of earlier tables.
    before: BTreeMap<String, u64>,
    /// The counters of the current tables, as last read.
    now: BTreeMap<Family, BTreeMap<String, u64>>,
    /// The counters of the tables that an earlier process had left, as read just before their replacement.
    inherited: BTreeMap<Family, BTreeMap<String, u64>>,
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

    /// Reads a table that is about to be replaced. Best effort: no rule waits for its counters. A table that another
    /// program has changed may come from a saved ruleset, whose counters are in the totals already.
    pub(super) fn read_final(&mut self, kernel: &Kernel, family: Family, is_own: bool, finding: Finding) {
        let tables = match (is_own, finding) {
            (true, Finding::Intact | Finding::Unknown) => &mut self.now,
            (true, Finding::Changed) => return,
            (false, _) => &mut self.inherited,
        };
        let table = tables.entry(family).or_default();
        for (name, packets) in counter::read(kernel, family).unwrap_or_default() {
            let last = table.entry(name).or_default();
            *last = packets.max(*last);
        }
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
        sum(service, self.now.values().chain([&self.before]))
    }

    pub(super) fn in_tables(&self, service: &str) -> TableCounters {
        TableCounters {
            current: sum(service, self.now.values()),
            inherited: sum(service, self.inherited.values()),
        }
    }

    pub(super) fn dropped(&self) -> u64 {
        // Packets with direct server return do not pass the counter of those that leave this host.
        let translated = self.now.iter().filter(|(family, _)| **family != Family::Netdev);
        self.dropped + translated.map(|(_, counters)| dropped(counters)).sum::<u64>()
    }
}

fn sum<'t>(service: &str, tables: impl Iterator<Item = &'t BTreeMap<String, u64>> + Clone) -> Counters {
    let sum = |name: String| tables.clone().filter_map(|counters| counters.get(&name)).sum();
    let (begun, refused) = counters(service);
    Counters { begun: sum(begun), refused: sum(refused) }
}

/// The connections that were led to a server and have not left this host.
fn dropped(counters: &BTreeMap<String, u64>) -> u64 {
    let begun = counters.iter().filter(|(name, _)| name.starts_with(BEGUN)).map(|(_, packets)| packets);
    begun.sum::<u64>().saturating_sub(counters.get(PASSED).copied().unwrap_or(0))
}
