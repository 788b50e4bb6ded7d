//! The old process of an upgrade: starts the new program and hands everything over to it.

use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::events::Severity;
use cygnet_base::names::FirstNames;
use cygnet_base::release::RELEASE;
use cygnet_base::time::{Time, milliseconds};
use cygnet_base::vip::Mode;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_ha::vip::moves::{STALE_NEIGHBOUR_TIME, TAKE_MAX};
use cygnet_ha::vip::{Role, VipView};
use cygnet_netlink::process::succession::OtherProcess;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use super::Upgrader;
use super::binary::trusted;
use super::retire::Retirement;
use super::successor::{FIRST_STAGE, SUCCESSOR};
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::task;
use crate::compat::ProcessFields;
use crate::features::certificates::lifecycle::CertificatesInUse;
use crate::features::old_processes::OLD_PROCESSES_MAX;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::Lifecycle as _;
use crate::shared::upgrade_protocol::channel::{Channel, Received};
use crate::shared::upgrade_protocol::message::{
    Go, Held, Message, Name, Program, SOCKETS_PER_MESSAGE, State,
};
use crate::shared::upgrade_protocol::predecessor_machine::{PredecessorMachine, Step};
use crate::types::findings::named;
use crate::types::report::Phase;
use crate::types::upgrade::{UdpFlows, Upgrade, Upgraded};

/// How long a new process may take to exit on request before it is killed, and how long to wait after that.
const ABORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a move without connections may take: [`STALE_NEIGHBOUR_TIME`], a check a second, and the message to the
/// other node.
const MOVE_TIMEOUT: Duration = STALE_NEIGHBOUR_TIME.saturating_add(Duration::from_secs(4));
/// How long an upgrade waits for commands that move addresses. It must still fit into its own API request.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(75);
/// The time limit for releasing everything but the connections: two commands to idle tasks.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an upgrade checks whether a feature is still busy.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The version and process ID of this program.
pub(super) fn own_program() -> Program {
    Program {
        version: crate::base::version::get().to_owned(),
        pid: std::process::id(),
        release: Some(RELEASE),
    }
}

/// Hands this node over to a new program. If that fails, everything stays as it was.
///
/// # Errors
/// [`ErrorCode::Refused`]: an upgrade is not possible now, or the new program does not start.
pub(crate) async fn upgrade(upgrader: Arc<Upgrader>, request: Upgrade) -> Result<Upgraded, ApiError> {
    let node = Arc::clone(&upgrader.node);
    if !request.dry_run && !upgrader.state.wait_for_commands(COMMAND_TIMEOUT).await {
        return Err(refusal("a command is still moving addresses", "try again when it has ended"));
    }
    let Some(_lock) = upgrader.state.lock() else {
        return Err(refusal("an upgrade is under way already", "`cygnet status` says when it is over"));
    };
    while !request.dry_run && upgrader.features.is_busy() {
        tokio::time::sleep(BUSY_POLL_INTERVAL).await;
    }
    wait_for_moves(&node).await;
    check_can_upgrade(&upgrader)?;
    check_server_files(&upgrader).await?;
    let program = request.binary.clone().unwrap_or_else(|| upgrader.state.started.program.clone());
    let file = match &request.binary {
        Some(named) => trusted(named).map_err(|why| refusal(&why, "nothing was changed"))?,
        None => program.clone(),
    };
    let what = format!("an upgrade to {} was requested", program.display());
    if !request.dry_run {
        node.events.record(Severity::Info, "node", what, format!("by {}", request.author));
    }
    let (channel, theirs) = Channel::pair().map_err(|error| failure(&error))?;
    let child = Command::new(&file)
        .arg0(&program)
        .args(&upgrader.state.started.arguments)
        .arg(format!("{SUCCESSOR}={FIRST_STAGE}"))
        .stdin(Stdio::from(theirs))
        .kill_on_drop(true)
        .spawn();
    let child = child.map_err(|error| {
        refusal(&format!("{} cannot be started: {error}", program.display()), "nothing was changed")
    })?;
    let unlinked = describe_unlinked(&node);
    let unusable = describe_unusable_files(&upgrader);
    set_paused(&node, !request.dry_run).await;
    wait_for_agreements(&node).await;
    let held = held_vips(&node);
    let began = Instant::now();
    let services = node.running.borrow().cluster.services.len();
    let machine = PredecessorMachine::new(Time::ZERO, request.dry_run, services);
    let predecessor = Predecessor {
        node: Arc::clone(&node),
        upgrader: Arc::clone(&upgrader),
        channel,
        child,
        child_ended: false,
        other: None,
        machine,
        began,
        held,
        sockets: 0,
    };
    let upgraded = predecessor.run(&request).await;
    if upgraded.is_err() {
        set_paused(&node, false).await;
    }
    let upgraded = upgraded?;
    let difference = upgrader.cluster_file.difference().await;
    let notes = difference
        .map(|(what, why)| format!("{what}; {why}"))
        .into_iter()
        .chain(unlinked)
        .chain(unusable)
        .collect();
    Ok(Upgraded { binary: program, notes, ..upgraded })
}

