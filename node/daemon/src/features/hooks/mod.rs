//! Hooks: commands and webhooks that run for events. A hook reads events after they were recorded, so it delays
//! no failover.
//!
//! 1. `core` decides which node runs a hook for an event, and when. The nodes exchange their progress in their
//!    reports, so hooks need no quorum. Each node also saves its pending events in a file.
//! 2. `driver` feeds the core, and builds the `message`.
//! 3. `attempt` delivers it according to the hook's [`HookKind`]. A new kind of hook is a variant of that enum, and a
//!    module next to `command` and `webhook`.
//!
//! A command runs under a process of its own (`supervise`), which kills it after its timeout or when the node dies: by
//! then the other node may have begun with the next event.
//!
//! Where a hook assigns an address, as in a cloud, the old holder forwards new clients until that hook has succeeded,
//! and gets the address back if it fails. The hook's result is only one sign of where the cloud delivers: its queries
//! and the arrivals of clients count too.

pub(crate) mod command;
pub mod core;
mod driver;
pub(crate) mod export;
mod lifecycle;
mod message;
pub(crate) mod routes;
pub(crate) mod status;
pub mod supervise;
pub(crate) mod verify;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::clock::unix_ms;
use cygnet_base::events::{Event, Severity};
use cygnet_base::time::milliseconds;
use cygnet_config::model::{ClusterConfig, Hook, HookKind};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_ha::consensus::Status;
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::tls::KeptCertificates;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::core::{Core, HookFailure, HookState, short_reason, subject_of, subject_of_hook};
use message::{Message, Origin};
pub use supervise::{SuperviseArgs, supervise};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode, on_a_witness};
use crate::base::secrets::passwords;
use crate::base::task;
use crate::features::events;
use crate::features::probes::Probes;
use crate::shared::context::NodeContext;
use crate::shared::tasks::Tasks;
use crate::types::hooks::{FailingHook, HookEvent, HookList, HookTested, HookView, HooksReport, TestHook};

/// The time limit for a test run, which must be below that of an API request.
const TEST_TIME_MAX: Duration = Duration::from_secs(40);

/// The hooks of this node.
pub(crate) struct Hooks {
    node: Arc<NodeContext>,
    /// The secrets that the cluster stores.
    kept: Arc<KeptCertificates>,
    /// `None` until this process is in charge.
    core: Mutex<Option<Core>>,
    /// Whether the file has this process's last state. Held while it is written, so that no older state replaces a newer one.
    is_file_closed: Mutex<bool>,
    /// Changes whenever the report or the state to save does.
    changed: watch::Sender<u64>,
}

/// The result of an attempt.
struct Delivery {
    /// The failure; `None` on success.
    failed: Option<HookFailure>,
    /// The end of the command's output, or the server's response.
    output: String,
}

impl Delivery {
    fn failed(why: String) -> Self {
        Self { failed: Some(why.into()), output: String::new() }
    }
}

impl Hooks {
    pub(crate) fn new(node: Arc<NodeContext>, kept: Arc<KeptCertificates>) -> Self {
        Self {
            node,
            kept,
            core: Mutex::default(),
            is_file_closed: Mutex::default(),
            changed: watch::Sender::new(0),
        }
    }

    /// Notifies when the hooks' part of the report has changed.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The hooks' part of the node's report; `None`: there are no hooks.
    pub(crate) fn report(&self) -> Option<HooksReport> {
        self.core.lock().as_ref().and_then(Core::report)
    }

    /// The hooks whose last run on this node has failed.
    pub(crate) fn failing(&self) -> Vec<FailingHook> {
        let failing = |(name, state): (&str, HookState<'_>)| {
            let (lasted, why) = state.failing?;
            let reason = short_reason(why).to_owned();
            Some(FailingHook { name: name.to_owned(), reason, for_ms: milliseconds(lasted) })
        };
        self.core.lock().iter().flat_map(|core| core.states(self.node.now())).filter_map(failing).collect()
    }

