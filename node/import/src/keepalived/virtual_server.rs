//! Translates a `virtual_server` of IPVS into a service that the kernel forwards.

use std::net::SocketAddr;

use cygnet_config::{LISTENS_MAX, WEIGHT_MAX};

use super::checker;
use super::tree::{Statement, ip, parsed, word};
use crate::context::Context;
use crate::draft::names::Names;
use crate::draft::{Table, Value};
use crate::pair::Vip;
use crate::report::{Notes, Severity};

/// The port of a virtual server that takes all ports, and passes each on unchanged.
const ALL_PORTS: u16 = 0;

/// Returns the service, whose name is not unique yet.
pub(super) fn translate(
    server: &Statement,
    root: &Statement,
    vips: &[Vip],
    context: &mut Context,
) -> Option<Table> {
    let notes = &mut context.notes;
    if server.all("real_server sorry_server").next().is_none() {
        server.judge(Severity::NotNeeded, "keepalived ignores a virtual server without real servers", notes);
        return None;
    }
    notes.translated(server.directive);
    let transport = server.setting("protocol", notes, word).unwrap_or_default();
    let listen = listen_addresses(server, root, notes);
    let transport_name = transport.value.to_lowercase();
    let Some(first) = listen.first().filter(|_| matches!(&*transport_name, "" | "tcp" | "udp")) else {
        server.judge(
            Severity::Lost,
            "the virtual server is left out: a service needs TCP or UDP, an address and a port",
            notes,
        );
        return None;
    };
    let mut service = Table::new([server.directive]);
    let takes_all = listen.iter().all(|it| it.port() == ALL_PORTS);
    let name = if takes_all { "ipvs-all".to_owned() } else { format!("ipvs-{}", first.port()) };
    service.set("name", name, None);
    service.set("listen", Value::list(listen.iter().map(|it| address_text(*it, "1-65535"))), None);
    if transport_name == "udp" {
        service.set("transport", "udp", transport.source);
    }

    let reals: Vec<_> =
        server.all("real_server").filter_map(|it| Some((it, endpoint(it, first.port(), notes)?))).collect();
    let is_forwarded = forwarding(server, &listen, &reals, vips, &mut service, notes);
    scheduler(server, is_forwarded, &mut service, notes);
    let check = checker::translate(server, &reals, transport_name == "udp", notes);
    let is_direct = service.get("direct_return").is_some();

    let mut names = Names::default();
    // These schedulers ignore every weight but 0.
    let has_weights =
        server.all("lb_algo lvs_sched").last().is_none_or(|it| !matches!(it.word(1), "rr" | "lc"));
    let default_weight = server.setting("weight", notes, parsed::<u32>).map_or(1, |it| it.value);
    let weights: Vec<_> =
        reals.iter().map(|(real, _)| real.setting("weight", notes, parsed::<u32>)).collect();
    let weights: Vec<_> =
        weights.iter().map(|it| it.as_ref().map_or(default_weight, |it| it.value)).collect();
    let heaviest = weights.iter().copied().max().unwrap_or(1).max(1);
    let is_by_priority = service.get("algorithm") == Some(&"priority".into());
    for (index, ((real, address), weight)) in reals.iter().zip(&weights).enumerate() {
        if *weight == 0 {
            let how = "the server is left out, because it gets no new clients: add it when it is needed";
            notes.different(real.directive, how);
            continue;
        }
        let mut table = Table::new([real.directive]);
        // Direct routing cannot change the port, so keepalived uses that of a real server only for its checks.
        let port = if is_direct || takes_all { first.port() } else { address.port() };
        table.set("name", names.unique(&address.ip().to_string()), None);
        table.set("address", address_text(SocketAddr::new(address.ip(), port), "*"), None);
        if is_by_priority {
            table.set("priority", heaviest - weight, None);
        } else if has_weights && weights.iter().any(|other| other != weight && *other != 0) {
            let scale = f64::from(WEIGHT_MAX).min(f64::from(heaviest)) / f64::from(heaviest);
            table.set("weight", (f64::from(*weight) * scale).round().max(1.0) as u32, None);
        }
        if let Some(check_port) = check.as_ref().map(|(_, ports)| ports[index]).filter(|it| *it != port) {
            table.set("check_port", check_port, None);
        }
        notes.translated(real.directive);
        service.push("server", table);
    }
    if let Some((check, _)) = check {
        service.set("when_none", "refuse", None).set_table("check", check);
    }
    emergency(server, first.port(), &mut service, notes);
    Some(service)
}

