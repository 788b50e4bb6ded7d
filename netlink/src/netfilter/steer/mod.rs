//! Packet steering with nf_tables, so that a virtual address can move without breaking connections.
//!
//! Connections and UDP flows stay on their node when the address moves. Their packets arrive at the new holder, which
//! forwards them to the old one. [`Effect`] lists all that the rules can do for an address.
//!
//! All rules are in tables named [`TABLE`], one per family. A table is deleted with its last chain. [`Steer::clear`]
//! deletes tables that an earlier process left, and [`Steer::restore`] recreates deleted tables and deletes stale copies.
//! A table of this name without our comment belongs to another program and is never changed.
//!
//! Addresses with the same effect share one chain, and are elements of its set. So a packet passes a few chains, and a change
//! is one transaction, however many addresses there are. (The kernel allows only 1,024 chains at a hook.)
//!
//! | file | job |
//! |---|---|
//! | `effect`, `rule` | the rules of each effect |
//! | `chain` | which addresses are in which chain, and the messages that change that |
//! | `sets` | the sets of flows, which all chains of a table share |
//! | `tables` | keeps the chains and flows in the kernel |
//! | `inherit` | reads those that another process has left |
//! | `tunnel` | the tunnel, for networks that filter source addresses |

mod chain;
mod effect;
mod inherit;
mod rule;
mod sets;
mod tables;
#[cfg(test)]
mod tests;
mod tunnel;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::netfilter::nft::Table;
use crate::netfilter::transparent;
use crate::netfilter::tunnel::Tunnel;
use crate::network::kernel::LOOPBACK;
use crate::network::local_clients::{LocalClients, Redirect};
use crate::sockets::flows::Flow;
use crate::wire::Mac;
pub use effect::{Effect, NewFlows, Part};
use sets::FlowSet;
use tables::Tables;
use tunnel::MoveTunnel;

/// The name of our tables.
pub const TABLE: &str = "cygnet";

/// Our tables. The comment must be the same in all versions.
pub(crate) const OURS: Table = Table { name: TABLE, mark: "made by Cygnet for a planned move" };

/// IPv4, ARP and IPv6.
const FAMILIES: usize = 3;

/// Maximum number of flows in one move. Each takes about 300 bytes in the kernel and 120 in this process, so at most
/// 110 MB.
pub const FLOWS_MAX: usize = 262_144;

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

