//! Packet steering with nf_tables, so that a virtual address can move without breaking connections.
//!
//! Established connections stay on their node when the address moves. Their packets arrive at the new holder,
//! which forwards them to the old one ([`Steer::forward`]: a set of flows and `dup`). New connections go to
//! the new holder before the address moves ([`Steer::forward_new`]). An old holder that keeps the address on
//! its loopback must not answer ARP for it ([`Steer::suppress_arp`]). A node that may get the address before
//! it knows the flows must not answer their packets with a reset ([`Steer::suppress_resets`]).
//!
//! All rules are in tables named [`TABLE`], one per family; nothing else on the host is touched. A table is
//! deleted with its last chain. [`Steer::clear`] deletes tables that an earlier process left, and
//! [`Steer::restore`] recreates deleted tables and deletes stale copies. A table of this name without our
//! comment belongs to another program and is never changed. Each call is one nfnetlink transaction, which the
//! kernel applies completely or not at all, within microseconds.
//!
//! | chain | hook | effect |
//! |---|---|---|
//! | `keep_ADDRESS` | prerouting | forwards flows in the set of the same name, and ICMP errors about them, to
//! the old holder; a flow that its client begins anew moves to the set `anew_ADDRESS` |
//! | `hand_ADDRESS` | prerouting | adds new connections to the set of the same name, and forwards the flows
//! in it to the new holder |
//! | `still_ADDRESS` | output | drops responses to new connections: the new holder responds |
//! | `reset_ADDRESS` | output | drops resets for connections that this node does not know: another node may
//! have them |
//! | `upstream_ADDRESS` | prerouting | passes the responses of a transparent service's servers to the other node, if they have no socket here |
//! | `mirror_ADDRESS` | postrouting | sends responses both directly and through the tunnel |
//! | `members_ADDRESS` | input | drops the tunnel's packets from other hosts |
//! | `ask_ADDRESS`, `say_ADDRESS` | arp input, output | drops ARP requests for the address; our own requests
//! name our real address |
//!
//! Two nodes that forward a packet to each other would never stop, so packets from the neighbour's MAC are
//! never forwarded.

mod inherit;
mod mirror;
mod objects;
mod part;
mod rule;
#[cfg(test)]
mod tests;
mod tunnel;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::netfilter::nft::flow::SetChange;
use crate::netfilter::nft::objects::{Hook, OUTPUT, PREROUTING, new_chain, new_rule};
use crate::netfilter::nft::set::{Type, new_dynamic};
use crate::netfilter::nft::{Batch, End, Family, Kernel, MessageType, Rule, Table, Verdict};
use crate::netfilter::transparent;
use crate::netfilter::tunnel::Tunnel;
use crate::network::kernel::LOOPBACK;
use crate::sockets::flows::Flow;
use crate::wire::Mac;
use objects::{element, flows, list_flows};
use part::{Part, arp_request_chain, reconnected_set};
use tunnel::MoveTunnel;
use upkeep::{Installed, Sets};

/// The name of our tables.
pub const TABLE: &str = "cygnet";

/// Our tables. The comment must be the same in all versions.
pub(crate) const OURS: Table = Table { name: TABLE, mark: "made by Cygnet for a planned move" };

/// IPv4, ARP and IPv6.
const FAMILIES: usize = 3;

/// Maximum number of flows in the set of an address. Each takes about 300 bytes in the kernel and 120 in this
/// process, so at most 110 MB.
pub const FLOWS_MAX: usize = 262_144;

/// Maximum number of new connections that are remembered as the new holder's, while neighbours still have the
/// old ARP entry.
const HANDED_MAX: u32 = 65_536;

/// How long these are remembered after their first packet: an ARP entry is valid for a minute or two.
const HANDED_FOR: Duration = Duration::from_secs(120);

/// Maximum number of flows whose clients have reconnected to this host while the old holder still has the previous
/// connection. The old holder is notified, or learns it from its kernel, long before there are so many.
const RECONNECTED_MAX: u32 = 16_384;

/// How long these are remembered: long enough for several reports to the old holder, as one may be lost.
const RECONNECTED_LIFETIME: Duration = Duration::from_secs(10);

