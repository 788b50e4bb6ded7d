//! Collects the inputs for the servers of one service, passes them to [`Pool`], and publishes the admissions to the workers.
//! Pure.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::{DataPath, Endpoint, Role, Transport};
use cygnet_traffic::availability::{self, Change, Evidence, ServerFailure};
use cygnet_traffic::balance::Binding;
use cygnet_traffic::health::datagrams::{self, Finding};
use cygnet_traffic::health::{
    ActiveReport, Cause, CheckHistory, Checks, Decision, Health, Member, Now, Peers, Pool, Rules, State,
    Suspicion, Writers,
};
use cygnet_traffic::plan::{Admin, Admission, ServerPlan, ServerState, ServicePlan, Streak};

use super::connect_test::TestTarget;
use super::peers::Contact;
use super::port_test::schedule::{PortHistory, RecentErrors, shares_source_with_clients};
use super::server::Server;
use super::{Key, inherited};
use crate::types::health::{FailedServer, HealthReport};

/// How long a former primary stays known after it has got a successor, so that `forward/sessions.rs` finds it.
const FORMER_KEPT: Duration = Duration::from_secs(10);

pub(super) struct Service {
    pub(super) plan: Arc<ServicePlan>,
    /// The virtual addresses through which clients reach the service.
    pub(super) vips: Vec<String>,
    /// The servers, in the order of the plan.
    pub(super) servers: Vec<Server>,
    pub(super) pool: Pool,
    /// The address of each server, as text.
    addresses: Vec<String>,
    positions: HashMap<Arc<str>, usize>,
    /// Primaries that have left the configuration or their address, and when they got a successor.
    former: Vec<(Upstream, Option<Time>)>,
    /// The number of servers in the services before it.
    pub(super) offset: usize,
    /// Whether the time, the other nodes or an unreported result of a request can change a decision.
    pub(super) is_volatile: bool,
    /// Whether a client's failed connect blacklists its server, which is then tested at once.
    clients_find_failures: bool,
}

/// A server that may have sessions.
#[derive(Clone)]
pub struct Upstream {
    pub key: Key,
    pub address: Endpoint,
    /// The server's counters; `None` if only an old process knows the server.
    pub(super) state: Option<Arc<ServerState>>,
}

impl Upstream {
    fn new(service: &ServicePlan, server: &ServerPlan) -> Self {
        Self {
            key: key(service, server),
            address: server.address.clone(),
            state: Some(Arc::clone(&server.state)),
        }
    }

    /// Whether `plan` has a primary, and lacks the address of this one.
    fn is_former_primary_of(&self, plan: &ServicePlan) -> bool {
        plan.settings.role() == Role::Primary
            && plan.servers.iter().all(|server| server.address != self.address)
    }
}

/// A server has left the rotation by its passive check, or is back.
pub(super) struct EjectionChange {
    pub(super) server: Upstream,
    pub(super) is_back: bool,
    pub(super) why: String,
}

impl Service {
    pub(super) fn new(plan: &Arc<ServicePlan>, vips: Vec<String>, offset: usize) -> Self {
        Self {
            plan: Arc::clone(plan),
            vips,
            servers: (0..plan.servers.len())
                .map(|at| Server { tested: TestTarget::of(plan, at), ..Server::default() })
                .collect(),
            pool: Pool::default(),
            addresses: plan.servers.iter().map(|server| server.address.to_string()).collect(),
            positions: plan.servers.iter().map(|server| Arc::clone(&server.name)).zip(0..).collect(),
            former: Vec::new(),
            offset,
            is_volatile: true,
            clients_find_failures: plan.settings.data_path() == DataPath::Proxy
                && plan.settings.transport == Transport::Tcp
                && !plan.settings.blacklist.is_zero(),
        }
    }

