//! ACME: the production core with the real log, against a model of an authority. `promises` has the invariants.

pub mod authority;
mod promises;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_config::parse_cluster;
use cygnet_daemon::features::acme::core::{Action, Renewer};
use cygnet_daemon::features::acme::duty::Inputs;
use cygnet_daemon::features::acme::ledger::FILE;
use cygnet_daemon::features::acme::record::{Challenge, ChallengeKind};
use cygnet_daemon::features::acme::step::{Cause, Step, StepError, StepResult, Task};
use cygnet_daemon::shared::view::ClusterView;
use cygnet_daemon::types::acme::AcmeCertificate;
use cygnet_daemon::types::report::{NodeReport, Phase};
use cygnet_ha::state::acme::ACME_RECORD_BYTES_MAX;
use cygnet_ha::state::{AcmeRecords, Kind, PutAcme};
use cygnet_ha::vip::Role;

use authority::Authority;
use promises::Promises;

use crate::clock::unix_ms;
use crate::feature::{Feature, Processes};
use crate::host::{Host, Ticket};
use crate::ledger::Checked;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

/// The names of the usual certificate.
pub const NAMES: &str = "a.example.org,b.example.org";
pub const ONE_AUTHORITY: &str = "[[acme]]\ndirectory = 'https://one.test/'\n";
pub const WITH_DNS: &str = "[[acme]]\ndirectory = 'https://one.test/'\ndns = ['/bin/dns']\n";

/// Planted faults. Random runs seldom meet these four, so scripted tests set them.
pub const FORGET_FILE: &str = "AcmeForgetsFile";
pub const DROP_ORDERS: &str = "AcmeDropsOrders";
pub const WAIT_FOR_QUORUM: &str = "AcmeWaitsForQuorum";
pub const IGNORE_LAGGING_PEERS: &str = "AcmeIgnoresLaggingPeers";
const RENEW_WITHOUT_HOLDER: &str = "AcmeRenewsWithoutHolder";

pub struct Acme {
    pub authority: Authority,
    /// The time that a scripted test has skipped, on all clocks that the cores and the authority see.
    skipped: Duration,
    /// The node whose operator is about to run `certificate renew`.
    pub command: Option<u64>,
    /// The number of responses of the authority and results of proposals so far.
    pub steps: usize,
    /// Whether the log refuses all writes, as too large.
    pub are_writes_refused: bool,
    cluster: Arc<ClusterConfig>,
    /// Whether the names lead to the virtual address, rather than to each node.
    has_vip: bool,
    /// When the authority's health changes or the operator acts next; `None` in a scripted test.
    next_event: Option<Time>,
    promises: Promises,
    random: Random,
    pub mutation: Option<&'static str>,
}

/// The driver of one process.
#[derive(Default)]
pub struct Process {
    pub renewer: Renewer,
    records: Arc<AcmeRecords>,
    phase: Phase,
    cluster: Arc<ClusterConfig>,
    next_poll: Option<Time>,
    actions: VecDeque<Action>,
    /// The driver does nothing else while it waits for the result.
    proposal: Option<(Ticket, PutAcme)>,
    calls: Vec<Call>,
}

/// A step on its way to the authority, or its result on the way back.
struct Call {
    task: Task,
    due: Time,
    result: Option<Result<StepResult, StepError>>,
}

