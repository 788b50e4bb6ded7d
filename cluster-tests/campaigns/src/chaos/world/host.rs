//! The network configuration of a host: nftables rules, sysctls, links, addresses, routes and routing rules.

use std::collections::BTreeSet;

use anyhow::Result;
use cygnet_lab::command;

use crate::chaos::topology::Name;

/// The name of the nftables table that actions load as the host's own firewall.
pub(in crate::chaos) const FIREWALL_TABLE: &str = "inet host";

/// Prints the configuration, without the lab's own firewall and without values that the kernel changes by itself.
const DUMP: &str = r#"set -e
    nft list tables | grep -vx "table $1" | while read -r table; do nft list $table; done
    sysctl --all --pattern '^net\.' 2>/dev/null | grep -v nf_conntrack_count
    ip -brief link | cut -d ' ' -f 1
    ip -4 -oneline address
    ip -4 route show table all | sed 's/ linkdown//'
    ip -4 rule
"#;

/// The lines of [`DUMP`].
pub(super) struct HostState(BTreeSet<String>);

impl HostState {
    pub(super) fn of(node: Name) -> Result<Self> {
        let namespace = format!("--net=/run/netns/{node}");
        let dump = command::run("nsenter", &[&namespace, "sh", "-c", DUMP, "sh", FIREWALL_TABLE])?;
        Ok(Self(dump.lines().map(|line| line.trim().to_owned()).collect()))
    }

    /// The lines that `later` has lost and gained.
    pub(super) fn changes(&self, later: &Self) -> Vec<String> {
        let lost = self.0.difference(&later.0).map(|line| format!("- {line}"));
        lost.chain(later.0.difference(&self.0).map(|line| format!("+ {line}"))).collect()
    }
}
