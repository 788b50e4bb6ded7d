//! Health checks of servers, and the state that this node derives for each server.
//!
//! 1. `driver` runs the checks that `cygnet_traffic::health` schedules, from the source address and with the TLS of
//!    real connections. Servers without a check get a `connect_test`.
//! 2. `core` combines the results with the blacklist, the passive checks, the routes, drains and the other nodes' reports (`peers`).
//!    The outcome says whether a server gets new clients, and whether its sessions stay. Workers read it from one
//!    atomic. They report failures straight to `cygnet_traffic::availability`, because
//!    the next client must not wait for a decision.
//! 3. `Monitor` holds that state for the other features, and for this node's report.
//!
//! A new kind of check changes nothing here: its protocol goes into `cygnet_traffic::health::protocol`.

pub mod connect_test;
pub mod core;
mod driver;
mod events;
pub(crate) mod history;
mod inherited;
mod lifecycle;
pub(crate) mod local;
pub(crate) mod open_logins;
pub mod peers;
pub mod port_test;
mod rotation;
pub mod saved;
mod server;
pub mod service;
pub(crate) mod target;

use std::collections::{BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::clock::{unix_ms, utc};
use cygnet_base::time::{Time, milliseconds};
use cygnet_config::model::{ClusterConfig, Endpoint, NodeConfig};
use cygnet_traffic::health::probe::HostLookup;
use cygnet_traffic::health::{Cause, Decision, Health, LastCheck, Now, State};
use cygnet_traffic::plan::{Plan, ServicePlan};
use cygnet_traffic::tls::KeptCertificates;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::core::Core;
use saved::Saved;
pub use server::ForwardedFlows;
use service::Service;

use crate::features::sessions::Sessions;
use crate::shared::context::PeerReport;
use crate::shared::tasks::Tasks;
use crate::types::findings::Reason;
use crate::types::health::{CheckState, CheckView, Elsewhere, HealthReport};
use crate::types::servers::{LastResult, Silence};

/// The names of a service and of one of its servers.
pub type Key = (Arc<str>, Arc<str>);

/// The servers whose sessions end, read in one step with the services that their names refer to.
pub(crate) struct Ending {
    pub(crate) services: Vec<Arc<ServicePlan>>,
    pub(crate) servers: Vec<(Key, Endpoint)>,
}

/// The state of all servers. Locked for moments, never by a worker.
pub(crate) struct Monitor {
    started: Instant,
    core: Mutex<Core>,
    /// Incremented when a server changes its state, and when other servers are checked.
    changed: watch::Sender<u64>,
    /// Wakes the task when another task has changed its inputs.
    wake: Notify,
}

impl Monitor {
    /// `started`: the origin of the node's clock.
    pub(crate) fn new(config: &NodeConfig, started: Instant, saved: Saved) -> Self {
        // The seed depends on the node and on the time of the start, so that no two nodes check in lockstep, even if
        // they start together.
        let mut hasher = DefaultHasher::new();
        (&config.name, utc()).hash(&mut hasher);
        let core = Mutex::new(Core::new(Time::ZERO + started.elapsed(), hasher.finish(), saved));
        Self { started, core, changed: watch::Sender::new(0), wake: Notify::new() }
    }

    fn moment(&self) -> Now {
        Now { time: self.now(), unix_ms: unix_ms() }
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    fn has_changed(&self) {
        self.changed.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Takes over the servers of a plan. To be called before workers get it: a new server must not get a client before
    /// its admission is decided. `worker_time` is the clock of the blacklist.
    pub(crate) fn configure(&self, plan: &Plan, cluster: &ClusterConfig, worker_time: Time) {
        self.core.lock().configure(self.moment(), worker_time, plan, cluster);
        self.wake.notify_one();
    }

    /// Records a round of connect tests, for the servers without a health check.
    fn record_tests(&self, began: Instant, round: &connect_test::Results) {
        let began = Time::ZERO + began.saturating_duration_since(self.started);
        self.core.lock().record_tests((began, self.now()), round);
        self.wake.notify_one();
    }

    /// Notifies when a server changes its state, or when other servers are checked.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The services and local programs whose first results are missing.
    pub(crate) fn awaited(&self) -> BTreeSet<String> {
        self.core.lock().awaited()
    }

    /// Makes [`Self::awaited`] wait for new results.
    pub(crate) fn await_new_results(&self) {
        self.core.lock().awaited_since = self.now();
    }

    /// The services whose checks this node has failed to run, for whatever reason.
    pub(crate) fn unchecked(&self) -> Vec<Arc<str>> {
        self.core.lock().unchecked()
    }

    /// Whether any health check is configured.
    pub(crate) fn is_busy(&self) -> bool {
        !self.core.lock().checks.is_empty()
    }

    /// The state of a server. One that is in no plan yet counts as up.
    pub(crate) fn decision(&self, service: &str, server: &str) -> Decision {
        self.core.lock().decision(service, server)
    }

    /// The states of these servers of a service, which are usually in the order of its plan.
    pub(crate) fn decisions<'n>(
        &self,
        service: &str,
        servers: impl Iterator<Item = &'n str>,
    ) -> Vec<Decision> {
        let core = self.core.lock();
        let known = core.service(service);
        let decision = |(guess, name): (usize, &str)| {
            let service = known?;
            let is_there = service.plan.servers.get(guess).is_some_and(|server| *server.name == *name);
            Some(service.servers[if is_there { guess } else { service.position(name)? }].decision)
        };
        servers.enumerate().map(|server| decision(server).unwrap_or_default()).collect()
    }

    /// The services in which some server has another decision than the default, which is up.
    pub(crate) fn not_all_up(&self) -> HashSet<Arc<str>> {
        let core = self.core.lock();
        let differs =
            |service: &&Service| service.servers.iter().any(|it| it.decision != Decision::default());
        core.services.iter().filter(differs).map(|service| Arc::clone(&service.plan.name)).collect()
    }

    /// Each service with the number of its servers that can get new clients.
    pub(crate) fn usable_servers(&self, worker_time: Time) -> Vec<(Arc<ServicePlan>, usize)> {
        self.core
            .lock()
            .services
            .iter()
            .map(|it| (Arc::clone(&it.plan), it.usable_servers(worker_time)))
            .collect()
    }

    /// Why the passive check has taken a server out of the rotation; `None` if it has not.
    pub(crate) fn ejection(&self, service: &str, server: &str) -> Option<String> {
        self.core.lock().server(service, server)?.ejection.clone()
    }

    /// Whether a server is not down yet, but a client's connect or its last check has failed.
    pub(crate) fn has_just_failed(&self, service: &str, server: &str) -> bool {
        let core = self.core.lock();
        let Some(service) = core.service(service) else { return false };
        let Some(position) = service.position(server) else { return false };
        let decision = service.servers[position].decision;
        let last = service.verdict(position, &core.checks).map(|verdict| verdict.row().found);
        decision.health.is_usable() && (decision.cause == Cause::Blacklist || last == Some(State::Down))
    }

    /// Adds flows that the kernel has forwarded to the server at `address`.
    pub(crate) fn count_forwarded(
        &self,
        service: &str,
        address: SocketAddr,
        flows: ForwardedFlows,
        worker_time: Time,
    ) {
        self.core.lock().count_forwarded(service, address, flows, worker_time);
    }

    /// The servers that report to be the primary of a service that may have only one. The first has the clients.
    pub(crate) fn primaries(&self, service: &str) -> Vec<String> {
        self.core.lock().service(service).map(Service::primaries).unwrap_or_default()
    }

    /// The deposed primaries of a service whose writers are refused.
    pub(crate) fn refused(&self, service: &str) -> Vec<String> {
        self.core.lock().refused(service)
    }

    /// Gives the writers to one of [`Self::refused`]. Returns whether `server` is one of them.
    pub(crate) fn reinstate(&self, worker_time: Time, service: &str, server: &str) -> bool {
        let is_done = self.core.lock().reinstate(self.moment(), worker_time, service, server);
        self.wake.notify_one();
        is_done
    }

    /// Why no Sentinel has confirmed the primary of a service, if none has.
    pub(crate) fn sentinel_failure(&self, service: &str) -> Option<String> {
        let core = self.core.lock();
        let key = core.service(service)?.writer()?.key;
        core.targets
            .get(&key)?
            .memory
            .sentinel_failure()
            .filter(|_| core.decision(service, &key.1).health.is_usable())
    }

    /// The warnings about checks that log in without a password.
    pub(crate) fn open_logins(&self) -> Vec<Reason> {
        open_logins::notes(&self.core.lock())
    }

    pub(crate) fn ending(&self) -> Ending {
        let all = &self.core.lock().services;
        Ending {
            services: all.iter().map(|service| Arc::clone(&service.plan)).collect(),
            servers: all.iter().flat_map(Service::ending).collect(),
        }
    }

    /// Why a server without a health check cannot be reached; `None` if it can, or is not tested.
    pub(crate) fn connect_failure(&self, service: &str, server: &str) -> Option<Silence> {
        let core = self.core.lock();
        let test = core.server(service, server)?.test.as_ref().filter(|test| test.state() == State::Down)?;
        Some(Silence {
            for_ms: milliseconds(self.now().since(test.row().first)),
            why: test.reason()?.to_string(),
        })
    }

    /// A server's last health check or connect test from this node; `None` if it has had none.
    pub(crate) fn last_result(&self, service: &str, server: &str) -> Option<LastResult> {
        let core = self.core.lock();
        let service = core.service(service)?;
        let row = service.verdict(service.position(server)?, &core.checks)?.row();
        let age_ms = milliseconds(self.now().since(row.last));
        (row.count > 0).then_some(LastResult { age_ms, passed: !row.found.has_failed() })
    }

    /// Whether connect tests have found all servers of a service down that are not drained.
    pub(crate) fn fails_connect_tests(&self, service: &str) -> bool {
        let core = self.core.lock();
        let Some(service) = core.service(service) else { return false };
        let regular = service.servers.iter().take(service.plan.regular().len());
        let mut ready = regular.filter(|server| server.decision.health != Health::Drained);
        ready.all(|server| server.test.as_ref().is_some_and(|test| test.state() == State::Down))
    }

    /// The report for the other nodes; `None` if no server is checked or tested.
    pub(crate) fn report(&self) -> Option<HealthReport> {
        self.core.lock().report()
    }

    /// The results of a server's health check on this node and on the others; `None` if it has none.
    pub(crate) fn cluster_view(
        &self,
        peers: &[PeerReport],
        service: &str,
        server: &str,
    ) -> Option<CheckView> {
        let elsewhere = peers.iter().filter_map(|peer| {
            let up = peer.report.health.as_ref()?.is_up(service, server)?;
            Some(Elsewhere { node: peer.node.clone(), up, age_ms: peer.age_ms })
        });
        self.view(service, server).map(|view| CheckView { elsewhere: elsewhere.collect(), ..view })
    }

    /// The last check of a server from this node, with its age.
    pub(crate) fn last_check(&self, service: &str, server: &str) -> Option<(Duration, LastCheck)> {
        let last = self.core.lock().checks.figures(service, server, self.now())?.last?;
        Some((self.now().since(last.ended), last))
    }

    /// The results of a server's health check on this node; `None` if it has none.
    pub(crate) fn view(&self, service: &str, server: &str) -> Option<CheckView> {
        let figures = self.core.lock().checks.figures(service, server, self.now())?;
        Some(CheckView {
            state: match figures.state {
                State::Unknown => CheckState::Unknown,
                State::Up | State::Full => CheckState::Up,
                State::OtherRole | State::Starting | State::Down => CheckState::Down,
            },
            state_age_ms: milliseconds(figures.lasted),
            reason: figures.reason,
            passed_row: figures.passed_row,
            failed_row: figures.failed_row,
            rise: figures.rise,
            fall: figures.fall,
            passed: figures.passed,
            failed: figures.failed,
            not_asked: figures.not_asked,
            flips: figures.flips,
            took_us: figures.took.map(|took| u64::try_from(took.as_micros()).unwrap_or(u64::MAX)),
            elsewhere: Vec::new(),
        })
    }
}

pub(crate) fn start_tasks(
    tasks: &mut Tasks,
    monitor: Arc<Monitor>,
    kept: Arc<KeptCertificates>,
    sessions: Arc<Sessions>,
    lookup: Arc<dyn HostLookup>,
) {
    let traffic = sessions.traffic.clone();
    tasks.spawn(driver::watch(tasks.node(), monitor.clone(), traffic, kept, sessions, lookup));
    tasks.spawn(connect_test::run(tasks.node(), monitor));
}