/// The steering rules of this process. Dropping the value leaves them in the kernel: the guard or the next
/// start removes them.
///
/// Each method that changes them fails with the kernel's error.
#[derive(Debug)]
pub struct Steer {
    tables: Tables,
    tunnel: Option<MoveTunnel>,
    mirrored: BTreeMap<IpAddr, Neighbour>,
    local_clients: LocalClients,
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
        let mut steer = Self::over(Tables::connect()?);
        steer.clear()?;
        let tried = steer.try_all().and_then(|()| steer.tables.count_marked());
        steer.clear()?;
        // Without comments, the next start could not tell our tables from those of others, and they would
        // stay for ever.
        match tried? {
            FAMILIES => Ok(steer),
            _ => Err(io::Error::other("this kernel keeps no comments of tables; Linux 5.10 does")),
        }
    }

    /// Connects to the kernel, and adopts the rules that the old process of an upgrade has for the `kept` addresses, and
    /// its tunnel, so that no packet meets a gap. All other rules are deleted. The caller must then set the effects again,
    /// so that [`Steer::restore`] knows them.
    pub fn inherit(kept: &BTreeSet<IpAddr>, tunnel: Option<&Tunnel>) -> io::Result<Self> {
        let mut steer = Self::over(Tables::inherit()?);
        steer.local_clients = LocalClients::read()?;
        match tunnel {
            Some(ends) if steer.tables.has(Part::Members, ends.own.address) => {
                drop(steer.keep_tunnel(tunnel)?);
            }
            _ => {
                tunnel::close()?;
                steer.remove(Part::Members, &steer.tables.addresses(Part::Members))?;
            }
        }
        let is_ended = |address: &IpAddr| !kept.contains(address);
        let redirected: Vec<IpAddr> = steer.local_clients.addresses().filter(is_ended).collect();
        steer.stop_redirecting(&redirected)?;
        tunnel::stop_routing_responses(is_ended)?;
        for part in Part::ALL.into_iter().filter(|part| *part != Part::Members) {
            let mut addresses = steer.tables.addresses(part);
            // The new process decides anew about these two.
            if !matches!(part, Part::Reset | Part::Mirror) {
                addresses.retain(is_ended);
            }
            steer.remove(part, &addresses)?;
        }
        Ok(steer)
    }

    fn over(tables: Tables) -> Self {
        Self { tables, tunnel: None, mirrored: BTreeMap::new(), local_clients: LocalClients::default() }
    }

    fn try_all(&mut self) -> io::Result<()> {
        for address in [IpAddr::from([0; 4]), IpAddr::from([0; 16])] {
            let neighbour = Neighbour { address, mac: Mac::default(), interface: LOOPBACK };
            let effects = [
                Effect::Forward(neighbour),
                Effect::ForwardNew(neighbour, NewFlows::New),
                Effect::ForwardNewUdp(neighbour),
                Effect::SuppressSynAcks,
                Effect::SuppressResets,
                Effect::SuppressArp { own: address },
            ];
            self.set(effects.map(|effect| (address, effect)))?;
        }
        Ok(())
    }

    /// Gives each address an effect, in place of its earlier one of the same [`Part`]. Each part is one transaction, and
    /// the flows stay.
    pub fn set(&mut self, effects: impl IntoIterator<Item = (IpAddr, Effect)>) -> io::Result<()> {
        let mut by_part: BTreeMap<Part, BTreeMap<IpAddr, Option<Effect>>> = BTreeMap::new();
        for (address, effect) in
            effects.into_iter().filter(|(address, effect)| effect.is_needed_for(*address))
        {
            by_part.entry(effect.part()).or_default().insert(address, Some(effect));
        }
        by_part.iter().try_for_each(|(part, wanted)| self.tables.assign(*part, wanted))
    }

    /// Ends a part for these addresses, with the flows that it has. An address without that part is no error.
    pub fn remove(&mut self, part: Part, addresses: &[IpAddr]) -> io::Result<()> {
        self.tables.assign(part, &addresses.iter().map(|address| (*address, None)).collect())?;
        if matches!(part, Part::Keep | Part::HandUdp) {
            let other = if part == Part::Keep { Part::HandUdp } else { Part::Keep };
            let unneeded = addresses.iter().filter(|address| !self.tables.has(other, **address));
            self.tables.assign(Part::Reassemble, &unneeded.map(|address| (*address, None)).collect())?;
        }
        self.forget_flows(part, addresses)
    }

    /// Forgets the flows that a part has for these addresses.
    pub fn forget_flows(&mut self, part: Part, addresses: &[IpAddr]) -> io::Result<()> {
        let addresses: BTreeSet<IpAddr> = addresses.iter().copied().collect();
        for set in FlowSet::ALL.into_iter().filter(|set| set.ends_with() == Some(part)) {
            let flows = self.tables.flows(set, &addresses)?;
            self.tables.remove_flows(set, &flows)?;
        }
        Ok(())
    }

    /// Adds flows to [`Effect::Forward`].
    ///
    /// # Errors
    /// `ENOENT` if the address of a flow does not have that effect, `ENFILE` if a set is full.
    pub fn add_flows(&mut self, flows: &[Flow]) -> io::Result<()> {
        if !flows.iter().all(|flow| self.tables.has(Part::Keep, flow.service.ip())) {
            return Err(io::Error::from_raw_os_error(libc::ENOENT));
        }
        let (udp, connections): (Vec<Flow>, Vec<Flow>) = flows.iter().partition(|flow| flow.is_udp());
        self.reassemble(udp.iter().map(|flow| flow.service.ip()));
        self.tables.add_flows(FlowSet::KeptTcp, &connections)?;
        self.tables.add_flows(FlowSet::KeptUdp, &udp)
    }

    /// Removes flows from [`Effect::Forward`]; missing ones are no error.
    pub fn remove_flows(&mut self, flows: &[Flow]) -> io::Result<()> {
        let (udp, connections): (Vec<Flow>, Vec<Flow>) = flows.iter().partition(|flow| flow.is_udp());
        self.tables.remove_flows(FlowSet::KeptTcp, &connections)?;
        self.tables.remove_flows(FlowSet::KeptUdp, &udp)
    }

    /// The UDP flows that are forwarded to their old holders.
    #[must_use]
    pub fn forwarded_udp_flows(&self) -> Vec<Flow> {
        self.tables.listed_flows(FlowSet::KeptUdp).collect()
    }

    /// Those of these addresses of which a datagram has left for the old holder within the last second.
    pub fn active_udp_flows(&mut self, addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
        if self.tables.listed_flows(FlowSet::KeptUdp).next().is_none() {
            return Ok(Vec::new());
        }
        let mut flows = self.tables.flows(FlowSet::SentUdp, &addresses.iter().copied().collect())?;
        flows.retain(|flow| self.tables.has_flow(FlowSet::KeptUdp, flow));
        Ok(flows)
    }

    /// Whether any connection to these addresses is forwarded to the old holder.
    #[must_use]
    pub fn forwards_connections(&self, addresses: &[IpAddr]) -> bool {
        let addresses: BTreeSet<&IpAddr> = addresses.iter().collect();
        self.tables.listed_flows(FlowSet::KeptTcp).any(|flow| addresses.contains(&flow.service.ip()))
    }

    /// Stops forwarding the flows for which this host has a connection of its own: their clients have reconnected here
    /// before the old holder listed them.
    pub fn remove_own_flows(&mut self, own: &[Flow]) -> io::Result<()> {
        let both: Vec<Flow> =
            own.iter().filter(|flow| self.tables.has_flow(FlowSet::KeptTcp, flow)).copied().collect();
        self.tables.add_flows(FlowSet::Reconnected, &both)?;
        self.tables.remove_flows(FlowSet::KeptTcp, &both)
    }

    /// Lists the flows whose clients have reconnected to this host within the last seconds. The old holder still has
    /// the previous connection, on which no client responds any more.
    pub fn reconnected_flows(&mut self, addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
        self.tables.flows(FlowSet::Reconnected, &addresses.iter().copied().collect())
    }

    /// Sets [`Effect::ForwardNewUdp`] for these addresses. `own`: the UDP flows that stay on this host. The addresses must have
    /// [`Effect::ForwardNew`] already, whose table takes these flows.
    pub fn forward_new_udp(&mut self, to: &[(IpAddr, Neighbour)], own: &[Flow]) -> io::Result<()> {
        self.reassemble(to.iter().map(|(address, _)| *address));
        self.tables.add_flows(FlowSet::OwnUdp, own)?;
        self.set(to.iter().map(|(address, neighbour)| (*address, Effect::ForwardNewUdp(*neighbour))))
    }

    /// Has the kernel reassemble fragments before the rules see them. Without that module, all other datagrams still pass.
    fn reassemble(&mut self, addresses: impl Iterator<Item = IpAddr>) {
        if let Err(error) = self.set(addresses.map(|address| (address, Effect::Reassemble))) {
            tracing::debug!(%error, "the fragments of UDP flows are not forwarded");
        }
    }

    /// Sets [`Effect::ShareUpstreams`] for these addresses. `links` has the other node on each link. Without a link, or
    /// without a transparent service, the rules are removed.
    pub fn share_upstreams(&mut self, addresses: &[IpAddr], links: &[Neighbour]) -> io::Result<()> {
        let effect = |address: IpAddr| {
            // Inherited rules serve the connections of an old process.
            let is_needed =
                transparent::IS_INSTALLED.load(Ordering::Relaxed) || self.tables.has(Part::Upstream, address);
            let links: Vec<Neighbour> =
                links.iter().filter(|link| link.address.is_ipv4() == address.is_ipv4()).copied().collect();
            (is_needed && !links.is_empty()).then_some(Effect::ShareUpstreams(links))
        };
        let wanted = addresses.iter().map(|address| (*address, effect(*address))).collect();
        self.tables.assign(Part::Upstream, &wanted)
    }

    /// The addresses whose responses are mirrored, each with the other node.
    #[must_use]
    pub fn mirrored(&self) -> &BTreeMap<IpAddr, Neighbour> {
        &self.mirrored
    }

    /// Sets [`Effect::Mirror`] for exactly these addresses.
    pub fn mirror(&mut self, wanted: BTreeMap<IpAddr, Neighbour>) -> io::Result<()> {
        let all = self.mirrored.keys().chain(wanted.keys());
        let effects = all.map(|address| (*address, wanted.get(address).copied().map(Effect::Mirror)));
        self.tables.assign(Part::Mirror, &effects.collect())?;
        self.mirrored = wanted;
        Ok(())
    }

    /// Keeps this tunnel open, or none. Call it at each [`crate::netfilter::tunnel::TunnelProbe::INTERVAL`]. Returns the
    /// members that it reaches.
    pub fn keep_tunnel(&mut self, wanted: Option<&Tunnel>) -> io::Result<BTreeSet<u16>> {
        // The tunnel's port opens only after its filter is there, and closes before that goes.
        if let Some(open) = self.tunnel.take_if(|open| wanted.is_none_or(|it| it.own != open.ends.own)) {
            tunnel::close()?;
            self.remove(Part::Members, &[open.ends.own.address])?;
        }
        let Some(wanted) = wanted else { return Ok(BTreeSet::new()) };
        if self.tunnel.as_ref().is_none_or(|open| open.ends != *wanted) {
            self.set([(wanted.own.address, Effect::FilterTunnel(wanted.clone()))])?;
            self.tunnel = Some(MoveTunnel::new(wanted.clone())?);
        }
        self.tunnel.as_mut().map_or(Ok(BTreeSet::new()), MoveTunnel::probe)
    }

    /// Sends the packets from each address through its holder, if that is in the tunnel, and otherwise directly. A switch
    /// port that tracks connections drops the responses to requests that it has not seen.
    pub fn respond_through(&mut self, holders: &BTreeMap<IpAddr, Option<Neighbour>>) -> io::Result<()> {
        self.tunnel.as_ref().map_or(Ok(()), |_| tunnel::route_responses(holders))
    }

    /// Sends the new connections of programs on this host to the holder, although the addresses are on the loopback.
    pub fn redirect_local_clients(&mut self, redirects: &[Redirect]) -> io::Result<()> {
        self.local_clients.add(redirects)
    }

    /// Undoes [`Steer::redirect_local_clients`].
    pub fn stop_redirecting(&mut self, addresses: &[IpAddr]) -> io::Result<()> {
        self.local_clients.remove(addresses)
    }

    /// Whether there are no chains of this process in the kernel.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tables.chains().next().is_none()
    }

    /// The chains that any of these addresses is in, as nft names them: `ip cygnet keep_1`.
    #[must_use]
    pub fn chains(&self, addresses: &[IpAddr]) -> Vec<String> {
        let used =
            self.tables.chains().filter(|chain| addresses.iter().any(|it| chain.addresses.contains(it)));
        let names = used.flat_map(|chain| chain.names().into_iter().map(move |name| (chain.family, name)));
        names.map(|(family, name)| format!("{} {TABLE} {name}", family.word())).collect()
    }

    /// Whether the kernel has exactly the tables that this process has created. Takes some microseconds, also while the
    /// kernel changes the rules of other programs.
    pub fn is_complete(&self) -> io::Result<bool> {
        self.tables.is_complete()
    }

    /// Undoes what another program has done to our tables, and returns whether there was anything. A change that
    /// fails calls this.
    ///
    /// # Errors
    /// Also if a table of our name now belongs to another program.
    pub fn restore(&mut self) -> io::Result<bool> {
        self.tables.restore()
    }

    /// Whether tables were restored since the last call.
    pub fn was_restored(&mut self) -> bool {
        self.tables.was_restored()
    }

    /// Deletes our tunnel, our routing rules and our tables, including those of another process. Having nothing to
    /// remove is no error.
    pub fn clear(&mut self) -> io::Result<()> {
        self.tunnel = None;
        self.mirrored.clear();
        self.local_clients = LocalClients::default();
        let redirects = LocalClients::clear();
        tunnel::close().and(self.tables.clear()).and(redirects)
    }
}

/// Deletes all that any process has added for moves. For the guard, which needs no other method.
pub(crate) fn clear() -> io::Result<()> {
    Steer::over(Tables::connect()?).clear()
}
