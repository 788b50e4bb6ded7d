//! Reads the chains and flows that the old process of an upgrade has left.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::OURS;
use super::chain::{Chain, parse_name};
use super::effect::Part;
use super::sets::{self, FlowSet, list_addresses, list_flows};
use crate::netfilter::nft::{Batch, Family, Kernel};
use crate::sockets::flows::Flow;

/// The contents of our tables.
#[derive(Default)]
pub(super) struct Inherited {
    pub(super) chains: BTreeMap<Part, Vec<Chain>>,
    /// The flows in the shared sets.
    pub(super) flows: BTreeMap<FlowSet, BTreeSet<Flow>>,
}

/// Reads our tables of these families, and creates the shared sets where they are missing.
pub(super) fn read(kernel: &Kernel, families: impl Iterator<Item = Family>) -> io::Result<Inherited> {
    let mut inherited = Inherited::default();
    for family in families {
        inherited.read_chains(kernel, family)?;
        if family != Family::Arp {
            inherited.read_flows(kernel, family)?;
        }
    }
    Ok(inherited)
}

impl Inherited {
    fn read_chains(&mut self, kernel: &Kernel, family: Family) -> io::Result<()> {
        for name in kernel.chains(family)? {
            let Some((part, id)) = parse_name(&name) else { continue };
            let addresses = list_addresses(kernel, family, &name)?.into_iter().collect();
            self.chains.entry(part).or_default().push(Chain { part, family, id, rules: None, addresses });
        }
        Ok(())
    }

    fn read_flows(&mut self, kernel: &Kernel, family: Family) -> io::Result<()> {
        let mut batch = Batch::new(OURS);
        sets::write_creation(&mut batch, family);
        kernel.apply(&batch.finish())?;
        for set in FlowSet::ALL.into_iter().filter(|set| !set.is_filled_by_packets()) {
            self.flows.entry(set).or_default().extend(list_flows(kernel, family, set.name(), set.kind())?);
        }
        Ok(())
    }
}
