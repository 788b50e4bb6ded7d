//! Writes the chains of a [`Plan`] as messages for nf_tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::PLACES;
use super::access::Range;
use super::counters::PASSED;
use super::hash::SEED;
use super::plan::{Chain, Endpoint, Line, Plan};
use super::rate::new_clients;
use crate::conntrack::Transport;
use crate::nft::objects::{new_chain, new_rule};
use crate::nft::rule::{ACK, Base, End, FIN, FIRST, Is, RST, Rule, SECOND, SYN, WORDS, octets};
use crate::nft::set::{Type, endpoint, new_chain_map, new_intervals, new_map, new_set, socket};
use crate::nft::{Batch, Family, MessageType, Verdict};

const TCP: u8 = 6;
const UDP: u8 = 17;
/// NFT_OBJECT_COUNTER.
pub(super) const COUNTER: u32 = 1;
/// Keys of `ct`.
const CT_STATE: u32 = 0;
const CT_STATUS: u32 = 2;
const CT_PORT: u32 = 12;
const CT_EVENTS: u32 = 18;
const CT_ADDRESS: u32 = 20;
const CT_ADDRESS6: u32 = 22;
/// Keys of `meta`: the names of the interfaces.
const IN: u32 = 6;
const OUT: u32 = 7;
/// The states `established` and `related`.
const KNOWN: u32 = 6;
const UNTRACKED: u32 = 64;
/// IPS_DST_NAT.
const TRANSLATED: u32 = 0x20;
/// IPCT_DESTROY, IPCT_REPLY, IPCT_ASSURED, IPCT_PROTOINFO.
const ENDED: u32 = 1 << 2;
const ANSWERED: u32 = 1 << 3;
const ESTABLISHED: u32 = 1 << 4;
const STATES: u32 = 1 << 5;

/// Creates a table's counters, sets and chains, with their rules.
pub(super) fn write_all(batch: &mut Batch, family: Family, plan: &Plan) {
    plan.counters.iter().for_each(|name| new_counter(batch, family, name));
    plan.rates.iter().for_each(|(name, rate)| new_clients(batch, family, name, *rate));
    for chain in &plan.chains {
        new_chain(batch, family, &chain.name, chain.hook);
        write_rules(batch, family, chain);
    }
}

pub(super) fn new_counter(batch: &mut Batch, family: Family, name: &str) {
    batch.ask(MessageType::NewObject, family, |it| {
        it.text(2, name);
        it.number(3, COUNTER);
        it.nest(4, |data| {
            data.bytes(1, &0_u64.to_be_bytes());
            data.bytes(2, &0_u64.to_be_bytes());
        });
    });
}

/// Adds the rules to the chain.
pub(super) fn write_rules(batch: &mut Batch, family: Family, chain: &Chain) {
    chain.rules.iter().for_each(|line| write_line(batch, family, &chain.name, line));
}

