//! All decisions about servers, as one state machine. Pure.
//!
//! The plan, the view of the cluster and the outcomes of checks go in. Checks to run, this node's report and a [`Round`] of
//! actions come out. Admissions are set in the plan, where the workers read them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::{Time, milliseconds};
use cygnet_config::model::{ClusterConfig, Endpoint, Role, Vip};
use cygnet_config::size::Size;
use cygnet_traffic::availability::{self, Evidence};
use cygnet_traffic::health::probe::Target;
use cygnet_traffic::health::{
    ActiveReport, Cause, CheckHistory, CheckOutcome, CheckedServer, Checks, Decision, Flip, Health,
    Inherited, Now, Pool, State, Ticket, Writers,
};
use cygnet_traffic::plan::Plan;

use super::connect_test::{Results, TestResult, TestTarget};
use super::peers::{Contact, Duty};
use super::port_test::schedule::{Hosts, PortResult, PortTest, RecentErrors};
use super::rotation::Rotation;
use super::saved::{Claims, Saved, UpgradeData, follow_renames};
use super::server::{ForwardedFlows, Server};
use super::service::{EjectionChange, Service, Upstream, is_shared, key};
use super::target::target;
use super::{Key, inherited, local};
use crate::shared::ability::vips_of;
use crate::shared::view::ClusterView;
use crate::types::health::{
    CLAIMS_REPORTED, FAILED_REPORTED, FailedServer, HealthReport, Passing, TERMS_REPORTED, WAVERING_REPORTED,
};

/// How often the core needs a view of the cluster.
pub const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two rounds of decisions, so that a thousand servers that fail together cost few rounds.
const DECISION_GAP: Duration = Duration::from_millis(20);
/// In a large configuration, each observation decides again for only this many of the servers that no clock or peer affects.
const SWEEP_SERVERS: usize = 256;
/// A connect test counts as `rise = 1` and `fall = 2`.
const TEST_ROWS: (u32, u32) = (1, 2);
/// Maximum number of failed connect tests that an upgrade passes on. Its message has a limit.
const HANDED_TESTS_MAX: usize = 1024;
/// The same for the servers that have failed clients.
const HANDED_FAILURES_MAX: usize = 256;

pub struct Core {
    pub(super) checks: Checks,
    /// The checks of servers and of local programs.
    pub(super) targets: HashMap<Key, Arc<Target>>,
    pub(super) services: Vec<Service>,
    pub(super) contact: Contact,
    positions: HashMap<Arc<str>, usize>,
    /// Identifies the list of servers between nodes.
    digest: u64,
    /// The claims of an earlier process, until their services are configured.
    stored: Claims,
    /// The current and former primaries of an earlier process, until their services are configured.
    inherited: Vec<Upstream>,
    /// The failed connect tests of an earlier process, likewise.
    inherited_tests: BTreeMap<String, String>,
    /// The servers that have failed the clients of an earlier process, likewise.
    inherited_failures: Vec<FailedServer>,
    contexts: local::Contexts,
    due: Due,
    /// The position of the service at which the next sweep begins.
    swept: usize,
    tests: Rotation,
    /// Whether a round of connect tests has ended. In a large configuration it covers only some servers.
    has_tested: bool,
    /// Only a pass of a check that began at this time or later ends the wait for a service.
    pub(super) awaited_since: Time,
    tested_hosts: Hosts,
    decided: Time,
    round: Round,
}

/// The services whose state must be decided again.
enum Due {
    All,
    /// Their positions. A new plan makes all due.
    Only(BTreeSet<usize>),
}

/// The actions that follow from new decisions.
#[derive(Default)]
pub struct Round {
    /// The changes of checks' verdicts, for events.
    pub(super) flips: Vec<(Key, Flip)>,
    /// The changes by passive checks, for events.
    pub(super) ejections: Vec<EjectionChange>,
    /// Servers whose sessions are to end now, with the state that is the reason.
    pub ending: Vec<(Upstream, Health)>,
    /// A decision, a claim or the set of servers has changed.
    pub has_changed: bool,
    /// The end of a split would make writers wait, so the elections must signal it, and delay their announcement.
    pub delays_reclaim: bool,
}

