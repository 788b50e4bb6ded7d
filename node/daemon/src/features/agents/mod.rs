//! Polls the agents of servers (`agent_port`), and keeps what they have reported.
//!
//! Each node polls for itself, so a standby needs nothing from the active node. A weight goes straight to the workers. A drain
//! goes into the next plan, where it has the same effects as one by an operator. So does a failure, whose sessions
//! the health checks then end by `on_down`.
//!
//! An agent need not repeat a word, and may stop with its server. So the words that keep clients away are stored for the next start.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_config::model::{ClusterConfig, Server};
use cygnet_traffic::health::PROBES_AT_ONCE;
use cygnet_traffic::health::agent::AgentReport;
use cygnet_traffic::health::probe::read_agent;
use cygnet_traffic::plan::{Admin, Plan, ServerPlan, SourceAddress};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::base::task;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::running::Running;
use crate::shared::state_files::StateFiles;
use crate::shared::tasks::Tasks;
use crate::types::servers::AgentView;

/// The time between two polls of an agent, and the time that it has for its line.
const INTERVAL: Duration = Duration::from_secs(2);
/// How much of an unknown word is shown.
const WORD_CHARS_MAX: usize = 32;
/// The file in the state directory.
const FILE: &str = "agents.json";

type Reports = BTreeMap<SocketAddr, AgentReport>;

#[derive(Default)]
struct Agent {
    report: AgentReport,
    /// The error of the last poll. The report stays in effect.
    problem: Option<String>,
}

/// The agents of the running configuration. Servers with the same machine and `agent_port` share one.
pub(crate) struct Agents {
    known: Mutex<BTreeMap<SocketAddr, Agent>>,
    /// Incremented when a server needs another [`Admin`].
    changed: watch::Sender<u64>,
    /// The content that the file should have.
    lasting: watch::Sender<Reports>,
    /// Locked during a write.
    files: Mutex<Arc<StateFiles>>,
}

impl Agents {
    pub(crate) fn restore(node: &NodeContext) -> Self {
        let reports = node.inherited.of::<Self>().unwrap_or_else(|| node.files.read_json(FILE));
        let known = reports.into_iter().map(|(address, report)| (address, Agent { report, problem: None }));
        let agents = Self {
            known: Mutex::new(known.collect()),
            changed: watch::Sender::new(0),
            lasting: watch::Sender::default(),
            files: Mutex::new(Arc::clone(&node.files)),
        };
        agents.update_lasting();
        agents
    }

    /// Notes the reports that keep clients away. They lose their weights, which may change with each poll.
    fn update_lasting(&self) {
        let mut reports = Reports::new();
        for (address, Agent { report, .. }) in &*self.known.lock() {
            if report.withdrawal().is_some() {
                let percent = if report.percent == 0 { 0 } else { AgentReport::default().percent };
                reports.insert(*address, AgentReport { percent, ..*report });
            }
        }
        if *self.lasting.borrow() != reports {
            self.lasting.send_replace(reports);
        }
    }

    /// Brings the file up to date.
    async fn store(self: Arc<Self>) {
        let write = move || {
            let files = self.files.lock();
            let reports = self.lasting.borrow().clone();
            if files.read_json::<Reports>(FILE) != reports
                && let Err(error) = files.write_json(FILE, &reports)
            {
                tracing::warn!(%error, "the reports of the agents cannot be stored yet");
            }
        };
        let _ = task::spawn_blocking(write).await;
    }

