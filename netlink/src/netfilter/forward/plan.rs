//! Derives the chains from a list of services. Pure: [`super::rules`] encodes them for the kernel.
//!
//! | chain | hook | effect |
//! |---|---|---|
//! | `in` | nat prerouting | goes to `services` |
//! | `own` | nat output | the same for clients on this host, if it has the address |
//! | `services` | | goes to the chain of the packet's service |
//! | `clients_NAME` | | drops new clients on a standby; applies the access list and the rate limit |
//! | `await_copy` | | holds back segments of connections without an entry (`unknown.rs`) |
//! | `servers_NAME` | | chooses the server |
//! | `out` | nat postrouting | servers see the virtual address as their client |
//! | `local` | nat input | the same for servers on this host |
//! | `out_to_servers`, `local_to_servers` | | the rules of these two if a server has a range of ports |
//! | `peer_in`, `peer_out` | filter prerouting, output | choose the conntrack zone for clients and servers on this host (`local.rs`) |
//! | `fin_in`, `fin_out` | filter prerouting, output | label a connection with the ends that have sent a FIN |
//! | `sample_in`, `sample_out` | filter prerouting, output | copy the packets that show whether a UDP server works (`sampler.rs`) |
//! | `strays` | filter forward | for transparent services: drops responses that belong to no known connection |
//! | `silent` | filter input | handles packets that were not translated: refuses new connections, and drops the rest |
//! | `guard` | filter forward | only on hosts that were no routers: forwards nothing else |
//! | `guard_INTERFACE` | | empty: records that forwarding was off on this interface |
//! | `proxy_in`, `proxy_out` | filter prerouting, output | hide the packets of the proxy from connection tracking (`untracked.rs`) |
//!
//! A nat chain sees only the first packet of a connection. `silent` sees all local packets, and accepts foreign ones
//! with its first rules.
//!
//! The kernel builds a conntrack event for each TCP state, although only the start and the end of a connection matter.
//! So the rules switch these events off at the SYN, and on again at a reset or a second FIN. Without the latter, the end
//! would be known only when the entry expires.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::access::{Range, permitted};
use super::counters::PASSED;
use super::endpoint::{self, Endpoint};
use super::local::{self, Translated};
use super::router::Guarded;
use super::{BUCKETS, Rate, ServerTrial, Service};
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::Family;
use crate::netfilter::nft::objects::{FORWARD, Hook, INPUT, OUTPUT, POSTROUTING, PREROUTING};
use crate::netfilter::nft::rule::End;
use crate::netfilter::nft::set::NAME_MAX;
use crate::wire::PortRange;

/// Priorities just before the standard ones, which other programs use.
const BEFORE_DESTINATION: i32 = -105;
const BEFORE_SOURCE: i32 = 95;
pub(super) const BEFORE_FILTER: i32 = -5;
pub(super) const BEFORE_TRACKING: i32 = -300;
/// Before any filter: a FIN changes the state of its entry even if it is dropped afterwards.
pub(super) const AFTER_TRACKING: i32 = -199;

/// The table of one family.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// Names of counters.
    pub(super) counters: BTreeSet<String>,
    /// The names of the rate sets, with their limits.
    pub(super) rates: BTreeMap<String, Rate>,
    /// Each chain follows the chains that it refers to.
    pub(super) chains: Vec<Chain>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) name: String,
    pub(super) hook: Option<Hook>,
    pub(super) rules: Vec<RuleSpec>,
}

