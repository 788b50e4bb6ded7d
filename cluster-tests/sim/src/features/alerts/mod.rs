//! Alerts and hooks together: conditions become events, go through the log, and reach a chat.
//!
//! Each balancer runs both cores, with three hooks: `chat` for all warnings, the local `notify`, and `cloud`, which follows
//! the holder. `surroundings` has what they act on, and its faults; `announced` and `delivered` have the invariants.

mod announced;
mod delivered;
mod files;
mod history;
mod surroundings;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_config::parse_cluster;
use cygnet_daemon::features::hooks::core as hooks;
use cygnet_daemon::features::hooks::core::{Action, Run, subject_of_hook};
use cygnet_daemon::reporting::alerts::{BUSY_INTERVAL, IDLE_INTERVAL, core as alerts};
use cygnet_daemon::shared::lifecycle;
use cygnet_daemon::shared::view::{CONNECT_TIME, ClusterView, Presence};
use cygnet_daemon::types::report::{ConditionsReport, NodeReport, Phase};
use cygnet_ha::state::Chronicle;
use cygnet_ha::vip::Role;

use announced::Announced;
use delivered::Delivered;
use files::OwedAllClear;
use history::History;
pub use surroundings::{HOST_NAME, Reach, Surroundings};

use crate::daemon::REPORT_INTERVAL;
use crate::fault_log::Fault;
use crate::feature::{End, Feature, ProcessId, Processes};
use crate::host::{Host, Ticket};
use crate::ledger::Checked;
use crate::machine::Machine;
use crate::members::name;
use crate::operation::Stage;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

const CONFIG: &str = "
    vip = [{ name = 'www', address = '192.0.2.100', id = 51, peers = ['192.0.2.1', '192.0.2.2'] }]
    hook = [
        { name = 'chat', events = ['warning'], url = 'http://192.0.2.10/', timeout = '3s' },
        { name = 'notify', events = ['active', 'standby', 'down'], command = ['/notify'], local = true },
        { name = 'cloud', events = ['active'], about = ['vip www'], command = ['/move'], latest_only = true },
    ]";
const CHAT: &str = "chat";
const NOTIFY: &str = "notify";
const CLOUD: &str = "cloud";

/// The time in which a cancelled command ends.
const KILL_TIME: Duration = Duration::from_millis(300);

/// The text of the warning that a peer repeats without end.
const NOISE: &str = "a stranger was refused";

// Faults that random runs find.
/// A node keeps the turn after a failed attempt.
const KEEP_TURN: &str = "KeepHookTurn";
/// A repeated warning is not damped.
const UNDAMPED: &str = "UndampedWarning";
/// A late run of the hook that follows the holder is not reported.
const HIDE_CLAIMS: &str = "HideHookClaims";
const FORGET_QUEUES: &str = "ForgetHookQueues";
/// The progress of a hook is not reported.
const HIDE_PROGRESS: &str = "HideHookProgress";
pub const FORGET_CONDITIONS: &str = "ForgetConditions";

// Faults that show only in rare situations, which `tests/sim/alerts.rs` plays.
/// An outdated run uses up the time of a stop.
pub const IGNORE_CANCEL: &str = "IgnoreHookCancel";
/// A node that is stopped before it has caught up runs no hooks.
pub const SKIP_EARLY_STOP: &str = "SkipHooksAtEarlyStop";
/// The announcements in the shared history are not followed.
pub const HIDE_HISTORY: &str = "HideAnnouncements";
/// A node in an upgrade counts as lost.
pub const LOSE_UPGRADING: &str = "LoseUpgradingNode";
/// A node clears the alert about its own loss.
pub const CLEAR_OWN_LOSS: &str = "ClearOwnLoss";
/// A new process ends conditions before its first checks.
pub const SKIP_WARM_UP: &str = "SkipWarmUp";
/// A standby that is cut off assumes that the holder can serve.
pub const TRUST_HOLDER: &str = "TrustSilentHolder";
/// A node that has not connected since the start is not taken for booting.
pub const SKIP_BOOT_GRACE: &str = "SkipBootGrace";
/// A failing host name is expected to show as soon as a failing check.
pub const HURRY_NAMES: &str = "HurryNames";
/// A local hook gets only the roles that have an event.
pub const HIDE_ROLES: &str = "HideRoles";
/// A new process does not know the last role of a local hook.
pub const FORGET_ROLES: &str = "ForgetHookRoles";

