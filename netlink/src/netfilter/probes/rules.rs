//! The chains that trace probes and sample the packets of clients. Each is the first or the last of its hook, so all
//! chains of other programs lie between them.
//!
//! | chain | hook | effect on a probe | samples |
//! |---|---|---|---|
//! | `arrived` | prerouting, first | sets its source; ends hops, walks and beacons | arrivals |
//! | `clients` | prerouting, after `spread` | | requests, ACKs to forward |
//! | `translate` | nat prerouting | chooses the server, past the counters and limits of its service | |
//! | `prerouted` | prerouting, last | sets a destination that is local, because a standby lacks the address | |
//! | `routed`, `forwarding` | input and forward, first | restores the destination | |
//! | `accepted`, `forwarded` | input and forward, last | ends it, with a reset if it is for the proxy | admitted requests, ACKs |
//! | `leaving` | postrouting, last | drops it, and any response to it | responses, data |
//! | `range_SIGN` | jumps from those | | that sign for the other ports of ranges |
//!
//! Every packet of the host passes these chains, so each rule begins with the test that most packets fail, and a chain's
//! rules about probes are in a chain `NAME_probes` of their own, behind one test of the source port.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::packet::{BEACON_TOKEN, KIND_AT, PORT_AT, SOURCE_PORT, Slot, TOKEN_AT, TTL, sequence_prefix};
use super::{Kind, Point, Sign, Watched};
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::objects::{
    FORWARD, Hook, INPUT, POSTROUTING, PREROUTING, new_chain, new_ingress_chain, new_owned_table, new_rule,
};
use crate::netfilter::nft::rule::{ACK, Base, FIN, FIRST, Is, RST, SECOND, SYN};
use crate::netfilter::nft::set::{Type, endpoint, new_dynamic, new_set};
use crate::netfilter::nft::{Batch, End, Family, Rule, Verdict};
use crate::network::kernel::LOOPBACK;
use crate::wire::PortRange;
use crate::wire::transit::{TCP, UDP};

/// Priorities before and after those of any other program. Conntrack confirms its entries at the very end.
const EARLIEST: i32 = -2_147_483_000;
const LATEST: i32 = 2_147_483_000;
/// After the chains that pass packets to other nodes, before the `raw` table.
const AFTER_STEERING: i32 = -339;
/// Before the translation of kernel forwarding.
const BEFORE_FORWARDING: i32 = -110;

const META_IIF: u32 = 4;
const META_OIF: u32 = 5;
const PSH: u8 = 0x08;
/// After a sample, a port's packets of that kind are ignored for this long.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The prefixes with which the rules log.
pub(super) const POINTS: [(Point, &str); 7] = [
    (Point::Ingress, "ingress"),
    (Point::Arrived, "arrived"),
    (Point::Prerouted, "prerouted"),
    (Point::Routed, "routed"),
    (Point::Accepted, "accepted"),
    (Point::Reset, "responded"),
    (Point::Leaving, "leaving"),
];
/// The same for samples, with the end of the packet that is the service.
pub(super) const SIGNS: [(Sign, &str, End); 7] = [
    (Sign::Arrival, "arrivals", End::Destination),
    (Sign::Request, "requests", End::Destination),
    (Sign::Admitted, "admissions", End::Destination),
    (Sign::Response, "responses", End::Source),
    (Sign::Ack, "acks", End::Destination),
    (Sign::Data, "data", End::Source),
    (Sign::Beacon, "beacons", End::Destination),
];

/// The ports of one family and transport whose packets a rule samples.
struct Sampled {
    transport: Transport,
    /// The keys of single ports, and of the first port of each range.
    keys: Vec<Vec<u8>>,
    addresses: CommonBits,
    /// The lowest and the highest port of all ranges. Packets of other ports skip the rules for ranges.
    span: Option<(u16, u16)>,
}

impl Sampled {
    /// Returns one value for each transport that has ports in this family.
    fn all(family: Family, ports: &BTreeSet<(Transport, SocketAddr)>, watched: &Watched) -> Vec<Self> {
        let of_transport = |transport| Self::new(family, transport, ports, watched);
        [Transport::Tcp, Transport::Udp].into_iter().filter_map(of_transport).collect()
    }

