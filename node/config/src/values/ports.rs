//! Addresses with more than one port: ranges in `listen`, `*` in the address of a server, and data ports.

use std::ops::RangeInclusive;

use toml::Value;
use toml::de::DeValue;

use super::http_values::list;
use super::{Checked, listen_inet, quoted, server};
use crate::limits::LISTENS_MAX;
use crate::model::{Endpoint, PortRange};
use crate::text::problem::Fault;

/// The port of a server with `*` until its service's control port is known. No file can give a server this port.
pub(crate) const SAME_PORT: u16 = 0;

/// A listening address with a range of ports, if the text looks like one.
pub(super) fn range(value: &DeValue<'_>) -> Option<Checked<Endpoint>> {
    let given = value.as_str()?;
    let (host, ports) = given.rsplit_once(':')?;
    if ports == "*" {
        let what = format!("{} has no port; only a server can have `*`", quoted(given));
        return Some(Err(Fault::new(what, "write a port or a range, such as \"192.0.2.100:30000-30999\"")));
    }
    let (first, last) = ports.split_once('-')?;
    first.bytes().all(|byte| byte.is_ascii_digit()).then(|| read_range(given, host, first, last))
}

fn read_range(given: &str, host: &str, first: &str, last: &str) -> Checked<Endpoint> {
    let (Some(first), Some(last)) = (port(first), port(last)) else {
        let what = format!("{} has no range of ports from 1 to 65535", quoted(given));
        return Err(Fault::new(
            what,
            "write the first and the last port, such as \"192.0.2.100:30000-30999\"",
        ));
    };
    let address = listen_inet(&DeValue::String(format!("{host}:{first}").into()))?;
    PortRange::new(address, last).map(Endpoint::from).ok_or_else(|| {
        let what = format!("{} ends before it begins", quoted(given));
        Fault::new(what, format!("write \"{host}:{last}-{first}\""))
    })
}

/// A list of ports and ranges of ports, which may be empty. Their order has no meaning.
pub(crate) fn data_ports(value: &DeValue<'_>) -> Checked<Vec<RangeInclusive<u16>>> {
    if value.as_array().is_some_and(|all| all.is_empty()) {
        return Ok(Vec::new());
    }
    let mut all = list(value, LISTENS_MAX, port_or_range)?;
    all.sort_by_key(|ports| (*ports.start(), *ports.end()));
    Ok(all)
}

fn port_or_range(value: &DeValue<'_>) -> Checked<RangeInclusive<u16>> {
    let Some(given) = value.as_str() else {
        let port = super::integer(value, 1..=u16::MAX, "")?;
        return Ok(port..=port);
    };
    let (first, last) = given.split_once('-').unwrap_or((given, given));
    match (port(first), port(last)) {
        (Some(first), Some(last)) if first <= last => Ok(first..=last),
        _ => Err(Fault::new(
            format!("{} is neither a port nor a range of ports", quoted(given)),
            "write it without an address, such as \"30000-30999\"",
        )),
    }
}

/// The value of `data_ports` that has these ports.
pub(crate) fn show_data_ports(all: &[RangeInclusive<u16>]) -> Value {
    Value::Array(all.iter().map(|ports| show_ports(ports).into()).collect())
}

/// `20`, or `30000-30999`.
pub(crate) fn show_ports(ports: &RangeInclusive<u16>) -> String {
    if ports.start() == ports.end() {
        ports.start().to_string()
    } else {
        format!("{}-{}", ports.start(), ports.end())
    }
}

fn port(text: &str) -> Option<u16> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|port| is_number && *port > 0)
}

/// A server address as in [`server`], whose port may be `*`. That yields [`SAME_PORT`].
pub(super) fn server_or_same_port(value: &DeValue<'_>) -> Checked<Endpoint> {
    let host = value.as_str().and_then(|given| given.strip_suffix(":*"));
    // The path of a Unix socket can have any characters.
    let Some(host) = host.filter(|host| !host.contains('/')) else { return server(value) };
    let mut address = server(&DeValue::String(format!("{host}:1").into())).map_err(|_| {
        let what = format!("{} is neither the address nor the host name of a server", quoted(host));
        Fault::new(what, "write \"10.1.0.11:*\", \"[2001:db8::11]:*\" or \"ftp1.example.org:*\"")
    })?;
    set_port(&mut address, SAME_PORT);
    Ok(address)
}

/// Whether the address of a server that was just read has `*`.
pub(crate) fn is_same_port(address: &Endpoint) -> bool {
    let port = address.inet().map(|at| at.port()).or_else(|| address.named()?.port);
    port == Some(SAME_PORT)
}

/// Replaces the port in the address of a server.
pub(crate) fn set_port(address: &mut Endpoint, port: u16) {
    match address {
        Endpoint::Inet(address) => address.set_port(port),
        Endpoint::Named(host) => host.port = Some(port),
        Endpoint::Range(_) | Endpoint::Unix(_) => {}
    }
}
