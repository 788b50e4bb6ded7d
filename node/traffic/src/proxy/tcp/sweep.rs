//! Finds the connections whose clients are gone unnoticed, because their packets went to another node. Such a
//! connection would keep its session at the server, with its locks, until its idle timeout.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use rustix::io::Errno;
use rustix::net::sockopt::{set_socket_keepalive, set_tcp_keepidle, socket_keepalive, tcp_keepidle};
use serde::{Deserialize, Serialize};

use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::Socket;

/// Maximum number of connections that are swept in one turn; each takes five system calls.
const SWEPT_PER_TURN: usize = 256;
/// The smallest `TCP_KEEPIDLE`. The interval and the count stay as they are, so the kernel sends one probe, and a
/// client that does not respond keeps its connection.
const PROBE_IDLE: Duration = Duration::from_secs(1);
/// After this time the probe has been sent, and the socket gets its own settings back.
const RESTORE_AFTER: Duration = Duration::from_millis(2500);

/// What to do with the connections to some local addresses. Old processes get it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sweep {
    /// Their idle clients get one keepalive probe. A client that has lost its connection responds with a reset.
    pub probe: Vec<IpAddr>,
    /// They are reset, because no packet can reach them.
    pub close: Vec<IpAddr>,
}

/// The keepalive settings of a socket.
#[derive(Clone, Copy)]
struct Keepalive {
    is_on: bool,
    idle: Duration,
}

impl Keepalive {
    fn of(socket: &Socket) -> Result<Self, Errno> {
        Ok(Self { is_on: socket_keepalive(socket.fd())?, idle: tcp_keepidle(socket.fd())? })
    }

    fn apply(self, socket: &Socket) -> Result<(), Errno> {
        set_tcp_keepidle(socket.fd(), self.idle)?;
        set_socket_keepalive(socket.fd(), self.is_on)
    }
}

/// The sweeps in progress on one worker.
#[derive(Default)]
pub(crate) struct Sweeper {
    pending: Vec<(Key, Arc<Sweep>)>,
    /// The sockets that are being probed, with the time at which they get these settings back.
    probed: VecDeque<(Time, Key, Keepalive)>,
    /// The connections that were closed since `pending` was last empty.
    closed: usize,
}

impl Sweeper {
    pub(crate) fn begin(&mut self, sweep: &Arc<Sweep>, connections: impl Iterator<Item = Key>) {
        self.pending.extend(connections.map(|key| (key, Arc::clone(sweep))));
    }

    pub(crate) fn is_due(&self, now: Time) -> bool {
        !self.pending.is_empty() || self.probed.front().is_some_and(|(until, ..)| *until <= now)
    }

    /// Does one turn's work, and returns the connections to close.
    pub(crate) fn advance<'a>(
        &mut self,
        socket_of: impl Fn(Key) -> Option<&'a Socket>,
        now: Time,
    ) -> Vec<Key> {
        let mut unreachable = Vec::new();
        for (key, sweep) in self.pending.drain(self.pending.len().saturating_sub(SWEPT_PER_TURN)..) {
            let Some(socket) = socket_of(key) else { continue };
            let Some(address) = socket.local_ip() else { continue };
            if sweep.close.contains(&address) {
                socket.allow_lost_address();
                unreachable.push(key);
            } else if sweep.probe.contains(&address)
                && let Ok(own) = Keepalive::of(socket)
                // An earlier sweep may still be probing.
                && own.idle != PROBE_IDLE
            {
                // A socket that has failed reports that by an event.
                let _ = Keepalive { is_on: true, idle: PROBE_IDLE }.apply(socket);
                self.probed.push_back((now + RESTORE_AFTER, key, own));
            }
        }
        self.closed += unreachable.len();
        if self.pending.is_empty()
            && let closed @ 1.. = std::mem::take(&mut self.closed)
        {
            tracing::warn!(
                "a worker has closed {closed} connections, because this node has lost their address"
            );
        }
        let due = self.probed.iter().take(SWEPT_PER_TURN).take_while(|(until, ..)| *until <= now).count();
        for (_, key, own) in self.probed.drain(..due) {
            if let Some(socket) = socket_of(key) {
                let _ = own.apply(socket);
            }
        }
        if self.pending.is_empty() && self.probed.is_empty() {
            // Frees the memory of the lists.
            *self = Self::default();
        }
        unreachable
    }
}
