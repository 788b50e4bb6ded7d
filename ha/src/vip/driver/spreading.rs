//! Puts the layouts of the spread and routed addresses ([`crate::spread`]) into the kernel, on a thread that may block.
//!
//! The rules come before an address and go after it: a local address without them would reply to ARP, and
//! reset the connections of other nodes.

mod heartbeats;
mod rules;
mod worker;

use std::collections::BTreeSet;
use std::future::pending;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use cygnet_base::events::Severity;
use cygnet_base::time::milliseconds;
use cygnet_netlink::netfilter::spread::{Applied, BUCKETS, ROUTED_LINK};
use cygnet_netlink::network::kernel::{Kernel, LOOPBACK};
use cygnet_netlink::process::privilege::Privilege;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};

pub(super) use heartbeats::Heartbeats;
use worker::{BlockingKernel, Figures, Worker};

use super::context::Context;
use crate::spread::{Layout, SUCCESSOR_HEAR_TIMEOUT, SpreadRole, SpreadView};
use crate::vip::core::Input;

/// How long the rules of a process that was replaced wait for those of its successor.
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

    /// Starts a change of the layouts. Returns the result at once if it cannot be started.
    pub(super) fn apply(
        &mut self,
        layouts: Vec<Layout>,
        heartbeats: &mut Heartbeats,
        context: &mut Context,
    ) -> Option<Input> {
        let Some(snapshot) = context.monitor.snapshot().cloned() else {
            return Some(Input::SpreadApplied(Err("the interfaces are not known yet".to_owned())));
        };
        self.update_guard(context);
        if layouts.is_empty() {
            heartbeats.close();
        }
        let mut worker = self.worker.take().unwrap_or_default();
        let kernel = BlockingKernel { client: context.kernel.clone(), snapshot };
        self.task = Some(spawn_blocking(move || {
            let result = worker.apply(&layouts, &kernel).map_err(|error| Privilege::NetAdmin.explain(&error));
            (worker, result)
        }));
        None
    }

    /// Handles the end of a change. Returns the inputs for the core.
    pub(super) fn on_finished(
        &mut self,
        finished: Result<Finished, JoinError>,
        context: &Context,
    ) -> Vec<Input> {
        self.task = None;
        let (worker, result) = finished.unwrap_or_else(|error| (Worker::default(), Err(error.to_string())));
        let before = std::mem::replace(&mut self.figures, worker.figures.clone());
        let mut inputs = Vec::new();
        for (vip, packets) in &worker.figures.packets {
            if packets.received > before.packets.get(vip).map_or(0, |before| before.received) {
                inputs.push(Input::SpreadPackets(vip.clone()));
            }
        }
        inputs.push(Input::Unreachable(worker.unreachable.clone()));
        self.worker = Some(worker);
        if matches!(result, Ok(Applied::Restored)) {
            let what = "another program had deleted the rules of spread addresses, and they were restored";
            let why =
                "reloading a firewall does that before Linux 5.13; connections may have been reset meanwhile";
            context.events.record(Severity::Warning, "vip", what, why);
        }
        inputs.push(Input::SpreadApplied(result.map(drop)));
        inputs
    }

    /// Registers the addresses with the guard before they may be added, and releases those that are gone. It may have
    /// addresses that are not there.
    pub(super) fn update_guard(&mut self, context: &mut Context) {
        let routed_link = context.snapshot().and_then(|snapshot| snapshot.link(ROUTED_LINK));
        let interfaces = [Some(LOOPBACK), routed_link.map(|link| link.index)];
        let on_each = |address| interfaces.into_iter().flatten().map(move |interface| (interface, address));
        let mut wanted: BTreeSet<(u32, IpAddr)> = context.core.spread_addresses().flat_map(on_each).collect();
        wanted.extend(self.worker.iter().flat_map(|worker| &worker.added));
        if self.task.is_some() {
            wanted.extend(&self.guarded);
        }
        if wanted != self.guarded {
            context.guardian.set_spread(&wanted);
            self.guarded = wanted;
        }
    }

    /// At a stop: removes the addresses of the previous process, which this one adopts only with its first rules.
    pub(super) async fn remove_unadopted(&self, addresses: &[IpAddr], context: &Context) {
        let has_had_rules = self.worker.as_ref().is_some_and(|worker| worker.spreader.is_some());
        let Some(snapshot) = context.monitor.snapshot().cloned().filter(|_| !has_had_rules) else { return };
        let links = [Some(LOOPBACK), snapshot.link(ROUTED_LINK).map(|link| link.index)];
        for entry in &snapshot.addresses {
            let interface = entry.interface;
            let address = entry.address;
            if addresses.contains(&address) && links.contains(&Some(interface)) {
                let removal = |kernel: Kernel| async move { kernel.remove_address(interface, address).await };
                if let Ok(Err(error)) = context.kernel.spawn(removal).await {
                    tracing::warn!(%error, %address, "cannot remove a spread address of the previous process");
                }
            }
        }
    }
}