    /// The hooks as the API shows them.
    pub(crate) fn list(&self) -> HookList {
        let (status, now) = (self.node.log.status(), self.node.now());
        let configured = Arc::clone(&self.node.running.borrow().configured);
        let core = self.core.lock();
        let (states, idle): (BTreeMap<_, _>, _) =
            (core.iter().flat_map(|core| core.states(now)).collect(), HookState::default());
        let view = |hook: &Hook| {
            let state = states.get(hook.name.as_str()).unwrap_or(&idle);
            let events = hook.events.iter().map(|occasion| occasion.name().to_owned());
            HookView {
                name: hook.name.clone(),
                events: events
                    .chain(hook.certificate.iter().map(|name| format!("certificate {name}")))
                    .collect(),
                runs: describe_target(hook),
                local: hook.local,
                waiting: state.waiting,
                running_ms: state.running_for.map(milliseconds),
                failed: state.failing.map(|(_, why)| why.to_owned()),
                again_ms: state.again.map(milliseconds),
                last: last_event(&self.node, &status, &subject_of_hook(&hook.name)),
            }
        };
        HookList { node: self.node.config.name.clone(), hooks: configured.hooks.iter().map(view).collect() }
    }

    /// Runs a hook on this node for a test, outside of its queue.
    ///
    /// # Errors
    /// There is no such hook.
    pub(crate) async fn test(&self, request: TestHook) -> ApiResult<HookTested> {
        if self.node.vips.is_none() {
            return Err(on_a_witness());
        }
        let configured = Arc::clone(&self.node.running.borrow().configured);
        let Some(hook) = configured.hooks.iter().find(|hook| hook.name == request.name) else {
            let names: BTreeSet<&str> = configured.hooks.iter().map(|hook| hook.name.as_str()).collect();
            let error = format!("no hook {}", cygnet_config::shortened(&request.name));
            let names = names.into_iter().collect::<Vec<_>>().join(", ");
            return Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {names}")));
        };
        refuse_on_standby(hook, &self.node.vip_views())?;
        let hook = Hook { timeout: hook.timeout.min(TEST_TIME_MAX), ..hook.clone() };
        let event = Event {
            sequence: 0,
            unix_ms: unix_ms(),
            severity: Severity::Info,
            subject: hook.about.first().cloned().unwrap_or_else(|| subject_of_hook(&hook.name)),
            kind: "test".to_owned(),
            what: "this is a test".to_owned(),
            why: format!("by {}", request.author),
        };
        let origin = Origin {
            hook: hook.name.clone(),
            cluster: self.node.config.cluster.clone(),
            node: self.node.config.name.clone(),
            id: format!("test-{}", event.unix_ms),
            attempt: 1,
        };
        let (began, message) = (Instant::now(), Message::new(origin, &event, &configured));
        let Delivery { failed, output } = attempt(self, &hook, &message, pending()).await;
        let (took_ms, failed) = (milliseconds(began.elapsed()), failed.map(|failure| failure.why));
        if let Some(core) = self.core.lock().as_mut() {
            core.tested(&hook.name, failed.is_none(), self.node.now());
        }
        Ok(HookTested { node: self.node.config.name.clone(), hook: hook.name, took_ms, failed, output })
    }

    fn notify_changes(&self) {
        let changes = self.core.lock().as_ref().map_or(0, Core::changes);
        self.changed.send_if_modified(|known| std::mem::replace(known, changes) != changes);
    }
}

/// A test really runs the hook, so on a standby it would take the clients away from the active node.
fn refuse_on_standby(hook: &Hook, vips: &[VipView]) -> ApiResult<()> {
    let is_elsewhere =
        |vip: &&VipView| vip.role != Role::Active && hook.follows_holder(&subject_of(&vip.name));
    let Some(vip) = vips.iter().find(is_elsewhere) else { return Ok(()) };
    let error = format!("hook {} follows vip {}, which this node does not hold", hook.name, vip.name);
    let remedy = "a run here would take the clients away; run `cygnet drill` on the active node, which tests the hook on both";
    Err(ApiError::new(ErrorCode::Refused, error, remedy))
}

/// Whether the page needs no password, like that of a standalone node without `[page]`.
pub(crate) fn has_public_page(node: &NodeContext) -> bool {
    node.running.borrow().cluster.page.as_ref().map_or(node.config.standalone, |page| page.public)
}