impl Feature for Acme {
    const NAME: &'static str = "acme";
    const MUTATIONS: &'static [(&'static str, u64)] = &[(RENEW_WITHOUT_HOLDER, 2)];

    type Process = Process;
    type UpgradeData = ();

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        let is_scripted = plan.classes.is_empty();
        if !plan.has_fixed_members() || (random.per_mille(500) && !is_scripted && mutation.is_none()) {
            return None;
        }
        let has_vip = is_scripted || random.per_mille(750);
        let authorities = if !is_scripted && random.per_mille(300) { WITH_DNS } else { ONE_AUTHORITY };
        let lifetime = random.between(36, 72).cast_signed();
        let reuses_validations = !is_scripted && random.per_mille(300);
        let mut acme = Self {
            authority: Authority { lifetime, reuses_validations, ..Authority::default() },
            skipped: Duration::ZERO,
            command: None,
            steps: 0,
            are_writes_refused: false,
            cluster: Arc::default(),
            has_vip,
            next_event: (!is_scripted).then(|| plan.faults_begin + random.ms(0, 15_000)),
            promises: Promises::default(),
            random,
            mutation,
        };
        acme.configure(&[NAMES], authorities);
        Some(acme)
    }

    fn calm_time(&self) -> Duration {
        Duration::from_secs(20)
    }

    fn needs_more_time(&self, now: Time) -> bool {
        self.promises.awaits_replacement(now)
    }

    fn start(&mut self, host: &mut Host<'_>, _: Option<()>) -> Option<Process> {
        let mut process = Process { next_poll: Some(host.now), ..Process::default() };
        process.follow(host);
        self.restore(&mut process, host);
        (!host.is_witness()).then_some(process)
    }

    fn step(&mut self, process: &mut Process, host: &mut Host<'_>) -> Checked {
        self.serve_calls(process, host)?;
        let report = process.renewer.report();
        if let Some((ticket, put)) = &process.proposal {
            let Some(result) = host.result(*ticket) else { return Ok(()) };
            let put = put.clone();
            process.follow(host);
            process.renewer.on_proposed(
                &put,
                result.map(drop).map_err(|error| error.to_string()),
                self.now(host),
            );
            (process.proposal, process.next_poll) = (None, Some(host.now));
            self.steps += 1;
        }
        self.carry_out(process, host)?;
        while process.proposal.is_none() && self.take_inputs(process, host) {
            process.actions = self.with_core(process, host, Renewer::poll).into();
            process.next_poll = process.renewer.poll_interval().map(|interval| host.now + interval);
            self.carry_out(process, host)?;
        }
        if process.renewer.report() != report {
            host.publish_report();
        }
        if let Some(due) = process.calls.iter().map(|call| call.due).filter(|due| *due > host.now).min() {
            host.wake_at(due);
        }
        Ok(())
    }

    fn report(&self, process: &Process, _: &Host<'_>, report: &mut NodeReport) {
        report.acme = process.renewer.report();
    }

    fn upgrade_data(&mut self, _: &mut Process, _: &mut Host<'_>) {}

    fn tick(&mut self, processes: &mut Processes<Process>, world: &World) -> Checked {
        self.draw_event(processes, world);
        let unix = self.unix(world.now);
        let holders = world.balancers().filter(|node| if self.has_vip { node.holds() } else { node.runs() });
        let target = self.random.pick(&holders.map(|node| node.id).collect::<Vec<_>>()).copied();
        let responds = |challenge: &Challenge| {
            let mut there =
                processes.iter().filter(|(id, _)| Some(id.node) == target && world.node(id.node).runs());
            there.any(|(_, process)| process.has_challenge(challenge))
        };
        if self.authority.validate(world.now, unix, responds) {
            self.promises.on_unanswered(world)?;
        }
        self.promises.check(processes, &self.authority, (self.has_vip, unix), world)
    }

    fn finish(&mut self, _: &mut Processes<Process>, _: &World) -> Checked {
        self.promises.finish()
    }
}

impl Acme {
    /// Gives all nodes a configuration with one service for each list of names.
    pub fn configure(&mut self, names: &[&str], authorities: &str) {
        let address = if self.has_vip { "192.0.2.100" } else { "127.0.0.1" };
        let service = |(index, names): (usize, &&str)| {
            format!(
                "[[service]]\nname = 's{index}'\nlisten = ['{address}:{}']\ntls.certificate = 'acme:{names}'\n\
                 servers = ['10.0.0.1:80']\n",
                443 + index
            )
        };
        let services: String = names.iter().enumerate().map(service).collect();
        let text = format!("[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 1\n{services}{authorities}");
        self.cluster = Arc::new(parse_cluster(&text, "acme").expect("the settings are valid"));
        self.promises.watch(self.cluster.acme_certificates().into_iter().next().map(|(names, _)| names));
    }

    /// Exempts the first certificate from the promises about expiry, for a test in which the authority refuses it.
    pub fn unwatch(&mut self) {
        self.promises.watch(None);
    }