/// A rule, before it is encoded. Accepting a packet in a nat chain leaves it untranslated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RuleSpec {
    /// Goes to the chain.
    GoTo(String),
    /// Goes to the chain for packets from this host to itself.
    OwnGoTo(String),
    /// Goes to the chain of the packet's destination.
    Dispatch(BTreeMap<Endpoint, String>),
    /// Counts and accepts clients outside these ranges, so that `silent` refuses them.
    Permit(Vec<Range>, String),
    /// Counts and accepts clients that exceed the rate, so that `silent` refuses them. The fields are the rate set,
    /// the rate and the counter.
    Limit(String, Rate, String),
    /// Accepts segments of a connection that a local socket has.
    AcceptOwnSockets,
    /// Accepts packets for any local socket, also one that listens.
    AcceptAnySocket,
    /// Drops packets to an address that this host does not have.
    DropMisdirected,
    /// Runs the chain with TCP segments that do not begin a connection.
    JumpUnlessSyn(String),
    /// Drops the segments of a flow for this time from its first one.
    AwaitCopy(Duration),
    /// Runs the chain with each FIN and each reset of a translated connection.
    JumpIfClosing(String),
    /// Labels a connection with the end that sends a FIN.
    LabelFins,
    /// Counts the packet.
    Count(String),
    /// Counts the first segment of a TCP connection.
    CountSyn(String),
    /// Selects the conntrack events of a new connection.
    Report(Transport),
    /// Omits the events about the TCP states of a connection that begins with a SYN.
    DeferStates,
    /// Selects them again at a reset, or at a FIN after an earlier one. Only these lead to a closed state.
    ReportClosing,
    /// Chooses the server by a hash of the client's address, and of its port if `with_port`. The destination port stays for
    /// the servers in `same_port`.
    Dnat { transport: Transport, with_port: bool, buckets: Vec<SocketAddr>, same_port: BTreeSet<SocketAddr> },
    /// Like `Dnat`, for some buckets and at a limited rate. With `same_port`, only for clients of the server's first port.
    DnatTrial { transport: Transport, with_port: bool, trial: ServerTrial, same_port: bool },
    /// Accepts packets to any other destination. These have one port each.
    AcceptOthers(BTreeSet<Endpoint>),
    /// Replaces the client's address by the source that `sources` has for the service's address. With `udp_ports`, it
    /// matches UDP only, and takes the port from that range.
    Source { sources: BTreeMap<IpAddr, IpAddr>, udp_ports: Option<RangeInclusive<u16>>, counted: bool },
    /// Gives this host's own connections to these virtual addresses its own address as their source.
    MasqueradeOwn(BTreeSet<IpAddr>),
    /// Accepts packets from these endpoints.
    AcceptFrom(BTreeSet<Endpoint>),
    /// Accepts packets from, or to, these endpoints if they arrive over one of these interfaces.
    AcceptArriving(End, BTreeSet<Endpoint>, BTreeSet<String>),
    /// Puts packets that arrive from one of these addresses on another host into the peer zone.
    ZoneFromPeer(BTreeSet<IpAddr>),
    /// Puts packets to one of these addresses on another host into the peer zone. The route is looked up anew: an IPv6
    /// socket keeps its cached route when the address becomes local.
    ZoneToPeer(BTreeSet<IpAddr>),
    /// Accepts packets in the peer zone.
    AcceptPeerZone,
    /// Gives a local UDP server's replies to these addresses the server's address as their source. A socket that is bound
    /// to all addresses would reply to a local address from that same address.
    CorrectSource(PortRange, BTreeSet<IpAddr>),
    /// Keeps the segments that a tap sends untracked.
    UntrackTap,
    /// Diverts the segments of these flows (source, destination) to an NFLOG group.
    CaptureFlows(BTreeSet<(SocketAddr, SocketAddr)>, u16),
    /// Diverts a SYN-ACK or reset that acknowledges a probe to an NFLOG group.
    CaptureProbeReplies(u16),
    /// Copies the ICMP errors by which servers refuse translated datagrams to an NFLOG group.
    SampleRefusals(u16),
    /// Copies the datagrams of translated flows with a response from one of these servers to an NFLOG group.
    SampleFlows(BTreeSet<Endpoint>, u16),
    /// Accepts packets of established and related connections.
    AcceptKnown,
    /// Accepts the packets of known connections, and untracked packets.
    AcceptKnownOrUntracked,
    /// Accepts packets to any other address.
    AcceptOtherAddresses(BTreeSet<IpAddr>),
    /// Drops packets from these endpoints.
    DropFrom(BTreeSet<Endpoint>),
    /// Goes to the chain with a SYN.
    SynGoTo(String),
    /// Drops TCP segments.
    DropTcp,
    /// Rejects the packet with a reset, or with ICMP port unreachable.
    Refuse,
    /// Accepts packets from any other interface.
    AcceptOtherInterfaces(BTreeSet<String>),
    /// Accepts both directions of connections with a translated destination.
    AcceptTranslated,
    /// Accepts the packets of translated connections, and counts them as passed.
    CountTranslated,
    /// Accepts both directions of connections with a translated source, such as those of containers.
    AcceptMasqueraded,
    /// Counts and accepts connections to these services, unless they enter and leave over the same one of these
    /// interfaces.
    AcceptTransparent(BTreeSet<Endpoint>, BTreeSet<String>),
    /// Drops TCP segments from these, unless they begin a connection.
    DropStrays(BTreeSet<Endpoint>),
    /// Resets connections from this service to one of these servers. A SYN passes.
    ResetTo(Endpoint, BTreeSet<Endpoint>),
    /// Drops the packet.
    Drop,
    /// Keeps packets from, or to, these endpoints untracked.
    Untrack(End, BTreeSet<Endpoint>),
    /// Skips tracking if that end has one of these addresses, and the other end is one of the endpoints.
    UntrackBetween(End, BTreeSet<IpAddr>, BTreeSet<Endpoint>),
}