    /// Takes over the state that this service had in the previous plan. Returns the servers whose drain has ended.
    pub(super) fn inherit_from(&mut self, mut old: Self, worker_time: Time) -> Vec<Key> {
        let mut returned = Vec::new();
        old.mark_removed(&self.plan);
        self.former = old.former_in(&self.plan);
        for (plan, server) in self.plan.servers.iter().zip(&mut self.servers) {
            let tested = server.tested.take();
            *server = old.take(plan).unwrap_or_default();
            if server.decision.health == Health::Drained && plan.admin == Admin::Ready {
                end_drain(&self.plan, plan, &server.port_tests, worker_time);
                returned.push(key(&self.plan, plan));
            }
            if tested.is_none() {
                server.test = None;
            }
            server.tested = tested;
        }
        self.pool = old.pool;
        returned
    }

    /// Takes the primaries of an earlier process. Those that the plan lacks are former ones.
    pub(super) fn inherit(&mut self, primaries: &[Upstream]) {
        let own =
            primaries.iter().filter(|it| it.key.0 == self.plan.name && it.is_former_primary_of(&self.plan));
        self.former.extend(own.map(|former| (former.clone(), None)));
    }

    pub(super) fn position(&self, server: &str) -> Option<usize> {
        self.positions.get(server).copied()
    }

    /// Whether the addresses mean the same servers on all nodes.
    pub(super) fn is_shared(&self) -> bool {
        self.plan.servers.iter().all(|server| is_shared(server) || server.source.is_err())
    }

    /// Removes the state of a server that the next plan has too.
    fn take(&mut self, next: &ServerPlan) -> Option<Server> {
        let position = *self.positions.get(&next.name)?;
        self.plan.servers[position].is(next).then(|| std::mem::take(&mut self.servers[position]))
    }

    /// Marks the servers that the next plan lacks, for the clients that are still connecting with this one.
    fn mark_removed(&self, next: &ServicePlan) {
        let kept: HashSet<_> = next.servers.iter().map(|server| Arc::as_ptr(&server.state)).collect();
        for server in self.plan.servers.iter().filter(|server| !kept.contains(&Arc::as_ptr(&server.state))) {
            server.state.set_removed(true);
            // No check follows its role any more, and a slow connect may complete after a promotion.
            if self.plan.settings.role() == Role::Primary {
                server.state.set_admission(Admission::Closed);
            }
        }
    }

    /// The position of the primary that has the clients, or had them last.
    fn chosen(&self) -> Option<usize> {
        self.position(self.pool.chosen()?)
    }

    pub(super) fn writer(&self) -> Option<Upstream> {
        Some(Upstream::new(&self.plan, &self.plan.servers[self.chosen()?]))
    }

    /// The primaries whose sessions would be out of sight with the next plan, which lacks their addresses.
    fn former_in(&mut self, next: &ServicePlan) -> Vec<(Upstream, Option<Time>)> {
        let writer = self.writer().map(|writer| (writer, None));
        std::mem::take(&mut self.former)
            .into_iter()
            .chain(writer)
            .filter(|(former, _)| former.is_former_primary_of(next))
            .map(|(former, deposed)| {
                (Upstream { key: (Arc::clone(&next.name), former.key.1), ..former }, deposed)
            })
            .collect()
    }

    /// Returns the former primaries whose sessions end now, because another server gets the writers.
    fn depose(&mut self, now: Time) -> Vec<Upstream> {
        self.former.retain(|(_, deposed)| deposed.is_none_or(|since| now.since(since) < FORMER_KEPT));
        let has_writer = || self.servers.iter().any(|server| server.decision.admission == Admission::Open);
        let due = self.former.iter_mut().filter(|(_, deposed)| deposed.is_none() && has_writer());
        due.map(|(former, deposed)| {
            *deposed = Some(now);
            former.clone()
        })
        .collect()
    }

    /// The former primaries that wait for a successor, or whose sessions are still being ended.
    pub(super) fn former(&self) -> impl Iterator<Item = Upstream> {
        self.former.iter().map(|(former, _)| former.clone())
    }

