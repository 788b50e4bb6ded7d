//! Which connections and flows are open, for people who ask who causes the load; and closing some of them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::time::Time;
use ipnet::IpNet;

use super::connection::Connection;
use super::engine::Engine;
use super::slots::Key;
use super::stage::Outcome;
use super::udp::OpenFlow;

/// The most connections that are ended in one turn; each takes some 10 us.
const ENDED_PER_TURN: usize = 256;

/// The connections that are meant: those that have all of this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Which {
    /// [`Open::id`].
    pub id: Option<u64>,
    pub client: Option<IpNet>,
    pub service: Option<String>,
    pub server: Option<String>,
}

impl Which {
    /// Whether such a connection is meant.
    #[must_use]
    pub fn has(&self, id: Option<u64>, client: SocketAddr, service: &str, server: Option<&str>) -> bool {
        self.id.is_none_or(|wanted| id == Some(wanted))
            && self.client.is_none_or(|network| network.contains(&client.ip().to_canonical()))
            && self.service.as_deref().is_none_or(|wanted| wanted == service)
            && self.server.as_deref().is_none_or(|wanted| server == Some(wanted))
    }
}

/// A TCP connection, or the datagrams of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The number that its lines in a log have, too; `None`: datagrams.
    pub id: Option<u64>,
    /// 0.0.0.0:0 for a client of a Unix socket.
    pub client: SocketAddr,
    /// The balancer in front that has named the client.
    pub front: Option<SocketAddr>,
    pub service: Arc<str>,
    /// `None`: there is none yet.
    pub server: Option<Arc<str>>,
    pub age: Duration,
    /// Since bytes have moved.
    pub idle: Duration,
    /// Bytes so far.
    pub from_client: u64,
    pub to_client: u64,
    /// The kernel forwards it; ages and bytes are 0 unless the kernel counts them.
    pub by_kernel: bool,
    /// The id of the old process that carries it after an upgrade; `None`: this process.
    pub process: Option<u32>,
}

impl Engine {
    fn those(&self, which: &Which) -> impl Iterator<Item = (Key, u64, &Connection)> {
        let worker = self.local.worker.index;
        self.connections.iter().filter_map(move |(key, connection)| {
            let (id, server) = (key.name(worker), connection.server_name().map(|name| &**name));
            let is_meant =
                which.has(Some(id), connection.client().peer, &connection.client().service.name, server);
            is_meant.then_some((key, id, connection))
        })
    }

    /// At most `limit` of those that are meant.
    pub(super) fn open(&self, which: &Which, limit: usize) -> Vec<Open> {
        let open = self.those(which).map(|(key, id, connection)| {
            let (age, idle) = self.local.timeouts.ages(key.index());
            Open {
                id: Some(id),
                client: connection.client().peer,
                front: connection.client().front(),
                service: Arc::clone(&connection.client().service.name),
                server: connection.server_name().cloned(),
                age,
                idle,
                from_client: connection.client().bytes_in,
                to_client: connection.client().bytes_out,
                by_kernel: false,
                process: None,
            }
        });
        let flows = self.udp.open_flows(self.local.now).filter_map(|flow| {
            let OpenFlow { client, service, server, begun, seen, from_client, to_client } = flow;
            let is_meant = which.has(None, client, service, Some(server));
            let since = |time: Time| self.local.now.since(time);
            is_meant.then(|| Open {
                id: None,
                client,
                front: None,
                service: Arc::clone(service),
                server: Some(Arc::clone(server)),
                age: since(begun),
                idle: since(seen),
                from_client,
                to_client,
                by_kernel: false,
                process: None,
            })
        });
        open.chain(flows).take(limit).collect()
    }

    /// Ends those that are meant, in this turn and the next ones. Returns how many there are.
    pub(super) fn end_those(&mut self, which: &Which) -> usize {
        let those: Vec<Key> = self.those(which).map(|(key, ..)| key).collect();
        let flows = self.udp.end_flows(self.local.now, |client, service, server| {
            which.has(None, client, service, Some(server))
        });
        let count = those.len() + flows;
        self.to_end.extend(those);
        count
    }

    pub(super) fn end_some(&mut self) {
        for _ in 0..ENDED_PER_TURN {
            let Some(key) = self.to_end.pop() else { return };
            self.end(key, Outcome::Killed);
        }
    }
}