/// Flows per message: an attribute is shorter than 64 KiB, and an element takes 28 or 52 bytes.
const FLOWS_IN_MESSAGE: usize = 1000;

/// Flows per transaction: a removal takes twice 52 bytes for each, and the socket accepts 212,992 bytes by
/// default.
pub const FLOWS_AT_ONCE: usize = 1500;

/// Before connection tracking and most other hooks of the host. The two values differ so that their order is
/// defined. The flows of a move are also forwarded before the walk of `spread` (-350), which may not have the old holder yet.
const KEEP_PRIORITY: i32 = -360;
const HAND_PRIORITY: i32 = -340;
/// After the kernel has translated the packets of its own services, which then have another destination. Their
/// new connections need no other node.
const HAND_TRANSLATED_PRIORITY: i32 = -90;

/// Marks the responses that this node relays for the other one. They pass the output hook like its own.
const RELAYED_MARK: u32 = 0x20c9;

/// NF_ARP_IN, NF_ARP_OUT.
const ARP_IN: u32 = 0;
const ARP_OUT: u32 = 1;

/// Whether this process has installed rules of [`crate::netfilter::forward`] for any service.
pub(crate) static IS_FORWARDING: AtomicBool = AtomicBool::new(false);

/// The other node in a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The node's own address on the link, of the same family as the forwarded packets.
    pub address: IpAddr,
    /// The neighbour's MAC.
    pub mac: Mac,
    /// The index of the local interface that reaches the neighbour.
    pub interface: u32,
}

/// The treatment of new connections while an address is handed over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewFlows {
    /// New connections go to the new holder.
    New,
    /// Connections that went there stay there, but new ones are ours again.
    Known,
}

/// The steering rules of this process. Dropping the value leaves them in the kernel: the guard or the next
/// start removes them.
#[derive(Debug)]
pub struct Steer {
    kernel: Kernel,
    parts: BTreeMap<(Part, IpAddr), Installed>,
    /// The handles of the tables that this process has created.
    handles: BTreeMap<Family, u64>,
    /// Tables were restored since [`Steer::was_restored`] was last called.
    restored: bool,
    tunnel: Option<MoveTunnel>,
    mirrored: BTreeMap<IpAddr, Neighbour>,
}

impl Steer {
    /// Connects to the kernel, and deletes the rules of an earlier process. Creates every type of rule once,
    /// for an address that no packet has, so that a feature that the kernel lacks is noticed before it is
    /// needed.
    ///
    /// # Errors
    /// No CAP_NET_ADMIN, a kernel whose nf_tables has no `dup`, sets or table comments (Linux before 5.10),
    /// or a table of our name that belongs to another program.
    pub fn open() -> io::Result<Self> {
        let mut steer = Self::connect()?;
        steer.clear()?;
        let tried = steer.try_all().and_then(|()| steer.kernel.marked());
        steer.clear()?;
        // Without comments, the next start could not tell our tables from those of others, and they would
        // stay for ever.
        match tried?.len() {
            FAMILIES => Ok(steer),
            _ => Err(io::Error::other("this kernel keeps no comments of tables; Linux 5.10 does")),
        }
    }

    fn connect() -> io::Result<Self> {
        Ok(Self {
            kernel: Kernel::connect(OURS)?,
            parts: BTreeMap::new(),
            handles: BTreeMap::new(),
            restored: false,
            tunnel: None,
            mirrored: BTreeMap::new(),
        })
    }

    fn try_all(&mut self) -> io::Result<()> {
        for address in [IpAddr::from([0; 4]), IpAddr::from([0; 16])] {
            let to = Neighbour { address, mac: Mac::default(), interface: LOOPBACK };
            self.forward(address, &to)?;
            self.forward_new(address, &to, NewFlows::New)?;
            self.suppress_syn_acks(address)?;
            self.suppress_resets(address)?;
            self.suppress_arp(address, address)?;
        }
        Ok(())
    }

