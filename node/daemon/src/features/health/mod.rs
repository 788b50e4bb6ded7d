//! Health checks of servers, and the state that this node derives for each server.
//!
//! 1. `driver` runs the checks that `cygnet_traffic::health` schedules, from the source address and with the TLS of
//!    real connections. Servers without a check get a `connect_test`.
//! 2. `servers` combines the results with the blacklist, the routes, drains and the other nodes' reports (`peers`).
//!    The outcome says whether a server gets new clients, and whether its sessions stay. Workers read it from one
//!    atomic. They set only the blacklist themselves, because the next client must not wait for a decision.
//! 3. `Monitor` holds that state for the other features, and for this node's report.
//!
//! A new kind of check changes nothing here: its protocol goes into `cygnet_traffic::health::protocol`.

mod claims;
pub(crate) mod connect_test;
mod driver;
mod events;
mod lifecycle;
pub(crate) mod local;
mod peers;
pub(crate) mod primary;
mod servers;
pub(crate) mod target;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cygnet_config::model::{ClusterConfig, Endpoint, NodeConfig};
use cygnet_ha::clock::utc;
use cygnet_ha::time::{Time, milliseconds};
use cygnet_traffic::health::{Checks, Decision, Health, LastCheck, State};
use cygnet_traffic::plan::{Plan, ServicePlan};
use tokio::sync::{Notify, watch};

use crate::shared::context::PeerReport;
use crate::types::health::{CheckState, CheckView, Elsewhere, HealthReport};
use crate::types::servers::Silence;
use servers::Servers;

pub(crate) use driver::watch;

/// The names of a service and of one of its servers.
type Key = (Arc<str>, Arc<str>);

/// The servers that were not up for the process before an upgrade. `None` as state: down, or in another role.
pub(crate) type Inherited = Vec<(String, String, Option<State>)>;

/// The servers whose sessions end, read in one step with the services that their names refer to.
pub(crate) struct Ending {
    pub(crate) services: Vec<Arc<ServicePlan>>,
    pub(crate) servers: Vec<(Key, Endpoint)>,
}

/// The state of all servers. Locked for moments, never by a worker.
pub(crate) struct Monitor {
    started: Instant,
    servers: Mutex<Servers>,
    /// Incremented when a server changes its state, and when other servers are checked.
    changed: watch::Sender<u64>,
    /// Wakes the task when another task has changed its inputs.
    wake: Notify,
}