/// The properties of this node that the rules depend on.
pub(super) struct Host<'h> {
    pub(super) udp_ports: &'h RangeInclusive<u16>,
    pub(super) interfaces: &'h BTreeSet<String>,
    pub(super) guarded: &'h Guarded,
    /// Further virtual addresses that connections of former services may use.
    pub(super) former: &'h BTreeSet<IpAddr>,
    /// The virtual addresses that this node holds; `None`: unknown.
    pub(super) held: Option<&'h BTreeSet<IpAddr>>,
    /// How long a connection without an entry waits for its copy.
    pub(super) copy_timeout: Duration,
}

/// Services whose servers see their clients, and those servers.
#[derive(Debug, Default)]
struct Transparent {
    services: BTreeSet<Endpoint>,
    servers: BTreeSet<Endpoint>,
    interfaces: BTreeSet<String>,
}

/// The prefix of the counters of new connections.
pub(super) const BEGUN: &str = "begun_";

/// The name of the chain in which connections wait for their copy.
const AWAIT_COPY: &str = "await_copy";
/// The chain for the segments that close a connection.
const CLOSING: &str = "closing";

/// The name of the chain that keeps this host from being a router for others.
pub(super) const GUARD: &str = "guard";

/// Derives the table of a family. It has no chains if no present or former service has an address of that family.
///
/// # Errors
/// The services contradict each other, or a list of buckets has a wrong length.
pub(super) fn plan(services: &[Service], family: Family, host: &Host<'_>) -> io::Result<Plan> {
    let ours = |address: &SocketAddr| Family::from(address.ip()) == family;
    let names = names(services);
    let mut plan = Plan::default();
    let (mut chains, mut arrivals) = (BTreeMap::new(), BTreeMap::new());
    let (mut traffic, mut sources) = (Translated::default(), BTreeMap::new());
    let mut transparent = Transparent::default();
    let translated = services.iter().zip(&names).filter(|(service, _)| service.direct.is_none());
    for (service, name) in translated {
        let listen: Vec<PortRange> = service.listen.iter().copied().filter(|it| ours(&it.first())).collect();
        if listen.is_empty() {
            continue;
        }
        let buckets = buckets(service, family)?;
        let source = service.sources.iter().find(|source| Family::from(**source) == family);
        let chain = if buckets.is_empty() { "closed" } else { "unknown" };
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
            if chains.insert(endpoint, format!("clients_{name}")).is_some() {
                return Err(invalid(format!("two services have the address {address}")));
            }
            let virtual_address = address.ip();
            let source = *source.unwrap_or(&virtual_address);
            if sources.insert(virtual_address, source).is_some_and(|other| other != source) {
                return Err(invalid(format!("{virtual_address} has two source addresses for its servers")));
            }
        }
        let all: BTreeSet<SocketAddr> =
            service.servers.iter().chain(&buckets).copied().filter(ours).collect();
        let all = all.into_iter().flat_map(|server| service.ports_of(server));
        let all: Vec<Endpoint> = all.map(|range| (service.transport, range)).collect();
        if service.transparent.is_some() {
            transparent.servers.extend(&all);
        }
        traffic.servers.extend(all);
        if service.transport == Transport::Udp {
            let local = service.local_servers.iter().copied().filter(ours);
            traffic.local_udp.extend(local.flat_map(|server| service.ports_of(server)));
        }
        if plan.chains.is_empty() {
            let waits = !host.copy_timeout.is_zero();
            plan.chain(AWAIT_COPY, Vec::from_iter(waits.then_some(RuleSpec::AwaitCopy(host.copy_timeout))));
        }
        plan.add_service(service, name, family, buckets);
    }
    let former: BTreeSet<IpAddr> = host.former.iter().copied().filter(|it| family == (*it).into()).collect();
    if !chains.is_empty() {
        traffic.services = chains.keys().copied().collect();
        traffic.addresses = sources.iter().flat_map(|(address, source)| [*address, *source]).collect();
        traffic.addresses.extend(&former);
        plan.add_source_nat(&traffic.servers, transparent, &sources, host);
        local::add_chains(&mut plan, &traffic, host.interfaces);
        plan.add_common(chains, arrivals, &traffic.servers, traffic.addresses);
        plan.add_guard(host.guarded);
    } else if !former.is_empty() {
        plan = empty(host.guarded);
        local::add_chains(&mut plan, &Translated { addresses: former, ..traffic }, host.interfaces);
    }
    Ok(plan)
}

