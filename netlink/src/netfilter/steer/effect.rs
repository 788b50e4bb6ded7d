//! Each effect on the packets of an address, and the chains that implement it.
//!
//! Two nodes that forward a packet to each other would never stop, so packets from the neighbour are never forwarded.

use std::net::IpAddr;

use super::Neighbour;
use super::sets::FlowSet;
use crate::netfilter::nft::flow::SetChange;
use crate::netfilter::nft::objects::{Hook, INPUT, OUTPUT, POSTROUTING, PREROUTING, new_chain, new_rule};
use crate::netfilter::nft::{Batch, End, Family, Rule, Verdict};
use crate::netfilter::transparent;
use crate::netfilter::tunnel::Tunnel;

/// Before connection tracking and most other hooks of the host. The two values differ so that their order is
/// defined. The flows of a move are also forwarded before the walk of `spread` (-350), which may not have the old holder yet.
const KEEP_PRIORITY: i32 = -360;
const HAND_PRIORITY: i32 = -340;
/// After the kernel has translated the packets of its own services, which then have another destination. Their
/// new connections need no other node.
const HAND_TRANSLATED_PRIORITY: i32 = -90;
/// Before source NAT: a connection that the kernel forwards does not depend on the other node.
const MIRROR_PRIORITY: i32 = 0;
/// After the host's firewall.
const SENT_PRIORITY: i32 = 1000;

/// Marks the responses that this node relays for the other one. They pass the output hook like its own.
const RELAYED_MARK: u32 = 0x20c9;

/// NF_ARP_IN, NF_ARP_OUT.
const ARP_IN: u32 = 0;
const ARP_OUT: u32 = 1;

/// One way in which the rules treat the packets of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Forwards the flows of [`super::Steer::add_flows`], and ICMP errors, to the old holder. A client that reconnects from
    /// the same port is served here, and so is a UDP flow whose datagrams this host's firewall does not let out.
    Forward(Neighbour),
    /// Forwards new connections to the new holder, and remembers them.
    ForwardNew(Neighbour, NewFlows),
    /// Forwards all UDP datagrams to the new holder, except those of the flows that stay here.
    ForwardNewUdp(Neighbour),
    /// Has the kernel reassemble fragments before the other rules see them: only the first fragment has the ports.
    Reassemble,
    /// Drops our responses to new connections: the new holder responds. The first packets may have been forwarded
    /// before, so these are retransmissions.
    SuppressSynAcks,
    /// Drops the resets with which this host responds to packets of unknown connections: another node may have them.
    SuppressResets,
    /// Passes the responses of a transparent service's servers to the other node, unless they have a socket here. A response
    /// stays on its own link if it can, for the sake of reverse path filters, and otherwise takes the first.
    ShareUpstreams(Vec<Neighbour>),
    /// Sends responses both directly and through the other node in the tunnel, while it is unknown which of the two the
    /// network permits to use the address.
    Mirror(Neighbour),
    /// Drops the tunnel's packets from other hosts than its members. The address is this node's own.
    FilterTunnel(Tunnel),
    /// Keeps neighbours from learning by ARP that the address is on this host.
    SuppressArp {
        /// This host's own address on the link, which its requests name instead.
        own: IpAddr,
    },
}

/// The treatment of new connections while an address moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewFlows {
    /// New connections go to the new holder.
    New,
    /// Connections that went there stay there, but new ones are ours again.
    Known,
}

/// The kind of an [`Effect`]. An address has at most one effect of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// [`Effect::Forward`].
    Keep,
    /// [`Effect::ForwardNew`].
    Hand,
    /// [`Effect::ForwardNewUdp`].
    HandUdp,
    /// [`Effect::Reassemble`].
    Reassemble,
    /// [`Effect::SuppressSynAcks`].
    SynAck,
    /// [`Effect::SuppressResets`].
    Reset,
    /// [`Effect::ShareUpstreams`].
    Upstream,
    /// [`Effect::Mirror`].
    Mirror,
    /// [`Effect::FilterTunnel`].
    Members,
    /// [`Effect::SuppressArp`].
    Arp,
}

impl Part {
    pub(super) const ALL: [Self; 10] = [
        Self::Keep,
        Self::Hand,
        Self::HandUdp,
        Self::Reassemble,
        Self::SynAck,
        Self::Reset,
        Self::Upstream,
        Self::Mirror,
        Self::Members,
        Self::Arp,
    ];

    /// The first word in the names of its chains. The next version reads these names at an upgrade.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Hand => "hand",
            Self::HandUdp => "udp",
            Self::Reassemble => "reassemble",
            Self::SynAck => "still",
            Self::Reset => "reset",
            Self::Upstream => "upstream",
            Self::Mirror => "mirror",
            Self::Members => "members",
            Self::Arp => "say",
        }
    }

    pub(super) fn family(self, address: IpAddr) -> Family {
        if self == Self::Arp { Family::Arp } else { address.into() }
    }
}

/// The second chain of [`Part::Arp`], for the requests of other hosts.
pub(super) fn arp_request_chain(suffix: &str) -> String {
    format!("ask_{suffix}")
}