pub struct Alerts {
    mutation: Option<&'static str>,
    config: Arc<ClusterConfig>,
    pub surroundings: Surroundings,
    history: History,
    announced: Announced,
    delivered: Delivered,
}

/// The drivers of one process.
pub struct Drivers {
    is_upgrade: bool,
    is_caught_up: bool,
    catching_up: Option<Ticket>,
    /// When the first health checks have their results.
    checked: Time,
    /// `None` until the process is in charge.
    cores: Option<Cores>,
}

struct Cores {
    alerts: alerts::Core,
    saved_conditions: alerts::Stored,
    marks: ConditionsReport,
    next_evaluation: Time,
    hooks: hooks::Core,
    saved_changes: u64,
    next_idle_step: Time,
    is_stopping: bool,
    attempts: Vec<Attempt>,
}

struct Attempt {
    run: Run,
    ends: Time,
    passes: bool,
}

impl Feature for Alerts {
    const NAME: &'static str = "alerts";
    const MUTATIONS: &'static [(&'static str, u64)] = &[
        (KEEP_TURN, 0),
        (UNDAMPED, 8),
        (HIDE_CLAIMS, 14),
        (FORGET_QUEUES, 2),
        (HIDE_PROGRESS, 0),
        (FORGET_CONDITIONS, 4),
    ];

    type Process = Drivers;
    type UpgradeData = ();

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        // Most promises hold only where faults do not crowd each other.
        let is_drawn = random.per_mille(if plan.is_quiet { 600 } else { 200 });
        let is_chosen = is_drawn || mutation.is_some() || plan.classes.is_empty();
        (is_chosen && plan.has_fixed_members()).then(|| Self {
            mutation,
            config: Arc::new(parse_cluster(CONFIG, "the simulator").unwrap_or_default()),
            surroundings: Surroundings::new(plan, random),
            history: History::default(),
            announced: Announced::default(),
            delivered: Delivered::default(),
        })
    }

    fn calm_time(&self) -> Duration {
        self.announced.calm_time().max(self.delivered.calm_time())
    }

    fn start(&mut self, host: &mut Host<'_>, handed: Option<()>) -> Option<Drivers> {
        self.note_lost_files(host.world);
        let (is_upgrade, checked) = (handed.is_some(), host.now + self.surroundings.first_checks());
        let drivers =
            Drivers { is_upgrade, is_caught_up: is_upgrade, catching_up: None, checked, cores: None };
        (!host.is_witness()).then_some(drivers)
    }

    fn step(&mut self, drivers: &mut Drivers, host: &mut Host<'_>) -> Checked {
        drivers.catch_up(host);
        if host.view.phase == Phase::Starting {
            return Ok(());
        }
        let (is_caught_up, has_checked) = (drivers.is_caught_up, host.now >= drivers.checked);
        let cores = drivers.cores.get_or_insert_with(|| self.restore(host, drivers.is_upgrade));
        if self.surroundings.repeats_warning(host) {
            let kind = if self.is(UNDAMPED) { "refused" } else { "" };
            host.events.record_kind(Severity::Warning, "cluster", kind, NOISE, "");
        }
        if host.now >= cores.next_evaluation {
            self.evaluate(cores, host, is_caught_up, has_checked)?;
        }
        self.run_hooks(cores, host, is_caught_up)
    }

    fn report(&self, drivers: &Drivers, _: &Host<'_>, report: &mut NodeReport) {
        let Some(cores) = &drivers.cores else { return };
        report.conditions = Some(cores.marks.clone());
        report.hooks = cores.hooks.report();
        let Some(hooks) = &mut report.hooks else { return };
        match self.mutation {
            Some(KEEP_TURN) => {
                hooks.hooks.values_mut().filter_map(|it| it.turn.as_mut()).for_each(|it| it.ticket = 0);
            }
            Some(HIDE_CLAIMS) => hooks.claims.vips.clear(),
            Some(HIDE_PROGRESS) => hooks.hooks.clear(),
            _ => {}
        }
    }

    fn is_busy(&self, drivers: &Drivers, host: &Host<'_>) -> bool {
        let has_finished = |cores: &Cores| cores.is_stopping && cores.hooks.has_finished(host.now);
        is_finishing(host) && !drivers.cores.as_ref().is_some_and(has_finished)
    }

    fn upgrade_data(&mut self, _: &mut Drivers, _: &mut Host<'_>) {}

    fn end(&mut self, drivers: Drivers, host: &mut Host<'_>, end: End) {
        let Some(mut cores) = drivers.cores else { return };
        if end == End::Stop {
            self.delivered.stopped(host, &self.history);
        }
        let end = match end {
            End::Stop => lifecycle::End::Stop,
            End::Retire => lifecycle::End::Retire,
            End::Withdraw => lifecycle::End::Withdraw,
        };
        let is_caught_up = drivers.is_caught_up || !self.is(SKIP_EARLY_STOP);
        self.with_inputs(host, is_caught_up, |inputs| cores.hooks.close(inputs, host.now));
        // A disk that fails loses the state, as in production.
        let _ = cores.hooks.save(Some(end)).map(|stored| host.directory.write_json(files::HOOKS, &stored));
        self.interrupt(host.id, cores, host.world);
    }

    fn killed(&mut self, id: ProcessId, drivers: Drivers, world: &World) {
        if self.announced.last_by(id.node).is_some_and(|last| world.now.since(last) < REPORT_INTERVAL) {
            world.faults.begin(Fault::CrashAfterAnnouncement, id.node);
        }
        if let Some(cores) = drivers.cores {
            self.interrupt(id, cores, world);
        }
    }

    fn tick(&mut self, _: &mut Processes<Drivers>, world: &World) -> Checked {
        self.surroundings.tick(world);
        self.note_lost_files(world);
        self.history.update(world);
        self.announced.check(world, &self.history, &self.surroundings, false)?;
        self.delivered.check(world, &self.history, &self.surroundings)
    }

    fn finish(&mut self, _: &mut Processes<Drivers>, world: &World) -> Checked {
        self.announced.check(world, &self.history, &self.surroundings, true)?;
        self.delivered.finish(world)
    }
}

