//! Carries out one change of the rules of a move.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use cygnet_netlink::netfilter::steer::{Effect, FLOWS_MAX, Neighbour, NewFlows, Part, Steer};
use cygnet_netlink::network::kernel::LOOPBACK;
use cygnet_netlink::network::local_clients::Redirect;
use cygnet_netlink::sockets::flows::{self, Flow};

use crate::vip::core::{MoveRules, NewConnections, OwnFlows, RuleChange, RulesUpdate};
use crate::vip::driver::context::Context;
use crate::vip::driver::kernel::KernelClient;
use crate::vip::driver::paths::{NextHop, Path};
use crate::vip::driver::routing::KeptRoutes;

/// The result of a change.
pub(in crate::vip::driver) struct RuleResult {
    pub(super) added: Result<Vec<Flow>, String>,
    pub(super) removed: Result<(), String>,
    /// The addresses that were removed from the loopback.
    pub(super) released: Vec<IpAddr>,
    /// The result of [`Job::Tunnel`]: the members that reply.
    pub(super) tunnel: Option<io::Result<BTreeSet<u16>>>,
}

impl RuleResult {
    pub(super) fn of(added: io::Result<Vec<Flow>>) -> Self {
        Self {
            added: added.map_err(|error| error.to_string()),
            removed: Ok(()),
            released: Vec::new(),
            tunnel: None,
        }
    }

    pub(super) fn without_flows(added: io::Result<()>) -> Self {
        Self::of(added.map(|()| Vec::new()))
    }
}

/// Changes the rules, on a thread that may block.
pub(super) struct RuleWorker {
    pub(super) addresses: Vec<IpAddr>,
    /// The addresses that stay on the loopback after a move, because `spread` was switched on meanwhile.
    spread: BTreeSet<IpAddr>,
    /// The path of each address; only for [`RuleChange::Update`].
    pub(super) paths: BTreeMap<IpAddr, Path>,
    /// The other node on each link; only for [`RuleChange::Update`].
    pub(super) peer_links: Vec<Neighbour>,
    /// The ways for programs on this node; only for [`RuleChange::Update`].
    pub(super) redirects: Vec<Redirect>,
    /// The routes that the addresses need on the loopback.
    pub(super) routes: KeptRoutes,
    kernel: KernelClient,
}

impl RuleWorker {
    pub(super) fn new(addresses: Vec<IpAddr>, context: &Context) -> Self {
        Self {
            addresses,
            spread: context.core.spread_addresses().collect(),
            paths: BTreeMap::new(),
            peer_links: Vec::new(),
            redirects: Vec::new(),
            routes: KeptRoutes::default(),
            kernel: context.kernel.clone(),
        }
    }

    pub(super) fn make(&self, steer: &mut Steer, change: RuleChange) -> RuleResult {
        match change {
            RuleChange::Update(rules) => {
                let added =
                    self.add_rules(steer, &rules).map(|()| Vec::new()).map_err(|error| error.to_string());
                let mut released = Vec::new();
                let removed = self.remove_rules(steer, rules.before, rules.wanted, &mut released);
                RuleResult {
                    added,
                    removed: removed.map_err(|error| error.to_string()),
                    released,
                    tunnel: None,
                }
            }
            RuleChange::Flows { add, remove, own } => {
                RuleResult::without_flows(self.change_flows(steer, &add, &remove, own))
            }
            RuleChange::Activity => RuleResult::of(self.list_activity(steer)),
            RuleChange::ReleaseUdp => {
                let mut flows = steer.forwarded_udp_flows();
                flows.retain(|flow| self.addresses.contains(&flow.service.ip()));
                RuleResult::without_flows(steer.remove_flows(&flows))
            }
            RuleChange::Resets { withhold: false } => {
                RuleResult::without_flows(steer.remove(Part::Reset, &self.addresses))
            }
            RuleChange::Resets { withhold: true } => {
                let effects = self.addresses.iter().map(|address| (*address, Effect::SuppressResets));
                RuleResult::without_flows(steer.set(effects))
            }
        }
    }

    fn list_activity(&self, steer: &mut Steer) -> io::Result<Vec<Flow>> {
        Ok([steer.reconnected_flows(&self.addresses)?, steer.active_udp_flows(&self.addresses)?].concat())
    }

    /// Removes every rule of the addresses, and takes them off the loopback.
    pub(super) fn forget(&self, steer: &mut Steer) -> RuleResult {
        let mut released = Vec::new();
        let removed = self.remove_rules(steer, MoveRules::ALL, MoveRules::default(), &mut released);
        RuleResult {
            released,
            ..RuleResult::without_flows(removed.and(steer.remove(Part::Reset, &self.addresses)))
        }
    }

    /// The addresses that have a path, each with one of its two neighbours.
    fn hops(&self, neighbour: impl Fn(&Path) -> NextHop) -> io::Result<Vec<(IpAddr, Neighbour)>> {
        let hops = self.paths.iter().map(|(address, path)| Ok((*address, neighbour(path)?)));
        hops.collect::<Result<_, &str>>().map_err(io::Error::other)
    }

