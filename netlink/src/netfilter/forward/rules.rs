//! Encodes the chains of a [`Plan`] as nf_tables messages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::access::Range;
use super::counters::PASSED;
use super::endpoint::{Endpoint, Group, Match, groups, new_branches, new_single_set};
use super::expressions::{
    CT_ADDRESS, CT_ADDRESS6, CT_LABELS, CT_STATE, CT_STATUS, CT_ZONE, IPS_DST_NAT, IPS_SEEN_REPLY,
    IPS_SRC_NAT, KNOWN, META_IIF, META_IIFNAME, META_OIF, META_OIFNAME, META_PRIORITY, ORIGINAL, REPLY,
    UNTRACKED,
};
use super::local::PEER_ZONE;
use super::plan::{Chain, Plan, RuleSpec};
use super::rate::new_clients;
use super::tap::TAP_PRIORITY;
use super::{Rate, ServerTrial, unknown};
use crate::netfilter::conntrack::{FIN_LABELS, Transport};
use crate::netfilter::nft::counter::new_counter;
use crate::netfilter::nft::objects::{new_chain, new_rule};
use crate::netfilter::nft::rule::{ACK, Base, End, FIN, FIRST, Is, RST, Rule, SECOND, SYN, WORDS, octets};
use crate::netfilter::nft::set::{Anonymous, Type, new_intervals, new_map, new_set, socket};
use crate::netfilter::nft::{Batch, Family, Verdict};
use crate::wire::PortRange;

pub(super) const TCP: u8 = 6;
const UDP: u8 = 17;
/// NFT_SOCKET_WILDCARD.
const SOCKET_WILDCARD: u32 = 2;

/// Creates a table's counters, sets and chains, with their rules.
pub(super) fn write_all(batch: &mut Batch, family: Family, plan: &Plan) {
    plan.counters.iter().for_each(|name| new_counter(batch, family, name));
    plan.rates.iter().for_each(|(name, rate)| new_clients(batch, family, name, *rate));
    if plan.awaits_copies() {
        unknown::new_sets(batch, family);
    }
    for chain in &plan.chains {
        new_chain(batch, family, &chain.name, chain.hook);
        write_rules(batch, family, chain);
    }
}

/// Adds the rules to the chain.
pub(super) fn write_rules(batch: &mut Batch, family: Family, chain: &Chain) {
    chain.rules.iter().for_each(|spec| write_rule(batch, family, &chain.name, spec));
}

pub(super) fn write_rule(batch: &mut Batch, family: Family, chain: &str, spec: &RuleSpec) {
    Writer { batch, family, chain }.write(spec);
}

pub(super) fn protocol(transport: Transport) -> u8 {
    match transport {
        Transport::Tcp => TCP,
        Transport::Udp => UDP,
    }
}

struct Writer<'b, 'c> {
    batch: &'b mut Batch,
    family: Family,
    chain: &'c str,
}

impl Writer<'_, '_> {
    fn rule(&mut self, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        new_rule(self.batch, self.family, self.chain, fill);
    }

