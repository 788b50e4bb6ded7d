//! Hooks: commands and webhooks that run for events. Nothing waits for a hook, which reads events after they were
//! recorded.
//!
//! 1. `core` decides which node runs a hook for an event, and when. The nodes exchange their progress in their
//!    reports, so hooks need no quorum. Each node also saves its pending events in a file.
//! 2. This module drives the core, and builds the `message`.
//! 3. `attempt` delivers it according to the hook's [`HookKind`]. A new kind of hook is a variant of that enum, and a
//!    module next to `command` and `webhook`.
//!
//! A command runs under a process of its own (`supervise`), which kills it after its timeout or when the node dies: by
//! then the other node may have begun with the next event.

pub(crate) mod command;
mod core;
mod lifecycle;
mod message;
pub(crate) mod routes;
pub(crate) mod status;
pub mod supervise;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cygnet_config::model::{ClusterConfig, Hook, HookKind};
use cygnet_config::{CLUSTER_FILE, Problem};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::consensus::{MemberStatus, Status};
use cygnet_ha::events::{Event, Severity};
use cygnet_ha::time::{Time, milliseconds};
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::tls::KeptCertificates;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::core::{
    Action, Core, End, Failure, HookState, Peer, Run, Stored, View, role_of, subject_of, subject_of_hook,
};
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode, on_a_witness};
use crate::base::secrets::passwords;
use crate::base::state_file;
use crate::features::events;
use crate::shared::context::NodeContext;
use crate::types::hooks::{FailingHook, HookEvent, HookList, HookTested, HookView, HooksReport, TestHook};
use message::{Message, Origin};

pub use supervise::{SuperviseArgs, supervise};

/// The file with the pending events, in the state directory.
const FILE: &str = "hooks";
/// How often to poll for new events, which costs next to nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often to read the reports of the other nodes while no event is pending.
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of local events in one update: all that the event log keeps.
const EVENTS_MAX: usize = cygnet_ha::events::EVENTS_KEPT;
/// The time limit for a test run, which must be below that of an API request.
const TEST_TIME_MAX: Duration = Duration::from_secs(40);

/// Maximum length of a failure's reason in a report, which has 16 KiB for everything.
const REASON_BYTES_MAX: usize = 160;
/// Time limit for the pending hooks of a node that stops.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the last report to reach the other nodes. It travels with the next frame, and links are pinged every 200 ms.
const REPORT_DELAY: Duration = Duration::from_millis(300);

/// The hooks of this node.
pub(crate) struct Hooks {
    node: Arc<NodeContext>,
    /// The secrets that the cluster stores.
    kept: Arc<KeptCertificates>,

    core: Mutex<Option<Core>>,
    /// Held while the file is written, so that an older state cannot replace a newer one.
    file: Mutex<()>,
    /// Changes whenever the report or the state to save does.
    changed: watch::Sender<u64>,
}