    /// Forwards the flows of [`Steer::add_flows`] to the old holder of the address. There are none at first,
    /// and earlier ones for this address are forgotten.
    ///
    /// # Errors
    /// The kernel refuses, in which case nothing has changed. The same holds for the methods below.
    pub fn forward(&mut self, address: IpAddr, to: &Neighbour) -> io::Result<()> {
        self.install_forwarding(address, *to, Sets::Emptied)
    }

    /// Writes the rules of [`Steer::forward`] again, and keeps their flows.
    ///
    /// # Errors
    /// The kernel's.
    pub fn continue_forwarding(&mut self, address: IpAddr, to: &Neighbour) -> io::Result<()> {
        self.install_forwarding(address, *to, Sets::Kept)
    }

    fn install_forwarding(&mut self, address: IpAddr, to: Neighbour, sets: Sets) -> io::Result<()> {
        self.install_with(Part::Keep, address, sets, move |batch| {
            let (family, name, anew) =
                (Family::from(address), Part::Keep.name(address), reconnected_set(address));
            new_dynamic(batch, family, &name, Type::Flow, (FLOWS_MAX as u32, None));
            new_dynamic(batch, family, &anew, Type::Flow, (RECONNECTED_MAX, Some(RECONNECTED_LIFETIME)));
            new_chain(batch, family, &name, Some(filter(PREROUTING, KEEP_PRIORITY)));
            relay_responses(batch, &name, address, &to);
            pass_by(batch, &name, address);
            let mut rule = |fill: &dyn Fn(&mut Rule<'_, '_>)| new_rule(batch, family, &name, fill);
            // This also applies to a connection that the old holder hands over: from here on it is ours.
            rule(&|it| _ = it.syn(false).in_set(&name).change_set(SetChange::Update, &anew));
            rule(&|it| _ = it.syn(false).change_set(SetChange::Delete, &name));
            rule(&|it| _ = it.syn(false).verdict(Verdict::Accept));
            rule(&|it| _ = it.sent_by(to.mac).verdict(Verdict::Accept));
            rule(&|it| _ = it.in_set(&name).copy_to(to.address, to.interface).verdict(Verdict::Drop));
            // Destination unreachable, time exceeded, parameter problem; ICMPv6 has "packet too big" among
            // them.
            let errors: &[(u8, u8)] = if family == Family::Ip6 { &[(1, 4)] } else { &[(3, 3), (11, 12)] };
            for &(from, to_type) in errors {
                rule(&|it| _ = it.icmp(from, to_type).copy_to(to.address, to.interface));
            }
        })
    }

    /// Adds flows that are forwarded to the old holder. Up to [`FLOWS_AT_ONCE`] flows are one transaction.
    ///
    /// # Errors
    /// The kernel's; also when the set is full (`ENFILE`).
    pub fn add_flows(&mut self, address: IpAddr, flows: &[Flow]) -> io::Result<()> {
        if let Some(installed) = self.parts.get_mut(&(Part::Keep, address)) {
            installed.flows.extend(flows);
        }
        self.change(&[(MessageType::NewElements, &Part::Keep.name(address))], address, flows)
    }

    /// Removes flows; missing ones are no error.
    ///
    /// # Errors
    /// The kernel's.
    pub fn remove_flows(&mut self, address: IpAddr, flows: &[Flow]) -> io::Result<()> {
        if let Some(installed) = self.parts.get_mut(&(Part::Keep, address)) {
            flows.iter().for_each(|flow| _ = installed.flows.remove(flow));
        }
        let keep = &Part::Keep.name(address);
        // Packets may have removed a flow meanwhile. Adding it first makes sure that the removal succeeds.
        self.change(&[(MessageType::NewElements, keep), (MessageType::DeleteElements, keep)], address, flows)
    }

    /// Removes the flows for which this host has a connection of its own: their clients began anew here
    /// before the old holder named them. `own` must be sorted.
    ///
    /// # Errors
    /// The kernel's.
    pub fn remove_own_flows(&mut self, address: IpAddr, own: &[Flow]) -> io::Result<()> {
        if own.is_empty() {
            return Ok(());
        }
        let mut both = self.members(address, &Part::Keep.name(address))?;
        both.retain(|flow| own.binary_search(flow).is_ok());
        self.change(&[(MessageType::NewElements, &reconnected_set(address))], address, &both)?;
        self.remove_flows(address, &both)
    }

