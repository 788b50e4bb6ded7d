//! Undoes the changes to the host, also those of earlier processes. `journal` is [`super::Settings::journal`].

use std::io;
use std::path::Path;

use super::bans::{BAN_TABLE, INTERIM_BAN_TABLE};
use super::endpoint::overlaps;
use super::journal::Journal;
use super::reject::REJECT_TABLE;
use super::router::Router;
use super::tap::TAP_TABLE;
use super::{Change, OURS};
use crate::netfilter::nft::{Kernel, Table};
use crate::netfilter::{conntrack, steer};
use crate::network::local_clients::LocalClients;

const TABLES: [Table; 5] = [OURS, REJECT_TABLE, TAP_TABLE, BAN_TABLE, INTERIM_BAN_TABLE];

/// The result of a clean-up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// The nftables tables, as `nft` names them.
    pub tables: Vec<String>,
    /// The sysctls that have their previous values again.
    pub settings: Vec<Change>,
    /// The number of conntrack entries.
    pub entries: usize,
}

/// Whether the host has rules of kernel forwarding, or sysctls that were changed for it.
#[must_use]
pub fn has_traces(journal: Option<&Path>) -> bool {
    let exists =
        |table| Kernel::connect(table).and_then(|kernel| kernel.marked()).is_ok_and(|of| !of.is_empty());
    TABLES.into_iter().any(exists) || !Journal::open(journal).is_empty()
}

/// Switches forwarding off where Cygnet has switched it on, so that the host stays closed even if another program
/// deletes the guard. The next [`super::Forward`] switches it on again.
///
/// # Errors
/// A sysctl cannot be written.
pub fn stop_forwarding(journal: Option<&Path>) -> io::Result<Vec<Change>> {
    Router::open(&Kernel::connect(OURS)?, journal)?.stop_forwarding()
}

/// Removes the rules and conntrack entries of kernel forwarding, and restores the sysctls. Forwarded connections break.
///
/// # Errors
/// The kernel refuses. Having nothing to remove is no error.
pub fn remove(journal: Option<&Path>) -> io::Result<Removed> {
    let router = Router::open(&Kernel::connect(OURS)?, journal)?;
    // Forwarding goes first, as the guard goes with the tables.
    let mut removed = Removed { settings: router.stop_forwarding()?, ..Removed::default() };
    for table in TABLES {
        removed.tables.extend(delete(table)?);
    }
    removed.settings.extend(router.journal.restore(|_| true)?);
    // Another program's NAT chain would keep these entries in effect.
    let services = router.journal.services();
    if !services.is_empty() {
        let table = conntrack::Table::open()?;
        let ours = table
            .connections(|it| overlaps(services, (it.connection.transport, it.connection.service.into())))?;
        removed.entries = table.delete(&ours)?;
    }
    router.journal.delete()?;
    Ok(removed)
}

/// Like [`remove`], and also removes the tables of the proxy's planned moves. For a node that is stopped.
///
/// # Errors
/// The kernel's.
pub fn remove_all(journal: Option<&Path>) -> io::Result<Removed> {
    let mut removed = remove(journal)?;
    removed.tables.extend(delete(steer::OURS)?);
    LocalClients::clear()?;
    Ok(removed)
}

fn delete(table: Table) -> io::Result<Vec<String>> {
    let kernel = Kernel::connect(table)?;
    let families = kernel.marked()?;
    kernel.delete(families.iter().copied())?;
    Ok(families.iter().map(|family| format!("{} {}", family.word(), table.name)).collect())
}
