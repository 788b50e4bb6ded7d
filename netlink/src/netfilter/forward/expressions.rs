//! The expressions that the forwarding rules are made of, beside the general ones of [`crate::netfilter::nft::rule`].

use std::ops::RangeInclusive;

use super::BUCKETS;
use super::hash::SEED;
use super::probe::PROBE_SEQUENCE;
use super::rules::{TCP, protocol};
use super::sampler::SAMPLE_RATE;
use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::rule::{ACK, Base, End, FIRST, Is, RST, Rule, SECOND, SYN, WORDS};
use crate::netfilter::nft::set::Anonymous;
use crate::netfilter::nft::{Family, Verdict};
use crate::network::kernel::LOOPBACK;

/// Keys of `ct`.
pub(super) const CT_STATE: u32 = 0;
pub(super) const CT_DIRECTION: u32 = 1;
pub(super) const CT_STATUS: u32 = 2;
const CT_SOURCE_PORT: u32 = 11;
pub(super) const CT_PORT: u32 = 12;
pub(super) const CT_LABELS: u32 = 13;
pub(super) const CT_ZONE: u32 = 17;
const CT_EVENTS: u32 = 18;
const CT_SOURCE: u32 = 19;
pub(super) const CT_ADDRESS: u32 = 20;
const CT_SOURCE6: u32 = 21;
pub(super) const CT_ADDRESS6: u32 = 22;
/// The directions of a connection.
pub(super) const ORIGINAL: u8 = 0;
pub(super) const REPLY: u8 = 1;
/// Keys of `meta`.
pub(super) const META_PRIORITY: u32 = 2;
pub(super) const META_IIF: u32 = 4;
pub(super) const META_OIF: u32 = 5;
pub(super) const META_IIFNAME: u32 = 6;
pub(super) const META_OIFNAME: u32 = 7;
/// The states `established` and `related`.
pub(super) const KNOWN: u32 = 6;
pub(super) const UNTRACKED: u32 = 64;
pub(super) const IPS_SEEN_REPLY: u32 = 0x02;
pub(super) const IPS_SRC_NAT: u32 = 0x10;
pub(super) const IPS_DST_NAT: u32 = 0x20;
const NF_NAT_RANGE_PROTO_SPECIFIED: u32 = 1 << 1;
const NF_NAT_RANGE_PROTO_RANDOM_FULLY: u32 = 1 << 4;
const IPCT_NEW: u32 = 1;
const IPCT_DESTROY: u32 = 1 << 2;
const IPCT_REPLY: u32 = 1 << 3;
const IPCT_ASSURED: u32 = 1 << 4;
const IPCT_PROTOINFO: u32 = 1 << 5;

impl Rule<'_, '_> {
    /// Matches packets of this protocol, and loads the bucket of their client into the first register.
    pub(super) fn bucket(&mut self, transport: Transport, with_port: bool) -> &mut Self {
        let (at, length) = self.address_at(End::Source);
        self.protocol(protocol(transport)).load(Base::Network, at, length, SECOND);
        if with_port {
            self.load(Base::Transport, 0, 2, WORDS + 4 + length / 4);
        }
        self.hash_client(with_port)
    }

    /// Loads the bucket of the client whose address, and port, are in the second register.
    pub(crate) fn hash_client(&mut self, with_port: bool) -> &mut Self {
        let length = self.address_at(End::Source).1;
        self.expression("hash", |it| {
            it.number(1, SECOND);
            it.number(2, FIRST);
            it.number(3, length + if with_port { 4 } else { 0 });
            it.number(4, BUCKETS as u32);
            it.number(5, SEED);
            it.number(6, 0);
            it.number(7, 0);
        })
    }

    /// Loads the connection's original destination, with its protocol and port, into the first registers.
    pub(super) fn original_destination(&mut self) -> &mut Self {
        let (address, length) = if self.family == Family::Ip6 { (CT_ADDRESS6, 16) } else { (CT_ADDRESS, 4) };
        let after = WORDS + length / 4;
        self.connection(address, true).load_protocol(after).connection_to(after + 1, CT_PORT, true)
    }

    /// Loads the source of the connection's replies, with its protocol and port, into the first registers.
    pub(super) fn reply_source(&mut self) -> &mut Self {
        let (address, length) = if self.family == Family::Ip6 { (CT_SOURCE6, 16) } else { (CT_SOURCE, 4) };
        let after = WORDS + length / 4;
        self.load_of_reply(FIRST, address).load_protocol(after).load_of_reply(after + 1, CT_SOURCE_PORT)
    }

    fn load_of_reply(&mut self, register: u32, key: u32) -> &mut Self {
        self.expression("ct", |it| {
            // NFTA_CT_DREG, _KEY, _DIRECTION.
            it.number(1, register);
            it.number(2, key);
            it.bytes(3, &[REPLY]);
        })
    }

    pub(super) fn direction(&mut self, direction: u8) -> &mut Self {
        self.connection(CT_DIRECTION, false).compare(Is::Equal, &[direction])
    }

    /// Matches if the port at this offset of the transport header is one of the range.
    pub(in crate::netfilter) fn port_in(&mut self, offset: u32, ports: RangeInclusive<u16>) -> &mut Self {
        self.load(Base::Transport, offset, 2, FIRST).is_port_in(ports)
    }