/// The result of an attempt.
struct Delivery {
    /// The failure; `None` on success.
    failed: Option<Failure>,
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
        Self { node, kept, core: Mutex::default(), file: Mutex::default(), changed: watch::Sender::new(0) }
    }

    fn now(&self) -> Time {
        Time::ZERO + self.node.started.elapsed()
    }

    fn core(&self) -> MutexGuard<'_, Option<Core>> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notifies when the hooks' part of the report has changed.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The hooks' part of the node's report; `None`: there are no hooks.
    pub(crate) fn report(&self) -> Option<HooksReport> {
        self.core().as_ref().and_then(Core::report)
    }

    /// The hooks whose last run on this node has failed.
    pub(crate) fn failing(&self) -> Vec<FailingHook> {
        let failing = |(name, state): (&str, HookState<'_>)| {
            let (lasted, why) = state.failing?;
            let reason = why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
            Some(FailingHook { name: name.to_owned(), reason, for_ms: milliseconds(lasted) })
        };
        self.core().iter().flat_map(|core| core.states(self.now())).filter_map(failing).collect()
    }

    /// The hooks as the API shows them.
    pub(crate) fn list(&self) -> HookList {
        let (status, now) = (self.node.log.status(), self.now());
        let configured = Arc::clone(&self.node.running.borrow().configured);
        let core = self.core();
        let (states, idle): (BTreeMap<_, _>, _) =
            (core.iter().flat_map(|core| core.states(now)).collect(), HookState::default());
        let view = |hook: &Hook| {
            let state = states.get(hook.name.as_str()).unwrap_or(&idle);
            HookView {
                name: hook.name.clone(),
                events: hook.events.iter().map(|occasion| occasion.name().to_owned()).collect(),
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
        let Delivery { failed, output } = attempt(self, &hook, &message).await;
        let (took_ms, failed) = (milliseconds(began.elapsed()), failed.map(|failure| failure.why));
        if let Some(core) = self.core().as_mut() {
            core.tested(&hook.name, failed.is_none(), self.now());
        }
        Ok(HookTested { node: self.node.config.name.clone(), hook: hook.name, took_ms, failed, output })
    }

    fn notify_changes(&self) {
        let changes = self.core().as_ref().map_or(0, Core::changes);
        self.changed.send_if_modified(|known| std::mem::replace(known, changes) != changes);
    }
}

/// An attempt that has ended.
type Ended = (Run, Result<(), Failure>);

/// Runs the hooks forever.
pub(crate) async fn watch(hooks: Arc<Hooks>, mut caught_up: watch::Receiver<bool>) {
    // The sender lives as long as the node.
    let _ = caught_up.wait_for(|caught_up| *caught_up).await;
    let (mut runs, mut attempts) = (hooks.node.running.clone(), JoinSet::<Ended>::new());
    let mut configured: Option<Arc<ClusterConfig>> = None;
    let (mut peers_read_at, mut configured_at) = (None, 0);
    loop {
        let running = Arc::clone(&runs.borrow_and_update());
        let is_new = running.version > 0
            && !configured.as_ref().is_some_and(|known| Arc::ptr_eq(known, &running.configured));
        if is_new {
            configure(&hooks, &running.configured, configured.as_deref(), configured_at).await;
            configured_at = hooks.node.events.last();
            configured = Some(Arc::clone(&running.configured));
        }
        let has_hooks = !running.configured.hooks.is_empty();
        if has_hooks
            && (is_new
                || is_busy(&hooks)
                || peers_read_at.is_none_or(|at: Instant| at.elapsed() >= PEER_POLL_INTERVAL))
        {
            peers_read_at = Some(Instant::now());
            for action in step(&hooks) {
                execute(&hooks, &mut attempts, action);
            }
        }
        hooks.notify_changes();
        tokio::select! {
            changed = runs.changed() => {
                if changed.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
            }
            Some(ended) = attempts.join_next(), if !attempts.is_empty() => {
                if let Ok((run, result)) = ended {
                    let now = hooks.now();
                    let action = hooks.core().as_mut().and_then(|core| core.ended(&run, result, now));
                    action.into_iter().for_each(|action| execute(&hooks, &mut attempts, action));
                }
            }
            () = sleep(POLL_INTERVAL), if has_hooks => {}
        }
    }
}

/// Saves the pending events whenever they change. Runs until it is dropped.
pub(crate) async fn store(hooks: Arc<Hooks>) {
    let mut changes = hooks.changes();
    while changes.changed().await.is_ok() {
        save(&hooks).await;
    }
    std::future::pending::<()>().await;
}

async fn save(hooks: &Arc<Hooks>) {
    let hooks = Arc::clone(hooks);
    // The disk may be slow, and no hook waits for it.
    let saved = tokio::task::spawn_blocking(move || {
        let _writing = hooks.file.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(stored) = hooks.core().as_ref().map(Core::stored) else { return Ok(()) };
        state_file::write(&hooks.node.config.state_dir.join(FILE), &serde_json::to_vec(&stored)?)
    });
    if let Ok(Err(error)) = saved.await {
        tracing::warn!(%error, "the queues of the hooks could not be saved");
    }
}

/// Waits until a node that stops has run the hooks for its local events, and has reported that. To be called after the
/// elections have ended, while [`watch`] still runs.
async fn finish(hooks: &Hooks) {
    let began = Instant::now();
    // Hooks begin when the log has caught up. Until then a local one may still have the role from before a crash.
    let has_local = hooks.node.running.borrow().configured.hooks.iter().any(|hook| hook.local);
    let is_configured = || hooks.core().as_ref().is_some_and(|core| core.report().is_some());
    while has_local && hooks.node.vips.is_some() && !is_configured() && began.elapsed() < FINISH_TIMEOUT / 2 {
        sleep(POLL_INTERVAL).await;
    }
    let has_hooks = with_view(hooks, |core, view, now| {
        core.stop(now);
        core.update(view, now);
        core.report().is_some()
    });
    if has_hooks != Some(true) {
        return;
    }
    let is_done = || hooks.core().as_ref().is_none_or(|core| core.has_finished(hooks.now()));
    let done = async {
        while !is_done() {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(FINISH_TIMEOUT.saturating_sub(began.elapsed()), done).await.is_err() {
        let what = format!("this node stops although its hooks have not finished within {FINISH_TIMEOUT:?}");
        hooks.node.events.record(Severity::Warning, "node", what, "commands that still run are killed");
    }
    hooks.notify_changes();
    sleep(REPORT_DELAY).await;
}

/// Saves the state for the next process. To be called after [`watch`] has ended.
async fn close(hooks: &Arc<Hooks>, end: End) {
    let views = hooks.node.vip_views();
    let standby: Vec<String> =
        views.iter().filter(|view| view.role == Role::Standby).map(|view| view.name.clone()).collect();
    with_view(hooks, |core, view, now| {
        core.update(view, now);
        core.close(end, &standby);
    });
    // Without the file, the next process repeats all runs that may be unfinished.
    save(hooks).await;
}

fn read_stored(state_dir: &Path) -> Stored {
    // Without the file, the hooks start with the next event.
    std::fs::read(state_dir.join(FILE))
        .ok()
        .and_then(|text| serde_json::from_slice(&text).ok())
        .unwrap_or_default()
}

/// `before` is the previous configuration, and `since` the last local event at the time when it was applied.
async fn configure(
    hooks: &Arc<Hooks>,
    configured: &ClusterConfig,
    before: Option<&ClusterConfig>,
    since: u64,
) {
    if hooks.core().is_none() {
        if configured.hooks.is_empty() {
            return;
        }
        let reading = Arc::clone(hooks);
        let stored = tokio::task::spawn_blocking(move || read_stored(&reading.node.config.state_dir))
            .await
            .unwrap_or_default();
        let own = (hooks.node.log.status().id, hooks.node.events.life());
        *hooks.core() = Some(Core::new(own, stored, hooks.now()));
    }
    let known: BTreeSet<String> =
        before.iter().flat_map(|before| &before.vips).map(|vip| subject_of(&vip.name)).collect();
    with_view(hooks, |core, view, now| {
        let mut early = hooks.node.events.after(since);
        early.retain(|event| role_of(event).is_some() && !known.contains(&event.subject));
        core.configure(configured, &early, view, now);
    });
}

/// Whether any event is new or pending.
fn is_busy(hooks: &Hooks) -> bool {
    let core = hooks.core();
    core.as_ref().is_some_and(|core| {
        core.seen() < hooks.node.events.last()
            || core.number() < hooks.node.log.chronicle().newest()
            || core.is_busy()
    })
}

fn step(hooks: &Hooks) -> Vec<Action> {
    let actions = with_view(hooks, |core, view, now| {
        core.update(view, now);
        core.step(now)
    });
    actions.unwrap_or_default()
}

/// Calls `work` with the core and its current inputs. `None`: there is no core, or the cluster has removed this node.
fn with_view<T>(hooks: &Hooks, work: impl FnOnce(&mut Core, &View<'_>, Time) -> T) -> Option<T> {
    let status = hooks.node.log.status();
    if status.removed {
        return None;
    }
    let (peers, held) = (peer_states(&hooks.node, &status), held_vips(&hooks.node));
    let roles = hooks.node.vip_views().iter().map(|view| (subject_of(&view.name), view.role)).collect();
    let watches = hooks.node.running.borrow().watches;
    let mut core = hooks.core();
    let core = core.as_mut()?;
    // Read the history first, so that every local event in it is also in the local list.
    let chronicle = hooks.node.log.chronicle();
    let own = hooks.node.events.next(core.seen(), EVENTS_MAX);
    let view = View {
        chronicle: &chronicle,
        own: &own,
        peers: &peers,
        held: &held,
        roles: &roles,
        watches,
        quorum: status.quorum,
        epoch: status.epoch,
        unix_ms: unix_ms(),
    };
    Some(work(core, &view, hooks.now()))
}

fn execute(hooks: &Arc<Hooks>, attempts: &mut JoinSet<Ended>, action: Action) {
    match action {
        Action::Record { hook, severity, kind, what, why } => {
            hooks.node.events.record_kind(severity, &subject_of_hook(&hook), kind, what, why);
        }
        Action::Run(run) => {
            let hooks = Arc::clone(hooks);
            attempts.spawn(async move {
                let status = hooks.node.log.status();
                let delivery = attempt(&hooks, &run.hook, &message(&hooks.node, &status, &run)).await;
                (run, delivery.failed.map_or(Ok(()), Err))
            });
        }
    }
}

async fn attempt(hooks: &Hooks, hook: &Hook, message: &Message) -> Delivery {
    match hook.kind() {
        HookKind::Command(command) => {
            let finished = command::run(command, message.environment(), &message.json(), hook.timeout).await;
            Delivery { failed: finished.error.map(Into::into), output: finished.output }
        }
        HookKind::Webhook(_) => send_webhook(hooks, hook, message).await,
    }
}

/// Reads the hook's secret, which may block on a file, and sends the request.
async fn send_webhook(hooks: &Hooks, hook: &Hook, message: &Message) -> Delivery {
    let (source, kept) = (hook.secret.clone(), hooks.kept.watch().borrow().clone());
    let secret =
        tokio::task::spawn_blocking(move || source.map(|source| passwords::read(&source, &kept)).transpose());
    match secret.await {
        Ok(Ok(secret)) => webhook::send(hook, secret, message).await,
        Ok(Err(why)) => Delivery::failed(format!("its secret cannot be read: {why}")),
        Err(error) => Delivery::failed(error.to_string()),
    }
}

/// Reports the hook programs that are missing or not executable on this node.
pub(crate) fn missing(cluster: &ClusterConfig) -> Vec<Problem> {
    let problem = |hook: &Hook| {
        let what = command::why_not_executable(hook.command.first()?)?;
        let key = format!("hook[{}].command", hook.name);
        let remedy = "install it on each node, executable for the user that Cygnet runs as";
        Some(Problem::new(CLUSTER_FILE, key, what, remedy))
    };
    cluster.hooks.iter().filter_map(problem).collect()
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

/// The other nodes that carry traffic, with their last reports.
fn peer_states(node: &NodeContext, status: &Status) -> BTreeMap<u64, Peer> {
    let version = node.running.borrow().version;
    let peer = |member: &MemberStatus| {
        let report = node.report_of(member.id);
        let in_sync = report.as_ref().is_some_and(|report| report.config_version == version);
        (
            member.id,
            Peer {
                connected: member.connected,
                in_sync,
                report: report.and_then(|report| report.hooks.clone()),
            },
        )
    };
    status.members.iter().filter(|member| member.id != status.id && !member.witness).map(peer).collect()
}

/// The addresses that this node holds, each with whether it has a rival.
fn held_vips(node: &NodeContext) -> BTreeMap<String, bool> {
    let held = |view: &VipView| (view.name.clone(), !view.rivals.is_empty());
    node.vip_views().iter().filter(|view| view.role == Role::Active).map(held).collect()
}

fn message(node: &NodeContext, status: &Status, run: &Run) -> Message {
    let (of, life, sequence) = run.id();
    let member = status.members.iter().find(|member| member.id == of);
    let repetition = run.repetition.map(|count| format!(".{count}")).unwrap_or_default();
    let origin = Origin {
        hook: run.hook.name.clone(),
        cluster: node.config.cluster.clone(),
        node: member.map_or_else(|| format!("node {of}"), |member| member.name.clone()),
        id: format!("{of}-{life:x}-{sequence}{repetition}"),
        attempt: run.attempt,
    };
    Message::new(origin, &run.event, &node.running.borrow().cluster)
}

/// The newest event about a hook, of all nodes.
fn last_event(node: &NodeContext, status: &Status, subject: &str) -> Option<HookEvent> {
    let is_about = |event: &Event| event.subject == subject;
    let shared = events::newest(node, status, 1, is_about);
    let own = node.events.newest(1, is_about).into_iter().map(|event| (node.config.name.clone(), event));
    let newest = shared.into_iter().chain(own).max_by_key(|(_, event)| event.unix_ms);
    newest.map(|(node, event)| HookEvent { node, event })
}