    fn write(&mut self, spec: &RuleSpec) {
        match spec {
            RuleSpec::GoTo(chain) => self.rule(|it| _ = it.go_to(chain)),
            RuleSpec::OwnGoTo(chain) => self.rule(|it| _ = it.leaves_over_loopback().go_to(chain)),
            RuleSpec::Dispatch(chains) => self.dispatch(chains),
            RuleSpec::Permit(ranges, refused) => self.permit(ranges, refused),
            RuleSpec::Limit(clients, rate, refused) => self.rule(|it| {
                it.exceeds_rate(clients, *rate).count(refused).verdict(Verdict::Accept);
            }),
            RuleSpec::AcceptOwnSockets => self.accept_own_sockets(),
            RuleSpec::AcceptAnySocket => self.accept_any_socket(),
            RuleSpec::DropMisdirected => self.rule(|it| {
                it.address_type(End::Destination, Is::NotEqual).verdict(Verdict::Drop);
            }),
            RuleSpec::JumpUnlessSyn(chain) => self.rule(|it| _ = it.not_syn().jump(chain)),
            RuleSpec::AwaitCopy(time) => unknown::write_rules(self.batch, self.family, self.chain, *time),
            RuleSpec::JumpIfClosing(chain) => self.rule(|it| {
                it.protocol(TCP).has_any_flag(FIN | RST).has(CT_STATUS, IPS_DST_NAT).jump(chain);
            }),
            RuleSpec::LabelFins => self.label_fins(),
            RuleSpec::Count(counter) => self.rule(|it| _ = it.count(counter)),
            RuleSpec::CountSyn(counter) => {
                self.rule(|it| _ = it.flags(FIN | SYN | RST | ACK, SYN).count(counter));
            }
            RuleSpec::Report(transport) => self.rule(|it| _ = it.report(*transport)),
            RuleSpec::DeferStates => self.rule(|it| _ = it.syn(false).report_without_states()),
            RuleSpec::ReportClosing => self.report_closing(),
            RuleSpec::Dnat { transport, with_port, buckets, same_port } => {
                self.dnat(*transport, *with_port, buckets, same_port);
            }
            RuleSpec::DnatTrial { transport, with_port, trial, same_port } => {
                self.dnat_trial(*transport, *with_port, trial, *same_port);
            }
            RuleSpec::AcceptOthers(servers) => self.accept_others(servers),
            RuleSpec::AcceptFrom(servers) => {
                self.by_endpoint(End::Source, servers, |it| _ = it.verdict(Verdict::Accept));
            }
            RuleSpec::DropFrom(servers) => {
                self.by_endpoint(End::Source, servers, |it| _ = it.verdict(Verdict::Drop));
            }
            RuleSpec::AcceptArriving(end, endpoints, interfaces) => {
                self.accept_arriving(*end, endpoints, interfaces);
            }
            RuleSpec::ZoneFromPeer(addresses) => {
                self.zone(End::Source, addresses, |it| it.not_loopback(META_IIF));
            }
            RuleSpec::ZoneToPeer(addresses) => {
                self.zone(End::Destination, addresses, |it| it.address_type(End::Destination, Is::NotEqual));
            }
            RuleSpec::AcceptPeerZone => self.rule(|it| {
                it.connection(CT_ZONE, false)
                    .compare(Is::Equal, &PEER_ZONE.to_ne_bytes())
                    .verdict(Verdict::Accept);
            }),
            RuleSpec::MasqueradeOwn(addresses) => self.masquerade_own(addresses),
            RuleSpec::CorrectSource(server, addresses) => self.correct_source(*server, addresses),
            RuleSpec::UntrackTap => {
                self.rule(|it| {
                    _ = it.meta(META_PRIORITY).compare(Is::Equal, &TAP_PRIORITY.to_ne_bytes()).untrack();
                });
            }
            RuleSpec::CaptureFlows(flows, group) => self.capture_flows(flows, *group),
            RuleSpec::CaptureProbeReplies(group) => self.rule(|it| _ = it.replies_to_probe().capture(*group)),
            RuleSpec::SampleRefusals(group) => self.rule(|it| {
                it.port_unreachable().has(CT_STATUS, IPS_DST_NAT).direction(REPLY).sample(*group);
            }),
            RuleSpec::SampleFlows(servers, group) => self.sample_flows(servers, *group),
            RuleSpec::Source { sources, udp_ports, counted } => {
                self.source(sources, udp_ports.as_ref(), *counted);
            }
            RuleSpec::AcceptKnown => self.rule(|it| _ = it.has(CT_STATE, KNOWN).verdict(Verdict::Accept)),
            RuleSpec::AcceptKnownOrUntracked => {
                self.rule(|it| _ = it.has(CT_STATE, KNOWN | UNTRACKED).verdict(Verdict::Accept));
            }
            RuleSpec::AcceptTranslated => {
                self.rule(|it| _ = it.has(CT_STATUS, IPS_DST_NAT).verdict(Verdict::Accept));
            }
            RuleSpec::AcceptMasqueraded => {
                self.rule(|it| _ = it.has(CT_STATUS, IPS_SRC_NAT).verdict(Verdict::Accept));
            }
            RuleSpec::CountTranslated => {
                self.rule(|it| _ = it.has(CT_STATUS, IPS_DST_NAT).count(PASSED).verdict(Verdict::Accept));
            }
            RuleSpec::AcceptTransparent(services, interfaces) => {
                self.accept_transparent(services, interfaces);
            }
            RuleSpec::DropStrays(servers) => {
                self.by_endpoint(End::Source, servers, |it| _ = it.not_syn().verdict(Verdict::Drop));
            }
            RuleSpec::ResetTo(service, servers) => self.reset(*service, servers),
            RuleSpec::AcceptOtherAddresses(addresses) => self.accept_other_addresses(addresses),
            RuleSpec::SynGoTo(chain) => {
                self.rule(|it| _ = it.flags(FIN | SYN | RST | ACK, SYN).go_to(chain));
            }
            RuleSpec::DropTcp => self.rule(|it| _ = it.protocol(TCP).verdict(Verdict::Drop)),
            RuleSpec::Refuse => {
                self.rule(|it| _ = it.protocol(TCP).reject(1, 0));
                let port_unreachable = if self.family == Family::Ip6 { 4 } else { 3 };
                self.rule(|it| _ = it.reject(0, port_unreachable));
            }
            RuleSpec::AcceptOtherInterfaces(interfaces) => self.accept_other_interfaces(interfaces),
            RuleSpec::Drop => self.rule(|it| _ = it.verdict(Verdict::Drop)),
            RuleSpec::Untrack(end, endpoints) => self.by_endpoint(*end, endpoints, |it| _ = it.untrack()),
            RuleSpec::UntrackBetween(end, addresses, others) => self.untrack_between(*end, addresses, others),
        }
    }