/// The chains that open connections need when no service is left. The kernel stops translating without a nat chain,
/// and stops tracking without a `ct` rule.
pub(super) fn empty(guarded: &Guarded) -> Plan {
    let mut plan = Plan::default();
    plan.hooked("in", "nat", PREROUTING, BEFORE_DESTINATION, vec![RuleSpec::AcceptKnown]);
    plan.hooked("out", "nat", POSTROUTING, BEFORE_SOURCE, vec![RuleSpec::AcceptKnown]);
    plan.add_guard(guarded);
    plan
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, what)
}

pub(super) fn buckets(service: &Service, family: Family) -> io::Result<Vec<SocketAddr>> {
    let buckets: Vec<SocketAddr> = match family {
        Family::Ip6 => service.buckets.v6.iter().copied().map(Into::into).collect(),
        _ => service.buckets.v4.iter().copied().map(Into::into).collect(),
    };
    match buckets.len() {
        0 | BUCKETS => Ok(buckets),
        other => Err(invalid(format!("`{}` has {other} buckets instead of {BUCKETS}", service.name))),
    }
}

impl Plan {
    fn chain(&mut self, name: impl Into<String>, rules: Vec<RuleSpec>) {
        self.chains.push(Chain { name: name.into(), hook: None, rules });
    }

    pub(super) fn hooked(
        &mut self,
        name: &str,
        kind: &'static str,
        number: u32,
        priority: i32,
        rules: Vec<RuleSpec>,
    ) {
        self.chains.push(Chain { name: name.into(), hook: Some(Hook { kind, number, priority }), rules });
    }

    /// Adds the chains that record each end's FIN. They can also tell when a connection is about to close, so the
    /// kernel need not build an event for each state before that.
    pub(super) fn label_fins(&mut self) {
        for chain in &mut self.chains {
            let report = chain.rules.iter().position(|rule| *rule == RuleSpec::Report(Transport::Tcp));
            if let Some(position) = report {
                chain.rules.insert(position + 1, RuleSpec::DeferStates);
            }
        }
        self.chain(CLOSING, vec![RuleSpec::ReportClosing, RuleSpec::LabelFins]);
        let jump = RuleSpec::JumpIfClosing(CLOSING.to_owned());
        self.hooked("fin_in", "filter", PREROUTING, AFTER_TRACKING, vec![jump.clone()]);
        self.hooked("fin_out", "filter", OUTPUT, AFTER_TRACKING, vec![jump]);
    }

    /// Whether the table has the sets of `unknown.rs`.
    pub(super) fn awaits_copies(&self) -> bool {
        self.chains.iter().any(|chain| chain.name == AWAIT_COPY)
    }

