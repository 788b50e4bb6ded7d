//! The control threads of one process: they keep the view of the cluster, run the features, and make the node's report.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::shared::view::{ClusterView, Observation, ViewTracker};
use cygnet_daemon::types::report::{NodeReport, Phase};
use cygnet_ha::consensus::frame::Frame;
use cygnet_ha::consensus::{Committed, ProposeError, Status};
use cygnet_ha::vip::VipView;

use crate::clock::unix_ms;
use crate::digest;
use crate::feature::{AnyFeature, ProcessId};
use crate::host::{Host, Output, Results, Ticket};
use crate::ledger::{Checked, ensure};
use crate::reports::{Published, Received};
use crate::world::{Event, World};

/// The interval of the steps in which all features take part.
pub const STEP_INTERVAL: Duration = Duration::from_millis(100);

/// As in the daemon.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A process with this many steps in one moment is spinning.
const SPINS_MAX: u32 = 100;

/// The state of one process besides its log and its core of the elections. Its times are those of the machine's clock.
pub struct Daemon {
    pub id: ProcessId,
    pub phase: Phase,
    pub view: Arc<ClusterView>,
    pub status: Status,
    pub vips: Vec<VipView>,
    /// When the process started, by the world's clock.
    pub began: Time,
    /// The last report of this process.
    pub published: Option<Published>,
    pub(crate) received: BTreeMap<u64, Received>,
    pub(crate) results: Results,
    pub(crate) connection_frames: Vec<(u64, Vec<u8>)>,
    /// The features have ended, and only the log still runs.
    pub(crate) has_ended: bool,
    /// The scheduled step, by the world's clock.
    pub(crate) due: Option<Time>,
    started: Time,
    tracker: ViewTracker,
    tickets: Cell<Ticket>,
    next_step: Time,
    next_report: Time,
    /// The steps that single features have requested.
    wakes: BTreeMap<&'static str, Time>,
    /// The time of the last step, and the number of steps at that time.
    spins: (Time, u32),
}

impl Daemon {
    /// `lost`: the nodes that the old process of an upgrade had lost.
    pub(crate) fn new(id: ProcessId, began: Time, local: Time, status: Status, lost: BTreeSet<u64>) -> Self {
        Self {
            id,
            phase: Phase::Starting,
            view: Arc::default(),
            status,
            vips: Vec::new(),
            began,
            published: None,
            received: BTreeMap::new(),
            results: Results::new(),
            connection_frames: Vec::new(),
            has_ended: false,
            due: None,
            started: local,
            tracker: ViewTracker::new(lost),
            tickets: Cell::new(0),
            next_step: local,
            next_report: local,
            wakes: BTreeMap::new(),
            spins: (Time::ZERO, 0),
        }
    }

    pub(crate) fn next_ticket(&self) -> Ticket {
        self.tickets.replace(self.tickets.get() + 1)
    }

    /// The time as the features see it.
    fn uptime(&self, local: Time) -> Time {
        Time::ZERO + local.since(self.started)
    }

    fn update_view(&mut self, local: Time) {
        let report = |id| self.received.get(&id).map(|last| (Arc::clone(&last.report), last.age(local)));
        let observation = Observation::of(&self.status, self.phase, report);
        self.view = self.tracker.update(self.uptime(local), observation);
    }

    /// Whether the report is due, or outdated in a way that the daemon publishes at once.
    fn is_report_due(&self, local: Time) -> bool {
        let Some(Published { report, .. }) = &self.published else { return true };
        let has_role = |vip: &VipView| report.roles.get(&vip.name) == Some(&vip.role);
        self.next_report <= local
            || (report.phase, report.config_version) != (self.phase, self.status.version)
            || !self.vips.iter().all(has_role)
    }
}

impl World {
    pub fn daemon(&self, id: ProcessId) -> Option<&Daemon> {
        self.node(id.node).daemons().find(|daemon| daemon.id == id)
    }

    pub(crate) fn daemon_mut(&mut self, id: ProcessId) -> Option<&mut Daemon> {
        self.machine(id.node).parts_mut(id).map(|(.., daemon)| daemon)
    }