    /// Adds the new rules.
    fn add_rules(&self, steer: &mut Steer, rules: &RulesUpdate) -> io::Result<()> {
        let RulesUpdate { before, wanted, .. } = *rules;
        // Keeps the forwarding rule, whose flows would otherwise be lost.
        let there = MoveRules { forward: before.forward, ..MoveRules::default() };
        let there = if rules.is_unsure { there } else { before };
        let addresses: Vec<IpAddr> = self.paths.keys().copied().collect();
        if wanted != MoveRules::default() {
            steer.share_upstreams(&addresses, &self.peer_links)?;
        }
        let starts_forwarding = wanted.forward && !there.forward;
        // The loopback of an earlier move lacks the addresses that were configured since.
        if wanted.loopback && (!there.loopback || starts_forwarding) {
            self.add_to_loopback(steer)?;
        }
        if wanted.loopback {
            // The target of a move responds through the holder too, until it has the address.
            let holders =
                self.paths.iter().map(|(address, path)| (*address, path.new_holder.or(path.old_holder).ok()));
            steer.respond_through(&holders.collect())?;
        }
        if wanted.redirect_local_clients
            && !there.redirect_local_clients
            && let Err(error) = steer.redirect_local_clients(&self.redirects)
        {
            // The connections of all other clients matter more.
            tracing::warn!(%error, "programs on this node reach it instead of the new holder, until the move has ended");
        }
        if starts_forwarding {
            steer.forget_flows(Part::Keep, &addresses)?;
        }
        if starts_forwarding || (wanted.forward && rules.is_unsure) {
            let hops = self.hops(|path| path.old_holder)?;
            steer.set(hops.into_iter().map(|(address, to)| (address, Effect::Forward(to))))?;
        }
        if starts_forwarding {
            return Ok(());
        }
        if wanted.new_connections != there.new_connections {
            self.forward_new_connections(steer, wanted.new_connections)?;
        }
        if wanted.forward_new_udp && !there.forward_new_udp {
            let own: Vec<Flow> = rules.staying.iter().copied().filter(Flow::is_udp).collect();
            steer.forward_new_udp(&self.hops(|path| path.new_holder)?, &own)?;
        }
        Ok(())
    }

    fn add_to_loopback(&self, steer: &mut Steer) -> io::Result<()> {
        let effects =
            self.paths.iter().map(|(address, path)| Some((*address, Effect::SuppressArp { own: path.own? })));
        let effects: Option<Vec<_>> = effects.collect();
        steer.set(effects.ok_or_else(|| io::Error::other("this node has no address on the link"))?)?;
        self.paths.keys().try_for_each(|address| self.kernel.add_address(LOOPBACK, *address).map(drop))?;
        self.routes.add();
        Ok(())
    }

    fn forward_new_connections(&self, steer: &mut Steer, wanted: NewConnections) -> io::Result<()> {
        let which = match wanted {
            NewConnections::Served => return Ok(()),
            NewConnections::Forwarded | NewConnections::ForwardedWithoutSynAck => NewFlows::New,
            NewConnections::KnownForwarded => {
                steer.remove(Part::SynAck, &self.addresses)?;
                NewFlows::Known
            }
        };
        let hops = self.hops(|path| path.new_holder)?;
        steer.set(hops.into_iter().map(|(address, to)| (address, Effect::ForwardNew(to, which))))?;
        if wanted == NewConnections::ForwardedWithoutSynAck {
            steer.set(self.paths.keys().map(|address| (*address, Effect::SuppressSynAcks)))?;
        }
        Ok(())
    }

    /// Removes the rules that are no longer wanted. Tries each, and returns the first failure.
    fn remove_rules(
        &self,
        steer: &mut Steer,
        before: MoveRules,
        wanted: MoveRules,
        released: &mut Vec<IpAddr>,
    ) -> io::Result<()> {
        let addresses = &self.addresses;
        let mut removed = Ok(());
        if !wanted.forward && before.forward {
            removed = steer.remove(Part::Keep, addresses);
        }
        if !wanted.forward_new_udp && before.forward_new_udp {
            removed = removed.and(steer.remove(Part::HandUdp, addresses));
        }
        if wanted.new_connections == NewConnections::Served
            && before.new_connections != NewConnections::Served
        {
            let allowed = steer.remove(Part::SynAck, addresses);
            removed = removed.and(allowed.and_then(|()| steer.remove(Part::Hand, addresses)));
        }
        if wanted == MoveRules::default() {
            removed = removed.and(steer.remove(Part::Upstream, addresses));
        }
        if !wanted.loopback && before.loopback {
            removed = removed
                .and(steer.respond_through(&addresses.iter().map(|address| (*address, None)).collect()));
            let gone = addresses.iter().try_for_each(|address| {
                if !self.spread.contains(address) {
                    self.kernel.remove_address(LOOPBACK, *address)?;
                }
                released.push(*address);
                Ok(())
            });
            removed = removed.and(gone.and_then(|()| steer.remove(Part::Arp, addresses)));
        }
        // After the loopback, where this node would reset the redirected connections.
        if !wanted.redirect_local_clients && before.redirect_local_clients {
            removed = removed.and(steer.stop_redirecting(addresses));
        }
        removed
    }

    fn change_flows(
        &self,
        steer: &mut Steer,
        add: &[Flow],
        remove: &[Flow],
        own: OwnFlows,
    ) -> io::Result<()> {
        steer.add_flows(add)?;
        steer.remove_flows(remove)?;
        if own == OwnFlows::Unchecked || !steer.forwards_connections(&self.addresses) {
            return Ok(());
        }
        // A client that has reconnected is ours now.
        match all_of(&self.addresses) {
            Ok(own) => steer.remove_own_flows(&own),
            Err(error) if own == OwnFlows::ExcludedIfListed => {
                tracing::debug!(%error, "the other node's connections may have some of ours");
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

fn all_of(addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
    match flows::of(addresses, FLOWS_MAX)? {
        (list, 0) => Ok(list),
        (_, beyond) => Err(io::Error::other(format!("{beyond} more than {FLOWS_MAX}"))),
    }
}
