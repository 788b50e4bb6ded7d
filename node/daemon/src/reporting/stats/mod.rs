//! The statistics of the whole cluster, for the page and `cygnet top`.
//!
//! ```text
//!  workers, old processes --> meter --+--> totals --+--> nodes --> history
//!                           kernel ---+             |    (rates)   (graphs)
//!                          totals of other nodes ---+
//! ```
//!
//! Every node reads the totals of all nodes once in each step, and on request. So each has the whole history, and
//! keeps the past of a node that has died. The statistics belong to the process that is in charge of the node, and pass
//! to the next one in a `file`.
//!
//! In a large configuration the nodes are read only once in each step, and pollers select from a shared `catalog`.

mod catalog;
mod file;
mod history;
mod marks;
mod merge;
mod nodes;
pub(crate) mod routes;
mod rules;
mod states;
mod totals;
mod view;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use catalog::Catalog;
use file::StatsFile;
use history::{History, STEP_MS};
use nodes::Nodes;
use states::States;
use totals::Totals;

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::costly::aside;
use crate::base::task;
use crate::features::acme::Acme;
use crate::features::events;
use crate::features::servers::Servers;
use crate::reporting::status::Status;
use crate::reporting::status::collect::StatusCollector;
use crate::shared::context::NodeContext;
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::tasks::Tasks;
use crate::types::facts::FactSource as _;
use crate::types::servers::ServerView;
use crate::types::stats::{
    Figures, Graph, NodeStats, Point, ServerStats, ServiceState, ServiceStats, Stats, StatsHistory,
    StatsQuery,
};
use crate::types::tally::{Reading, SERVERS_MAX, Subject};

/// Requests within this time share one reading of the nodes.
const READING_AGE_MAX: Duration = Duration::from_secs(1);
/// The time limit for another node's reading.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The least time between two looks at the states, while servers keep changing theirs.
const STATES_PAUSE: Duration = Duration::from_secs(1);
/// States in a file that is older may have changed meanwhile.
const STATES_AGE_MAX_MS: u64 = 60_000;
/// How often the file is written, and so how much a crash loses.
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
/// How long a request waits for a process that is starting.
const START_TIMEOUT: Duration = Duration::from_millis(1500);
const STARTING: &str = "it is starting";
/// The time between two looks at the states of a large configuration, while no server changes its own.
const LARGE_STATES_INTERVAL: Duration = Duration::from_secs(60);
/// A catalog is used for this multiple of the time that it took to build, up to a step.
const CATALOG_LIFE_FACTOR: u32 = 10;
/// Maximum number of parts of another node's reading.
const PARTS_MAX: usize = 32;

/// The parts of the node that the statistics read.
pub(crate) struct Sources {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) servers: Arc<Servers>,
    pub(crate) status: Arc<StatusCollector>,
    pub(crate) acme: Arc<Acme>,
    pub(crate) peers: Arc<Peers>,
}

pub(crate) struct Statistics {
    sources: Sources,
    file: Arc<StatsFile>,
    /// `None` until this process is in charge. Never locked while waiting for another node, which may be waiting too.
    records: watch::Sender<Option<Arc<Mutex<Records>>>>,
    /// When the nodes were last read; locked during a reading.
    read_at: Mutex<Option<Instant>>,
    /// Locked while a catalog is built, so that concurrent requests share it.
    catalog: Mutex<Option<SharedCatalog>>,
}

struct SharedCatalog {
    catalog: Arc<Catalog>,
    config_version: u64,
    expires: Instant,
}

/// Everything that outlasts the process.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Records {
    saved_unix_ms: u64,
    totals: Totals,
    nodes: Nodes,
    history: History,
    states: States,
    /// This node's last reading, and its time.
    #[serde(skip)]
    reading: Option<(Instant, Reading)>,
}

impl Records {
    /// Reads this node, unless that was done within `age_max`. `None` on a witness.
    fn read_here(&mut self, servers: &Servers, age_max: Duration) -> Option<&Reading> {
        if self.reading.as_ref().is_none_or(|(at, _)| at.elapsed() >= age_max) {
            self.reading = self.totals.read(servers).map(|reading| (Instant::now(), reading));
        }
        self.reading.as_ref().map(|(_, reading)| reading)
    }
}