pub(super) fn write_line(batch: &mut Batch, family: Family, chain: &str, line: &Line) {
    Writer { batch, family, chain }.line(line);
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

    fn line(&mut self, line: &Line) {
        match line {
            Line::GoTo(chain) => self.rule(|it| _ = it.go_to(chain)),
            Line::OwnGoTo(chain) => self.rule(|it| _ = it.leaves_over_loopback().go_to(chain)),
            Line::Dispatch(chains) => self.dispatch(chains),
            Line::Permit(ranges, refused) => self.permit(ranges, refused),
            Line::Limit(clients, rate, refused) => self.rule(|it| {
                it.too_often(clients, *rate).count(refused).verdict(Verdict::Accept);
            }),
            Line::PassOwnSockets => self.pass_own_sockets(),
            Line::Count(counter) => self.rule(|it| _ = it.count(counter)),
            Line::CountBeginning(counter) => {
                self.rule(|it| _ = it.flags(FIN | SYN | RST | ACK, SYN).count(counter));
            }
            Line::Report { transport, logged } => self.rule(|it| _ = it.report(*transport, *logged)),
            Line::Lead { transport, with_port, places } => self.lead(*transport, *with_port, places),
            Line::PassOthers(servers) => {
                let set = self.endpoints(servers);
                self.rule(|it| {
                    it.endpoint(End::Destination).lookup(set, FIRST, true).verdict(Verdict::Accept);
                });
            }
            Line::DropFrom(servers) => {
                let set = self.endpoints(servers);
                self.rule(|it| _ = it.endpoint(End::Source).lookup(set, FIRST, false).verdict(Verdict::Drop));
            }
            Line::Source(sources, udp_ports) => self.source(sources, udp_ports.as_ref()),
            Line::PassKnown => self.rule(|it| _ = it.has(CT_STATE, KNOWN).verdict(Verdict::Accept)),
            Line::PassKnownOrUntracked => {
                self.rule(|it| _ = it.has(CT_STATE, KNOWN | UNTRACKED).verdict(Verdict::Accept));
            }
            Line::PassTranslated => {
                self.rule(|it| _ = it.has(CT_STATUS, TRANSLATED).verdict(Verdict::Accept));
            }
            Line::PassLed => {
                self.rule(|it| _ = it.has(CT_STATUS, TRANSLATED).count(PASSED).verdict(Verdict::Accept));
            }
            Line::PassTransparent(services, interfaces) => self.pass_transparent(services, interfaces),
            Line::DropStrays(servers) => {
                let set = self.endpoints(servers);
                self.rule(|it| {
                    it.endpoint(End::Source).lookup(set, FIRST, false).not_beginning().verdict(Verdict::Drop);
                });
            }
            Line::ResetTo(service, servers) => self.reset(*service, End::Destination, servers),
            Line::ResetClients(service, clients) => {
                self.reset(*service, End::Source, clients);
                self.reset(*service, End::Destination, clients);
            }
            Line::PassOtherAddresses(addresses) => self.pass_other_addresses(addresses),
            Line::BeginningGoTo(chain) => {
                self.rule(|it| _ = it.flags(FIN | SYN | RST | ACK, SYN).go_to(chain));
            }
            Line::DropTcp => self.rule(|it| _ = it.protocol(TCP).verdict(Verdict::Drop)),
            Line::Refuse => {
                self.rule(|it| _ = it.protocol(TCP).reject(1, 0));
                let port_unreachable = if self.family == Family::Ip6 { 4 } else { 3 };
                self.rule(|it| _ = it.reject(0, port_unreachable));
            }
            Line::PassOtherInterfaces(interfaces) => self.pass_other_interfaces(interfaces),
            Line::Drop => self.rule(|it| _ = it.verdict(Verdict::Drop)),
            Line::Untrack(end, endpoints) => {
                let set = self.endpoints(endpoints);
                self.rule(|it| _ = it.endpoint(*end).lookup(set, FIRST, false).untrack());
            }
            Line::UntrackBetween(end, addresses, others) => self.untrack_between(*end, addresses, others),
        }
    }

    fn untrack_between(&mut self, end: End, addresses: &BTreeSet<IpAddr>, others: &BTreeSet<Endpoint>) {
        let (addresses, others) = (self.addresses(addresses), self.endpoints(others));
        let other = if end == End::Source { End::Destination } else { End::Source };
        self.rule(|it| {
            let (at, length) = it.address_at(end);
            it.load(Base::Network, at, length, FIRST).lookup(addresses, FIRST, false);
            it.endpoint(other).lookup(others, FIRST, false).untrack();
        });
    }

    fn reset(&mut self, service: Endpoint, end: End, hosts: &BTreeSet<Endpoint>) {
        let (service, set) = (self.endpoints(&BTreeSet::from([service])), self.endpoints(hosts));
        self.rule(|it| {
            it.endpoint(end).lookup(set, FIRST, false).not_beginning();
            it.asked().lookup(service, FIRST, false).reject(1, 0);
        });
    }

    fn addresses(&mut self, addresses: &BTreeSet<IpAddr>) -> crate::nft::set::Anonymous {
        let keys: Vec<Vec<u8>> = addresses.iter().copied().map(octets).collect();
        new_set(self.batch, self.family, Type::Address, &keys)
    }

    fn pass_other_addresses(&mut self, addresses: &BTreeSet<IpAddr>) {
        let set = self.addresses(addresses);
        self.rule(|it| {
            let (at, length) = it.address_at(End::Destination);
            it.load(Base::Network, at, length, FIRST).lookup(set, FIRST, true);
            it.verdict(Verdict::Accept);
        });
    }

    fn dispatch(&mut self, chains: &BTreeMap<Endpoint, String>) {
        let elements: Vec<(Vec<u8>, &str)> =
            chains.iter().map(|(endpoint, chain)| (key(endpoint), chain.as_str())).collect();
        let map = new_chain_map(self.batch, self.family, Type::Endpoint, &elements);
        self.rule(|it| _ = it.endpoint(End::Destination).map(map, FIRST, 0));
    }

    fn endpoints(&mut self, endpoints: &BTreeSet<Endpoint>) -> crate::nft::set::Anonymous {
        let keys: Vec<Vec<u8>> = endpoints.iter().map(key).collect();
        new_set(self.batch, self.family, Type::Endpoint, &keys)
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
    fn pass_own_sockets(&mut self) {
        const WILDCARD: u32 = 2;
        self.rule(|it| {
            it.not_beginning().expression("socket", |it| {
                it.number(1, WILDCARD);
                it.number(2, FIRST);
            });
            it.compare(Is::Equal, &[0]).verdict(Verdict::Accept);
        });
    }

    fn lead(&mut self, transport: Transport, with_port: bool, places: &[SocketAddr]) {
        let place = |(number, server): (u32, &SocketAddr)| {
            (number.to_ne_bytes().to_vec(), socket(server.ip(), server.port()))
        };
        let places: Vec<(Vec<u8>, Vec<u8>)> = (0..).zip(places).map(place).collect();
        let map = new_map(self.batch, self.family, (Type::Number, Type::Socket), &places);
        self.rule(|it| {
            let port = WORDS + it.address_at(End::Source).1 / 4;
            it.place(transport, with_port).map(map, FIRST, FIRST).translate(true, Some((port, None)));
        });
    }

    fn source(&mut self, sources: &BTreeMap<IpAddr, IpAddr>, udp_ports: Option<&RangeInclusive<u16>>) {
        let sources: Vec<(Vec<u8>, Vec<u8>)> =
            sources.iter().map(|(address, source)| (octets(*address), octets(*source))).collect();
        let map = new_map(self.batch, self.family, (Type::Address, Type::Address), &sources);
        let address = if self.family == Family::Ip6 { CT_ADDRESS6 } else { CT_ADDRESS };
        self.rule(|it| {
            it.has(CT_STATUS, TRANSLATED);
            if udp_ports.is_some() {
                it.protocol(UDP);
            }
            it.connection(address, true).map(map, FIRST, FIRST);
            let ports = udp_ports.map(|ports| {
                it.value(SECOND, &ports.start().to_be_bytes()).value(SECOND + 1, &ports.end().to_be_bytes());
                (SECOND, Some(SECOND + 1))
            });
            it.count(PASSED).translate(false, ports);
        });
    }

    fn pass_transparent(&mut self, services: &BTreeSet<Endpoint>, interfaces: &BTreeSet<String>) {
        // nft only reads the rule again if the protocol comes first.
        for transport in [Transport::Tcp, Transport::Udp] {
            let of_transport = services.iter().filter(|(other, _)| *other == transport).copied();
            let services: BTreeSet<Endpoint> = of_transport.collect();
            if services.is_empty() {
                continue;
            }
            let services = self.endpoints(&services);
            let turned: Vec<Vec<u8>> = interfaces.iter().map(|name| interface_name(name).repeat(2)).collect();
            let turned = new_set(self.batch, self.family, Type::Way, &turned);
            self.rule(|it| {
                it.has(CT_STATUS, TRANSLATED).protocol(protocol(transport));
                it.asked().lookup(services, FIRST, false);
                it.meta_to(FIRST, IN).meta_to(SECOND, OUT).lookup(turned, FIRST, true);
                it.count(PASSED).verdict(Verdict::Accept);
            });
        }
    }

    fn pass_other_interfaces(&mut self, interfaces: &BTreeSet<String>) {
        let names: Vec<Vec<u8>> = interfaces.iter().map(|name| interface_name(name)).collect();
        let set = new_set(self.batch, self.family, Type::Interface, &names);
        self.rule(|it| _ = it.meta(IN).lookup(set, FIRST, true).verdict(Verdict::Accept));
    }
}

fn interface_name(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(libc::IFNAMSIZ, 0);
    bytes
}

pub(super) fn key((transport, address): &Endpoint) -> Vec<u8> {
    endpoint(address.ip(), protocol(*transport), address.port())
}

impl Rule<'_, '_> {
    /// Loads an address with its protocol and port into the first registers.
    pub(super) fn endpoint(&mut self, end: End) -> &mut Self {
        let (at, length) = self.address_at(end);
        let port = if matches!(end, End::Source) { 0 } else { 2 };
        let after = WORDS + length / 4;
        self.load(Base::Network, at, length, FIRST).load_protocol(after).load(
            Base::Transport,
            port,
            2,
            after + 1,
        )
    }

    /// Matches packets of this protocol, and loads the place of their client into the first register.
    pub(super) fn place(&mut self, transport: Transport, with_port: bool) -> &mut Self {
        let (at, length) = self.address_at(End::Source);
        self.protocol(protocol(transport)).load(Base::Network, at, length, SECOND);
        if with_port {
            self.load(Base::Transport, 0, 2, WORDS + 4 + length / 4);
        }
        self.expression("hash", |it| {
            it.number(1, SECOND);
            it.number(2, FIRST);
            it.number(3, length + if with_port { 4 } else { 0 });
            it.number(4, PLACES as u32);
            it.number(5, SEED);
            it.number(6, 0);
            it.number(7, 0);
        })
    }

    /// Loads the address that the client of the connection asked, with its protocol and port, into the first registers.
    fn asked(&mut self) -> &mut Self {
        let (address, length) = if self.family == Family::Ip6 { (CT_ADDRESS6, 16) } else { (CT_ADDRESS, 4) };
        let after = WORDS + length / 4;
        self.connection(address, true).load_protocol(after).connection_to(after + 1, CT_PORT, true)
    }

    /// Matches TCP segments that do not begin a connection.
    fn not_beginning(&mut self) -> &mut Self {
        self.protocol(TCP)
            .load(Base::Transport, 13, 1, FIRST)
            .mask(&[SYN | ACK])
            .compare(Is::NotEqual, &[SYN])
    }

    pub(super) fn count(&mut self, counter: &str) -> &mut Self {
        self.expression("objref", |it| {
            it.number(1, COUNTER);
            it.text(2, counter);
        })
    }

    /// Matches connections that have one of these bits.
    fn has(&mut self, key: u32, bits: u32) -> &mut Self {
        self.connection(key, false).mask(&bits.to_ne_bytes()).compare(Is::NotEqual, &[0; 4])
    }

    fn untrack(&mut self) -> &mut Self {
        self.expression("notrack", |_| {}).verdict(Verdict::Accept)
    }

    fn report(&mut self, transport: Transport, logged: bool) -> &mut Self {
        let begins = if transport == Transport::Tcp { ESTABLISHED } else { ANSWERED };
        let states = if logged { STATES } else { 0 };
        self.value(FIRST, &(begins | states | ENDED).to_ne_bytes()).expression("ct", |it| {
            it.number(2, CT_EVENTS);
            it.number(4, FIRST);
        })
    }

    /// Replaces the destination, or the source, by the address in the first register. `ports`: the registers
    /// with the port, or with the first and the last of a range.
    fn translate(&mut self, destination: bool, ports: Option<(u32, Option<u32>)>) -> &mut Self {
        let family = self.family as u32;
        self.expression("nat", |it| {
            it.number(1, destination.into());
            it.number(2, family);
            it.number(3, FIRST);
            if let Some((first, last)) = ports {
                it.number(5, first);
                last.into_iter().for_each(|last| it.number(6, last));
            }
        })
    }

    fn reject(&mut self, kind: u32, code: u8) -> &mut Self {
        self.expression("reject", |it| {
            it.number(1, kind);
            it.bytes(2, &[code]);
        })
    }
}