    /// Skips time, for a scripted test.
    pub fn skip(&mut self, time: Duration, now: Time) {
        self.skipped += time;
        self.promises.disturb(now);
    }

    /// The time of the authority, seconds since 1970.
    pub fn unix(&self, now: Time) -> i64 {
        (unix_ms(now + self.skipped) / 1000).cast_signed()
    }

    fn now(&self, host: &Host<'_>) -> Time {
        host.now + self.skipped
    }

    /// The certificates in a process's status.
    pub fn certificates(&self, process: &Process, now: Time) -> Vec<AcmeCertificate> {
        process.renewer.certificates(now + self.skipped, self.unix(now))
    }

    fn with_core<T>(
        &self,
        process: &mut Process,
        host: &Host<'_>,
        call: impl FnOnce(&mut Renewer, Inputs<'_>) -> T,
    ) -> T {
        let waits = self.mutation == Some(WAIT_FOR_QUORUM) && host.view.leader.is_none();
        let is_early = self.mutation == Some(RENEW_WITHOUT_HOLDER) && host.view.is_designated();
        let mut vips = if is_early { host.vips.to_vec() } else { Vec::new() };
        vips.iter_mut().for_each(|vip| vip.role = Role::Active);
        let in_sync = (self.mutation == Some(IGNORE_LAGGING_PEERS)).then(|| {
            let mut view = ClusterView::clone(host.view);
            for report in view.peers.iter_mut().filter_map(|peer| peer.last_report.as_mut()) {
                Arc::make_mut(report).acme = process.renewer.report();
            }
            view
        });
        let inputs = Inputs {
            now: self.now(host),
            unix: (host.unix_ms / 1000 + self.skipped.as_secs()).cast_signed(),
            view: in_sync.as_ref().unwrap_or(host.view),
            vips: if is_early { &vips } else { host.vips },
            cluster: &self.cluster,
            is_current: true,
            listens: !waits,
            events: host.events,
        };
        call(&mut process.renewer, inputs)
    }

    /// Passes the log, the results of steps and the operator's command to the core. Returns whether a poll is due.
    fn take_inputs(&mut self, process: &mut Process, host: &Host<'_>) -> bool {
        let mut is_due = process.follow(host) | process.next_poll.is_some_and(|due| due <= host.now);
        is_due |= std::mem::replace(&mut process.phase, host.view.phase) != host.view.phase;
        is_due |=
            !Arc::ptr_eq(&std::mem::replace(&mut process.cluster, Arc::clone(&self.cluster)), &self.cluster);
        let has_returned = |call: &mut Call| call.result.is_some() && call.due <= host.now;
        for Call { task, result, .. } in process.calls.extract_if(.., has_returned).collect::<Vec<_>>() {
            let Some(result) = result else { continue };
            if let Ok(StepResult::Downloaded(chain)) = &result {
                self.promises.on_downloaded(chain, host);
            }
            self.with_core(process, host, |renewer, inputs| renewer.finish(&task.id, result, inputs));
            is_due = true;
        }
        if self.command.take_if(|node| *node == host.id.node).is_some() {
            let is_accepted =
                self.with_core(process, host, |renewer, inputs| renewer.request("s0", inputs)).is_ok();
            host.note(format_args!("certificate renew is accepted: {is_accepted}"));
            if is_accepted {
                self.promises.on_command(process, &self.authority, host);
            }
            is_due = true;
        }
        is_due
    }

    /// Carries out the actions up to the next proposal.
    fn carry_out(&mut self, process: &mut Process, host: &mut Host<'_>) -> Checked {
        while process.proposal.is_none()
            && let Some(action) = process.actions.pop_front()
        {
            match action {
                Action::Restore => {
                    self.restore(process, host);
                    process.next_poll = Some(host.now);
                }
                Action::Save(unshared) => {
                    let error =
                        host.directory.write_json(FILE, &unshared).err().map(|error| error.to_string());
                    self.with_core(process, host, |renewer, inputs| renewer.on_saved(error, inputs));
                }
                Action::Run(task) => {
                    self.promises.on_step(&task, self.are_writes_refused, host)?;
                    process.calls.push(Call {
                        task: *task,
                        due: host.now + self.random.ms(2, 150),
                        result: None,
                    });
                }
                Action::Propose(put) => {
                    let content = if self.are_writes_refused {
                        vec![0; ACME_RECORD_BYTES_MAX + 1]
                    } else {
                        put.content.clone()
                    };
                    process.proposal =
                        Some((host.propose(Kind::PutAcme(PutAcme { content, ..put.clone() })), put));
                }
            }
        }
        Ok(())
    }

    /// Passes the steps that have arrived to the authority.
    fn serve_calls(&mut self, process: &mut Process, host: &Host<'_>) -> Checked {
        // In a scripted test, a validation is quicker than a takeover.
        let (world, slowest) = (host.world, if self.next_event.is_some() { 400 } else { 20 });
        for call in process.calls.iter_mut().filter(|call| call.result.is_none() && call.due <= host.now) {
            let (unix, validates) = (self.unix(world.now), world.now + self.random.ms(2, slowest));
            let mut result = self.authority.serve(host.id.node, &call.task, unix, validates);
            let url = call.task.step.order().map_or("", |order| &order.url);
            host.note(format_args!("acme: {} {url}: {}", name_of(&call.task.step), name_of(&result)));
            if self.mutation == Some(DROP_ORDERS) && self.promises.is_inherited(url, host) {
                result = Err(StepError::new(Cause::Refused, "unknown order"));
            }
            if result.is_ok() && matches!(call.task.step, Step::Finalize(_)) {
                self.promises.on_issued(url, &self.authority, self.skipped, host)?;
            }
            (call.result, call.due) = (Some(result), host.now + self.random.ms(2, 150));
            self.steps += 1;
        }
        Ok(())
    }

    fn restore(&self, process: &mut Process, host: &Host<'_>) {
        if self.mutation != Some(FORGET_FILE) {
            process.renewer.restore(host.directory.read_json(FILE));
        }
    }

    /// Begins or ends a fault of the authority, or has an operator request a renewal.
    fn draw_event(&mut self, processes: &Processes<Process>, world: &World) {
        let is_due = |due: &Time| *due <= world.now || (world.healed && !self.authority.is_well());
        if self.next_event.filter(is_due).is_none() {
            return;
        }
        let nodes: Vec<u64> = world.balancers().map(|node| node.id).collect();
        let (node, was_well) = (self.random.pick(&nodes).copied(), self.authority.is_well());
        (self.authority.outage, self.authority.cut_off, self.authority.failing) = (None, None, Vec::new());
        self.next_event = Some(world.now + self.random.ms(2000, 15_000));
        if world.healed {
            // The back-off before the first certificate outlasts the run, so the operator ends it after the repair.
            let waits = |it: &AcmeCertificate| it.not_after.is_none() && it.next_attempt_in_s > 0;
            let is_needed = processes.values().any(|it| self.certificates(it, world.now).iter().any(waits));
            (self.command, self.next_event) =
                (node.filter(|_| is_needed), Some(world.now + Duration::from_secs(3)));
            return;
        }
        match self.random.below(8) {
            _ if !was_well => {}
            0 => self.authority.outage = Some(StepError::new(Cause::Unavailable, "timeout")),
            1 => self.authority.cut_off = node,
            2 => self.authority.failing = vec![ChallengeKind::TlsAlpn],
            3..6 => self.command = node,
            _ => {}
        }
        world.note(0, format_args!("acme: the authority is well: {}", self.authority.is_well()));
    }
}

impl Process {
    /// Returns whether the records have changed.
    fn follow(&mut self, host: &Host<'_>) -> bool {
        let has_changed = self.records != *host.state.acme();
        if has_changed {
            self.records = Arc::clone(host.state.acme());
            self.renewer.follow(&self.records);
        }
        has_changed
    }

    fn has_challenge(&self, challenge: &Challenge) -> bool {
        let mut orders = self.renewer.ledger().renewals().filter_map(|(_, renewal)| renewal.order.as_ref());
        orders.any(|order| order.challenges.contains(challenge))
    }
}

/// The start of a value's debug form, for the trace.
fn name_of(value: &impl std::fmt::Debug) -> impl std::fmt::Display {
    std::fmt::from_fn(move |out| out.write_str(format!("{value:?}").split('{').next().unwrap_or_default()))
}
