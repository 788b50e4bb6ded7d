//! Keeps the kernel of a dead node from resetting the connections of the others.
//!
//! A node that is killed with its guard loses its protected tables at once, and its addresses only when they expire. This
//! table has no owner, so it stays. It drops only the segments of spread ports that have neither a connection nor a
//! listener, so it does no harm beside a living node, or if it is left behind.

use std::io;
use std::net::IpAddr;

use super::Spread;
use super::step::{Step, write_rule};
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::list::{list_tables, tables};
use crate::netfilter::nft::objects::{Hook, INPUT, delete_table, new_chain, new_table};
use crate::netfilter::nft::{Batch, Family, Kernel, Table};

const TABLE: Table = Table { name: "cygnet_spread_fence", mark: "made by Cygnet to outlive a spread node" };
const CHAIN: &str = "unknown";

pub(super) type Ports = Vec<(IpAddr, Transport, u16)>;

pub(super) fn ports(all: &[Spread]) -> Ports {
    let of =
        |it: &Spread| Vec::from_iter(it.ports.iter().map(|&(transport, port)| (it.address, transport, port)));
    all.iter().flat_map(of).filter(|(_, transport, _)| *transport == Transport::Tcp).collect()
}

/// Whether the table exists. A firewall's `flush ruleset` deletes it.
pub(super) fn exists(kernel: &Kernel) -> io::Result<bool> {
    let mut exists = false;
    kernel.list(&list_tables(), |responses| {
        tables(responses, &mut |table| exists |= table.name == TABLE.name)
    })?;
    Ok(exists)
}

/// Replaces the table in one transaction, or deletes it if there are no ports.
pub(super) fn set(ports: &[(IpAddr, Transport, u16)]) -> io::Result<()> {
    let (kernel, mut batch) = (Kernel::connect(TABLE)?, Batch::new(TABLE));
    let present = kernel.marked()?;
    if present.is_empty() && ports.is_empty() {
        return Ok(());
    }
    present.into_iter().for_each(|family| delete_table(&mut batch, family));
    for family in [Family::Ip, Family::Ip6] {
        let own: Ports =
            ports.iter().copied().filter(|(address, ..)| Family::from(*address) == family).collect();
        if own.is_empty() {
            continue;
        }
        new_table(&mut batch, family);
        new_chain(&mut batch, family, CHAIN, Some(Hook { kind: "filter", number: INPUT, priority: 0 }));
        write_rule(&mut batch, family, CHAIN, &[Step::Syn, Step::Accept]);
        write_rule(&mut batch, family, CHAIN, &[Step::ToAny(own.clone()), Step::HasSocket, Step::Accept]);
        write_rule(&mut batch, family, CHAIN, &[Step::ToAny(own), Step::Drop]);
    }
    kernel.apply(&batch.finish())
}
