//! Rejects the TCP segments that still go to servers whose sessions have ended.
//!
//! [`super::reset`] ends the connections that exist at one moment. These rules catch the later ones: a connection that
//! began before the buckets changed, and a client that was unreachable then. The table is separate from the main one
//! because it must take effect at once, and that one takes longer to write.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::plan::{BEFORE_FILTER, Plan, RuleSpec};
use super::rules::write_all;
use super::tap::Tap;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::audit::{Audit, Finding};
use crate::netfilter::nft::objects::{FORWARD, INPUT, delete_table, new_table};
use crate::netfilter::nft::{Batch, Family, Kernel, Table};
use crate::wire::PortRange;

pub(super) const REJECT_TABLE: Table =
    Table { name: "cygnet_reset", mark: "made by Cygnet to end connections" };

/// For the ports of each address of a service, those of the servers whose sessions have ended.
pub type Rejected = BTreeMap<PortRange, BTreeSet<PortRange>>;

/// Keeps the table. Dropping the value leaves it in the kernel, and the next process replaces it.
#[derive(Debug)]
pub struct Rejector {
    kernel: Kernel,
    audit: Audit,
    rejected: Rejected,
}

impl Rejector {
    /// Connects to the kernel.
    ///
    /// # Errors
    /// The kernel's.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            kernel: Kernel::connect(REJECT_TABLE)?,
            audit: Audit::default(),
            rejected: Rejected::new(),
        })
    }

    /// Rejects segments to these servers, and to no others. A SYN passes: its client soon gets another server. Also
    /// repairs changes by other programs.
    ///
    /// # Errors
    /// The kernel's.
    pub fn set(&mut self, rejected: &Rejected) -> io::Result<()> {
        let before = self.audit.foreign_generation();
        if self.audit.check(&self.kernel)? != Finding::Intact || *rejected != self.rejected {
            self.write(rejected)?;
            self.rejected.clone_from(rejected);
        }
        self.audit.record(&self.kernel)?;
        if self.audit.foreign_generation() != before { Tap::delete_leftover() } else { Ok(()) }
    }

    fn write(&self, rejected: &Rejected) -> io::Result<()> {
        let mut batch = Batch::new(REJECT_TABLE);
        let empty = batch.sequence();
        self.kernel.marked()?.into_iter().for_each(|family| delete_table(&mut batch, family));
        for family in [Family::Ip, Family::Ip6] {
            let tcp = |range: &PortRange| (Transport::Tcp, *range);
            let of_family = rejected.iter().filter(|(service, _)| family == service.ip().into());
            let rules: Vec<RuleSpec> = of_family
                .map(|(service, servers)| RuleSpec::ResetTo(tcp(service), servers.iter().map(tcp).collect()))
                .collect();
            if rules.is_empty() {
                continue;
            }
            let mut plan = Plan::default();
            plan.hooked("down", "filter", FORWARD, BEFORE_FILTER, rules.clone());
            plan.hooked("down_local", "filter", INPUT, BEFORE_FILTER - 1, rules);
            new_table(&mut batch, family);
            write_all(&mut batch, family, &plan);
        }
        if batch.sequence() > empty { self.kernel.apply(&batch.finish()) } else { Ok(()) }
    }
}
