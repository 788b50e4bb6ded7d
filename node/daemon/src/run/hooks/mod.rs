//! Hooks: commands and URLs that are told of events. `core` decides what runs here and when; this module carries it out,
//! stores what is still to be done, and answers the API.
//!
//! Nothing waits for a hook: it reads events after they were recorded.

mod command;
mod core;
mod message;
mod request;
mod supervise;

pub use supervise::{SuperviseArgs, supervise};

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cygnet_config::CLUSTER_FILE;
use cygnet_config::Problem;
use cygnet_config::model::{ClusterConfig, Hook};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::consensus::Status;
use cygnet_ha::events::{Event, Severity};
use cygnet_ha::time::{Time, milliseconds};
use rustix::fs::{Access, access};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::core::{Action, Core, Id, Run, Stored, View};
use super::event_history;
use super::facts;
use super::maintenance::write;
use super::node::Node;
use super::passwords;
use crate::control::hooks::{FailingHook, HookList, HookNews, HookTested, HookView, HooksReport, TestHook};
use crate::control::types::{ApiError, ErrorCode};
use message::{Message, Origin};

/// The file with what is still to be done, in the state directory.
const FILE: &str = "hooks";
/// How often to look for new events. Both looks cost next to nothing.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How often to look at the other nodes, too, while there is nothing to be done.
const HEAR_EVERY: Duration = Duration::from_millis(500);
/// The most own events that are looked at together: all that are kept.
const EVENTS: usize = cygnet_ha::events::EVENTS_KEPT;
/// The time that a test has, below that of a request.
const TEST_TIME_MAX: Duration = Duration::from_secs(40);

/// The hooks of this node.
pub(crate) struct HooksState {
    started: Instant,
    core: Mutex<Option<Core>>,
    /// Changes with what the others are to be told, and what is to be stored.
    changed: watch::Sender<u64>,
    begun: watch::Sender<bool>,
}

/// What became of an attempt.
struct Answer {
    /// Why it has failed; `None`: it has not.
    failed: Option<String>,
    /// The end of what came back.
    output: String,
}

impl Answer {
    fn failed(why: String) -> Self {
        Self { failed: Some(why), output: String::new() }
    }
}

impl Default for HooksState {
    fn default() -> Self {
        let (changed, begun) = (watch::Sender::new(0), watch::Sender::new(false));
        Self { started: Instant::now(), core: Mutex::default(), changed, begun }
    }
}

impl HooksState {
    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    fn core(&self) -> MutexGuard<'_, Option<Core>> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The node belongs to this process: no other one runs its hooks any more.
    pub(super) fn begin(&self) {
        self.begun.send_replace(true);
    }

    /// Notifies when the others should be told.
    pub(super) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// For the node's report; `None`: there are no hooks.
    pub(super) fn report(&self) -> Option<HooksReport> {
        self.core().as_ref().map(Core::report).filter(|report| !report.hooks.is_empty())
    }

    /// The hooks whose last run on this node has failed.
    pub(super) fn failing(&self) -> Vec<FailingHook> {
        self.core().as_ref().map_or_else(Vec::new, |core| core.failing(self.now()))
    }

    fn tell_changes(&self) {
        let changes = self.core().as_ref().map_or(0, Core::changes);
        self.changed.send_if_modified(|known| std::mem::replace(known, changes) != changes);
    }
}

/// An attempt that has ended.
type Ended = (String, Id, Result<(), String>);

/// Runs the hooks forever.
pub(super) async fn watch(node: Arc<Node>) {
    let (mut begun, mut caught_up) = (node.hooks.begun.subscribe(), node.caught_up.watch());
    // The senders live as long as the node.
    let _ = begun.wait_for(|begun| *begun).await;
    let _ = caught_up.wait_for(|caught_up| *caught_up).await;
    let (mut runs, mut attempts) = (node.running.clone(), JoinSet::<Ended>::new());
    let mut configured: Option<Arc<ClusterConfig>> = None;
    let mut heard_at = None;
    loop {
        let running = Arc::clone(&runs.borrow_and_update());
        let is_new = running.version > 0
            && !configured.as_ref().is_some_and(|known| Arc::ptr_eq(known, &running.configured));
        if is_new {
            configure(&node, &running.configured).await;
            configured = Some(Arc::clone(&running.configured));
        }
        let has_hooks = !running.configured.hooks.is_empty();
        if has_hooks
            && (is_new || is_busy(&node) || heard_at.is_none_or(|at: Instant| at.elapsed() >= HEAR_EVERY))
        {
            heard_at = Some(Instant::now());
            for action in turn(&node) {
                carry_out(&node, &mut attempts, action);
            }
        }
        node.hooks.tell_changes();
        tokio::select! {
            changed = runs.changed() => {
                if changed.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
            }
            Some(ended) = attempts.join_next(), if !attempts.is_empty() => {
                if let Ok((hook, id, result)) = ended {
                    let now = node.hooks.now();
                    let told = node.hooks.core().as_mut().and_then(|core| core.ended(&hook, id, result, now));
                    told.into_iter().for_each(|told| carry_out(&node, &mut attempts, told));
                }
            }
            () = sleep(LOOK_EVERY), if has_hooks => {}
        }
    }
}

