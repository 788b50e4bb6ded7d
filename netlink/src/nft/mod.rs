//! Tables of nf_tables: writes rules, sends them to the kernel as transactions, and tells our tables from
//! those of others. Tables differ by their name and their comment: one of our name without our comment belongs
//! to somebody else, and is never changed.
//!
//! [`message`] has the transaction, [`objects`] what is in a table, [`rule`] the expressions of a rule,
//! [`set`] the sets in it, [`list`] reads what the kernel has, [`kernel`] is the connection to it, and [`audit`] detects
//! changes by other programs.

pub(crate) mod audit;
pub(crate) mod kernel;
pub(crate) mod list;
pub(crate) mod message;
pub(crate) mod objects;
pub(crate) mod rule;
pub(crate) mod set;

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