    fn new(
        family: Family,
        transport: Transport,
        ports: &BTreeSet<(Transport, SocketAddr)>,
        watched: &Watched,
    ) -> Option<Self> {
        let own: BTreeSet<SocketAddr> = ports
            .iter()
            .filter(|(other, at)| *other == transport && family == Family::from(at.ip()))
            .map(|(_, at)| *at)
            .collect();
        let ranges: Vec<PortRange> = watched
            .ranges
            .iter()
            .filter(|(other, range)| *other == transport && own.contains(&range.first()))
            .map(|(_, range)| *range)
            .collect();
        let lowest = ranges.iter().map(|range| range.first().port()).min();
        let highest = ranges.iter().map(|range| range.last_port()).max();
        Some(Self {
            transport,
            keys: own.iter().map(|at| key(transport, *at)).collect(),
            addresses: CommonBits::of(own.iter().map(SocketAddr::ip))?,
            span: lowest.zip(highest),
        })
    }
}

/// The bits that some addresses have in common, in their last four bytes. Testing them is much cheaper than a lookup in a
/// set, and excludes nearly all packets to and from the servers.
#[derive(Clone, Copy)]
struct CommonBits {
    mask: u32,
    value: u32,
}

impl CommonBits {
    fn of(addresses: impl Iterator<Item = IpAddr>) -> Option<Self> {
        let mut words = addresses.map(|address| match address {
            IpAddr::V4(address) => address.to_bits(),
            IpAddr::V6(address) => address.to_bits() as u32,
        });
        let first = words.next()?;
        let mask = words.fold(u32::MAX, |mask, word| mask & !(word ^ first));
        Some(Self { mask, value: first & mask })
    }

    fn matches(self, rule: &mut Rule<'_, '_>, end: End) {
        let (at, length) = rule.address_at(end);
        rule.load(Base::Network, at + length - 4, 4, FIRST);
        if self.mask != u32::MAX {
            rule.mask(&self.mask.to_be_bytes());
        }
        rule.compare(Is::Equal, &self.value.to_be_bytes());
    }
}

/// Writes the table of one family.
pub(super) struct Writer<'w> {
    pub(super) batch: &'w mut Batch,
    pub(super) family: Family,
    pub(super) token: u64,
    /// The NFLOG group.
    pub(super) group: u16,
}

