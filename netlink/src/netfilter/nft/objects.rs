//! Messages that create and delete tables, chains and rules.

use super::list::{TABLE_DATA, comment};
use super::rule::Rule;
use super::{Batch, Family, MessageType, Verdict};

/// A base chain's netfilter hook, and its priority there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hook {
    /// `filter` or `nat`.
    pub(crate) kind: &'static str,
    pub(crate) number: u32,
    pub(crate) priority: i32,
}

/// NF_INET_PRE_ROUTING and so on.
pub(crate) const PREROUTING: u32 = 0;
pub(crate) const INPUT: u32 = 1;
pub(crate) const FORWARD: u32 = 2;
pub(crate) const OUTPUT: u32 = 3;
pub(crate) const POSTROUTING: u32 = 4;

pub(crate) fn new_table(batch: &mut Batch, family: Family) {
    new_table_with(batch, family, 0);
}

/// Creates a table that only the socket of this transaction can change, and that ends with the socket. Needs Linux 5.13.
pub(crate) fn new_owned_table(batch: &mut Batch, family: Family) {
    const NFT_TABLE_F_OWNER: u32 = 2;
    new_table_with(batch, family, NFT_TABLE_F_OWNER);
}

fn new_table_with(batch: &mut Batch, family: Family, flags: u32) {
    let mark = batch.table().mark;
    batch.push(MessageType::NewTable, family, |it| {
        it.number(2, flags);
        it.bytes(TABLE_DATA, &comment(mark));
    });
}

pub(crate) fn delete_table(batch: &mut Batch, family: Family) {
    batch.push(MessageType::DeleteTable, family, |_| {});
}

/// Creates a chain. Without a hook, packets reach it only from other rules.
pub(crate) fn new_chain(batch: &mut Batch, family: Family, name: &str, hook: Option<Hook>) {
    batch.push(MessageType::NewChain, family, |it| {
        it.text(3, name);
        if let Some(hook) = hook {
            it.nest(4, |at| {
                at.number(1, hook.number);
                at.number(2, hook.priority.cast_unsigned());
            });
            it.number(5, Verdict::Accept as u32);
            it.text(7, hook.kind);
        }
    });
}

/// Creates a chain at the ingress of an interface.
pub(crate) fn new_ingress_chain(batch: &mut Batch, name: &str, interface: &str, priority: i32) {
    batch.push(MessageType::NewChain, Family::Netdev, |it| {
        it.text(3, name);
        // NFTA_HOOK_HOOKNUM (ingress), NFTA_HOOK_PRIORITY and NFTA_HOOK_DEV.
        it.nest(4, |at| {
            at.number(1, 0);
            at.number(2, priority.cast_unsigned());
            at.text(3, interface);
        });
        it.text(7, "filter");
    });
}

pub(crate) fn new_rule(batch: &mut Batch, family: Family, chain: &str, fill: impl FnOnce(&mut Rule<'_, '_>)) {
    batch.push(MessageType::NewRule, family, |it| {
        it.text(2, chain);
        it.nest(4, |list| fill(&mut Rule::new(list, family)));
    });
}

/// Deletes all rules of a chain.
pub(crate) fn delete_rules(batch: &mut Batch, family: Family, chain: &str) {
    batch.push(MessageType::DeleteRule, family, |it| it.text(2, chain));
}

pub(crate) fn delete_chain(batch: &mut Batch, family: Family, name: &str) {
    batch.push(MessageType::DeleteChain, family, |it| it.text(3, name));
}
