//! Puts the layouts of the spread and routed addresses ([`crate::spread`]) into the kernel, on a thread that may block.
//!
//! The rules come before an address and go after it: a local address without them would reply to ARP, and
//! reset the connections of other nodes.

mod heartbeats;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::events::Severity;
use cygnet_base::time::milliseconds;
use cygnet_netlink::netfilter::spread::{Applied, BUCKETS, ROUTED_LINK, Spreader, ensure_routed_link};
use cygnet_netlink::netfilter::tunnel::{Member, SPREAD, Tunnel, TunnelProbe};
use cygnet_netlink::network::kernel::{Kernel, LOOPBACK, Snapshot};
use cygnet_netlink::process::privilege::Privilege;
use cygnet_netlink::sockets::flows::Flow;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

pub(super) use heartbeats::Heartbeats;
use rules::Tables;
pub(super) use rules::locate;

use super::run::Driver;
use crate::spread::{Layout, PacketCounts, SUCCESSOR_HEAR_TIMEOUT, SpreadRole, SpreadView};
use crate::vip::core::{Input, Listed};

/// How long the rules of a process that has handed over wait for those of its successor.
const SUCCESSOR_TIMEOUT: Duration = SUCCESSOR_HEAR_TIMEOUT.saturating_mul(2);
const SUCCESSOR_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The driver's state for all spread and routed addresses.
#[derive(Default)]
pub(super) struct Spreading {
    /// `None` before the first layout, and while a task has it.
    worker: Option<Worker>,
    task: Option<JoinHandle<Finished>>,
    figures: Figures,
    /// The addresses that the guard has for us, by interface.
    guarded: BTreeSet<(u32, IpAddr)>,
}

/// The worker after a change, with the result.
pub(super) type Finished = (Worker, Result<Applied, String>);

/// The kernel's figures for the views, by the name of the virtual router.
#[derive(Clone, Default)]
struct Figures {
    buckets: BTreeMap<String, BTreeMap<u64, usize>>,
    packets: BTreeMap<String, PacketCounts>,
    /// Since when an offered route has brought no packet.
    unused_since: BTreeMap<String, Instant>,
    is_protected: bool,
}

impl Spreading {
    /// Waits for the end of the running change; for ever if there is none.
    pub(super) async fn next(&mut self) -> Result<Finished, JoinError> {
        match &mut self.task {
            None => pending().await,
            Some(task) => task.await,
        }
    }

    /// Adds the kernel's figures to a view.
    pub(super) fn complete(&self, vip: &str, mut view: SpreadView) -> SpreadView {
        let buckets = self.figures.buckets.get(vip).filter(|buckets| !buckets.is_empty());
        for node in view.nodes.iter_mut().filter(|node| node.role == SpreadRole::Serving) {
            // Without owners the holder keeps all packets.
            node.buckets = buckets.map_or(BUCKETS, |buckets| buckets.get(&node.id).copied().unwrap_or(0));
            node.share = (node.buckets * 100 + BUCKETS / 2) / BUCKETS;
        }
        let packets = self.figures.packets.get(vip).copied().unwrap_or_default();
        let route_unused_ms = self.figures.unused_since.get(vip).map(|since| milliseconds(since.elapsed()));
        SpreadView { packets, route_unused_ms, protected: self.figures.is_protected, ..view }
    }

    /// Keeps the rules until the next process of this node has its own. The addresses stay for that process. `done` is
    /// dropped when the rules are gone.
    pub(super) async fn cede(&mut self, done: impl Send + 'static) {
        let worker = match self.task.take() {
            Some(task) => task.await.ok().map(|(worker, _)| worker),
            None => self.worker.take(),
        };
        let Some(spreader) =
            worker.filter(|worker| !worker.added.is_empty()).and_then(|worker| worker.spreader)
        else {
            return;
        };
        let wait = move || {
            let began = Instant::now();
            while !spreader.has_successor().unwrap_or(false) && began.elapsed() < SUCCESSOR_TIMEOUT {
                std::thread::sleep(SUCCESSOR_POLL_INTERVAL);
            }
            drop((spreader, done));
        };
        if let Err(error) = std::thread::Builder::new().name("vip-spread".to_owned()).spawn(wait) {
            tracing::warn!(%error, "the rules of spread addresses are gone before the new process has its own");
        }
    }
}

impl Driver {
    /// Starts a change of the layouts. Returns the result at once if it cannot be started.
    pub(super) fn spread(&mut self, layouts: Vec<Layout>) -> Option<Input> {
        let Some((_, snapshot)) = self.snapshot.clone() else {
            return Some(Input::SpreadApplied(Err("the interfaces are not known yet".to_owned())));
        };
        self.guard_spread_addresses();
        if layouts.is_empty() {
            self.heartbeats.close();
        }
        let mut worker = self.spreading.worker.take().unwrap_or_default();
        let kernel =
            BlockingKernel { kernel: self.kernel.clone(), thread: self.kernel_thread.clone(), snapshot };
        self.spreading.task = Some(spawn_blocking(move || {
            let result = worker.apply(&layouts, &kernel).map_err(|error| Privilege::NetAdmin.explain(&error));
            (worker, result)
        }));
        None
    }