/// The services and servers at one moment.
struct Snapshot {
    status: Status,
    /// In the order of the status.
    states: Vec<ServiceState>,
    servers: Vec<ServerView>,
}

impl Snapshot {
    fn states(&self) -> impl Iterator<Item = (Subject, &'static str)> {
        let services = self.status.facts.services.iter().zip(&self.states);
        let services = services.map(|(service, state)| (Subject::service(&service.name), state.word()));
        let servers = self.servers.iter();
        services.chain(servers.map(|it| (Subject::server(&it.service, &it.name), it.health.word())))
    }
}

impl Lifecycle for Statistics {
    const NAME: &'static str = "stats";
    type UpgradeData = ();

    fn upgrade_data(&self) {}

    /// Also frees the records, because an old process may run for weeks. A process that was never in charge has none.
    async fn close(self: Arc<Self>, _: End) {
        self.catalog.lock().await.take();
        if let Some(records) = self.records.send_replace(None) {
            // The file logs its own errors.
            let _ = self.save(records).await;
        }
    }
}

impl Statistics {
    pub(crate) fn new(sources: Sources) -> Self {
        let file = Arc::new(StatsFile::new(&sources.node.config.state_dir));
        Self {
            sources,
            file,
            records: watch::Sender::default(),
            read_at: Mutex::default(),
            catalog: Mutex::default(),
        }
    }

    fn is_large(&self) -> bool {
        self.sources.node.running.borrow().size().is_large()
    }

    /// All nodes read each other at the end of a step. In a large configuration they share one reading.
    fn own_reading_age_max(&self) -> Duration {
        if self.is_large() { READING_AGE_MAX } else { Duration::ZERO }
    }

    /// Loads the file, and records the history and the changes of state. Runs until it is dropped.
    async fn record(self: Arc<Self>) {
        let file = Arc::clone(&self.file);
        let mut records: Records = task::spawn_blocking(move || file.read()).await.unwrap_or_default();
        if unix_ms().abs_diff(records.saved_unix_ms) > STATES_AGE_MAX_MS {
            records.states = States::default();
        }
        // Without its services, the first reading would drop their totals.
        self.sources.node.wait_until(|running| running.version > 0).await;
        let records = Arc::new(Mutex::new(records));
        self.records.send_replace(Some(Arc::clone(&records)));
        self.read_nodes(&records, Duration::ZERO).await;
        tokio::join!(self.record_steps(&records), self.record_states(&records));
    }

    async fn record_steps(&self, records: &Arc<Mutex<Records>>) {
        let mut saved = Instant::now();
        loop {
            sleep(Duration::from_millis(STEP_MS - unix_ms() % STEP_MS)).await;
            let end_ms = (unix_ms() + STEP_MS / 2) / STEP_MS * STEP_MS;
            if records.lock().await.history.end_ms() == end_ms {
                continue;
            }
            self.read_nodes(records, Duration::ZERO).await;
            let mut locked = records.lock().await;
            let Records { nodes, history, totals, .. } = &mut *locked;
            let is_covered = nodes.covers_step();
            aside(|| {
                history.record(end_ms, &nodes.end_step(), |it| nodes.connections(it), totals.subjects());
            });
            if !is_covered {
                history.mark_partial();
            }
            drop(locked);
            if let Ok(mut shared) = self.catalog.try_lock()
                && let Some(expired) = shared.take_if(|it| it.expires <= Instant::now())
            {
                aside(|| drop(expired));
            }
            if saved.elapsed() >= SAVE_INTERVAL {
                saved = Instant::now();
                self.save(Arc::clone(records));
            }
        }
    }

    async fn record_states(&self, records: &Mutex<Records>) {
        let (mut health, mut running) =
            (self.sources.servers.health.changes(), self.sources.node.running.clone());
        loop {
            health.mark_unchanged();
            running.mark_unchanged();
            let states = aside(|| self.current_states());
            let mut locked = records.lock().await;
            aside(move || locked.states.update(unix_ms(), states.into_iter()));
            let step = Duration::from_millis(STEP_MS);
            let (pause, interval) =
                if self.is_large() { (step, LARGE_STATES_INTERVAL) } else { (STATES_PAUSE, step) };
            sleep(pause).await;
            tokio::select! {
                Ok(()) = health.changed() => {}
                Ok(()) = running.changed() => {}
                () = sleep(interval) => {}
            }
        }
    }