impl Writer<'_> {
    pub(super) fn write_table(&mut self, watched: &Watched) {
        let ports = Sampled::all(self.family, &watched.ports, watched);
        if ports.is_empty() {
            return;
        }
        new_owned_table(self.batch, self.family);
        // Expired keys count until the kernel has collected them.
        let count: usize = ports.iter().map(|it| it.keys.len()).sum();
        let size = u32::try_from(count * 16).unwrap_or(u32::MAX);
        for (_, name, _) in SIGNS {
            new_dynamic(
                self.batch,
                self.family,
                &set_name(name),
                Type::Endpoint,
                (size, Some(SAMPLE_INTERVAL)),
            );
        }
        if ports.iter().any(|it| it.span.is_some()) {
            SIGNS.into_iter().for_each(|sign| self.write_ranges(sign, watched));
        }
        self.write_prerouting(
            watched.has_walk,
            &ports,
            &Sampled::all(self.family, &watched.forwarded, watched),
        );
        self.write_input(&ports);
        self.write_postrouting(&ports);
        if !watched.forwarded.is_empty() {
            self.write_forwarding();
        }
    }

    /// Writes a chain of the table of interfaces, which must exist.
    pub(super) fn write_ingress(&mut self, chain: &str, interface: &str) {
        new_ingress_chain(self.batch, chain, interface, EARLIEST);
        self.batch.within(Some(Family::Netdev));
        let (token, group) = (self.token, self.group);
        for family in [Family::Ip, Family::Ip6] {
            new_rule(self.batch, family, chain, |rule| {
                has_token(rule.of_family(), 0, token);
                set_address(rule, End::Source, Slot::Client);
                log(rule, prefix(Point::Ingress), group);
            });
        }
        self.batch.within(None);
    }

    /// Writes the chain that samples a sign for ranges. In the sign's set, the first port stands for its range.
    fn write_ranges(&mut self, (_, name, end): (Sign, &str, End), watched: &Watched) {
        let chain = range_chain(name);
        new_chain(self.batch, self.family, &chain, None);
        let (family, group) = (self.family, self.group);
        for (transport, range) in
            watched.ranges.iter().filter(|(_, range)| family == Family::from(range.ip()))
        {
            self.rule(&chain, |rule| {
                has_port(rule, end, (range.first().port(), range.last_port()));
                rule.protocol(protocol_number(*transport)).address(end, range.ip());
                rule.endpoint_with_port(end, range.first().port()).lookup_named_inverted(&set_name(name));
                add_and_log(rule.endpoint_with_port(end, range.first().port()), name, group);
            });
        }
    }

    fn write_prerouting(&mut self, has_walk: bool, ports: &[Sampled], forwarded: &[Sampled]) {
        let probes = &self.chain("arrived", "filter", PREROUTING, EARLIEST);
        self.trace(probes, Point::Arrived, |rule| set_address(rule, End::Source, Slot::Client));
        if has_walk {
            self.on_kind(probes, Kind::Walk, duplicate);
        }
        self.on_kind(probes, Kind::Hop, discard);
        self.on_kind(probes, Kind::Segment, discard);
        for ports in ports {
            self.sample(probes, Sign::Beacon, ports, |rule| has_token(rule, 0, BEACON_TOKEN));
        }
        self.rule(probes, |rule| {
            has_token(rule, 0, BEACON_TOKEN);
            discard(rule);
        });
        self.on_probe(probes, accept);
        self.sample_requests("arrived", Sign::Arrival, ports);

        let probes = &self.chain("clients", "filter", PREROUTING, AFTER_STEERING);
        self.on_probe(probes, accept);
        self.sample_requests("clients", Sign::Request, ports);
        // Later they have the server's address.
        self.sample_acks("clients", forwarded);

        let probes = &self.chain("prerouted", "filter", PREROUTING, LATEST);
        self.trace(probes, Point::Prerouted, |_| {});
        self.on_kind(probes, Kind::Proxied, |rule| set_address(rule, End::Destination, Slot::RouteAs));
    }

    fn write_input(&mut self, ports: &[Sampled]) {
        const NFT_REJECT_TCP_RST: u32 = 1;
        let probes = &self.chain("routed", "filter", INPUT, EARLIEST);
        self.trace(probes, Point::Routed, |rule| set_address(rule, End::Destination, Slot::DeliverAs));

        let probes = &self.chain("accepted", "filter", INPUT, LATEST);
        self.trace(probes, Point::Accepted, |_| {});
        self.on_probe(probes, |rule| {
            rule.protocol(TCP).expression("reject", |it| it.number(1, NFT_REJECT_TCP_RST));
        });
        self.on_probe(probes, discard);
        self.sample_requests("accepted", Sign::Admitted, ports);
        self.sample_acks("accepted", ports);
    }

    fn write_forwarding(&mut self) {
        let probes = &self.chain("translate", "nat", PREROUTING, BEFORE_FORWARDING);
        for protocol in [TCP, UDP] {
            self.on_kind(probes, Kind::Forwarded, |rule| translate(rule.protocol(protocol)));
        }
        let probes = &self.chain("forwarding", "filter", FORWARD, EARLIEST);
        self.trace(probes, Point::Routed, |_| {});
        let probes = &self.chain("forwarded", "filter", FORWARD, LATEST);
        self.trace(probes, Point::Accepted, discard);
    }

    fn write_postrouting(&mut self, ports: &[Sampled]) {
        const ICMP_HEADER: u32 = 8;
        let (token, group) = (self.token, self.group);
        let chain = "leaving";
        let probes = &self.chain(chain, "filter", POSTROUTING, LATEST);
        self.trace(probes, Point::Leaving, discard);
        self.rule(chain, |rule| {
            rule.load(Base::Transport, 2, 2, FIRST).compare(Is::Equal, &SOURCE_PORT.to_be_bytes());
            rule.protocol(TCP);
            rule.load(Base::Transport, 8, 2, FIRST).compare(Is::Equal, &sequence_prefix(token).to_be_bytes());
            rule.has_any_flag(SYN | RST);
            log(rule, prefix(Point::Reset), group);
            discard(rule);
        });
        // An ICMP error about a probe would go to the client whose address it has.
        let (icmp, ip_header) = if self.family == Family::Ip6 { (58, 40) } else { (1, 20) };
        self.rule(chain, |rule| {
            has_token(rule.protocol(icmp), ICMP_HEADER + ip_header, token);
            discard(rule);
        });
        for ports in ports {
            match ports.transport {
                Transport::Tcp => {
                    self.sample(chain, Sign::Response, ports, |rule| has_flags(rule, SYN | ACK, SYN | ACK));
                    self.sample(chain, Sign::Data, ports, |rule| _ = rule.has_any_flag(PSH | FIN));
                }
                Transport::Udp => self.sample(chain, Sign::Data, ports, |_| {}),
            }
        }
    }

    /// Creates a base chain, and returns the name of the chain to which it passes packets with the source port of probes.
    fn chain(&mut self, name: &str, kind: &'static str, number: u32, priority: i32) -> String {
        let probes = format!("{name}_probes");
        new_chain(self.batch, self.family, &probes, None);
        new_chain(self.batch, self.family, name, Some(Hook { kind, number, priority }));
        self.rule(name, |rule| {
            rule.load(Base::Transport, 0, 2, FIRST).compare(Is::Equal, &SOURCE_PORT.to_be_bytes());
            rule.jump(&probes);
        });
        probes
    }

    fn rule(&mut self, chain: &str, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        new_rule(self.batch, self.family, chain, fill);
    }

    fn on_probe(&mut self, chain: &str, action: impl FnOnce(&mut Rule<'_, '_>)) {
        let token = self.token;
        self.rule(chain, |rule| {
            has_token(rule, 0, token);
            action(rule);
        });
    }

    fn on_kind(&mut self, chain: &str, kind: Kind, action: impl FnOnce(&mut Rule<'_, '_>)) {
        self.on_probe(chain, |rule| {
            action(rule.load(Base::Transport, KIND_AT, 1, FIRST).compare(Is::Equal, &[kind as u8]));
        });
    }

    fn trace(&mut self, chain: &str, point: Point, action: impl FnOnce(&mut Rule<'_, '_>)) {
        let group = self.group;
        self.on_probe(chain, |rule| {
            log(rule, prefix(point), group);
            action(rule);
        });
    }

    fn sample_requests(&mut self, chain: &str, sign: Sign, ports: &[Sampled]) {
        for ports in ports {
            match ports.transport {
                Transport::Tcp => self.sample(chain, sign, ports, |rule| has_flags(rule, SYN | ACK, SYN)),
                Transport::Udp => self.sample(chain, sign, ports, |_| {}),
            }
        }
    }

    fn sample_acks(&mut self, chain: &str, ports: &[Sampled]) {
        for ports in ports.iter().filter(|it| it.transport == Transport::Tcp) {
            self.sample(chain, Sign::Ack, ports, |rule| has_flags(rule, FIN | SYN | PSH, 0));
        }
    }

    /// Logs a matching packet of a port that is not in the sign's set, and adds the port. Unlike `limit`, the lookup takes
    /// no lock. The keys include the protocol, so `matches` need not test it.
    fn sample(&mut self, chain: &str, sign: Sign, ports: &Sampled, matches: impl Fn(&mut Rule<'_, '_>)) {
        let Some((_, name, end)) = SIGNS.into_iter().find(|(it, ..)| *it == sign) else { return };
        let group = self.group;
        let keys = new_set(self.batch, self.family, Type::Endpoint, &ports.keys);
        self.rule(chain, |rule| {
            matches(rule);
            ports.addresses.matches(rule, end);
            rule.endpoint(end).lookup_named_inverted(&set_name(name));
            rule.endpoint(end).lookup(keys, FIRST, false);
            is_not_on_loopback(rule, end);
            add_and_log(rule.endpoint(end), name, group);
        });
        if let Some(span) = ports.span {
            self.rule(chain, |rule| {
                has_port(rule, end, span);
                matches(rule);
                ports.addresses.matches(rule, end);
                is_not_on_loopback(rule.protocol(protocol_number(ports.transport)), end);
                rule.jump(&range_chain(name));
            });
        }
    }
}