    /// The servers whose sessions end, with the former primaries that have just got a successor.
    pub(super) fn ending(&self) -> impl Iterator<Item = (Key, Endpoint)> {
        let current = self.plan.servers.iter().zip(&self.servers).filter(|(_, it)| it.decision.ends_sessions);
        let deposed = self.former.iter().filter(|(_, deposed)| deposed.is_some());
        current
            .map(|(server, _)| (key(&self.plan, server), server.address.clone()))
            .chain(deposed.map(|(former, _)| (former.key.clone(), former.address.clone())))
    }

    pub(super) fn verdict<'a>(&'a self, position: usize, checks: &'a Checks) -> Option<&'a CheckHistory> {
        match self.plan.check {
            Some(_) => checks.verdict(&key(&self.plan, &self.plan.servers[position])),
            None => self.servers[position].test.as_ref(),
        }
    }

    /// Whether no server has passed its check or connect test `since` then, and the result for some is still open.
    pub(super) fn is_awaited(&self, checks: &Checks, has_tested: bool, since: Time) -> bool {
        let mut is_open = false;
        for (position, server) in self.servers.iter().enumerate().take(self.plan.regular) {
            let is_usable = server.decision.health.is_usable();
            match self.verdict(position, checks) {
                Some(verdict) if verdict.state() == State::Unknown => is_open |= verdict.is_awaited(),
                Some(verdict)
                    if verdict.row().found.serves() && is_usable && !verdict.is_unconfirmed_since(since) =>
                {
                    return false;
                }
                // The pass is old, or a failure has yet to be confirmed, or to reach the decision.
                Some(_) => is_open |= is_usable,
                None => is_open |= server.tested.is_some() && !has_tested,
            }
        }
        is_open
    }

    /// Whether this node could not run the last check or connect test of any server.
    pub(super) fn is_unchecked(&self, checks: &Checks) -> bool {
        let mut verdicts =
            (0..self.plan.regular).filter_map(|position| self.verdict(position, checks)).peekable();
        verdicts.peek().is_some() && verdicts.all(CheckHistory::is_unable)
    }

    /// Whether a worker has noted failures of a server.
    pub(super) fn has_failures(&self) -> bool {
        self.plan.servers.iter().any(|server| {
            server.state.outage(&self.plan.settings).is_some()
                || server.state.is_suspect()
                || server.state.passive.streak(self.plan.max_fails(server)) != Streak::Clean
        })
    }

    /// The targets whose failure would harm clients until a connect test finds it.
    pub(super) fn busy_targets(&self) -> impl Iterator<Item = &TestTarget> {
        let is_unused = self.clients_find_failures && !self.plan.state.is_used();
        let servers = if is_unused { &[] } else { &self.servers[..] };
        let servers = servers.iter().zip(&self.plan.servers);
        servers
            .filter(|(_, plan)| !self.clients_find_failures || plan.state.connections() > 0)
            .filter_map(|(server, _)| server.tested.as_ref())
    }

    /// The number of regular servers that can get new clients.
    pub(super) fn usable_servers(&self, worker_time: Time) -> usize {
        let regular = self.servers.iter().take(self.plan.regular).enumerate();
        regular
            .filter(|(at, it)| {
                it.decision.health.is_usable() && self.plan.blacklisted_until(*at, worker_time).is_none()
            })
            .count()
    }