    fn add_service(&mut self, service: &Service, name: &str, family: Family, buckets: Vec<SocketAddr>) {
        let (begun, refused) = counters(name);
        let (transport, with_port) = (service.transport, service.with_port);
        let servers = match buckets.is_empty() {
            true if service.is_pending => vec![RuleSpec::DropTcp, RuleSpec::Count(refused.clone())],
            true => vec![RuleSpec::Count(refused.clone())],
            false => {
                let count = match transport {
                    // Only a SYN counts: a segment after a reset also creates an entry.
                    Transport::Tcp => RuleSpec::CountSyn(begun.clone()),
                    Transport::Udp => RuleSpec::Count(begun.clone()),
                };
                let mut rules = vec![count, RuleSpec::Report(transport)];
                for trial in &service.trials {
                    if family == trial.server.ip().into() && !trial.buckets.is_empty() {
                        let same_port = service.same_port.contains(&trial.server);
                        rules.push(RuleSpec::DnatTrial {
                            transport,
                            with_port,
                            trial: trial.clone(),
                            same_port,
                        });
                    }
                }
                rules.push(RuleSpec::Dnat {
                    transport,
                    with_port,
                    buckets,
                    same_port: service.same_port.clone(),
                });
                rules
            }
        };
        let name_of_servers = format!("servers_{name}");
        self.chain(&name_of_servers, servers);
        // A node that has just rebooted still gets the packets that were meant for it. Only the holder's entries are copied, so
        // a standby creates none. The test is the kernel's, so a take-over waits for no change of the rules.
        let mut clients = match transport {
            // The proxy may still have connections that are older than these rules. A segment of an unknown connection
            // goes to the server of its bucket once its copy is overdue.
            Transport::Tcp => vec![
                RuleSpec::AcceptOwnSockets,
                RuleSpec::DropMisdirected,
                RuleSpec::JumpUnlessSyn(AWAIT_COPY.to_owned()),
            ],
            Transport::Udp => vec![RuleSpec::DropMisdirected],
        };
        if let Some(access) = &service.clients {
            clients.push(RuleSpec::Permit(permitted(access, family), refused.clone()));
        }
        if let Some(rate) = service.rate {
            let rate_set = rate_set(name);
            clients.push(RuleSpec::Limit(rate_set.clone(), rate, refused.clone()));
            self.rates.insert(rate_set, rate);
        }
        clients.push(RuleSpec::GoTo(name_of_servers));
        self.chain(format!("clients_{name}"), clients);
        self.counters.extend([begun, refused]);
    }

    fn add_common(
        &mut self,
        chains: BTreeMap<Endpoint, String>,
        arrivals: BTreeMap<Endpoint, String>,
        servers: &BTreeSet<Endpoint>,
        addresses: BTreeSet<IpAddr>,
    ) {
        let go_to = |name: &str| RuleSpec::GoTo(name.to_owned());
        self.counters.insert(PASSED.to_owned());
        self.chain("services", vec![RuleSpec::Dispatch(chains)]);
        self.hooked(
            "in",
            "nat",
            PREROUTING,
            BEFORE_DESTINATION,
            vec![RuleSpec::AcceptPeerZone, go_to("services")],
        );
        let own = vec![RuleSpec::OwnGoTo("services".to_owned())];
        self.hooked("own", "nat", OUTPUT, BEFORE_DESTINATION, own);
        self.chain("refuse", vec![RuleSpec::Refuse]);
        // The service has no server. A client that was connected to one must notice.
        self.chain("closed", vec![RuleSpec::AcceptOwnSockets, go_to("refuse")]);
        // A dropped segment is retransmitted, and the copy of its connection may have arrived by then.
        let beginning = RuleSpec::SynGoTo("refuse".to_owned());
        self.chain(
            "unknown",
            vec![beginning, RuleSpec::AcceptOwnSockets, RuleSpec::DropTcp, go_to("refuse")],
        );
        let (single_ports, ranges) = endpoint::partition(servers);
        let mut silent = vec![
            RuleSpec::AcceptKnownOrUntracked,
            RuleSpec::CountTranslated,
            RuleSpec::AcceptOtherAddresses(addresses),
            RuleSpec::Dispatch(arrivals),
            RuleSpec::DropFrom(single_ports),
        ];
        if !ranges.is_empty() {
            // A range may include the ports from which a server is itself a client of the proxy.
            silent.extend([RuleSpec::AcceptAnySocket, RuleSpec::DropFrom(ranges)]);
        }
        self.hooked("silent", "filter", INPUT, BEFORE_FILTER, silent);
    }

