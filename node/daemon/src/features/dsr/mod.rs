//! Direct server return on this node: which services are forwarded here, and their state.
//!
//! For a service with a virtual address only the holder forwards; the standby does not reply to ARP for it. No state
//! has to be transferred when the address moves, because both nodes choose the same server for a client (`proxy::dsr`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_config::model::{Algorithm, DsrBinding};
use cygnet_ha::vip::driver::VipHandle;
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::access::bans::BanList;
use cygnet_traffic::plan::{DirectPlan, Plan, ServicePlan};
use cygnet_traffic::proxy::dsr::{self, Clock, Dsr, Settings};
use parking_lot::{Mutex, MutexGuard};

use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::tasks::Tasks;
use crate::types::facts::DirectFacts;

/// How often to retry an interface that could not be opened, and to check whether other nodes have joined.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state of each service with direct server return, by name.
#[derive(Debug, Default)]
pub(crate) struct DsrState(Mutex<BTreeMap<Arc<str>, Entry>>);

#[derive(Debug)]
enum Entry {
    /// Frames are forwarded here.
    Serves(Settings, Dsr),
    /// Another node forwards, or none yet; with the reason.
    Waits(String),
    /// This node should forward the frames, but cannot; with the reason.
    Fails(String),
}

impl DsrState {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Entry>> {
        // Each change is one insertion or removal, so a poisoned lock guards a consistent map.
        self.0.lock()
    }

    /// Passes the bans to the running services. One that starts later takes those of the workers.
    pub(crate) fn set_bans(&self, bans: &Arc<BanList>) {
        for entry in self.entries().values() {
            if let Entry::Serves(_, dsr) = entry {
                dsr.set_bans(Arc::clone(bans));
            }
        }
    }

    /// The state of a service; `None` if it has no direct server return, or was not started yet.
    pub(crate) fn facts(&self, service: &str) -> Option<DirectFacts> {
        let facts = match self.entries().get(service)? {
            Entry::Serves(settings, dsr) => {
                let stats = dsr.stats();
                DirectFacts {
                    interface: Some(settings.interface.clone()),
                    serving: true,
                    received: stats.received,
                    sent: stats.sent,
                    lost: stats.lost,
                    reachable: stats.reachable,
                    ..DirectFacts::default()
                }
            }
            Entry::Waits(reason) => DirectFacts { reason: reason.clone(), ..DirectFacts::default() },
            Entry::Fails(problem) => DirectFacts { problem: Some(problem.clone()), ..DirectFacts::default() },
        };
        Some(facts)
    }
}

impl Lifecycle for DsrState {
    const NAME: &'static str = "dsr";
    type UpgradeData = ();

    fn upgrade_data(&self) {}

    /// Stops all services if another process of this node serves them from now on.
    async fn close(self: Arc<Self>, how: End) {
        if how != End::Stop {
            let all = std::mem::take(&mut *self.entries());
            all.into_values().for_each(end);
        }
    }
}

pub(crate) fn start_tasks(tasks: &mut Tasks, traffic: Arc<Traffic>, state: Arc<DsrState>) {
    tasks.spawn(serve(tasks.node(), traffic, state));
}

/// Starts and stops services according to the plan and the roles. Runs until it is dropped.
async fn serve(node: Arc<NodeContext>, traffic: Arc<Traffic>, state: Arc<DsrState>) {
    let Some(mut views) = node.vips.as_ref().map(VipHandle::views) else {
        return std::future::pending().await;
    };
    let mut running = node.running.clone();
    let mut tick = node.beat.every(POLL_INTERVAL);
    loop {
        let seen = Arc::clone(&views.borrow_and_update());
        reconcile(&node, &traffic, &state, &seen);
        let is_used = traffic.workers.plan().services.iter().any(|service| service.direct.is_some());
        let alive = tokio::select! {
            new = running.changed() => new.is_ok(),
            new = views.changed(), if is_used => new.is_ok(),
            () = tick.tick(), if is_used => true,
        };
        if !alive {
            // The node is about to end.
            return std::future::pending().await;
        }
    }
}

