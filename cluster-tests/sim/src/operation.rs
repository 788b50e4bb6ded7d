//! Orderly restarts and upgrades, in the steps of the daemon's `run` and `upgrade`. Any fault may strike between two steps.
//!
//! ```text
//!   restart:  Resigns ──> Finishes ──┐                               ┌──> exit, start
//!                                    ├──> SharesEvents ──> StepsDown ┤
//!   upgrade:  Waits ────> Prepares ──┘                               └──> Opens ──> Takes
//! ```

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_daemon::types::report::Phase;
use cygnet_ha::consensus::limits::{EVENTS_FLUSH_TIMEOUT, LEADER_TRANSFER_TIMEOUT};
use cygnet_ha::vip::core::Input as VipInput;
use cygnet_ha::vip::{Role, VipView};

use crate::dialogue::Dialogue;
use crate::elections::Elections;
use crate::feature::{End, ProcessId};
use crate::ledger::{Checked, ensure};
use crate::lifecycle::Inheritance;
use crate::machine::Predecessor;
use crate::process::Input;
use crate::world::{Event, World};

/// How often an operation checks whether its stage is over.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The daemon's limit for the elections at a stop.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(9);

/// How long an operation waits for a busy feature.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// The course of an upgrade.
#[derive(Clone, Copy, Debug)]
pub struct Upgrade {
    /// The time that the new program needs to start and to check its files.
    pub prepares: Duration,
    /// The time for which no process has the log.
    pub opens: Duration,
    /// The least time for which both processes run the features.
    pub takes: Duration,
    pub failure: Option<UpgradeFailure>,
}

impl Upgrade {
    /// An upgrade on an idle machine.
    pub const USUAL: Self = Self {
        prepares: Duration::from_millis(300),
        opens: Duration::from_millis(100),
        takes: Duration::from_millis(100),
        failure: None,
    };
}

/// How the new process of an upgrade fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeFailure {
    /// Before the old process closes the log.
    Refuses,
    /// In order, after it has opened the log.
    Withdraws,
    /// After it has opened the log.
    Crashes,
}

#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// The node stays down for this long.
    Restart(Duration),
    Upgrade(Upgrade),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The addresses leave.
    Resigns,
    /// Features finish their work.
    Finishes,
    /// The upgrade waits for busy features.
    Waits,
    /// The new program starts.
    Prepares,
    /// The last events go into the log.
    SharesEvents,
    /// A leader hands its leadership over.
    StepsDown,
    /// The old process has closed its log and its links.
    Opens,
    /// Both processes run, and the new one has the log.
    Takes,
}

/// A restart or an upgrade in progress.
#[derive(Clone, Debug)]
pub struct Operation {
    pub goal: Goal,
    pub stage: Stage,
    /// By the world's clock.
    pub began: Time,
    /// The process that stops or hands over.
    process: ProcessId,
    /// The start of the stage, by the machine's clock.
    since: Time,
    inheritance: Inheritance,
    dialogue: Dialogue,
}

impl World {
    /// Stops a node in order, and starts it again after `pause`.
    pub fn restart(&mut self, node: u64, pause: Duration) {
        let Some(id) = self.begin_operation(node, Goal::Restart(pause), Stage::Resigns) else { return };
        self.record(id, Severity::Info, "this node is stopping");
        self.set_phase(id, Phase::Stopping);
        self.disturb();
        self.send_to_core(id, VipInput::Stop);
    }

    /// Hands a node over to a new process.
    pub fn upgrade(&mut self, node: u64, upgrade: Upgrade) {
        self.begin_operation(node, Goal::Upgrade(upgrade), Stage::Waits);
    }

    pub(crate) fn draw_upgrade(&mut self) -> Upgrade {
        let failures = [UpgradeFailure::Refuses, UpgradeFailure::Withdraws, UpgradeFailure::Crashes];
        let slowest = if self.random.per_mille(200) { 7500 } else { 500 };
        Upgrade {
            prepares: self.ms(50, 800),
            opens: self.ms(20, slowest),
            takes: self.ms(20, 600),
            failure: self.random.pick(&failures).copied().filter(|_| self.random.per_mille(300)),
        }
    }