impl Monitor {
    /// `inherited`: `None` unless this process succeeds another one. `was_active`: that one held a virtual address.
    /// `doubts_primary`: its [`Self::doubts_primary`].
    pub(crate) fn new(
        config: &NodeConfig,
        inherited: Option<Inherited>,
        was_active: bool,
        doubts_primary: bool,
    ) -> Self {
        // The seed depends on the node and on the time of the start, so that no two nodes check in lockstep, even if
        // they start together.
        let mut hasher = DefaultHasher::new();
        (&config.name, utc()).hash(&mut hasher);
        let (checks, is_upgrade) = (Checks::new(hasher.finish()), inherited.is_some());
        let checks = inherited.into_iter().fold(checks, Checks::inheriting);
        let reports = peers::Reports::at_start(is_upgrade, was_active, doubts_primary);
        let servers = Mutex::new(Servers::new(checks, claims::read(&config.state_dir), reports));
        Self { started: Instant::now(), servers, changed: watch::Sender::new(0), wake: Notify::new() }
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    fn servers(&self) -> MutexGuard<'_, Servers> {
        self.servers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_changed(&self) {
        self.changed.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Takes over the servers of a plan. To be called before workers get it: a new server must not get a client before
    /// its admission is decided. `worker_time` is the clock of the blacklist.
    pub(crate) fn configure(&self, plan: &Plan, cluster: &ClusterConfig, worker_time: Time) {
        let mut servers = self.servers();
        servers.configure(self.now(), plan, cluster);
        servers.decide(self.now(), worker_time, |_| true);
        drop(servers);
        self.wake.notify_one();
    }

    /// Records a round of connect tests, for the servers without a health check.
    pub(crate) fn record_tests(
        &self,
        began: Instant,
        round: &BTreeMap<(String, String), Result<(), String>>,
    ) {
        let began = Time::ZERO + began.saturating_duration_since(self.started);
        self.servers().record_tests((began, self.now()), round);
        self.wake.notify_one();
    }

    /// Notifies when a server changes its state, or when other servers are checked.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Whether any health check is configured.
    pub(crate) fn is_busy(&self) -> bool {
        !self.servers().checks.is_empty()
    }

    /// The state of a server. One that is in no plan yet counts as up.
    pub(crate) fn decision(&self, service: &str, server: &str) -> Decision {
        self.servers().server(service, server).map(|server| server.decision).unwrap_or_default()
    }

    /// Whether a server is down from this node.
    pub(crate) fn is_down(&self, service: &str, server: &str) -> bool {
        self.decision(service, server).health == Health::Down
    }

    /// The servers that report to be the primary of a service that may have only one. The first has the clients.
    pub(crate) fn primaries(&self, service: &str) -> Vec<String> {
        self.servers().service(service).map(servers::Service::primaries).unwrap_or_default()
    }

    /// For the next process: the current primaries, and the former ones that may still have sessions. Each with its service,
    /// name and address.
    pub(crate) fn known_primaries(&self) -> [Vec<(String, String, SocketAddr)>; 2] {
        let services = &self.servers().services;
        let entry =
            |it: servers::Upstream| Some((it.key.0.to_string(), it.key.1.to_string(), it.address.inet()?));
        [
            services.iter().filter_map(servers::Service::writer).filter_map(entry).collect(),
            services.iter().flat_map(servers::Service::former).filter_map(entry).collect(),
        ]
    }

    /// Whether a node that is out of contact may have chosen another primary.
    pub(crate) fn doubts_primary(&self) -> bool {
        self.servers().doubts_primary()
    }

    /// Whether writers wait for another node's choice of the primary, or have not all retried since.
    pub(crate) fn has_waiting_writers(&self) -> bool {
        let servers = self.servers();
        servers.doubts_primary() && servers.reports.has_recent_wait(self.now())
    }

    /// Adds the primaries that the old process knew. Those that the first plan lacks are former ones.
    pub(crate) fn with_known_primaries(self, primaries: Vec<(String, String, SocketAddr)>) -> Self {
        let upstream = |(service, name, address): (String, String, SocketAddr)| servers::Upstream {
            key: (service.into(), name.into()),
            address: address.into(),
            state: None,
        };
        self.servers().inherited = primaries.into_iter().map(upstream).collect();
        self
    }

    pub(crate) fn ending(&self) -> Ending {
        let all = &self.servers().services;
        Ending {
            services: all.iter().map(|service| Arc::clone(&service.plan)).collect(),
            servers: all.iter().flat_map(servers::Service::ending).collect(),
        }
    }

    /// Why a server without a health check cannot be reached; `None` if it can, or is not tested.
    pub(crate) fn connect_failure(&self, service: &str, server: &str) -> Option<Silence> {
        let servers = self.servers();
        let test =
            servers.server(service, server)?.test.as_ref().filter(|test| test.state() == State::Down)?;
        Some(Silence {
            for_ms: milliseconds(self.now().since(test.row().first)),
            why: test.reason()?.to_string(),
        })
    }

    /// The checked servers that are not up: service, name and state.
    pub(crate) fn not_up(&self) -> Vec<(String, String, State)> {
        let not_up = self.servers().checks.not_up();
        not_up
            .into_iter()
            .map(|(service, server, state)| (service.to_string(), server.to_string(), state))
            .collect()
    }

    /// The report for the other nodes; `None` if no server is checked or tested.
    pub(crate) fn report(&self) -> Option<HealthReport> {
        self.servers().report()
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
        let last = self.servers().checks.figures(service, server, self.now())?.last?;
        Some((self.now().since(last.ended), last))
    }

    /// The results of a server's health check on this node; `None` if it has none.
    pub(crate) fn view(&self, service: &str, server: &str) -> Option<CheckView> {
        let figures = self.servers().checks.figures(service, server, self.now())?;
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
