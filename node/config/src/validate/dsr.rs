//! Validates services with direct server return against the rest of the file.

use std::net::IpAddr;

use crate::document::section::Section;
use crate::limits::{DIRECT_SERVERS_MAX, SERVERS_MAX};
use crate::model::{Algorithm, ClusterConfig, Direct, DsrBinding, Endpoint, Service};
use crate::parse::references::References;
use crate::text::problem::{Fault, Report};
use crate::values::{self, ports, server_url};

/// Reports settings that direct server return does not support, and unknown references.
pub(crate) fn refuse_contradictions(
    section: &Section<'_>,
    service: &Service,
    report: &mut Report<'_>,
    named: &References,
) {
    let Some(direct) = &service.dsr else { return };
    // Faults were reported when the tables were first read.
    let mut quiet = Report::new("", "");
    let is_hash = matches!(service.algorithm, Algorithm::SourceHash { .. });
    if section.has("algorithm") && !is_hash {
        let what =
            "direct server return hashes the client's address, so that all nodes select the same server";
        let remedy = "write \"source-hash\" or \"source-port-hash\", or remove it";
        section.fault(report, "algorithm", Fault::new(what, remedy));
    }
    let servers = section.tables(&mut quiet, "server", "name", SERVERS_MAX);
    for server in &servers {
        let Some(address) = server.given(&mut quiet, "address", server_url::address).flatten() else {
            continue;
        };
        if let Some(fault) = unreachable(direct, &address) {
            server.fault(report, "address", fault);
        }
    }
    if servers.len() > DIRECT_SERVERS_MAX {
        let what = format!("{} servers, and {DIRECT_SERVERS_MAX} is the limit here", servers.len());
        section.fault(report, "server", Fault::new(what, "split the service"));
    }
    if let Some(inner) = section.table(&mut quiet, "dsr") {
        let vip = match &direct.binding {
            DsrBinding::Vip(name) => named.vip(name),
            DsrBinding::Interface(_) => None,
        };
        let tarpit = direct.tarpit.as_ref().and_then(|list| named.acl(list));
        for (key, fault) in [("vip", vip), ("tarpit", tarpit)] {
            if let Some(fault) = fault {
                inner.fault(report, key, fault);
            }
        }
    }
}

/// The reason why frames cannot be forwarded to a server, if there is one.
fn unreachable(direct: &Direct, server: &Endpoint) -> Option<Fault> {
    if server.named().is_some() {
        let what = "direct server return does not support host names";
        return Some(Fault::new(what, "write the server's IPv4 address and port"));
    }
    let Some(address) = server.inet() else {
        return Some(Fault::new(
            "direct server return does not support Unix sockets",
            "write the server's IPv4 address and port",
        ));
    };
    if address.is_ipv6() {
        return Some(Fault::new(
            "direct server return needs ARP, and so an IPv4 address",
            "write the server's IPv4 address and port",
        ));
    }
    if address.ip() == IpAddr::V4(direct.address) {
        let what = "that is the service's address, which every server has";
        return Some(Fault::new(what, "write the server's own address, by which ARP finds it"));
    }
    let port = direct.port.filter(|port| *port != address.port() && !ports::is_same_port(server))?;
    let what =
        format!("frames are forwarded unchanged, so they arrive at port {port}, not at {}", address.port());
    Some(Fault::new(what, format!("write port {port}; to check another port, use `check_port`")))
}

/// Reports service addresses that the cluster file also uses for something else.
pub(crate) fn refuse_conflicts(cluster: &ClusterConfig, sections: &[Section<'_>], report: &mut Report<'_>) {
    // Faults were reported when the tables were first read.
    let mut quiet = Report::new("", "");
    for (position, service) in cluster.services.iter().enumerate() {
        let Some(direct) = &service.dsr else { continue };
        let Some(what) = other_use(cluster, position, service, direct) else { continue };
        let mut name = |section: &Section<'_>| section.given(&mut quiet, "name", values::name).flatten();
        let own = sections.iter().find(|section| name(section).as_ref() == Some(&service.name));
        if let Some(inner) = own.and_then(|own| own.table(&mut quiet, "dsr")) {
            let remedy = "direct server return needs an address that is on no interface of a balancer";
            inner.fault(report, "address", Fault::new(what, remedy));
        }
    }
}

/// Describes another use of the address: as a virtual address, by a listener, by an earlier service, or by a server.
fn other_use(cluster: &ClusterConfig, position: usize, service: &Service, direct: &Direct) -> Option<String> {
    let address = IpAddr::V4(direct.address);
    if let Some(vip) = cluster.vips.iter().find(|vip| vip.has_address(address)) {
        return Some(format!("{address} is put on an interface by vip {}", vip.name));
    }
    let listens = |service: &&Service| {
        service.listen.iter().filter_map(Endpoint::inet).any(|listen| listen.ip() == address)
    };
    if let Some(other) = cluster.services.iter().find(listens) {
        return Some(format!("service {} listens on {address}", other.name));
    }
    let twin = cluster.services.iter().take(position).find(|other| {
        other.dsr.as_ref().is_some_and(|twin| {
            let overlap = twin.port.is_none() || direct.port.is_none() || twin.port == direct.port;
            let same = overlap && other.transport == service.transport;
            twin.address == direct.address && (twin.binding != direct.binding || same)
        })
    });
    if let Some(other) = twin {
        return Some(format!("service {} has {address} already", other.name));
    }
    let server = other_servers(cluster, service).find(|server| *server == address)?;
    Some(format!("{server} is a server's own address"))
}

/// The server addresses of all other services. The service's own have already been checked.
fn other_servers<'c>(cluster: &'c ClusterConfig, own: &'c Service) -> impl Iterator<Item = IpAddr> + 'c {
    let servers =
        cluster.services.iter().filter(|service| service.name != own.name).flat_map(Service::all_servers);
    servers.filter_map(|server| server.address.inet()).map(|address| address.ip())
}
