//! Reads `bind` lines, and groups their addresses into those that one service can have.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cygnet_config::model::PortRange;
use cygnet_config::{LISTENS_MAX, PROXIED_RANGE_PORTS_MAX};

use crate::haproxy::backend::{has_port_offset, takes_client_port};
use crate::haproxy::keywords::{Options, bind_options};
use crate::haproxy::read::{Config, Line, Section};
use crate::haproxy::translation::Translation;
use crate::haproxy::values::{Address, address};
use crate::report::Directive;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Socket {
    Inet(PortRange),
    Unix(String),
}

/// The port of the servers that name none.
#[derive(Clone, Copy)]
pub(crate) enum ServerPort {
    /// The one that all clients have connected to.
    Fixed(u16),
    /// The one that each client has connected to.
    Same,
    Unknown,
}

/// How the addresses of a frontend are divided among services.
#[derive(Clone, Copy)]
struct Division {
    /// The rules or servers depend on the port that a client connects to.
    by_port: bool,
    /// The rules depend on the address that a client connects to.
    by_ip: bool,
    /// Servers without a port get `*`, so one service has all ports, and one choice of a server holds for all.
    passes_port: bool,
    is_http: bool,
}

/// Addresses of one frontend whose clients are all treated alike.
pub(crate) struct Listener<'a> {
    pub(crate) frontend: usize,
    pub(super) options: Options<'a>,
    sockets: Vec<Socket>,
    lines: Vec<Directive>,
    /// The `bind` lines for QUIC on the same ports.
    pub(super) quic: Vec<Directive>,
    passes_port: bool,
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

    fn ranges(&self) -> impl Iterator<Item = PortRange> {
        self.sockets
            .iter()
            .filter_map(|socket| if let Socket::Inet(range) = socket { Some(*range) } else { None })
    }

    pub(super) fn has_range(&self) -> bool {
        self.ranges().any(|range| !range.is_single())
    }

    pub(super) fn inet(&self) -> impl Iterator<Item = SocketAddr> {
        self.ranges().flat_map(PortRange::addresses)
    }

    pub(crate) fn ports(&self) -> impl Iterator<Item = u16> {
        self.inet().map(|inet| inet.port())
    }

    /// The port that all clients have connected to, if it is known.
    pub(crate) fn port(&self) -> Option<u16> {
        self.ports().next().filter(|first| self.ports().all(|port| port == *first) && !self.accepts_proxy())
    }

    pub(crate) fn server_port(&self) -> ServerPort {
        match self.port() {
            Some(port) => ServerPort::Fixed(port),
            None if self.passes_port && self.ports().next().is_some() && !self.accepts_proxy() => {
                ServerPort::Same
            }
            None => ServerPort::Unknown,
        }
    }

    /// The address that all clients have connected to, if it is known.
    pub(crate) fn ip(&self) -> Option<IpAddr> {
        let first = self.inet().next()?.ip();
        (self.ranges().all(|range| range.ip() == first) && !first.is_unspecified() && !self.accepts_proxy())
            .then_some(first)
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let text = |socket: &Socket| match socket {
            Socket::Inet(inet) => inet.to_string(),
            Socket::Unix(path) => format!("unix:{path}"),
        };
        // Cygnet checks a server with `*` on the first port, and a single one is the likeliest to be always open.
        let mut sockets = Vec::from_iter(&self.sockets);
        sockets.sort_by_key(|socket| matches!(socket, Socket::Inet(range) if !range.is_single()));
        sockets.into_iter().map(text).collect()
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
            Address::Ip(ip, port) => self.ranges().any(|own| {
                port.parse().is_ok_and(|port| own.ports().contains(&port))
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
    Socket::Unix(substitute_path(text))
}

pub(crate) fn substitute_path(text: &str) -> String {
    let name: String =
        text.chars().map(|next| if next.is_ascii_alphanumeric() { next } else { '-' }).take(60).collect();
    format!("/run/cygnet/{name}.sock")
}

fn division(config: &Config, frontend: usize) -> Division {
    let proxies: Vec<_> =
        config.targets(frontend).into_iter().chain([frontend]).map(|at| &config.sections[at]).collect();
    let rules = proxies.iter().flat_map(|proxy| proxy.iter()).filter(|line| !line.word(0).contains("log"));
    let words: Vec<_> = rules.flat_map(|line| line.peek()).collect();
    let port = words.iter().any(|word| word.contains("dst_port") || word.contains("%fp"));
    let ip = words.iter().any(|word| *word == "dst" || word.contains("%[dst]") || word.contains("%fi"));
    let is_http = proxies.iter().any(|proxy| proxy.is_http());
    let takes_port = proxies.iter().any(|proxy| takes_client_port(proxy));
    let has_range = |line: &Line| {
        line.word(1)
            .split(',')
            .any(|text| matches!(address(text), Address::Ip(_, ports) if ports.contains('-')))
    };
    // Otherwise a service for each port is better: it notices when only its own port fails.
    let needs_one_service = config.sections[frontend].all("bind").any(has_range)
        || proxies.iter().any(|proxy| proxy.last("stick").is_some());
    let has_routes = config.sections[frontend].last("use_backend").is_some();
    let has_offset = proxies.iter().any(|proxy| has_port_offset(proxy));
    let passes_port = takes_port && needs_one_service && !is_http && !has_routes && !has_offset && !port;
    Division { by_port: port || (takes_port && !passes_port), by_ip: ip, passes_port, is_http }
}

pub(super) fn read<'a>(cx: &mut Translation<'a>, frontend: usize) -> Vec<Listener<'a>> {
    let section = &cx.config.sections[frontend];
    let division = division(cx.config, frontend);
    let Division { by_port, by_ip, passes_port, .. } = division;
    // Old versions take an address after the name.
    let old = Some((&section.head, 2)).filter(|(head, _)| !matches!(head.word(2), "" | "from"));
    let mut listeners: Vec<Listener<'_>> = Vec::new();
    for (line, at) in old.into_iter().chain(section.all("bind").map(|line| (line, 1))) {
        let options = bind_options(cx, line, at + 1);
        for socket in
            line.word(at).split(',').flat_map(|text| sockets(cx, line, text, division)).collect::<Vec<_>>()
        {
            let fits = |other: &&mut Listener<'_>| {
                let is_alike = match (&socket, other.inet().next()) {
                    (Socket::Inet(one), Some(other)) => {
                        (!by_port || one.first().port() == other.port()) && (!by_ip || one.ip() == other.ip())
                    }
                    _ => !by_port && !by_ip && !passes_port,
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
                    quic: Vec::new(),
                    passes_port,
                }),
            }
        }
    }
    for line in section.all("bind") {
        add_quic(cx, line, &mut listeners, division.is_http);
    }
    listeners
}

