//! Parsers for single values, such as names, addresses and durations.

pub(crate) mod foreign_variables;
pub(crate) mod hex;
pub mod host_patterns;
pub(crate) mod host_values;
pub(crate) mod http_values;
pub(crate) mod inline_acl;
pub mod literals;
pub(crate) mod path_index;
pub(crate) mod patterns;
pub(crate) mod ports;
pub(crate) mod regexes;
pub(crate) mod server_url;
pub(crate) mod static_files;
pub(crate) mod template;

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use toml::de::DeValue;

use crate::model::{ClientRate, Endpoint, HostName, LogTo, SharedFile};
use crate::text::problem::{Fault, did_you_mean, shortened, wrong_type};

/// Longest name of a node, virtual address, service or server, in bytes: fits a DNS label and a table column.
pub const NAME_BYTES_MAX: usize = 63;
/// Longest interface name in bytes (Linux: IFNAMSIZ less its closing zero).
pub const INTERFACE_BYTES_MAX: usize = 15;
/// Longest path of a Unix socket in bytes (Linux: `sun_path` less its closing zero).
pub const SOCKET_PATH_BYTES_MAX: usize = 107;
/// Longest other path, in bytes (Linux: PATH_MAX less its closing zero).
pub const PATH_BYTES_MAX: usize = 4095;

type Checked<T> = Result<T, Fault>;

fn text<'v>(value: &'v DeValue<'_>, example: &str) -> Checked<&'v str> {
    value.as_str().ok_or_else(|| wrong_type("a string", value, &format!("write it in quotes: {example}")))
}

/// Any text of 1 to `bytes_max` bytes.
pub(super) fn text_of(value: &DeValue<'_>, bytes_max: usize, example: &str) -> Checked<String> {
    let given = text(value, example)?;
    if given.is_empty() || given.len() > bytes_max || given.contains('\0') {
        let what = format!("{} is not a text of 1 to {bytes_max} bytes", quoted(given));
        return Err(Fault::new(what, format!("write something like {example}")));
    }
    Ok(given.to_owned())
}

pub(super) fn quoted(text: &str) -> String {
    format!("\"{}\"", shortened(text))
}

/// A name: letters, digits, `_`, `.`, `-`, first a letter or digit.
pub(super) fn name(value: &DeValue<'_>) -> Checked<String> {
    let name = text(value, "\"web\"")?;
    name_text(name)?;
    Ok(name.to_owned())
}

/// The cause and remedy if a name is invalid.
pub fn name_problem(name: &str) -> Option<(String, String)> {
    name_text(name).err().map(|Fault { what, remedy, .. }| (what, remedy))
}

pub(super) fn name_text(name: &str) -> Checked<()> {
    let remedy = "use letters, digits, `_`, `.` and `-`, first a letter or digit";
    if name.is_empty() {
        return Err(Fault::new("empty name", remedy));
    }
    if name.len() > NAME_BYTES_MAX {
        let what = format!("{} has {} bytes, and {NAME_BYTES_MAX} is the limit", quoted(name), name.len());
        return Err(Fault::new(what, "choose a shorter name"));
    }
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    if let Some(bad) = name.chars().find(|&c| !allowed(c)) {
        return Err(Fault::new(format!("{} has the character {bad:?}", quoted(name)), remedy));
    }
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Err(Fault::new(format!("{} does not start with a letter or digit", quoted(name)), remedy));
    }
    Ok(())
}

/// An interface name that Linux accepts.
pub(super) fn interface(value: &DeValue<'_>) -> Checked<String> {
    let name = text(value, "\"eth0\"")?;
    let remedy = "`ip link` lists the interfaces";
    if name.is_empty() || name.len() > INTERFACE_BYTES_MAX {
        let what = format!("{} has {} bytes, not 1 to {INTERFACE_BYTES_MAX}", quoted(name), name.len());
        return Err(Fault::new(what, remedy));
    }
    if matches!(name, "." | "..") || name.contains(|c: char| c == '/' || c == ':' || !c.is_ascii_graphic()) {
        return Err(Fault::new(format!("{} is not an interface name", quoted(name)), remedy));
    }
    Ok(name.to_owned())
}

/// An absolute path of at most `bytes_max` bytes.
pub(super) fn path(value: &DeValue<'_>, bytes_max: usize) -> Checked<PathBuf> {
    path_text(text(value, "\"/var/lib/cygnet\"")?, bytes_max)
}