    /// Reports the UDP servers that have fallen silent, and those that work.
    pub(super) fn judge_datagrams(&mut self, worker_time: Time, changes: &mut Vec<EjectionChange>) {
        let settings = &self.plan.settings;
        if settings.transport != Transport::Udp {
            return;
        }
        let mut samples = Vec::new();
        for (plan, server) in self.plan.regular().iter().zip(&mut self.servers) {
            let udp = server.udp.get_or_insert_default();
            let sample = udp.sample(&plan.state, settings, worker_time);
            samples.push((&mut udp.datagrams, sample));
        }
        let were_silent: Vec<bool> = samples.iter().map(|(traffic, _)| traffic.is_silent()).collect();
        let findings = datagrams::judge(&mut samples, worker_time);
        for ((server, finding), was_silent) in self.plan.servers.iter().zip(findings).zip(were_silent) {
            let (evidence, why) = match finding {
                None => continue,
                Some(Finding::Silent) => {
                    (Evidence::Failed(ServerFailure::Silent), ServerFailure::Silent.to_string())
                }
                Some(Finding::Works) => (Evidence::Works, "it responds again".to_owned()),
            };
            let change = server.state.report(evidence, settings, worker_time);
            let is_back = evidence == Evidence::Works;
            let is_news = if is_back { was_silent } else { !was_silent && change == Change::Failed };
            if is_news && !settings.blacklist.is_zero() {
                changes.push(EjectionChange { server: Upstream::new(&self.plan, server), is_back, why });
            }
        }
    }

    /// The failures that the other nodes cannot find by themselves.
    pub(super) fn failed_for_peers(&self) -> impl Iterator<Item = FailedServer> {
        let plan = &*self.plan;
        let has_good_server =
            plan.regular().iter().any(|server| server.state.outage(&plan.settings).is_none());
        let shared = plan.regular().iter().filter(|server| is_shared(server));
        shared.filter_map(move |server| inherited::describe_for_peers(plan, server, has_good_server))
    }

    fn gets_clients(&self, contact: &Contact) -> bool {
        self.vips.is_empty() || self.vips.iter().any(|vip| contact.duty.held.contains(vip))
    }

    /// Adds the failures of a UDP service that may have used up the ICMP errors of their hosts.
    pub(super) fn add_recent_errors(
        &self,
        checks: &Checks,
        now: Time,
        worker_time: Time,
        errors: &mut RecentErrors,
    ) {
        let settings = &self.plan.settings;
        if settings.transport != Transport::Udp {
            return;
        }
        for server in &self.plan.servers {
            let Some(address) = server.address.inet() else { continue };
            let mut add = |age: Duration| {
                let known = errors.entry(address.ip()).or_insert(age);
                *known = age.min(*known);
            };
            if let Some(outage) = server.state.outage(settings)
                && outage.failure == ServerFailure::Refused
                && shares_source_with_clients(settings)
            {
                add(worker_time.since(outage.last));
            }
            if let Some(row) = checks.verdict(&key(&self.plan, server)).map(CheckHistory::row)
                && row.found == State::Down
            {
                add(now.since(row.last));
            }
        }
    }

    /// Adopts the failures that the clients of the active node have met.
    pub(super) fn follow_holder(&mut self, contact: &Contact, worker_time: Time) {
        let plan = &*self.plan;
        let failed = contact.failed_at_holder(&self.vips);
        let gets_clients = self.gets_clients(contact);
        for (position, server) in self.servers.iter_mut().enumerate() {
            if gets_clients {
                server.reported.take_over(plan, position, worker_time);
            } else if let Some(failed) = failed {
                let report = failed
                    .iter()
                    .find(|it| it.service == *plan.name && it.address == self.addresses[position]);
                server.reported.follow(plan, position, report, worker_time);
            }
        }
    }

    /// Adopts a failure that the clients of an earlier process have met.
    pub(super) fn inherit_failure(&self, failed: &FailedServer, worker_time: Time) {
        let Some(position) = self.addresses.iter().position(|address| *address == failed.address) else {
            return;
        };
        if let Some(outage) = failed.outage {
            inherited::adopt_outage(&self.plan, position, outage, worker_time);
        }
        inherited::adopt_ejection(&self.plan, position, failed, worker_time);
    }

