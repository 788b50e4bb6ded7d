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

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::clock::unix_ms;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::features::acme::Acme;
use crate::features::events;
use crate::features::servers::Servers;
use crate::reporting::status::Status;
use crate::reporting::status::collect::StatusCollector;
use crate::shared::context::NodeContext;
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::facts::FactSource as _;
use crate::types::servers::ServerView;
use crate::types::stats::{
    Figures, NodeStats, Point, ServerStats, ServiceState, ServiceStats, Stats, StatsHistory,
};
use crate::types::tally::{Reading, Subject};
use file::StatsFile;
use history::{History, STEP_MS};
use nodes::Nodes;
use states::States;
use totals::Totals;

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
}

/// Everything that outlasts the process.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Records {
    saved_unix_ms: u64,
    totals: Totals,
    nodes: Nodes,
    history: History,
    states: States,
    /// The services and servers of the last reading.
    #[serde(skip)]
    subjects: BTreeSet<Subject>,
}

impl Records {
    fn read_here(&mut self, servers: &Servers) -> Option<Reading> {
        let (reading, subjects) = self.totals.read(servers).unzip();
        self.subjects = subjects.unwrap_or_else(|| [Subject::CLUSTER].into());
        reading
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
        services.chain(servers.map(|it| (Subject::server(&it.service, &it.name), it.health().word())))
    }
}

impl Lifecycle for Statistics {
    const NAME: &'static str = "stats";
    type HandOver = ();

    fn hand_over(&self) {}

    /// Also frees the records, because an old process may run for weeks. A process that was never in charge has none.
    async fn close(self: Arc<Self>, _: End) {
        if let Some(records) = self.records.send_replace(None) {
            // The file logs its own errors.
            let _ = self.save(records).await;
        }
    }
}

impl Statistics {
    pub(crate) fn new(sources: Sources) -> Self {
        let file = Arc::new(StatsFile::new(&sources.node.config.state_dir));
        Self { sources, file, records: watch::Sender::default(), read_at: Mutex::default() }
    }

    /// Loads the file, and records the history and the changes of state. Runs until it is dropped.
    pub(crate) async fn record(self: Arc<Self>) {
        let file = Arc::clone(&self.file);
        let mut records: Records = spawn_blocking(move || file.read()).await.unwrap_or_default();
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
            let Records { nodes, history, subjects, .. } = &mut *locked;
            let is_covered = nodes.covers_step();
            history.record(end_ms, &nodes.end_step(), |subject| nodes.connections(subject), subjects);
            if !is_covered {
                history.mark_partial();
            }
            drop(locked);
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
            let snapshot = crate::base::costly::aside(|| self.snapshot());
            records.lock().await.states.update(unix_ms(), snapshot.states());
            drop(snapshot);
            sleep(STATES_PAUSE).await;
            tokio::select! {
                Ok(()) = health.changed() => {}
                Ok(()) = running.changed() => {}
                () = sleep(Duration::from_millis(STEP_MS)) => {}
            }
        }
    }

    fn snapshot(&self) -> Snapshot {
        let status = Status::of(self.sources.status.facts());
        let servers = self.sources.servers.list().unwrap_or_default();
        Snapshot { states: view::service_states(&status), status, servers }
    }

    /// Reads all nodes, unless that was done within `age_max`.
    async fn read_nodes(&self, records: &Mutex<Records>, age_max: Duration) {
        let mut read_at = self.read_at.lock().await;
        if read_at.is_some_and(|at| at.elapsed() < age_max) {
            return;
        }
        let body = |done| if let PeerResponse::Stats(reading) = done { Some(reading) } else { None };
        let others = self.sources.peers.broadcast(None, PeerRequest::Stats, PEER_TIMEOUT, body).await;
        let mut records = records.lock().await;
        let own = records.read_here(&self.sources.servers);
        let own = own.map(|reading| (self.sources.node.config.name.clone(), Ok(reading)));
        let others = others.into_iter().map(|other| match other {
            Ok(response) => (response.node, Ok(response.body)),
            Err(silent) => (silent.node, Err(silent.why)),
        });
        records.nodes.update(unix_ms(), others.chain(own).collect());
        *read_at = Some(Instant::now());
    }

    /// Writes the file on a thread that may block.
    fn save(&self, records: Arc<Mutex<Records>>) -> JoinHandle<()> {
        let (file, servers) = (Arc::clone(&self.file), Arc::clone(&self.sources.servers));
        spawn_blocking(move || {
            let mut records = records.blocking_lock();
            records.read_here(&servers);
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

    pub(crate) async fn read_for_peer(&self) -> Result<Reading, String> {
        let records = self.records().await.ok_or(STARTING)?;
        let reading = records.lock().await.read_here(&self.sources.servers);
        reading.ok_or_else(|| "it carries no traffic".to_owned())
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
        let request = PeerRequest::History(service.map(str::to_owned));
        let body = |done| if let PeerResponse::History(points) = done { Some(points) } else { None };
        let others = self.sources.peers.broadcast(None, request, PEER_TIMEOUT, body).await;
        let points = others.into_iter().flatten().map(|other| other.body).fold(own, merge::merge);
        let node = &self.sources.node;
        let (events, replicated) = (events::all(node), Arc::clone(&node.replicated.borrow()));
        let marks =
            points.first().map(|first| marks::since(first.unix_ms, &events, &replicated.configuration));
        Ok(StatsHistory { node: node.config.name.clone(), points, marks: marks.unwrap_or_default() })
    }

    async fn stats(&self, only: Option<&str>) -> ApiResult<Stats> {
        let records = self.records_about(only).await?;
        self.read_nodes(&records, READING_AGE_MAX).await;
        let mut records = records.lock().await;
        let (snapshot, now) = (self.snapshot(), unix_ms());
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
        Ok(Stats {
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
        })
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
                ServerStats {
                    state_ms: records.states.age_ms(&subject, now),
                    figures: figures(&subject),
                    graph: records.history.graph(&subject),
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
            })
        });
        described.collect()
    }
}
