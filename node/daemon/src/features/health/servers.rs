//! Collects this node's inputs for each server, passes them to [`Pool`], and publishes the admissions to the workers.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{ClusterConfig, Endpoint, Role, Vip};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::time::Time;
use cygnet_traffic::health::probe::Target;
use cygnet_traffic::health::{
    ActiveReport, CheckedServer, Checks, Claim, Decision, Flip, Health, Member, Outcome, Peers, Pool, Rules,
    State, Suspicion, Verdict, Writers,
};
use cygnet_traffic::plan::{Admin, Admission, Plan, ServerPlan, ServerState, ServicePlan};

use super::peers::Reports;
use super::target::target;
use super::{Key, connect_test, local};
use crate::shared::ability::vips_of;
use crate::types::health::{CLAIMS_REPORTED, HealthReport, Passing, ReportedClaim, WAVERING_REPORTED};

/// A connect test counts as `rise = 1` and `fall = 2`.
const TEST_ROWS: (u32, u32) = (1, 2);

/// How long a former primary stays known after it has got a successor, so that `forward/sessions.rs` finds it.
const FORMER_KEPT: Duration = Duration::from_secs(10);

pub(super) struct Servers {
    pub(super) checks: Checks,
    /// The checks of servers and of local programs.
    pub(super) targets: HashMap<Key, Arc<Target>>,
    pub(super) services: Vec<Service>,
    pub(super) reports: Reports,
    /// Servers whose sessions are to end now, with the state that is the reason.
    pub(super) ending: Vec<(Upstream, Health)>,
    /// A decision has changed, or the set of servers.
    pub(super) has_changed: bool,
    positions: HashMap<Arc<str>, usize>,
    /// Identifies the list of servers between nodes.
    digest: u64,
    /// The claims of an earlier process, until their services are configured.
    stored: BTreeMap<String, Claim>,
    /// The current and former primaries of an earlier process, until their services are configured.
    pub(super) inherited: Vec<Upstream>,
    contexts: local::Contexts,
}

pub(super) struct Service {
    pub(super) plan: Arc<ServicePlan>,
    /// True if clients reach the service through a virtual address.
    pub(super) is_behind_vip: bool,
    /// The servers, in the order of the plan.
    pub(super) servers: Vec<Server>,
    pool: Pool,
    positions: HashMap<Arc<str>, usize>,
    /// Primaries that have left the configuration or their address, and when they got a successor.
    former: Vec<(Upstream, Option<Time>)>,
    /// The number of servers in the services before it.
    offset: usize,
}

/// A server that may have sessions.
#[derive(Clone)]
pub(super) struct Upstream {
    pub(super) key: Key,
    pub(super) address: Endpoint,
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

    /// Whether `plan` lacks the address of this primary, and ends the sessions of a former one.
    fn is_former_primary_of(&self, plan: &ServicePlan) -> bool {
        let closes = plan.check.as_ref().is_some_and(|check| check.closes && check.role() == Role::Primary);
        closes && plan.servers.iter().all(|server| server.address != self.address)
    }
}

#[derive(Default)]
pub(super) struct Server {
    /// The verdict of the connect test, for a server without a health check.
    pub(super) test: Option<Verdict>,
    pub(super) decision: Decision,
}