    /// Lists the flows whose clients have reconnected to this host within the last seconds. The old holder still has
    /// the previous connection, on which no client responds any more.
    ///
    /// # Errors
    /// The kernel's.
    pub fn reopened_flows(&mut self, address: IpAddr) -> io::Result<Vec<Flow>> {
        self.members(address, &reconnected_set(address))
    }

    /// Lists the flows in a set.
    fn members(&mut self, address: IpAddr, set: &str) -> io::Result<Vec<Flow>> {
        // An address that the other node did not hold has no rule, and so no sets.
        if !self.parts.contains_key(&(Part::Keep, address)) {
            return Ok(Vec::new());
        }
        self.retry_restored(|it| {
            let mut all = Vec::new();
            let request = list_flows(TABLE, address.into(), set);
            it.kernel.list(&request, |answers| flows(answers, &mut |flow| all.push(flow)))?;
            Ok(all)
        })
    }

    /// Applies the same flows to several sets in turn.
    fn change(&mut self, asks: &[(MessageType, &String)], address: IpAddr, flows: &[Flow]) -> io::Result<()> {
        batches(asks, address, flows).try_for_each(|batch| self.commit(batch))
    }

    /// Forwards new connections to the new holder. A second call changes `which`; connections that were
    /// handed over stay so.
    ///
    /// # Errors
    /// The kernel's.
    pub fn forward_new(&mut self, address: IpAddr, to: &Neighbour, which: NewFlows) -> io::Result<()> {
        let to = *to;
        let leads = IS_FORWARDING.load(Ordering::Relaxed);
        let priority = if leads { HAND_TRANSLATED_PRIORITY } else { HAND_PRIORITY };
        self.install(Part::Hand, address, move |batch| {
            let (family, name) = (Family::from(address), Part::Hand.name(address));
            new_dynamic(batch, family, &name, Type::Flow, (HANDED_MAX, Some(HANDED_FOR)));
            new_chain(batch, family, &name, Some(filter(PREROUTING, priority)));
            relay_responses(batch, &name, address, &to);
            pass_by(batch, &name, address);
            new_rule(batch, family, &name, |it| _ = it.sent_by(to.mac).verdict(Verdict::Accept));
            if which == NewFlows::New {
                new_rule(batch, family, &name, |it| _ = it.syn(false).change_set(SetChange::Update, &name));
            }
            new_rule(batch, family, &name, |it| {
                it.in_set(&name).copy_to(to.address, to.interface).verdict(Verdict::Drop);
            });
        })
    }

    /// Passes the responses of a transparent service's servers to the other node, unless they have a socket here. `links`
    /// has that node on each link. A response stays on its own link if it can, for the sake of reverse path filters, and
    /// otherwise takes the first. Without a link, or without such a service, the rules are removed.
    ///
    /// # Errors
    /// The kernel's.
    pub fn share_upstreams(&mut self, address: IpAddr, links: Vec<Neighbour>) -> io::Result<()> {
        // Inherited rules serve the connections of an old process.
        let is_needed = transparent::IS_INSTALLED.load(Ordering::Relaxed)
            || self.parts.contains_key(&(Part::Upstream, address));
        if links.is_empty() || !is_needed {
            return self.remove(Part::Upstream, address);
        }
        self.install(Part::Upstream, address, move |batch| {
            let family = Family::from(address);
            let name = Part::Upstream.name(address);
            new_chain(batch, family, &name, Some(filter(PREROUTING, transparent::PRIORITY + 1)));
            if IS_FORWARDING.load(Ordering::Relaxed) {
                new_rule(batch, family, &name, |it| _ = it.has_dnat().verdict(Verdict::Accept));
            }
            for (position, to) in links.iter().enumerate().rev() {
                new_rule(batch, family, &name, |it| {
                    if position > 0 {
                        it.came_over(to.interface);
                    }
                    it.has_mark(transparent::NO_SOCKET_MARK).set_ttl(transparent::PASSED_TTL);
                    it.copy_to(to.address, to.interface).verdict(Verdict::Drop);
                });
            }
        })
    }