    /// The connection may be another program's. It keeps the events that it can still have: those of its states and its end.
    fn report_closing(&mut self) {
        self.rule(|it| _ = it.flags(RST, RST).report(Transport::Tcp));
        for label in FIN_LABELS {
            self.rule(|it| {
                it.connection(CT_LABELS, false).mask(&label.to_ne_bytes()).compare(Is::NotEqual, &[0; 16]);
                it.report(Transport::Tcp);
            });
        }
    }

    fn label_fins(&mut self) {
        for (direction, label) in (0..).zip(FIN_LABELS) {
            self.rule(|it| {
                it.flags(FIN, FIN).direction(direction);
                it.value(FIRST, &label.to_ne_bytes()).set_connection(CT_LABELS);
            });
        }
    }

    /// Each direction has its own rule, so that requests cannot use up the rate of the responses.
    fn sample_flows(&mut self, servers: &BTreeSet<Endpoint>, group: u16) {
        for direction in [ORIGINAL, REPLY] {
            let servers = new_single_set(self.batch, self.family, servers);
            self.rule(|it| {
                it.protocol(UDP).direction(direction).reply_source().lookup(servers, FIRST, false);
                it.has(CT_STATUS, IPS_DST_NAT).has(CT_STATUS, IPS_SEEN_REPLY).sample(group);
            });
        }
    }

    /// Matches packets with one of the endpoints at that end. `finish` adds the rest of the rule.
    fn by_endpoint(&mut self, end: End, endpoints: &BTreeSet<Endpoint>, finish: impl Fn(&mut Rule<'_, '_>)) {
        for group in groups(endpoints) {
            let endpoints = self.new_match(&group);
            self.rule(|it| finish(it.endpoint_in(end, endpoints)));
        }
    }

    fn accept_others(&mut self, endpoints: &BTreeSet<Endpoint>) {
        // An empty set cannot be written in nft's syntax, and a saved ruleset must load.
        let set = (!endpoints.is_empty()).then(|| new_single_set(self.batch, self.family, endpoints));
        self.rule(|it| {
            if let Some(set) = set {
                it.endpoint(End::Destination).lookup(set, FIRST, true);
            }
            it.verdict(Verdict::Accept);
        });
    }