/// Announces the silence of the hand-over to the other nodes, or its end.
async fn set_paused(node: &NodeContext, is_paused: bool) {
    let (from, to) =
        if is_paused { (Phase::Running, Phase::Upgrading) } else { (Phase::Upgrading, Phase::Running) };
    node.change_phase(from, to);
    if let Some(vips) = &node.vips {
        vips.pause(is_paused).await;
    }
}

fn refusal(error: &str, remedy: &str) -> ApiError {
    ApiError::new(ErrorCode::Refused, error, remedy)
}

fn failure(error: &std::io::Error) -> ApiError {
    ApiError::new(ErrorCode::Error, format!("cannot hand over: {error}"), "nothing was changed")
}

/// The virtual addresses that this node holds.
fn held_vips(node: &NodeContext) -> Vec<Held> {
    let is_held = |view: &&VipView| view.mode == Mode::Hold && view.role == Role::Active;
    let held = |view: &VipView| Held {
        name: view.name.clone(),
        interface: view.interface.clone(),
        addresses: view.addresses.clone(),
        interfaces: view.interfaces.clone(),
    };
    node.vip_views().iter().filter(is_held).map(held).collect()
}

/// The new process does not inherit the TLS files for servers, and could not connect without them.
async fn check_server_files(upgrader: &Upgrader) -> Result<(), ApiError> {
    let lost =
        Traffic::blocking(upgrader.traffic.as_ref(), |traffic| traffic.workers.plan().lost_server_file());
    let Some(error) = lost.await.flatten() else { return Ok(()) };
    Err(refusal(
        &format!("a new process could not connect to a server: {error}"),
        "correct that file first; this process keeps serving with its former version",
    ))
}

/// The files whose former versions are in use.
fn describe_unusable_files(upgrader: &Upgrader) -> Option<String> {
    let omitted = Vec::from_iter(CertificatesInUse(upgrader.traffic.clone()?).upgrade_data().omitted);
    let mut notes = Vec::new();
    if !omitted.is_empty() {
        notes.push(format!(
            "too many certificate files have changed to pass all former versions on; the new process needs \
             these to be usable: {}",
            FirstNames(&omitted)
        ));
    }
    let errors = upgrader.expiry.latest_reload_errors();
    if let Some(why) = errors.values().next() {
        notes.push(format!(
            "a file of {} is unusable: {why}; correct it, because a restart loses its former version",
            named(&Vec::from_iter(errors.keys()))
        ));
    }
    (!notes.is_empty()).then(|| notes.join("; "))
}

/// Waits until no move is under way, because only its result can be passed on. No other one begins during the upgrade.
async fn wait_for_agreements(node: &NodeContext) {
    let Some(vips) = &node.vips else { return };
    vips.wait_for_views().await;
    let mut views = vips.views();
    let is_settled = views.wait_for(|views| !views.iter().any(|view| view.is_moving));
    // A move that takes longer fails with the upgrade.
    let _ = tokio::time::timeout(TAKE_MAX, is_settled).await;
}

/// Waits for the end of moves that have no connections left. Others would take too long.
async fn wait_for_moves(node: &NodeContext) {
    let Some(mut views) = node.vips.as_ref().map(VipHandle::views) else { return };
    let is_calm = |views: &Arc<Vec<VipView>>| {
        let moves: Vec<usize> = views.iter().filter_map(moved_connections).collect();
        moves.is_empty() || moves.iter().any(|connections| *connections > 0)
    };
    // A move that is still in progress is passed on, or [`check_can_upgrade`] reports it.
    let _ = tokio::time::timeout(MOVE_TIMEOUT, views.wait_for(is_calm)).await;
}

