//! Works out the chains for a list of services. Pure: [`super::rules`] writes them for the kernel.
//!
//! | chain | hook | effect |
//! |---|---|---|
//! | `in` | nat prerouting | leads connections to `services` |
//! | `own` | nat output | the same for clients on this host, if it has the address |
//! | `services` | | leads to the chain of the service |
//! | `clients_NAME` | | refuses clients that the access list forbids, or that come too often |
//! | `servers_NAME` | | chooses the server |
//! | `out` | nat postrouting | servers see the virtual address as their client |
//! | `strays` | filter forward | where servers see their clients: drops answers that belong to no known connection |
//! | `silent` | filter input | what is here has no server; most of it gets no answer |
//! | `guard` | filter forward | only on hosts that were no routers: forwards nothing else |
//! | `guard_INTERFACE` | | empty: notes where forwarding is to be switched off again |
//! | `proxy_in`, `proxy_out` | filter prerouting, output | hide the packets of the proxy from connection tracking (`untracked.rs`) |
//!
//! A chain of type nat only sees the first packet of a connection. Packets that are not ours leave `silent`,
//! which sees all of them, with its first rules.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::access::{Range, permitted};
use super::counters::PASSED;
use super::router::Guarded;
use super::{PLACES, Rate, Service, Settings};
use crate::conntrack::Transport;
use crate::nft::Family;
use crate::nft::objects::{FORWARD, Hook, INPUT, OUTPUT, POSTROUTING, PREROUTING};
use crate::nft::rule::End;
use crate::nft::set::NAME_MAX;

/// Before the chains of other programs, which mostly have the round numbers.
const BEFORE_DESTINATION: i32 = -105;
const BEFORE_SOURCE: i32 = 95;
pub(super) const BEFORE_FILTER: i32 = -5;
pub(super) const BEFORE_TRACKING: i32 = -300;

/// An address and port, of TCP or UDP.
pub(super) type Endpoint = (Transport, SocketAddr);

/// The table of one family.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Names of counters.
    pub(super) counters: BTreeSet<String>,
    /// Names of sets of clients, and how often each client may come.
    pub(super) rates: BTreeMap<String, Rate>,
    /// A chain comes after those to which it leads.
    pub(super) chains: Vec<Chain>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) name: String,
    pub(super) hook: Option<Hook>,
    pub(super) rules: Vec<Line>,
}

/// A rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    /// Leads packets to the chain.
    GoTo(String),
    /// Leads packets of this host to itself to the chain.
    OwnGoTo(String),
    /// Leads packets by their destination.
    Dispatch(BTreeMap<Endpoint, String>),
    /// Counts and passes by clients outside of these ranges.
    Permit(Vec<Range>, String),
    /// Counts and passes by clients that come too often. The set has them all.
    Limit(String, Rate, String),
    /// Passes by segments of a connection that a process of this host has.
    PassOwnSockets,
    /// Counts.
    Count(String),
    /// Counts the first segment of a TCP connection.
    CountBeginning(String),
    /// Reports when a connection is established and when it ends, and its states between only if it is `logged`.
    Report { transport: Transport, logged: bool },
    /// Chooses the server by a hash of the client's address, and of its port if `with_port`.
    Lead { transport: Transport, with_port: bool, places: Vec<SocketAddr> },
    /// Passes by packets to other destinations.
    PassOthers(BTreeSet<Endpoint>),
    /// Counts the connection, and replaces the client by the address that belongs to the virtual one that it asked, and by a port from
    /// this range if the connection is of UDP.
    Source(BTreeMap<IpAddr, IpAddr>, Option<RangeInclusive<u16>>),
    /// Passes by what belongs to a known connection.
    PassKnown,
    /// The same, and what is hidden from connection tracking.
    PassKnownOrUntracked,
    /// Passes by packets to other addresses.
    PassOtherAddresses(BTreeSet<IpAddr>),
    /// Drops packets from these.
    DropFrom(BTreeSet<Endpoint>),
    /// Leads the first segment of a TCP connection to the chain.
    BeginningGoTo(String),
    /// Drops other TCP segments.
    DropTcp,
    /// Answers that nobody is there, and drops the packet.
    Refuse,
    /// Passes by packets that came in over other interfaces.
    PassOtherInterfaces(BTreeSet<String>),
    /// Passes by packets whose destination is translated, with their answers.
    PassTranslated,
    /// Counts and passes by connections that were led to a server.
    PassLed,
    /// Counts and passes by connections whose clients asked one of these, unless they leave over one of these
    /// interfaces, over which they have come.
    PassTransparent(BTreeSet<Endpoint>, BTreeSet<String>),
    /// Drops TCP segments from these, unless they begin a connection.
    DropStrays(BTreeSet<Endpoint>),
    /// Resets connections whose clients asked the first, and were led to one of the others. Beginnings pass.
    ResetTo(Endpoint, BTreeSet<Endpoint>),
    /// Resets both ends of the connections in which the others, as clients, asked the first. Beginnings pass.
    ResetClients(Endpoint, BTreeSet<Endpoint>),
    /// Drops the packet.
    Drop,
    /// Hides packets from, or to, these from connection tracking, and passes by them.
    Untrack(End, BTreeSet<Endpoint>),
    /// The same if that end has one of these addresses, and the other end is one of the endpoints.
    UntrackBetween(End, BTreeSet<IpAddr>, BTreeSet<Endpoint>),
}

