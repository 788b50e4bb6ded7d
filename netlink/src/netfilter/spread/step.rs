//! The matches and statements of which the rules consist, and their encoding.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use super::{BucketMap, heartbeat};
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::objects::new_rule;
use crate::netfilter::nft::rule::{
    Base, End, FIRST, Is, SECOND, SOCKET_TRANSPARENT, SOCKET_WILDCARD, WORDS, octets,
};
use crate::netfilter::nft::set::{Anonymous, Type, endpoint, new_map, new_set};
use crate::netfilter::nft::{Batch, Family, Rule, Verdict};
use crate::network::kernel::LOOPBACK;
use crate::wire::Mac;

const TCP: u8 = 6;
const UDP: u8 = 17;

/// A part of a rule. The rule ends at the first match that fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// In a table of interfaces: the packet is of the rule's family.
    OfFamily,
    ForThisHost,
    NotFromLoopback,
    To(IpAddr),
    From(IpAddr),
    NotFrom(Vec<IpAddr>),
    ToAny(Vec<(IpAddr, Transport, u16)>),
    NotTo(Vec<(IpAddr, Transport, u16)>),
    UdpPort(u16),
    TcpPorts(RangeInclusive<u16>),
    TtlAbove(u8),
    Fragment,
    /// An ICMP message with a type in this range.
    Icmp(u8, u8),
    Syn,
    SynAck,
    /// Any socket would take the packet, a listener too.
    HasSocket,
    /// The proxy has accepted the packet's connection. Neither a listener nor a socket in TIME-WAIT matches.
    HasAcceptedSocket,
    /// The packet belongs to a handshake, or to a connection in a listener's queue.
    HasQueuedSocket,
    NotInBuckets {
        with_port: bool,
        buckets: Vec<u32>,
    },
    ArpRequestFor(IpAddr),
    ArpFrom(IpAddr),
    /// The frame is a probe for the node with this MAC.
    ProbeFor(Mac),
    /// Returns the frame to its sender, from this MAC and over the interface with this index.
    Echo(Mac, u32),
    /// Selects the next hop for [`Step::Forward`] or [`Step::Duplicate`].
    Hop(IpAddr),
    /// Selects the next hop of the packet's bucket, and fails if there is none.
    HopOfBucket {
        with_port: bool,
        map: BucketMap,
    },
    /// Sends the packet over the interface with this index.
    Forward(u32),
    /// Sends a copy.
    Duplicate(u32),
    SetTtl(u8),
    /// Lowers the MSS option; the kernel never raises it.
    LimitMss(u16),
    ArpAs(IpAddr),
    Count(String),
    Jump(String),
    Goto(String),
    Accept,
    Drop,
}

/// Appends a rule to a chain.
pub(super) fn write_rule(batch: &mut Batch, family: Family, chain: &str, steps: &[Step]) {
    let sets: Vec<Option<Anonymous>> = steps.iter().map(|step| step.write_set(batch, family)).collect();
    new_rule(batch, family, chain, |rule| {
        for (step, set) in steps.iter().zip(sets) {
            step.write(rule);
            match (step, set) {
                (_, None) => {}
                (Step::HopOfBucket { .. }, Some(map)) => _ = rule.map(map, FIRST, FIRST),
                (_, Some(set)) => _ = rule.lookup(set, FIRST, !matches!(step, Step::ToAny(_))),
            }
        }
    });
}

impl Step {
    /// Creates the set in which the step looks up its key.
    fn write_set(&self, batch: &mut Batch, family: Family) -> Option<Anonymous> {
        let number = |bucket: u32| bucket.to_ne_bytes().to_vec();
        let (key, keys): (Type, Vec<Vec<u8>>) = match self {
            Self::NotFrom(addresses) => (Type::Address, addresses.iter().copied().map(octets).collect()),
            Self::ToAny(services) | Self::NotTo(services) => {
                let protocol = |transport| if transport == Transport::Tcp { TCP } else { UDP };
                let keys = services
                    .iter()
                    .map(|&(address, transport, port)| endpoint(address, protocol(transport), port));
                (Type::Endpoint, keys.collect())
            }
            Self::NotInBuckets { buckets, .. } => {
                (Type::Number, buckets.iter().copied().map(number).collect())
            }
            Self::HopOfBucket { map, .. } => {
                let hops =
                    (0..).zip(map.iter()).filter_map(|(bucket, hop)| Some((number(bucket), octets((*hop)?))));
                return Some(new_map(batch, family, (Type::Number, Type::Address), &Vec::from_iter(hops)));
            }
            _ => return None,
        };
        Some(new_set(batch, family, key, &keys))
    }