/// The connections that depend on the rules of a move, or on those of `spread` after it has left the configuration.
fn moved_connections(view: &VipView) -> Option<usize> {
    match &view.spread {
        Some(spread) if spread.is_ending() => {
            let remaining: u64 = spread.nodes.iter().filter_map(|node| node.connections).sum();
            Some(usize::try_from(remaining).unwrap_or(usize::MAX))
        }
        Some(_) if view.moved.rules.is_empty() => None,
        _ => view.moved.connections(),
    }
}

/// A move whose connections an upgrade would break: the new process would not have the rules of an ended `spread`.
pub(crate) fn describe_move(node: &NodeContext) -> Option<String> {
    node.vip_views().iter().find_map(|view| {
        view.spread.as_ref().filter(|spread| spread.is_ending())?;
        Some(format!(
            "{} connections of a move of {} still go through this node, and they need the rules of `spread`",
            moved_connections(view)?,
            view.name
        ))
    })
}

/// A node that serves a spread address, and that the new process cannot get to know.
fn describe_unlinked(node: &NodeContext) -> Option<String> {
    let (cluster, views) = (node.view(), node.vip_views());
    let is_unlinked = |id| cluster.peer(id).is_some_and(|peer| peer.report().is_none());
    let mut shares = views.iter().filter_map(|view| view.spread.as_ref()).flat_map(|spread| &spread.nodes);
    let name = &shares.find(|share| share.buckets > 0 && is_unlinked(share.id))?.node;
    Some(format!(
        "{name} serves without its cluster link, and an upgrade of this node can end its connections; restore the link first"
    ))
}

/// Why a hand-over would lose something now.
fn check_can_upgrade(upgrader: &Upgrader) -> Result<(), ApiError> {
    if let Some(error) = describe_move(&upgrader.node) {
        return Err(refusal(
            &error,
            "`cygnet connections remaining` on the node that moved it lists them; wait, or end them with `cygnet connections close`",
        ));
    }
    if upgrader.state.old.views().len() >= OLD_PROCESSES_MAX {
        let error = format!("{OLD_PROCESSES_MAX} processes before this one have connections still");
        return Err(refusal(&error, "see `cygnet status`; a `--deadline` bounds how long they stay"));
    }
    Ok(())
}

/// A hand-over in progress.
struct Predecessor {
    node: Arc<NodeContext>,
    upgrader: Arc<Upgrader>,
    channel: Channel,
    /// The first stage of the new program. It starts the new process and exits, so that the new process is no child of
    /// this one.
    child: Child,
    child_ended: bool,
    /// The new process.
    other: Option<OtherProcess>,
    machine: PredecessorMachine,
    began: Instant,
    held: Vec<Held>,
    sockets: usize,
}

impl Predecessor {
    fn now(&self) -> Time {
        Time::ZERO + self.began.elapsed()
    }

    async fn run(mut self, request: &Upgrade) -> Result<Upgraded, ApiError> {
        loop {
            let mut step = self.next().await;
            if step == Step::Introduce {
                step = self.send_state().await;
            }
            if step == Step::PassOn {
                step = self.pass_on().await;
            }
            match step {
                Step::Wait | Step::Introduce | Step::PassOn => {}
                Step::Report => {
                    self.abort("it was a dry run").await;
                    return Ok(self.report(true));
                }
                Step::Fail { why, is_log_closed } => return Err(self.fail(why, is_log_closed).await),
                Step::Release => return self.release(request).await,
            }
        }
    }

    /// Waits for the next event.
    async fn next(&mut self) -> Step {
        let deadline = self.machine.deadline().unwrap_or(Time::ZERO).since(self.now());
        tokio::select! {
            received = self.channel.receive() => match received {
                Ok(Some(Received { message, .. })) => {
                    let step = self.machine.received(self.now(), &message);
                    if let (None, Some(successor)) = (&self.other, self.machine.successor()) {
                        self.other = OtherProcess::open(successor.pid).ok();
                    }
                    step
                }
                Ok(None) => {
                    let why = self.describe_exit().await;
                    self.machine.lost(why)
                }
                Err(error) => self.machine.lost(format!("it cannot be understood: {error}")),
            },
            ended = self.child.wait(), if !self.child_ended => {
                self.child_ended = true;
                match ended {
                    // The first stage has started the new process, whose message follows.
                    Ok(status) if status.success() => Step::Wait,
                    ended => self.machine.lost(describe_status(ended.ok())),
                }
            }
            () = self.upgrader.state.cancelled() => self.machine.failed("this node is being stopped".to_owned()),
            () = tokio::time::sleep(deadline) => self.machine.timeout(self.now()),
        }
    }

