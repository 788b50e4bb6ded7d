//! Reads the `listen` directives of a server.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use cygnet_config::model::{Endpoint, PortRange};
use cygnet_config::{LISTENS_MAX, PROXIED_RANGE_PORTS_MAX};

use super::tree::Statement;
use super::values;
use crate::context::Context;
use crate::draft::Value;

const HTTP_PORT: u16 = 80;
/// The options that tune the socket.
const TUNING: [&str; 9] =
    ["backlog", "bind", "deferred", "fastopen", "ipv6only", "rcvbuf", "reuseport", "sndbuf", "so_keepalive"];

/// The addresses of one `listen` in `http`, each with one port; none if it is lost.
pub(super) fn addresses(listen: &Statement, context: &mut Context) -> Vec<Endpoint> {
    let ranges = ranges(listen, context);
    let addresses: Vec<_> = ranges.iter().flat_map(Endpoint::expand).collect();
    if addresses.len() > LISTENS_MAX {
        context.notes.broken(listen.directive, format!("a site listens on up to {LISTENS_MAX} ports"));
        return Vec::new();
    }
    addresses
}

/// The addresses of one `listen`, which may have a range of ports; none if it is lost, or for QUIC.
pub(super) fn ranges(listen: &Statement, context: &mut Context) -> Vec<Endpoint> {
    let notes = &mut context.notes;
    listen.args.ignore(&TUNING);
    if listen.has("quic") {
        return Vec::new();
    }
    if let Some(path) = listen.arg(0).strip_prefix("unix:") {
        return vec![Endpoint::Unix(path.into())];
    }
    let Some((ip, ports)) = parse(listen.arg(0)) else {
        notes.broken(listen.directive, "Cygnet listens on IP addresses and Unix sockets");
        return Vec::new();
    };
    if ports.len() > PROXIED_RANGE_PORTS_MAX {
        let message = format!(
            "a node proxies up to {PROXIED_RANGE_PORTS_MAX} ports of ranges; forward more in the kernel (docs/services/port-ranges.md)"
        );
        notes.broken(listen.directive, message);
        return Vec::new();
    }
    context.proxy_ports.extend(ports.clone());
    let takes_ipv4 = ip.is_ipv6() && ip.is_unspecified() && listen.has("ipv6only=off");
    let mut ips = vec![ip];
    if takes_ipv4 {
        ips.push(Ipv4Addr::UNSPECIFIED.into());
    }
    if values::split_port(listen.arg(0)).0 == "localhost" && context.files.has_ipv6_localhost() {
        ips.push(Ipv6Addr::LOCALHOST.into());
    }
    ips.into_iter()
        .filter_map(|ip| PortRange::new(SocketAddr::new(ip, *ports.start()), *ports.end()))
        .map(Endpoint::from)
        .collect()
}

/// The `listen` directives of a server for QUIC, each with its port. They add HTTP/3 to the addresses of that port.
pub(super) fn quic(server: &Statement) -> impl Iterator<Item = (&Statement, Option<u16>)> {
    let listens =
        server.block.named("listen").filter(|listen| listen.args.peek().iter().any(|word| word == "quic"));
    listens.map(|listen| (listen, parse(listen.arg(0)).map(|(_, ports)| *ports.start())))
}

/// The address of an HTTP server that has no `listen`.
pub(super) fn default_address(context: &mut Context) -> Endpoint {
    context.proxy_ports.insert(HTTP_PORT);
    SocketAddr::from((Ipv4Addr::UNSPECIFIED, HTTP_PORT)).into()
}

pub(super) fn list(addresses: &[Endpoint]) -> Value {
    Value::list(addresses.iter().map(ToString::to_string))
}

fn parse(text: &str) -> Option<(IpAddr, RangeInclusive<u16>)> {
    let (host, ports) = match values::split_port(text) {
        (ports, None) if ports.chars().all(|it| it.is_ascii_digit() || it == '-') => ("*", Some(ports)),
        split => split,
    };
    let ip = match host {
        "*" => Ipv4Addr::UNSPECIFIED.into(),
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        _ => host.trim_matches(['[', ']']).parse().ok()?,
    };
    let Some(ports) = ports else { return Some((ip, HTTP_PORT..=HTTP_PORT)) };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let range = first.parse::<u16>().ok()?..=last.parse().ok()?;
    (!range.is_empty()).then_some((ip, range))
}
