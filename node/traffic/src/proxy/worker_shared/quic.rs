//! What the workers of a process share for QUIC: its identity in the cluster, the other nodes, and a limit.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use cygnet_base::time::Time;

use crate::http3::steering::{Keys, Owner, Routes};
use crate::proxy::limits::capacity::Capacity;
use crate::proxy::limits::memory::usable_memory;

/// The memory that is set aside for each connection. It has no descriptor that would limit their number, and within its
/// windows a client can make it hold more than half of this.
const BYTES_PER_CONNECTION: usize = 512 * 1024;

#[derive(Clone, Default)]
pub struct QuicSettings {
    /// The ID of this node.
    pub node: u64,
    /// The secret that all processes of the cluster share. `None`: a random one.
    pub secret: Option<[u8; 32]>,
    /// The addresses at which other nodes pass packets to this one.
    pub relays: Vec<SocketAddr>,
    /// The most connections; further clients are refused, and use TCP. `None`: as many as the memory allows.
    pub connections_max: Option<usize>,
}

pub(crate) struct QuicShared {
    node: u16,
    process: u32,
    pub(crate) keys: Keys,
    /// `None` while the cluster is unknown.
    pub(crate) routes: ArcSwapOption<Routes>,
    /// When each other node has last responded to a ping, by its ID.
    pub(crate) pongs: ArcSwap<BTreeMap<u64, Time>>,
    /// The limit on connections whose handshake is complete.
    pub(crate) capacity: Arc<Capacity>,
}

impl QuicShared {
    pub(crate) fn new(settings: &QuicSettings) -> io::Result<Self> {
        let connections_max =
            settings.connections_max.unwrap_or_else(|| usable_memory() / BYTES_PER_CONNECTION);
        Ok(Self {
            node: settings.node as u16,
            process: u32::from_ne_bytes(random()?),
            keys: Keys::derive(&settings.secret.map_or_else(random, Ok)?),
            routes: ArcSwapOption::empty(),
            pongs: ArcSwap::default(),
            capacity: Arc::new(Capacity::new(connections_max)),
        })
    }

    pub(crate) fn owner(&self, worker: usize) -> Owner {
        Owner { node: self.node, process: self.process, worker: worker as u16 }
    }

    pub(crate) fn record_pong(&self, node: u64, now: Time) {
        self.pongs.rcu(|pongs| {
            let mut pongs = BTreeMap::clone(pongs);
            pongs.insert(node, now);
            pongs
        });
    }
}

pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    openssl::rand::rand_bytes(&mut bytes)?;
    Ok(bytes)
}