/// The second chain of [`Part::Keep`], for the datagrams that the first one has forwarded.
pub(super) fn sent_chain(suffix: &str) -> String {
    format!("sent_{suffix}")
}

/// Whether the kernel translates the packets of some services, which the chains must let pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Translation {
    Absent,
    Present,
}

impl Effect {
    pub(super) fn part(&self) -> Part {
        match self {
            Self::Forward(_) => Part::Keep,
            Self::ForwardNew(..) => Part::Hand,
            Self::ForwardNewUdp(_) => Part::HandUdp,
            Self::Reassemble => Part::Reassemble,
            Self::SuppressSynAcks => Part::SynAck,
            Self::SuppressResets => Part::Reset,
            Self::ShareUpstreams(_) => Part::Upstream,
            Self::Mirror(_) => Part::Mirror,
            Self::FilterTunnel(_) => Part::Members,
            Self::SuppressArp { .. } => Part::Arp,
        }
    }

    /// IPv6 does not use the addresses of the loopback for neighbour discovery.
    pub(super) fn is_needed_for(&self, address: IpAddr) -> bool {
        self.part() != Part::Arp || address.is_ipv4()
    }

    /// Writes the chain `PREFIX_SUFFIX` with its rules. The set of the same name has its addresses.
    pub(super) fn write(&self, batch: &mut Batch, family: Family, suffix: &str, translation: Translation) {
        let name = format!("{}_{suffix}", self.part().prefix());
        let mut chain = ChainWriter { batch, family, name: &name, addresses: &name };
        let hand_priority = match translation {
            Translation::Absent => HAND_PRIORITY,
            Translation::Present => HAND_TRANSLATED_PRIORITY,
        };
        match self {
            Self::Forward(to) => {
                chain.forward(to);
                ChainWriter { name: &sent_chain(suffix), ..chain }.record_sent();
            }
            Self::ForwardNew(to, which) => chain.forward_new(to, *which, hand_priority),
            Self::ForwardNewUdp(to) => chain.forward_new_udp(to, hand_priority),
            Self::Reassemble => chain.reassemble(),
            Self::SuppressSynAcks => chain.suppress(|it| _ = it.syn(true)),
            Self::SuppressResets => chain.suppress(|it| _ = it.bare_reset()),
            Self::ShareUpstreams(links) => chain.share_upstreams(links, translation),
            Self::Mirror(peer) => chain.mirror(peer),
            Self::FilterTunnel(tunnel) => chain.filter_tunnel(tunnel),
            Self::SuppressArp { own } => {
                chain.hook(ARP_OUT, 0);
                chain.rule(|it| _ = it.arp_from_any(&name).arp_as(*own));
                let mut requests = ChainWriter { name: &arp_request_chain(suffix), ..chain };
                requests.hook(ARP_IN, 0);
                requests.rule(|it| _ = it.arp_request_for_any(&name).verdict(Verdict::Drop));
            }
        }
    }
}

/// Writes one chain.
struct ChainWriter<'w> {
    batch: &'w mut Batch,
    family: Family,
    name: &'w str,
    /// The name of the set of addresses.
    addresses: &'w str,
}

