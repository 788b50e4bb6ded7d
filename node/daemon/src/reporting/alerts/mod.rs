//! Announces conditions: one event when one begins, and one when it ends. `status` finds the conditions, `core` decides,
//! and this module connects the two and stores the open conditions for the next process.
//!
//! An alert has a counter, and no owner. The counter is odd while the condition is open. All nodes store and report it,
//! and the highest wins, so any of them can send the all-clear.

pub mod core;
mod counter;
mod crowds;
mod dead_servers;
mod incidents;
mod marks;
mod tracker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_config::model::Trigger;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::core::{Core, Inputs, Stored};
use self::incidents::{Incidents, Step};

use crate::base::task;
use crate::reporting::status::agreement::Worst;
use crate::reporting::status::collect::StatusCollector;
use crate::reporting::status::{Status, local};
use crate::shared::context::NodeContext;
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::tasks::Tasks;
use crate::types::findings::Condition;
use crate::types::report::ConditionsReport;

/// The file with the open conditions, in the state directory.
const FILE: &str = "conditions";
/// The interval between evaluations while a condition is about to begin or to end.
pub const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while no condition is changing. A change of a server's health or of the configuration shortens it.
pub const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// With thousands of servers the idle interval grows to this multiple of the time that an evaluation takes.
const IDLE_FACTOR: u32 = 100;
/// The longest interval between evaluations.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The announcing of conditions on this node.
pub(crate) struct Alerts {
    node: Arc<NodeContext>,
    /// `None` until this process is in charge.
    core: Mutex<Option<Core>>,
    incidents: Mutex<Incidents>,
    /// The content of the file. Held while that is written, so that an older state cannot replace a newer one.
    saved: Mutex<Stored>,
    report: watch::Sender<Option<ConditionsReport>>,
}

impl Lifecycle for Alerts {
    const NAME: &'static str = "alerts";
    type UpgradeData = ();

    fn upgrade_data(&self) {}

    async fn close(self: Arc<Self>, end: End) {
        if end != End::Withdraw {
            self.save().await;
        }
    }
}

impl Alerts {
    /// `report` gets this feature's part of the node's report.
    pub(crate) fn new(node: Arc<NodeContext>, report: watch::Sender<Option<ConditionsReport>>) -> Self {
        Self { node, core: Mutex::default(), incidents: Mutex::default(), saved: Mutex::default(), report }
    }

    /// Announces conditions. `health` notifies of changes of servers. Runs until it is dropped.
    async fn announce(
        self: Arc<Self>,
        status: Arc<StatusCollector>,
        mut health: watch::Receiver<u64>,
        caught_up: watch::Receiver<bool>,
    ) {
        self.restore().await;
        let mut running = self.node.running.clone();
        let mut worst = Worst::default();
        loop {
            let (began, collector, is_caught_up) = (Instant::now(), Arc::clone(&status), *caught_up.borrow());
            // With thousands of servers this takes too long for the threads that serve the links between the nodes.
            let status = task::spawn_blocking(move || collector.evaluate()).await;
            let took = began.elapsed();
            if let Ok(status) = status {
                let worst = worst.update(&status.conditions, self.node.now());
                self.step(status, worst, is_caught_up);
            }
            // Saved after the events: a crash in between repeats an announcement, and loses none.
            Arc::clone(&self).save().await;
            let earliest = self.node.now() + took.clamp(BUSY_INTERVAL, INTERVAL_MAX);
            let is_changing = self.core.lock().as_ref().is_some_and(Core::is_changing);
            if !is_changing {
                let pause = running.borrow().size().pause();
                let idle = (took * IDLE_FACTOR).max(pause).clamp(IDLE_INTERVAL, INTERVAL_MAX);
                tokio::select! {
                    Ok(()) = health.changed() => {}
                    Ok(()) = running.changed() => {}
                    () = self.node.beat.until(earliest + idle.saturating_sub(BUSY_INTERVAL)) => {}
                }
            }
            self.node.beat.until(earliest).await;
        }
    }

    fn step(&self, Status { conditions, facts, .. }: Status, worst: Option<Condition>, is_caught_up: bool) {
        let node = &self.node;
        let (view, running, chronicle) =
            (node.view(), Arc::clone(&node.running.borrow()), node.log.chronicle());
        let has_own_hook = |subject: &str| {
            running.cluster.hooks.iter().any(|hook| hook.about.iter().any(|it| it == subject))
        };
        let is_wanted = |it: &Condition| {
            let mut triggers = running.cluster.hooks.iter().flat_map(|hook| &hook.events);
            has_own_hook(&it.subject)
                || triggers.any(|on| matches!(on, Trigger::Condition(kind) if kind.word() == it.kind))
        };
        let marks = self.core.lock().as_ref().map(Core::marks).unwrap_or_default();
        let sum_up = |conditions| crowds::sum_up(conditions, &facts.services, has_own_hook, || marks.clone());
        let step = Step {
            now: node.now(),
            facts: &facts,
            marks: marks::decode(&marks).unwrap_or_default(),
            is_wanted: &is_wanted,
        };
        let (conditions, covered_losses) = self.incidents.lock().reduce(&step, conditions, sum_up);
        let inputs = Inputs {
            name: &node.config.name,
            view: &view,
            conditions,
            covered_losses: &covered_losses,
            config: &running.cluster,
            vips: &facts.vips,
            is_caught_up,
            chronicle: &chronicle,
        };
        if let Some(core) = self.core.lock().as_mut() {
            core.step(&inputs, node.now())
                .into_iter()
                .for_each(|announcement| announcement.record(&node.events));
            let report = local::report(&facts, ConditionsReport { worst, ..core.marks() });
            // New counters are sent at once, in case this node dies.
            self.report.send_if_modified(|known| {
                known.replace(report.clone()).is_none_or(|it| {
                    it.counters != report.counters || it.worst.is_some() != report.worst.is_some()
                })
            });
        }
    }

    /// Without a readable file, conditions that still exist are announced again.
    async fn restore(&self) {
        let (node, files) = (&self.node, Arc::clone(&self.node.files));
        let stored: Stored = task::spawn_blocking(move || files.read_json(FILE)).await.unwrap_or_default();
        self.saved.lock().clone_from(&stored);
        *self.core.lock() = Some(Core::restore(stored, &node.log.chronicle(), node.now()));
    }

    async fn save(self: Arc<Self>) {
        // A write that hangs keeps its lock, which this thread must not wait for.
        let is_current = |saved: &Stored| self.core.lock().as_ref().is_none_or(|core| core.save() == *saved);
        if self.saved.try_lock().is_some_and(|saved| is_current(&saved)) {
            return;
        }
        let written = task::spawn_blocking(move || {
            let mut saved = self.saved.lock();
            let Some(stored) = self.core.lock().as_ref().map(Core::save).filter(|stored| *stored != *saved)
            else {
                return Ok(());
            };
            *saved = stored;
            self.node.files.write_json(FILE, &*saved)
        });
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "cannot store the open conditions; a restart will announce them again");
        }
    }
}

pub(crate) fn start_tasks(
    tasks: &mut Tasks,
    alerts: Arc<Alerts>,
    status: Arc<StatusCollector>,
    caught_up: watch::Receiver<bool>,
) {
    let health = status.health.changes();
    tasks.spawn_in_charge(alerts.announce(status, health, caught_up));
}
