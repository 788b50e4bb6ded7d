//! `config apply --auto`: confirms an unconfirmed change or rolls it back, by the verdict.
//!
//! The node that got the command decides, also if the command is interrupted. If that node stops, the log's own deadline
//! rolls the change back.

mod core;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use cygnet_base::clock::unix_ms;
use cygnet_base::events::{ConditionKind, Severity};
use cygnet_base::names::FirstNames;
use cygnet_config::model::ClusterConfig;
use cygnet_ha::state::ReturnConfig;
use tokio::sync::watch;
use tokio::time::sleep;

use self::core::{Core, Counts, Decision, ServerCounts, changed_services, successors};

use super::stats::Statistics;
use super::status::Status;
use super::status::collect::StatusCollector;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Command, command, respond};
use crate::base::costly::aside;
use crate::base::task;
use crate::shared::context::NodeContext;
use crate::shared::parsed;
use crate::types::configuration::{SUPERVISION_MARGIN, Supervise, Supervision, SupervisionState};
use crate::types::facts::FactSource as _;
use crate::types::findings::{Condition, Verdict};
use crate::types::stats::{Figures, ServiceStats};

const INTERVAL: Duration = Duration::from_secs(1);
const AUTHOR: &str = "cygnet";
const COMMENT_CHARS_MAX: usize = 200;

pub(crate) struct Supervisor {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) status: Arc<StatusCollector>,
    pub(crate) stats: Arc<Statistics>,
    pub(crate) latest: watch::Sender<Supervision>,
}

pub(crate) fn routes(supervisor: Arc<Supervisor>) -> Router {
    Router::new().route("/v1/config/supervision", get(show).post(begin)).with_state(supervisor)
}

async fn show(State(supervisor): State<Arc<Supervisor>>) -> Response {
    respond(async { Ok(supervisor.latest.borrow().clone()) }).await
}

async fn begin(State(supervisor): State<Arc<Supervisor>>, request: Body<Supervise>) -> Response {
    command(request, async |request| supervisor.begin(request)).await
}

impl Command for Supervise {
    fn audit(&self) -> AuditEntry<'_> {
        AuditEntry {
            command_line: Some(format!("config apply --auto (v{})", self.version)),
            author: &self.author,
            comment: "",
        }
    }
}

impl Supervisor {
    fn begin(self: Arc<Self>, Supervise { version, mut working, .. }: Supervise) -> ApiResult<Supervision> {
        let Some(left) = self.time_left(version) else {
            let error = format!("v{version} does not wait for a confirmation");
            return Err(ApiError::new(ErrorCode::Refused, error, "see `cygnet config history`"));
        };
        let supervision = Supervision { version, state: SupervisionState::Running, ..Supervision::default() };
        if self.latest.send_replace(supervision.clone()) != supervision {
            let renamed =
                aside(|| successors(&working, &self.services_of(version - 1), &self.services_of(version)));
            working.extend(renamed);
            let core = Core::new(working, self.node.now() + left.saturating_sub(SUPERVISION_MARGIN));
            task::spawn(async move {
                let result = self.run(version, core).await;
                if self.latest.borrow().version == version {
                    self.latest.send_replace(result);
                }
            });
        }
        Ok(supervision)
    }

    fn model_of(&self, version: u64) -> Arc<ClusterConfig> {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        replicated.configuration.get(version).and_then(|it| parsed::peek(&it.text)).unwrap_or_default()
    }

    fn services_of(&self, version: u64) -> BTreeSet<String> {
        self.model_of(version).services.iter().map(|service| service.name.clone()).collect()
    }

    /// `None` unless this version waits for its confirmation.
    fn time_left(&self, version: u64) -> Option<Duration> {
        let waiting = self.node.log.status().confirmation.filter(|waiting| waiting.version == version)?;
        Some(Duration::from_millis(waiting.left_ms))
    }

    async fn run(&self, version: u64, mut core: Core) -> Supervision {
        let before = self.figures().await;
        // Failures take longer to show than this takes to begin, so these are not the change's.
        let known: BTreeSet<_> = failing_clients(&self.current_status()).map(key_of).collect();
        while self.time_left(version).is_some() {
            let status = self.current_status();
            let mut down = services_down(&status);
            for condition in failing_clients(&status).filter(|it| !known.contains(&key_of(it))) {
                down.extend(
                    condition.about().service().map(|service| (service, condition.reason.what.clone())),
                );
            }
            // Without a quorum, the decision is made again.
            let result = match core.decide(&down, self.node.now()) {
                Decision::Wait => None,
                Decision::Confirm => {
                    let after = self.figures().await;
                    let changed =
                        aside(|| changed_services(&self.model_of(version - 1), &self.model_of(version)));
                    match core.broken_server(&changed, &of_servers(&before), &of_servers(&after)) {
                        Some(why) => self.roll_back(version, why).await,
                        None => self.confirm(version, unverified(&before, &after, &status), &status).await,
                    }
                }
                Decision::RollBack(why) => self.roll_back(version, why).await,
            };
            if let Some(result) = result {
                return result;
            }
            sleep(INTERVAL).await;
        }
        let is_kept = self.node.replicated.borrow().version() == version;
        let state = if is_kept { SupervisionState::Confirmed } else { SupervisionState::Replaced };
        Supervision {
            version,
            state,
            why: "the trial has ended without a decision of this node".to_owned(),
            unverified: Vec::new(),
        }
    }