    /// The same as [`Snapshot::states`], without describing every service and server.
    fn current_states(&self) -> Vec<(Subject, &'static str)> {
        let Sources { servers, status, .. } = &self.sources;
        let Some(traffic) = &servers.traffic else { return Vec::new() };
        let plan = traffic.workers.plan();
        let names = plan.services.iter().map(|service| (&*service.name, service.settings.rule_targets()));
        let mut states = Vec::new();
        for (service, state) in plan.services.iter().zip(view::service_states(&status.evaluate(), names)) {
            states.push((Subject::service(&service.name), state.word()));
            let names = service.servers.iter().map(|server| &*server.name);
            for (name, decision) in names.clone().zip(servers.health.decisions(&service.name, names)) {
                states.push((Subject::server(&service.name, name), decision.health.word()));
            }
        }
        states
    }

    fn snapshot(&self) -> Snapshot {
        let status = Status::of(self.sources.status.facts());
        let servers = self.sources.servers.list().unwrap_or_default();
        let states = view::service_states(
            &status,
            status.facts.services.iter().map(|it| (&*it.name, it.leads_to.clone())),
        );
        Snapshot { states, status, servers }
    }

    /// Reads all nodes, unless that was done within `age_max`.
    async fn read_nodes(&self, records: &Mutex<Records>, age_max: Duration) {
        let mut read_at = self.read_at.lock().await;
        if read_at.is_some_and(|at| at.elapsed() < age_max) {
            return;
        }
        let mut readings = Vec::new();
        for other in self.sources.peers.broadcast(None, PeerRequest::Stats, PEER_TIMEOUT, reading_of).await {
            readings.push(match other {
                Ok(response) => {
                    let whole = self.complete(&response.node, response.body).await;
                    (response.node, whole)
                }
                Err(silent) => (silent.node, Err(silent.why)),
            });
        }
        let mut records = records.lock().await;
        aside(|| {
            let own = records.read_here(&self.sources.servers, self.own_reading_age_max()).cloned();
            readings.extend(own.map(|reading| (self.sources.node.config.name.clone(), Ok(reading))));
            records.nodes.update(unix_ms(), readings);
        });
        *read_at = Some(Instant::now());
    }

    /// Requests the remaining parts of another node's reading.
    async fn complete(&self, node: &str, mut reading: Reading) -> Result<Reading, String> {
        for _ in 0..PARTS_MAX {
            let Some(next) = reading.next.take() else { return Ok(reading) };
            let request = PeerRequest::StatsFrom(next);
            let mut responses =
                self.sources.peers.broadcast(Some(node), request, PEER_TIMEOUT, reading_of).await;
            let response = responses.pop().ok_or("it has left the cluster")?;
            reading.append(response.map_err(|silent| silent.why)?.body);
        }
        Err("its figures are too large".to_owned())
    }

    /// Writes the file on a thread that may block.
    fn save(&self, records: Arc<Mutex<Records>>) -> JoinHandle<()> {
        let (file, servers) = (Arc::clone(&self.file), Arc::clone(&self.sources.servers));
        tokio::task::spawn_blocking(move || {
            let mut records = records.blocking_lock();
            records.read_here(&servers, Duration::ZERO);
            records.saved_unix_ms = unix_ms();
            let content = serde_json::to_vec(&*records);
            drop(records);
            if let Ok(content) = content {
                file.write(&content);
            }
        })
    }

    async fn records(&self) -> Option<Arc<Mutex<Records>>> {
        let mut records = self.records.subscribe();
        timeout(START_TIMEOUT, records.wait_for(Option::is_some)).await.ok()?.ok()?.clone()
    }

    /// The first part of a new reading, or the part of the last one that begins with `first`.
    pub(crate) async fn read_for_peer(&self, first: Option<&Subject>) -> Result<Reading, String> {
        let records = self.records().await.ok_or(STARTING)?;
        let age_max = if first.is_some() { Duration::MAX } else { self.own_reading_age_max() };
        let mut records = records.lock().await;
        let part = aside(|| {
            let reading = records.read_here(&self.sources.servers, age_max)?;
            Some(reading.part(first.unwrap_or(&Subject::CLUSTER)))
        });
        part.ok_or_else(|| "it carries no traffic".to_owned())
    }