/// Writes down what is still to be done, whenever that changes. Runs until it is dropped.
pub(super) async fn store(node: Arc<Node>) {
    let mut changes = node.hooks.changes();
    while changes.changed().await.is_ok() {
        let storing = Arc::clone(&node);
        // The disk may be slow, and no hook waits for it.
        let stored = tokio::task::spawn_blocking(move || {
            let stored = storing.hooks.core().as_ref().map(Core::stored);
            let text = serde_json::to_vec(&stored.unwrap_or_default())?;
            write(&storing.config.state_dir.join(FILE), &text)
        });
        if let Ok(Err(error)) = stored.await {
            tracing::warn!(%error, "for which events hooks are to run could not be written down");
        }
    }
    std::future::pending::<()>().await;
}

fn read(state_dir: &Path) -> Stored {
    // Without it, this node begins with the events that come.
    std::fs::read(state_dir.join(FILE))
        .ok()
        .and_then(|text| serde_json::from_slice(&text).ok())
        .unwrap_or_default()
}

async fn configure(node: &Arc<Node>, configured: &ClusterConfig) {
    if node.hooks.core().is_none() {
        if configured.hooks.is_empty() {
            return;
        }
        let reading = Arc::clone(node);
        let stored =
            tokio::task::spawn_blocking(move || read(&reading.config.state_dir)).await.unwrap_or_default();
        let own = (node.log.status().id, node.events.life());
        *node.hooks.core() = Some(Core::new(own, stored, node.hooks.now()));
    }
    with_view(node, |core, view, now| core.configure(&configured.hooks, view, now));
}

/// Whether there is anything to be done, or to be looked at.
fn is_busy(node: &Node) -> bool {
    let core = node.hooks.core();
    core.as_ref().is_some_and(|core| {
        core.seen() < node.events.last()
            || core.number() < node.log.chronicle().newest()
            || core.queues().any(|(_, queue)| queue.waiting().len() > 0)
    })
}

fn turn(node: &Node) -> Vec<Action> {
    let actions = with_view(node, |core, view, now| {
        core.look(view, now);
        core.turn(now)
    });
    actions.unwrap_or_default()
}