impl Drivers {
    fn catch_up(&mut self, host: &mut Host<'_>) {
        if self.is_caught_up {
            return;
        }
        match self.catching_up.map(|ticket| host.result(ticket)) {
            None if host.view.leader.is_some() => self.catching_up = Some(host.read()),
            Some(Some(result)) => (self.is_caught_up, self.catching_up) = (result.is_ok(), None),
            _ => {}
        }
        self.is_caught_up |= host.now >= Time::ZERO + CONNECT_TIME;
    }
}

impl Alerts {
    /// The kinds and subjects of the messages that the chat has got, in order.
    pub fn chat(&self) -> impl Iterator<Item = (&str, &str)> {
        self.delivered.messages()
    }

    /// The role in the last run of a node's local hook for the first address.
    pub fn last_role(&self, node: u64) -> Option<Role> {
        self.delivered.last_role(node)
    }

    /// Plants a fault in a scripted run.
    pub fn plant(&mut self, mutation: Option<&'static str>) {
        self.mutation = mutation;
    }

    fn is(&self, mutation: &str) -> bool {
        self.mutation == Some(mutation)
    }

    /// Releases the nodes from the duties that only lost files had recorded.
    fn note_lost_files(&mut self, world: &World) {
        for machine in world.balancers() {
            let directory = &machine.directory;
            if let Some(lost) = directory.take_lost(files::CONDITIONS) {
                let owed_by = |it: &Machine| OwedAllClear::all_in(&it.directory.read_json(files::CONDITIONS));
                for owed in OwedAllClear::all_in(&lost) {
                    let keepers = world.balancers().filter(|it| owed.is_shared || it.id == machine.id);
                    if !keepers.flat_map(owed_by).any(|record| record.replaces(&owed)) {
                        self.announced.forget(&owed.condition);
                    }
                }
            }
            if directory.take_lost(files::HOOKS).is_some() {
                self.delivered.on_lost_file(machine.id, &directory.read_json(files::HOOKS));
            }
        }
    }