    /// Reports the results of checks and tests for the failed servers, and forgets stale failures of requests.
    pub(super) fn report_checks(&self, now: Time, worker_time: Time, contact: &Contact, checks: &mut Checks) {
        for (position, server) in self.plan.servers.iter().enumerate() {
            server.state.passive.expire(&self.plan.settings, worker_time);
            let outage = server.state.outage(&self.plan.settings);
            let own = &self.servers[position];
            if own.has_dead_host() && self.gets_clients(contact) {
                // The host's return does not show that its program has started. The port test does.
                self.plan.report(position, Evidence::Failed(ServerFailure::Unreachable), worker_time);
            } else if let Some(outage) = outage
                && outage.failure != ServerFailure::Tls
                && own.has_listened_within(worker_time.since(outage.last), now)
            {
                self.plan.report(position, Evidence::Works, worker_time);
            }
            let doubt = match self.is_suspect(position, checks) {
                true => Some(Suspicion::Suspect),
                false => outage.map(|_| Suspicion::Blacklisted),
            };
            if self.plan.check.is_some() && checks.update_suspicion(now, &key(&self.plan, server), doubt) {
                server.state.clear_suspicion();
                self.plan.report(position, Evidence::Works, worker_time);
            }
        }
    }

    /// Whether clients wait for a check to pass. The admission of a server that does not serve holds them back anyway.
    fn is_suspect(&self, position: usize, checks: &Checks) -> bool {
        let is_out =
            |verdict: &CheckHistory| verdict.state().has_failed() || verdict.state() == State::OtherRole;
        self.plan.servers[position].state.is_suspect()
            && self.plan.check.is_some()
            && !self.verdict(position, checks).is_none_or(is_out)
    }

    /// Ends the suspicions that admissions have replaced. Before [`Self::enforce`], that would open a replica to the writers
    /// that wait for it.
    pub(super) fn end_suspicions(&self, checks: &Checks) {
        for (position, server) in self.plan.servers.iter().enumerate() {
            if server.state.is_suspect() && !self.is_suspect(position, checks) {
                server.state.clear_suspicion();
            }
        }
    }

    /// A check that is refused at a primary's own port shows a restart, as a refused client does. No client may have come
    /// meanwhile, and none comes to a standby.
    pub(super) fn record_refusal(&self, server: &str, checked: &Endpoint) {
        let settings = &self.plan.settings;
        if settings.role() == Role::Primary
            && settings.data_path() == DataPath::Proxy
            && let Some(server) = self.position(server).map(|position| &self.plan.servers[position])
            && server.address == *checked
        {
            server.state.suspect();
        }
    }