/// Shows the core what this node sees now. `None`: there is no core, or the cluster has removed this node.
fn with_view<T>(node: &Node, work: impl FnOnce(&mut Core, &View<'_>, Time) -> T) -> Option<T> {
    let status = node.log.status();
    if status.removed {
        return None;
    }
    let id = |name: &str| status.members.iter().find(|member| member.name == name).map(|member| member.id);
    let others = facts::others(node).into_iter();
    let heard: BTreeMap<u64, HooksReport> =
        others.filter_map(|(name, _, report)| Some((id(&name)?, report.hooks?))).collect();
    let mut core = node.hooks.core();
    let core = core.as_mut()?;
    // In this order: what is in the history is among the own events then.
    let chronicle = node.log.chronicle();
    let own = node.events.next(core.seen(), EVENTS);
    let view = View {
        chronicle: &chronicle,
        own: &own,
        heard: &heard,
        quorum: status.quorum,
        epoch: status.epoch,
        unix_ms: unix_ms(),
    };
    Some(work(core, &view, node.hooks.now()))
}

fn carry_out(node: &Arc<Node>, attempts: &mut JoinSet<Ended>, action: Action) {
    match action {
        Action::Tell { hook, severity, kind, what, why } => {
            node.events.record_kind(severity, &subject(&hook), kind, what, why);
        }
        Action::Run(run) => {
            let node = Arc::clone(node);
            attempts.spawn(async move {
                let (id, hook) = (run.id(), Arc::clone(&run.hook));
                let status = node.log.status();
                let answer = attempt(&node, &hook, &message(&node, &status, &run)).await;
                (hook.name.clone(), id, answer.failed.map_or(Ok(()), Err))
            });
        }
    }
}

/// What the events about a hook are about.
fn subject(hook: &str) -> String {
    format!("{} {hook}", cygnet_config::model::HOOK)
}

fn message(node: &Node, status: &Status, run: &Run) -> Message {
    let (of, life, sequence) = run.id();
    let member = status.members.iter().find(|member| member.id == of);
    let origin = Origin {
        hook: run.hook.name.clone(),
        cluster: node.config.cluster.clone(),
        node: member.map_or_else(|| format!("node {of}"), |member| member.name.clone()),
        id: format!("{of}-{life:x}-{sequence}"),
        attempt: run.attempt,
    };
    Message::new(origin, &run.event, &node.running.borrow().cluster)
}

async fn attempt(node: &Arc<Node>, hook: &Hook, message: &Message) -> Answer {
    if hook.url.is_none() {
        return command::run(&hook.command, message, hook.timeout).await;
    }
    let (place, kept) = (hook.secret.clone(), node.kept.watch().borrow().clone());
    let secret =
        tokio::task::spawn_blocking(move || place.map(|place| passwords::read(&place, &kept)).transpose());
    match secret.await {
        Ok(Ok(secret)) => request::send(hook, secret, message).await,
        Ok(Err(why)) => Answer::failed(format!("its secret cannot be read: {why}")),
        Err(error) => Answer::failed(error.to_string()),
    }
}

/// The programs that this node lacks for the hooks of a configuration, or may not run.
pub(super) fn missing(cluster: &ClusterConfig) -> Vec<Problem> {
    let problem = |hook: &Hook| {
        let program = hook.command.first()?;
        let what = match std::fs::metadata(program) {
            Err(error) => format!("{program}: {error}"),
            Ok(facts) if !facts.is_file() => format!("{program} is no file"),
            Ok(_) => format!("{program}: {}", access(program.as_str(), Access::EXEC_OK).err()?),
        };
        let key = format!("hook[{}].command", hook.name);
        let remedy = "install it on each node, executable for the user that Cygnet runs as";
        Some(Problem::new(CLUSTER_FILE, key, what, remedy))
    };
    cluster.hooks.iter().filter_map(problem).collect()
}

/// The hooks as the API shows them.
pub(super) fn list(node: &Node) -> HookList {
    let (status, now) = (node.log.status(), node.hooks.now());
    let configured = Arc::clone(&node.running.borrow().configured);
    let core = node.hooks.core();
    let queues: BTreeMap<_, _> = core.iter().flat_map(Core::queues).collect();
    let view = |hook: &Hook| {
        let queue = queues.get(&hook.name);
        let fails = queue.and_then(|queue| queue.fails(now));
        HookView {
            name: hook.name.clone(),
            events: hook.events.iter().map(|occasion| occasion.name().to_owned()).collect(),
            runs: runs(hook),
            waiting: queue.map_or(0, |queue| queue.waiting().len()),
            running_ms: queue.and_then(|queue| queue.runs_for(now)).map(milliseconds),
            failed: fails.map(|(why, _)| why.to_owned()),
            again_ms: fails.map(|(_, again)| milliseconds(again)),
            last: last(node, &status, &subject(&hook.name)),
        }
    };
    HookList { node: node.config.name.clone(), hooks: configured.hooks.iter().map(view).collect() }
}

/// The program, or the server: the rest of a URL may be a secret.
fn runs(hook: &Hook) -> String {
    let url: Option<axum::http::Uri> = hook.url.as_ref().and_then(|url| url.parse().ok());
    let server = url.and_then(|url| Some(format!("{}://{}", url.scheme_str()?, url.authority()?)));
    server.or_else(|| hook.command.first().cloned()).unwrap_or_default()
}

/// The newest event about a hook, of all nodes.
fn last(node: &Node, status: &Status, subject: &str) -> Option<HookNews> {
    let is_meant = |event: &Event| event.subject == subject;
    let shared = event_history::newest(node, status, 1, is_meant);
    let own = node.events.newest(1, is_meant).into_iter().map(|event| (node.config.name.clone(), event));
    let newest = shared.into_iter().chain(own).max_by_key(|(_, event)| event.unix_ms);
    newest.map(|(node, event)| HookNews { node, event })
}

/// Runs a hook on this node for a test, beside its events.
///
/// # Errors
/// There is no such hook.
pub(super) async fn test(node: &Arc<Node>, wish: TestHook) -> Result<HookTested, ApiError> {
    let configured = Arc::clone(&node.running.borrow().configured);
    let Some(hook) = configured.hooks.iter().find(|hook| hook.name == wish.name) else {
        let names: BTreeSet<&str> = configured.hooks.iter().map(|hook| hook.name.as_str()).collect();
        let error = format!("no hook {}", cygnet_config::shortened(&wish.name));
        let names = names.into_iter().collect::<Vec<_>>().join(", ");
        return Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {names}")));
    };
    let hook = Hook { timeout: hook.timeout.min(TEST_TIME_MAX), ..hook.clone() };
    let event = Event {
        sequence: 0,
        unix_ms: unix_ms(),
        severity: Severity::Info,
        subject: hook.about.first().cloned().unwrap_or_else(|| subject(&hook.name)),
        kind: "test".to_owned(),
        what: "this is a test".to_owned(),
        why: format!("by {}", wish.author),
    };
    let origin = Origin {
        hook: hook.name.clone(),
        cluster: node.config.cluster.clone(),
        node: node.config.name.clone(),
        id: format!("test-{}", event.unix_ms),
        attempt: 1,
    };
    let (began, message) = (Instant::now(), Message::new(origin, &event, &configured));
    let Answer { failed, output } = attempt(node, &hook, &message).await;
    let took_ms = milliseconds(began.elapsed());
    Ok(HookTested { node: node.config.name.clone(), hook: hook.name, took_ms, failed, output })
}
