//! Connection counts per server, for the status and the metrics.

use std::collections::HashMap;
use std::net::SocketAddr;

use cygnet_netlink::netfilter::conntrack::Transport;

use super::Connections;
use super::endpoints::Endpoint;

impl Connections {
    /// This node's number of connections for each pair of service address and server address.
    #[must_use]
    pub fn by_server(&self) -> Vec<((Transport, SocketAddr, SocketAddr), u64)> {
        let mut counts: HashMap<(u16, u16), u64> = HashMap::new();
        self.own
            .iter()
            .for_each(|item| *counts.entry((item.key.service, item.route.server)).or_default() += 1);
        let counted = counts.into_iter().filter_map(|((service, server), count)| {
            let (service, server) = (self.endpoints.get(service)?, self.endpoints.get(server)?);
            let address = |endpoint: &Endpoint| SocketAddr::new(endpoint.address, endpoint.port);
            Some(((service.transport, address(service), address(server)), count))
        });
        counted.collect()
    }
}