impl Servers {
    pub(super) fn new(checks: Checks, stored: BTreeMap<String, Claim>, reports: Reports) -> Self {
        let (targets, services, ending, positions, contexts) = Default::default();
        Self {
            checks,
            targets,
            services,
            reports,
            ending,
            has_changed: false,
            positions,
            digest: 0,
            stored,
            inherited: Vec::new(),
            contexts,
        }
    }

    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.services.get(*self.positions.get(name)?)
    }

    pub(super) fn server(&self, service: &str, name: &str) -> Option<&Server> {
        let service = self.service(service)?;
        service.servers.get(*service.positions.get(name)?)
    }

    pub(super) fn configure(&mut self, now: Time, plan: &Plan, cluster: &ClusterConfig) {
        let before = std::mem::take(&mut self.services).into_iter();
        // A service keeps its state under another name, and its name may have gone to another service.
        let mut before: HashMap<_, Service> =
            before.map(|service| (service.plan.state.serial, service)).collect();
        let mut offset = 0;
        for plan in &plan.services {
            let mut old = before.remove(&plan.state.serial);
            old.iter().for_each(|old| old.mark_removed(plan));
            plan.servers.iter().for_each(|server| server.state.set_removed(false));
            let servers = plan
                .servers
                .iter()
                .map(|server| old.as_mut().and_then(|old| old.take(server)).unwrap_or_default())
                .collect();
            self.services.push(Service {
                plan: Arc::clone(plan),
                is_behind_vip: !vips_of(cluster, &plan.settings).is_empty(),
                servers,
                former: old.as_mut().map(|old| old.former_in(plan)).unwrap_or_default(),
                pool: Pool::resuming(
                    old.map_or_else(|| self.stored.remove(&*plan.name), |old| old.claim_in(plan)),
                ),
                positions: plan.servers.iter().map(|server| Arc::clone(&server.name)).zip(0..).collect(),
                offset,
            });
            offset += plan.servers.len();
        }
        if !self.services.is_empty() {
            self.stored.clear();
            for former in self.inherited.drain(..) {
                let service = self.services.iter_mut().find(|service| service.plan.name == former.key.0);
                let service = service.filter(|service| former.is_former_primary_of(&service.plan));
                service.into_iter().for_each(|service| service.former.push((former.clone(), None)));
            }
        }
        self.positions = plan.services.iter().map(|service| Arc::clone(&service.name)).zip(0..).collect();
        let servers = plan
            .services
            .iter()
            .flat_map(|service| service.servers.iter().map(move |server| (service, server)));
        self.digest = Passing::digest(
            servers.map(|(service, server)| format!("{} {} {}", service.name, server.name, server.address)),
        );
        self.schedule(now, plan, &cluster.vips);
        self.has_changed = true;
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

    pub(super) fn record_tests(
        &mut self,
        times: (Time, Time),
        round: &BTreeMap<(String, String), Result<(), String>>,
    ) {
        for service in self.services.iter_mut().filter(|service| service.plan.check.is_none()) {
            for (plan, server) in service.plan.servers.iter().zip(&mut service.servers) {
                let Some(result) = round.get(&(service.plan.name.to_string(), plan.name.to_string())) else {
                    server.test = None;
                    continue;
                };
                let outcome =
                    result.clone().map_or_else(Outcome::Failed, |()| Outcome::Passed(Duration::ZERO));
                server
                    .test
                    .get_or_insert_with(|| Verdict::assumed(times.0, State::Up))
                    .take(times, TEST_ROWS, outcome);
            }
        }
    }

    /// Passes the active node's results to the scheduler, so that a standby checks less often. Returns the servers that
    /// are down because of it. `has_old_sessions`: a process from before an upgrade has sessions to this server.
    pub(super) fn follow(
        &mut self,
        now: Time,
        has_old_sessions: impl Fn(&Key, &Endpoint) -> bool,
    ) -> Vec<(Key, Flip)> {
        let Self { checks, services, positions, reports, .. } = self;
        checks.set_alone(now, reports.is_alone);
        checks.follow(now, |key| {
            let heard = || {
                let active = reports.active()?;
                let service =
                    services.get(*positions.get(&key.0)?).filter(|service| service.is_behind_vip)?;
                let server = service.plan.servers.get(*service.positions.get(&key.1)?)?;
                let is_unused = server.state.connections() == 0 && !has_old_sessions(key, &server.address);
                (is_shared(server) && is_unused).then(|| active.heard(&key.0, &key.1))
            };
            heard().unwrap_or(ActiveReport::Nothing)
        })
    }

    /// Decides again for the services that `is_due` selects.
    pub(super) fn decide(&mut self, now: Time, worker_time: Time, is_due: impl Fn(&Arc<str>) -> bool) {
        let has_readers = |it: &Service| it.plan.settings.role() == Role::Replica && is_due(&it.plan.name);
        let writers = if self.services.iter().any(has_readers) { self.writers() } else { HashMap::new() };
        for service in self.services.iter_mut().filter(|service| is_due(&service.plan.name)) {
            service.clear_doubts(now, worker_time, &mut self.checks);
            let claim = service.pool.claim().cloned();
            let decisions = service.decide(worker_time, &self.checks, &self.reports, self.digest, &writers);
            self.has_changed |= service.pool.claim() != claim.as_ref();
            // Close servers before opening others, so that there are never two writers.
            for opens in [false, true] {
                let all = service.plan.servers.iter().zip(&decisions);
                for (server, decision) in all.filter(|(_, decision)| {
                    matches!(decision.admission, Admission::Open | Admission::LastResort) == opens
                }) {
                    server.state.set_admission(decision.admission);
                }
            }
            for ((plan, server), decision) in
                service.plan.servers.iter().zip(&mut service.servers).zip(decisions)
            {
                let before = std::mem::replace(&mut server.decision, decision);
                self.has_changed |= before != decision;
                if decision.ends_sessions && !before.ends_sessions {
                    self.ending.push((Upstream::new(&service.plan, plan), decision.health));
                }
            }
            self.ending.extend(service.depose(now).into_iter().map(|former| (former, Health::SecondPrimary)));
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

    /// Whether the end of a split would make new clients of a primary wait for the other holder's report.
    pub(super) fn would_hold_back_writers(&self) -> bool {
        self.reports.may_wait() && self.doubts_primary()
    }

    pub(super) fn doubts_primary(&self) -> bool {
        self.services.iter().any(|service| service.pool.is_in_doubt())
    }

    /// The primary of each service that has chosen one.
    pub(super) fn claims(&self) -> BTreeMap<String, Claim> {
        let claims = self
            .services
            .iter()
            .filter_map(|service| Some((service.plan.name.to_string(), service.pool.claim()?.clone())));
        claims.chain(self.stored.clone()).collect()
    }

    pub(super) fn report(&self) -> Option<HealthReport> {
        let is_tested =
            self.services.iter().flat_map(|service| &service.servers).any(|server| server.test.is_some());
        if self.checks.is_empty() && !is_tested {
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
        let mut claimed: Vec<&Service> =
            self.services.iter().filter(|service| service.pool.claim().is_some()).collect();
        // Where there is one primary, the other nodes find it themselves.
        claimed.sort_by_cached_key(|service| service.primaries().len() == 1);
        let claims = claimed.iter().filter_map(|service| {
            let claim = service.pool.claim()?.clone();
            let address = service.address_of(&claim);
            Some((service.plan.name.to_string(), ReportedClaim { claim, address }))
        });
        Some(HealthReport {
            wavering: (wavering.len() <= WAVERING_REPORTED).then_some(wavering),
            passing: Passing::new(self.digest, passes),
            primaries: claims.take(CLAIMS_REPORTED).collect(),
            ..HealthReport::of(
                not_up.map(|(service, server, state)| (&**service, &**server, *state != State::Unknown)),
            )
        })
    }
}

impl Service {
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
        self.positions.get(&*self.pool.claim()?.server).copied()
    }

    fn address_of(&self, claim: &Claim) -> Option<SocketAddr> {
        self.plan.servers[*self.positions.get(&*claim.server)?].address.inet()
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

    /// The claim, with the name that its server has in the next plan.
    fn claim_in(&self, next: &ServicePlan) -> Option<Claim> {
        let claim = self.pool.claim()?;
        let server = self.chosen().map(|position| &self.plan.servers[position]);
        let same = server.and_then(|server| next.servers.iter().find(|other| other.is(server)));
        Some(Claim {
            server: same.map_or_else(|| claim.server.clone(), |same| same.name.to_string()),
            ..*claim
        })
    }

    fn verdict<'a>(&'a self, position: usize, checks: &'a Checks) -> Option<&'a Verdict> {
        match self.plan.check {
            Some(_) => checks.verdict(&key(&self.plan, &self.plan.servers[position])),
            None => self.servers[position].test.as_ref(),
        }
    }

    /// Ends blacklistings and suspicions that health checks have cleared.
    fn clear_doubts(&self, now: Time, worker_time: Time, checks: &mut Checks) {
        for (position, server) in self.plan.servers.iter().enumerate() {
            // The admission of a server that does not serve holds clients back anyway.
            let is_out = || {
                self.verdict(position, checks)
                    .is_none_or(|verdict| verdict.state().has_failed() || verdict.state() == State::OtherRole)
            };
            if server.state.is_suspect() && (self.plan.check.is_none() || is_out()) {
                server.state.clear_suspicion();
            }
            let doubt = match server.state.is_suspect() {
                true => Some(Suspicion::Suspect),
                false => self.plan.blacklisted_until(position, worker_time).map(|_| Suspicion::Blacklisted),
            };
            if self.plan.check.is_some() && checks.update_suspicion(now, &key(&self.plan, server), doubt) {
                server.state.clear_suspicion();
                server.state.clear_blacklisting();
            }
        }
    }

    fn decide(
        &mut self,
        worker_time: Time,
        checks: &Checks,
        reports: &Reports,
        digest: u64,
        writers: &HashMap<Endpoint, Writers>,
    ) -> Vec<Decision> {
        let mut pool = std::mem::take(&mut self.pool);
        let plan = &*self.plan;
        let members = plan.servers.iter().enumerate().map(|(position, server)| {
            let verdict = self.verdict(position, checks);
            let passes = |report: &HealthReport| {
                let listed =
                    || plan.check.is_some() && report.heard(&plan.name, &server.name) == ActiveReport::Up;
                report
                    .passing
                    .as_ref()
                    .and_then(|passing| passing.has(digest, self.offset + position))
                    .unwrap_or_else(listed)
            };
            Member {
                name: &server.name,
                kind: plan.role(position),
                tier: server.settings.tier,
                is_drained: server.admin != Admin::Ready,
                has_route: server.source.is_ok(),
                is_blacklisted: server.state.is_suspect()
                    || plan.blacklisted_until(position, worker_time).is_some(),
                verdict,
                refuses: plan.check.is_none()
                    && verdict.and_then(Verdict::reason).is_some_and(|why| **why == *connect_test::REFUSED),
                passes_elsewhere: is_shared(server)
                    && (reports.is_changing || reports.comparable().any(passes)),
                writers: writers.get(&server.address).copied().unwrap_or_default(),
            }
        });
        // A name in a claim may mean another server while the nodes have different lists.
        let has_same_servers = |report: &&HealthReport| {
            report.passing.as_ref().is_some_and(|passing| passing.has(digest, 0).is_some())
        };
        // With the same configuration they differ only by DNS, as after a split.
        let is_static = plan.servers.iter().all(|server| server.settings.host.is_none());
        let agreeing =
            reports.all().filter(has_same_servers).chain(reports.comparable().filter(|_| is_static));
        let claims = agreeing.filter_map(|report| report.primaries.get(&*plan.name));
        // A report may have the version of the new configuration, and still the claims of the previous one.
        let claims = claims.filter(|it| it.address == self.address_of(&it.claim)).map(|it| &it.claim);
        let peers = Peers {
            link: reports.link,
            claims: claims
                .filter(|_| plan.servers.iter().all(|server| is_shared(server) || server.source.is_err()))
                .collect(),
            stands_by: self.is_behind_vip && !reports.is_active,
            is_reconnecting: reports.is_reconnecting,
        };
        let decisions =
            pool.decide(Rules::of(&plan.settings), &members.collect::<Vec<_>>(), &peers, unix_ms());
        self.pool = pool;
        decisions
    }

    /// The writers' use of each server. Empty unless the service has chosen a primary.
    fn writers(&self) -> impl Iterator<Item = (&Endpoint, Writers)> {
        let chosen = self.chosen();
        let servers = self.plan.servers.iter().zip(&self.servers).enumerate();
        servers.filter_map(move |(position, (plan, server))| {
            let chosen = chosen?;
            // Beside a primary that has just failed, a successor is a second primary only for a moment.
            let is_served = self.servers[chosen].decision.admission == Admission::Open;
            let writers = match server.decision.health {
                _ if position == chosen => Writers::Here,
                Health::SecondPrimary if is_served => Writers::SecondPrimary,
                _ => Writers::Elsewhere,
            };
            Some((&plan.address, writers))
        })
    }

    /// The server that has the clients of the primary, followed by second primaries.
    pub(super) fn primaries(&self) -> Vec<String> {
        let Some(claim) = self.pool.claim() else { return Vec::new() };
        let servers = self.plan.servers.iter().zip(&self.servers);
        let seconds = servers.filter(|(plan, server)| {
            server.decision.health == Health::SecondPrimary && *plan.name != *claim.server
        });
        std::iter::once(claim.server.clone()).chain(seconds.map(|(plan, _)| plan.name.to_string())).collect()
    }
}

fn key(service: &ServicePlan, server: &ServerPlan) -> Key {
    (Arc::clone(&service.name), Arc::clone(&server.name))
}

/// Whether the address means the same server on all nodes.
fn is_shared(server: &ServerPlan) -> bool {
    server.address.inet().is_some_and(|address| !address.ip().is_loopback())
}
