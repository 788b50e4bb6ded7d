//! Tables of nf_tables: encodes rules, and sends them to the kernel as transactions. Our tables are identified by name
//! and comment: a table with our name but without our comment belongs to another program, and is never changed.
//!
//! [`message`] encodes transactions, [`objects`] tables and chains, [`rule`] expressions, [`set`] sets, [`flow`] the
//! expressions for sets of flows, and [`counter`] counters. [`list`] parses
//! the kernel's tables, [`kernel`] is the netlink connection, and [`audit`] detects changes by other programs.

pub(crate) mod audit;
pub(crate) mod counter;
pub(crate) mod flow;
pub(crate) mod kernel;
pub(crate) mod list;
pub(crate) mod message;
pub(crate) mod objects;
pub(crate) mod rule;
pub(crate) mod set;
#[cfg(test)]
mod tests;

pub(crate) use kernel::Kernel;
pub(crate) use message::{Batch, Family, MessageType};
pub(crate) use rule::{End, Rule, Verdict};

/// A table of ours, which exists once for each family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    /// The comment, which must be the same in all versions.
    pub(crate) mark: &'static str,
}
