//! `cygnet run`: starts and stops the parts of a node, in the right order.
//!
//! A node starts the log first (which knows the last configuration), then the data path, the elections, and the API. A
//! node only contends for an address when its listeners are open. The stop is the reverse: the addresses first, so that
//! the standby takes over while connections still run here; then the features (`shared::lifecycle`), the data path, and the log.

mod args;
mod features;
mod layout;
mod next_start;
mod node;
mod operations;
mod peer_requests;
mod reporting;
mod routes;
pub mod standalone;
mod start;

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use cygnet_base::events::{EventLog, Severity};
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_config::{FileKind, NotText, certain_kind, parse_node, text_of};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::timeout;

pub use args::{RunArgs, Stage};
use layout::Layout;
use node::Node;
use standalone::{Directory, Relay};

use crate::base::api;
use crate::base::exit::Exit;
use crate::base::process::signals::Signals;
use crate::base::process::{exit_status, logging, systemd};
use crate::base::task;
use crate::features::cluster::identity;
use crate::features::sessions::lost_clients;
use crate::operations::configuration::cluster_file;
use crate::operations::configuration::ports;
use crate::operations::switchover::assignment;
use crate::operations::upgrade::{self, Retirement, Settled, Started, Succession, UpgradeState, settle};
use crate::shared::context::Traffic;
use crate::shared::lifecycle::End;
use crate::shared::network::NetworkState;
use crate::shared::running::Running;
use crate::types::report::Phase;

/// Threads for everything that is not traffic: API, health checks, watching the kernel. They are
/// idle most of the time.
const CONTROL_THREADS: usize = 2;
/// How long open connections may continue after a stop was requested. The whole stop must fit into
/// `TimeoutStopSec=` of the service unit, after which systemd kills the process.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The value of `TimeoutStopSec=`. A wait for the hooks that assign addresses comes on top.
const UNIT_STOP_TIMEOUT: Duration = Duration::from_secs(45);
/// How long the elections may take to resign and to release the addresses: three seconds to prepare a move,
/// one until the other node has taken over, two for connections that end by themselves, one to reset the others, and
/// two to remove the addresses.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(9);
/// How long a stop waits for the end of an upgrade in progress: a second for the other process to end before
/// it is killed, and the time to open the log again.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the start waits for the stored configuration to run. After that the API opens without it.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the elections may take to end without a resignation, including a second for their guard.
const CEDE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long API requests in progress may still take.
const API_TIMEOUT: Duration = Duration::from_secs(1);
/// How long tasks that have not ended by then may take.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// Why a process ends that was about to take over.
const ORPHANED: &str = "the old process has died, and the service manager restarts the node";