    /// The records, for a request about all services or about one.
    async fn records_about(&self, service: Option<&str>) -> ApiResult<Arc<Mutex<Records>>> {
        let running = Arc::clone(&self.sources.node.running.borrow());
        if let Some(name) = service.filter(|name| running.cluster.services.iter().all(|it| it.name != *name))
        {
            let name = cygnet_config::shortened(name);
            return Err(ApiError::new(
                ErrorCode::NotFound,
                format!("no service {name}"),
                "see `cygnet status`",
            ));
        }
        let starting =
            || ApiError::new(ErrorCode::Refused, "the node is starting or stopping", "try again in a moment");
        self.records().await.ok_or_else(starting)
    }

    /// The history that this node has recorded itself.
    pub(crate) async fn own_points(&self, service: Option<&str>) -> ApiResult<Vec<Point>> {
        let records = self.records_about(service).await?;
        let points = records.lock().await.history.points(&service.map_or(Subject::CLUSTER, Subject::service));
        Ok(points)
    }

    /// The history, with that of the other nodes where this one was down or cut off.
    async fn history(&self, service: Option<&str>) -> ApiResult<StatsHistory> {
        let own = self.own_points(service).await?;
        let (records, subject) =
            (self.records_about(None).await?, service.map_or(Subject::CLUSTER, Subject::service));
        let incomplete = !records.lock().await.history.is_complete(&subject);
        let request = PeerRequest::History(service.map(str::to_owned));
        let body = |done| if let PeerResponse::History(points) = done { Some(points) } else { None };
        let others = self.sources.peers.broadcast(None, request, PEER_TIMEOUT, body).await;
        let points = others.into_iter().flatten().map(|other| other.body).fold(own, merge::merge);
        let node = &self.sources.node;
        let (events, replicated) = (events::all(node), Arc::clone(&node.replicated.borrow()));
        let marks =
            points.first().map(|first| marks::since(first.unix_ms, &events, &replicated.configuration));
        Ok(StatsHistory {
            node: node.config.name.clone(),
            points,
            marks: marks.unwrap_or_default(),
            incomplete,
        })
    }

    /// Selects from the catalog of a large configuration.
    async fn select(&self, query: &StatsQuery, limit: usize) -> ApiResult<(Stats, Status)> {
        self.records_about(query.service.as_deref()).await?;
        let limit = if query.service.is_some() { limit.min(1) } else { limit };
        let (mut stats, status) = self.catalog().await?.select(query, limit, unix_ms());
        if let Some(service) = stats.services.first_mut().filter(|it| query.focus() == Some(&*it.name)) {
            let running = Arc::clone(&self.sources.node.running.borrow());
            let settings = running.cluster.services.iter().find(|it| it.name == service.name);
            service.rules = settings.map(rules::summaries).unwrap_or_default();
            service.policies = settings.map(rules::policies).unwrap_or_default();
        }
        Ok((stats, status))
    }

    async fn catalog(&self) -> ApiResult<Arc<Catalog>> {
        let mut shared = self.catalog.lock().await;
        let (config_version, began) = (self.sources.node.running.borrow().version, Instant::now());
        if let Some(current) =
            shared.as_ref().filter(|it| it.config_version == config_version && began < it.expires)
        {
            return Ok(Arc::clone(&current.catalog));
        }
        *shared = None;
        let (stats, status) = self.stats(None).await?;
        let catalog = Arc::new(Catalog::new(stats, status));
        let life = (began.elapsed() * CATALOG_LIFE_FACTOR).min(Duration::from_millis(STEP_MS));
        *shared =
            Some(SharedCatalog { catalog: Arc::clone(&catalog), config_version, expires: began + life });
        Ok(catalog)
    }

