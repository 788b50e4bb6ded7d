//! Writes the defaults that HAProxy, nginx and keepalived share, wherever Cygnet has another one.

use cygnet_config::model::PortRange;

use crate::draft::{SERVICES, Table};

pub(super) fn write(cluster: &mut Table) {
    for kind in SERVICES {
        // A site that refuses TLS has no settings.
        for service in cluster.tables_mut(kind).iter_mut().filter(|it| it.texts("tls") != ["refuse"]) {
            write_in(service);
        }
    }
}

fn write_in(service: &mut Table) {
    let is_proxied_tcp = service.texts("transport") != ["udp"] && service.texts("forward") != ["kernel"];
    if is_proxied_tcp && service.get("keepalive").is_none() {
        service.set("keepalive", false, None);
    }
    if has_session_ports(service) && service.get("algorithm").is_none() {
        service.set("algorithm", "round-robin", None);
    }
    if service.balances_requests() && has_choice(service) && service.get("max_fails").is_none() {
        service.set("max_fails", 0_u32, None);
    }
    let has_clients = service.accepts_clients();
    if let Some(http) =
        service.table_mut("http").filter(|http| has_clients && http.get("forwarded").is_none())
    {
        http.set("forwarded", "keep", None);
    }
}

/// Whether the service has a range, and a server with the port `*`. Only such a service has `data_ports`.
fn has_session_ports(service: &Table) -> bool {
    let mut listening = service.texts("listen").into_iter().filter_map(|text| text.parse::<PortRange>().ok());
    service.get("data_ports").is_some() && listening.any(|range| !range.is_single())
}

/// Whether the service, or one of its rules, may have several servers. A passive check never takes out the only one.
fn has_choice(service: &Table) -> bool {
    let servers = service.tables("server");
    let is_srv = |address: &&str| address.starts_with('_');
    let expands =
        |server: &Table| server.get("resolve").is_some() || server.texts("address").iter().any(is_srv);
    servers.len() + service.texts("servers").len() > 1
        || servers.iter().any(expands)
        || service.tables("rule").iter().any(|rule| rule.texts("servers").len() > 1)
}
