//! The interface through which flows use their worker.

use std::io;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;

use cygnet_base::time::Time;

use crate::balance::NoServer;
use crate::plan::ServicePlan;

/// Identifies a registered UDP socket in its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::proxy) struct Token(pub(super) u32);

/// Set in the tokens of listeners.
pub(super) const LISTENER: u32 = 1 << 31;

impl Token {
    /// The token as a number of 32 bits.
    pub(in crate::proxy) fn to_bits(self) -> u32 {
        self.0
    }

    /// The inverse of [`Token::to_bits`].
    pub(in crate::proxy) fn from_bits(bits: u32) -> Self {
        Self(bits)
    }
}

/// The services that flows need from their worker.
pub(in crate::proxy) trait Host {
    /// Reports input on a descriptor (level-triggered) until it is closed.
    fn watch(&self, socket: BorrowedFd<'_>, token: Token) -> io::Result<()>;

    /// Stops reporting input on a descriptor that another process has too. Closing it would not.
    fn unwatch(&self, socket: BorrowedFd<'_>);

    /// Whether the kernel has reported all descriptors with input in this turn.
    fn returned_all_events(&self) -> bool;

    /// Whether all services refuse this client.
    fn is_banned(&self, client: SocketAddr) -> bool;

    /// Counts and logs that there is no server for a client.
    fn refused(&self, service: &ServicePlan, client: SocketAddr, why: &NoServer, now: Time);

    /// Counts and logs that a client is refused at the limit of flows.
    fn lacks_room(&self, service: &ServicePlan, client: SocketAddr, now: Time);

    /// Logs that a flow to this server could not be started, or that the server refuses its datagrams.
    fn failed(&self, service: &ServicePlan, server: usize, error: &io::Error, now: Time);

    /// Logs that a flow does not start from the configured source address.
    fn source_replaced(&self, service: &ServicePlan, error: &io::Error, now: Time);
}