    /// Handles the end of a change.
    pub(super) fn on_spread(&mut self, finished: Result<Finished, JoinError>) {
        self.spreading.task = None;
        let (worker, result) = finished.unwrap_or_else(|error| (Worker::default(), Err(error.to_string())));
        let before = std::mem::replace(&mut self.spreading.figures, worker.figures.clone());
        for (vip, packets) in &worker.figures.packets {
            if packets.received > before.packets.get(vip).map_or(0, |before| before.received) {
                self.input(Input::SpreadPackets(vip.clone()));
            }
        }
        self.input(Input::Unreachable(worker.unreachable.clone()));
        self.spreading.worker = Some(worker);
        if matches!(result, Ok(Applied::Restored)) {
            let what = "another program had deleted the rules of spread addresses, and they were restored";
            let why =
                "reloading a firewall does that before Linux 5.13; connections may have been reset meanwhile";
            self.events.record(Severity::Warning, "vip", what, why);
        }
        self.input(Input::SpreadApplied(result.map(drop)));
    }

    /// Registers the addresses with the guard before they may be added, and releases those that are gone. It may have
    /// addresses that are not there.
    pub(super) fn guard_spread_addresses(&mut self) {
        let routed_link = self.snapshot.as_ref().and_then(|(_, snapshot)| snapshot.link(ROUTED_LINK));
        let interfaces = [Some(LOOPBACK), routed_link.map(|link| link.index)];
        let on_each = |address| interfaces.into_iter().flatten().map(move |interface| (interface, address));
        let mut wanted: BTreeSet<(u32, IpAddr)> = self.station.spread_addresses().flat_map(on_each).collect();
        wanted.extend(self.spreading.worker.iter().flat_map(|worker| &worker.added));
        if self.spreading.task.is_some() {
            wanted.extend(&self.spreading.guarded);
        }
        if wanted != self.spreading.guarded {
            self.guardian.set_spread(&wanted);
            self.spreading.guarded = wanted;
        }
    }

    /// At a stop: removes the addresses of the previous process, which this one adopts only with its first rules.
    pub(super) async fn remove_unadopted(&mut self, addresses: &[IpAddr]) {
        let has_had_rules = self.spreading.worker.as_ref().is_some_and(|worker| worker.spreader.is_some());
        let Some((_, snapshot)) = self.snapshot.clone().filter(|_| !has_had_rules) else { return };
        let links = [Some(LOOPBACK), snapshot.link(ROUTED_LINK).map(|link| link.index)];
        for entry in &snapshot.addresses {
            let (kernel, interface, address) = (self.kernel.clone(), entry.interface, entry.address);
            if addresses.contains(&address) && links.contains(&Some(interface)) {
                let removal = async move { kernel.remove_address(interface, address).await };
                if let Ok(Err(error)) = self.kernel_thread.spawn(removal).await {
                    tracing::warn!(%error, %address, "cannot remove a spread address of the previous process");
                }
            }
        }
    }

    /// Closes the flows in `close`, and lists the connections of a spread address.
    pub(super) fn list_spread(&self, vip: String, addresses: Vec<IpAddr>, close: Vec<Flow>) {
        let sender = self.steering.lists.clone();
        let connections = self.steering.connections.clone();
        spawn_blocking(move || {
            let closed = (!close.is_empty()).then(|| connections.close(&close));
            let listed = Listed { closed, list: connections.list(&addresses) };
            // The driver may have ended.
            let _ = sender.blocking_send(Input::SpreadListed { vip, listed });
        });
    }
}

/// The kernel's addresses, for a thread that may block.
struct BlockingKernel {
    kernel: Kernel,
    thread: Handle,
    /// May lack our latest changes.
    snapshot: Arc<Snapshot>,
}

impl BlockingKernel {
    fn has(&self, (interface, address): (u32, IpAddr)) -> bool {
        self.snapshot.addresses.iter().any(|entry| (entry.interface, entry.address) == (interface, address))
    }
}

/// Owns the rules, and remembers the addresses that it has added.
#[derive(Default)]
pub(super) struct Worker {
    spreader: Option<Spreader>,
    tables: Tables,
    added: BTreeSet<(u32, IpAddr)>,
    figures: Figures,
    /// The probe of the tunnel, with the time of its last round.
    probe: Option<(TunnelProbe, Instant)>,
    /// The nodes that do not reply to it.
    unreachable: BTreeSet<u64>,
}

impl Worker {
    fn apply(&mut self, layouts: &[Layout], kernel: &BlockingKernel) -> io::Result<Applied> {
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
                kernel.thread.block_on(kernel.kernel.add_address(interface, address))?;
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
            kernel.thread.block_on(kernel.kernel.remove_address(interface, address))?;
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
            (self.probe, self.unreachable) = (None, BTreeSet::new());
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