    /// Adds the chains that replace the client by a virtual address, except for transparent services.
    fn add_source_nat(
        &mut self,
        servers: &BTreeSet<Endpoint>,
        transparent: Transparent,
        sources: &BTreeMap<IpAddr, IpAddr>,
        host: &Host<'_>,
    ) {
        let source = |counted| {
            [Some(host.udp_ports.clone()), None].map(|udp_ports| RuleSpec::Source {
                sources: sources.clone(),
                udp_ports,
                counted,
            })
        };
        let mut out = Vec::new();
        let translated_locally = servers - &transparent.servers;
        // After a planned move, an address stays on the loopback interface while proxied connections need it. Local clients
        // are then translated here, and the responses must not go to the holder.
        let is_away = |address: &&IpAddr| host.held.is_some_and(|held| !held.contains(address));
        let away: BTreeSet<IpAddr> = sources.keys().filter(is_away).copied().collect();
        out.extend((!away.is_empty()).then_some(RuleSpec::MasqueradeOwn(away)));
        if !transparent.services.is_empty() {
            out.push(RuleSpec::AcceptTransparent(transparent.services, transparent.interfaces));
            let strays = vec![RuleSpec::AcceptKnown, RuleSpec::DropStrays(transparent.servers)];
            self.hooked("strays", "filter", FORWARD, BEFORE_FILTER, strays);
        }
        out.extend(source(true));
        self.source_nat("out", POSTROUTING, servers.clone(), out);
        // The chain `silent` has counted these.
        self.source_nat("local", INPUT, translated_locally, source(false).into());
    }

    /// Adds a hooked chain that applies `rules` only to packets for these servers.
    fn source_nat(&mut self, name: &str, hook: u32, servers: BTreeSet<Endpoint>, mut rules: Vec<RuleSpec>) {
        if servers.iter().all(|(_, ports)| ports.is_single()) {
            rules.insert(0, RuleSpec::AcceptOthers(servers));
            return self.hooked(name, "nat", hook, BEFORE_SOURCE, rules);
        }
        // No single rule can match the packets that belong to none of several ranges.
        let inner = format!("{name}_to_servers");
        let chains = servers.into_iter().map(|server| (server, inner.clone())).collect();
        self.chain(inner, rules);
        self.hooked(name, "nat", hook, BEFORE_SOURCE, vec![RuleSpec::Dispatch(chains)]);
    }

    fn add_guard(&mut self, guarded: &Guarded) {
        let mut rules = match guarded {
            Guarded::Nowhere => return,
            Guarded::From(interfaces) => vec![RuleSpec::AcceptOtherInterfaces(interfaces.clone())],
            Guarded::Everywhere => Vec::new(),
        };
        if let Guarded::From(interfaces) = guarded {
            let notes: BTreeSet<String> = interfaces.iter().map(|name| marker_chain(name)).collect();
            notes.into_iter().for_each(|note| self.chain(note, Vec::new()));
        }
        // Nearly all packets leave with this one.
        rules.insert(0, RuleSpec::AcceptTranslated);
        // Established connections get no exception: one that began during a flush of the ruleset would be routed for ever.
        rules.extend([RuleSpec::AcceptMasqueraded, RuleSpec::Drop]);
        self.hooked(GUARD, "filter", FORWARD, BEFORE_FILTER, rules);
    }
}

/// The names of the counters of a service: connections begun, and packets refused.
pub(super) fn counters(name: &str) -> (String, String) {
    (format!("{BEGUN}{name}"), format!("refused_{name}"))
}

/// The name of the empty chain that records that forwarding from this interface was off before.
pub(super) fn marker_chain(interface: &str) -> String {
    format!("{GUARD}_{}", plain(interface))
}

/// Replaces the characters that nft does not accept in a name.
fn plain(name: &str) -> String {
    let harmless = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
    name.chars().take(NAME_MAX / 2).map(harmless).collect()
}

/// The name of the set of clients whose rate is limited.
pub(super) fn rate_set(name: &str) -> String {
    format!("clients_of_{name}")
}

/// A distinct name for each service that nft accepts.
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
