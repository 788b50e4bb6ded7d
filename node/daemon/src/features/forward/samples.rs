//! Passes what the kernel knows about its clients to the verdict: whether a server has replied.

use cygnet_netlink::netfilter::conntrack::Connection;
use cygnet_traffic::outcome::ClientResult;
use cygnet_traffic::plan::ServicePlan;

/// No worker has clients of a forwarded service, so the samples of the first one are free.
const WORKER: usize = 0;

/// A data port may be closed, so a failure there says nothing.
pub(super) fn add(service: &ServicePlan, connection: &Connection, result: ClientResult) {
    let port = connection.service.port();
    if result != ClientResult::Served && service.settings.has_data_port(port) {
        return;
    }
    let address = service.settings.server_address(port, connection.server);
    let server = service.servers.iter().position(|server| server.address.inet() == Some(address));
    // The verdict reads only the services that have counters.
    let _ = service.state.shard(WORKER);
    service.sample(connection.client.ip(), result, server, WORKER);
}