    pub(super) fn decide(
        &mut self,
        (now, worker_time): (Now, Time),
        checks: &Checks,
        contact: &Contact,
        digest: u64,
        writers: &HashMap<Endpoint, Writers>,
    ) -> Vec<Decision> {
        let mut pool = std::mem::take(&mut self.pool);
        let plan = &*self.plan;
        let members = plan.servers.iter().enumerate().map(|(position, server)| {
            let own = &self.servers[position];
            let is_blacklisted =
                self.is_suspect(position, checks) || plan.counts_as_failed(position, worker_time);
            let outage = server.state.outage(&plan.settings);
            // An open backup would take its share of the hashed clients during a restart.
            let keeps_clients = Binding::by_algorithm(&plan.settings).is_some()
                && outage.is_some_and(|it| !it.outlasts_restart(&availability::Rules::of(&plan.settings)));
            let opens_backups = own.is_down_when_blacklisted() && !keeps_clients;
            let mut verdict = self.verdict(position, checks);
            if is_blacklisted && opens_backups {
                verdict.take_if(|verdict| verdict.state() == State::Up);
            }
            let passes = |report: &HealthReport| {
                let listed = || {
                    // The report is about another list of servers, in which the primary may have another name.
                    let claim = report.primaries.get(&*plan.name);
                    let claim =
                        claim.filter(|claim| claim.address.as_ref() == Some(&self.addresses[position]));
                    let name = claim.map_or(&*server.name, |claim| claim.server.as_str());
                    plan.check.is_some() && report.heard(&plan.name, name) == ActiveReport::Up
                };
                report
                    .passing
                    .as_ref()
                    .and_then(|passing| passing.has(digest, self.offset + position))
                    .unwrap_or_else(listed)
            };
            Member {
                name: &server.name,
                address: &self.addresses[position],
                kind: plan.role(position),
                tier: server.settings.tier,
                is_drained: server.admin != Admin::Ready,
                is_reported_down: server.admin == Admin::Down,
                has_route: server.source.is_ok(),
                is_blacklisted,
                awaits_trial: outage.is_some() && opens_backups,
                is_untested: own.is_untested(plan) || (server.settings.on_demand && plan.check.is_none()),
                streak: server.state.passive.streak(plan.max_fails(server)),
                verdict,
                refuses: plan.check.is_none() && own.refuses,
                passes_elsewhere: is_shared(server)
                    && (contact.is_changing || contact.comparable().any(passes)),
                writers: writers.get(&server.address).copied().unwrap_or_default(),
            }
        });
        let claims = contact.all().filter_map(|report| report.primaries.get(&*plan.name));
        let peers = Peers {
            link: contact.link,
            awaits_checks: contact.awaits_checks,
            is_returning: contact.is_returning,
            claims: claims.filter(|_| self.is_shared()).collect(),
            stands_by: !self.vips.is_empty() && !contact.duty.holds,
        };
        let decisions = pool.decide(Rules::of(&plan.settings), &members.collect::<Vec<_>>(), &peers, now);
        self.pool = pool;
        decisions
    }

    /// Ejects and readmits servers as the decisions say, and adds the changes to `changes`.
    pub(super) fn enforce_ejections(
        &mut self,
        worker_time: Time,
        decisions: &[Decision],
        changes: &mut Vec<EjectionChange>,
    ) {
        let settings = &self.plan.settings;
        for ((plan, server), decision) in self.plan.servers.iter().zip(&mut self.servers).zip(decisions) {
            let passive = &plan.state.passive;
            let change =
                |is_back, why| EjectionChange { server: Upstream::new(&self.plan, plan), is_back, why };
            if decision.cause == Cause::Requests {
                passive.eject(worker_time + settings.fail_timeout);
                if server.ejection.is_none() {
                    let why = match self.plan.max_fails(plan) {
                        1 => format!("a request failed: {}", passive.last_failure()),
                        count => format!("{count} requests in a row failed: {}", passive.last_failure()),
                    };
                    server.ejection = Some(why.clone());
                    changes.push(change(false, why));
                }
                continue;
            }
            passive.readmit();
            let was_ejected = server.ejection.take().is_some();
            if decision.health == Health::Drained {
                continue;
            }
            if !decision.health.is_usable() {
                // A server that returns from a restart starts afresh.
                passive.reset();
            } else if was_ejected {
                let why = match passive.streak(self.plan.max_fails(plan)) {
                    Streak::Clean | Streak::Short => {
                        "a request has succeeded, or no client has come to try it"
                    }
                    Streak::Failing | Streak::Ejected => "no other server is left",
                };
                changes.push(change(true, why.to_owned()));
            }
        }
    }

