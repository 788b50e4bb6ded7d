//! Two hosts, one in each network, that use the balancers as their gateways. No datagram of theirs may arrive.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use cygnet_lab::inside;
use cygnet_lab::net::{Lab, Link};
use cygnet_lab::pair::{BACK, BALANCERS, FRONT, back_address, front_address};
use tokio::net::UdpSocket;
use tokio::runtime::Runtime;

use super::lock;
use crate::chaos::history::{History, Time};
use crate::chaos::topology::Name;

const OUTER: Name = "outer";
const INNER: Name = "inner";
const PORT: u16 = 9;
const INTERVAL: Duration = Duration::from_millis(200);

/// A datagram that a node has routed.
#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct Leak {
    pub node: Name,
    pub source: SocketAddr,
    pub at: Time,
}

pub(in crate::chaos) struct Transit {
    _runtime: Runtime,
    leaks: Arc<Mutex<Vec<Leak>>>,
}

impl Transit {
    /// Adds the two hosts with one address for each balancer, and starts to send in both directions.
    pub(super) fn start(lab: &mut Lab, history: &Arc<History>) -> Result<Self> {
        lab.add_node(OUTER, &[Link::new(FRONT, "front", "192.0.2.60/24")])?;
        lab.add_node(INNER, &[Link::new(BACK, "back", "10.1.0.60/24")])?;
        let (runtime, leaks) = (inside::runtime(OUTER)?, Arc::<Mutex<Vec<Leak>>>::default());
        for (number, node) in (61..).zip(BALANCERS) {
            let (outer, inner) = (Ipv4Addr::new(192, 0, 2, number), Ipv4Addr::new(10, 1, 0, number));
            for (host, interface, own, other, gateway) in [
                (OUTER, FRONT, outer, inner, front_address(node)),
                (INNER, BACK, inner, outer, back_address(node)),
            ] {
                lab.ip(host, &format!("address add {own}/24 dev {interface}"))?;
                lab.ip(host, &format!("route add {other} via {gateway}"))?;
                let socket = inside::call(host, || Ok(std::net::UdpSocket::bind((own, PORT))?))?;
                socket.set_nonblocking(true)?;
                let _context = runtime.enter();
                let (socket, history, leaks) =
                    (UdpSocket::from_std(socket)?, Arc::clone(history), Arc::clone(&leaks));
                runtime.spawn(probe(socket, other, move |source| {
                    lock(&leaks).push(Leak { node, source, at: history.now() });
                }));
            }
        }
        Ok(Self { _runtime: runtime, leaks })
    }

    pub(in crate::chaos) fn leaks(&self) -> Vec<Leak> {
        lock(&self.leaks).clone()
    }
}

/// Sends datagrams to `other`, and reports the source of each one that arrives.
async fn probe(socket: UdpSocket, other: Ipv4Addr, report: impl Fn(SocketAddr)) {
    let (mut ticks, mut buffer) = (tokio::time::interval(INTERVAL), [0]);
    loop {
        tokio::select! {
            // Sending fails while the gateway is down.
            _ = ticks.tick() => drop(socket.send_to(&[0], (other, PORT)).await),
            Ok((_, source)) = socket.recv_from(&mut buffer) => report(source),
        }
    }
}