/// `all` stands for [`ALL_PORTS`].
fn address_text(address: SocketAddr, all: &str) -> String {
    match address {
        _ if address.port() != ALL_PORTS => address.to_string(),
        SocketAddr::V4(address) => format!("{}:{all}", address.ip()),
        SocketAddr::V6(address) => format!("[{}]:{all}", address.ip()),
    }
}

/// Parses `KEYWORD ADDRESS [PORT]`.
fn endpoint(statement: &Statement, default_port: u16, notes: &mut Notes) -> Option<SocketAddr> {
    let port = parsed(statement.word(2)).filter(|port| *port != 0).unwrap_or(default_port);
    let address = ip(statement.word(1));
    if address.is_none() {
        statement.judge(Severity::Lost, "the server is left out, because its address is not valid", notes);
    }
    Some(SocketAddr::new(address?, port))
}

fn listen_addresses(server: &Statement, root: &Statement, notes: &mut Notes) -> Vec<SocketAddr> {
    if server.word(1) != "group" {
        // IPVS accepts all ports only with persistence.
        let is_persistent = server.all("persistence_timeout").next().is_some();
        return match (ip(server.word(1)), server.word(2)) {
            (Some(ip), "" | "0") if is_persistent => vec![SocketAddr::new(ip, ALL_PORTS)],
            (_, port) => range(server.word(1), port).unwrap_or_default(),
        };
    }
    let mut listen = Vec::new();
    for group in root.all("virtual_server_group").filter(|group| group.word(1) == server.word(2)) {
        notes.translated(group.directive);
        for entry in &group.block {
            match range(entry.word(0), entry.word(1)).filter(|it| listen.len() + it.len() <= LISTENS_MAX) {
                Some(addresses) => {
                    notes.translated(entry.directive);
                    listen.extend(addresses);
                }
                None => notes.lost(entry.directive, format!("left out: a service listens on at most {LISTENS_MAX} addresses with ports, and on no firewall mark")),
            }
        }
    }
    listen
}

/// Parses an address, or a range of IPv4 addresses as `192.0.2.1-9`, with a port.
fn range(addresses: &str, port: &str) -> Option<Vec<SocketAddr>> {
    let port = parsed(port).filter(|port| *port != 0)?;
    let Some((first, last)) = addresses.split_once('-') else {
        return Some(vec![SocketAddr::new(ip(addresses)?, port)]);
    };
    let [a, b, c, first] = parsed::<std::net::Ipv4Addr>(first)?.octets();
    let last: u8 = parsed(last.strip_prefix(&format!("{a}.{b}.{c}.")).unwrap_or(last))?;
    Some((first..=last).map(|host| SocketAddr::from(([a, b, c, host], port))).collect())
}

/// Sets the data path, and returns whether it is the kernel's.
fn forwarding(
    server: &Statement,
    listen: &[SocketAddr],
    reals: &[(&Statement, SocketAddr)],
    vips: &[Vip],
    service: &mut Table,
    notes: &mut Notes,
) -> bool {
    let method = |text: &str| ["NAT", "DR", "TUN"].into_iter().find(|method| *method == text);
    let own = server.setting("lb_kind lvs_method", notes, method);
    let of_reals: Vec<_> =
        reals.iter().filter_map(|(real, _)| real.setting("lvs_method", notes, method)).collect();
    let (method, source) =
        own.as_ref().or(of_reals.first()).map_or(("NAT", None), |it| (it.value, it.source));
    for other in of_reals.iter().filter(|other| other.value != method).filter_map(|other| other.source) {
        notes.lost(other, "all servers of a service get their packets in the same way");
    }
    server.all("ip_family").for_each(|it| notes.not_needed(it.directive, "the addresses show the family"));

    let is_movable =
        |at: &SocketAddr| vips.iter().any(|vip| vip.addresses.contains(&at.ip()) && !vip.has_virtual_mac);
    let is_reachable =
        |at: &SocketAddr| !at.ip().is_loopback() && listen.iter().any(|it| it.is_ipv4() == at.is_ipv4());
    let subject = source.unwrap_or(server.directive);
    if method == "TUN" {
        notes.lost(
            subject,
            "there are no tunnels: the service is proxied, and servers must listen on their own addresses",
        );
    } else if !listen.iter().all(is_movable) || !reals.iter().all(|(_, at)| is_reachable(at)) {
        let how = "the service is proxied, so servers see the node as their client: the kernel forwards only from a \
                   virtual address without a virtual MAC, to other machines";
        notes.lost(subject, how);
    } else {
        service.set("forward", "kernel", source);
        service.set(if method == "DR" { "direct_return" } else { "transparent" }, true, source);
        return true;
    }
    false
}