/// Services whose servers see their clients, and those servers.
#[derive(Debug, Default)]
struct Transparent {
    services: BTreeSet<Endpoint>,
    servers: BTreeSet<Endpoint>,
    interfaces: BTreeSet<String>,
}

/// What the names of the counters of connections begin with.
pub(super) const BEGUN: &str = "begun_";

/// The name of the chain that keeps this host from being a router for others.
pub(super) const GUARD: &str = "guard";

/// Works out the table of a family. It has no chains if no service has an address of the family.
///
/// # Errors
/// The services contradict each other, or a list of places has a wrong length.
pub(super) fn plan(
    services: &[Service],
    family: Family,
    settings: &Settings,
    guarded: &Guarded,
) -> io::Result<Plan> {
    let ours = |address: &SocketAddr| Family::from(address.ip()) == family;
    let names = names(services);
    let mut plan = Plan::default();
    let (mut leads, mut arrivals) = (BTreeMap::new(), BTreeMap::new());
    let (mut servers, mut sources) = (BTreeSet::new(), BTreeMap::new());
    let mut transparent = Transparent::default();
    let translated = services.iter().zip(&names).filter(|(service, _)| service.direct.is_none());
    for (service, name) in translated {
        let listen: Vec<SocketAddr> = service.listen.iter().copied().filter(ours).collect();
        if listen.is_empty() {
            continue;
        }
        let places = places(service, family)?;
        let source = service.sources.iter().find(|source| Family::from(**source) == family);
        let chain = if places.is_empty() { "closed" } else { "unknown" };
        for address in listen {
            if address.ip().is_unspecified() {
                let name = &service.name;
                return Err(invalid(format!("`{name}` needs an address of its own, {address} is none")));
            }
            let endpoint = (service.transport, address);
            if let Some(interfaces) = &service.transparent {
                transparent.services.insert(endpoint);
                transparent.interfaces.extend(interfaces.iter().cloned());
            }
            arrivals.insert(endpoint, chain.to_owned());
            if leads.insert(endpoint, format!("clients_{name}")).is_some() {
                return Err(invalid(format!("two services have the address {address}")));
            }
            let virtual_address = address.ip();
            let source = *source.unwrap_or(&virtual_address);
            if sources.insert(virtual_address, source).is_some_and(|other| other != source) {
                return Err(invalid(format!("{virtual_address} has two source addresses for its servers")));
            }
        }
        let all = service.servers.iter().chain(&places).copied().filter(ours);
        let all: Vec<Endpoint> = all.map(|server| (service.transport, server)).collect();
        if service.transparent.is_some() {
            transparent.servers.extend(&all);
        }
        servers.extend(all);
        plan.add_service(service, name, family, places);
    }
    if !leads.is_empty() {
        let mut out = vec![Line::PassOthers(servers.clone())];
        plan.add_transparent(transparent, &mut out);
        out.extend([
            Line::Source(sources.clone(), Some(settings.udp_ports.clone())),
            Line::Source(sources.clone(), None),
        ]);
        plan.hooked("out", "nat", POSTROUTING, BEFORE_SOURCE, out);
        let addresses = sources.iter().flat_map(|(address, source)| [*address, *source]).collect();
        plan.add_common(leads, arrivals, servers, addresses);
        plan.add_guard(guarded);
    }
    Ok(plan)
}