    /// Writes the expressions. A step with a set only loads its key.
    fn write(&self, rule: &mut Rule<'_, '_>) {
        const META_IIF: u32 = 4;
        match self {
            Self::OfFamily => rule.of_family(),
            Self::ForThisHost => rule.is_for_this_host(),
            Self::NotFromLoopback => rule.meta(META_IIF).compare(Is::NotEqual, &LOOPBACK.to_ne_bytes()),
            Self::To(address) => rule.address(End::Destination, *address),
            Self::From(address) => rule.address(End::Source, *address),
            Self::NotFrom(_) => {
                let (at, length) = rule.address_at(End::Source);
                rule.load(Base::Network, at, length, FIRST)
            }
            Self::ToAny(_) | Self::NotTo(_) => rule.endpoint(End::Destination),
            Self::UdpPort(port) => {
                rule.protocol(UDP).load(Base::Transport, 2, 2, FIRST).compare(Is::Equal, &port.to_be_bytes())
            }
            Self::TcpPorts(ports) => rule.protocol(TCP).port_in(2, ports.clone()),
            Self::TtlAbove(ttl) => {
                let at = rule.ttl_at();
                rule.load(Base::Network, at, 1, FIRST).compare(Is::Above, &[*ttl])
            }
            Self::Fragment => rule.is_fragment(),
            Self::Icmp(from, to) => rule.icmp(*from, *to),
            Self::Syn => rule.syn(false),
            Self::SynAck => rule.syn(true),
            // The flag is 0 or 1, and its load fails without a socket.
            Self::HasSocket => rule.load_socket(SOCKET_TRANSPARENT).compare(Is::AtMost, &[1]),
            // A listener is transparent, and `wildcard` fails for anything but a full socket.
            Self::HasAcceptedSocket => rule.socket_lacks(SOCKET_TRANSPARENT).socket_lacks(SOCKET_WILDCARD),
            Self::HasQueuedSocket => rule.has_transparent_connection(),
            Self::NotInBuckets { with_port, .. } | Self::HopOfBucket { with_port, .. } => {
                rule.load_bucket(*with_port)
            }
            Self::ArpRequestFor(address) => rule.arp_request_for(*address),
            Self::ArpFrom(address) => rule.arp_from(*address),
            Self::ProbeFor(mac) => rule.is_probe_for(*mac),
            Self::Echo(mac, link) => rule.echo(*mac, *link),
            Self::Hop(address) => rule.value(FIRST, &octets(*address)),
            Self::Forward(link) => rule.forward(*link),
            Self::Duplicate(link) => rule.duplicate(*link),
            Self::SetTtl(ttl) => rule.set_ttl(*ttl),
            Self::LimitMss(mss) => rule.limit_mss(*mss),
            Self::ArpAs(address) => rule.arp_as(*address),
            Self::Count(counter) => rule.count(counter),
            Self::Jump(chain) => rule.jump(chain),
            Self::Goto(chain) => rule.go_to(chain),
            Self::Accept => rule.verdict(Verdict::Accept),
            Self::Drop => rule.verdict(Verdict::Drop),
        };
    }
}

impl Rule<'_, '_> {
    pub(in crate::netfilter) fn set_ttl(&mut self, ttl: u8) -> &mut Self {
        let at = self.ttl_at();
        // The length, and the kind and offset of the checksum.
        let (length, checksum) = if self.family == Family::Ip6 {
            self.value(FIRST, &[ttl]);
            (1, (0, 0))
        } else {
            // The checksum is updated by words, so the protocol is written too.
            self.load(Base::Network, at, 2, FIRST).expression("bitwise", |it| {
                it.number(1, FIRST);
                it.number(2, FIRST);
                it.number(3, 2);
                it.nest(4, |mask| mask.bytes(1, &[0, 0xff]));
                it.nest(5, |xor| xor.bytes(1, &[ttl, 0]));
            });
            (2, (1, 10))
        };
        self.expression("payload", |it| {
            it.number(5, FIRST);
            it.number(2, Base::Network as u32);
            it.number(3, at);
            it.number(4, length);
            it.number(6, checksum.0);
            it.number(7, checksum.1);
        })
    }

