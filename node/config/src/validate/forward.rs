//! Validates services with `forward = "kernel"`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cygnet_base::vip::Mode;

use crate::document::section::Section;
use crate::limits::KERNEL_SERVERS_MAX;
use crate::model::{
    AclEntry, AclMatch, Algorithm, ClusterConfig, DataPath, Endpoint, Server, Service, Transport, Vip,
};
use crate::text::problem::{Fault, Report};
use crate::values;

/// Reports values that kernel forwarding cannot implement. `vips`: whether all virtual addresses could be parsed.
pub(crate) fn refuse_contradictions(
    cluster: &ClusterConfig,
    sections: &[Section<'_>],
    vips: bool,
    report: &mut Report<'_>,
) {
    // Faults were reported when the tables were first read.
    let mut quiet = Report::new("", "");
    for service in cluster.services.iter().filter(|service| service.data_path() == DataPath::Kernel) {
        let mut name = |section: &Section<'_>| section.given(&mut quiet, "name", values::name).flatten();
        let Some(section) = sections.iter().find(|section| name(section).as_ref() == Some(&service.name))
        else {
            continue;
        };
        let listen = if vips { unfit_listener(cluster, service) } else { None };
        let faults = [
            ("algorithm", unfit_algorithm(section, service)),
            ("listen", listen),
            ("server", unfit_server(service)),
            ("clients", unfit_list(cluster, service)),
            ("source", if vips { unfit_source(cluster, service) } else { None }),
            ("direct_return", unfit_direct(service)),
        ];
        for (key, fault) in faults {
            if let Some(fault) = fault {
                section.fault(report, key, fault);
            }
        }
    }
}

fn unfit_algorithm(section: &Section<'_>, service: &Service) -> Option<Fault> {
    let fits = matches!(service.algorithm, Algorithm::SourceHash { .. } | Algorithm::Priority);
    (section.has("algorithm") && !fits).then(|| {
        let what =
            "the kernel chooses servers by the client's address, so that both nodes choose the same one";
        Fault::new(what, "write \"source-port-hash\" (the default here), \"source-hash\" or \"priority\"")
    })
}

/// The address must be one that moves, or nothing would be gained.
fn unfit_listener(cluster: &ClusterConfig, service: &Service) -> Option<Fault> {
    let is_virtual = |ip: IpAddr| cluster.vips.iter().any(|vip| vip.has_address(ip));
    if service.listen.is_empty() {
        return Some(Fault::new("the service listens nowhere", "write a virtual address and its port"));
    }
    let wrong = service.listen.iter().find(|at| !at.inet().is_some_and(|at| is_virtual(at.ip())));
    if let Some(wrong) = wrong {
        let what = format!("{wrong} is no virtual address, and only those move to another node");
        let remedy = "write the address of a [[vip]] with the port, or remove forward = \"kernel\"";
        return Some(Fault::new(what, remedy));
    }
    let listens =
        |vip: &&Vip| service.listen.iter().any(|at| at.inet().is_some_and(|at| vip.has_address(at.ip())));
    if let Some(vip) = cluster.vips.iter().filter(|vip| vip.virtual_mac).find(listens) {
        let what = format!("vip {} has a virtual MAC, whose interface comes and goes with it", vip.name);
        return Some(Fault::new(what, "remove `virtual_mac` there, or remove forward = \"kernel\""));
    }
    let served = |at: &&Endpoint| {
        let is_ipv4 = |at: &Endpoint| at.inet().map(|at| at.is_ipv4());
        service
            .servers
            .iter()
            .any(|server| server.address.named().is_some() || is_ipv4(&server.address) == is_ipv4(at))
    };
    let alone = service.listen.iter().find(|at| !served(at)).filter(|_| !service.servers.is_empty())?;
    let what =
        format!("no server has an address of the family of {alone}, and the kernel does not translate");
    Some(Fault::new(what, "add the servers' addresses of that family, or remove this one"))
}

fn unfit_server(service: &Service) -> Option<Fault> {
    let listens =
        |is_ipv4| service.listen.iter().filter_map(Endpoint::inet).any(|at| at.is_ipv4() == is_ipv4);
    for server in service.all_servers() {
        if server.address.named().is_some() {
            continue;
        }
        let Some(address) = server.address.inet() else {
            let what = format!("server {} is a Unix socket, to which no packets go", server.name);
            return Some(Fault::new(what, "write its address and port, or remove forward = \"kernel\""));
        };
        if address.ip().is_loopback() {
            let what = format!("server {} ({address}) is each node itself", server.name);
            return Some(Fault::new(what, "write an address that both nodes reach"));
        }
        if !service.listen.is_empty() && !listens(address.is_ipv4()) {
            let what = format!(
                "server {} ({address}) is of a family in which the service has no address",
                server.name
            );
            return Some(Fault::new(what, "remove it, or add a virtual address of its family to `listen`"));
        }
    }
    let count = service.servers.len();
    (count > KERNEL_SERVERS_MAX).then(|| {
        let what = format!("{count} servers, and {KERNEL_SERVERS_MAX} is the limit with the kernel");
        Fault::new(what, "split the service")
    })
}

fn unfit_list(cluster: &ClusterConfig, service: &Service) -> Option<Fault> {
    let name = service.clients.as_ref()?;
    let list = cluster.acls.iter().find(|acl| acl.name == *name)?;
    let remedy = "write networks, or remove forward = \"kernel\"";
    if list.names_countries() {
        let what = format!("access list {name} names countries, which the kernel does not know");
        return Some(Fault::new(what, remedy));
    }
    let has_gaps = |entry: &&AclEntry| match entry.who {
        AclMatch::V4 { mask, .. } => mask.to_bits().leading_ones() != mask.to_bits().count_ones(),
        _ => false,
    };
    let odd = list.entries.iter().find(has_gaps)?;
    Some(Fault::new(format!("access list {name}: \"{odd}\" is no network"), remedy))
}

/// The address that servers see goes with the connections, so it must be where their virtual address is.
fn unfit_source(cluster: &ClusterConfig, service: &Service) -> Option<Fault> {
    let at_same_address = |other: &&Service| {
        let ips = |service: &Service| {
            service.listen.iter().filter_map(|at| Some(at.inet()?.ip())).collect::<Vec<_>>()
        };
        let own = ips(service);
        other.data_path() == DataPath::Kernel && ips(other).iter().any(|ip| own.contains(ip))
    };
    let mut others = cluster.services.iter().filter(at_same_address);
    if let Some(other) = others.find(|other| other.source != service.source) {
        let what = format!("service {} has the same virtual address and another `source`", other.name);
        return Some(Fault::new(what, "write the same in both, or give each a virtual address of its own"));
    }
    let source = service.source?;
    let with = |address: IpAddr| cluster.vips.iter().find(|vip| vip.has_address(address));
    let Some(inside) = with(source) else {
        let what = format!("{source} stays on its node, and the connections go to another one");
        let remedy = "write a virtual address of the servers' network, or remove it";
        return Some(Fault::new(what, remedy));
    };
    let moves_along = |outside: &&Vip| {
        outside.name == inside.name
            // The daemon that holds them keeps them together.
            || (inside.mode == Mode::Watch && outside.mode == Mode::Watch)
            || (inside.sync_group.is_some() && outside.sync_group == inside.sync_group)
    };
    let mut outside = service.listen.iter().filter_map(|at| with(at.inet()?.ip()));
    let alone = outside.find(|outside| !moves_along(outside))?;
    let what = format!("vip {} and vip {} may be on two nodes", inside.name, alone.name);
    let remedy = if inside.mode == alone.mode {
        "write the same `sync_group` in both, so that they move together"
    } else {
        "write the same `mode` in both, and with mode = \"hold\" the same `sync_group`"
    };
    Some(Fault::new(what, remedy))
}

/// Packets go on to servers as they are, so nothing in them can change.
fn unfit_direct(service: &Service) -> Option<Fault> {
    if !service.direct_return {
        return None;
    }
    for (key, is_set) in [("transparent", service.transparent), ("source", service.source.is_some())] {
        if is_set {
            let what = format!("servers get the packets of clients as they are, and `{key}` changes nothing");
            return Some(Fault::new(what, format!("remove `{key}`")));
        }
    }
    if service.client_rate.is_some() && service.transport == Transport::Udp {
        let what = "nothing is known of the flows of datagrams then, so `client_rate` cannot count them";
        return Some(Fault::new(what, "remove `client_rate`"));
    }
    let ranges = service.listen.iter().filter_map(Endpoint::range);
    let ports: BTreeSet<u16> = ranges.flat_map(|range| [range.first().port(), range.last_port()]).collect();
    let other = |server: &&Server| {
        let port = match &server.address {
            Endpoint::Named(host) => host.port,
            address => address.inet().map(|address| address.port()),
        };
        !server.same_port && ports.iter().any(|listen| Some(*listen) != port)
    };
    let server = service.all_servers().find(other)?;
    let what =
        format!("server {} has another port than the service, and clients ask for that one", server.name);
    Some(Fault::new(what, "write the same port in `listen` and for each server, or `*` for the servers"))
}

/// Whether an address leaves its old holder as soon as no TCP connection needs it: programs on the nodes may be clients of
/// its kernel services, and no proxied UDP service has responses to send from it.
pub(crate) fn is_released_early(cluster: &ClusterConfig, vip: &Vip) -> bool {
    services_on(cluster, vip).any(|service| service.data_path() == DataPath::Kernel)
        && !has_proxied_udp(cluster, vip)
}

/// Whether a proxied UDP service listens on the address.
pub(crate) fn has_proxied_udp(cluster: &ClusterConfig, vip: &Vip) -> bool {
    services_on(cluster, vip)
        .any(|service| service.data_path() == DataPath::Proxy && service.transport == Transport::Udp)
}

fn services_on<'c>(cluster: &'c ClusterConfig, vip: &'c Vip) -> impl Iterator<Item = &'c Service> {
    cluster.services.iter().filter(|service| {
        let mut addresses = service.listen.iter().filter_map(Endpoint::inet).map(|at| at.ip());
        addresses.any(|address| address.is_unspecified() || vip.has_address(address))
    })
}