/// The chains that have to stay for connections that stand, when no service is left: without any chain of type
/// nat, the kernel stops to translate them, and without any rule that asks for connections, to track them.
pub(super) fn empty(guarded: &Guarded) -> Plan {
    let mut plan = Plan::default();
    plan.hooked("in", "nat", PREROUTING, BEFORE_DESTINATION, vec![Line::PassKnown]);
    plan.hooked("out", "nat", POSTROUTING, BEFORE_SOURCE, vec![Line::PassKnown]);
    plan.add_guard(guarded);
    plan
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

pub(super) fn places(service: &Service, family: Family) -> io::Result<Vec<SocketAddr>> {
    let places: Vec<SocketAddr> = match family {
        Family::Ip6 => service.places.v6.iter().copied().map(Into::into).collect(),
        _ => service.places.v4.iter().copied().map(Into::into).collect(),
    };
    match places.len() {
        0 | PLACES => Ok(places),
        other => Err(invalid(format!("`{}` has {other} places instead of {PLACES}", service.name))),
    }
}

impl Plan {
    fn chain(&mut self, name: impl Into<String>, rules: Vec<Line>) {
        self.chains.push(Chain { name: name.into(), hook: None, rules });
    }

    pub(super) fn hooked(
        &mut self,
        name: &str,
        kind: &'static str,
        number: u32,
        priority: i32,
        rules: Vec<Line>,
    ) {
        self.chains.push(Chain { name: name.into(), hook: Some(Hook { kind, number, priority }), rules });
    }

    fn add_service(&mut self, service: &Service, name: &str, family: Family, places: Vec<SocketAddr>) {
        let (begun, refused) = counters(name);
        let (transport, with_port) = (service.transport, service.with_port);
        let servers = match places.is_empty() {
            true => vec![Line::Count(refused.clone())],
            false => vec![
                match transport {
                    // What comes after a reset begins nothing.
                    Transport::Tcp => Line::CountBeginning(begun.clone()),
                    Transport::Udp => Line::Count(begun.clone()),
                },
                Line::Report { transport, logged: service.logged },
                Line::Lead { transport, with_port, places },
            ],
        };
        let name_of_servers = format!("servers_{name}");
        self.chain(&name_of_servers, servers);
        // The proxy may still have connections that are older than these rules.
        let mut clients = if transport == Transport::Tcp { vec![Line::PassOwnSockets] } else { Vec::new() };
        if let Some(access) = &service.clients {
            clients.push(Line::Permit(permitted(access, family), refused.clone()));
        }
        if let Some(rate) = service.rate {
            let comers = comers(name);
            clients.push(Line::Limit(comers.clone(), rate, refused.clone()));
            self.rates.insert(comers, rate);
        }
        clients.push(Line::GoTo(name_of_servers));
        self.chain(format!("clients_{name}"), clients);
        self.counters.extend([begun, refused]);
    }

    fn add_common(
        &mut self,
        leads: BTreeMap<Endpoint, String>,
        arrivals: BTreeMap<Endpoint, String>,
        servers: BTreeSet<Endpoint>,
        addresses: BTreeSet<IpAddr>,
    ) {
        let go_to = |name: &str| Line::GoTo(name.to_owned());
        self.counters.insert(PASSED.to_owned());
        self.chain("services", vec![Line::Dispatch(leads)]);
        self.hooked("in", "nat", PREROUTING, BEFORE_DESTINATION, vec![go_to("services")]);
        let own = vec![Line::OwnGoTo("services".to_owned())];
        self.hooked("own", "nat", OUTPUT, BEFORE_DESTINATION, own);
        self.chain("refuse", vec![Line::Refuse]);
        // No server can have this client. One that was connected to a server that is gone must notice.
        self.chain("closed", vec![Line::PassOwnSockets, go_to("refuse")]);
        // Without an answer, a client tries again until this node has been told of its connection.
        let beginning = Line::BeginningGoTo("refuse".to_owned());
        self.chain("unknown", vec![beginning, Line::PassOwnSockets, Line::DropTcp, go_to("refuse")]);
        let silent = vec![
            Line::PassKnownOrUntracked,
            Line::PassLed,
            Line::PassOtherAddresses(addresses),
            Line::Dispatch(arrivals),
            Line::DropFrom(servers),
        ];
        self.hooked("silent", "filter", INPUT, BEFORE_FILTER, silent);
    }

    /// Has the servers of these services see their clients. `out` is the chain that replaces clients by our addresses.
    fn add_transparent(&mut self, transparent: Transparent, out: &mut Vec<Line>) {
        let Transparent { services, servers, interfaces } = transparent;
        if services.is_empty() {
            return;
        }
        out.push(Line::PassTransparent(services, interfaces));
        let strays = vec![Line::PassKnown, Line::DropStrays(servers)];
        self.hooked("strays", "filter", FORWARD, BEFORE_FILTER, strays);
    }

    fn add_guard(&mut self, guarded: &Guarded) {
        let mut rules = match guarded {
            Guarded::Nowhere => return,
            Guarded::From(interfaces) => vec![Line::PassOtherInterfaces(interfaces.clone())],
            Guarded::Everywhere => Vec::new(),
        };
        if let Guarded::From(interfaces) = guarded {
            let notes: BTreeSet<String> = interfaces.iter().map(|name| note_of(name)).collect();
            notes.into_iter().for_each(|note| self.chain(note, Vec::new()));
        }
        // Nearly all packets leave with this one.
        rules.insert(0, Line::PassTranslated);
        rules.extend([Line::PassKnown, Line::Drop]);
        self.hooked(GUARD, "filter", FORWARD, BEFORE_FILTER, rules);
    }
}

/// The names of the counters of a service: connections begun, and packets refused.
pub(super) fn counters(name: &str) -> (String, String) {
    (format!("{BEGUN}{name}"), format!("refused_{name}"))
}

/// The name of the empty chain that tells later processes that forwarding from this interface was off before.
pub(super) fn note_of(interface: &str) -> String {
    format!("{GUARD}_{}", plain(interface))
}

/// A name that nft accepts.
fn plain(name: &str) -> String {
    let harmless = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
    name.chars().take(NAME_MAX / 2).map(harmless).collect()
}

/// The name of the set of clients whose rate is limited.
pub(super) fn comers(name: &str) -> String {
    format!("clients_of_{name}")
}

/// Distinct names, of which nft accepts each.
pub(super) fn names(services: &[Service]) -> Vec<String> {
    let mut taken = BTreeSet::new();
    let mut name = |service: &Service| {
        let transport = if service.transport == Transport::Tcp { "tcp" } else { "udp" };
        let plain = plain(&service.name);
        let mut name = format!("{plain}_{transport}");
        for number in 2.. {
            if taken.insert(name.clone()) {
                break;
            }
            name = format!("{plain}_{transport}_{number}");
        }
        name
    };
    services.iter().map(&mut name).collect()
}