    fn accept_arriving(&mut self, end: End, endpoints: &BTreeSet<Endpoint>, interfaces: &BTreeSet<String>) {
        for group in groups(endpoints) {
            let (endpoints, interfaces) = (self.new_match(&group), self.interfaces(interfaces));
            self.rule(|it| {
                it.endpoint_in(end, endpoints);
                it.meta(META_IIFNAME).lookup(interfaces, FIRST, false).verdict(Verdict::Accept);
            });
        }
    }

    fn zone(
        &mut self,
        end: End,
        addresses: &BTreeSet<IpAddr>,
        condition: impl for<'r, 'a, 'b> FnOnce(&'r mut Rule<'a, 'b>) -> &'r mut Rule<'a, 'b>,
    ) {
        let set = self.addresses(addresses);
        self.rule(|it| {
            condition(it.address_in(end, set)).value(FIRST, &PEER_ZONE.to_ne_bytes()).set_connection(CT_ZONE);
            it.verdict(Verdict::Accept);
        });
    }

    fn masquerade_own(&mut self, addresses: &BTreeSet<IpAddr>) {
        let set = self.addresses(addresses);
        let destination = if self.family == Family::Ip6 { CT_ADDRESS6 } else { CT_ADDRESS };
        self.rule(|it| {
            it.has(CT_STATUS, IPS_DST_NAT).connection(destination, true).lookup(set, FIRST, false);
            it.not_loopback(META_OIF)
                .address_type(End::Source, Is::Equal)
                .count(PASSED)
                .expression("masq", |_| {});
        });
    }

    fn correct_source(&mut self, server: PortRange, addresses: &BTreeSet<IpAddr>) {
        const IPV4_CHECKSUM: u32 = 10;
        const NFT_PAYLOAD_L4CSUM_PSEUDOHDR: u32 = 1;
        let (from, to) = (self.addresses(addresses), self.addresses(addresses));
        self.rule(|it| {
            it.address_in(End::Destination, to).address_in(End::Source, from);
            it.protocol(UDP).port_in(0, server.ports());
            let (at, length) = it.address_at(End::Source);
            it.value(FIRST, &octets(server.ip())).expression("payload", |it| {
                // NFTA_PAYLOAD_SREG, _BASE, _OFFSET, _LEN, _CSUM_TYPE, _CSUM_OFFSET, _CSUM_FLAGS.
                it.number(5, FIRST);
                it.number(2, Base::Network as u32);
                it.number(3, at);
                it.number(4, length);
                it.number(6, server.ip().is_ipv4().into());
                it.number(7, if server.ip().is_ipv4() { IPV4_CHECKSUM } else { 0 });
                it.number(8, NFT_PAYLOAD_L4CSUM_PSEUDOHDR);
            });
        });
    }

    fn capture_flows(&mut self, flows: &BTreeSet<(SocketAddr, SocketAddr)>, group: u16) {
        let key = |(from, to): &(SocketAddr, SocketAddr)| {
            [socket(from.ip(), from.port()), socket(to.ip(), to.port())].concat()
        };
        let set = new_set(self.batch, self.family, Type::Flow, &flows.iter().map(key).collect::<Vec<_>>());
        self.rule(|it| {
            it.protocol(TCP);
            let mut register = WORDS;
            for (end, port) in [(End::Source, 0), (End::Destination, 2)] {
                let (at, length) = it.address_at(end);
                it.load(Base::Network, at, length, register).load(
                    Base::Transport,
                    port,
                    2,
                    register + length / 4,
                );
                register += length / 4 + 1;
            }
            it.lookup(set, FIRST, false).capture(group);
        });
    }

    fn untrack_between(&mut self, end: End, addresses: &BTreeSet<IpAddr>, others: &BTreeSet<Endpoint>) {
        let other = if end == End::Source { End::Destination } else { End::Source };
        for group in groups(others) {
            let (addresses, others) = (self.addresses(addresses), self.new_match(&group));
            self.rule(|it| _ = it.address_in(end, addresses).endpoint_in(other, others).untrack());
        }
    }

    fn reset(&mut self, service: Endpoint, hosts: &BTreeSet<Endpoint>) {
        for service in groups(&BTreeSet::from([service])) {
            for hosts in groups(hosts) {
                let (service, hosts) = (self.new_match(&service), self.new_match(&hosts));
                self.rule(|it| {
                    it.endpoint_in(End::Destination, hosts).not_syn();
                    it.original_destination_in(service).reject(1, 0);
                });
            }
        }
    }

    fn addresses(&mut self, addresses: &BTreeSet<IpAddr>) -> Anonymous {
        let keys: Vec<Vec<u8>> = addresses.iter().copied().map(octets).collect();
        new_set(self.batch, self.family, Type::Address, &keys)
    }

    fn accept_other_addresses(&mut self, addresses: &BTreeSet<IpAddr>) {
        let set = self.addresses(addresses);
        self.rule(|it| {
            let (at, length) = it.address_at(End::Destination);
            it.load(Base::Network, at, length, FIRST).lookup(set, FIRST, true);
            it.verdict(Verdict::Accept);
        });
    }

    fn dispatch(&mut self, chains: &BTreeMap<Endpoint, String>) {
        for branch in new_branches(self.batch, self.family, chains) {
            self.rule(|it| _ = it.branch(branch));
        }
    }

    fn new_match(&mut self, group: &Group) -> Match {
        group.new_match(self.batch, self.family)
    }

    fn permit(&mut self, ranges: &[Range], refused: &str) {
        let v6 = self.family == Family::Ip6;
        let bytes = |address: u128| {
            let all = address.to_be_bytes();
            if v6 { all.to_vec() } else { all[12..].to_vec() }
        };
        let ranges: Vec<(Vec<u8>, Option<Vec<u8>>)> =
            ranges.iter().map(|(first, behind)| (bytes(*first), behind.map(bytes))).collect();
        let set = new_intervals(self.batch, self.family, Type::Address, &ranges);
        self.rule(|it| {
            let (at, length) = it.address_at(End::Source);
            it.load(Base::Network, at, length, FIRST).lookup(set, FIRST, true);
            it.count(refused).verdict(Verdict::Accept);
        });
    }

    /// Matches neither the first segment of a connection, nor a socket that listens on all addresses.
    fn accept_own_sockets(&mut self) {
        self.rule(|it| {
            it.not_syn().expression("socket", |it| {
                it.number(1, SOCKET_WILDCARD);
                it.number(2, FIRST);
            });
            it.compare(Is::Equal, &[0]).verdict(Verdict::Accept);
        });
    }

    /// The expression ends the rule if there is no socket, and both of its values match.
    fn accept_any_socket(&mut self) {
        self.rule(|it| {
            it.expression("socket", |it| {
                it.number(1, SOCKET_WILDCARD);
                it.number(2, FIRST);
            });
            it.compare(Is::AtMost, &[1]).verdict(Verdict::Accept);
        });
    }

    /// Each kind of server has its own rule. A bucket that the first map lacks goes on to the second.
    fn dnat(
        &mut self,
        transport: Transport,
        with_port: bool,
        buckets: &[SocketAddr],
        same_port: &BTreeSet<SocketAddr>,
    ) {
        let (mut sockets, mut addresses) = (Vec::new(), Vec::new());
        for (number, server) in (0_u32..).zip(buckets) {
            let number = number.to_ne_bytes().to_vec();
            if same_port.contains(server) {
                addresses.push((number, octets(server.ip())));
            } else {
                sockets.push((number, socket(server.ip(), server.port())));
            }
        }
        if !sockets.is_empty() {
            let map = new_map(self.batch, self.family, (Type::Number, Type::Socket), &sockets);
            self.rule(|it| {
                let port = WORDS + it.address_at(End::Source).1 / 4;
                it.bucket(transport, with_port).map(map, FIRST, FIRST).translate(true, Some((port, None)));
            });
        }
        if !addresses.is_empty() {
            let map = new_map(self.batch, self.family, (Type::Number, Type::Address), &addresses);
            self.rule(|it| _ = it.bucket(transport, with_port).map(map, FIRST, FIRST).translate(true, None));
        }
    }

    /// A bucket that the map lacks ends the rule before it takes a token.
    fn dnat_trial(&mut self, transport: Transport, with_port: bool, trial: &ServerTrial, same_port: bool) {
        let server = socket(trial.server.ip(), trial.server.port());
        let buckets: Vec<_> =
            trial.buckets.iter().map(|number| (number.to_ne_bytes().to_vec(), server.clone())).collect();
        let map = new_map(self.batch, self.family, (Type::Number, Type::Socket), &buckets);
        self.rule(|it| {
            let port = WORDS + it.address_at(End::Source).1 / 4;
            if same_port {
                // A data port may be closed at a server that is back, and its client's session is at another server.
                it.protocol(protocol(transport)).port_in(2, trial.server.port()..=trial.server.port());
            }
            it.bucket(transport, with_port).map(map, FIRST, FIRST);
            it.within_rate(Rate { connections: 1, within: trial.interval });
            it.translate(true, Some((port, None)));
        });
    }

    fn source(
        &mut self,
        sources: &BTreeMap<IpAddr, IpAddr>,
        udp_ports: Option<&RangeInclusive<u16>>,
        counted: bool,
    ) {
        let sources: Vec<(Vec<u8>, Vec<u8>)> =
            sources.iter().map(|(address, source)| (octets(*address), octets(*source))).collect();
        let map = new_map(self.batch, self.family, (Type::Address, Type::Address), &sources);
        let address = if self.family == Family::Ip6 { CT_ADDRESS6 } else { CT_ADDRESS };
        self.rule(|it| {
            it.has(CT_STATUS, IPS_DST_NAT);
            if udp_ports.is_some() {
                it.protocol(UDP);
            }
            it.connection(address, true).map(map, FIRST, FIRST);
            let ports = udp_ports.map(|ports| {
                it.value(SECOND, &ports.start().to_be_bytes()).value(SECOND + 1, &ports.end().to_be_bytes());
                (SECOND, Some(SECOND + 1))
            });
            if counted {
                it.count(PASSED);
            }
            it.translate(false, ports);
        });
    }

    fn accept_transparent(&mut self, services: &BTreeSet<Endpoint>, interfaces: &BTreeSet<String>) {
        // nft can parse its own listing of the rule only if the protocol comes first.
        for transport in [Transport::Tcp, Transport::Udp] {
            let of_transport = services.iter().filter(|(other, _)| *other == transport).copied();
            let services: BTreeSet<Endpoint> = of_transport.collect();
            for group in groups(&services) {
                let services = self.new_match(&group);
                let turned: Vec<Vec<u8>> =
                    interfaces.iter().map(|name| interface_name(name).repeat(2)).collect();
                let turned = new_set(self.batch, self.family, Type::Way, &turned);
                self.rule(|it| {
                    it.has(CT_STATUS, IPS_DST_NAT).protocol(protocol(transport));
                    it.original_destination_in(services);
                    it.meta_to(FIRST, META_IIFNAME).meta_to(SECOND, META_OIFNAME).lookup(turned, FIRST, true);
                    it.count(PASSED).verdict(Verdict::Accept);
                });
            }
        }
    }

    fn interfaces(&mut self, interfaces: &BTreeSet<String>) -> Anonymous {
        let names: Vec<Vec<u8>> = interfaces.iter().map(|name| interface_name(name)).collect();
        new_set(self.batch, self.family, Type::Interface, &names)
    }

    fn accept_other_interfaces(&mut self, interfaces: &BTreeSet<String>) {
        let set = self.interfaces(interfaces);
        self.rule(|it| _ = it.meta(META_IIFNAME).lookup(set, FIRST, true).verdict(Verdict::Accept));
    }
}

fn interface_name(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(libc::IFNAMSIZ, 0);
    bytes
}
