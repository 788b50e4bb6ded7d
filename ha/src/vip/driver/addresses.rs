//! Changes addresses in the kernel, one at a time. The elections continue meanwhile: a program that holds the routing
//! lock (while it loads thousands of routes) must not delay adverts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;

use cygnet_base::events::{EventLog, Fault, Severity};
use cygnet_base::vip::Mode;
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::routes;
use cygnet_netlink::network::virtual_mac::{self, Made};
use futures_util::FutureExt;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::context::Context;
use super::kernel::{KERNEL_TIMEOUT, KernelClient};
use super::kernel_state;
use super::leftovers::Leftover;
use super::routing::Routing;
use super::virtual_macs::VirtualMacs;
use crate::vip::core::{Input, RouterId, VipCore};
use crate::vip::holder::{Presence, RETRY_MAX};

const NOT_REMOVED: Fault =
    Fault::alert("vip", "stays on this node, which should not hold it", "remove it with `ip address del`")
        .expiring(RETRY_MAX.saturating_mul(2));

/// A change of an address.
#[derive(Debug)]
enum Job {
    Add { router: RouterId, address: IpAddr },
    Remove { router: RouterId, address: IpAddr },
    RemoveLeftover(Leftover),
}

/// The result of a job's request.
pub(super) enum JobResult {
    /// Whether the kernel's addresses have changed.
    Address(io::Result<bool>),
    /// The link for a virtual MAC, on which the address goes next.
    Link(Result<Made, String>),
}

type RunningJob = Pin<Box<dyn Future<Output = JobResult>>>;

enum Start {
    Running(RunningJob),
    /// The job needs no request, or none can be made.
    Done(Result<bool, String>),
}

/// The queue of changes: at most one for each address of a virtual router and each kernel snapshot.
#[derive(Default)]
pub(super) struct Addresses {
    waiting: VecDeque<Job>,
    running: Option<(Job, RunningJob)>,
    macs: VirtualMacs,
    /// The addresses that the elections of routed routers count as added. The kernel gets them from `spreading.rs`.
    routed: BTreeMap<RouterId, BTreeSet<IpAddr>>,
}

impl Addresses {
    pub(super) fn add(&mut self, router: RouterId, address: IpAddr) {
        self.waiting.push_back(Job::Add { router, address });
    }

    pub(super) fn remove(&mut self, router: RouterId, address: IpAddr) {
        self.waiting.push_back(Job::Remove { router, address });
    }

    pub(super) fn remove_leftovers(&mut self, leftovers: Vec<Leftover>) {
        self.waiting.extend(leftovers.into_iter().map(Job::RemoveLeftover));
    }

    pub(super) fn macs(&self) -> &VirtualMacs {
        &self.macs
    }

    pub(super) fn macs_mut(&mut self) -> &mut VirtualMacs {
        &mut self.macs
    }

