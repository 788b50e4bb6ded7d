//! Carries out one change of the rules of a move.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use cygnet_netlink::netfilter::steer::{FLOWS_MAX, Neighbour, NewFlows, Steer};
use cygnet_netlink::network::kernel::LOOPBACK;
use cygnet_netlink::sockets::flows::{self, Flow};

use crate::vip::core::{MoveRules, NewConnections, OwnFlows, RuleChange, RulesUpdate};
use crate::vip::driver::context::Context;
use crate::vip::driver::kernel::KernelClient;
use crate::vip::driver::paths::Path;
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
            routes: KeptRoutes::default(),
            kernel: context.kernel.clone(),
        }
    }

    pub(super) fn make(&self, steer: &mut Steer, change: RuleChange) -> RuleResult {
        match change {
            RuleChange::Update(rules) => {
                let added = self.add_rules(steer, &rules).map(|()| Vec::new());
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
                RuleResult::of(self.change_flows(steer, &add, &remove, own))
            }
            RuleChange::Reconnected => RuleResult::of(self.reconnected(steer)),
            RuleChange::Resets { withhold: false } => {
                RuleResult::of(self.each(|address| steer.allow_resets(address)))
            }
            RuleChange::Resets { withhold: true } => {
                let added = self.each(|address| steer.suppress_resets(address));
                if added.is_err() {
                    // Rolls back for all addresses. A missing rule is no error.
                    let _ = self.each(|address| steer.allow_resets(address));
                }
                RuleResult::of(added)
            }
        }
    }

    /// Removes every rule of the addresses, and takes them off the loopback.
    pub(super) fn forget(&self, steer: &mut Steer) -> RuleResult {
        let all = MoveRules { loopback: true, new_connections: NewConnections::Forwarded, forward: true };
        let mut released = Vec::new();
        let removed = self.remove_rules(steer, all, MoveRules::default(), &mut released);
        RuleResult {
            released,
            ..RuleResult::of(removed.and(self.each(|address| steer.allow_resets(address))))
        }
    }

    /// Applies one change to each address.
    fn each(&self, change: impl FnMut(IpAddr) -> io::Result<()>) -> io::Result<Vec<Flow>> {
        self.addresses.iter().copied().try_for_each(change).map(|()| Vec::new())
    }

    /// Adds the new rules.
    fn add_rules(&self, steer: &mut Steer, rules: &RulesUpdate) -> Result<(), String> {
        let RulesUpdate { before, wanted, .. } = *rules;
        // Keeps the forwarding rule, whose flows would otherwise be lost.
        let there = MoveRules { forward: before.forward, ..MoveRules::default() };
        let there = if rules.is_unsure { there } else { before };
        let text = |error: io::Error| error.to_string();
        let mut paths = self.paths.iter().map(|(address, path)| (*address, path));
        if wanted != MoveRules::default() {
            for (address, _) in paths.clone() {
                let links = self.peer_links.iter().filter(|hop| hop.address.is_ipv4() == address.is_ipv4());
                steer.share_upstreams(address, links.copied().collect()).map_err(text)?;
            }
        }
        let starts_forwarding = wanted.forward && !there.forward;
        // The loopback of an earlier move lacks the addresses that were configured since.
        if wanted.loopback && (!there.loopback || starts_forwarding) {
            for (address, path) in paths.clone() {
                let own = path.own.ok_or("this node has no address on the link")?;
                steer.suppress_arp(address, own).map_err(text)?;
            }
            let add = |address| self.kernel.add_address(LOOPBACK, address).map(drop);
            self.paths.keys().copied().try_for_each(add).map_err(text)?;
            self.routes.add();
        }
        if wanted.loopback {
            for (address, path) in paths.clone() {
                // The target of a move responds through the holder too, until it has the address.
                steer
                    .respond_through(address, path.new_holder.or(path.old_holder).ok().as_ref())
                    .map_err(text)?;
            }
        }
        if starts_forwarding {
            return paths
                .try_for_each(|(address, path)| steer.forward(address, &path.old_holder?).map_err(text));
        }
        if wanted.forward && rules.is_unsure {
            for (address, path) in paths.clone() {
                steer.continue_forwarding(address, &path.old_holder?).map_err(text)?;
            }
        }
        if wanted.new_connections == there.new_connections || wanted.new_connections == NewConnections::Served
        {
            return Ok(());
        }
        paths.try_for_each(|(address, path)| {
            let to = path.new_holder?;
            let changed = match wanted.new_connections {
                NewConnections::Forwarded => steer.forward_new(address, &to, NewFlows::New),
                NewConnections::ForwardedWithoutSynAck
                    if there.new_connections == NewConnections::Forwarded =>
                {
                    steer.suppress_syn_acks(address)
                }
                NewConnections::ForwardedWithoutSynAck => steer
                    .forward_new(address, &to, NewFlows::New)
                    .and_then(|()| steer.suppress_syn_acks(address)),
                NewConnections::KnownForwarded => steer
                    .allow_syn_acks(address)
                    .and_then(|()| steer.forward_new(address, &to, NewFlows::Known)),
                NewConnections::Served => Ok(()),
            };
            changed.map_err(text)
        })
    }

    /// Removes the rules that are no longer wanted. Tries each, and returns the first failure.
    fn remove_rules(
        &self,
        steer: &mut Steer,
        before: MoveRules,
        wanted: MoveRules,
        released: &mut Vec<IpAddr>,
    ) -> io::Result<()> {
        let mut removed = Ok(Vec::new());
        if !wanted.forward && before.forward {
            removed = self.each(|address| steer.stop_forwarding(address));
        }
        if wanted.new_connections == NewConnections::Served
            && before.new_connections != NewConnections::Served
        {
            removed = removed.and(self.each(|address| {
                steer.allow_syn_acks(address)?;
                steer.stop_forwarding_new(address)
            }));
        }
        if wanted == MoveRules::default() {
            removed = removed.and(self.each(|address| steer.share_upstreams(address, Vec::new())));
        }
        if !wanted.loopback && before.loopback {
            removed = removed.and(self.each(|address| steer.respond_through(address, None)));
            let gone = self.each(|address| {
                if !self.spread.contains(&address) {
                    self.kernel.remove_address(LOOPBACK, address)?;
                }
                released.push(address);
                Ok(())
            });
            removed = removed.and(gone.and_then(|_| self.each(|address| steer.allow_arp(address))));
        }
        removed.map(drop)
    }

    fn change_flows(
        &self,
        steer: &mut Steer,
        add: &[Flow],
        remove: &[Flow],
        own: OwnFlows,
    ) -> io::Result<Vec<Flow>> {
        // A client that has reconnected is ours now.
        let own = match own {
            OwnFlows::Unchecked => Vec::new(),
            OwnFlows::Excluded => all_of(&self.addresses)?,
            OwnFlows::ExcludedIfListed => all_of(&self.addresses).unwrap_or_else(|error| {
                tracing::debug!(%error, "the other node's connections may have some of ours");
                Vec::new()
            }),
        };
        self.each(|address| {
            let of = |flows: &[Flow]| -> Vec<Flow> {
                flows.iter().filter(|flow| flow.service.ip() == address).copied().collect()
            };
            steer.add_flows(address, &of(add))?;
            steer.remove_flows(address, &of(remove))?;
            steer.remove_own_flows(address, &of(&own))
        })
    }

    fn reconnected(&self, steer: &mut Steer) -> io::Result<Vec<Flow>> {
        let all = self.addresses.iter().map(|address| steer.reopened_flows(*address));
        Ok(all.collect::<io::Result<Vec<_>>>()?.concat())
    }
}

fn all_of(addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
    match flows::of(addresses, FLOWS_MAX)? {
        (list, 0) => Ok(list),
        (_, beyond) => Err(io::Error::other(format!("{beyond} more than {FLOWS_MAX}"))),
    }
}
