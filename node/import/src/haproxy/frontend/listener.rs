//! Reads `bind` lines, and groups their addresses into those that one service can have.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cygnet_config::LISTENS_MAX;

use crate::Directive;
use crate::haproxy::backend::takes_client_port;
use crate::haproxy::keywords::{Options, bind_options};
use crate::haproxy::read::{Config, Line};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::{Address, address};

#[derive(Clone, Debug, PartialEq, Eq)]
enum Socket {
    Inet(SocketAddr),
    Unix(String),
}

/// Addresses of one frontend whose clients are all treated alike.
pub(crate) struct Listener<'a> {
    pub(crate) frontend: usize,
    pub(super) options: Options<'a>,
    sockets: Vec<Socket>,
    lines: Vec<Directive>,
}

impl Listener<'_> {
    pub(crate) fn has_tls(&self) -> bool {
        self.options.has("ssl")
    }

    pub(crate) fn accepts_proxy(&self) -> bool {
        self.options.has("accept-proxy")
    }

    /// `optional` or `required`, if clients are asked for a certificate.
    pub(crate) fn verification(&self) -> Option<&str> {
        self.options.value("verify").filter(|verify| *verify != "none" && self.has_tls())
    }

    pub(super) fn inet(&self) -> impl Iterator<Item = SocketAddr> {
        self.sockets
            .iter()
            .filter_map(|socket| if let Socket::Inet(inet) = socket { Some(*inet) } else { None })
    }

    pub(crate) fn ports(&self) -> impl Iterator<Item = u16> {
        self.inet().map(|inet| inet.port())
    }

    /// The port that all clients have connected to, if it is known.
    pub(crate) fn port(&self) -> Option<u16> {
        self.ports().next().filter(|first| self.ports().all(|port| port == *first) && !self.accepts_proxy())
    }

    /// The address that all clients have connected to, if it is known.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        let first = self.inet().next()?.ip();
        (self.inet().all(|inet| inet.ip() == first) && !first.is_unspecified() && !self.accepts_proxy())
            .then_some(first)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let text = |socket: &Socket| match socket {
            Socket::Inet(inet) => inet.to_string(),
            Socket::Unix(path) => format!("unix:{path}"),
        };
        self.sockets.iter().map(text).collect()
    }

    pub(super) fn sources(&self) -> Vec<Directive> {
        self.lines.clone()
    }

    /// The lines with an option that refuses clients and has no translation.
    pub(super) fn gates(&self) -> Vec<Directive> {
        let restricts = self.options.has("interface") || self.options.has("namespace");
        if restricts { self.sources() } else { Vec::new() }
    }

    /// Whether a server with this address is this listener.
    pub(super) fn is_at(&self, server: &str) -> bool {
        match address(server) {
            Address::Ip(ip, port) => self.inet().any(|own| {
                port.parse() == Ok(own.port())
                    && (own.ip() == ip || (own.ip().is_unspecified() && ip.is_loopback()))
            }),
            Address::Unix(path) => self.sockets.contains(&Socket::Unix(path.to_owned())),
            Address::Other(_) => self.sockets.contains(&substitute(server)),
            Address::Name(..) => false,
        }
    }
}

/// A Unix socket that stands for an address that Cygnet cannot have, so that the rest of the service is kept.
fn substitute(text: &str) -> Socket {
    let name: String =
        text.chars().map(|next| if next.is_ascii_alphanumeric() { next } else { '-' }).take(60).collect();
    Socket::Unix(format!("/run/cygnet/{name}.sock"))
}

/// Whether a frontend's rules or servers depend on the port, and on the address, that a client connects to.
fn distinguishes(config: &Config, frontend: usize) -> (bool, bool) {
    let proxies: Vec<_> =
        config.targets(frontend).into_iter().chain([frontend]).map(|at| &config.sections[at]).collect();
    let rules = proxies.iter().flat_map(|proxy| proxy.iter()).filter(|line| !line.word(0).contains("log"));
    let words: Vec<_> = rules.flat_map(|line| line.peek()).collect();
    let port = words.iter().any(|word| word.contains("dst_port") || word.contains("%fp"));
    let ip = words.iter().any(|word| *word == "dst" || word.contains("%[dst]") || word.contains("%fi"));
    (port || proxies.iter().any(|proxy| takes_client_port(proxy)), ip)
}

