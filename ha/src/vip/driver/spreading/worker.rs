//! Carries out one change of the layouts, on a thread that may block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use cygnet_netlink::netfilter::spread::{Applied, ROUTED_LINK, Spreader, ensure_routed_link};
use cygnet_netlink::netfilter::tunnel::{Member, SPREAD, Tunnel, TunnelProbe};
use cygnet_netlink::network::kernel::{LOOPBACK, Snapshot};

use super::rules::{self, Tables};
use crate::spread::{Layout, PacketCounts};
use crate::vip::driver::kernel::KernelClient;

/// The kernel's figures for the views, by the name of the virtual router.
#[derive(Clone, Default)]
pub(super) struct Figures {
    pub(super) buckets: BTreeMap<String, BTreeMap<u64, usize>>,
    pub(super) packets: BTreeMap<String, PacketCounts>,
    /// Since when an offered route has brought no packet.
    pub(super) unused_since: BTreeMap<String, Instant>,
    pub(super) is_protected: bool,
}

/// The kernel's addresses, for a thread that may block.
pub(super) struct BlockingKernel {
    pub(super) client: KernelClient,
    /// May lack our latest changes.
    pub(super) snapshot: Arc<Snapshot>,
}

impl BlockingKernel {
    fn has(&self, (interface, address): (u32, IpAddr)) -> bool {
        self.snapshot.addresses.iter().any(|entry| (entry.interface, entry.address) == (interface, address))
    }
}

/// Owns the rules, and remembers the addresses that it has added.
#[derive(Default)]
pub(in crate::vip::driver) struct Worker {
    pub(super) spreader: Option<Spreader>,
    tables: Tables,
    pub(super) added: BTreeSet<(u32, IpAddr)>,
    pub(super) figures: Figures,
    /// The probe of the tunnel, with the time of its last round.
    probe: Option<(TunnelProbe, Instant)>,
    /// The nodes that do not reply to it.
    pub(super) unreachable: BTreeSet<u64>,
}

impl Worker {
    pub(super) fn apply(&mut self, layouts: &[Layout], kernel: &BlockingKernel) -> io::Result<Applied> {
        let routed_link = match kernel.snapshot.link(ROUTED_LINK).filter(|link| link.enabled) {
            Some(link) => Some(link.index),
            None if layouts.iter().any(|layout| layout.settings.routed) => Some(ensure_routed_link()?),
            None => None,
        };
        // An address is never on both links, not even for a moment: FRR would keep the route of the loopback.
        let of_layout = |layout: &Layout| {
            let interface = routed_link.filter(|_| layout.offers_route).unwrap_or(LOOPBACK);
            Vec::from_iter(layout.settings.all_addresses().map(|address| (address, interface)))
        };
        let wanted: BTreeMap<IpAddr, u32> = layouts.iter().flat_map(of_layout).collect();
        self.remove_addresses(kernel, |(_, address)| !wanted.contains_key(&address))?;
        let applied = self.apply_rules(layouts, &kernel.snapshot);
        for (&address, &interface) in &wanted {
            // The previous process may have left the address on the other link.
            let others = [Some(LOOPBACK), routed_link].into_iter().flatten().filter(|it| *it != interface);
            self.added.extend(others.map(|other| (other, address)).filter(|entry| kernel.has(*entry)));
            let moves = self.remove_addresses(kernel, |(on, it)| it == address && on != interface)?;
            // A holder without rules can still serve a routed address alone.
            let may_add = applied.is_ok() || interface != LOOPBACK || moves;
            if may_add && (self.added.insert((interface, address)) || !kernel.has((interface, address))) {
                kernel.client.add_address(interface, address)?;
            }
        }
        applied
    }

    /// Returns whether there were any.
    fn remove_addresses(
        &mut self,
        kernel: &BlockingKernel,
        is_unwanted: impl Fn((u32, IpAddr)) -> bool,
    ) -> io::Result<bool> {
        let unwanted = Vec::from_iter(self.added.iter().copied().filter(|it| is_unwanted(*it)));
        for &(interface, address) in &unwanted {
            kernel.client.remove_address(interface, address)?;
            self.added.remove(&(interface, address));
        }
        Ok(!unwanted.is_empty())
    }

    fn apply_rules(&mut self, layouts: &[Layout], snapshot: &Snapshot) -> io::Result<Applied> {
        let spreader = match &mut self.spreader {
            Some(spreader) => spreader,
            None if layouts.is_empty() => return Ok(Applied::Unchanged),
            empty => empty.insert(Spreader::open()?),
        };
        let (spreads, buckets) = self.tables.describe(layouts, snapshot);
        let tunnel = rules::tunnel(layouts);
        spreader.set_tunnel(tunnel.clone());
        let applied = spreader.apply(&spreads)?;
        // Counters that cannot be read do not affect the traffic.
        let counters = spreader.counters().unwrap_or_default();
        let packets = |layout: &Layout| {
            let own = layout.settings.all_addresses().filter_map(|address| counters.get(&address));
            let sum = own.fold(PacketCounts::default(), |sum, one| PacketCounts {
                received: sum.received + one.received,
                forwarded: sum.forwarded + one.forwarded,
                walked: sum.walked + one.walked,
                unknown: sum.unknown + one.unknown,
            });
            (layout.settings.name.clone(), sum)
        };
        let packets: BTreeMap<String, PacketCounts> = layouts.iter().map(packets).collect();
        let unused_since = |layout: &Layout| {
            let (name, before) = (&layout.settings.name, &self.figures);
            let received = |packets: &BTreeMap<String, PacketCounts>| packets.get(name).map(|it| it.received);
            let since =
                before.unused_since.get(name).filter(|_| received(&before.packets) == received(&packets));
            (name.clone(), since.copied().unwrap_or_else(Instant::now))
        };
        let unused_since = layouts.iter().filter(|layout| layout.offers_route).map(unused_since).collect();
        self.figures = Figures { buckets, packets, unused_since, is_protected: spreader.is_protected() };
        self.probe_tunnel(tunnel.as_ref(), layouts)?;
        Ok(applied)
    }

    fn probe_tunnel(&mut self, tunnel: Option<&Tunnel>, layouts: &[Layout]) -> io::Result<()> {
        let Some(tunnel) = tunnel else {
            self.probe = None;
            self.unreachable.clear();
            return Ok(());
        };
        let (probe, last) = self.probe.get_or_insert_with(|| (TunnelProbe::default(), Instant::now()));
        if last.elapsed() >= TunnelProbe::INTERVAL {
            *last = Instant::now();
            let missed = probe.round(SPREAD, tunnel)?;
            let is_unreachable = |node: &u64| {
                missed.get(&Member::number_of(*node)).is_some_and(|count| *count >= TunnelProbe::MISSES_MAX)
            };
            self.unreachable = layouts
                .iter()
                .flat_map(|layout| layout.peers.keys().copied())
                .filter(is_unreachable)
                .collect();
        }
        Ok(())
    }
}