    pub(crate) fn host(&self, id: ProcessId) -> Option<Host<'_>> {
        let machine = self.node(id.node);
        let (process, _, daemon) = machine.parts(id)?;
        let local = machine.clock.at(self.now);
        Some(Host {
            id,
            now: daemon.uptime(local),
            unix_ms: unix_ms(local),
            view: &daemon.view,
            status: &daemon.status,
            state: process.state()?,
            vips: &daemon.vips,
            events: process.events(local),
            directory: &machine.directory,
            connection_frames: &daemon.connection_frames,
            world: self,
            daemon,
            output: Output::default(),
        })
    }

    /// Calls `call` for each feature of a process, and then carries out what the features have done.
    pub(crate) fn in_process(
        &mut self,
        id: ProcessId,
        call: impl FnMut(&mut dyn AnyFeature, &mut Host<'_>) -> Checked,
    ) -> Checked {
        let outputs = self.collect_outputs(id, |_| true, call)?;
        self.carry_out(id, outputs);
        Ok(())
    }

    fn collect_outputs(
        &mut self,
        id: ProcessId,
        is_due: impl Fn(&'static str) -> bool,
        mut call: impl FnMut(&mut dyn AnyFeature, &mut Host<'_>) -> Checked,
    ) -> Checked<Vec<(&'static str, Output)>> {
        let mut outputs = Vec::with_capacity(self.features.len());
        self.each_feature(|feature, world| {
            if !is_due(feature.name()) {
                return Ok(());
            }
            let Some(mut host) = world.host(id) else { return Ok(()) };
            call(feature, &mut host)?;
            outputs.push((feature.name(), host.output));
            Ok(())
        })?;
        Ok(outputs)
    }

    fn carry_out(&mut self, id: ProcessId, outputs: Vec<(&'static str, Output)>) {
        let (node, local) = (id.node, self.local(id.node));
        let has_log = self.node(node).has_log(id);
        for (name, output) in outputs {
            for (ticket, request) in output.requests {
                let process = self.machine(node).process.as_mut().filter(|_| has_log);
                match process.map(|process| process.input(request)) {
                    Some(true) => self.wake_raft(node),
                    Some(false) => self.deliver_result(id, ticket, Err(ProposeError::Busy)),
                    None => {
                        self.deliver_result(id, ticket, Err(ProposeError::Stopped("an upgrade".to_owned())));
                    }
                }
            }
            for (to, frame) in output.connection_frames {
                if has_log && self.network.send(node, to, Frame::Connections(frame)) {
                    self.pump(node, to);
                }
            }
            let Some((_, elections, daemon)) = self.machine(node).parts_mut(id) else { return };
            if let Some(wakes) = output.wakes {
                daemon.wakes.insert(name, daemon.started + wakes.since(Time::ZERO));
            }
            if output.publishes {
                daemon.next_report = local;
            }
            let Some(elections) = elections else { continue };
            let delays = output.delays_reclaim.is_some_and(|wanted| elections.delay_reclaim(local, wanted));
            if output.readiness.is_some_and(|wanted| elections.set_readiness(local, wanted)) {
                self.disturb();
                self.wake_vip(node);
            } else if delays {
                self.wake_vip(node);
            }
        }
        self.wake_daemon(id);
    }

    pub(crate) fn deliver_result(
        &mut self,
        id: ProcessId,
        ticket: Ticket,
        result: Result<Committed, ProposeError>,
    ) {
        if let Some(daemon) = self.daemon_mut(id) {
            daemon.results.insert(ticket, result);
        }
        // Without a delay, a feature that repeats a refused request at once would stop the world's clock.
        self.step_within(id, Duration::from_millis(1));
    }

    pub(crate) fn set_phase(&mut self, id: ProcessId, phase: Phase) {
        if let Some(daemon) = self.daemon_mut(id) {
            daemon.phase = phase;
        }
        self.step_within(id, Duration::ZERO);
    }

    /// Brings the next step of all features forward.
    pub(crate) fn step_within(&mut self, id: ProcessId, delay: Duration) {
        let latest = self.local(id.node) + delay;
        if let Some(daemon) = self.daemon_mut(id) {
            daemon.next_step = daemon.next_step.min(latest);
        }
        self.wake_daemon(id);
    }

    pub(crate) fn wake_daemon(&mut self, id: ProcessId) {
        let (now, machine) = (self.now, self.node(id.node));
        let (clock, runs) = (machine.clock, machine.runs());
        let Some(daemon) = self.daemon_mut(id).filter(|daemon| runs && !daemon.has_ended) else { return };
        let due = clock.when(daemon.wakes.values().copied().fold(daemon.next_step, Ord::min), now);
        if daemon.due.is_none_or(|scheduled| due < scheduled) {
            daemon.due = Some(due);
            self.at(due, Event::Step(id));
        }
    }

    /// Brings a process's status and views up to date.
    pub(crate) fn observe(&mut self, id: ProcessId) {
        let local = self.local(id.node);
        let Some(status) = self.status(id) else { return };
        let Some((_, elections, daemon)) = self.machine(id.node).parts_mut(id) else { return };
        daemon.status = status;
        daemon.vips = elections.map(|elections| elections.views(local)).unwrap_or_default();
        daemon.update_view(local);
    }

    pub(crate) fn step(&mut self, id: ProcessId) -> Checked {
        let (now, local, runs) = (self.now, self.local(id.node), self.node(id.node).runs());
        let Some(daemon) = self.daemon_mut(id).filter(|daemon| daemon.due == Some(now)) else {
            return Ok(());
        };
        daemon.due = None;
        if !runs || daemon.has_ended {
            return Ok(());
        }
        daemon.spins = (now, if daemon.spins.0 == now { daemon.spins.1 + 1 } else { 0 });
        let woken: Vec<&str> =
            daemon.wakes.extract_if(.., |_, wakes| *wakes <= local).map(|(name, _)| name).collect();
        ensure(daemon.spins.1 < SPINS_MAX, || format!("{woken:?} of node {} step without end", id.node))?;
        let is_for_all =
            daemon.next_step <= local || !daemon.results.is_empty() || !daemon.connection_frames.is_empty();
        if is_for_all {
            daemon.next_step = local + STEP_INTERVAL;
            daemon.wakes.clear();
        }
        let _ = self.node(id.node).directory.retry();
        self.observe(id);
        let is_due = |name: &'static str| is_for_all || woken.contains(&name);
        #[expect(
            clippy::redundant_closure_for_method_calls,
            reason = "a path would fix the lifetime of `dyn`"
        )]
        let outputs = self.collect_outputs(id, is_due, |feature, host| feature.step(host))?;
        if let Some(daemon) = self.daemon_mut(id) {
            daemon.results.clear();
            daemon.connection_frames.clear();
        }
        self.carry_out(id, outputs);
        if self.daemon(id).is_some_and(|daemon| daemon.is_report_due(local)) {
            self.make_report(id);
        }
        Ok(())
    }

    pub(crate) fn make_report(&mut self, id: ProcessId) {
        let (Some(host), local) = (self.host(id), self.local(id.node)) else { return };
        let readiness =
            self.node(id.node).parts(id).and_then(|(_, elections, _)| Some(elections?.readiness()));
        let readiness = readiness.unwrap_or_default();
        let mut report = NodeReport {
            ready: readiness.ready,
            ready_reason: readiness.reason,
            config_version: host.status.version,
            roles: host.vips.iter().map(|vip| (vip.name.clone(), vip.role)).collect(),
            unix_ms: host.unix_ms,
            phase: host.view.phase,
            unfit: host.view.unfit.clone(),
            ..NodeReport::default()
        };
        self.features.iter().for_each(|feature| feature.report(&host, &mut report));
        if let Some(daemon) = self.daemon_mut(id) {
            digest::add_json(&report);
            daemon.published = Some(Published { report: Arc::new(report), made: local });
            daemon.next_report = local + REPORT_INTERVAL;
        }
        if self.node(id.node).has_log(id) {
            (1..=self.plan.nodes).for_each(|to| self.queue_report(id.node, to));
        }
    }
}