/// Adds the key in the first registers to the set of a sign, and logs the packet.
fn add_and_log(rule: &mut Rule<'_, '_>, sign: &str, group: u16) {
    const NFT_DYNSET_OP_ADD: u32 = 0;
    rule.expression("dynset", |it| {
        it.text(1, &set_name(sign));
        it.number(3, NFT_DYNSET_OP_ADD);
        it.number(4, FIRST);
    });
    log(rule, sign, group);
}

fn has_port(rule: &mut Rule<'_, '_>, end: End, (first, last): (u16, u16)) {
    let offset = if end == End::Source { 0 } else { 2 };
    rule.load(Base::Transport, offset, 2, FIRST);
    rule.compare(Is::AtLeast, &first.to_be_bytes()).compare(Is::AtMost, &last.to_be_bytes());
}

fn protocol_number(transport: Transport) -> u8 {
    if transport == Transport::Tcp { TCP } else { UDP }
}

fn key(transport: Transport, at: SocketAddr) -> Vec<u8> {
    endpoint(at.ip(), protocol_number(transport), at.port())
}

fn range_chain(sign: &str) -> String {
    format!("range_{sign}")
}

fn prefix(point: Point) -> &'static str {
    POINTS.into_iter().find(|(it, _)| *it == point).map_or("", |(_, prefix)| prefix)
}