    /// Whether a change is pending, so that a kernel snapshot may be stale.
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some() || !self.waiting.is_empty()
    }

    /// Whether a change waits, and none is under way.
    pub(super) fn can_begin(&self) -> bool {
        self.running.is_none() && !self.waiting.is_empty()
    }

    /// Waits for the result of the running change; for ever if there is none.
    pub(super) async fn next(&mut self) -> JobResult {
        match &mut self.running {
            Some((_, running)) => running.await,
            None => pending().await,
        }
    }

    /// Starts the next change. Returns the result at once if it cannot be started.
    pub(super) fn begin(&mut self, routing: &mut Routing, context: &mut Context) -> Option<Input> {
        let job = self.waiting.pop_front()?;
        let start = match &job {
            Job::Add { router, address } => self.begin_to_add(*router, *address, routing, context),
            Job::Remove { router, address } => self.begin_to_remove(*router, *address, context),
            Job::RemoveLeftover(Leftover { interface, address, .. }) => {
                submit_removal(*interface, *address, false, &context.kernel)
            }
        };
        match start {
            Start::Running(running) => {
                self.running = Some((job, running));
                None
            }
            Start::Done(result) => complete(job, result, &context.events),
        }
    }

    fn begin_to_add(
        &mut self,
        id: RouterId,
        address: IpAddr,
        routing: &mut Routing,
        context: &mut Context,
    ) -> Start {
        if let Some(addresses) = self.routed_addresses(id, &context.core) {
            return Start::Done(Ok(addresses.insert(address)));
        }
        let Some(interface) = self.macs.carrier(id, address, context) else {
            return match self.macs.create_link(id, address, context) {
                Ok(creation) => Start::Running(Box::pin(creation.map(JobResult::Link))),
                Err(why) => Start::Done(Err(why)),
            };
        };
        if self.macs.link(id) == Some(interface) {
            VirtualMacs::register_link(id, context);
        }
        // The guard is notified first, so that a crash at any moment leaves nothing behind.
        context.guardian.hold(interface, address);
        let is_last = context.core.router(id).is_some_and(|router| router.holder().is_last_to_add(address));
        let routes = if is_last { routing.routes_to_add(id, &self.macs, context) } else { Vec::new() };
        with_timeout(context.kernel.spawn(|kernel| async move {
            let added = kernel.add_address(interface, address).await?;
            routes::add(&routes);
            Ok(added)
        }))
    }

    fn routed_addresses(&mut self, id: RouterId, core: &VipCore) -> Option<&mut BTreeSet<IpAddr>> {
        core.router(id)?.settings().routed.then(|| self.routed.entry(id).or_default())
    }

    fn begin_to_remove(&mut self, id: RouterId, address: IpAddr, context: &Context) -> Start {
        if let Some(addresses) = self.routed_addresses(id, &context.core) {
            return Start::Done(Ok(addresses.remove(&address)));
        }
        let Some(interface) = self.macs.carrier(id, address, context) else {
            // The address has vanished with its interface.
            return Start::Done(Ok(false));
        };
        let brings_down = self.macs.should_bring_down(id, interface, context);
        submit_removal(interface, address, brings_down, &context.kernel)
    }

    /// Handles the result of a change. Returns the input for the core.
    pub(super) fn on_result(&mut self, result: JobResult, context: &mut Context) -> Option<Input> {
        let (job, _) = self.running.take()?;
        context.monitor.begin_epoch();
        let result = match (result, &job) {
            (JobResult::Address(result), _) => result.map_err(|error| context.kernel.on_failure(&error)),
            (JobResult::Link(Ok(made)), Job::Add { router, .. }) => {
                self.macs.on_link_created(*router, &made, context);
                self.waiting.push_front(job);
                return None;
            }
            (JobResult::Link(made), _) => made.map(|_| false),
        };
        complete(job, result, &context.events)
    }

    /// The kernel's state of a router's addresses. The snapshot must not be older than our last change.
    pub(super) fn look_up(&mut self, id: RouterId, snapshot: &Snapshot, context: &Context) -> Option<Input> {
        let router = context.core.router(id)?;
        let settings = router.settings();
        let index = |address| context.interfaces.of_address(settings, address).and_then(|seen| seen.index);
        let addresses = settings.all_addresses();
        let presences = if settings.mode == Mode::Watch {
            addresses
                .map(|address| kernel_state::presence_anywhere(snapshot, index(address), address))
                .collect()
        } else if settings.routed {
            let is_added = |address| self.routed.get(&id).is_some_and(|added| added.contains(&address));
            addresses.map(is_added).map(|exact| Presence { exact, marked: exact, shorter: None }).collect()
        } else if settings.virtual_mac {
            self.macs.presences(router, snapshot, context)
        } else {
            addresses.map(|address| kernel_state::presence(snapshot, index(address), address)).collect()
        };
        let strays = |address| {
            kernel_state::found(snapshot, (index(address), settings.interface_of(address)), &[address])
        };
        let found = settings.all_addresses().flat_map(strays).collect();
        let link = context.interfaces.index(settings).and_then(|index| snapshot.link_at(index));
        Some(Input::Addresses { router: id, presences, found, packets: link.map_or(0, |link| link.received) })
    }

    pub(super) fn forget_ended(&mut self, core: &VipCore) {
        self.routed.retain(|id, _| core.router(*id).is_some());
        self.macs.forget_ended(core);
    }
}

fn submit_removal(interface: u32, address: IpAddr, brings_down: bool, kernel: &KernelClient) -> Start {
    with_timeout(kernel.spawn(|kernel| async move {
        if brings_down && let Ok(Err(error)) = spawn_blocking(move || virtual_mac::silence(interface)).await {
            tracing::warn!(%error, "a link with a virtual MAC cannot be switched off before its addresses go");
        }
        kernel.remove_address(interface, address).await
    }))
}

fn with_timeout(request: JoinHandle<io::Result<bool>>) -> Start {
    Start::Running(Box::pin(async move {
        JobResult::Address(match timeout(KERNEL_TIMEOUT, request).await {
            Ok(result) => result.unwrap_or_else(|error| Err(error.into())),
            Err(_) => Err(io::Error::other("the request to the kernel timed out")),
        })
    }))
}

/// Reports the result of a job, and returns it for the core if the core has ordered the job.
fn complete(job: Job, result: Result<bool, String>, events: &EventLog) -> Option<Input> {
    match job {
        Job::Add { router, address } => Some(Input::Added { router, address, result }),
        Job::Remove { router, address } => {
            match &result {
                Ok(_) => events.resolve_for(&NOT_REMOVED, &address.to_string()),
                Err(why) => events.raise_for(&NOT_REMOVED, &address.to_string(), why),
            }
            Some(Input::Removed { router, address, result })
        }
        // The snapshot was older than this process's own removal.
        Job::RemoveLeftover(_) if result == Ok(false) => None,
        Job::RemoveLeftover(Leftover { subject, what, why, .. }) => {
            events.record(Severity::Warning, &subject, what, result.err().unwrap_or_else(|| why.to_owned()));
            None
        }
    }
}
