//! Finds the listeners that may not give clients what the operator expects. These are only facts.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{ClusterConfig, Endpoint, Page, Service, Transport};
use cygnet_config::{CLUSTER_FILE, Problem};

/// Ports at which clients use TLS from the first byte: HTTPS, submission, LDAP, DNS, IMAP, POP, SIP, AMQP,
/// Kubernetes, HTTPS again, MQTT.
const TLS_PORTS: [u16; 11] = [443, 465, 636, 853, 993, 995, 5061, 5671, 6443, 8443, 8883];

pub(super) fn findings(config: &ClusterConfig) -> Vec<Finding> {
    let routed: BTreeSet<&str> =
        config.services.iter().flat_map(|service| &service.routes).map(|route| &*route.service).collect();
    let doubled = |service: &&Service| {
        let is_plain = service.transport == Transport::Tcp && service.tls.is_none() && service.http.is_none();
        let by_name = !service.routes.is_empty() || routed.contains(&*service.name);
        is_plain && !service.dummy && (by_name || is_passed_through(service))
    };
    let doubled = config.services.iter().filter(doubled);
    let nested = doubled.filter_map(tls_within_tls).map(|it| Finding::new(Cause::NestedTls, it));
    let fixed = config.services.iter().filter_map(|service| fixed_listener(config, service));
    let exposed = config.page.iter().filter_map(exposed_page).map(|it| Finding::new(Cause::Exposure, it));
    nested.chain(fixed.map(|it| Finding::new(Cause::FragileListener, it))).chain(exposed).collect()
}

/// Finds an address in `listen` that stays on its node. A file without virtual addresses expects no failover.
fn fixed_listener(config: &ClusterConfig, service: &Service) -> Option<Problem> {
    let example = config.vips.first()?.addresses.first()?;
    let is_fixed = |at: &SocketAddr| {
        let ip = at.ip().to_canonical();
        let is_everywhere = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast();
        !is_everywhere && !config.vips.iter().any(|vip| vip.has_address(ip))
    };
    let at = service.listeners().filter_map(Endpoint::inet).find(is_fixed)?;
    let table = service.table();
    let what = format!("{at} is no virtual address, so it cannot fail over: its clients fail with its node");
    let example = SocketAddr::new(*example, at.port());
    let remedy = if service.listeners().any(|other| other.inet() == Some(example)) {
        format!("remove it when they all use {example}")
    } else {
        format!("write a virtual address, such as {example}")
    };
    Some(Problem::new(CLUSTER_FILE, format!("{table}[{}].listen", service.name), what, remedy))
}

/// Finds a page that reveals its passwords to the network, or the cluster to all clients.
fn exposed_page(page: &Page) -> Option<Problem> {
    let (key, what, remedy) = match (page.public, &page.clients, &page.tls) {
        _ if page.listen.iter().all(|address| address.ip().is_loopback()) => return None,
        (true, None, _) => (
            "page.public",
            "every client can read the page, with servers and events",
            "add `clients`, or `users` instead",
        ),
        (false, _, None) => ("page.tls", "passwords cross the network in clear text", "name a certificate"),
        _ => return None,
    };
    Some(Problem::new(CLUSTER_FILE, key, what, remedy))
}

/// Whether clients probably perform their TLS handshake with the server itself: the service listens on the server's
/// port, or on one for TLS.
fn is_passed_through(service: &Service) -> bool {
    let port = |at: &Endpoint| at.inet().map(|address| address.port());
    let servers: BTreeSet<u16> = service.servers.iter().filter_map(|server| port(&server.address)).collect();
    let mut ports = service.listen.iter().filter_map(port);
    ports.any(|port| TLS_PORTS.contains(&port) || servers.contains(&port))
}

fn tls_within_tls(service: &Service) -> Option<Problem> {
    let server = service.servers.iter().find(|server| server.tls.is_some())?;
    let key = format!("service[{}].server[{}].tls", service.name, server.name);
    let what = "clients who speak TLS with the server themselves would speak it within this TLS, and all others would reach the \
               server without any";
    let remedy = "remove it if TLS is to pass through (a check of type \"https\" or \"tls\" does not need it), or add [service.tls]";
    Some(Problem::new(CLUSTER_FILE, key, what, remedy))
}

#[cfg(test)]
mod tests {
    use cygnet_config::model::{Http, Route, TlsConnect, TlsListen};

    use super::*;
    use crate::plan::tests::one_service;

    #[test]
    fn a_listener_that_cannot_fail_over_is_reported_if_the_file_has_a_virtual_address() {
        let count = |vip: &str, listen: &str| {
            let text = format!(
                "{vip}[[service]]\nname = 'web'\nlisten = ['{listen}']\nservers = ['10.1.0.11:8080']\n"
            );
            findings(&cygnet_config::parse_cluster(&text, "c.toml").unwrap()).len()
        };
        let vip = "[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\n";
        let listeners = ["192.0.2.1:80", "192.0.2.100:80", "0.0.0.0:80", "127.0.0.1:80"];
        assert_eq!(listeners.map(|listen| count(vip, listen)), [1, 0, 0, 0]);
        assert_eq!(count("", listeners[0]), 0);
    }

    #[test]
    fn server_tls_is_reported_where_clients_may_use_passthrough() {
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let of = |listen, server, change: &dyn Fn(&mut ClusterConfig)| {
            let mut config = one_service(at(listen), &[at(server)]);
            config.services[0].servers[0].tls = Some(Box::new(TlsConnect::default()));
            change(&mut config);
            findings(&config).into_iter().map(|finding| finding.problem.key).collect::<Vec<_>>()
        };
        let told = ["service[web].server[s0].tls"];
        assert_eq!(of(6443, 6443, &|_| {}), told);
        assert_eq!(of(443, 8080, &|_| {}), told);
        assert_eq!(of(80, 443, &|_| {}), [""; 0], "plain clients, a server with TLS");
        assert_eq!(of(443, 443, &|config| config.services[0].servers[0].tls = None), [""; 0]);
        assert_eq!(
            of(443, 443, &|config| config.services[0].tls =
                Some(TlsListen::new(std::path::PathBuf::from("/c")))),
            [""; 0]
        );
        assert_eq!(of(443, 443, &|config| config.services[0].http = Some(Http::default())), [""; 0]);
        let route = Route { names: vec!["a.test".to_owned()], alpn: Vec::new(), service: "web".to_owned() };
        let routes = |config: &mut ClusterConfig| {
            config.services.push(Service { routes: vec![route.clone()], ..Service::new("front") });
        };
        assert_eq!(of(80, 443, &routes), told, "what is routed by name is TLS");
    }
}
