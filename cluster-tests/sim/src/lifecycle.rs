//! The start of a process, and its sudden end. `operation` has the orderly ones.

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::types::report::Phase;
use cygnet_ha::consensus::core::Begin;
use cygnet_ha::consensus::limits::TICK;
use cygnet_ha::state::{MemberRecord, Standing};

use crate::daemon::Daemon;
use crate::disk::is_simulated_fault;
use crate::elections::Elections;
use crate::fault_log::Fault;
use crate::feature::ProcessId;
use crate::kernel::Kernel;
use crate::ledger::{Checked, ensure};
use crate::machine::Pause;
use crate::mutation::Mutation;
use crate::process::Process;
use crate::world::{Event, World};

/// A process that was killed leaves its address to its guard for this long.
const GUARD_REACTS: Duration = Duration::from_millis(5);

/// What the old process of an upgrade passes on, besides the state of the features.
#[derive(Clone, Debug, Default)]
pub struct Inheritance {
    /// The virtual routers whose addresses it holds.
    pub held: BTreeSet<String>,
    /// The nodes that it has lost.
    pub lost: BTreeSet<u64>,
}

impl World {
    /// Starts the process of a node, unless it runs or the machine has no power.
    pub fn start(&mut self, node: u64) -> Checked {
        let machine = self.node(node);
        if !machine.admitted || !machine.powered || machine.process.is_some() || machine.paused.is_some() {
            return Ok(());
        }
        let Some(process) = self.open_log(node)? else {
            // The operator frees disk space, and tries again.
            let pause = Duration::from_millis(self.noise.between(500, 3000));
            self.after(pause, Event::Start { node });
            return Ok(());
        };
        if self.noise.per_mille(100) {
            let machine = self.machine(node);
            let life = u8::try_from((machine.life + 1) % 256).unwrap_or(0);
            machine.address.set_ip([10, 1, life, u8::try_from(node).unwrap_or(0)].into());
        }
        self.note(node, format_args!("starts"));
        self.disturb();
        let id = self.launch(node, process, None)?;
        self.notice_later(node, false);
        self.set_phase(id, Phase::Running);
        Ok(())
    }

    /// Opens the log for a new process; `None` if the disk does not allow that.
    pub(crate) fn open_log(&mut self, node: u64) -> Checked<Option<Process>> {
        let (listed, drawn, mut settings) = (self.listed(node), self.noise.next(), self.plan.core(node));
        let machine = self.node(node);
        if machine.had_log {
            settings.begin = Begin::Fetch;
        }
        if !machine.identity.is_empty() {
            let votes = |member: &&MemberRecord| member.id == node || member.standing == Standing::Voter;
            settings.voters = machine.identity.iter().filter(votes).map(|member| member.id).collect();
        }
        machine.disk.begin(self.now);
        match Process::start(
            settings,
            machine.disk.clone(),
            self.local(node),
            drawn,
            listed,
            machine.has_stored_removal,
            self.mutation,
        ) {
            Ok(process) => Ok(Some(process)),
            Err(error) => {
                self.note(node, format_args!("does not start: {error}"));
                ensure(is_simulated_fault(&error), || format!("node {node} does not start: {error}"))?;
                Ok(None)
            }
        }
    }

    /// Starts the core of the elections and the features of a new process, which becomes the machine's.
    pub(crate) fn launch(
        &mut self,
        node: u64,
        process: Process,
        inheritance: Option<Inheritance>,
    ) -> Checked<ProcessId> {
        let (now, local, mutation) = (self.now, self.local(node), self.mutation);
        let (vips, salt) = (self.plan.vips(node), self.noise.next());
        let (held, lost) = inheritance.map(|Inheritance { held, lost }| (held, lost)).unzip();
        let is_upgrade = held.is_some();
        let machine = self.machine(node);
        machine.life += 1;
        let id = ProcessId { node, life: machine.life };
        machine.elections =
            (!vips.is_empty()).then(|| Elections::new(local, node, vips, held, salt, mutation));
        machine.process = Some(process);
        if let Some(status) = self.log_status(node, false) {
            self.machine(node).daemon = Some(Daemon::new(id, now, local, status, lost.unwrap_or_default()));
        }
        self.observe(id);
        self.in_process(id, |feature, host| {
            feature.start(host, is_upgrade);
            Ok(())
        })?;
        let machine = self.machine(node);
        let wish = machine.wish;
        let output =
            machine.elections.as_mut().map(|elections| elections.begin(local, &mut machine.kernel, wish));
        self.introduce();
        self.log_opened(node)?;
        self.apply_output(node, output.unwrap_or_default())?;
        Ok(id)
    }

