//! Parses HAProxy's times, addresses and networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;

pub(super) const MILLISECOND: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const HOUR: Duration = Duration::from_secs(3600);
pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);
pub(super) const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

/// A time without a unit is in milliseconds.
pub(super) fn duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(|next: char| !next.is_ascii_digit()).unwrap_or(text.len()));
    // HAProxy up to 2.2 reads only the unit's first letters, so `10sec` and `5min` are in use.
    let unit = match unit.as_bytes() {
        [] | [b'm', b's', ..] => MILLISECOND,
        [b'u', b's', ..] => Duration::from_micros(1),
        [b's', ..] => SECOND,
        [b'm', ..] => 60 * SECOND,
        [b'h', ..] => HOUR,
        [b'd', ..] => DAY,
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

/// The address of a `bind`, `server` or `log` line. A port is as written: empty, a number, a range or an offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Address<'t> {
    Ip(IpAddr, &'t str),
    Name(&'t str, &'t str),
    Unix(&'t str),
    /// A kind that Cygnet lacks, such as `fd` or `abns`.
    Other(&'t str),
}

pub(super) fn address(text: &str) -> Address<'_> {
    let (kind, text) = text.split_once('@').filter(|_| !text.starts_with('/')).unwrap_or(("", text));
    match kind {
        "unix" | "uxst" => return Address::Unix(text),
        "" if text.starts_with('/') => return Address::Unix(text),
        "" | "ipv4" | "ipv6" | "tcp" | "tcp4" | "tcp6" | "udp" | "udp4" | "udp6" => {}
        _ => return Address::Other(kind),
    }
    // The last colon ends the address, also an IPv6 address without brackets.
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, ""));
    match host.trim_matches(['[', ']']) {
        "" | "*" if kind.ends_with('6') => Address::Ip(Ipv6Addr::UNSPECIFIED.into(), port),
        "" | "*" | "0" => Address::Ip(Ipv4Addr::UNSPECIFIED.into(), port),
        "localhost" => Address::Ip(Ipv4Addr::LOCALHOST.into(), port),
        host => host.parse().map_or(Address::Name(host, port), |ip| Address::Ip(ip, port)),
    }
}

/// An address, or a network with a prefix length or mask. Bits beyond the prefix are ignored.
pub(super) fn network(text: &str) -> Option<IpNet> {
    let (address, mask) = text.split_once('/').unwrap_or((text, ""));
    let address: IpAddr =
        if address == "localhost" { Ipv4Addr::LOCALHOST.into() } else { address.parse().ok()? };
    let network = match mask.parse() {
        _ if mask.is_empty() => address.into(),
        Ok(length) => IpNet::new(address, length).ok()?,
        Err(_) => IpNet::with_netmask(address, mask.parse().ok()?).ok()?,
    };
    Some(network.trunc())
}

/// Splits `name(arguments)`.
pub(super) fn call(text: &str) -> (&str, &str) {
    text.split_once('(').map_or((text, ""), |(name, rest)| (name, rest.strip_suffix(')').unwrap_or(rest)))
}

/// Splits a sample expression into its fetch and its converters.
pub(super) fn chain(expression: &str) -> (&str, Vec<&str>) {
    let mut depth = 0;
    let mut parts = expression.split(|next| {
        depth += i32::from(next == '(') - i32::from(next == ')');
        next == ',' && depth == 0
    });
    (parts.next().unwrap_or_default(), parts.collect())
}

/// The text that a regular expression matches, if it has no operators. A dot counts as itself.
pub(super) fn literal_of(regex: &str) -> Option<String> {
    let (mut text, mut rest) = (String::new(), regex.chars());
    while let Some(next) = rest.next() {
        text.push(match next {
            '\\' => rest.next().filter(|escaped| !escaped.is_alphanumeric())?,
            '^' | '$' | '*' | '+' | '?' | '(' | ')' | '[' | ']' | '{' | '}' | '|' => return None,
            _ => next,
        });
    }
    Some(text)
}