/// The ports for QUIC of a `bind` line.
pub(crate) fn quic_ports(line: &Line) -> impl Iterator<Item = u16> {
    let addresses = line.peek().get(1).into_iter().flat_map(|word| word.split(','));
    addresses
        .filter(|text| text.starts_with("quic"))
        .map(|text| text.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0))
}

/// Adds HTTP/3 to the listeners that have the same port over TCP. Their options then apply to both.
fn add_quic(cx: &mut Translation<'_>, line: &Line, listeners: &mut [Listener<'_>], is_http: bool) {
    for port in quic_ports(line) {
        let mut same = listeners
            .iter_mut()
            .filter(|it| is_http && it.has_tls() && it.ports().any(|own| own == port))
            .peekable();
        if same.peek().is_none() {
            cx.notes.lost(
                line.id,
                "Cygnet serves HTTP/3 only on a port on which the frontend also has HTTPS over TCP",
            );
        }
        for listener in same {
            listener.quic.push(line.id);
            let setting = |key| line.value(key).filter(|value| *value != "none");
            let differs = |key| setting(key).is_some_and(|value| listener.options.value(key) != Some(value));
            if ["crt", "crt-list", "verify", "ca-file"].into_iter().any(differs) {
                cx.notes.different(
                    line.id,
                    "HTTP/3 has the certificates and the client CAs of the same port over TCP",
                );
            }
        }
        if line.word(1).split(',').all(|text| text.starts_with("quic")) {
            line.ignore_all();
        }
    }
}