impl Core {
    /// `seed` has to differ between nodes, so that they do not check at the same moments.
    #[must_use]
    pub fn new(now: Time, seed: u64, Saved { mut stored, upgrade_data }: Saved) -> Self {
        let contact = Contact::new(now, upgrade_data.as_ref());
        let (mut checks, mut inherited) = (Checks::new(seed), Vec::new());
        let mut inherited_tests = BTreeMap::new();
        let mut inherited_failures = Vec::new();
        if let Some(upgrade_data) = upgrade_data {
            checks = checks.inheriting(Inherited::new(upgrade_data.states, upgrade_data.checked));
            let UpgradeData { claims, primaries, former_primaries, failed_tests, failed, .. } = upgrade_data;
            inherited_failures = failed;
            inherited_tests = failed_tests;
            stored = claims.unwrap_or(stored);
            inherited.extend(primaries.into_iter().chain(former_primaries).map(
                |(service, name, address)| Upstream {
                    key: (service.into(), name.into()),
                    address: address.into(),
                    state: None,
                },
            ));
        }
        let (targets, services, positions, contexts, round) = Default::default();
        Self {
            checks,
            targets,
            services,
            contact,
            positions,
            digest: 0,
            stored,
            inherited,
            inherited_tests,
            inherited_failures,
            contexts,
            due: Due::All,
            swept: 0,
            tests: Rotation::default(),
            has_tested: false,
            awaited_since: Time::ZERO,
            tested_hosts: Hosts::default(),
            decided: Time::ZERO,
            round,
        }
    }

    /// The state for a process that takes over now.
    #[must_use]
    pub fn upgrade_data(&self, now: Time) -> UpgradeData {
        let entry = |it: Upstream| Some((it.key.0.to_string(), it.key.1.to_string(), it.address.inet()?));
        let not_up = self.checks.not_up().into_iter();
        let states = Vec::from_iter(
            not_up.map(|(service, server, state)| (service.to_string(), server.to_string(), state)),
        );
        let failed = self
            .services
            .iter()
            .flat_map(|it| it.plan.servers.iter().filter_map(|server| inherited::describe(&it.plan, server)));
        UpgradeData {
            failed: failed.take(HANDED_FAILURES_MAX).collect(),
            claims: Some(self.claims()),
            states,
            checked: Some(self.checks.fingerprints()),
            failed_tests: self.failed_tests(),
            primaries: self.services.iter().filter_map(Service::writer).filter_map(entry).collect(),
            former_primaries: self.services.iter().flat_map(Service::former).filter_map(entry).collect(),
            holds: self.contact.duty.holds,
            doubts_primary: self.doubts_primary(),
            writers_wait_ms: Some(milliseconds(self.contact.remaining_wait(now))),
        }
    }

    fn failed_tests(&self) -> BTreeMap<String, String> {
        let failure = |server: &Server| {
            let test = server.test.as_ref().filter(|test| test.state() == State::Down)?;
            Some((server.tested.as_ref()?.label(), test.reason()?.to_string()))
        };
        let all: BTreeMap<_, _> =
            self.services.iter().flat_map(|it| &it.servers).filter_map(failure).collect();
        all.into_iter().take(HANDED_TESTS_MAX).collect()
    }

    /// Records the failures of an earlier process. An idle server of a large configuration would count as up for minutes.
    fn inherit_tests(&mut self, now: Time) {
        if self.services.is_empty() || self.inherited_tests.is_empty() {
            return;
        }
        let reasons = std::mem::take(&mut self.inherited_tests);
        let targets = self.services.iter().flat_map(|it| &it.servers).filter_map(|it| it.tested.as_ref());
        let failure = |target: &TestTarget| {
            reasons.get(&target.label()).map(|reason| (target.clone(), target.failure_for(reason)))
        };
        let round: Results = targets.filter_map(failure).collect();
        let (_, fall) = TEST_ROWS;
        for _ in 0..fall {
            self.record_tests((now, now), &round);
        }
    }

    fn inherit_failures(&mut self, worker_time: Time) {
        if self.services.is_empty() {
            return;
        }
        for failed in std::mem::take(&mut self.inherited_failures) {
            if let Some(service) = self.service(&failed.service) {
                service.inherit_failure(&failed, worker_time);
            }
        }
    }

