//! The sockets towards servers: one per flow, used again for other flows after a quarantine.
//!
//! A late response must not reach the next flow of its socket. The rules for that are in `quarantine.rs`; this
//! module finds out whether a socket has received anything in quarantine, and whether anything is left in its
//! queue.

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::udp::{Origin, Upstream};
use rustix::io::Errno;

pub(super) use super::quarantine::{Peer, SocketId};

use super::quarantine::{Quarantine, Quarantined};
use super::table::FlowId;
use crate::proxy::limits::capacity::{Capacity, DescriptorPermit};

/// How long a socket is reused for successive flows. A new socket picks up changed routes.
pub(super) const SERVE: Duration = Duration::from_secs(60);
/// Maximum number of sockets that are closed in one tick; each takes some 2.5 us.
const CLOSED_PER_TICK: usize = 400;
/// Maximum number of datagrams that are discarded at once: more than a receive buffer of the default size holds.
const DISCARD_MAX: usize = 1024;
/// Maximum number of sockets in quarantine that are checked for a new flow before a new one is opened. A check fails
/// if something arrived late.
const REUSE_ATTEMPTS_MAX: usize = 4;

/// The flow that a socket serves: the listener's position, and the flow's in its table.
pub(super) type Owner = (usize, FlowId);

/// The fate of a socket whose flow has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterFlow {
    /// Reuse the socket after a quarantine.
    Quarantine {
        /// Nothing was sent or received later than this.
        silent_since: Time,
        /// Whether the flow was one request and one response.
        is_settled: bool,
    },
    /// Close the socket.
    Close,
}

#[derive(Debug)]
struct Slot {
    upstream: Upstream,
    _permit: DescriptorPermit,
    target: SocketAddr,
    /// `None` for a socket of the previous process, which is not reused.
    origin: Option<Origin>,
    opened: Time,
    owner: Option<Owner>,
    /// The last turn in which the socket had input.
    turn: u64,
    /// Whether something arrived in quarantine.
    has_late_input: bool,
    /// Whether the kernel may coalesce datagrams for this socket (`UDP_GRO`).
    coalesces: bool,
}

impl Slot {
    fn new(upstream: Upstream, permit: DescriptorPermit, target: SocketAddr, now: Time) -> Self {
        Self {
            upstream,
            _permit: permit,
            target,
            origin: None,
            opened: now,
            owner: None,
            turn: 0,
            has_late_input: false,
            coalesces: false,
        }
    }
}

/// A socket that leaves this process.
pub(super) struct TakenSocket {
    pub(super) upstream: Upstream,
    pub(super) target: SocketAddr,
    pub(super) coalesces: bool,
}

/// All sockets of a worker towards servers.
#[derive(Debug)]
pub(super) struct Sockets {
    slots: Vec<Option<Slot>>,
    vacant: Vec<SocketId>,
    quarantine: Quarantine,
    capacity: Arc<Capacity>,
}

impl Sockets {
    /// `quarantined_max` is the limit on sockets in quarantine.
    pub(super) fn new(quarantined_max: usize, capacity: Arc<Capacity>) -> Self {
        Self { slots: Vec::new(), vacant: Vec::new(), quarantine: Quarantine::new(quarantined_max), capacity }
    }

    /// Returns a socket that is connected to its peer, and whether it is a new one that has to be registered.
    /// `told_all`: everything that was in a queue at the start of this turn has been discarded.
    pub(super) fn connect(
        &mut self,
        peer: Peer,
        returned_all_events: bool,
        now: Time,
    ) -> io::Result<(SocketId, bool)> {
        match self.take_reusable(&peer, returned_all_events, now) {
            Some(id) => Ok((id, false)),
            None => Ok((self.open_new(peer, now)?, true)),
        }
    }

    /// Sets the flow that the socket serves.
    pub(super) fn set_owner(&mut self, id: SocketId, owner: Owner) {
        if let Some(slot) = self.get_mut(id) {
            slot.owner = Some(owner);
        }
    }

    /// The flow that the socket serves.
    pub(super) fn owner(&self, id: SocketId) -> Option<Owner> {
        self.get(id)?.owner
    }

    pub(super) fn upstream(&self, id: SocketId) -> Option<&Upstream> {
        self.get(id).map(|slot| &slot.upstream)
    }

    /// Receives the server's next datagram, or several coalesced ones. Returns the total length and, if
    /// coalesced, that of each datagram.
    ///
    /// Returns `WouldBlock` if no datagram is waiting.
    pub(super) fn receive(&self, id: SocketId, room: &mut [u8]) -> io::Result<(usize, Option<NonZeroU16>)> {
        let slot = self.get(id).ok_or(io::ErrorKind::WouldBlock)?;
        if slot.coalesces {
            return slot.upstream.receive_train(room);
        }
        slot.upstream.receive(room).map(|length| (length, None))
    }

    /// Lets the kernel coalesce datagrams, because the server sends many at once.
    pub(super) fn coalesce(&mut self, id: SocketId) {
        if let Some(slot) = self.get_mut(id).filter(|slot| !slot.coalesces) {
            slot.coalesces = true;
            slot.upstream.coalesce();
        }
    }