fn sockets(cx: &mut Translation<'_>, line: &Line, text: &str, division: Division) -> Vec<Socket> {
    let unusable = |cx: &mut Translation<'_>, what: &str| {
        cx.notes.broken(line.id, format!("Cygnet cannot listen on {what}, so `listen` has a placeholder: write an address with a port there"));
        vec![substitute(text)]
    };
    let is_server = |server: &Line| server.peek().get(2).is_some_and(|address| address == text);
    let (ip, ports) = match address(text) {
        Address::Ip(ip, ports) => (ip, ports),
        Address::Unix(path) if path.starts_with('/') => return vec![Socket::Unix(path.to_owned())],
        Address::Unix(_) => return unusable(cx, "a relative path"),
        Address::Name(..) => return unusable(cx, "a host name"),
        Address::Other(kind) if kind.starts_with("quic") => return Vec::new(),
        Address::Other("abns" | "abnsz")
            if cx.config.sections.iter().flat_map(Section::servers).any(is_server) =>
        {
            cx.notes.different(line.id, "a socket in /run/cygnet takes the place of the abstract one");
            return vec![substitute(text)];
        }
        Address::Other(kind) => return unusable(cx, &format!("`{kind}@`")),
    };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let range = match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first @ 1..), Ok(last)) => PortRange::new(SocketAddr::new(ip, first), last),
        _ => None,
    };
    let Some(range) = range else { return unusable(cx, "an address without a valid port") };
    let is_short = range.ports().len() <= LISTENS_MAX;
    if division.by_port && !is_short {
        cx.notes.broken(line.id, format!("these ports stay closed: a range of more than {LISTENS_MAX} cannot have port offsets, conditions on the port, or servers without a port behind HTTP or routes"));
        return vec![substitute(text)];
    }
    if range.ports().len() > PROXIED_RANGE_PORTS_MAX {
        cx.notes.broken(line.id, format!("these ports stay closed: for more than {PROXIED_RANGE_PORTS_MAX}, add the range and forward = \"kernel\" to the service"));
    }
    // A site has no ranges.
    let is_expanded = is_short && (division.by_port || division.is_http);
    let ranges = if is_expanded { range.addresses().map(PortRange::from).collect() } else { vec![range] };
    // On Linux `::` takes IPv4 too, while Cygnet's listeners have one family.
    let is_dual = ip.is_ipv6() && ip.is_unspecified() && !line.has("v6only");
    let has_ipv4 = |range: PortRange| {
        let binds = cx.config.sections.iter().flat_map(|section| section.all("bind"));
        let mut addresses = binds.flat_map(|line| line.word(1).split(',')).map(address);
        let is_same =
            |text: &str| text == ports || (range.is_single() && text.parse() == Ok(range.last_port()));
        addresses.any(|other| matches!(other, Address::Ip(IpAddr::V4(_), text) if is_same(text)))
    };
    let families = |range: PortRange| {
        let ipv4 = (is_dual && !has_ipv4(range)).then(|| range.with_ip(Ipv4Addr::UNSPECIFIED.into()));
        let is_both = text.starts_with("localhost:") && cx.files.has_ipv6_localhost();
        let ipv6 = is_both.then(|| range.with_ip(std::net::Ipv6Addr::LOCALHOST.into()));
        ipv4.into_iter().chain([range]).chain(ipv6).map(Socket::Inet)
    };
    ranges.into_iter().flat_map(families).collect()
}