/// Runs a node until it is stopped.
///
/// # Errors
/// The node file is wrong, or something essential is not available; the text names cause and remedy.
pub fn run(args: &RunArgs) -> anyhow::Result<()> {
    // Must precede any other descriptor. Otherwise the addresses stay a little longer after a kill -9.
    let reserved = cygnet_netlink::process::descriptors::reserve();
    cygnet_netlink::process::heap::map_large_blocks();
    logging::start().context("cannot write the log to standard error")?;
    if let Err(error) = reserved {
        tracing::debug!(%error, "no descriptors are reserved");
    }
    if args.successor == Some(Stage::First) {
        return upgrade::spawn_second_stage();
    }
    let layout = Layout::of(args).map_err(exit_status::mark)?;
    // A standalone node prints a summary instead of the steps of its start.
    logging::set_quiet(layout.is_standalone);
    let own_file = match (layout.is_standalone && args.successor.is_none())
        .then(|| standalone::check_file(&layout.source))
    {
        Some(Err(error)) if !layout.has_stored_version() => return Err(exit_status::mark(error)),
        checked => checked.and_then(Result::ok),
    };
    let read = || match layout.directory.as_ref().filter(|_| layout.is_standalone) {
        Some(directory) => identity::complete(standalone::node_config(directory)?),
        None => identity::complete(read_node(&layout.node_file)?),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(CONTROL_THREADS)
        .thread_name("control")
        .enable_all()
        .build()
        .context("cannot start the control threads")?;
    let result = runtime.block_on(async {
        if args.successor.is_none() {
            let config = read().map_err(exit_status::mark)?;
            return run_node(Arc::new(config), None, own_file, &layout).await;
        }
        match Succession::receive(read).await? {
            Some((config, succession)) => run_node(config, Some(succession), own_file, &layout).await,
            None => Ok(()),
        }
    });
    runtime.shutdown_timeout(END_TIMEOUT);
    result
}

/// Reports why a node has ended, and returns the exit status.
#[must_use]
pub fn ended(error: &anyhow::Error) -> Exit {
    logging::log_exit(error);
    exit_status::exit(error)
}

/// Reads and validates a node file.
///
/// # Errors
/// The file cannot be read, or is invalid.
pub fn read_node(file: &Path) -> anyhow::Result<NodeConfig> {
    let text = fs::read(file)
        .and_then(|bytes| text_of(&bytes).map_err(|reason| io::Error::new(ErrorKind::InvalidData, reason)));
    let text = text.map_err(|error| {
        let remedy = unreadable_file_remedy(file, error.kind());
        anyhow::Error::new(error).context(format!("cannot read {}; {remedy}", file.display()))
    })?;
    if certain_kind(&text) == Some(FileKind::Cluster) {
        let file = file.display();
        bail!(
            "{file} is a cluster file, not a node file; serve it on this machine alone with `cygnet run {file}`, or \
             apply it to a running cluster with `cygnet config apply {file}`"
        );
    }
    parse_node(&text, &file.display().to_string()).map_err(|problems| {
        let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
        anyhow!("the node's file has problems\n{}", lines.join("\n"))
    })
}

/// The remedy for a node file that cannot be read. The packages install an example next to it.
fn unreadable_file_remedy(file: &Path, why: ErrorKind) -> String {
    let example = file.with_extension("toml.example");
    match why {
        ErrorKind::NotFound if example.exists() => format!(
            "for a member of a cluster, copy {} there, and edit it; for one machine, write site.toml beside it",
            example.display()
        ),
        ErrorKind::InvalidData => NotText::REMEDY.to_owned(),
        ErrorKind::PermissionDenied => "the user that Cygnet runs as must be able to read it".to_owned(),
        _ => "name the node's file with --config, or serve a cluster file with `cygnet run FILE`".to_owned(),
    }
}

async fn run_node(
    config: Arc<NodeConfig>,
    succession: Option<Succession>,
    own_file: Option<Arc<ClusterConfig>>,
    layout: &Layout,
) -> anyhow::Result<()> {
    let directory = layout.directory_of(&config);
    // Install the handlers first, so that a signal during the start is not lost.
    let mut signals = if directory.is_some() { Signals::listen_with_terminal() } else { Signals::listen() }?;
    let reloads = config.standalone.then(|| signal(SignalKind::hangup())).transpose()?;
    let events = EventLog::default();
    let network_state = NetworkState::open(events.clone())?;
    let mut succession = succession;
    let listener = match &mut succession {
        Some(succession) => succession.api(&config),
        None => api::bind(&config.api, config.roles.is_some()),
    };
    let listener = listener.map_err(|error| explain_socket_error(directory, error))?;
    let is_first = succession.is_none();
    let started = Started::by(std::env::args_os());
    let (upgrades, retirement) = UpgradeState::new(started, listener.as_fd().try_clone_to_owned()?);
    let (running, running_seen) = watch::channel(Arc::new(Running::default()));
    let inheritance = succession.as_mut().map(Succession::inheritance).unwrap_or_default();
    if let Some(cluster) = own_file {
        ports::listen_early(&cluster, &inheritance.sockets);
    }
    let opening = async {
        let parts = start::open(&config, events, running_seen, inheritance).await?;
        let node = Arc::new(Node::new(parts, Arc::new(upgrades), layout.clone()));
        if config.standalone
            && is_first
            && let Err(error) = node.reloader.load(layout.has_stored_version()).await
        {
            node.context.log.stop().await;
            return Err(error);
        }
        Ok::<_, anyhow::Error>(node)
    };
    let started = tokio::select! {
        started = opening => started.map(Some),
        why = signals.end() => {
            tracing::info!("stopped while starting: {why}");
            Ok(None)
        }
    };
    let node = match started {
        Ok(Some(node)) => node,
        failed => {
            let why = failed
                .as_ref()
                .err()
                .map_or_else(|| "it was stopped".to_owned(), |error| format!("{error:#}"));
            match &mut succession {
                Some(succession) => succession.refuse(why).await,
                // No process listens on this socket any more.
                None => drop(fs::remove_file(&config.api)),
            }
            return failed.map(drop);
        }
    };
    let tasks = node.spawn_tasks(network_state, running, reloads);
    let serving = serve_api(&node, listener);
    let settling = task::spawn(complete_start(Arc::clone(&node), succession));
    run_until_stopped(&node, tasks, serving, settling, retirement, signals).await
}

/// Adds the remedy to an error of the API's socket.
fn explain_socket_error(directory: Option<&Directory>, error: io::Error) -> anyhow::Error {
    match (error.kind(), directory) {
        (ErrorKind::AddrInUse, Some(directory)) => directory.in_use(),
        (ErrorKind::PermissionDenied, None) => anyhow!(
            "{error}; set `api` in the node file to a path that this user may create, or serve a cluster file without \
             a node file: `cygnet run FILE`"
        ),
        _ => error.into(),
    }
}

/// Runs from the start of all parts until their end.
async fn run_until_stopped(
    node: &Arc<Node>,
    mut tasks: JoinSet<()>,
    ApiTask { end, open, mut task }: ApiTask,
    mut settling: JoinHandle<Settled>,
    mut retirement: mpsc::Receiver<Retirement>,
    mut signals: Signals,
) -> anyhow::Result<()> {
    let (mut open, mut settled) = (Some(open), None);
    let (why, fault) = loop {
        tokio::select! {
            why = signals.end() => break (why.to_owned(), false),
            fault = tasks.join_next() => break (describe_fault(fault), true),
            Some(upgrade) = retirement.recv() => {
                let relay = relay_signals(node, upgrade.successor_pid());
                retire(node, tasks, end, task, upgrade, &mut signals).await;
                return match relay {
                    Some(relay) => relay.await?,
                    None => Ok(()),
                };
            }
            outcome = &mut settling, if settled.is_none() => {
                match *settled.insert(outcome.unwrap_or(Settled::Undone)) {
                    Settled::Done => {
                        systemd::ready();
                        drop(open.take());
                    }
                    Settled::Undone => break ("the process before goes on".to_owned(), false),
                    Settled::Orphaned => break (ORPHANED.to_owned(), false),
                }
            }
        }
    };
    // Cancel an upgrade first, because a new process that is taking over would continue alone.
    node.upgrader.state.cancel(CANCEL_TIMEOUT).await;
    // The outcome of the upgrade is now known, or follows with the other process's next message.
    if settled.is_none()
        && let Ok(outcome) = timeout(CANCEL_TIMEOUT, settling).await
    {
        settled = Some(outcome.unwrap_or(Settled::Undone));
    }
    if settled == Some(Settled::Undone) {
        withdraw(node, tasks, &task).await;
    } else {
        node.context.events.record(Severity::Info, "node", "this node is stopping", why.as_str());
        drop(open);
        node.context.phase.send_replace(Phase::Stopping);
        let assigned = assignment::leave(&node.context, UNIT_STOP_TIMEOUT).await;
        stop(node, tasks, end, &mut task).await;
        if !fault {
            assigned.map_err(anyhow::Error::msg)?;
        }
    }
    if fault { bail!(why) } else { Ok(()) }
}

/// Records the new process of a standalone node. Its first process then relays signals, unless a service manager
/// tracks the new one.
fn relay_signals(node: &Node, successor: u32) -> Option<JoinHandle<anyhow::Result<()>>> {
    let directory = node.directory()?;
    directory.write_pid(successor);
    if node.context.is_upgrade() || systemd::is_managed() {
        return None;
    }
    let relay =
        Relay::new(directory.clone()).inspect_err(|error| tracing::warn!(%error, "cannot relay signals"));
    Some(task::spawn(relay.ok()?.run(successor)))
}

/// The API task, with the channels that start and stop it.
struct ApiTask {
    /// Sending stops the API from accepting further commands.
    end: oneshot::Sender<()>,
    /// The API accepts no commands until this is dropped: until then the process before this one serves them.
    open: oneshot::Sender<()>,
    task: JoinHandle<io::Result<()>>,
}

fn serve_api(node: &Arc<Node>, listener: UnixListener) -> ApiTask {
    let (end, ended) = oneshot::channel::<()>();
    let (open, opened) = oneshot::channel::<()>();
    let api = node.router();
    let roles =
        node.context.config.roles.as_ref().map(|roles| api::accounts::resolve(roles, &node.context.events));
    let (events, upgrade) = (node.context.events.clone(), Arc::clone(&node.upgrader.state));
    let task = task::spawn(async move {
        // Nothing is ever sent: dropping the sender is the signal.
        let _ = opened.await;
        let is_node = move |pid| upgrade.is_own_process(pid);
        api::serve(listener, api, roles, is_node, events, async move { drop(ended.await) }).await
    });
    ApiTask { end, open, task }
}

/// Completes the start: the node is up, or another process of this node has handed over to this one.
async fn complete_start(node: Arc<Node>, succession: Option<Succession>) -> Settled {
    let what = format!("{} {} has started", node.context.config.name, crate::base::version::get());
    node.context.events.record(Severity::Info, "node", what, "");
    let (settled, known_after) = match succession {
        Some(succession) => (settle(&node.upgrader, succession).await, Duration::ZERO),
        None => {
            upgrade::adopt(&node.upgrader).await;
            // Until the reconciler's first round, commands and a stop would see a node without a configuration.
            let _ = timeout(FIRST_ROUND_TIMEOUT, node.context.running.clone().changed()).await;
            // No worker would accept the clients of a port that the plan lacks.
            drop(node.reloader.configuration.early.take_all());
            (Settled::Done, cluster_file::CATCH_UP_TIME)
        }
    };
    if settled == Settled::Done {
        node.upgrader.state.old.set_complete();
        // A reload waits for tasks that begin in this phase.
        node.context.change_phase(Phase::Starting, Phase::Running);
        if let Some(directory) = node.directory() {
            directory.write_pid(std::process::id());
            if node.context.config.standalone {
                directory.record_source(node.reloader.file.path());
            }
            // The old process could not apply a change during the hand-over. Commands wait until the API opens.
            if node.context.is_upgrade() && node.context.config.standalone {
                let _ = node.reloader.reload(standalone::AUTHOR).await;
            }
        }
        task::spawn(Arc::clone(&node.upgrader.cluster_file).warn_if_different(known_after));
    }
    settled
}

/// Ends this process after a failed upgrade, and leaves everything to the old process.
async fn withdraw(node: &Arc<Node>, mut tasks: JoinSet<()>, serving: &JoinHandle<io::Result<()>>) {
    if let Some(vips) = &node.context.vips {
        let _ = timeout(RESIGN_TIMEOUT, vips.cede()).await;
    }
    tasks.shutdown().await;
    node.upgrader.features.close(End::Withdraw).await;
    serving.abort();
    node.context.log.stop().await;
    let stop = |traffic: &Traffic| {
        traffic.workers.quic().leave_ports(true);
        traffic.workers.stop(STOP_TIMEOUT)
    };
    Traffic::blocking(node.traffic.as_ref(), stop).await;
}

/// Describes the failure of a part that has ended by itself. The node then stops and lets the other one take
/// over, rather than run with a part missing.
fn describe_fault(fault: Option<Result<(), JoinError>>) -> String {
    let how = match fault {
        Some(Err(error)) => error.to_string(),
        Some(Ok(())) | None => "it ended".to_owned(),
    };
    format!("a part of the node has failed, and the other node is to take over: {how}")
}

async fn stop(
    node: &Arc<Node>,
    mut tasks: JoinSet<()>,
    end: oneshot::Sender<()>,
    serving: &mut JoinHandle<io::Result<()>>,
) {
    node.upgrader.state.old.end_all(STOP_TIMEOUT);
    Traffic::blocking(node.traffic.as_ref(), |traffic| traffic.workers.hurry_reconnects()).await;
    let reset =
        lost_clients::reset_before_stop(&node.context, node.traffic.as_ref(), &node.upgrader.state.old);
    // The addresses move, and are removed.
    let extra_time = 2 * assignment::time_for_addresses(&node.context);
    if !extra_time.is_zero() {
        systemd::extend_timeout(UNIT_STOP_TIMEOUT + extra_time);
    }
    if let Some(vips) = &node.context.vips
        && timeout(RESIGN_TIMEOUT + extra_time, vips.stop_with(reset)).await.is_err()
    {
        tracing::error!("the elections did not end; the guard takes the addresses away");
    }
    node.upgrader.features.finish().await;
    tasks.shutdown().await;
    node.upgrader.publish_last_report();
    node.upgrader.features.close(End::Stop).await;
    // Fails only if the API has ended already.
    let _ = end.send(());
    if timeout(API_TIMEOUT, &mut *serving).await.is_err() {
        tracing::warn!("a command was still being answered; it is cut");
        serving.abort();
    }
    if let Some(directory) = node.directory() {
        directory.remove_pid();
    }
    // The file may have been removed already.
    let _ = fs::remove_file(&node.context.config.api);
    if let Some(report) =
        Traffic::blocking(node.traffic.as_ref(), |traffic| traffic.workers.stop(STOP_TIMEOUT)).await
        && report.cut > 0
    {
        tracing::warn!("{} connections had not ended after {STOP_TIMEOUT:?} and were cut", report.cut);
    }
    node.context.log.stop().await;
}

/// Leaves everything to the new process except the connections, and waits for their end.
async fn retire(
    node: &Node,
    mut tasks: JoinSet<()>,
    end: oneshot::Sender<()>,
    mut serving: JoinHandle<io::Result<()>>,
    mut retirement: Retirement,
    signals: &mut Signals,
) {
    tasks.shutdown().await;
    node.upgrader.features.close(End::Retire).await;
    if let Some(vips) = &node.context.vips
        && timeout(CEDE_TIMEOUT + assignment::time_for_addresses(&node.context), vips.cede()).await.is_err()
    {
        tracing::error!("the elections did not end; they end with this process");
    }
    node.upgrader.state.release_to_successor();
    // The API accepts no further request, but still responds to the upgrade.
    let _ = end.send(());
    tokio::task::yield_now().await;
    retirement.release(&node.context, node.traffic.as_ref()).await;
    if timeout(API_TIMEOUT, &mut serving).await.is_err() {
        serving.abort();
    }
    // The log is closed already, so its thread is not needed.
    node.context.log.stop().await;
    retirement.wait_for_connections(&node.context, node.traffic.as_ref(), signals, STOP_TIMEOUT).await;
    if let Some(vips) = &node.context.vips {
        vips.wait_for_successor_rules().await;
    }
}

#[cfg(test)]
mod tests {
    use cygnet_config::{parse_cluster, parse_cluster_for};

    use super::*;
    use crate::shared::lifecycle::{CLOSE_TIMEOUT, FINISH_TIMEOUT};

    #[test]
    fn the_files_of_the_readme_fit_together_and_match_the_example() {
        let readme = include_str!("../../../../README.md");
        // The first block is the file for one machine, which a test of the program serves.
        let mut shown = readme.split("```toml\n").skip(2).filter_map(|rest| rest.split("```").next());
        let node = parse_node(shown.next().unwrap(), "README.md").unwrap();
        let cluster = parse_cluster_for(&node, &shown.collect::<String>(), "README.md").unwrap();
        let (own, all) = (
            include_str!("../../../../examples/pair/lb1/node.toml"),
            include_str!("../../../../examples/pair/cluster.toml"),
        );
        assert_eq!(parse_node(own, "example").unwrap(), node);
        assert_eq!(parse_cluster(all, "example").unwrap().vips, cluster.vips);
        assert_eq!(cluster.services.len(), 2);
    }

    #[test]
    fn a_node_file_is_read_however_it_was_saved() {
        let folder = tempfile::tempdir().unwrap();
        let (file, text) =
            (folder.path().join("node.toml"), include_str!("../../../../examples/pair/lb1/node.toml"));
        let utf16 = std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes);
        fs::write(&file, utf16.collect::<Vec<u8>>()).unwrap();
        assert_eq!(read_node(&file).unwrap(), parse_node(text, "example").unwrap());
        fs::write(&file, b"# f\xfcr\n").unwrap();
        let error = format!("{:#}", read_node(&file).unwrap_err());
        assert!(error.contains("save it as UTF-8"), "{error}");
    }

    #[test]
    fn systemd_does_not_kill_a_node_that_is_still_stopping() {
        let unit = include_str!("../../../../packaging/systemd/cygnet.service");
        let limit = unit.lines().find_map(|line| line.strip_prefix("TimeoutStopSec=")).unwrap();
        let limit = humantime::parse_duration(limit).unwrap();
        assert_eq!(limit, UNIT_STOP_TIMEOUT);
        // In the order of `run_until_stopped` and `stop`. The log writes its last entries in the remaining seconds.
        let steps = [
            2 * CANCEL_TIMEOUT,
            STOP_TIMEOUT,
            RESIGN_TIMEOUT,
            FINISH_TIMEOUT,
            CLOSE_TIMEOUT,
            API_TIMEOUT,
            STOP_TIMEOUT,
            END_TIMEOUT,
        ];
        assert!(steps.iter().sum::<Duration>() + Duration::from_secs(5) <= limit);
    }
}