    /// Puts decisions into force, and adds the servers whose sessions end to `ending`. Returns whether any has changed.
    pub(super) fn enforce(
        &mut self,
        now: Time,
        decisions: Vec<Decision>,
        ending: &mut Vec<(Upstream, Health)>,
    ) -> bool {
        debug_assert_eq!(decisions.len(), self.servers.len(), "each server has a decision");
        // Close servers before opening others, so that there are never two writers.
        for opens in [false, true] {
            for (server, decision) in self.plan.servers.iter().zip(&decisions) {
                if matches!(decision.admission, Admission::Open | Admission::LastResort) == opens {
                    server.state.set_admission(decision.admission);
                }
            }
        }
        let is_timed = |it: &Decision| {
            matches!(it.cause, Cause::Blacklist | Cause::Requests) || it.admission == Admission::Pending
        };
        // Sessions end when the peers confirm a failure.
        let closes = self.plan.check.as_ref().map_or(!self.clients_find_failures, |check| check.closes);
        // Such a server is ejected once another one succeeds, of which the workers send no notification.
        let is_failing =
            |it: &ServerPlan| it.state.passive.streak(self.plan.max_fails(it)) == Streak::Failing;
        // The time and the connect tests can end an outage.
        let mut servers = self.plan.servers.iter().zip(&decisions);
        let has_outage = servers.any(|(server, it)| {
            it.admission == Admission::Open && server.state.outage(&self.plan.settings).is_some()
        });
        self.is_volatile = self.plan.settings.role() != Role::Any
            || self.plan.settings.transport == Transport::Udp
            || (closes && decisions.iter().any(|it| it.health != Health::Up))
            || self.plan.servers.iter().any(is_failing)
            || has_outage
            || self.servers.iter().any(|server| server.reported.has_failure())
            || decisions.iter().any(is_timed);
        let mut has_changed = false;
        for ((plan, server), decision) in self.plan.servers.iter().zip(&mut self.servers).zip(decisions) {
            let before = std::mem::replace(&mut server.decision, decision);
            has_changed |= before != decision;
            if decision.ends_sessions && !before.ends_sessions {
                ending.push((Upstream::new(&self.plan, plan), decision.health));
            }
        }
        ending.extend(self.depose(now).into_iter().map(|former| (former, Health::SecondPrimary)));
        has_changed
    }

    /// The writers' use of each server. Empty unless the service has chosen a primary.
    pub(super) fn writers(&self) -> impl Iterator<Item = (&Endpoint, Writers)> {
        let chosen = self.chosen();
        let servers = self.plan.servers.iter().zip(&self.servers).enumerate();
        servers.filter_map(move |(position, (plan, server))| {
            let chosen = chosen?;
            // Beside a primary that has just failed, a successor is a second primary only for a moment.
            let is_served = self.servers[chosen].decision.admission == Admission::Open;
            let writers = match server.decision.health {
                _ if server.decision.cause == Cause::Deposed => Writers::SecondPrimary,
                _ if position == chosen => Writers::Here,
                Health::SecondPrimary if is_served => Writers::SecondPrimary,
                _ => Writers::Elsewhere,
            };
            Some((&plan.address, writers))
        })
    }

    /// The server that has the clients of the primary, followed by second primaries.
    pub(super) fn primaries(&self) -> Vec<String> {
        let Some(chosen) = self.pool.chosen() else { return Vec::new() };
        let servers = self.plan.servers.iter().zip(&self.servers);
        let seconds = servers.filter(|(plan, server)| {
            server.decision.health == Health::SecondPrimary && *plan.name != *chosen
        });
        std::iter::once(chosen.to_owned()).chain(seconds.map(|(plan, _)| plan.name.to_string())).collect()
    }
}

/// The operator has probably repaired the server. Tests confirm that for most failures, and a trial for the others.
fn end_drain(service: &ServicePlan, server: &ServerPlan, port_tests: &PortHistory, worker_time: Time) {
    server.state.passive.reset();
    let Some(outage) = server.state.outage(&service.settings) else { return };
    let needs_client =
        matches!(outage.failure, ServerFailure::Silent | ServerFailure::Tls) || port_tests.is_inconclusive();
    if service.check.is_none() && needs_client {
        server.state.report(Evidence::MayBeBack, &service.settings, worker_time);
    }
}

pub(super) fn key(service: &ServicePlan, server: &ServerPlan) -> Key {
    (Arc::clone(&service.name), Arc::clone(&server.name))
}

/// Whether the address means the same server on all nodes.
pub(super) fn is_shared(server: &ServerPlan) -> bool {
    server.address.inet().is_some_and(|address| !address.ip().is_loopback())
}