    /// The statistics, and the status that their states come from.
    pub(crate) async fn stats(&self, only: Option<&str>) -> ApiResult<(Stats, Status)> {
        let records = self.records_about(only).await?;
        if !self.is_large() {
            self.read_nodes(&records, READING_AGE_MAX).await;
        }
        // The snapshot comes before the lock, for which other nodes may be waiting.
        let snapshot = self.snapshot();
        let mut records = records.lock().await;
        let now = unix_ms();
        records.states.update(now, snapshot.states());
        let facts = &snapshot.status.facts;
        let page = self.sources.status.page.borrow().certificate.clone();
        let nodes = records.nodes.iter().map(|(name, node)| NodeStats {
            name: name.clone(),
            here: *name == facts.node,
            age_ms: node.read_at_ms().map(|at| now.saturating_sub(at)),
            stale: node.problem.is_some(),
            problem: node.problem.clone(),
            figures: node.figures(),
        });
        let stats = Stats {
            node: facts.node.clone(),
            unix_ms: now,
            public: false,
            step_ms: STEP_MS,
            nodes: nodes.collect(),
            figures: records.nodes.figures(&Subject::CLUSTER),
            graph: records.history.graph(&Subject::CLUSTER),
            addresses: view::addresses(facts),
            certificates: view::certificates(facts, page.as_ref(), self.sources.acme.certificates()),
            services: self.services(&records, &snapshot, now, only),
            selection: None,
        };
        Ok((stats, snapshot.status))
    }

    fn services(
        &self,
        records: &Records,
        snapshot: &Snapshot,
        now: u64,
        only: Option<&str>,
    ) -> Vec<ServiceStats> {
        let running = Arc::clone(&self.sources.node.running.borrow());
        let configured: HashMap<&str, _> =
            running.cluster.services.iter().map(|it| (&*it.name, it)).collect();
        let servers = snapshot.servers.chunk_by(|one, other| one.service == other.service);
        let servers: HashMap<&str, &[ServerView]> = servers.map(|all| (&*all[0].service, all)).collect();
        let is_cut = snapshot.servers.len() > SERVERS_MAX;
        let all = snapshot.status.facts.services.iter().zip(&snapshot.states);
        let wanted = all.filter(|(service, _)| only.is_none_or(|only| only == service.name));
        let described = wanted.filter_map(|(service, state)| {
            let settings = configured.get(&*service.name)?;
            let figures = |subject: &Subject| {
                let figures = records.nodes.figures(subject);
                Figures { responses: figures.responses.filter(|_| settings.http.is_some()), ..figures }
            };
            let server = |server: &ServerView| {
                let subject = Subject::server(&service.name, &server.name);
                let unmeasured = is_cut && !records.totals.subjects().contains(&subject);
                ServerStats {
                    state_ms: records.states.age_ms(&subject, now),
                    unmeasured,
                    figures: if unmeasured { Figures::default() } else { figures(&subject) },
                    graph: if unmeasured { Graph::default() } else { records.history.graph(&subject) },
                    ..view::server(
                        server,
                        self.sources.servers.health.last_check(&service.name, &server.name),
                    )
                }
            };
            let subject = Subject::service(&service.name);
            Some(ServiceStats {
                name: service.name.clone(),
                kind: view::kind(settings),
                names: settings.site.as_ref().map(|site| site.names.clone()).unwrap_or_default(),
                listen: service.listen.clone(),
                leads_to: rules::targets(settings),
                rules: if only.is_some() { rules::summaries(settings) } else { Vec::new() },
                policies: if only.is_some() { rules::policies(settings) } else { Vec::new() },
                serves_files: !service.directories.is_empty(),
                directories: service.directories.clone(),
                has_check: settings.check.is_some(),
                state: *state,
                state_ms: records.states.age_ms(&subject, now),
                servers_usable: service.servers_usable,
                waiting: service.waiting,
                figures: figures(&subject),
                graph: records.history.graph(&subject),
                servers: servers
                    .get(&*service.name)
                    .copied()
                    .unwrap_or_default()
                    .iter()
                    .map(server)
                    .collect(),
                servers_omitted: 0,
            })
        });
        described.collect()
    }
}

fn reading_of(response: PeerResponse) -> Option<Reading> {
    if let PeerResponse::Stats(reading) = response { Some(reading) } else { None }
}

pub(crate) fn start_tasks(tasks: &mut Tasks, stats: Arc<Statistics>) {
    tasks.spawn_in_charge(stats.record());
}