/// An absolute path, or a [`SharedFile`].
pub(super) fn local_or_shared(given: &str) -> Checked<PathBuf> {
    let Some(SharedFile { name, .. }) = SharedFile::parse(given) else {
        return path_text(given, PATH_BYTES_MAX);
    };
    let is_file = std::path::Path::new(name).file_name().is_some() && !name.ends_with('/');
    if !is_file || name.len() > PATH_BYTES_MAX || name.contains(char::is_control) {
        let remedy = "write a path after `shared:`, absolute or relative to the cluster file";
        return Err(Fault::new(format!("{} names no file", quoted(given)), remedy));
    }
    Ok(PathBuf::from(given))
}

pub(super) fn path_text(path: &str, bytes_max: usize) -> Checked<PathBuf> {
    if SharedFile::parse(path).is_some() {
        let remedy = "name a path that each node has; `shared:` is for basic_auth, lists (without `file:`), pages, \
                      CAs and revocation lists, and `cygnet certificate add` stores a certificate with its key";
        return Err(Fault::new(format!("{} cannot be shared here", quoted(path)), remedy));
    }
    if !path.starts_with('/') || path.contains('\0') {
        return Err(relative_path(path));
    }
    if path.len() > bytes_max {
        let what = format!("the path has {} bytes, and {bytes_max} is the limit", path.len());
        return Err(Fault::new(what, "choose a shorter path"));
    }
    Ok(PathBuf::from(path))
}

fn relative_path(path: &str) -> Fault {
    let remedy = "begin it with `/`: a daemon has no meaningful working directory";
    Fault {
        relative_path: Some(path.to_owned()),
        ..Fault::new(format!("{} is not an absolute path", quoted(path)), remedy)
    }
}

/// A log destination, or `None` for `"off"`.
pub(super) fn log(value: &DeValue<'_>) -> Checked<Option<LogTo>> {
    let given = text(value, "\"/var/log/cygnet/web.log\"")?;
    // A bare word is a mistyped keyword, and text with a colon is an address.
    let is_file = given.starts_with('/') || (given.contains(['/', '.']) && !given.contains(':'));
    Ok(Some(match given {
        "off" => return Ok(None),
        "stdout" => LogTo::Stdout,
        "syslog" => LogTo::Syslog,
        _ => match given.strip_prefix("syslog:") {
            Some(address) => LogTo::Network(target(&DeValue::String(address.into()))?),
            None if is_file => LogTo::File(path_text(given, PATH_BYTES_MAX)?),
            None => {
                let remedy =
                    "write \"stdout\", \"syslog\", \"syslog:192.0.2.5:514\", the path of a file, or \"off\"";
                return Err(Fault::new(format!("{} is not a log destination", quoted(given)), remedy));
            }
        },
    }))
}

/// A plain unicast address, without prefix or port.
pub(super) fn address(value: &DeValue<'_>) -> Checked<IpAddr> {
    let given = text(value, "\"192.0.2.100\"")?;
    let address = given.parse().map_err(|_| bad_address(given))?;
    unicast(address, given)?;
    Ok(address)
}

/// Parses an address with an optional prefix length. Without one it is a single host.
fn with_prefix(given: &str) -> Checked<IpNet> {
    let (address, length) =
        given.split_once('/').map_or((given, None), |(address, length)| (address, Some(length)));
    let host = IpNet::from(address.parse::<IpAddr>().map_err(|_| bad_address(address))?);
    let Some(length) = length else { return Ok(host) };
    let network = length.parse().ok().and_then(|length| IpNet::new(host.addr(), length).ok());
    network.ok_or_else(|| {
        let what = format!("{} has no prefix length from 0 to {}", quoted(given), host.max_prefix_len());
        Fault::new(what, format!("write the number of bits, such as \"{address}/24\""))
    })
}

/// A unicast address with an optional prefix length.
pub(super) fn address_with_prefix(value: &DeValue<'_>) -> Checked<IpNet> {
    let given = text(value, "\"192.0.2.100\"")?;
    let address = with_prefix(given)?;
    unicast(address.addr(), given)?;
    if address.prefix_len() == 0 {
        let what = format!("{} would put every address on the link", quoted(given));
        return Err(Fault::new(what, "write the prefix length of its network, or none"));
    }
    Ok(address)
}

