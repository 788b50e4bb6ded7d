//! Keeps the chains and the flows in the kernel.
//!
//! Reloading a firewall usually deletes the rules of all programs first (`nft flush ruleset`), including
//! ours. So their contents are remembered, and installed again if a table is missing.
//!
//! A ruleset that was saved during a move and is loaded later brings a stale copy of our tables. Its rules would drop the
//! responses to new clients, so such a copy is deleted. It has another handle than our table.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use super::chain::{self, Chain};
use super::effect::{Effect, Part, Translation};
use super::sets::{self, FlowSet};
use super::{FLOWS_MAX, IS_FORWARDING, OURS, inherit};
use crate::netfilter::nft::objects::{delete_table, new_table};
use crate::netfilter::nft::{Batch, Family, Kernel, MessageType};
use crate::sockets::flows::{self, Flow};

/// Flows per transaction: a removal takes twice 52 bytes for each, and the socket accepts 212,992 bytes by
/// default.
const FLOWS_AT_ONCE: usize = 1500;

/// Our tables, as the kernel should have them. A family has a table while it has a chain.
#[derive(Debug)]
pub(super) struct Tables {
    kernel: Kernel,
    chains: BTreeMap<Part, Vec<Chain>>,
    /// The flows of the sets that this process fills. Packets may have removed some of them.
    flows: BTreeMap<FlowSet, BTreeSet<Flow>>,
    /// The handles of the tables that this process has created.
    handles: BTreeMap<Family, u64>,
    /// Tables were restored since [`Tables::was_restored`] was last called.
    is_restored: bool,
}

impl Tables {
    pub(super) fn connect() -> io::Result<Self> {
        Ok(Self {
            kernel: Kernel::connect(OURS)?,
            chains: BTreeMap::new(),
            flows: BTreeMap::new(),
            handles: BTreeMap::new(),
            is_restored: false,
        })
    }

    /// Adopts the tables of another process.
    pub(super) fn inherit() -> io::Result<Self> {
        let mut tables = Self::connect()?;
        tables.handles = tables.kernel.list_handles()?;
        let inherited = inherit::read(&tables.kernel, tables.handles.keys().copied())?;
        tables.chains = inherited.chains;
        tables.flows = inherited.flows;
        let needed = tables.families();
        tables.kernel.delete(tables.handles.keys().copied().filter(|family| !needed.contains(family)))?;
        Ok(tables)
    }

    // Chains.