    fn current_status(&self) -> Status {
        aside(|| Status::of(self.status.facts()))
    }

    /// The statistics of the whole cluster.
    async fn figures(&self) -> Vec<ServiceStats> {
        self.stats.stats(None).await.map(|(stats, _)| stats.services).unwrap_or_default()
    }

    async fn confirm(&self, version: u64, unverified: Vec<String>, status: &Status) -> Option<Supervision> {
        self.node.log.confirm_config(version, AUTHOR).await.ok()?;
        let mut why = if unverified.is_empty() {
            "all services have served clients".to_owned()
        } else {
            format!("not verified, because they have served no client: {}", FirstNames(&unverified))
        };
        if let Some(incident) = status.incidents.first().filter(|_| status.verdict != Verdict::Ok) {
            why += &format!("; but the verdict is not OK: {}", incident.title);
        }
        self.node.events.record(
            Severity::Info,
            "config",
            format!("v{version} has taken no service down"),
            &why,
        );
        Some(Supervision { version, state: SupervisionState::Confirmed, why, unverified })
    }

    async fn roll_back(&self, version: u64, why: String) -> Option<Supervision> {
        let comment = format!("v{version} undone: {why}").chars().take(COMMENT_CHARS_MAX).collect();
        let back = ReturnConfig { version, author: AUTHOR.to_owned(), unix_ms: unix_ms(), comment };
        let restored = self.node.log.return_config(back).await.ok()?.version;
        self.node.events.record(Severity::Warning, "config", format!("v{version} was rolled back"), &why);
        self.node.wait_until(|running| running.made_from.version() >= restored).await;
        Some(Supervision { version, state: SupervisionState::RolledBack, why, unverified: Vec::new() })
    }
}

fn of_servers(services: &[ServiceStats]) -> ServerCounts {
    let mut counts = ServerCounts::new();
    for service in services {
        for server in service.servers.iter().filter(|server| !server.unmeasured) {
            let Figures { total, errors, rate, error_rate, .. } = server.figures;
            let is_failing = 2.0 * error_rate > rate;
            counts.insert((service.name.clone(), server.name.clone()), Counts { total, errors, is_failing });
        }
    }
    counts
}

/// The services that have served no client between two readings.
fn unverified(before: &[ServiceStats], after: &[ServiceStats], status: &Status) -> Vec<String> {
    let [before, after] = [before, after].map(successes);
    let has_served = |name: &str| after.get(name).zip(before.get(name)).is_some_and(|(now, then)| now > then);
    let names = status.facts.services.iter().map(|service| &service.name);
    names.filter(|name| !has_served(name)).cloned().collect()
}

/// The requests or connections of each service that have not failed.
fn successes(services: &[ServiceStats]) -> BTreeMap<&str, u64> {
    let count = |figures: &Figures| match figures.responses {
        // Beside other responses, redirects verify nothing: they may be a loop.
        Some([0, 0, redirected, ..]) => redirected,
        Some([switched, ok, ..]) => switched + ok,
        None => figures.total.saturating_sub(figures.errors),
    };
    services.iter().map(|service| (service.name.as_str(), count(&service.figures))).collect()
}

/// The conditions that come from the clients' votes and the tests of sites.
fn failing_clients(status: &Status) -> impl Iterator<Item = &Condition> {
    let kinds = [ConditionKind::RequestsFail, ConditionKind::ServerErrors];
    status.conditions.iter().filter(move |it| kinds.iter().any(|kind| kind.word() == it.kind))
}

fn key_of(condition: &Condition) -> (String, String) {
    (condition.kind.clone(), condition.subject.clone())
}

fn services_down(status: &Status) -> BTreeMap<&str, String> {
    let mut down = BTreeMap::new();
    for incident in &status.incidents {
        for service in &incident.services_down {
            down.entry(service.as_str()).or_insert_with(|| match incident.details.first() {
                Some(detail) => format!("{service} is down: {}: {detail}", incident.title),
                None => format!("{service} is down: {}", incident.title),
            });
        }
    }
    down
}