/// A network without host bits, or a single address.
pub(super) fn network(value: &DeValue<'_>) -> Checked<IpNet> {
    let given = text(value, "\"203.0.113.0/24\"")?;
    if given == "default" {
        return Err(Fault::new("\"default\" has no address family", "write \"0.0.0.0/0\" or \"::/0\""));
    }
    let network = with_prefix(given)?;
    if network != network.trunc() {
        let what = format!("{} has bits beyond its prefix length", quoted(given));
        return Err(Fault::new(what, format!("write \"{}\"", network.trunc())));
    }
    Ok(network)
}

/// The fault for a range of ports where only one is allowed, if `port` is one.
pub(super) fn port_range(given: &str, port: &str) -> Option<Fault> {
    let (first, last) = port.split_once('-')?;
    let _: (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    let what =
        format!("{} has a range of ports, which only `listen` of a [[service]] can have", quoted(given));
    Some(Fault::new(
        what,
        "write one port; a server can have `*` instead, for the port that the client has used",
    ))
}

fn bad_address(given: &str) -> Fault {
    let shown = quoted(given);
    if let Ok(network) = given.parse::<IpNet>() {
        let remedy = format!("write the address alone: \"{}\"", network.addr());
        return Fault::new(format!("{shown} has a prefix length"), remedy);
    }
    if let Ok(socket) = given.parse::<SocketAddr>() {
        return Fault::new(
            format!("{shown} has a port"),
            format!("write the address alone: \"{}\"", socket.ip()),
        );
    }
    if let Some(plain) = without_zeros(given) {
        return Fault::new(format!("{shown} has leading zeros"), format!("write \"{plain}\""));
    }
    let remedy = "write an IPv4 or IPv6 address such as \"192.0.2.100\" or \"2001:db8::100\"";
    Fault::new(format!("{shown} is not an IP address"), remedy)
}

/// Parses an IPv4 address that has leading zeros. They are refused, because some programs read them as octal.
fn without_zeros(given: &str) -> Option<Ipv4Addr> {
    let parts: Vec<u8> = given.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    <[u8; 4]>::try_from(parts).ok().map(Ipv4Addr::from)
}

/// Refuses addresses that are not unicast.
fn unicast(address: IpAddr, given: &str) -> Checked<()> {
    let kind = match address {
        IpAddr::V4(Ipv4Addr::BROADCAST) => "the broadcast address",
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => "an IPv4-mapped IPv6 address",
        _ if address.is_unspecified() => "the unspecified address",
        _ if address.is_multicast() => "a multicast address",
        _ => return Ok(()),
    };
    Err(Fault::new(format!("{} is {kind}", quoted(given)), "write the address of one machine"))
}

/// An address to connect to: unicast, with a port other than 0.
pub(super) fn target(value: &DeValue<'_>) -> Checked<SocketAddr> {
    let (target, given) = socket(value)?;
    unicast(target.ip(), &given)?;
    Ok(target)
}

/// A Unix socket, if the text is one: a path, with or without `unix:` before it.
fn unix(value: &DeValue<'_>) -> Option<Checked<Endpoint>> {
    let given = value.as_str()?;
    let path = given.strip_prefix("unix:").or_else(|| given.starts_with('/').then_some(given))?;
    Some(path_text(path, SOCKET_PATH_BYTES_MAX).map(Endpoint::Unix))
}

/// A listening address as in [`listen_inet`], also with a range of ports, or a Unix socket.
pub(super) fn listen(value: &DeValue<'_>) -> Checked<Endpoint> {
    unix(value).or_else(|| ports::range(value)).unwrap_or_else(|| listen_inet(value).map(Endpoint::Inet))
}

/// An IP address and port to listen on: like [`target`], but the wildcard is allowed.
pub(super) fn listen_inet(value: &DeValue<'_>) -> Checked<SocketAddr> {
    let (listen, given) = socket(value)?;
    if !listen.ip().is_unspecified() {
        unicast(listen.ip(), &given)?;
    }
    Ok(listen)
}

/// A server address: as in [`target`], a Unix socket, or a host name.
pub(super) fn server(value: &DeValue<'_>) -> Checked<Endpoint> {
    let name = || value.as_str().and_then(host_name).map(|name| name.map(Endpoint::Named));
    unix(value).or_else(name).unwrap_or_else(|| target(value).map(Endpoint::Inet))
}

/// Longest host name in bytes (RFC 1035 section 2.3.4, without the root's dot).
pub const HOST_BYTES_MAX: usize = 253;

/// A host name or an address, as in a certificate.
pub(super) fn host(value: &DeValue<'_>) -> Checked<String> {
    let given = text(value, "\"www.example.org\"")?;
    if given.parse::<IpAddr>().is_err() {
        host_text(given, given)?;
    }
    Ok(given.to_owned())
}

pub(super) fn host_text(name: &str, given: &str) -> Checked<()> {
    let allowed = |label: &str| {
        let inside = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        (1..=63).contains(&label.len()) && label.chars().all(inside)
    };
    if given.len() <= HOST_BYTES_MAX && name.split('.').all(allowed) {
        return Ok(());
    }
    let remedy = "write \"www.example.org\", with non-ASCII names in their xn-- form";
    let star = if name == given { "" } else { ", and `*.` only at the front" };
    Err(Fault::new(format!("{} is not a host name", quoted(given)), format!("{remedy}{star}")))
}

fn socket(value: &DeValue<'_>) -> Checked<(SocketAddr, String)> {
    let given = text(value, "\"192.0.2.100:80\"")?;
    let socket: SocketAddr = given.parse().map_err(|_| bad_socket(given))?;
    if socket.port() == 0 {
        return Err(Fault::new(format!("{} has port 0", quoted(given)), "write a port from 1 to 65535"));
    }
    Ok((socket, given.to_owned()))
}

fn bad_socket(given: &str) -> Fault {
    let shown = quoted(given);
    if let Some((scheme, rest)) = given.split_once("://") {
        let place = rest.split('/').next().unwrap_or(rest);
        let port = if place.contains(':') {
            ""
        } else if scheme == "https" {
            ":443"
        } else {
            ":80"
        };
        let tls = if scheme == "https" { "; TLS is a setting of its own" } else { "" };
        let remedy = format!("write address and port alone: \"{}{port}\"{tls}", shortened(place));
        return Fault::new(format!("{shown} is a URL"), remedy);
    }
    let (host, port) = given.rsplit_once(':').unwrap_or((given, ""));
    if let Some(fault) = port_range(given, port) {
        return fault;
    }
    if let Some((number, most)) = too_large(host, port) {
        return Fault::new(format!("{shown} has {number}, and {most} is the limit"), "correct the number");
    }
    if let (Some(plain), Ok(port)) = (without_zeros(host), port.parse::<u16>()) {
        let remedy = format!("write \"{plain}:{port}\"");
        return Fault::new(format!("{shown} has leading zeros"), remedy);
    }
    if given.contains('%') {
        let what = format!("{shown} names an interface, which differs from node to node");
        return Fault::new(what, "write an address that is not link-local, such as \"[fd00::11]:80\"");
    }
    // `2001:db8::1:80` can be read in two ways.
    if let Some((address, port)) = given.rsplit_once(':')
        && let (Ok(address), Ok(port)) = (address.parse::<Ipv6Addr>(), port.parse::<u16>())
    {
        let remedy = format!("write the address in brackets: \"[{address}]:{port}\"");
        return Fault::new(
            format!("{shown} is ambiguous, because the port could be part of the address"),
            remedy,
        );
    }
    if let Ok(address) = given.parse::<IpAddr>() {
        let example = SocketAddr::new(address, 80);
        return Fault::new(
            format!("{shown} has no port"),
            format!("write it with the port, such as \"{example}\""),
        );
    }
    if given.contains('/') {
        let remedy = "write address and port, such as \"192.0.2.100:80\"";
        return Fault::new(format!("{shown} has a prefix length"), remedy);
    }
    if matches!(host, "" | "*") && port.parse::<u16>().is_ok() {
        let remedy = format!("write one, such as \"192.0.2.100:{port}\"; \"0.0.0.0:{port}\" listens on all");
        return Fault::new(format!("{shown} has no address"), remedy);
    }
    let remedy = if host.starts_with(|c: char| c.is_ascii_alphabetic()) && !host.contains(':') {
        "host names are not allowed here: write the address, such as \"192.0.2.100:80\""
    } else {
        "write \"192.0.2.100:80\" or \"[2001:db8::100]:80\""
    };
    Fault::new(format!("{shown} is not an address with a port"), remedy)
}

/// Finds an octet or port that is too large, and returns it with its limit.
fn too_large(host: &str, port: &str) -> Option<(u32, u32)> {
    let parts: Vec<u32> = host.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let port: u32 = port.parse().ok()?;
    let numbers = parts.iter().map(|part| (*part, 255)).chain([(port, u32::from(u16::MAX))]);
    numbers.filter(|_| parts.len() == 4).find(|(number, most)| number > most)
}

/// A whole number within limits.
pub(super) fn integer<T>(value: &DeValue<'_>, range: RangeInclusive<T>, unit: &str) -> Checked<T>
where
    T: TryFrom<i128> + PartialOrd + Display + Copy,
{
    let bounds = || format!("write a whole number from {} to {}", range.start(), range.end());
    let Some(number) = value.as_integer() else {
        return Err(wrong_type("an integer", value, &bounds()));
    };
    let exact = i128::from_str_radix(number.as_str(), number.radix()).ok().and_then(|n| T::try_from(n).ok());
    match exact.filter(|n| range.contains(n)) {
        Some(number) => Ok(number),
        None => Err(Fault::new(format!("{unit} {} is out of range", shortened(number.as_str())), bounds())),
    }
}

pub(super) fn boolean(value: &DeValue<'_>) -> Checked<bool> {
    value.as_bool().ok_or_else(|| wrong_type("true or false", value, "write true or false, without quotes"))
}

/// One of a set of keywords.
pub(super) fn choice<T: Copy>(value: &DeValue<'_>, choices: &[(&str, T)]) -> Checked<T> {
    let example = format!("\"{}\"", choices[0].0);
    let given = text(value, &example)?;
    if let Some((_, meaning)) = choices.iter().find(|(word, _)| *word == given) {
        return Ok(*meaning);
    }
    let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
    let remedy = match synonym(given, &words).or_else(|| did_you_mean(given, &words)) {
        Some(meant) => format!("did you mean \"{meant}\"?"),
        None => format!("write one of \"{}\"", words.join("\", \"")),
    };
    Err(Fault::new(format!("{} is unknown", quoted(given)), remedy))
}

/// The keyword that corresponds to a term from other programs, such as `postgresql` for `postgres`.
fn synonym(given: &str, words: &[&str]) -> Option<&'static str> {
    const SYNONYMS: [(&str, &[&str]); 9] = [
        ("mysql", &["mariadb", "galera", "percona"]),
        ("postgresql", &["postgres", "pgsql", "psql", "pg", "pgbouncer"]),
        ("redis", &["valkey", "keydb"]),
        ("amqp", &["rabbitmq"]),
        ("mqtt", &["mosquitto"]),
        ("smtp", &["esmtp", "postfix"]),
        ("tls", &["ssl"]),
        ("primary", &["master", "leader", "writer", "source"]),
        ("replica", &["slave", "standby", "secondary", "follower", "reader"]),
    ];
    let is_given = |other: &&str| other.eq_ignore_ascii_case(given);
    let found = SYNONYMS.iter().find(|(word, others)| words.contains(word) && others.iter().any(is_given));
    found.map(|(word, _)| *word)
}

/// A duration such as `"1s"`, `"30m"`, `"1h 30m"` within limits.
pub(super) fn duration(value: &DeValue<'_>, range: RangeInclusive<Duration>) -> Checked<Duration> {
    let example = "a number with its unit, such as \"500ms\", \"3s\", \"30m\" or \"1h\"";
    let Some(given) = value.as_str() else {
        return Err(wrong_type("a duration", value, &format!("write {example}")));
    };
    let Ok(duration) = humantime::parse_duration(given) else {
        return Err(Fault::new(format!("{} is not a duration", quoted(given)), format!("write {example}")));
    };
    if !range.contains(&duration) {
        let what = format!("{} is out of range", quoted(given));
        let (low, high) =
            (humantime::format_duration(*range.start()), humantime::format_duration(*range.end()));
        return Err(Fault::new(what, format!("write a duration from {low} to {high}")));
    }
    Ok(duration)
}

/// A number of connections and a period, such as `"100/10s"`.
pub(super) fn client_rate(value: &DeValue<'_>) -> Checked<ClientRate> {
    rate(value, "connections")
}

/// A number of requests and a period.
pub(super) fn request_rate(value: &DeValue<'_>) -> Checked<ClientRate> {
    rate(value, "requests")
}

fn rate(value: &DeValue<'_>, unit: &str) -> Checked<ClientRate> {
    let (most, low, high) = (ClientRate::CONNECTIONS_MAX, ClientRate::WITHIN_MIN, ClientRate::WITHIN_MAX);
    let given = text(value, "\"100/10s\"")?;
    let fault = |what: &str| {
        let (low, high) = (humantime::format_duration(low), humantime::format_duration(high));
        let remedy = format!("write 1 to {most} {unit} and {low} to {high}, such as \"100/10s\"");
        Fault::new(format!("{} is {what}", quoted(given)), remedy)
    };
    let parts = given.split_once('/').and_then(|(connections, within)| {
        let connections: u64 = connections.trim().parse().ok()?;
        Some((connections, humantime::parse_duration(within.trim()).ok()?))
    });
    let (connections, within) = parts.ok_or_else(|| fault("not a rate"))?;
    let connections = u16::try_from(connections).ok().filter(|count| (1..=most).contains(count));
    match connections.filter(|_| (low..=high).contains(&within)) {
        Some(connections) => Ok(ClientRate { connections, within }),
        None => Err(fault("out of range")),
    }
}

/// Like [`duration`], but also accepts `"never"`.
pub(super) fn duration_or_never(
    value: &DeValue<'_>,
    range: RangeInclusive<Duration>,
) -> Checked<Option<Duration>> {
    if value.as_str() == Some("never") { Ok(None) } else { duration(value, range).map(Some) }
}

/// Parses `given` as a host name. Returns `None` if it does not look like one, because it may be an address.
pub(crate) fn host_name(given: &str) -> Option<Result<HostName, Fault>> {
    let (host, port) = match given.rsplit_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (given, None),
    };
    // No top-level domain is numeric (RFC 3696 section 2), so text that ends in a number is treated as an address.
    let top = host.strip_suffix('.').unwrap_or(host).rsplit('.').next().unwrap_or_default();
    let is_name = top.chars().any(char::is_alphabetic) && !host.contains([':', '/', '[', ']', '%', '*']);
    is_name.then(|| read_host_name(given, host, port))
}

