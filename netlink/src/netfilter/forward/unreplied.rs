//! Releases clients that wait for the first reply of a server that has lost its buckets. Their entries would send all
//! retransmissions to that server, for two minutes.
//!
//! A one-way UDP flow never gets a reply, so it moves too. It returns with the server's buckets, or a rolling restart would
//! leave all such flows on one server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use super::Service;
use super::plan::Endpoint;
use crate::netfilter::conntrack::{Connection, Table, Transport};

/// Maximum number of moved flows that are remembered. Further ones stay at their new server.
const DISPLACED_MAX: usize = 1 << 16;

/// Servers, each with an address of its service.
type Servers = BTreeSet<(Endpoint, SocketAddr)>;

#[derive(Debug, Default)]
pub(super) struct Unreplied {
    /// The first server of each UDP flow that has moved, by its service and its client.
    displaced: BTreeMap<(Endpoint, SocketAddr), SocketAddr>,
}

impl Unreplied {
    /// Deletes the entries of the clients that move. Listing them is slow on old kernels with large tables, so it is skipped
    /// if there can be none. `before`: `None` if the previous rules are those of another process, and may have had any server.
    pub(super) fn release(&mut self, before: Option<&[Service]>, now: &[Service]) -> io::Result<()> {
        let Some(before) = before else { return release_inherited(now) };
        let changed: Vec<&Service> = now.iter().filter(|service| !before.contains(service)).collect();
        let outdated: Vec<&Service> = before.iter().filter(|service| !now.contains(service)).collect();
        let lost = &servers(&outdated, selectable) - &servers(&changed, selectable);
        let owners = servers(&changed, bucket_owners);
        let is_back = |service: Endpoint, home: SocketAddr| owners.contains(&(service, home));
        if lost.is_empty() && !self.displaced.iter().any(|((service, _), home)| is_back(*service, *home)) {
            return Ok(());
        }
        let table = Table::open()?;
        let waiting = table.unreplied(|flow| {
            lost.contains(&(endpoint(flow), flow.server))
                || self.displaced.contains_key(&(endpoint(flow), flow.client))
        })?;
        let mut moving = Vec::new();
        for flow in waiting {
            let service = endpoint(&flow);
            let home = self.displaced.get(&(service, flow.client)).copied().unwrap_or(flow.server);
            let is_home_back = is_back(service, home);
            if lost.contains(&(service, flow.server)) || (is_home_back && flow.server != home) {
                moving.push(flow);
            }
            if flow.transport == Transport::Udp && !is_home_back && self.displaced.len() < DISPLACED_MAX {
                self.displaced.insert((service, flow.client), home);
            }
        }
        let known = servers(&Vec::from_iter(now), |service| service.servers.iter().copied().collect());
        self.displaced
            .retain(|(service, _), home| !is_back(*service, *home) && known.contains(&(*service, *home)));
        table.delete(&moving).map(drop)
    }
}

fn release_inherited(services: &[Service]) -> io::Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let ours: BTreeSet<Endpoint> = services.iter().flat_map(endpoints).collect();
    let usable = servers(&Vec::from_iter(services), selectable);
    let table = Table::open()?;
    let waiting = table.unreplied(|flow| {
        ours.contains(&endpoint(flow)) && !usable.contains(&(endpoint(flow), flow.server))
    })?;
    table.delete(&waiting).map(drop)
}

fn endpoint(flow: &Connection) -> Endpoint {
    (flow.transport, flow.service)
}

fn endpoints(service: &Service) -> impl Iterator<Item = Endpoint> {
    service.listen.iter().map(|address| (service.transport, *address))
}

fn servers(services: &[&Service], select: fn(&Service) -> BTreeSet<SocketAddr>) -> Servers {
    let mut all = Servers::new();
    for service in services {
        for server in select(service) {
            all.extend(endpoints(service).map(|endpoint| (endpoint, server)));
        }
    }
    all
}

fn bucket_owners(service: &Service) -> BTreeSet<SocketAddr> {
    let v4 = service.buckets.v4.iter().copied().map(SocketAddr::from);
    v4.chain(service.buckets.v6.iter().copied().map(SocketAddr::from)).collect()
}

/// The servers that can get a new client.
fn selectable(service: &Service) -> BTreeSet<SocketAddr> {
    let mut all = bucket_owners(service);
    all.extend(service.trials.iter().map(|trial| trial.server));
    all
}
