//! Writes the difference between two plans as one transaction.
//!
//! Tables and base chains that stay are not replaced: a packet could pass between the old hook and the new one, and this
//! node would reset a connection of another.

use super::plan::{Entry, Plan, TablePlan};
use super::step::write_rule;
use crate::netfilter::nft::counter::{delete_counter, new_counter};
use crate::netfilter::nft::objects::{
    delete_chain, delete_rules, delete_table, new_chain, new_ingress_chain, new_owned_table, new_table,
};
use crate::netfilter::nft::{Batch, Family};

/// `is_owned`: new tables belong to the socket.
pub(super) fn write(batch: &mut Batch, old: &Plan, new: &Plan, is_owned: bool) {
    old.keys().filter(|family| !new.contains_key(family)).for_each(|family| delete_table(batch, *family));
    for (&family, table) in new {
        match (old.contains_key(&family), is_owned) {
            (true, _) => {}
            (false, true) => new_owned_table(batch, family),
            (false, false) => new_table(batch, family),
        }
        batch.within(Some(family));
        write_table(batch, family, old.get(&family).unwrap_or(&TablePlan::default()), table);
        batch.within(None);
    }
}

fn write_table(batch: &mut Batch, family: Family, old: &TablePlan, new: &TablePlan) {
    new.counters.difference(&old.counters).for_each(|name| new_counter(batch, family, name));
    for (name, chain) in new.chains.iter().filter(|(name, _)| !old.chains.contains_key(*name)) {
        match &chain.entry {
            Entry::Jump => new_chain(batch, family, name, None),
            Entry::Hook(hook) => new_chain(batch, family, name, Some(*hook)),
            Entry::Ingress { interface, priority } => new_ingress_chain(batch, name, interface, *priority),
        }
    }
    for (name, _) in old.chains.iter().filter(|(name, chain)| new.chains.get(*name) != Some(chain)) {
        delete_rules(batch, family, name);
    }
    for (name, chain) in new.chains.iter().filter(|(name, chain)| old.chains.get(*name) != Some(chain)) {
        chain.rules.iter().for_each(|(family, steps)| write_rule(batch, *family, name, steps));
    }
    old.chains
        .keys()
        .filter(|name| !new.chains.contains_key(*name))
        .for_each(|name| delete_chain(batch, family, name));
    old.counters.difference(&new.counters).for_each(|name| delete_counter(batch, family, name));
}