    /// Keeps this tunnel open, or none. Call it at each [`crate::netfilter::tunnel::TunnelProbe::INTERVAL`]. Returns the
    /// members that it reaches.
    ///
    /// # Errors
    /// The kernel's.
    pub fn keep_tunnel(&mut self, wanted: Option<&Tunnel>) -> io::Result<BTreeSet<u16>> {
        // The tunnel's port opens only after its filter is there, and closes before that goes.
        if let Some(open) = self.tunnel.take_if(|open| wanted.is_none_or(|it| it.own != open.ends.own)) {
            tunnel::close()?;
            self.remove(Part::Members, open.ends.own.address)?;
        }
        let Some(wanted) = wanted else { return Ok(BTreeSet::new()) };
        if self.tunnel.as_ref().is_none_or(|open| open.ends != *wanted) {
            let ends = wanted.clone();
            self.install(Part::Members, wanted.own.address, move |batch| tunnel::write_filter(batch, &ends))?;
            self.tunnel = Some(MoveTunnel::new(wanted.clone())?);
        }
        self.tunnel.as_mut().map_or(Ok(BTreeSet::new()), MoveTunnel::probe)
    }

    /// Sends the packets from an address through the holder, if that is in the tunnel, and otherwise directly. A switch port
    /// that tracks connections drops the responses to requests that it has not seen.
    ///
    /// # Errors
    /// The kernel's.
    pub fn respond_through(&mut self, address: IpAddr, holder: Option<&Neighbour>) -> io::Result<()> {
        self.tunnel.as_ref().map_or(Ok(()), |_| tunnel::route_responses(address, holder))
    }

    /// Drops our responses to new connections: the new holder responds. The first packets may have been forwarded
    /// before, so these are retransmissions. Responses to clients on this host are not dropped, as they reach no
    /// other node.
    ///
    /// # Errors
    /// The kernel's.
    pub fn suppress_syn_acks(&mut self, address: IpAddr) -> io::Result<()> {
        self.hold_back(Part::Still, address, |it| _ = it.syn(true))
    }

    /// Drops the resets with which this host responds to packets of unknown connections. Resets of its own
    /// connections are sent.
    ///
    /// # Errors
    /// The kernel's.
    pub fn suppress_resets(&mut self, address: IpAddr) -> io::Result<()> {
        self.hold_back(Part::Reset, address, |it| _ = it.bare_reset())
    }

    /// Drops packets from the address that match `such`.
    fn hold_back(
        &mut self,
        part: Part,
        address: IpAddr,
        such: impl Fn(&mut Rule<'_, '_>) + Send + 'static,
    ) -> io::Result<()> {
        self.install(part, address, move |batch| {
            let (family, name) = (Family::from(address), part.name(address));
            new_chain(batch, family, &name, Some(filter(OUTPUT, HAND_PRIORITY)));
            new_rule(batch, family, &name, |it| _ = it.leaves_over_loopback().verdict(Verdict::Accept));
            new_rule(batch, family, &name, |it| _ = it.has_mark(RELAYED_MARK).verdict(Verdict::Accept));
            new_rule(batch, family, &name, |it| {
                such(it.address(End::Source, address));
                it.verdict(Verdict::Drop);
            });
        })
    }

    /// Keeps neighbours from learning by ARP that the address is on this host, whose own address on the link
    /// is `own`. Nothing is needed for IPv6, which does not use the addresses of the loopback for neighbour
    /// discovery.
    ///
    /// # Errors
    /// The kernel's.
    pub fn suppress_arp(&mut self, address: IpAddr, own: IpAddr) -> io::Result<()> {
        if address.is_ipv6() {
            return Ok(());
        }
        self.install(Part::Quiet, address, move |batch| {
            let (ask, say) = (arp_request_chain(address), Part::Quiet.name(address));
            new_chain(batch, Family::Arp, &ask, Some(filter(ARP_IN, 0)));
            new_rule(batch, Family::Arp, &ask, |it| _ = it.arp_request_for(address).verdict(Verdict::Drop));
            new_chain(batch, Family::Arp, &say, Some(filter(ARP_OUT, 0)));
            new_rule(batch, Family::Arp, &say, |it| _ = it.arp_from(address).arp_as(own));
        })
    }