    fn restore(&self, host: &Host<'_>, is_upgrade: bool) -> Cores {
        let file = |name, mutation| if self.is(mutation) { "none" } else { name };
        let conditions: alerts::Stored = host.directory.read_json(file(files::CONDITIONS, FORGET_CONDITIONS));
        let alerts = alerts::Core::restore(conditions.clone(), host.state.chronicle(), host.now);
        let mut queues: hooks::Stored = host.directory.read_json(file(files::HOOKS, FORGET_QUEUES));
        if self.is(FORGET_ROLES) {
            let mut saved: serde_json::Value = host.directory.read_json(files::HOOKS);
            saved["hooks"][NOTIFY]["roles"] = serde_json::json!({});
            queues = serde_json::from_value(saved).unwrap_or_default();
        }
        Cores {
            marks: alerts.marks(),
            alerts,
            saved_conditions: conditions,
            next_evaluation: host.now,
            hooks: hooks::Core::restore((host.id.node, host.events.life()), queues, is_upgrade),
            saved_changes: 0,
            next_idle_step: host.now,
            is_stopping: false,
            attempts: Vec::new(),
        }
    }

    fn evaluate(
        &mut self,
        cores: &mut Cores,
        host: &Host<'_>,
        is_caught_up: bool,
        has_checked: bool,
    ) -> Checked {
        let mut conditions = if has_checked { self.surroundings.conditions(host) } else { Vec::new() };
        conditions.retain(|condition| !self.is(TRUST_HOLDER) || condition.kind != "cannot-serve");
        for condition in conditions.iter_mut().filter(|it| self.is(HURRY_NAMES) && it.subject == HOST_NAME) {
            "cannot-hold".clone_into(&mut condition.kind);
        }
        let (view, no_history) = (self.spoil_view(host.view), Chronicle::default());
        let inputs = alerts::Inputs {
            name: &name(if self.is(CLEAR_OWN_LOSS) { 0 } else { host.id.node }),
            view: &view,
            conditions,
            covered_losses: &[],
            config: &self.config,
            vips: host.vips,
            is_caught_up,
            chronicle: if self.is(HIDE_HISTORY) { &no_history } else { host.state.chronicle() },
        };
        let ahead = Duration::from_secs(if self.is(SKIP_WARM_UP) { 10 } else { 0 });
        for announcement in cores.alerts.step(&inputs, host.now + ahead) {
            self.history.update(host.world);
            self.announced.add(host, &announcement, &self.history, &self.surroundings)?;
            announcement.record(host.events);
            self.delivered.expect_announcement(host);
        }
        cores.marks = cores.alerts.marks();
        cores.next_evaluation =
            host.now + if cores.alerts.is_changing() { BUSY_INTERVAL } else { IDLE_INTERVAL };
        let stored = cores.alerts.save();
        if stored != cores.saved_conditions {
            let _ = host.directory.write_json(files::CONDITIONS, &stored);
            cores.saved_conditions = stored;
        }
        Ok(())
    }

