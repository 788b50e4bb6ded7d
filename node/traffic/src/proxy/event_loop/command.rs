//! The commands that a worker takes from the rest of the process.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use super::datagrams::{Receiver, UdpCommand};
use super::listeners::Listener;
use super::open::{ConnectionFilter, OpenConnection};
use super::quic::QuicCommand;
use crate::access::bans::BanList;
use crate::failures::{Failure, FailureFilter};
use crate::plan::{Admitted, ListenAt, ServerState};
use crate::proxy::tcp::connection::ConnectionInfo;
use crate::proxy::tcp::sweep::Sweep;

/// Commands that can wait for a worker. It takes all of them in each turn; a sender that finds the queue full
/// waits for that.
pub(crate) const COMMANDS_QUEUED: usize = 64;

/// A command to a worker.
pub(crate) enum Command {
    /// Accept clients from this listener.
    Listen(Box<Listener>),
    /// Receive datagrams from this listener.
    Receive(Box<Receiver>),
    Udp(UdpCommand),
    Quic(QuicCommand),
    /// Accept the clients that wait at this address, then close it.
    Unlisten(ListenAt),
    /// List at most this many connections over TCP.
    Connections(usize, SyncSender<Vec<ConnectionInfo>>),
    /// List at most this many of the matching connections and flows.
    List(ConnectionFilter, usize, SyncSender<Vec<OpenConnection>>),
    /// List the newest matching failures.
    Failures(FailureFilter, SyncSender<Vec<Failure>>),
    /// Close the matching connections and flows, and return their number.
    CloseMatching(ConnectionFilter, SyncSender<usize>),
    /// Describe what has admitted each connection and request, with the slot of the connection.
    Describe(SyncSender<Vec<(usize, Admitted)>>),
    /// Copy the sockets on which the worker listens.
    Sockets(SyncSender<io::Result<Vec<(ListenAt, OwnedFd)>>>),
    /// Close the connection in this slot, and return whether there was one.
    Close(usize, SyncSender<bool>),
    /// Close all connections and flows to this server, and return how many there were.
    CloseServer(Arc<ServerState>, SyncSender<usize>),
    /// Reset all connections to these local addresses at once, and return their number.
    CloseAddresses(Vec<IpAddr>, SyncSender<usize>),
    /// Make the HTTP clients of these virtual addresses reconnect. Replaces the former list.
    Moved(Vec<IpAddr>),
    /// Make clients that are to reconnect do so at once.
    HurryReconnects,
    /// Probe or close the connections to some addresses.
    Sweep(Arc<Sweep>),
    /// Refuse these clients from now on. With `close_open`, also end their connections, flows and requests.
    SetBans {
        bans: Arc<BanList>,
        close_open: bool,
        reply: SyncSender<io::Result<()>>,
    },
    /// Mark the listeners of these spread addresses, and no others.
    Spread(Vec<IpAddr>, SyncSender<io::Result<()>>),
}