    /// Connects the process that has just opened the log to the other nodes.
    pub(crate) fn log_opened(&mut self, node: u64) -> Checked {
        let machine = self.machine(node);
        machine.active = None;
        machine.busy_until = machine.disk.busy_until();
        if let Some(reason) = machine.process.as_ref().and_then(Process::stopped).map(str::to_owned) {
            self.lose_voice(node, &reason)?;
        }
        self.wake_all(node);
        for (from, to) in self.network.pairs() {
            if from == node {
                self.after(TICK, Event::Connect { from, to });
            } else if to == node {
                // The kernel resets the connections of an earlier process.
                self.disconnect(from, to);
            }
        }
        self.check_start(node)
    }

    /// Kills the processes of a node, or cuts its power. Their pending writes may be lost.
    pub fn stop(&mut self, node: u64, power: bool) {
        self.note(node, format_args!("{}", if power { "loses power" } else { "is killed" }));
        self.faults.begin(Fault::Crash, node);
        let ids: Vec<ProcessId> = self.node(node).daemons().map(|daemon| daemon.id).collect();
        ids.into_iter().for_each(|id| self.kill_features(id));
        let (now, mut random) = (self.now, self.noise.fork());
        let machine = self.machine(node);
        if power {
            machine.powered = false;
            machine.kernel = Kernel::default();
            machine.boots += 1;
            machine.disk.lose_power(now, &mut random);
        } else {
            machine.disk.lose_process(now, &mut random);
        }
        let life = machine.life;
        if !power && self.mutation != Some(Mutation::NoGuard) {
            self.after(GUARD_REACTS, Event::Guard { node, life });
        }
        self.remove_processes(node);
    }

    pub(crate) fn kill_features(&mut self, id: ProcessId) {
        let mut features = std::mem::take(&mut self.features);
        features.iter_mut().for_each(|feature| feature.killed(id, self));
        self.features = features;
    }

    pub(crate) fn remove_processes(&mut self, node: u64) {
        let machine = self.machine(node);
        (machine.process, machine.elections, machine.daemon) = (None, None, None);
        (machine.predecessor, machine.operation) = (None, None);
        if machine.directory.lose_unwritten() {
            self.faults.strike(Fault::Disk, node, self.now);
        }
        self.disturb();
        self.close_links(node);
    }

    /// Ends the connections of a node. The other nodes notice that at once if its kernel can reach them.
    pub(crate) fn close_links(&mut self, node: u64) {
        let is_powered = self.node(node).powered;
        for (from, to) in self.network.pairs() {
            if from == node {
                if let Some(link) = self.network.link(from, to) {
                    link.close();
                }
            } else if to == node && is_powered && self.network.is_whole(from, to) {
                self.disconnect(from, to);
            } else if to == node {
                self.give_up_later(from, to);
            }
        }
    }

    pub(crate) fn guard(&mut self, node: u64, life: u64) {
        let local = self.local(node);
        let machine = self.machine(node);
        let ended = machine.process.is_none() && machine.life == life;
        let lapsed = machine.paused == Some(Pause::Process)
            && machine.life == life
            && machine.elections.as_ref().is_some_and(|elections| elections.lease_ends() <= local);
        if !ended && !lapsed {
            return;
        }
        let (held, notice_hash) = (machine.kernel.has(0), machine.kernel.death_notice);
        machine.kernel.clear(ended);
        if ended {
            self.send_death_notice(node, notice_hash);
        }
        if held {
            self.note(node, format_args!("the guard takes the address away"));
        }
    }

    /// Schedules all threads of a node anew, because their timers are due at other moments now.
    pub(crate) fn wake_all(&mut self, node: u64) {
        let machine = self.machine(node);
        (machine.raft_due, machine.vip_due) = (Time::ZERO, Time::ZERO);
        self.wake_raft(node);
        self.wake_vip(node);
        let ids: Vec<ProcessId> = self.node(node).daemons().map(|daemon| daemon.id).collect();
        for id in ids {
            if let Some(daemon) = self.daemon_mut(id) {
                daemon.due = None;
            }
            self.wake_daemon(id);
        }
    }
}