    fn is_probe_for(&mut self, mac: Mac) -> &mut Self {
        const META_PROTOCOL: u32 = 1;
        self.meta(META_PROTOCOL).compare(Is::Equal, &heartbeat::ETHERTYPE.to_be_bytes());
        self.load(Base::Network, 0, 10, FIRST).compare(Is::Equal, &[&heartbeat::PROBE[..], &mac.0].concat())
    }

    /// Changes only the MACs: nft 1.0 crashes when it lists a rule that writes behind an unknown EtherType.
    fn echo(&mut self, own: Mac, link: u32) -> &mut Self {
        const META_IIFTYPE: u32 = 8;
        let store = |rule: &mut Self, offset| {
            rule.expression("payload", |it| {
                it.number(5, FIRST);
                it.number(2, Base::Link as u32);
                it.number(3, offset);
                it.number(4, 6);
            });
        };
        self.meta(META_IIFTYPE).compare(Is::Equal, &libc::ARPHRD_ETHER.to_ne_bytes());
        store(self.load(Base::Link, 6, 6, FIRST), 0);
        store(self.value(FIRST, &own.0), 6);
        self.value(FIRST, &link.to_ne_bytes()).expression("fwd", |it| it.number(1, FIRST))
    }

    fn is_fragment(&mut self) -> &mut Self {
        const FRAGMENT_HEADER: u8 = 44;
        const NFT_EXTHDR_F_PRESENT: u32 = 1;
        if self.family != Family::Ip6 {
            // "More fragments", or an offset.
            return self.load(Base::Network, 6, 2, FIRST).mask(&[0x3f, 0xff]).compare(Is::NotEqual, &[0, 0]);
        }
        self.expression("exthdr", |it| {
            it.number(1, FIRST);
            it.bytes(2, &[FRAGMENT_HEADER]);
            it.number(3, 0);
            it.number(4, 1);
            it.number(5, NFT_EXTHDR_F_PRESENT);
        });
        self.compare(Is::Equal, &[1])
    }

    fn limit_mss(&mut self, mss: u16) -> &mut Self {
        const OPTION_MSS: u8 = 2;
        const NFT_EXTHDR_OP_TCPOPT: u32 = 1;
        self.value(FIRST, &mss.to_be_bytes()).expression("exthdr", |it| {
            it.number(7, FIRST);
            it.bytes(2, &[OPTION_MSS]);
            it.number(3, 2);
            it.number(4, 2);
            it.number(6, NFT_EXTHDR_OP_TCPOPT);
        })
    }

    pub(in crate::netfilter) fn load_socket(&mut self, property: u32) -> &mut Self {
        self.expression("socket", |it| {
            it.number(1, property);
            it.number(2, FIRST);
        })
    }

    fn socket_lacks(&mut self, property: u32) -> &mut Self {
        self.load_socket(property).compare(Is::Equal, &[0])
    }

    /// Matches packets of a connection with `IP_TRANSPARENT`. `tproxy` looks for the packet's connection, and then for a
    /// transparent listener on the given port, where there is none. `socket` would find the service's own listener.
    fn has_transparent_connection(&mut self) -> &mut Self {
        const UNUSED_PORT: u16 = 1;
        let family = self.family as u32;
        self.protocol(TCP).value(FIRST, &UNUSED_PORT.to_be_bytes()).expression("tproxy", |it| {
            it.number(1, family);
            it.number(3, FIRST);
        })
    }

    fn load_bucket(&mut self, with_port: bool) -> &mut Self {
        let (at, length) = self.address_at(End::Source);
        self.load(Base::Network, at, length, SECOND);
        if with_port {
            self.load(Base::Transport, 0, 2, WORDS + 4 + length / 4);
        }
        self.hash_client(with_port)
    }
}