fn reconcile(node: &NodeContext, traffic: &Traffic, state: &DsrState, views: &[VipView]) {
    let plan = traffic.workers.plan();
    let mut entries = state.entries();
    let gone: Vec<Arc<str>> = entries.keys().filter(|name| !is_direct(&plan, name)).cloned().collect();
    gone.iter().filter_map(|name| entries.remove(name)).for_each(end);
    let direct = plan.services.iter().filter_map(|service| Some((service, service.direct.as_ref()?)));
    for (service, direct) in direct {
        let is_alone = || node.log.status().members.iter().filter(|member| !member.witness).count() <= 1;
        let interface_wanted = match plan.is_passive {
            true => Err(Entry::Waits("this node is set to coexist".to_owned())),
            false => serving_interface(&direct.settings.binding, views, is_alone),
        };
        let before = entries.remove(&service.name);
        let now = next_state(
            before,
            interface_wanted,
            service,
            direct,
            &traffic.workers.clock(),
            &|severity, what| {
                let subject = format!("service {}", service.name);
                node.events.record(severity, &subject, what, "direct server return");
            },
        );
        if let Entry::Serves(_, dsr) = &now {
            dsr.set_bans(traffic.workers.bans());
        }
        entries.insert(Arc::clone(&service.name), now);
    }
}

fn is_direct(plan: &Plan, name: &str) -> bool {
    plan.services.iter().any(|service| service.direct.is_some() && *service.name == *name)
}

/// The interface on which this node should forward frames, or the reason why it should not.
fn serving_interface(
    binding: &DsrBinding,
    views: &[VipView],
    is_alone: impl Fn() -> bool,
) -> Result<String, Entry> {
    match binding {
        DsrBinding::Vip(name) => match views.iter().find(|view| view.name == *name) {
            Some(view) if view.role == Role::Active => Ok(view.interface.clone()),
            Some(_) => Err(Entry::Waits(format!("the holder of vip {name} serves, and this node is not it"))),
            None => Err(Entry::Waits(format!("vip {name} is not set up here yet"))),
        },
        DsrBinding::Interface(interface) if is_alone() => Ok(interface.clone()),
        DsrBinding::Interface(_) => {
            let what =
                "the other nodes would answer for the address, too; name a vip instead of an interface";
            Err(Entry::Fails(what.to_owned()))
        }
    }
}

/// The next state of a service.
fn next_state(
    before: Option<Entry>,
    interface_wanted: Result<String, Entry>,
    service: &Arc<ServicePlan>,
    direct: &DirectPlan,
    clock: &Clock,
    record: &dyn Fn(Severity, String),
) -> Entry {
    let known_problem = match &before {
        Some(Entry::Fails(problem)) => Some(problem.clone()),
        _ => None,
    };
    let now = match interface_wanted.map(|interface| dsr_settings(interface, service, direct)) {
        Ok(wanted) => match before {
            Some(Entry::Serves(settings, dsr)) if settings == wanted => {
                dsr.serve(Arc::clone(service));
                dsr.set_tarpit(direct.tarpit.clone());
                Entry::Serves(settings, dsr)
            }
            before => {
                before.into_iter().for_each(end);
                start(wanted, service, direct, clock)
            }
        },
        Err(entry) => {
            before.into_iter().for_each(end);
            entry
        }
    };
    match &now {
        Entry::Fails(problem) if known_problem.as_ref() != Some(problem) => {
            record(Severity::Warning, format!("{} is not passed on: {problem}", direct.settings));
        }
        _ => {}
    }
    now
}

fn dsr_settings(interface: String, service: &ServicePlan, direct: &DirectPlan) -> Settings {
    Settings {
        interface,
        address: direct.settings.address,
        port: direct.settings.port,
        transport: service.settings.transport,
        with_port: matches!(service.settings.algorithm, Algorithm::SourceHash { with_port: true }),
        tarpit: direct.tarpit.is_some(),
    }
}

fn start(settings: Settings, service: &Arc<ServicePlan>, direct: &DirectPlan, clock: &Clock) -> Entry {
    match dsr::start(settings.clone(), Arc::clone(service), Arc::clone(clock)) {
        Ok(dsr) => {
            dsr.set_tarpit(direct.tarpit.clone());
            Entry::Serves(settings, dsr)
        }
        Err(error) => Entry::Fails(format!("{}: {error}; tried again every second", settings.interface)),
    }
}

/// Stops a service. Its thread may take a tenth of a second to end, which the caller does not wait for.
fn end(entry: Entry) {
    if matches!(entry, Entry::Serves(..)) {
        tokio::task::spawn_blocking(move || drop(entry));
    }
}

#[cfg(test)]
mod tests;
