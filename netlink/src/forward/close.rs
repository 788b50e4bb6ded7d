//! Ends connections whose client and server are both alive.
//!
//! To delete their entries would end nothing: the next packet makes a new one, to the same server. So both ends are made to speak, as
//! in [`super::reset`], and this host answers each of them with a reset.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::plan::Line;
use super::reset::{Down, nudge, write};
use crate::conntrack::{Connection, Table, Transport};
use crate::nft::{Batch, Kernel};

/// A table that only exists while connections are closed.
pub(super) const CLOSING: crate::nft::Table =
    crate::nft::Table { name: "cygnet_close", mark: "made by Cygnet to close connections" };
/// How long the ends have to answer. A client that is slower gets its reset from the server, with its next segment.
const ROUND_TRIP: Duration = Duration::from_millis(500);

/// Resets these TCP connections at both ends, and forgets these flows of datagrams. Blocks for half a second. To be called on the node
/// that has the address. `doomed` is called as soon as the kernel has accepted the rules, and before the ends are made to speak.
///
/// # Errors
/// The kernel's.
pub fn close_connections(connections: &[Connection], doomed: impl FnOnce()) -> io::Result<()> {
    // All callers share the table.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let (mut clients, mut ways) = (Down::new(), Vec::new());
    for connection in connections.iter().filter(|connection| connection.transport == Transport::Tcp) {
        clients.entry(connection.service).or_default().insert(connection.client);
        ways.extend([(connection.source, connection.server), (connection.service, connection.client)]);
    }
    if ways.is_empty() {
        doomed();
    } else {
        let kernel = Kernel::connect(CLOSING)?;
        let lay = |speaking| write(&kernel, Batch::new(CLOSING), &speaking, &clients, Line::ResetClients);
        lay(ways.iter().map(|(from, _)| *from).collect())?;
        doomed();
        let sent = nudge(ways.into_iter()).and_then(|()| lay(BTreeSet::new()));
        std::thread::sleep(ROUND_TRIP);
        kernel.delete(kernel.marked()?)?;
        sent?;
    }
    Table::open()?.delete(connections).map(drop)
}
