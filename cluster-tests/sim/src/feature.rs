//! The interface between the simulator and a feature of the daemon. `features/` has the implementations.

use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::types::report::NodeReport;

use crate::host::Host;
use crate::ledger::Checked;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// Identifies one process of a node. During an upgrade a node has two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId {
    pub node: u64,
    /// Higher for a later process.
    pub life: u64,
}

/// A feature's state in each process that exists, frozen ones included.
pub type Processes<P> = BTreeMap<ProcessId, P>;

/// How a process ends in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The node stops. Its addresses have left, and its log is still open.
    Stop,
    /// A new process has taken over.
    Retire,
    /// This is the new process of an upgrade that has failed.
    Withdraw,
}

/// A feature in one run. `Self` is its environment, such as servers and their faults, and what its invariants remember.
/// [`Feature::Process`] holds the production cores of one process.
pub trait Feature: Sized + 'static {
    /// Selects the feature on the command line, seeds its generator, and begins its violations.
    const NAME: &'static str;

    /// The faults that the feature can plant in its cores, each with a seed that finds it.
    const MUTATIONS: &'static [(&'static str, u64)] = &[];

    type Process;

    /// What the old process of an upgrade passes to the new one.
    type UpgradeData;

    /// Draws the feature's settings; `None` leaves it out of this run. `mutation` is one of [`Feature::MUTATIONS`].
    fn new(plan: &Plan, random: Random, mutation: Option<&'static str>) -> Option<Self>;

    /// How long the run must go on after the last fault, for [`Feature::finish`].
    fn calm_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the run must go on after the calm time, for a deadline that was unknown when the faults ended.
    fn needs_more_time(&self, _now: Time) -> bool {
        false
    }

    /// Starts the feature in a new process; `None` if it does not run there, as on a witness.
    fn start(&mut self, host: &mut Host<'_>, handed: Option<Self::UpgradeData>) -> Option<Self::Process>;

    /// One turn of the feature's driver: ten times a second, at [`Host::wake_at`], and when a role or the phase has
    /// changed or a result has arrived.
    fn step(&mut self, process: &mut Self::Process, host: &mut Host<'_>) -> Checked;

    /// Fills in the feature's part of the node's report.
    fn report(&self, _process: &Self::Process, _host: &Host<'_>, _report: &mut NodeReport) {}

    /// Whether a stop, or the beginning of an upgrade, has to wait for the feature.
    fn is_busy(&self, _process: &Self::Process, _host: &Host<'_>) -> bool {
        false
    }

    /// Called in the old process of an upgrade, just before it closes its log. The upgrade may still fail.
    fn upgrade_data(&mut self, process: &mut Self::Process, host: &mut Host<'_>) -> Self::UpgradeData;

    /// The process ends in order. It may still write its files.
    fn end(&mut self, _process: Self::Process, _host: &mut Host<'_>, _end: End) {}

    /// The process was killed, or has lost its power.
    fn killed(&mut self, _id: ProcessId, _process: Self::Process, _world: &World) {}

    /// Moves the environment on and checks the invariants, ten times a second. Faults must end with [`World::healed`].
    fn tick(&mut self, processes: &mut Processes<Self::Process>, world: &World) -> Checked;

    /// Checks the promises at the end of the run.
    fn finish(&mut self, _processes: &mut Processes<Self::Process>, _world: &World) -> Checked {
        Ok(())
    }
}

/// A feature together with its processes.
pub struct Plugged<F: Feature> {
    pub feature: F,
    pub processes: Processes<F::Process>,
    /// By node.
    handed: BTreeMap<u64, F::UpgradeData>,
}

/// [`Plugged`] without its types, so that the world can hold all features in one list.
pub(crate) trait AnyFeature: Any {
    fn name(&self) -> &'static str;
    fn calm_time(&self) -> Duration;
    fn needs_more_time(&self, now: Time) -> bool;
    fn start(&mut self, host: &mut Host<'_>, is_upgrade: bool);
    fn step(&mut self, host: &mut Host<'_>) -> Checked;
    fn report(&self, host: &Host<'_>, report: &mut NodeReport);
    fn is_busy(&self, host: &Host<'_>) -> bool;
    fn upgrade_data(&mut self, host: &mut Host<'_>);
    fn end(&mut self, host: &mut Host<'_>, end: End);
    fn killed(&mut self, id: ProcessId, world: &World);
    fn tick(&mut self, world: &World) -> Checked;
    fn finish(&mut self, world: &World) -> Checked;
}

impl<F: Feature> AnyFeature for Plugged<F> {
    fn name(&self) -> &'static str {
        F::NAME
    }

    fn calm_time(&self) -> Duration {
        self.feature.calm_time()
    }

    fn needs_more_time(&self, now: Time) -> bool {
        self.feature.needs_more_time(now)
    }

    fn start(&mut self, host: &mut Host<'_>, is_upgrade: bool) {
        let handed = self.handed.remove(&host.id.node).filter(|_| is_upgrade);
        self.processes.extend(self.feature.start(host, handed).map(|process| (host.id, process)));
    }

    fn step(&mut self, host: &mut Host<'_>) -> Checked {
        self.processes.get_mut(&host.id).map_or(Ok(()), |process| self.feature.step(process, host))
    }

    fn report(&self, host: &Host<'_>, report: &mut NodeReport) {
        if let Some(process) = self.processes.get(&host.id) {
            self.feature.report(process, host, report);
        }
    }

    fn is_busy(&self, host: &Host<'_>) -> bool {
        self.processes.get(&host.id).is_some_and(|process| self.feature.is_busy(process, host))
    }

    fn upgrade_data(&mut self, host: &mut Host<'_>) {
        if let Some(process) = self.processes.get_mut(&host.id) {
            self.handed.insert(host.id.node, self.feature.upgrade_data(process, host));
        }
    }

    fn end(&mut self, host: &mut Host<'_>, end: End) {
        if let Some(process) = self.processes.remove(&host.id) {
            self.feature.end(process, host, end);
        }
    }

    fn killed(&mut self, id: ProcessId, world: &World) {
        if let Some(process) = self.processes.remove(&id) {
            self.feature.killed(id, process, world);
        }
    }

    fn tick(&mut self, world: &World) -> Checked {
        self.feature.tick(&mut self.processes, world)
    }

    fn finish(&mut self, world: &World) -> Checked {
        self.feature.finish(&mut self.processes, world)
    }
}

/// Makes a feature for a plan and a mutation, unless it skips that run.
type Create = fn(&Plan, Option<&'static str>) -> Option<Box<dyn AnyFeature>>;

/// An entry of [`crate::features::ALL`].
pub struct Registration {
    pub name: &'static str,
    pub mutations: &'static [(&'static str, u64)],
    pub(crate) create: Create,
}

impl Registration {
    pub const fn of<F: Feature>() -> Self {
        Self { name: F::NAME, mutations: F::MUTATIONS, create: create::<F> }
    }
}

fn create<F: Feature>(plan: &Plan, mutation: Option<&'static str>) -> Option<Box<dyn AnyFeature>> {
    let feature = F::new(plan, Random::named(plan.seed, F::NAME), mutation)?;
    Some(Box::new(Plugged { feature, processes: Processes::new(), handed: BTreeMap::new() }))
}

impl World {
    /// A feature of this run, for a scripted test.
    pub fn feature<F: Feature>(&mut self) -> Option<&mut Plugged<F>> {
        self.features.iter_mut().find_map(|feature| (&mut **feature as &mut dyn Any).downcast_mut())
    }

    /// Calls `visit` for each feature, until one finds a violation.
    pub(crate) fn each_feature(
        &mut self,
        mut visit: impl FnMut(&mut (dyn AnyFeature + 'static), &Self) -> Checked,
    ) -> Checked {
        let mut features = std::mem::take(&mut self.features);
        let checked = features.iter_mut().try_for_each(|feature| {
            visit(&mut **feature, self).map_err(|violation| violation.of(feature.name()))
        });
        self.features = features;
        checked
    }
}