fn read_host_name(given: &str, host: &str, port: Option<&str>) -> Result<HostName, Fault> {
    let shown = quoted(given);
    // Convert non-ASCII names by UTS 46, as browsers do.
    let ascii = idna::domain_to_ascii(host).unwrap_or_default();
    let name = ascii.strip_suffix('.').unwrap_or(&ascii).to_owned();
    host_text(&name, &name).map_err(|_| {
        Fault::new(format!("{shown} is not a host name"), "write a DNS name such as \"db1.example.org:5432\"")
    })?;
    let is_service = name.starts_with('_');
    let port = match port {
        None if is_service => None,
        None => {
            let remedy = format!("write it with the port, such as \"{host}:80\"");
            return Err(Fault::new(format!("{shown} has no port"), remedy));
        }
        Some(_) if is_service => {
            let what = format!("{shown} is an SRV name, whose records provide the port");
            return Err(Fault::new(what, format!("write \"{host}\"")));
        }
        Some(port) => match port.parse() {
            Ok(port) if port > 0 => Some(port),
            _ => {
                let what = format!("{shown} has no port from 1 to 65535");
                let fault = Fault::new(what, format!("write it as a number, such as \"{host}:80\""));
                return Err(port_range(given, port).unwrap_or(fault));
            }
        },
    };
    let labels = || name.split('.').take_while(|label| label.starts_with('_')).count();
    if is_service && (labels() != 2 || name.split('.').count() < 3) {
        let what = format!("{shown} is neither a host name nor an SRV name");
        return Err(Fault::new(what, "write \"_SERVICE._tcp.example.org\", or a host name with its port"));
    }
    Ok(HostName { name, port })
}

/// Sorts a list and removes duplicates, so that the order in the file has no meaning.
pub(crate) fn sorted<T: Ord>(mut all: Vec<T>) -> Vec<T> {
    all.sort_unstable();
    all.dedup();
    all
}

/// Maximum length of a user's name, bytes.
const USER_BYTES_MAX: usize = 64;

/// Why HTTP Basic authentication cannot carry this name (RFC 7617 section 2).
#[must_use]
pub fn user_name_problem(name: &str) -> Option<String> {
    let is_valid =
        (1..=USER_BYTES_MAX).contains(&name.len()) && !name.contains(|c: char| c == ':' || c.is_control());
    let rule = format!("1 to {USER_BYTES_MAX} bytes without a colon or control character");
    (!is_valid).then(|| format!("the name \"{}\" is not {rule}", shortened(name)))
}