    /// Describes why the other end is closed: perhaps the started program has ended at once.
    async fn describe_exit(&mut self) -> String {
        if self.child_ended {
            return "the new process has ended".to_owned();
        }
        match tokio::time::timeout(ABORT_TIMEOUT, self.child.wait()).await {
            Ok(ended) => {
                self.child_ended = true;
                describe_status(ended.ok())
            }
            Err(_) => "the new program has closed the connection".to_owned(),
        }
    }

    async fn send_state(&mut self) -> Step {
        if let Some(moving) = describe_move(&self.node) {
            return self.machine.failed(moving);
        }
        let running = self.node.running.borrow().clone();
        let state = State {
            program: own_program(),
            node: self.node.config.name.clone(),
            state_dir: self.node.config.state_dir.clone(),
            text: running
                .made_from
                .configuration
                .get(running.version)
                .map_or_else(String::new, |it| it.text.to_string()),
            ready: running.ready,
            listen_problems: running.listen_problems.len(),
            held: self.held.clone(),
            udp_flows: self.udp_flows(),
            compat: ProcessFields::default(),
        };
        let sent = self.channel.send(&Message::State(Box::new(state)), &[]).await;
        self.after_send(sent)
    }

    fn after_send(&mut self, sent: std::io::Result<()>) -> Step {
        match sent {
            Ok(()) => Step::Wait,
            Err(error) => self.machine.lost(format!("it does not listen: {error}")),
        }
    }

    /// Sends the sockets, then closes the log for the new process.
    async fn pass_on(&mut self) -> Step {
        // A move may have begun while the new program started.
        if let Some(moving) = describe_move(&self.node) {
            return self.machine.failed(moving);
        }
        let sockets = match self.all_sockets().await {
            Ok(sockets) => sockets,
            Err(error) => {
                return self.machine.failed(format!("the listening sockets cannot be had: {error}"));
            }
        };
        self.sockets = sockets.iter().filter(|(name, _)| name.listen_at().is_some()).count();
        for batch in sockets.chunks(SOCKETS_PER_MESSAGE) {
            let (names, sockets): (Vec<Name>, Vec<_>) =
                batch.iter().map(|(name, socket)| (name.clone(), socket.as_fd())).unzip();
            if let Err(error) = self.channel.send(&Message::Sockets(names), &sockets).await {
                return self.machine.lost(format!("it does not take the sockets: {error}"));
            }
        }
        let clients = self.unreplicated_clients().await;
        self.node.log.share_events().await;
        self.upgrader.publish_last_report();
        // Closing the log puts all other nodes out of contact, which the features must not pass on.
        let features = match self.upgrader.features.upgrade_data() {
            Ok(features) => features,
            Err(error) => return self.machine.failed(format!("the state cannot be encoded: {error}")),
        };
        self.machine.closes_log(self.now());
        if let Err(why) = self.node.log.suspend().await {
            return self.machine.failed(why);
        }
        self.held = held_vips(&self.node);
        let held = self.held.iter().map(|held| held.name.clone()).collect();
        let go = Go { held, has_clients: clients.is_some(), features };
        let sent = self.channel.send(&Message::Go(go), clients.as_ref().map(AsFd::as_fd).as_slice()).await;
        self.after_send(sent)
    }

    async fn unreplicated_clients(&self) -> Option<OwnedFd> {
        let traffic = self.upgrader.traffic.as_ref().filter(|_| !self.node.log.status().quorum);
        let file = Traffic::blocking(traffic, |traffic| super::sticky::export(&traffic.clients)).await?;
        file.inspect_err(|error| tracing::warn!(%error, "cannot pass the sticky clients on")).ok()
    }