    fn begin_operation(&mut self, node: u64, goal: Goal, stage: Stage) -> Option<ProcessId> {
        let (began, since, machine) = (self.now, self.local(node), self.node(node));
        let process = machine.daemon.as_ref().filter(|_| machine.runs() && machine.operation.is_none())?.id;
        self.note(node, format_args!("begins: {goal:?}"));
        let (inheritance, dialogue) = (Inheritance::default(), Dialogue::new(since));
        self.machine(node).operation =
            Some(Operation { goal, stage, began, process, since, inheritance, dialogue });
        self.after(POLL_INTERVAL, Event::Advance { node, began });
        Some(process)
    }

    /// Moves an operation on, if its stage is over.
    pub(crate) fn advance(&mut self, node: u64, began: Time) -> Checked {
        let (machine, local) = (self.node(node), self.local(node));
        let Some(mut operation) = machine.operation.clone().filter(|operation| operation.began == began)
        else {
            return Ok(());
        };
        // The log is closed between two turns of its thread.
        let is_able = machine.runs() && machine.busy_until < self.now;
        self.after(POLL_INTERVAL, Event::Advance { node, began });
        if !is_able {
            return Ok(());
        }
        let (stage, lasted) = (operation.stage, local.since(operation.since));
        let next = match operation.goal {
            Goal::Restart(pause) => self.advance_restart(&operation, lasted, pause)?,
            Goal::Upgrade(upgrade) => self.advance_upgrade(&mut operation, lasted, upgrade)?,
        };
        if next != Some(stage) {
            self.note(node, format_args!("after {stage:?}: {next:?}"));
            self.machine(node).operation = next.map(|stage| Operation { stage, since: local, ..operation });
        }
        Ok(())
    }

    /// Returns the stage from now on; `None` at the end.
    fn advance_restart(
        &mut self,
        operation: &Operation,
        lasted: Duration,
        pause: Duration,
    ) -> Checked<Option<Stage>> {
        let (id, node) = (operation.process, operation.process.node);
        let has_resigned = self.node(node).elections.as_ref().is_none_or(Elections::has_ended);
        Ok(Some(match operation.stage {
            Stage::Resigns if has_resigned || lasted >= RESIGN_TIMEOUT => Stage::Finishes,
            Stage::Finishes if !self.is_busy(id) || lasted >= BUSY_TIMEOUT => {
                self.publish_last_report(id);
                self.end_features(id, End::Stop)?;
                Stage::SharesEvents
            }
            Stage::SharesEvents if self.has_shared_events(id, lasted) => self.step_down(id),
            Stage::StepsDown if self.has_stepped_down(id, lasted) => {
                self.note(node, format_args!("has stopped"));
                self.close_log(node)?;
                // The guard removes whatever the elections have left.
                self.machine(node).kernel.clear(true);
                self.remove_processes(node);
                self.after(pause, Event::Start { node });
                return Ok(None);
            }
            stage => stage,
        }))
    }