    /// Undoes [`Steer::forward`], if it is in effect. The same holds for the methods below.
    ///
    /// # Errors
    /// The kernel's.
    pub fn stop_forwarding(&mut self, address: IpAddr) -> io::Result<()> {
        self.remove(Part::Keep, address)
    }

    /// Undoes [`Steer::forward_new`].
    ///
    /// # Errors
    /// The kernel's.
    pub fn stop_forwarding_new(&mut self, address: IpAddr) -> io::Result<()> {
        self.remove(Part::Hand, address)
    }

    /// Undoes [`Steer::suppress_syn_acks`].
    ///
    /// # Errors
    /// The kernel's.
    pub fn allow_syn_acks(&mut self, address: IpAddr) -> io::Result<()> {
        self.remove(Part::Still, address)
    }

    /// Undoes [`Steer::suppress_resets`].
    ///
    /// # Errors
    /// The kernel's.
    pub fn allow_resets(&mut self, address: IpAddr) -> io::Result<()> {
        self.remove(Part::Reset, address)
    }

    /// Undoes [`Steer::suppress_arp`].
    ///
    /// # Errors
    /// The kernel's.
    pub fn allow_arp(&mut self, address: IpAddr) -> io::Result<()> {
        self.remove(Part::Quiet, address)
    }

    /// Whether there are no rules of this process in the kernel.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The chains of an address, as nft names them: `ip cygnet keep_192.0.2.100`.
    #[must_use]
    pub fn chains(&self, address: IpAddr) -> Vec<String> {
        let here = self.parts.keys().filter(|(_, of)| *of == address);
        let chains = here.flat_map(|(part, address)| {
            let family = part.family(*address).word();
            part.chains(*address).into_iter().map(move |chain| format!("{family} {TABLE} {chain}"))
        });
        chains.collect()
    }
}

/// Deletes our tables. For the guard, which needs no other method.
///
/// # Errors
/// The kernel's.
pub(crate) fn clear() -> io::Result<()> {
    Steer::connect()?.clear()
}

/// Applies the same flows to several sets in turn, in as many transactions as needed.
fn batches(asks: &[(MessageType, &String)], address: IpAddr, flows: &[Flow]) -> impl Iterator<Item = Batch> {
    flows.chunks(FLOWS_AT_ONCE).map(move |some| {
        let mut batch = Batch::new(OURS);
        for ((ask, set), some) in
            asks.iter().flat_map(|ask| some.chunks(FLOWS_IN_MESSAGE).map(move |some| (ask, some)))
        {
            batch.push(*ask, address.into(), |it| {
                it.text(2, set);
                it.nest(3, |list| some.iter().for_each(|flow| element(list, flow)));
            });
        }
        batch
    })
}

/// Sends the responses that come through the tunnel on to their clients ([`Steer::respond_through`]).
fn relay_responses(batch: &mut Batch, chain: &str, address: IpAddr, from: &Neighbour) {
    if from.member().is_some() {
        new_rule(batch, address.into(), chain, |it| {
            it.came_over(from.interface)
                .address(End::Source, address)
                .set_mark(RELAYED_MARK)
                .copy_to_destination()
                .verdict(Verdict::Drop);
        });
    }
}

/// The first rules of a chain: packets that are never forwarded.
fn pass_by(batch: &mut Batch, chain: &str, address: IpAddr) {
    let family = Family::from(address);
    new_rule(batch, family, chain, |it| _ = it.not_to(address).verdict(Verdict::Accept));
    new_rule(batch, family, chain, |it| _ = it.came_over_loopback().verdict(Verdict::Accept));
}

fn filter(number: u32, priority: i32) -> Hook {
    Hook { kind: "filter", number, priority }
}