/// The error of a command as the status and the events may show it.
fn public_error(node: &NodeContext, hook: &Hook, finished: &command::Finished) -> Option<String> {
    let detailed = finished.detailed_error()?;
    if !has_public_page(node) {
        return Some(detailed);
    }
    tracing::warn!("hook {}: {detailed}", hook.name);
    finished.error.clone()
}

/// Delivers a message. The attempt fails when `cancelled` is ready.
async fn attempt(
    hooks: &Hooks,
    hook: &Hook,
    message: &Message,
    cancelled: impl Future<Output = ()>,
) -> Delivery {
    if let Some(name) = &hook.certificate {
        return export::deliver(hooks, hook, (name, message), cancelled).await;
    }
    match hook.kind() {
        HookKind::Command(command) => {
            let (environment, line) = (message.environment(), message.json());
            let finished = command::run_until(command, environment, &line, hook.timeout, cancelled).await;
            let error = public_error(&hooks.node, hook, &finished);
            Delivery { failed: error.map(Into::into), output: finished.output }
        }
        HookKind::Webhook(_) => tokio::select! {
            delivery = send_webhook(hooks, hook, message) => delivery,
            () = cancelled => Delivery::failed(command::CANCELLED.to_owned()),
        },
    }
}

/// Reads the hook's secret, which may block on a file, and sends the request.
async fn send_webhook(hooks: &Hooks, hook: &Hook, message: &Message) -> Delivery {
    let (source, kept) = (hook.secret.clone(), hooks.kept.watch().borrow().clone());
    let secret =
        task::spawn_blocking(move || source.map(|source| passwords::read(&source, &kept)).transpose());
    match secret.await {
        Ok(Ok(secret)) => webhook::send(hook, secret, message).await,
        Ok(Err(why)) => Delivery::failed(format!("its secret cannot be read: {why}")),
        Err(error) => Delivery::failed(error.to_string()),
    }
}

/// Reports the hook programs that are missing or not executable on this node.
pub(crate) fn missing(cluster: &ClusterConfig) -> Vec<Problem> {
    let problem = |hook: &Hook, key: &str, command: &[String]| {
        let what = command::why_not_executable(command.first()?)?;
        let key = format!("hook[{}].{key}", hook.name);
        let remedy = "install it on each node, executable for the user that Cygnet runs as";
        Some(Problem::new(CLUSTER_FILE, key, what, remedy))
    };
    let of_hook =
        |hook: &Hook| [problem(hook, "command", &hook.command), problem(hook, "verify", &hook.verify)];
    cluster.hooks.iter().flat_map(of_hook).flatten().collect()
}

/// The program of a command, or the scheme and host of a webhook. The rest of a URL may be a secret.
fn describe_target(hook: &Hook) -> String {
    let target = match hook.kind() {
        HookKind::Command(command) => command.first().cloned(),
        HookKind::Webhook(url) => {
            let url = url.parse::<axum::http::Uri>().ok();
            url.and_then(|url| Some(format!("{}://{}", url.scheme_str()?, url.authority()?)))
        }
    };
    target.unwrap_or_default()
}

/// The newest event about a hook, of all nodes.
fn last_event(node: &NodeContext, status: &Status, subject: &str) -> Option<HookEvent> {
    let is_about = |event: &Event| event.subject == subject;
    let shared = events::newest(node, status, 1, is_about);
    let own = node.events.newest(1, is_about).into_iter().map(|event| (node.config.name.clone(), event));
    let newest = shared.into_iter().chain(own).max_by_key(|(_, event)| event.unix_ms);
    newest.map(|(node, event)| HookEvent { node, event })
}

pub(crate) fn start_tasks(
    tasks: &mut Tasks,
    hooks: Arc<Hooks>,
    probes: Arc<Probes>,
    caught_up: watch::Receiver<bool>,
) {
    tasks.spawn_in_charge(driver::run(hooks.clone(), probes, caught_up));
    tasks.spawn(lifecycle::store(hooks));
}
