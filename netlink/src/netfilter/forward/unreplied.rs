//! Releases clients that wait for the first reply of a server that has lost its buckets. Their entries would send all
//! retransmissions to that server, for two minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use super::plan::Endpoint;
use super::{Buckets, Service};
use crate::netfilter::conntrack::Table;

/// Deletes those entries. Listing them is slow on old kernels with large tables, so it is skipped if no server has
/// lost its buckets. `before`: `None` if the previous rules are those of another process, and may have had any server.
pub(super) fn release(before: Option<&[Service]>, now: &[Service]) -> io::Result<()> {
    let Some(before) = before else {
        let serving = serving(now);
        return delete(&serving, |servers, server| !servers.contains(server));
    };
    delete(&lost(before, now), BTreeSet::contains)
}

/// A set of servers for each address of a service.
type Servers = BTreeMap<Endpoint, BTreeSet<SocketAddr>>;

/// Deletes the unreplied entries of these services that `selects` accepts, by the service's servers and their own.
fn delete(all: &Servers, selects: impl Fn(&BTreeSet<SocketAddr>, &SocketAddr) -> bool) -> io::Result<()> {
    if all.is_empty() {
        return Ok(());
    }
    let table = Table::open()?;
    let waiting = table.unreplied(|connection| {
        let servers = all.get(&(connection.transport, connection.service));
        servers.is_some_and(|servers| selects(servers, &connection.server))
    })?;
    table.delete(&waiting).map(drop)
}

/// The servers that have buckets.
fn serving(services: &[Service]) -> Servers {
    let mut all = Servers::new();
    for service in services {
        let servers = servers(&service.buckets);
        all.extend(service.listen.iter().map(|address| ((service.transport, *address), servers.clone())));
    }
    all
}

/// The servers that had buckets and have none now.
fn lost(before: &[Service], now: &[Service]) -> Servers {
    let mut lost = BTreeMap::new();
    for old in before.iter().filter(|service| !now.contains(service)) {
        let had = servers(&old.buckets);
        for address in &old.listen {
            let is_same = |new: &&Service| new.transport == old.transport && new.listen.contains(address);
            let have = now.iter().find(is_same).map(|new| servers(&new.buckets)).unwrap_or_default();
            let gone: BTreeSet<SocketAddr> = had.difference(&have).copied().collect();
            if !gone.is_empty() {
                lost.insert((old.transport, *address), gone);
            }
        }
    }
    lost
}

fn servers(buckets: &Buckets) -> BTreeSet<SocketAddr> {
    let v4 = buckets.v4.iter().copied().map(SocketAddr::from);
    v4.chain(buckets.v6.iter().copied().map(SocketAddr::from)).collect()
}
