//! Releases clients that wait for the first reply of a server that has lost its buckets. Their entries would send all
//! retransmissions to that server, for two minutes.
//!
//! A one-way UDP flow never gets a reply, so it moves too. It returns with the server's buckets, or a rolling restart would
//! leave all such flows on one server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use super::Service;
use super::endpoint::{Endpoint, find_endpoint};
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
        let usable = servers(&changed, selectable);
        let lost = &servers(&outdated, selectable) - &usable;
        let owners = servers(&changed, bucket_owners);
        let is_back = |service: Endpoint, home: SocketAddr| owners.contains(&(service, home));
        if lost.is_empty() && !self.displaced.iter().any(|((service, _), home)| is_back(*service, *home)) {
            return Ok(());
        }
        let (old, new) = (Index::of(before), Index::of(now));
        // A flow's port may be in another range now.
        let is_lost = |flow: &Connection| {
            old.find(flow).is_some_and(|it| lost.contains(&it))
                && !new.find(flow).is_some_and(|it| usable.contains(&it))
        };
        let find = |flow: &Connection| new.find(flow).or_else(|| old.find(flow));
        let table = Table::open()?;
        let waiting = table.unreplied(|flow| {
            is_lost(flow)
                || find(flow).is_some_and(|(service, _)| self.displaced.contains_key(&(service, flow.client)))
        })?;
        let mut moving = Vec::new();
        for flow in waiting {
            let Some((service, server)) = find(&flow) else { continue };
            let home = self.displaced.get(&(service, flow.client)).copied().unwrap_or(server);
            let is_home_back = is_back(service, home);
            if is_lost(&flow) || (is_home_back && server != home) {
                moving.push(flow);
            }
            if flow.transport == Transport::Udp && !is_home_back && self.displaced.len() < DISPLACED_MAX {
                self.displaced.insert((service, flow.client), home);
            }
        }
        let known = servers(&Vec::from_iter(now), |service| service.servers.iter().copied().collect());
        self.displaced
            .retain(|(service, _), home| !is_back(*service, *home) && known.contains(&(*service, *home)));
        table.delete_unreplied(&moving)
    }
}

fn release_inherited(services: &[Service]) -> io::Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let index = Index::of(services);
    let usable = servers(&Vec::from_iter(services), selectable);
    let table = Table::open()?;
    let waiting = table.unreplied(|flow| index.find(flow).is_some_and(|it| !usable.contains(&it)))?;
    table.delete_unreplied(&waiting)
}

/// Services by their ports.
struct Index<'s>(BTreeMap<Endpoint, &'s Service>);

impl<'s> Index<'s> {
    fn of(services: &'s [Service]) -> Self {
        Self(services.iter().flat_map(|service| endpoints(service).map(move |at| (at, service))).collect())
    }

    /// The ports of a flow's service, and its server.
    fn find(&self, flow: &Connection) -> Option<(Endpoint, SocketAddr)> {
        let (endpoint, service) = find_endpoint(&self.0, flow.transport, flow.service)?;
        Some((*endpoint, service.server_of(flow.service.port(), flow.server)))
    }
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