    /// Notifies when the result of [`Self::withdrawn`] changes.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The servers that get no new clients because of their agents, by the names of service and server.
    pub(crate) fn withdrawn<'c>(&self, cluster: &'c ClusterConfig) -> HashMap<(&'c str, &'c str), Admin> {
        let known = self.known.lock();
        let mut withdrawn = HashMap::new();
        for service in &cluster.services {
            for server in &service.servers {
                if let Some((admin, _)) = server.agent().and_then(|at| known.get(&at)?.report.withdrawal()) {
                    withdrawn.insert((service.name.as_str(), server.name.as_str()), admin);
                }
            }
        }
        withdrawn
    }

    /// Gives the servers of a plan their reported weights, and the full weight to those that have lost their agents.
    pub(crate) fn apply_weights(&self, plan: &Plan) {
        let known = self.known.lock();
        for server in plan.services.iter().filter(|it| it.has_agents).flat_map(|it| it.regular()) {
            let report = server.settings.agent().and_then(|at| Some(known.get(&at)?.report));
            server.state.set_agent_percent(report.unwrap_or_default().percent);
        }
    }

    /// `None` for a server without an agent, and before the first poll has ended.
    pub(crate) fn view(&self, server: &Server) -> Option<AgentView> {
        let address = server.agent()?;
        let known = self.known.lock();
        let Agent { report, problem } = known.get(&address)?;
        Some(AgentView {
            percent: report.percent,
            withdrawn_by: report.withdrawal().map(|(_, word)| word.to_owned()),
            problem: problem.clone(),
        })
    }

    /// Records the result of a poll, and an event if the agent's servers leave or return.
    fn record(&self, node: &NodeContext, address: SocketAddr, target: &Target, line: Result<String, String>) {
        let mut known = self.known.lock();
        let agent = known.entry(address).or_default();
        let before = agent.report.withdrawal();
        agent.problem = match &line {
            Ok(line) => agent.report.apply(line).map(|word| {
                let word: String = word.chars().take(WORD_CHARS_MAX).collect();
                format!("it sends the unknown word {word:?}")
            }),
            Err(problem) => Some(problem.clone()),
        };
        let now = agent.report.withdrawal();
        drop(known);
        if now == before {
            return;
        }
        self.changed.send_modify(|count| *count = count.wrapping_add(1));
        for (service, server) in &target.servers {
            let (what, why) = match now {
                Some((_, word)) => ("gets no new clients", format!("its agent at {address} reports {word}")),
                None => {
                    ("is no longer drained by its agent", format!("its agent at {address} reports it ready"))
                }
            };
            node.events.record(
                Severity::Info,
                &format!("service {service}"),
                format!("server {server} {what}"),
                why,
            );
        }
    }
}

impl Lifecycle for Agents {
    const NAME: &'static str = "agents";
    type UpgradeData = Reports;

    fn upgrade_data(&self) -> Self::UpgradeData {
        self.known.lock().iter().map(|(address, agent)| (*address, agent.report)).collect()
    }

    async fn close(self: Arc<Self>, end: End) {
        if end == End::Stop {
            self.update_lasting();
            self.store().await;
        }
    }
}

/// An agent to poll.
struct Target {
    source: Result<SourceAddress, Arc<str>>,
    /// The names of the services and servers that it reports on.
    servers: Vec<(Arc<str>, Arc<str>)>,
}

fn targets(plan: &Plan) -> BTreeMap<SocketAddr, Target> {
    let mut targets = BTreeMap::new();
    for service in plan.services.iter().filter(|service| service.has_agents) {
        for ServerPlan { settings, name, source, .. } in service.regular() {
            let Some(address) = settings.agent() else { continue };
            let target = targets
                .entry(address)
                .or_insert_with(|| Target { source: source.clone(), servers: Vec::new() });
            target.servers.push((Arc::clone(&service.name), Arc::clone(name)));
        }
    }
    targets
}

pub(crate) fn start_tasks(tasks: &mut Tasks, agents: Arc<Agents>, traffic: Arc<Traffic>) {
    tasks.spawn(poll(tasks.node(), Arc::clone(&agents), traffic));
    tasks.spawn_in_charge(keep_stored(agents));
}

/// Runs until it is dropped. A slow disk must not delay the polls.
async fn keep_stored(agents: Arc<Agents>) {
    let mut lasting = agents.lasting.subscribe();
    loop {
        Arc::clone(&agents).store().await;
        // The sender is a field of `agents`.
        let _ = lasting.changed().await;
    }
}

/// Runs until it is dropped.
async fn poll(node: Arc<NodeContext>, agents: Arc<Agents>, traffic: Arc<Traffic>) {
    let mut running = node.running.clone();
    let mut tick = node.beat.every(INTERVAL);
    // The workers have the plan before it is published as running.
    let has_work = |running: &Arc<Running>| {
        running.version > 0
            && (!agents.known.lock().is_empty()
                || traffic.workers.plan().services.iter().any(|it| it.has_agents))
    };
    while running.wait_for(has_work).await.is_ok() {
        tick.tick().await;
        let targets = targets(&traffic.workers.plan());
        agents.known.lock().retain(|address, _| targets.contains_key(address));
        let polls = targets.into_iter().map(|(address, target)| async move {
            let line = match &target.source {
                Ok(source) => read_agent(address, *source, INTERVAL).await,
                Err(reason) => Err(reason.to_string()),
            };
            (address, target, line)
        });
        let mut results = stream::iter(polls).buffer_unordered(PROBES_AT_ONCE);
        while let Some((address, target, line)) = results.next().await {
            agents.record(&node, address, &target, line);
        }
        agents.apply_weights(&traffic.workers.plan());
        agents.update_lasting();
    }
    // The reconciler has ended, and the node is about to.
    std::future::pending::<()>().await;
}