    /// Returns the stage from now on; `None` at the end.
    fn advance_upgrade(
        &mut self,
        operation: &mut Operation,
        lasted: Duration,
        upgrade: Upgrade,
    ) -> Checked<Option<Stage>> {
        let (old, node) = (operation.process, operation.process.node);
        let local = self.local(node);
        Ok(Some(match operation.stage {
            Stage::Waits if !self.is_busy(old) || lasted >= BUSY_TIMEOUT => {
                self.record(old, Severity::Info, "an upgrade was requested");
                self.set_phase(old, Phase::Upgrading);
                self.send_to_core(old, VipInput::Upgrading(true));
                operation.dialogue = Dialogue::new(local);
                Stage::Prepares
            }
            Stage::Prepares if lasted >= upgrade.prepares => {
                let refuses = upgrade.failure == Some(UpgradeFailure::Refuses);
                if !operation.dialogue.prepare(local, refuses) {
                    self.give_up_upgrade(old);
                    return Ok(None);
                }
                Stage::SharesEvents
            }
            Stage::SharesEvents if self.has_shared_events(old, lasted) => {
                self.publish_last_report(old);
                self.in_process(old, |feature, host| {
                    feature.upgrade_data(host);
                    Ok(())
                })?;
                self.step_down(old)
            }
            Stage::StepsDown if self.has_stepped_down(old, lasted) => {
                operation.inheritance = self.pass_state_on(old)?;
                operation.dialogue.go(local)?;
                Stage::Opens
            }
            Stage::Opens if lasted >= upgrade.opens => {
                // The new process may connect from now on.
                self.machine(node).operation = Some(Operation { stage: Stage::Takes, ..operation.clone() });
                if !self.launch_successor(node, operation.inheritance.clone())? {
                    self.resume(old)?;
                    return Ok(None);
                }
                Stage::Takes
            }
            Stage::Takes if lasted >= upgrade.takes => {
                let Some(new) = self.node(node).daemon.as_ref().map(|daemon| daemon.id) else {
                    return Ok(None);
                };
                let held = self
                    .vips_of(new)
                    .into_iter()
                    .filter(|vip| vip.role == Role::Active && vip.address_present);
                let has_all = operation.inheritance.held.is_subset(&held.map(|vip| vip.name).collect());
                match operation.dialogue.outcome(local, has_all, upgrade.failure.is_some())? {
                    None => return Ok(Some(Stage::Takes)),
                    Some(true) => self.settle(old, new)?,
                    Some(false) => self.undo(old, new, upgrade.failure == Some(UpgradeFailure::Crashes))?,
                }
                return Ok(None);
            }
            stage => stage,
        }))
    }

    fn record(&self, id: ProcessId, severity: Severity, what: &str) {
        if let Some(host) = self.host(id) {
            host.events.record(severity, "node", what, "");
        }
    }

    fn send_to_core(&mut self, id: ProcessId, input: VipInput) {
        let local = self.local(id.node);
        if let Some((_, Some(elections), _)) = self.machine(id.node).parts_mut(id) {
            elections.input(local, input);
        }
        self.wake_vip(id.node);
    }

    fn vips_of(&self, id: ProcessId) -> Vec<VipView> {
        let elections = self.node(id.node).parts(id).and_then(|(_, elections, _)| elections);
        elections.map(|elections| elections.views(self.local(id.node))).unwrap_or_default()
    }

    fn is_busy(&self, id: ProcessId) -> bool {
        self.host(id).is_some_and(|host| self.features.iter().any(|feature| feature.is_busy(&host)))
    }

    fn publish_last_report(&mut self, id: ProcessId) {
        self.observe(id);
        self.make_report(id);
    }

    fn end_features(&mut self, id: ProcessId, end: End) -> Checked {
        self.observe(id);
        self.in_process(id, |feature, host| {
            feature.end(host, end);
            Ok(())
        })?;
        if let Some(daemon) = self.daemon_mut(id) {
            daemon.has_ended = true;
        }
        Ok(())
    }

    fn has_shared_events(&mut self, id: ProcessId, lasted: Duration) -> bool {
        let has_quorum = self.status(id).is_some_and(|status| status.quorum);
        let are_waiting = self.host(id).is_some_and(|host| {
            host.events.count_shared(host.state.chronicle().known(id.node, host.events.life())) > 0
        });
        !has_quorum || !are_waiting || lasted >= EVENTS_FLUSH_TIMEOUT
    }

    fn step_down(&mut self, id: ProcessId) -> Stage {
        if let Some(to) = self.status(id).and_then(|status| status.next_leader()) {
            self.send_input(id.node, Input::Transfer { to });
        }
        Stage::StepsDown
    }

    fn has_stepped_down(&mut self, id: ProcessId, lasted: Duration) -> bool {
        self.status(id).and_then(|status| status.next_leader()).is_none() || lasted >= LEADER_TRANSFER_TIMEOUT
    }