pub(super) fn read<'a>(cx: &mut Translation<'a>, frontend: usize) -> Vec<Listener<'a>> {
    let section = &cx.config.sections[frontend];
    let (by_port, by_ip) = distinguishes(cx.config, frontend);
    // Old versions take an address after the name.
    let old = Some((&section.head, 2)).filter(|(head, _)| !matches!(head.word(2), "" | "from"));
    let mut listeners: Vec<Listener<'_>> = Vec::new();
    for (line, at) in old.into_iter().chain(section.all("bind").map(|line| (line, 1))) {
        let options = bind_options(cx, line, at + 1);
        for socket in line.word(at).split(',').flat_map(|text| sockets(cx, line, text)).collect::<Vec<_>>() {
            let fits = |other: &&mut Listener<'_>| {
                let is_alike = match (&socket, other.inet().next()) {
                    (Socket::Inet(one), Some(other)) => {
                        (!by_port || one.port() == other.port()) && (!by_ip || one.ip() == other.ip())
                    }
                    _ => !by_port && !by_ip,
                };
                is_alike && other.options.is_like(&options) && other.sockets.len() < LISTENS_MAX
            };
            match listeners.iter_mut().find(fits) {
                Some(listener) => {
                    listener.sockets.extend((!listener.sockets.contains(&socket)).then_some(socket));
                    listener.lines.push(line.id);
                }
                None => listeners.push(Listener {
                    frontend,
                    options: options.clone(),
                    sockets: vec![socket],
                    lines: vec![line.id],
                }),
            }
        }
    }
    listeners
}

fn sockets(cx: &mut Translation<'_>, line: &Line, text: &str) -> Vec<Socket> {
    let unusable = |cx: &mut Translation<'_>, what: &str| {
        cx.notes.broken(line.id, format!("Cygnet cannot listen on {what}, so `listen` has a placeholder: write an address with a port there"));
        vec![substitute(text)]
    };
    let (ip, ports) = match address(text) {
        Address::Ip(ip, ports) => (ip, ports),
        Address::Unix(path) if path.starts_with('/') => return vec![Socket::Unix(path.to_owned())],
        Address::Unix(_) => return unusable(cx, "a relative path"),
        Address::Name(..) => return unusable(cx, "a host name"),
        Address::Other(kind) if kind.starts_with("quic") => {
            cx.notes.lost(line.id, "Cygnet has no HTTP/3, so clients use HTTP/2");
            return Vec::new();
        }
        Address::Other(kind) => return unusable(cx, &format!("`{kind}@`")),
    };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let ports = match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) if first > 0 && (1..=LISTENS_MAX).contains(&(first..=last).len()) => {
            first..=last
        }
        (Ok(_), Ok(_)) => {
            cx.notes.broken(line.id, format!("a range can have {LISTENS_MAX} ports, so these stay closed: split it over several `bind` lines"));
            return vec![substitute(text)];
        }
        _ => return unusable(cx, "an address without a valid port"),
    };
    // On Linux `::` takes IPv4 too, while Cygnet's listeners have one family.
    let is_dual = ip.is_ipv6() && ip.is_unspecified() && !line.has("v6only");
    let has_ipv4 = |port: u16| {
        let binds = cx.config.sections.iter().flat_map(|section| section.all("bind"));
        let mut addresses = binds.flat_map(|line| line.word(1).split(',')).map(address);
        addresses.any(|other| matches!(other, Address::Ip(IpAddr::V4(_), text) if text.parse() == Ok(port)))
    };
    let families = |port| {
        let ipv4 = (is_dual && !has_ipv4(port)).then_some(Ipv4Addr::UNSPECIFIED.into());
        ipv4.into_iter().chain([ip]).map(move |ip| Socket::Inet(SocketAddr::new(ip, port)))
    };
    ports.flat_map(families).collect()
}