    fn spoil_view<'v>(&self, view: &'v ClusterView) -> Cow<'v, ClusterView> {
        let mut view = Cow::Borrowed(view);
        if self.is(LOSE_UPGRADING) {
            let upgrading = view.to_mut().peers.iter_mut().filter(|it| it.presence == Presence::Upgrading);
            upgrading.for_each(|peer| peer.presence = Presence::Lost);
        } else if self.is(SKIP_BOOT_GRACE) {
            let unseen = view.to_mut().peers.iter_mut().filter(|it| it.last_report.is_none());
            unseen.for_each(|peer| peer.last_report = Some(Arc::default()));
        }
        view
    }

    fn with_inputs<T>(
        &self,
        host: &Host<'_>,
        is_caught_up: bool,
        work: impl FnOnce(&hooks::Inputs<'_>) -> T,
    ) -> T {
        work(&hooks::Inputs {
            view: host.view,
            config: &self.config,
            version: host.state.version().max(1),
            is_caught_up,
            chronicle: host.state.chronicle(),
            epoch: host.status.epoch,
            events: host.events,
            vips: if self.is(HIDE_ROLES) { &[] } else { host.vips },
            watches: self.surroundings.watching == Some(host.id.node),
            unix_ms: host.unix_ms,
        })
    }

    fn run_hooks(&mut self, cores: &mut Cores, host: &mut Host<'_>, is_caught_up: bool) -> Checked {
        let (now, mut actions) = (host.now, Vec::new());
        for Attempt { run, passes, .. } in cores.attempts.extract_if(.., |attempt| attempt.ends <= now) {
            self.delivered.ended(host, &run, passes, &self.history)?;
            let result = if passes { Ok(()) } else { Err("it has failed".to_owned().into()) };
            actions.extend(cores.hooks.ended(&run, result, now));
        }
        if is_finishing(host)
            && !std::mem::replace(&mut cores.is_stopping, true)
            && (is_caught_up || !self.is(SKIP_EARLY_STOP))
        {
            self.with_inputs(host, is_caught_up, |inputs| cores.hooks.stop(inputs, now));
        }
        if now >= cores.next_idle_step || cores.hooks.is_busy(host.state.chronicle(), host.events) {
            cores.next_idle_step = if is_caught_up { now + BUSY_INTERVAL } else { now };
            actions.extend(self.with_inputs(host, is_caught_up, |inputs| cores.hooks.step(inputs, now)));
        }
        for action in actions {
            self.history.update(host.world);
            self.execute(cores, host, action)?;
        }
        if std::mem::replace(&mut cores.saved_changes, cores.hooks.changes()) != cores.hooks.changes() {
            let _ = cores.hooks.save(None).map(|stored| host.directory.write_json(files::HOOKS, &stored));
            self.delivered.has_begun(host);
            host.publish_report();
        }
        Ok(())
    }

    fn execute(&mut self, cores: &mut Cores, host: &Host<'_>, action: Action) -> Checked {
        match action {
            Action::Record { hook, severity, kind, what, why } => {
                host.events.record_kind(severity, &subject_of_hook(&hook), kind, what, why);
            }
            Action::Cancel { .. } if self.is(IGNORE_CANCEL) => {}
            Action::Cancel { hook, subject } => {
                let is_meant =
                    |it: &&mut Attempt| it.run.hook.name == hook && it.run.event.subject == subject;
                for attempt in cores.attempts.iter_mut().filter(is_meant) {
                    host.world.count("alerts: a stop cancels a run");
                    (attempt.ends, attempt.passes) = (attempt.ends.min(host.now + KILL_TIME), false);
                }
            }
            Action::Run(run) => {
                self.delivered.began(host, &run)?;
                let (takes, passes) = self.surroundings.attempt(host.id.node, &run);
                cores.attempts.push(Attempt { run, ends: host.now + takes, passes });
            }
        }
        Ok(())
    }

    /// The end of a process kills its runs, which may have had their effect.
    fn interrupt(&mut self, id: ProcessId, cores: Cores, world: &World) {
        for attempt in cores.attempts {
            self.delivered.interrupted(id.node, &attempt.run, self.surroundings.toss(), world);
        }
    }
}

/// Whether the node stops, and its addresses have left.
fn is_finishing(host: &Host<'_>) -> bool {
    host.world.node(host.id.node).operation.as_ref().is_some_and(|it| it.stage == Stage::Finishes)
}