    /// The part of the state that must be on disk.
    #[must_use]
    pub fn claims(&self) -> Claims {
        let claims = self
            .services
            .iter()
            .filter_map(|service| Some((service.plan.name.to_string(), service.pool.claim()?)));
        claims.chain(self.stored.clone()).collect()
    }

    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.services.get(*self.positions.get(name)?)
    }

    pub(super) fn service_mut(&mut self, name: &str) -> Option<&mut Service> {
        self.services.get_mut(*self.positions.get(name)?)
    }

    pub(super) fn server(&self, service: &str, name: &str) -> Option<&Server> {
        let service = self.service(service)?;
        service.servers.get(service.position(name)?)
    }

    /// The state of a server. One that is in no plan yet counts as up.
    #[must_use]
    pub fn decision(&self, service: &str, server: &str) -> Decision {
        self.server(service, server).map(|server| server.decision).unwrap_or_default()
    }

    /// The services and local programs for which the checks or connect tests since `awaited_since` have yet to show whether they work.
    pub(super) fn awaited(&self) -> BTreeSet<String> {
        let programs = self.targets.keys().filter(|key| {
            let is_open = |it: &CheckHistory| it.is_awaited() || it.is_unconfirmed_since(self.awaited_since);
            self.service(&key.0).is_none() && self.checks.verdict(key).is_some_and(is_open)
        });
        let services = self
            .services
            .iter()
            .filter(|service| service.is_awaited(&self.checks, self.has_tested, self.awaited_since));
        programs
            .map(|(name, _)| name)
            .chain(services.map(|it| &it.plan.name))
            .map(ToString::to_string)
            .collect()
    }

    /// The services of whose servers this node could not run the last check or connect test of any.
    pub(super) fn unchecked(&self) -> Vec<Arc<str>> {
        let unchecked = self.services.iter().filter(|service| service.is_unchecked(&self.checks));
        unchecked.map(|service| Arc::clone(&service.plan.name)).collect()
    }

    /// The deposed primaries of a service whose writers are refused.
    #[must_use]
    pub fn refused(&self, service: &str) -> Vec<String> {
        self.service(service)
            .into_iter()
            .flat_map(|service| service.pool.refused())
            .map(str::to_owned)
            .collect()
    }

    /// Gives the writers to one of [`Self::refused`]. Returns whether `server` is one of them.
    pub fn reinstate(&mut self, now: Now, worker_time: Time, service: &str, server: &str) -> bool {
        let is_done =
            self.service_mut(service).is_some_and(|service| service.pool.reinstate(server, now.unix_ms));
        if is_done {
            self.decide_all(now, worker_time);
        }
        is_done
    }

    /// Takes over the servers of a plan, and decides their admissions. `worker_time` is the clock of the blacklist.
    pub fn configure(&mut self, now: Now, worker_time: Time, plan: &Plan, cluster: &ClusterConfig) {
        let before = std::mem::take(&mut self.services).into_iter();
        // A service keeps its state under another name, and its name may have gone to another service.
        let mut before: HashMap<_, Service> =
            before.map(|service| (service.plan.state.serial, service)).collect();
        if !self.stored.is_empty() {
            let writers = plan.services.iter().filter(|service| service.settings.role() == Role::Primary);
            let servers = writers.flat_map(|service| {
                service.servers.iter().map(|server| (service.name.to_string(), server.address.to_string()))
            });
            self.stored = follow_renames(std::mem::take(&mut self.stored), servers);
        }
        let (mut offset, referrers) = (0, cluster.referrers());
        let mut returned = Vec::new();
        for plan in &plan.services {
            let vips = vips_of(cluster, &referrers, &plan.settings);
            let mut service = Service::new(plan, vips, offset);
            match before.remove(&plan.state.serial) {
                Some(old) => returned.extend(service.inherit_from(old, worker_time)),
                None => service.pool = Pool::resuming(self.stored.remove(&*plan.name)),
            }
            plan.servers.iter().for_each(|server| server.state.set_removed(false));
            service.inherit(&self.inherited);
            self.services.push(service);
            offset += plan.servers.len();
        }
        // A node applies an empty plan before its first configuration.
        if !self.services.is_empty() {
            self.stored.clear();
            self.inherited.clear();
        }
        self.positions = plan.services.iter().map(|service| Arc::clone(&service.name)).zip(0..).collect();
        let servers = plan
            .services
            .iter()
            .flat_map(|service| service.servers.iter().map(move |server| (service, server)));
        self.digest = Passing::digest(
            servers.map(|(service, server)| format!("{} {} {}", service.name, server.name, server.address)),
        );
        self.schedule(now.time, plan, &cluster.vips);
        let mut tested = Vec::new();
        for (position, service) in self.services.iter().enumerate() {
            tested.extend(
                service.servers.iter().filter_map(|server| Some((server.tested.as_ref()?, position))),
            );
        }
        self.tests.configure(&tested, self.is_large());
        self.hasten(now.time, &returned);
        self.inherit_tests(now.time);
        self.inherit_failures(worker_time);
        self.decide_all(now, worker_time);
    }

    /// Checks servers as soon as possible. A drained one was probably restarted, so its last result means little.
    fn hasten(&mut self, now: Time, servers: &[Key]) {
        let tested = servers.iter().filter_map(|(service, name)| self.server(service, name)?.tested.clone());
        let tested: Vec<TestTarget> = tested.collect();
        self.tests.hasten(tested.iter());
        for key in servers {
            self.checks.hasten(now, key);
        }
    }

    fn is_large(&self) -> bool {
        let servers = self.services.last().map_or(0, |last| last.offset + last.servers.len());
        Size { services: self.services.len(), servers }.is_large()
    }

    fn schedule(&mut self, now: Time, plan: &Plan, vips: &[Vip]) {
        let checked = plan.services.iter().filter_map(|service| Some((service, service.check.as_ref()?)));
        let targets = checked.flat_map(|(service, check)| {
            service
                .servers
                .iter()
                .enumerate()
                .map(move |(position, server)| (key(service, server), target(service, position, check)))
        });
        let targets: Vec<(Key, Target)> = targets.chain(self.contexts.targets(vips)).collect();
        let wanted = targets.iter().map(|((service, server), target)| CheckedServer {
            service: Arc::clone(service),
            server: Arc::clone(server),
            address: target.address.clone(),
            check: Arc::clone(&target.check),
        });
        self.checks.configure(now, wanted);
        self.targets = targets.into_iter().map(|(key, target)| (key, Arc::new(target))).collect();
    }

    /// The targets of the next round of connect tests.
    #[must_use]
    pub fn next_tests(&self) -> Vec<TestTarget> {
        let servers = self.services.iter().filter(|it| it.is_volatile).flat_map(|service| &service.servers);
        let blacklisted = servers.filter(|server| server.decision.cause == Cause::Blacklist);
        let busy = self.services.iter().flat_map(Service::busy_targets);
        self.tests.next_round(blacklisted.filter_map(|server| server.tested.as_ref()), busy)
    }

    /// The targets that are most likely to pass, without those of drained servers; `None` if the service has none.
    pub(super) fn best_targets(&self, service: &str, count: usize) -> Option<Vec<TestTarget>> {
        let servers = self.service(service)?.servers.iter();
        let mut servers: Vec<&Server> = servers.filter(|it| it.decision.health != Health::Drained).collect();
        servers.sort_by_key(|server| !server.decision.health.is_usable());
        let targets: Vec<_> = servers.iter().filter_map(|server| server.tested.clone()).take(count).collect();
        (!targets.is_empty()).then_some(targets)
    }

    /// Takes the results of a round, with its start and its end.
    pub fn record_tests(&mut self, times: (Time, Time), round: &Results) {
        self.tests.record(round);
        self.has_tested |= !round.is_empty();
        let tested: BTreeSet<usize> =
            round.keys().flat_map(|target| self.tests.services_of(target)).collect();
        for position in tested {
            let mut has_news = false;
            for server in &mut self.services[position].servers {
                let Some(outcome) = server.tested.as_ref().and_then(|target| round.get(target)).cloned()
                else {
                    continue;
                };
                if matches!((&server.tested, &outcome), (Some(TestTarget::Host(_)), TestResult::Skipped(_))) {
                    // The host may never be testable again, so its last state must not stay.
                    has_news |= server.test.take().is_some();
                    continue;
                }
                if outcome.has_failed() {
                    let refuses = outcome.is_refusal();
                    has_news |= server.refuses != refuses;
                    server.refuses = refuses;
                }
                let test = server.test.get_or_insert_with(|| CheckHistory::assumed(times.0, State::Up));
                has_news |= test.take(times, TEST_ROWS, outcome.into()).is_some() || test.is_uncertain();
            }
            if let Due::Only(due) = &mut self.due
                && has_news
            {
                due.insert(position);
            }
        }
        self.sweep(|_| false);
    }

    /// The tests of UDP ports to run now. Each result must be passed to [`Self::record_port_test`].
    pub fn start_port_tests(&mut self, now: Time, worker_time: Time) -> Vec<PortTest> {
        let mut tests = Vec::new();
        for service in self.services.iter().filter(|service| service.is_volatile) {
            for (position, server) in service.servers.iter().enumerate() {
                if server.gets_port_tests() {
                    tests.extend(server.port_tests.next_test(&service.plan, position));
                }
            }
        }
        if tests.is_empty() {
            return tests;
        }
        let errors = self.recent_errors(now, worker_time);
        self.tested_hosts.start(tests, &errors, worker_time)
    }

    fn recent_errors(&self, now: Time, worker_time: Time) -> RecentErrors {
        let mut errors = RecentErrors::new();
        for service in &self.services {
            service.add_recent_errors(&self.checks, now, worker_time, &mut errors);
        }
        errors
    }

    pub fn record_port_test(&mut self, test: &PortTest, result: PortResult, now: Time, worker_time: Time) {
        let errors = self.recent_errors(now, worker_time);
        let result = self.tested_hosts.finish(test, result, &errors, worker_time);
        let Some(service) = self.service_mut(&test.service) else { return };
        let Some(position) = service.position(&test.server) else { return };
        let Service { plan, servers, .. } = service;
        if plan.servers[position].state.outage(&plan.settings) != Some(test.outage) {
            return;
        }
        let is_one_way =
            !servers.iter().flat_map(|server| &server.udp).any(|udp| udp.datagrams.has_responded());
        if let Some(evidence) =
            servers[position].port_tests.record(result, test.outage, is_one_way, &plan.settings, worker_time)
        {
            plan.report(position, evidence, worker_time);
        }
    }

    /// Adds flows that the kernel has forwarded to the server at `address`.
    pub fn count_forwarded(
        &mut self,
        service: &str,
        address: SocketAddr,
        flows: ForwardedFlows,
        worker_time: Time,
    ) {
        let Some(Service { plan, servers, .. }) = self.service_mut(service) else { return };
        let Some(position) = plan.servers.iter().position(|it| it.address.inet() == Some(address)) else {
            return;
        };
        if plan.settings.is_data_port(&plan.servers[position].settings, address.port()) {
            return;
        }
        servers[position].udp.get_or_insert_default().forwarded.add(flows);
        // The counts arrive late, so outside a trial they may be older than the failure.
        if plan.servers[position].state.availability(&plan.settings, worker_time)
            != availability::State::OnTrial
        {
            return;
        }
        if flows.responded > 0 {
            plan.report(position, Evidence::Works, worker_time);
        } else if flows.begun > 0 {
            plan.report(position, Evidence::TrialBegan, worker_time);
        }
    }

    /// Makes the services due whose decisions may have changed without a check, and some of the others in turn.
    fn sweep(&mut self, is_affected: impl Fn(&Service) -> bool) {
        if !self.is_large() {
            self.due = Due::All;
        }
        let Due::Only(due) = &mut self.due else { return };
        let rest = self.services.get(self.swept..).filter(|rest| !rest.is_empty()).unwrap_or(&self.services);
        let count = rest.partition_point(|service| service.offset < rest[0].offset + SWEEP_SERVERS);
        self.swept = self.services.len() - rest.len() + count;
        due.extend(self.swept - count..self.swept);
        for (position, service) in self.services.iter().enumerate() {
            if service.is_volatile || is_affected(service) {
                due.insert(position);
            }
        }
    }

    /// The checks to run now. Each outcome must be passed to [`Self::record`].
    pub fn start_checks(&mut self, now: Time) -> Vec<Ticket> {
        self.checks.start(now)
    }

    pub fn record(&mut self, now: Time, ticket: Ticket, outcome: CheckOutcome) {
        let was_refused = matches!(outcome, CheckOutcome::Refused(_));
        let flip = self.checks.result(now, &ticket, outcome);
        let key = (ticket.service, ticket.server);
        if was_refused && let Some((service, target)) = self.service(&key.0).zip(self.targets.get(&key)) {
            service.record_refusal(&key.1, &target.address);
        }
        if let Due::Only(services) = &mut self.due
            && (flip.is_some() || self.checks.is_watched(&key))
        {
            services.extend(self.positions.get(&key.0));
        }
        self.round.flips.extend(flip.map(|flip| (key, flip)));
    }

    /// Notes that an input in the plan has changed, such as the blacklist.
    pub fn invalidate(&mut self) {
        self.sweep(Service::has_failures);
    }

    /// Takes the view of the cluster, every [`OBSERVE_INTERVAL`] and when [`Duty::split_ends`] changes. `has_old_sessions`: a
    /// process from before an upgrade has sessions to this server.
    pub fn observe(
        &mut self,
        now: Time,
        view: &ClusterView,
        duty: Duty,
        has_old_sessions: impl Fn(&Key, &Endpoint) -> bool,
    ) {
        let Self { checks, services, positions, contact, .. } = self;
        contact.update(now, view, duty);
        checks.set_alone(now, contact.is_alone);
        // A standby checks less often while it agrees with the active node.
        let flips = checks.follow(now, |key| {
            let heard = || {
                let active = contact.active()?;
                let service =
                    services.get(*positions.get(&key.0)?).filter(|service| !service.vips.is_empty())?;
                let server = service.plan.servers.get(service.position(&key.1)?)?;
                let is_unused = server.state.connections() == 0 && !has_old_sessions(key, &server.address);
                (is_shared(server) && is_unused).then(|| active.heard(&key.0, &key.1))
            };
            heard().unwrap_or(ActiveReport::Nothing)
        });
        if let Due::Only(due) = &mut self.due {
            due.extend(flips.iter().filter_map(|((service, _), _)| self.positions.get(service)));
            let failed = self.contact.all().flat_map(|report| &report.failed);
            due.extend(failed.filter_map(|server| self.positions.get(server.service.as_str())));
        }
        self.round.flips.extend(flips);
        self.sweep(|_| false);
    }

    /// When [`Self::poll`] or [`Self::start_checks`] has work.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.checks.next().into_iter().chain(self.decision_due()).min()
    }

    fn decision_due(&self) -> Option<Time> {
        let is_idle = matches!(&self.due, Due::Only(services) if services.is_empty());
        (!is_idle).then(|| self.decided + DECISION_GAP)
    }

    /// Decides again for the services whose inputs have changed, if that is due.
    pub fn poll(&mut self, now: Now, worker_time: Time) -> Option<Round> {
        self.decision_due().filter(|due| *due <= now.time)?;
        self.decided = now.time;
        let due = std::mem::replace(&mut self.due, Due::Only(BTreeSet::new()));
        self.decide(now, worker_time, &due);
        let round = std::mem::take(&mut self.round);
        let has_changed = round.has_changed || !round.flips.is_empty();
        Some(Round { has_changed, delays_reclaim: self.doubts_primary(), ..round })
    }

    /// Decides for all services, and returns the decisions that change, each with the former one. After [`Self::poll`],
    /// these are updates that a large configuration has missed.
    pub fn full_pass(&mut self, now: Now, worker_time: Time) -> Vec<(Key, Decision, Decision)> {
        let servers = self.services.iter().flat_map(|service| &service.servers);
        let before: Vec<Decision> = servers.map(|server| server.decision).collect();
        self.decide(now, worker_time, &Due::All);
        let mut changes = Vec::new();
        for service in &self.services {
            for (position, server) in service.servers.iter().enumerate() {
                let former = before[service.offset + position];
                if server.decision != former {
                    changes.push((
                        key(&service.plan, &service.plan.servers[position]),
                        former,
                        server.decision,
                    ));
                }
            }
        }
        changes
    }

    /// Decides at once, and leaves the actions to the next round.
    fn decide_all(&mut self, now: Now, worker_time: Time) {
        self.decide(now, worker_time, &Due::All);
        (self.due, self.round.has_changed) = (Due::All, true);
    }

    fn decide(&mut self, now: Now, worker_time: Time, due: &Due) {
        let due: Vec<usize> = match due {
            Due::All => (0..self.services.len()).collect(),
            Due::Only(positions) => positions.iter().copied().collect(),
        };
        let has_readers = due.iter().any(|at| self.services[*at].plan.settings.role() == Role::Replica);
        let writers = if has_readers { self.writers() } else { HashMap::new() };
        for position in due {
            let service = &mut self.services[position];
            service.follow_holder(&self.contact, worker_time);
            service.judge_datagrams(worker_time, &mut self.round.ejections);
            service.report_checks(now.time, worker_time, &self.contact, &mut self.checks);
            let before = (service.pool.claim(), service.pool.refused().count());
            let decisions =
                service.decide((now, worker_time), &self.checks, &self.contact, self.digest, &writers);
            service.enforce_ejections(worker_time, &decisions, &mut self.round.ejections);
            self.round.has_changed |= service.enforce(now.time, decisions, &mut self.round.ending);
            service.end_suspicions(&self.checks);
            self.round.has_changed |= (service.pool.claim(), service.pool.refused().count()) != before;
        }
    }

    /// The last decisions of the services with one writer, by the addresses of their servers. The service with the most
    /// servers decides, because a smaller one may not know the other primary.
    fn writers(&self) -> HashMap<Endpoint, Writers> {
        let mut all: HashMap<&Endpoint, (usize, Writers)> = HashMap::new();
        for service in &self.services {
            for (address, writers) in service.writers() {
                let known = all.entry(address).or_default();
                *known = (service.servers.len(), writers).max(*known);
            }
        }
        all.into_iter().map(|(address, (_, writers))| (address.clone(), writers)).collect()
    }

    /// Whether a node that is out of contact may have chosen another primary.
    fn doubts_primary(&self) -> bool {
        self.contact.may_be_split && self.services.iter().any(|service| service.pool.may_have_rival())
    }

    /// The report for the other nodes; `None` if no server is checked or tested.
    #[must_use]
    pub fn report(&self) -> Option<HealthReport> {
        let is_tested =
            self.services.iter().flat_map(|service| &service.servers).any(|server| server.test.is_some());
        let volatile = self.services.iter().filter(|service| service.is_volatile && !service.vips.is_empty());
        let failed: Vec<_> = volatile.flat_map(Service::failed_for_peers).take(FAILED_REPORTED).collect();
        if self.checks.is_empty() && !is_tested && failed.is_empty() {
            return None;
        }
        let wavering =
            self.checks.wavering().map(|(service, server)| (service.to_string(), server.to_string()));
        let wavering: Vec<_> = wavering.take(WAVERING_REPORTED + 1).collect();
        let not_up = self.checks.not_up();
        let not_up = not_up.iter().filter(|(.., state)| !state.serves());
        let passes = self.services.iter().flat_map(|service| {
            (0..service.servers.len()).map(|position| {
                service.verdict(position, &self.checks).is_some_and(|verdict| verdict.row().found.serves())
            })
        });
        let mut claimed: Vec<&Service> = self
            .services
            .iter()
            .filter(|service| service.pool.chosen().is_some() && service.is_shared())
            .collect();
        // Where there is one primary, the other nodes find it themselves.
        claimed.sort_by_cached_key(|service| service.primaries().len() == 1);
        claimed.truncate(CLAIMS_REPORTED);
        let claims = claimed.iter().filter_map(|service| {
            let mut claim = service.pool.claim()?;
            claim.terms.truncate(TERMS_REPORTED / claimed.len());
            Some((service.plan.name.to_string(), claim))
        });
        Some(HealthReport {
            wavering: (wavering.len() <= WAVERING_REPORTED).then_some(wavering),
            passing: Some(Passing::new(self.digest, passes)),
            primaries: claims.collect(),
            failed,
            ..HealthReport::of(
                not_up.map(|(service, server, state)| (&**service, &**server, *state != State::Unknown)),
            )
        })
    }
}

#[cfg(test)]
mod tests;