fn scheduler(server: &Statement, is_forwarded: bool, service: &mut Table, notes: &mut Notes) {
    let given = server.setting("lb_algo lvs_sched", notes, word);
    let (name, source) = given.as_ref().map_or(("wlc", None), |it| (it.value.as_str(), it.source));
    let subject = source.unwrap_or(server.directive);
    let flags: Vec<_> = server.all("sh-port mh-port sh-fallback mh-fallback flag-1 flag-2 flag-3").collect();
    flags.iter().for_each(|flag| notes.translated(flag.directive));
    let hashes_port = flags.iter().any(|flag| flag.keyword().ends_with("port") || flag.keyword() == "flag-2");
    // keepalived's default for the keyword without an argument.
    let timeout = |text: &str| if text.is_empty() { Some(360) } else { parsed::<u64>(text) };
    let persistence = server.setting("persistence_timeout", notes, timeout).filter(|it| it.value > 0);

    let algorithm = match name {
        "fo" => "priority",
        "sh" | "mh" => {
            notes.different(subject, "the hash is another one, so clients change their server once");
            if hashes_port && persistence.is_none() { "source-port-hash" } else { "source-hash" }
        }
        _ if is_forwarded && persistence.is_some() => {
            let how = "a hash of the client's address keeps it on one server, without a timeout and regardless of the load";
            notes.different(persistence.as_ref().and_then(|it| it.source).unwrap_or(subject), how);
            "source-hash"
        }
        _ if is_forwarded => {
            notes.different(
                subject,
                "a hash of the client's address and port selects the server, regardless of the load",
            );
            "source-port-hash"
        }
        "rr" | "wrr" => "round-robin",
        "lc" | "wlc" => "least-connections",
        _ => {
            notes.different(subject, "the server with the fewest connections is selected");
            "least-connections"
        }
    };
    service.set("algorithm", algorithm, source);
    if let Some(persistence) = persistence.filter(|_| !is_forwarded) {
        service.set("sticky", std::time::Duration::from_secs(persistence.value), persistence.source);
    }
}

fn emergency(server: &Statement, port: u16, service: &mut Table, notes: &mut Notes) {
    if let Some(source) =
        server.setting("quorum", notes, parsed::<u32>).filter(|it| it.value > 1).and_then(|it| it.source)
    {
        notes.lost(source, "the service runs as long as one server is up");
    }
    let Some(sorry) = server.last("sorry_server", notes) else { return };
    if let Some(address) = endpoint(sorry, port, notes) {
        let mut table = Table::new([sorry.directive]);
        table.set("address", address_text(address, "*"), None);
        // A server that only apologizes has an open port, but hardly the path or protocol of another check.
        let only_connects = service.table_mut("check").is_none_or(|check| check.texts("type") == ["tcp"]);
        service.set_table("emergency", table);
        let severity = if only_connects { Severity::Different } else { Severity::Lost };
        let how = "the emergency server gets clients only while it passes the service's check";
        notes.remark(sorry.directive, severity, how);
    }
    for method in server.all("sorry_server_lvs_method") {
        let own = if service.get("direct_return").is_some() { "DR" } else { "NAT" };
        if method.word(1) == own {
            notes.translated(method.directive);
        } else {
            notes.lost(method.directive, "all servers of a service get their packets in the same way");
        }
    }
}