fn set_name(sign: &str) -> String {
    format!("recent_{sign}")
}

impl Rule<'_, '_> {
    /// Matches probes by their source port and their TTL, for rules that outlive a process and its token.
    pub(in crate::netfilter) fn looks_like_probe(&mut self) -> &mut Self {
        let ttl_at = self.ttl_at();
        self.load(Base::Transport, 0, 2, FIRST).compare(Is::Equal, &SOURCE_PORT.to_be_bytes());
        self.load(Base::Network, ttl_at, 1, FIRST).compare(Is::Equal, &[TTL])
    }
}

/// Matches a probe with this token, whose transport header is at `offset` from the packet's.
fn has_token(rule: &mut Rule<'_, '_>, offset: u32, token: u64) {
    rule.load(Base::Transport, offset, 2, FIRST).compare(Is::Equal, &SOURCE_PORT.to_be_bytes());
    rule.load(Base::Transport, offset + TOKEN_AT, 8, FIRST).compare(Is::Equal, &token.to_be_bytes());
}

/// Matches packets that have exactly `these` TCP flags out of `among`. The protocol is not tested.
fn has_flags(rule: &mut Rule<'_, '_>, among: u8, these: u8) {
    rule.load(Base::Transport, 13, 1, FIRST).mask(&[among]).compare(Is::Equal, &[these]);
}

/// Matches packets that arrive, or leave, on another interface. `service` is the end of the packet that is the service.
fn is_not_on_loopback(rule: &mut Rule<'_, '_>, service: End) {
    let interface = match service {
        End::Destination => META_IIF,
        End::Source => META_OIF,
    };
    rule.meta(interface).compare(Is::NotEqual, &LOOPBACK.to_ne_bytes());
}

fn accept(rule: &mut Rule<'_, '_>) {
    rule.verdict(Verdict::Accept);
}

fn discard(rule: &mut Rule<'_, '_>) {
    rule.verdict(Verdict::Drop);
}

fn log(rule: &mut Rule<'_, '_>, prefix: &str, group: u16) {
    rule.expression("log", |it| {
        it.bytes(1, &group.to_be_bytes());
        it.text(2, prefix);
    });
}

fn load_slot(rule: &mut Rule<'_, '_>, slot: Slot) {
    let (_, length) = rule.address_at(End::Source);
    rule.load(Base::Transport, slot.at(length), length, FIRST);
}

/// Copies an address from the payload into the IP header, and corrects the checksums.
fn set_address(rule: &mut Rule<'_, '_>, end: End, slot: Slot) {
    const NFT_PAYLOAD_L4CSUM_PSEUDOHDR: u32 = 1;
    let (at, length) = rule.address_at(end);
    // The kind and the offset of the header's checksum.
    let checksum = if rule.family == Family::Ip6 { (0, 0) } else { (1, 10) };
    load_slot(rule, slot);
    rule.expression("payload", |it| {
        it.number(5, FIRST);
        it.number(2, Base::Network as u32);
        it.number(3, at);
        it.number(4, length);
        it.number(6, checksum.0);
        it.number(7, checksum.1);
        it.number(8, NFT_PAYLOAD_L4CSUM_PSEUDOHDR);
    });
}

fn duplicate(rule: &mut Rule<'_, '_>) {
    load_slot(rule, Slot::RouteAs);
    rule.meta_to(SECOND, META_IIF).expression("dup", |it| {
        it.number(1, FIRST);
        it.number(2, SECOND);
    });
    discard(rule);
}

fn translate(rule: &mut Rule<'_, '_>) {
    const NFT_NAT_DNAT: u32 = 1;
    let family = rule.family as u32;
    load_slot(rule, Slot::RouteAs);
    rule.load(Base::Transport, PORT_AT, 2, SECOND).expression("nat", |it| {
        it.number(1, NFT_NAT_DNAT);
        it.number(2, family);
        it.number(3, FIRST);
        it.number(5, SECOND);
    });
}
