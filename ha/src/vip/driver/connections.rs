//! Lists and closes the connections of virtual addresses, for moves and drains.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cygnet_netlink::netfilter::steer::FLOWS_MAX;
use cygnet_netlink::sockets::flows::{self, Flow};

use crate::vip::shared::{Listed, UdpTraffic};

/// The connections that the kernel cannot list: those of QUIC have no socket of their own. Both calls may block briefly.
pub trait UnlistedConnections: Send + Sync {
    /// The connections to these addresses.
    fn list(&self, addresses: &[IpAddr]) -> Vec<Flow>;

    /// Closes those of the sorted `flows` that it has, and returns their number.
    fn close(&self, flows: &[Flow]) -> usize;
}

/// The proxy's UDP flows. Both calls may block briefly.
pub trait UdpFlows: Send + Sync {
    /// The flows to these addresses that a move keeps.
    fn list(&self, addresses: &[IpAddr]) -> Vec<UdpFlow>;

    /// Ends those of the `flows` that it has.
    fn close(&self, flows: &[Flow]);
}

/// A UDP flow of the proxy.
#[derive(Clone, Debug)]
pub struct UdpFlow {
    /// Its ports.
    pub flow: Flow,
    /// The time since its first datagram.
    pub age: Duration,
    /// What its lease depends on.
    pub traffic: UdpTraffic,
}

struct Sources {
    unlisted: Box<dyn UnlistedConnections>,
    udp: Box<dyn UdpFlows>,
}

/// The connections of the kernel, and those of the proxy, which is added later. Clones share the proxy.
#[derive(Clone, Default)]
pub struct Connections(Arc<OnceLock<Sources>>);

/// The flows that one list is to have.
pub(super) struct Query {
    pub(super) addresses: Vec<IpAddr>,
    /// How old its UDP flows must be; `None`: it has only connections.
    pub(super) udp_age_min: Option<Duration>,
}

impl Connections {
    /// Adds the proxy. Only the first call counts.
    pub fn include(&self, unlisted: impl UnlistedConnections + 'static, udp: impl UdpFlows + 'static) {
        self.0.get_or_init(|| Sources { unlisted: Box::new(unlisted), udp: Box::new(udp) });
    }

    /// Makes several lists with one pass over all connections. Each is sorted, and comes with the number of connections
    /// beyond its limit.
    pub(super) fn list(&self, queries: &[&Query]) -> Vec<Listed> {
        let addresses: Vec<IpAddr> = queries.iter().flat_map(|query| &query.addresses).copied().collect();
        let tcp = match flows::of(&addresses, usize::MAX) {
            Ok((flows, _)) => by_address(flows, |flow| flow),
            Err(error) => return vec![Listed::of(Err(error.to_string())); queries.len()],
        };
        let sources = self.0.get();
        let unlisted =
            by_address(sources.map(|it| it.unlisted.list(&addresses)).unwrap_or_default(), |flow| flow);
        let sources = sources.filter(|_| queries.iter().any(|query| query.udp_age_min.is_some()));
        let udp = by_address(sources.map(|it| it.udp.list(&addresses)).unwrap_or_default(), |udp| &udp.flow);
        let list = |query: &&Query| {
            let mut all: Vec<Flow> = of_query(&tcp, query).copied().collect();
            let beyond = all.len().saturating_sub(FLOWS_MAX);
            let selected = of_query(&udp, query).filter(|udp| query.selects(udp));
            let udp: BTreeMap<Flow, UdpTraffic> = selected.map(|udp| (udp.flow, udp.traffic)).collect();
            // The others never make a list too long, which would prevent the move.
            all.extend(udp.keys());
            all.extend(of_query(&unlisted, query));
            all.truncate(FLOWS_MAX);
            all.sort_unstable();
            all.dedup();
            Listed { udp, ..Listed::of(Ok((all, beyond))) }
        };
        queries.iter().map(list).collect()
    }

    /// Closes the sorted `flows`, and returns how many connections there were among them.
    pub(super) fn close(&self, flows: &[Flow]) -> Result<usize, String> {
        let (udp, connections): (Vec<Flow>, Vec<Flow>) = flows.iter().partition(|flow| flow.is_udp());
        if let Some(sources) = self.0.get().filter(|_| !udp.is_empty()) {
            sources.udp.close(&udp);
        }
        if connections.is_empty() {
            return Ok(0);
        }
        let unlisted = self.0.get().map_or(0, |sources| sources.unlisted.close(&connections));
        flows::close(&connections).map(|closed| closed + unlisted).map_err(|error| error.to_string())
    }
}

impl Query {
    fn selects(&self, udp: &UdpFlow) -> bool {
        self.udp_age_min.is_some_and(|age_min| udp.age >= age_min)
    }
}

fn by_address<T>(items: Vec<T>, flow_of: impl Fn(&T) -> &Flow) -> BTreeMap<IpAddr, Vec<T>> {
    let mut groups: BTreeMap<IpAddr, Vec<T>> = BTreeMap::new();
    for item in items {
        groups.entry(flow_of(&item).service.ip()).or_default().push(item);
    }
    groups
}

fn of_query<'g, T>(groups: &'g BTreeMap<IpAddr, Vec<T>>, query: &Query) -> impl Iterator<Item = &'g T> {
    query.addresses.iter().filter_map(|address| groups.get(address)).flatten()
}