    /// The same for the port in the first register.
    pub(super) fn is_port_in(&mut self, ports: RangeInclusive<u16>) -> &mut Self {
        let (first, last) = (ports.start().to_be_bytes(), ports.end().to_be_bytes());
        if first == last {
            return self.compare(Is::Equal, &first);
        }
        self.compare(Is::AtLeast, &first).compare(Is::AtMost, &last)
    }

    /// Matches ICMP port unreachable.
    pub(super) fn port_unreachable(&mut self) -> &mut Self {
        let (kind, code) = if self.family == Family::Ip6 { (1, 4) } else { (3, 3) };
        self.icmp(kind, kind).load(Base::Transport, 1, 1, FIRST).compare(Is::Equal, &[code])
    }

    /// Matches TCP segments that do not begin a connection.
    pub(super) fn not_syn(&mut self) -> &mut Self {
        self.protocol(TCP)
            .load(Base::Transport, 13, 1, FIRST)
            .mask(&[SYN | ACK])
            .compare(Is::NotEqual, &[SYN])
    }

    pub(super) fn untrack(&mut self) -> &mut Self {
        self.expression("notrack", |_| {}).verdict(Verdict::Accept)
    }

    /// `IPCT_PROTOINFO` reports the end of a TCP connection at once; its entry stays for two more minutes.
    pub(super) fn report(&mut self, transport: Transport) -> &mut Self {
        let events = if transport == Transport::Tcp { IPCT_PROTOINFO } else { IPCT_NEW | IPCT_REPLY };
        self.value(FIRST, &(events | IPCT_ASSURED | IPCT_DESTROY).to_ne_bytes()).set_connection(CT_EVENTS)
    }

    /// Omits the events about the states of a TCP connection, until [`Self::report`].
    pub(super) fn report_without_states(&mut self) -> &mut Self {
        self.value(FIRST, &(IPCT_ASSURED | IPCT_DESTROY).to_ne_bytes()).set_connection(CT_EVENTS)
    }

    /// Sets a property of the packet's connection from the first register.
    pub(super) fn set_connection(&mut self, key: u32) -> &mut Self {
        self.expression("ct", |it| {
            it.number(2, key);
            it.number(4, FIRST);
        })
    }

    pub(super) fn address_in(&mut self, end: End, set: Anonymous) -> &mut Self {
        let (at, length) = self.address_at(end);
        self.load(Base::Network, at, length, FIRST).lookup(set, FIRST, false)
    }

    pub(super) fn not_loopback(&mut self, key: u32) -> &mut Self {
        self.meta(key).compare(Is::NotEqual, &LOOPBACK.to_ne_bytes())
    }

    /// Compares the type of an address with `local`.
    pub(in crate::netfilter) fn address_type(&mut self, end: End, is: Is) -> &mut Self {
        const NFT_FIB_RESULT_ADDRTYPE: u32 = 3;
        const NFTA_FIB_F_SADDR: u32 = 1;
        const NFTA_FIB_F_DADDR: u32 = 2;
        self.expression("fib", |it| {
            it.number(1, FIRST);
            it.number(2, NFT_FIB_RESULT_ADDRTYPE);
            it.number(3, if end == End::Source { NFTA_FIB_F_SADDR } else { NFTA_FIB_F_DADDR });
        });
        self.compare(is, &u32::from(libc::RTN_LOCAL).to_ne_bytes())
    }

    /// Matches a SYN-ACK or reset that acknowledges either of the two probes.
    pub(super) fn replies_to_probe(&mut self) -> &mut Self {
        const LOWER_HALF: u32 = u32::MAX >> 1;
        self.protocol(TCP).load(Base::Transport, 8, 4, FIRST).mask(&LOWER_HALF.to_be_bytes());
        self.compare(Is::Equal, &((PROBE_SEQUENCE + 1) & LOWER_HALF).to_be_bytes());
        self.load(Base::Transport, 13, 1, FIRST).mask(&[SYN | RST]).compare(Is::NotEqual, &[0])
    }

    /// Sends the packet to an NFLOG group, and drops it.
    pub(super) fn capture(&mut self, group: u16) -> &mut Self {
        self.expression("log", |it| it.bytes(1, &group.to_be_bytes())).verdict(Verdict::Drop)
    }

    /// Copies packets to an NFLOG group, up to [`SAMPLE_RATE`].
    pub(super) fn sample(&mut self, group: u16) -> &mut Self {
        self.within_rate(SAMPLE_RATE);
        self.expression("log", |it| it.bytes(1, &group.to_be_bytes()))
    }

    /// Replaces the destination, or the source, by the address in the first register. `ports`: the registers
    /// with the port, or with the first and the last of a range.
    ///
    /// A port from a range is random. The kernel would otherwise keep the clients' ports, which fill parts of the range
    /// without gaps, and it gives up when its few attempts to find a free port land there.
    pub(super) fn translate(&mut self, destination: bool, ports: Option<(u32, Option<u32>)>) -> &mut Self {
        let family = self.family as u32;
        self.expression("nat", |it| {
            it.number(1, destination.into());
            it.number(2, family);
            it.number(3, FIRST);
            if let Some((first, last)) = ports {
                it.number(5, first);
                if let Some(last) = last {
                    it.number(6, last);
                    it.number(7, NF_NAT_RANGE_PROTO_SPECIFIED | NF_NAT_RANGE_PROTO_RANDOM_FULLY);
                }
            }
        })
    }

    pub(super) fn reject(&mut self, kind: u32, code: u8) -> &mut Self {
        self.expression("reject", |it| {
            it.number(1, kind);
            it.bytes(2, &[code]);
        })
    }
}