    pub(super) fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.chains.values().flatten()
    }

    fn chains_of(&self, part: Part) -> &[Chain] {
        self.chains.get(&part).map_or(&[], Vec::as_slice)
    }

    pub(super) fn has(&self, part: Part, address: IpAddr) -> bool {
        self.chains_of(part).iter().any(|chain| chain.addresses.contains(&address))
    }

    pub(super) fn addresses(&self, part: Part) -> Vec<IpAddr> {
        self.chains_of(part).iter().flat_map(|chain| &chain.addresses).copied().collect()
    }

    fn families(&self) -> BTreeSet<Family> {
        self.chains().map(|chain| chain.family).collect()
    }

    /// Gives each address its effect of this part, or none, in one transaction.
    pub(super) fn assign(&mut self, part: Part, wanted: &BTreeMap<IpAddr, Option<Effect>>) -> io::Result<()> {
        self.retry_restored(|tables| tables.try_to_assign(part, wanted))
    }

    fn try_to_assign(&mut self, part: Part, wanted: &BTreeMap<IpAddr, Option<Effect>>) -> io::Result<()> {
        let translation =
            if IS_FORWARDING.load(Ordering::Relaxed) { Translation::Present } else { Translation::Absent };
        let after = chain::assign(self.chains_of(part), wanted, translation);
        if after == self.chains_of(part) {
            return Ok(());
        }
        let existing = self.families();
        let others = self.chains().filter(|chain| chain.part != part);
        let needed: BTreeSet<Family> = others.chain(&after).map(|chain| chain.family).collect();
        let mut batch = Batch::new(OURS);
        for &family in needed.difference(&existing) {
            // If another program has a table of our name, the batch fails: such a table must neither be
            // shared nor deleted.
            new_table(&mut batch, family);
            sets::write_creation(&mut batch, family);
        }
        chain::write_difference(&mut batch, self.chains_of(part), &after);
        existing.difference(&needed).for_each(|family| delete_table(&mut batch, *family));
        self.kernel.apply(&batch.finish())?;
        self.chains.insert(part, after);
        if needed != existing {
            self.forget_flows_without_table();
        }
        needed.difference(&existing).try_for_each(|family| self.record_handle(*family))
    }

    // Flows.

    pub(super) fn has_flow(&self, set: FlowSet, flow: &Flow) -> bool {
        self.flows.get(&set).is_some_and(|flows| flows.contains(flow))
    }

    /// All flows of a set that this process fills.
    pub(super) fn listed_flows(&self, set: FlowSet) -> impl Iterator<Item = Flow> {
        self.flows.get(&set).into_iter().flatten().copied()
    }

    /// The flows of these addresses in a set.
    pub(super) fn flows(&mut self, set: FlowSet, addresses: &BTreeSet<IpAddr>) -> io::Result<Vec<Flow>> {
        let is_wanted = |flow: &Flow| addresses.contains(&flow.service.ip());
        if !set.is_filled_by_packets() {
            return Ok(self.listed_flows(set).filter(is_wanted).collect());
        }
        let families: BTreeSet<Family> = addresses.iter().copied().map(Family::from).collect();
        self.retry_restored(|tables| {
            let mut all = Vec::new();
            for &family in families.intersection(&tables.families()) {
                all.extend(sets::list_flows(&tables.kernel, family, set.name(), set.kind())?);
            }
            all.retain(is_wanted);
            Ok(all)
        })
    }

    pub(super) fn add_flows(&mut self, set: FlowSet, flows: &[Flow]) -> io::Result<()> {
        if !set.is_filled_by_packets() {
            self.flows.entry(set).or_default().extend(flows);
        }
        self.retry_restored(|tables| tables.send_flows(&[MessageType::NewElements], set, flows))
    }

    /// Missing flows are no error.
    pub(super) fn remove_flows(&mut self, set: FlowSet, flows: &[Flow]) -> io::Result<()> {
        if let Some(known) = self.flows.get_mut(&set) {
            flows.iter().for_each(|flow| _ = known.remove(flow));
        }
        self.retry_restored(|tables| {
            let families = tables.families();
            let in_tables = flows.iter().filter(|flow| families.contains(&flow.service.ip().into()));
            // Packets may have removed a flow meanwhile. Adding it first makes sure that the removal succeeds.
            let changes = [MessageType::NewElements, MessageType::DeleteElements];
            tables.send_flows(&changes, set, &in_tables.copied().collect::<Vec<_>>())
        })
    }

    /// Makes the changes in turn, in as many transactions as the flows need.
    fn send_flows(&self, changes: &[MessageType], set: FlowSet, flows: &[Flow]) -> io::Result<()> {
        flows.chunks(FLOWS_AT_ONCE).try_for_each(|some| {
            let mut batch = Batch::new(OURS);
            changes.iter().for_each(|change| sets::write_change(&mut batch, *change, set, some));
            self.kernel.apply(&batch.finish())
        })
    }

    fn forget_flows_without_table(&mut self) {
        let families = self.families();
        for flows in self.flows.values_mut() {
            flows.retain(|flow| families.contains(&flow.service.ip().into()));
        }
    }

    // Changes by other programs.

    pub(super) fn is_complete(&self) -> io::Result<bool> {
        Ok(self.find_wrong()?.is_empty())
    }

    /// The families whose table is missing, or is a stale copy.
    fn find_wrong(&self) -> io::Result<BTreeSet<Family>> {
        let found = self.kernel.list_handles()?;
        let needed = self.families();
        let is_ours = |family: &Family| {
            needed.contains(family)
                && found.get(family).is_some_and(|it| self.handles.get(family) == Some(it))
        };
        Ok(needed.iter().chain(found.keys()).copied().filter(|family| !is_ours(family)).collect())
    }

    /// Returns whether there was anything to restore.
    pub(super) fn restore(&mut self) -> io::Result<bool> {
        let wrong = self.find_wrong()?;
        for &family in &wrong {
            self.kernel.delete(self.kernel.marked()?.into_iter().filter(|marked| *marked == family))?;
            for chains in self.chains.values_mut() {
                chains.retain(|chain| chain.family != family || chain.rules.is_some());
            }
            self.forget_flows_without_table();
            if self.families().contains(&family) {
                self.reinstall(family)?;
            }
            self.is_restored = true;
        }
        Ok(!wrong.is_empty())
    }

    pub(super) fn was_restored(&mut self) -> bool {
        std::mem::take(&mut self.is_restored)
    }

    fn reinstall(&mut self, family: Family) -> io::Result<()> {
        let mut batch = Batch::new(OURS);
        new_table(&mut batch, family);
        sets::write_creation(&mut batch, family);
        self.chains()
            .filter(|chain| chain.family == family)
            .for_each(|chain| chain.write_creation(&mut batch));
        self.kernel.apply(&batch.finish())?;
        let filled = self.refill(family).and_then(|()| self.record_handle(family));
        if filled.is_err() {
            // A table with only some of its flows would count as complete.
            self.kernel.delete([family])?;
        }
        filled
    }

    fn refill(&self, family: Family) -> io::Result<()> {
        for (set, flows) in &self.flows {
            let mut flows: Vec<Flow> =
                flows.iter().filter(|flow| Family::from(flow.service.ip()) == family).copied().collect();
            if *set == FlowSet::KeptTcp && !flows.is_empty() {
                // Some clients may have reconnected to this host, which only the deleted set knew.
                let (own, _) = flows::of(&self.addresses(Part::Keep), FLOWS_MAX)?;
                flows.retain(|flow| own.binary_search(flow).is_err());
            }
            self.send_flows(&[MessageType::NewElements], *set, &flows)?;
        }
        Ok(())
    }

    fn record_handle(&mut self, family: Family) -> io::Result<()> {
        self.handles.extend(self.kernel.list_handles()?.remove_entry(&family));
        Ok(())
    }

    /// Runs `act` once more if it failed because another program had deleted or replaced our table.
    fn retry_restored<T>(&mut self, act: impl Fn(&mut Self) -> io::Result<T>) -> io::Result<T> {
        match act(self) {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists)
                    && self.restore()? =>
            {
                act(self)
            }
            done => done,
        }
    }

    /// The number of families in which the kernel shows a table with our comment.
    pub(super) fn count_marked(&self) -> io::Result<usize> {
        Ok(self.kernel.marked()?.len())
    }

    /// Deletes our tables, including those of another process.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        // Tables that this process has created are ours even if the kernel stores no comments.
        let mut ours = self.families();
        self.chains.clear();
        self.flows.clear();
        ours.extend(self.kernel.marked()?);
        self.kernel.delete(ours)
    }
}