    /// Closes the log and the links of the machine's process.
    fn close_log(&mut self, node: u64) -> Checked {
        let (now, local) = (self.now, self.local(node));
        self.flush_reports(node);
        self.close_links(node);
        self.change_views();
        let machine = self.machine(node);
        machine.disk.begin(now);
        let (life, effects) = (machine.life, machine.process.as_mut().map(|process| process.suspend(local)));
        self.release(node, life, effects.unwrap_or_default())
    }

    fn pass_state_on(&mut self, old: ProcessId) -> Checked<Inheritance> {
        self.close_log(old.node)?;
        let held = self.vips_of(old).into_iter().filter(|vip| vip.role == Role::Active).map(|vip| vip.name);
        let lost = self.daemon(old).map(|daemon| daemon.view.lost()).unwrap_or_default();
        Ok(Inheritance { held: held.collect(), lost })
    }

    /// False if the new process cannot open the log.
    fn launch_successor(&mut self, node: u64, inheritance: Inheritance) -> Checked<bool> {
        let Some(successor) = self.open_log(node)? else { return Ok(false) };
        let machine = self.machine(node);
        let (elections, seen) = (machine.elections.take(), machine.kernel.seen);
        let parts = machine.process.take().zip(machine.daemon.take());
        machine.predecessor = parts.map(|(process, daemon)| Predecessor { process, elections, daemon, seen });
        self.launch(node, successor, Some(inheritance))?;
        self.notice(node);
        Ok(true)
    }

    /// The new process has taken over.
    fn settle(&mut self, old: ProcessId, new: ProcessId) -> Checked {
        let (node, local) = (new.node, self.local(new.node));
        self.note(node, format_args!("is upgraded"));
        self.end_features(old, End::Retire)?;
        let machine = self.machine(node);
        let old_elections = machine.predecessor.take().and_then(|old| old.elections);
        if let Some(elections) = &mut machine.elections {
            if let Some(old_elections) = old_elections {
                elections.input(local, old_elections.cede(local));
            }
            elections.settle(local, &mut machine.kernel);
        }
        if !machine.holds() {
            // The delay before a preemption begins anew.
            self.stir();
        }
        self.introduce();
        self.record(new, Severity::Info, "the new process took over");
        self.set_phase(new, Phase::Running);
        self.wake_vip(node);
        Ok(())
    }

    /// Ends the new process, and gives the log back to the old one.
    fn undo(&mut self, old: ProcessId, new: ProcessId, has_crashed: bool) -> Checked {
        let (node, now, mut random) = (old.node, self.now, self.noise.fork());
        if has_crashed {
            self.kill_features(new);
            self.close_links(node);
            self.node(node).disk.lose_process(now, &mut random);
        } else {
            self.end_features(new, End::Withdraw)?;
            self.close_log(node)?;
        }
        let machine = self.machine(node);
        let predecessor = machine.predecessor.take();
        ensure(predecessor.is_some(), || format!("node {node} has lost its old process"))?;
        if let Some(Predecessor { process, elections, daemon, seen }) = predecessor {
            (machine.process, machine.elections, machine.daemon) = (Some(process), elections, Some(daemon));
            machine.kernel.seen = seen;
        }
        self.resume(old)
    }

    /// Opens the log of the old process again.
    fn resume(&mut self, old: ProcessId) -> Checked {
        let (node, now, local) = (old.node, self.now, self.local(old.node));
        let machine = self.machine(node);
        machine.life += 1;
        machine.disk.begin(now);
        if let Some(process) = &mut machine.process {
            process.resume(machine.disk.clone(), machine.has_stored_removal, local);
        }
        self.log_opened(node)?;
        self.give_up_upgrade(old);
        // The old core of the elections has missed what the new one was given.
        self.introduce();
        self.notice(node);
        self.apply_wish(node);
        Ok(())
    }

    fn give_up_upgrade(&mut self, old: ProcessId) {
        self.note(old.node, format_args!("goes on with the old process"));
        self.record(old, Severity::Alert, "the new program does not take over");
        self.set_phase(old, Phase::Running);
        self.send_to_core(old, VipInput::Upgrading(false));
    }
}