impl ChainWriter<'_> {
    fn hook(&mut self, number: u32, priority: i32) {
        new_chain(self.batch, self.family, self.name, Some(Hook { kind: "filter", number, priority }));
    }

    fn rule(&mut self, fill: impl FnOnce(&mut Rule<'_, '_>)) {
        new_rule(self.batch, self.family, self.name, fill);
    }

    fn forward(&mut self, to: &Neighbour) {
        let kept = FlowSet::KeptTcp.name();
        self.hook(PREROUTING, KEEP_PRIORITY);
        self.relay_responses(to);
        self.accept_others();
        // This also applies to a new connection that the old holder forwards: from here on it is ours.
        self.rule(|it| {
            _ = it.syn(false).in_set(kept).change_set(SetChange::Update, FlowSet::Reconnected.name());
        });
        self.rule(|it| _ = it.syn(false).change_set(SetChange::Delete, kept));
        self.rule(|it| _ = it.syn(false).verdict(Verdict::Accept));
        self.accept_forwarded(to);
        self.rule(|it| _ = it.in_set(kept).copy_to(to).verdict(Verdict::Drop));
        // The copy has passed the outgoing hooks when the next rule runs. If it was dropped there, this host serves the
        // original, because a UDP client would never try another way.
        let (kept_udp, sent) = (FlowSet::KeptUdp.name(), FlowSet::SentUdp.name());
        self.rule(|it| _ = it.udp_in_set(kept_udp).copy_to(to));
        self.rule(|it| _ = it.udp_in_set(kept_udp).udp_in_set(sent).verdict(Verdict::Drop));
        // Destination unreachable, time exceeded, parameter problem; ICMPv6 has "packet too big" among them.
        let errors: &[(u8, u8)] = if self.family == Family::Ip6 { &[(1, 4)] } else { &[(3, 3), (11, 12)] };
        for &(first, last) in errors {
            self.rule(|it| _ = it.icmp(first, last).copy_to(to));
        }
    }

    fn record_sent(&mut self) {
        self.hook(POSTROUTING, SENT_PRIORITY);
        self.rule(|it| {
            it.udp_in_set(FlowSet::KeptUdp.name()).change_set(SetChange::Update, FlowSet::SentUdp.name());
        });
    }

    fn forward_new(&mut self, to: &Neighbour, which: NewFlows, priority: i32) {
        let handed = FlowSet::Handed.name();
        self.hook(PREROUTING, priority);
        self.relay_responses(to);
        self.accept_others();
        self.accept_forwarded(to);
        if which == NewFlows::New {
            self.rule(|it| _ = it.syn(false).change_set(SetChange::Update, handed));
        }
        self.rule(|it| _ = it.in_set(handed).copy_to(to).verdict(Verdict::Drop));
    }

    fn forward_new_udp(&mut self, to: &Neighbour, priority: i32) {
        self.hook(PREROUTING, priority);
        self.accept_others();
        self.accept_forwarded(to);
        self.rule(|it| _ = it.udp_not_in_set(FlowSet::OwnUdp.name()).copy_to(to).verdict(Verdict::Drop));
    }

    /// No packet reaches this chain. The kernel reassembles fragments while any rule has `tproxy`, and unlike `ct`, that
    /// does not turn connection tracking on.
    fn reassemble(&mut self) {
        new_chain(self.batch, self.family, self.name, None);
        self.rule(|it| _ = it.udp_tproxy());
    }

    /// Drops the packets from the addresses that match `such`. Those to clients on this host reach no other node, and pass.
    fn suppress(&mut self, such: impl FnOnce(&mut Rule<'_, '_>)) {
        let addresses = self.addresses;
        self.hook(OUTPUT, HAND_PRIORITY);
        self.rule(|it| _ = it.leaves_over_loopback().verdict(Verdict::Accept));
        self.rule(|it| _ = it.has_mark(RELAYED_MARK).verdict(Verdict::Accept));
        self.rule(|it| {
            such(it.address_among(End::Source, addresses));
            it.verdict(Verdict::Drop);
        });
    }

    fn share_upstreams(&mut self, links: &[Neighbour], translation: Translation) {
        self.hook(PREROUTING, transparent::PRIORITY + 1);
        if translation == Translation::Present {
            self.rule(|it| _ = it.has_dnat().verdict(Verdict::Accept));
        }
        for (position, to) in links.iter().enumerate().rev() {
            self.rule(|it| {
                if position > 0 {
                    it.came_over(to.interface);
                }
                it.has_mark(transparent::NO_SOCKET_MARK).set_ttl(transparent::PASSED_TTL);
                it.copy_to(to).verdict(Verdict::Drop);
            });
        }
    }

    /// The kernel never duplicates a duplicate, so the responses that this node relays do not return to their sender.
    fn mirror(&mut self, peer: &Neighbour) {
        let addresses = self.addresses;
        self.hook(POSTROUTING, MIRROR_PRIORITY);
        self.rule(|it| _ = it.leaves_over_loopback().verdict(Verdict::Accept));
        self.rule(|it| {
            it.leaves_over(peer.interface).address_among(End::Source, addresses);
            it.copy_to_destination().verdict(Verdict::Accept);
        });
        self.rule(|it| _ = it.address_among(End::Source, addresses).copy_to(peer));
    }

    fn filter_tunnel(&mut self, tunnel: &Tunnel) {
        self.hook(INPUT, 0);
        for member in tunnel.reachable() {
            self.rule(|it| _ = it.address(End::Source, member.address).verdict(Verdict::Accept));
        }
        self.rule(|it| _ = it.is_tunnel_packet(tunnel.port).verdict(Verdict::Drop));
    }

    /// Sends the responses that come through the tunnel on to their clients ([`super::Steer::respond_through`]).
    fn relay_responses(&mut self, from: &Neighbour) {
        let addresses = self.addresses;
        if from.member().is_some() {
            self.rule(|it| {
                it.came_over(from.interface).address_among(End::Source, addresses);
                it.set_mark(RELAYED_MARK).copy_to_destination().verdict(Verdict::Drop);
            });
        }
    }

    /// The packets that the neighbour has forwarded. It may use the tunnel while this node does not, or the reverse.
    fn accept_forwarded(&mut self, neighbour: &Neighbour) {
        self.rule(|it| _ = it.sent_by(neighbour.mac).verdict(Verdict::Accept));
        self.rule(|it| _ = it.came_through_tunnel().verdict(Verdict::Accept));
    }

    /// The packets that are never forwarded: those to other addresses, those of clients on this host, and the probes that
    /// test whether this host could serve the address again.
    fn accept_others(&mut self) {
        let addresses = self.addresses;
        self.rule(|it| _ = it.not_to_any(addresses).verdict(Verdict::Accept));
        self.rule(|it| _ = it.came_over_loopback().verdict(Verdict::Accept));
        self.rule(|it| _ = it.looks_like_probe().verdict(Verdict::Accept));
    }
}