    /// Whether the socket had input in the previous turn, too: then there is likely to be more.
    pub(super) fn is_busy(&mut self, id: SocketId, turn: u64) -> bool {
        self.get_mut(id).is_some_and(|slot| std::mem::replace(&mut slot.turn, turn) + 1 == turn)
    }

    /// Quarantines or closes a socket whose flow has ended.
    pub(super) fn retire(&mut self, id: SocketId, after: AfterFlow, now: Time) {
        let Some(slot) = self.get_mut(id) else { return };
        slot.owner = None;
        match after {
            AfterFlow::Quarantine { silent_since, is_settled }
                if now.since(slot.opened) < SERVE
                    && matches!(slot.origin, Some(Origin::Own(_) | Origin::Kernel { .. })) =>
            {
                self.quarantine(Quarantined { id, since: now, silent_since, is_settled });
            }
            _ => self.close(id),
        }
    }

    /// Discards what arrived at a socket without a flow, and records that something did.
    pub(super) fn discard(&mut self, id: SocketId) {
        let Some(slot) = self.get_mut(id) else { return };
        slot.has_late_input |= slot.upstream.discard(DISCARD_MAX) > 0;
    }

    /// Closes a socket in quarantine, if there is one, to free a descriptor and a port.
    pub(super) fn close_quarantined(&mut self) -> bool {
        self.quarantine.longest().map(|id| self.close(id)).is_some()
    }

    /// Closes sockets that are not needed.
    pub(super) fn tick(&mut self, now: Time) {
        for _ in 0..CLOSED_PER_TICK {
            let Some(id) = self.quarantine.unwanted(now) else { break };
            self.close(id);
        }
        self.quarantine.tidy();
    }

    /// Closing also removes it from the epoll set.
    pub(super) fn close(&mut self, id: SocketId) {
        drop(self.take(id));
    }

    /// Takes a socket out without closing it.
    pub(super) fn take(&mut self, id: SocketId) -> Option<TakenSocket> {
        let Slot { upstream, target, coalesces, .. } = self.slots.get_mut(id.0 as usize)?.take()?;
        self.vacant.push(id);
        Some(TakenSocket { upstream, target, coalesces })
    }

    /// Adds a socket of the previous process, which has to be registered.
    pub(super) fn adopt(
        &mut self,
        upstream: Upstream,
        target: SocketAddr,
        coalesces: bool,
        now: Time,
    ) -> io::Result<SocketId> {
        let permit = self.capacity.acquire_descriptor().ok_or(Errno::MFILE)?;
        self.insert(Slot { coalesces, ..Slot::new(upstream, permit, target, now) })
    }

    /// The number of open sockets.
    #[cfg(test)]
    pub(super) fn open(&self) -> usize {
        self.slots.len() - self.vacant.len()
    }

    fn quarantine(&mut self, entry: Quarantined) {
        let peer =
            self.get(entry.id).and_then(|slot| Some(Peer { target: slot.target, origin: slot.origin? }));
        let Some(peer) = peer else { return };
        if let Some(surplus) = self.quarantine.add(peer, entry) {
            self.close(surplus);
        }
    }

    /// Returns a socket whose quarantine is over, and that has received nothing up to this turn. Sockets in
    /// quarantine are registered (level-triggered), so the kernel has reported everything in their queues. If
    /// it has not reported all events, the queue is checked here.
    fn take_reusable(&mut self, peer: &Peer, returned_all_events: bool, now: Time) -> Option<SocketId> {
        for _ in 0..REUSE_ATTEMPTS_MAX {
            let entry = self.quarantine.take(peer, now)?;
            let slot = self.get_mut(entry.id)?;
            let had_late_input = std::mem::take(&mut slot.has_late_input);
            if !had_late_input && (returned_all_events || slot.upstream.discard(DISCARD_MAX) == 0) {
                return Some(entry.id);
            }
            // The server still sends to this port, so the socket stays in quarantine; but not for ever,
            // because `since` is unchanged.
            self.quarantine(Quarantined { silent_since: now, is_settled: false, ..entry });
        }
        None
    }

    fn open_new(&mut self, peer: Peer, now: Time) -> io::Result<SocketId> {
        let permit = self.capacity.acquire_descriptor().ok_or(Errno::MFILE)?;
        let upstream = Upstream::connect(peer.target, peer.origin)?;
        upstream.report_unreachable(peer.target)?;
        self.insert(Slot { origin: Some(peer.origin), ..Slot::new(upstream, permit, peer.target, now) })
    }

    fn insert(&mut self, slot: Slot) -> io::Result<SocketId> {
        let slot = Some(slot);
        if let Some(id) = self.vacant.pop() {
            self.slots[id.0 as usize] = slot;
            return Ok(id);
        }
        let id = u32::try_from(self.slots.len()).map_err(io::Error::other)?;
        self.slots.push(slot);
        Ok(SocketId(id))
    }

    fn get(&self, id: SocketId) -> Option<&Slot> {
        self.slots.get(id.0 as usize)?.as_ref()
    }

    fn get_mut(&mut self, id: SocketId) -> Option<&mut Slot> {
        self.slots.get_mut(id.0 as usize)?.as_mut()
    }
}
