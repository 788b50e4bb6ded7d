//! Reads the chains and flows that the old process of an upgrade has left.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::OURS;
use super::chain::{Chain, ChainId};
use super::effect::Part;
use super::sets::{self, FlowSet, list_addresses, list_flows};
use crate::netfilter::nft::{Batch, Family, Kernel};
use crate::sockets::flows::{Flow, FlowKind};

/// The contents of our tables.
#[derive(Default)]
pub(super) struct Inherited {
    pub(super) chains: BTreeMap<Part, Vec<Chain>>,
    /// The flows in the shared sets.
    pub(super) flows: BTreeMap<FlowSet, BTreeSet<Flow>>,
    /// The flows in the sets of 0.4.0, each list with the shared set that must get it.
    pub(super) to_copy: Vec<(FlowSet, Vec<Flow>)>,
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
            let Some((part, id)) = ChainId::parse(&name) else { continue };
            let addresses = match id {
                ChainId::Number(_) => list_addresses(kernel, family, &name)?.into_iter().collect(),
                ChainId::Address(address) => BTreeSet::from([address]),
            };
            let shared_set = match (id, part) {
                (ChainId::Address(_), Part::Keep) => Some(FlowSet::KeptTcp),
                (ChainId::Address(_), Part::Hand) => Some(FlowSet::Handed),
                _ => None,
            };
            if let Some(set) = shared_set {
                self.to_copy.push((set, list_flows(kernel, family, &name, FlowKind::Connection)?));
            }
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