    async fn all_sockets(&self) -> std::io::Result<Vec<(Name, OwnedFd)>> {
        let traffic = self.upgrader.traffic.clone();
        let gather = move || traffic.map(|traffic| traffic.workers.sockets()).transpose();
        let served = task::spawn_blocking(gather).await.map_err(std::io::Error::other)??;
        let served = served.map(|all| all.take_all()).unwrap_or_default();
        let mut all: Vec<(Name, OwnedFd)> =
            served.into_iter().map(|(at, one)| (Name::from(&at), one)).collect();
        let peers = self.node.log.listeners()?.into_iter();
        all.extend(peers.map(|socket| (Name::Peers, socket.into())));
        all.push((Name::Api, self.upgrader.state.api()?));
        all.extend(self.upgrader.state.old.sockets()?);
        Ok(all)
    }

    fn udp_flows(&self) -> usize {
        self.upgrader.traffic.as_ref().map_or(0, |traffic| traffic.workers.udp().count())
    }

    fn report(&self, dry_run: bool) -> Upgraded {
        let flows = UdpFlows { kept: self.udp_flows() as u64, broken: 0 };
        let busy = self.upgrader.traffic.as_ref().map_or(0, |traffic| traffic.workers.streams());
        Upgraded {
            node: self.node.config.name.clone(),
            binary: PathBuf::new(),
            from: own_program(),
            to: self.machine.successor().cloned().unwrap_or_default(),
            connections: busy as u64,
            flows: Some(flows),
            sockets: self.sockets,
            held: self.held.iter().map(|held| held.name.clone()).collect(),
            took_ms: milliseconds(self.began.elapsed()),
            log_away_ms: self
                .machine
                .log_closed_at()
                .map_or(0, |since| milliseconds(self.now().since(since))),
            dry_run,
            notes: Vec::new(),
        }
    }

    /// Releases everything after the new process has taken over.
    async fn release(self, request: &Upgrade) -> Result<Upgraded, ApiError> {
        let mut report = self.report(false);
        let what = format!("{} has taken over; {} connections go on here", report.to, report.connections);
        self.node.events.record(Severity::Info, "node", what, format!("requested by {}", request.author));
        let (done, released) = oneshot::channel();
        let deadline = request.deadline_ms.map(Duration::from_millis);
        let retirement =
            Retirement { channel: self.channel, successor: report.to.clone(), deadline, done: Some(done) };
        let mut counted = None;
        if self.upgrader.state.retire(retirement).await {
            // The API stops after the response to this request.
            counted =
                tokio::time::timeout(RELEASE_TIMEOUT, released).await.ok().and_then(Result::ok).flatten();
        }
        report.flows = counted;
        Ok(report)
    }

    /// Aborts the upgrade, and resumes normal operation.
    async fn fail(mut self, why: String, is_log_closed: bool) -> ApiError {
        self.abort(&why).await;
        // The problems have a line each; the event log and the terminal get one line.
        let mut error = format!("the new program does not take over: {}", why.replace('\n', "; "));
        let mut remedy = "nothing was changed; its output is in this node's log";
        if is_log_closed && let Err(log) = self.node.log.resume().await {
            error = format!("{error}; and the log cannot be opened again: {log}");
            remedy = "traffic does not need the log; restart the node when convenient";
        }
        self.node.events.record(Severity::Alert, "node", error.as_str(), remedy);
        refusal(&error, remedy)
    }

    /// Ends the new process, by request or by force, and waits for its end, because only one process may have
    /// the log open.
    async fn abort(&mut self, why: &str) {
        let message = Message::Abort { why: why.to_owned() };
        let sent = tokio::time::timeout(ABORT_TIMEOUT, self.channel.send(&message, &[])).await;
        tracing::debug!(?sent, "sent the abort to the new process");
        if let Some(other) = self.other.take() {
            let ended = task::spawn_blocking(move || -> std::io::Result<()> {
                if !other.wait(ABORT_TIMEOUT)? {
                    other.kill()?;
                    other.wait(ABORT_TIMEOUT)?;
                }
                Ok(())
            });
            if let Ok(Err(error)) = ended.await {
                tracing::debug!(%error, "the new process");
            }
        }
        if !self.child_ended {
            // The program probably hung before its first message.
            let _ = self.child.kill().await;
        }
    }
}

fn describe_status(status: Option<ExitStatus>) -> String {
    match status {
        Some(status) => format!("the new program ended with {status} before it could take over"),
        None => "the new program has ended".to_owned(),
    }
}
