//! The clients. Each has a packet on its way at every moment, so no gap in the rules is too short to be noticed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::sockets::flows::Flow;

use crate::kernel::{Fate, Kernel, Packet, Sender};
use crate::process::ADDRESS;
use crate::promises::Broken;

/// A client gives up after the time of a failover.
const PATIENCE: Duration = Duration::from_secs(4);

struct Session {
    /// The node that serves it.
    node: usize,
    unanswered_since: Option<Time>,
}

#[derive(Default)]
pub(crate) struct Clients {
    /// The node whose announcement their router has received last.
    pub(crate) learnt: usize,
    sessions: BTreeMap<Flow, Session>,
    last_port: u16,
}

impl Clients {
    /// The fate of a packet, and the node that has decided it.
    fn send(&self, flow: Flow, packet: Packet, kernels: &mut [Kernel; 2]) -> (Fate, usize) {
        let peer = 1 - self.learnt;
        match kernels[self.learnt].receive(flow, packet, Sender::Client) {
            Fate::Forwarded => (kernels[peer].receive(flow, packet, Sender::Peer), peer),
            fate => (fate, self.learnt),
        }
    }

    /// Tries to begin a connection or a UDP flow.
    pub(crate) fn open(&mut self, flow_of: fn(SocketAddr, SocketAddr) -> Flow, kernels: &mut [Kernel; 2]) {
        self.last_port += 1;
        let flow =
            flow_of(SocketAddr::from(([198, 51, 100, 7], self.last_port)), SocketAddr::new(ADDRESS, 80));
        if let (Fate::Served, node) = self.send(flow, Packet::Syn, kernels) {
            self.sessions.insert(flow, Session { node, unanswered_since: None });
        }
    }

    /// Forgets the sessions of a node that has died or stopped.
    pub(crate) fn lose(&mut self, node: usize) {
        self.sessions.retain(|_, session| session.node != node);
    }

    pub(crate) fn close_all(&mut self, kernels: &mut [Kernel; 2]) {
        self.sessions.clear();
        kernels.iter_mut().for_each(|kernel| kernel.sockets.clear());
    }

    /// The number of connections and of UDP flows that a node serves.
    pub(crate) fn count(&self, node: usize) -> (usize, usize) {
        let flows = self.sessions.iter().filter(|(_, session)| session.node == node).map(|(flow, _)| flow);
        let udp = flows.clone().filter(|flow| flow.is_udp()).count();
        (flows.count() - udp, udp)
    }

    /// Whether the packets of a flow arrive at its node.
    pub(crate) fn is_answered(&self, flow: &Flow) -> bool {
        self.sessions.get(flow).is_some_and(|session| session.unanswered_since.is_none())
    }

    /// Sends a packet of each session. `is_stopping`: the node whose UDP flows may start again. `calm_since`: the end of the last pause or delay.
    pub(crate) fn check(
        &mut self,
        (now, calm_since): (Time, Time),
        kernels: &mut [Kernel; 2],
        is_stopping: Option<usize>,
    ) -> Result<(), Broken> {
        for flow in Vec::from_iter(self.sessions.keys().copied()) {
            let (fate, node) = self.send(flow, Packet::Data, kernels);
            let session = self.sessions.get_mut(&flow).unwrap();
            match fate {
                Fate::Served if node != session.node && is_stopping != Some(session.node) => {
                    return Err("a UDP flow has started again on the other node");
                }
                Fate::Served => *session = Session { node, unanswered_since: None },
                Fate::Reset => return Err("a connection was reset"),
                Fate::Dropped | Fate::Forwarded => {
                    if now.since(calm_since.max(*session.unanswered_since.get_or_insert(now))) > PATIENCE {
                        return Err("a session hangs");
                    }
                }
            }
        }
        Ok(())
    }
}
