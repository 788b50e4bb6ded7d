//! Parses times, sizes and addresses as nginx writes them.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3600);
pub(super) const DAY: Duration = Duration::from_secs(86_400);
pub(super) const MONTH: Duration = Duration::from_secs(30 * 86_400);

/// Parses `90`, `500ms` or `1h 30m`. A number without a unit is in seconds.
pub(super) fn duration(text: &str) -> Option<Duration> {
    let (mut rest, mut millis) = (text.trim(), None);
    while !rest.is_empty() {
        let (number, after) = split_number(rest);
        let (unit, after) = after.split_at(after.find(|it: char| it.is_ascii_digit()).unwrap_or(after.len()));
        let factor: u64 = match unit.trim_end() {
            "ms" => 1,
            "" | "s" => 1000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "w" => 7 * 86_400_000,
            "M" => 30 * 86_400_000,
            "y" => 365 * 86_400_000,
            _ => return None,
        };
        millis = Some(number?.checked_mul(factor)?.checked_add(millis.unwrap_or(0))?);
        rest = after;
    }
    millis.map(Duration::from_millis)
}

/// Parses `512`, `8k`, `10m` or `1g` into bytes.
pub(super) fn size(text: &str) -> Option<u64> {
    let (number, unit) = split_number(text);
    let power = ["", "k", "m", "g"].iter().position(|known| known.eq_ignore_ascii_case(unit))?;
    number?.checked_mul(1 << (10 * power))
}

fn split_number(text: &str) -> (Option<u64>, &str) {
    let (digits, rest) = text.split_at(text.find(|it: char| !it.is_ascii_digit()).unwrap_or(text.len()));
    (digits.parse().ok(), rest)
}

/// Parses an address or a network. As in nginx, bits beyond the prefix are ignored.
pub(super) fn network(text: &str) -> Option<String> {
    let address = text.parse::<IpAddr>().map(|address| address.to_string());
    address.ok().or_else(|| text.parse::<IpNet>().ok().map(|network| network.trunc().to_string()))
}

/// Splits `host`, `host:port` or `[address]:port`. An IPv6 address keeps its brackets.
pub(super) fn split_port(text: &str) -> (&str, Option<&str>) {
    text.rsplit_once(':')
        .filter(|_| !text.ends_with(']'))
        .map_or((text, None), |(host, port)| (host, Some(port)))
}

/// The names that Cygnet matches for a name in `server_name` or in a `map`; none if it has no equivalent.
pub(super) fn host_names(name: &str) -> Vec<String> {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let names = match name.strip_prefix('.') {
        Some(domain) => vec![domain.to_owned(), format!("**{name}")],
        // In nginx, a leading wildcard stands for any number of labels.
        None if name.starts_with("*.") => vec![format!("*{name}")],
        None if name == "*" => Vec::new(),
        None => vec![name],
    };
    let canonical = |name: &String| cygnet_config::list_entry(cygnet_config::model::ListOf::Hosts, name).ok();
    names.iter().filter_map(canonical).collect()
}
