//! `cygnet drill`: moves addresses to another node and back while the nodes probe them. `verdict` evaluates the
//! probes.
//!
//! A drill runs as a task of the node, so that the addresses return even if the caller disconnects.

mod probe;
pub mod routes;
mod verdict;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::Severity;
use cygnet_base::names::FirstNames;
use cygnet_base::time::milliseconds;
use cygnet_config::model::{Endpoint, Transport, Trigger};
use cygnet_ha::vip::Role;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use verdict::{Untested, evaluate, summarize};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::features::probes::status::{does_worse, dropped_probes, is_proof_older, is_testing, unverified};
use crate::features::verdict::exchange;
use crate::operations::switchover::{
    PendingChecks, Switchover, SwitchoverApi as _, assignment, checks, checks_deadline,
};
use crate::operations::upgrade::UpgradeState;
use crate::shared::context::NodeContext;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::peer::{self, Peers};
use crate::types::drill::{Drill, DrillMove, DrillVerdict, Drilled, Leg, ProbeResult, Vantage};
use crate::types::facts::{Facts, MemberFacts};
use crate::types::switchover::{SwitchOver, SwitchedOver};

/// How long the probes run before a move and after it: long enough to expose neighbours with a stale ARP entry.
const PROBE_BEFORE: Duration = Duration::from_millis(300);
const PROBE_AFTER: Duration = Duration::from_millis(700);

/// How long the other node may take to move the addresses back. A node that has just become standby reports
/// that within half a second, and a move takes at most four. Both moves fit into the time limit of a
/// request ([`crate::base::api::REQUEST_TIME_MAX`]).
const RETURN_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for the response to a move: a little longer than a move may take.
const MOVE_TIMEOUT: Duration = Duration::from_secs(6);

/// How long to wait before an address that could not be moved back is requested again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait for the probes' results, which wait for their last connections.
const PROBE_RESULT_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a drill waits for the next probe of the other node's path. Some firewalls get one only every minute.
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a drill waits for the verdict once a probe has failed. That takes up to seven rounds and reports.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(20);

/// The drills of this node, and its probes for those of other nodes.
pub(crate) struct Drills {
    node: Arc<NodeContext>,
    switchover: Arc<Switchover>,
    peers: Arc<Peers>,
    upgrade: Arc<UpgradeState>,
    /// Locked during a drill, so that there is one at a time.
    in_progress: tokio::sync::Mutex<()>,
    /// The running probes, by the id of their drill. Dropping a sender ends its probe.
    probes: Mutex<BTreeMap<u64, oneshot::Sender<()>>>,
}

impl Drills {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        switchover: Arc<Switchover>,
        peers: Arc<Peers>,
        upgrade: Arc<UpgradeState>,
    ) -> Self {
        Self {
            node,
            switchover,
            peers,
            upgrade,
            in_progress: tokio::sync::Mutex::default(),
            probes: Mutex::default(),
        }
    }

    /// Probes `targets` until [`Self::stop_probe`] is called.
    pub(crate) async fn probe(
        &self,
        drill: u64,
        leg: Leg,
        vantage: Vantage,
        targets: &[SocketAddr],
    ) -> ProbeResult {
        let (stop, stopped) = oneshot::channel();
        self.probes.lock().insert(drill, stop);
        let attempts = probe::run(targets, async { drop(stopped.await) }).await;
        self.stop_probe(drill);
        summarize(&self.node.config.name, leg, vantage, attempts)
    }

    pub(crate) fn stop_probe(&self, drill: u64) {
        self.probes.lock().remove(&drill);
    }
}

/// The addresses of a drill, and the node that they move to.
struct DrillRun {
    node: Arc<NodeContext>,
    drills: Arc<Drills>,
    vips: Vec<String>,
    /// The addresses that had left by themselves when the drill came to move them, as when a preferred node returns.
    departed: Vec<String>,
    other: (u64, String),
    author: String,
    targets: Vec<SocketAddr>,
    /// The services of the addresses that are down.
    down: Vec<String>,
    /// Why the other node is not fit, and what is not verified.
    warnings: Vec<String>,
}

/// Moves the addresses there and back, and returns the report. Its duration counts from `requested`.
///
/// # Errors
/// The drill is refused, and nothing has moved: no node can take the addresses, or another drill is in
/// progress.
async fn drill(drills: Arc<Drills>, order: Drill, requested: Instant) -> Result<Drilled, ApiError> {
    let refused = |error: String, remedy: &str| ApiError::new(ErrorCode::Refused, error, remedy);
    let node = &drills.node;
    let Ok(_one) = drills.in_progress.try_lock() else {
        return Err(refused("another drill is under way".to_owned(), "wait for its end: a minute at most"));
    };
    let requested_ms = unix_ms().saturating_sub(milliseconds(requested.elapsed()));
    let mut run = plan_drill(&drills, &order).await?;
    let mut report = run.report(requested_ms);
    if order.dry_run {
        report.moves = run.records_for(Leg::There, &run.vips, None);
        return Ok(report);
    }
    let clients = drills.switchover.verdicts.recent_clients();
    let (vips, began) = (run.vips.join(", "), Instant::now());
    let what = format!("a drill moves {vips} to {} and back", report.other);
    node.events.record(Severity::Info, "node", what, format!("by {}", order.author));
    for leg in [Leg::There, Leg::Back] {
        let (moves, seen) = run.run(leg).await;
        // Addresses that have moved must return, whatever happened to the others, and whatever was reported.
        let missing = run.missing_vips();
        let has_moved = |vip: &String| moves.iter().any(|one| one.vip == *vip && one.stays.is_none());
        run.vips.retain(|vip| has_moved(vip) || missing.contains(vip));
        report.moves.extend(moves);
        report.seen.extend(seen);
        if run.vips.is_empty() {
            break;
        }
    }
    report.took_ms = milliseconds(requested.elapsed());
    let failed = exchange::failed_on(&drills.peers, &report.other, began.elapsed(), &clients).await;
    let untested = Untested { down: &run.down, departed: &run.departed };
    let (verdict, mut reasons) = evaluate(&report.node, &report.moves, &report.seen, failed, untested);
    reasons.append(&mut report.reasons);
    let severity = match verdict {
        DrillVerdict::Passed => Severity::Info,
        DrillVerdict::Incomplete | DrillVerdict::WithLosses | DrillVerdict::NotMoved => Severity::Warning,
        DrillVerdict::NotBack => Severity::Alert,
    };
    node.events.record(
        severity,
        "node",
        format!("the drill of {vips} has ended: {}", verdict.word()),
        reasons.join("; "),
    );
    (report.verdict, report.reasons) = (Some(verdict), reasons);
    Ok(report)
}

/// Determines the addresses to move and the target node. The elections may still refuse the move.
async fn plan_drill(drills: &Arc<Drills>, order: &Drill) -> ApiResult<DrillRun> {
    let node = &drills.node;
    let dry_run_to = |to: Option<String>| SwitchOver {
        from: None,
        to,
        vips: order.vips.clone(),
        force: false,
        dry_run: true,
        author: order.author.clone(),
    };
    let refused = |error: String, remedy: &str| ApiError::new(ErrorCode::Refused, error, remedy);
    // A test that has just begun to fail is waited for below, which finds its cause.
    let planned = drills.switchover.carry_out(dry_run_to(order.to.clone()), PendingChecks::Ignore).await?;
    if let Some(kept) = planned.refused.first() {
        let error = format!("{} cannot move, and nothing has: {}", kept.vip, kept.why);
        return Err(refused(error, "leave it out with --vip, or see `cygnet status`"));
    }
    let Some(first) = planned.moved.first() else {
        return Err(refused(
            "this node holds no address".to_owned(),
            "run the command on the holder, which `cygnet vip` shows",
        ));
    };
    let other = first.to.clone();
    if planned.moved.iter().any(|one| one.to != other) {
        return Err(refused("the addresses would go to several nodes".to_owned(), "name one with --to"));
    }
    let members = node.log.status().members;
    let Some(id) = members.iter().find(|member| member.name == other).map(|member| member.id) else {
        return Err(refused(format!("{other} is not known"), ""));
    };
    let facts =
        if order.dry_run { drills.switchover.status.facts() } else { facts_with_proof(drills, id).await };
    let facts = checks::narrow(facts, &order.vips);
    // In a cloud, a hook assigns the address to its new holder.
    let has_hook =
        node.running.borrow().cluster.hooks.iter().any(|hook| hook.events.contains(&Trigger::Active));
    let blocked =
        planned.moved.iter().find_map(|one| drills.switchover.probes.blocked_source(&one.vip, &other));
    if let Some(why) = blocked.filter(|_| !has_hook) {
        return Err(refused(
            format!("nothing has moved, because a failover would fail: {why}"),
            "then repeat the drill",
        ));
    }
    if let Some(lost) = checks::lost(&facts, Some(&other)).pop() {
        return Err(refused(
            format!("nothing has moved, because a failover would fail: {lost}"),
            "see `cygnet status`",
        ));
    }
    let mut warnings = checks::warnings(&facts, &planned.moved, true);
    let unproven = facts.members.iter().find(|member| member.id == id && dropped_probes(member).is_none());
    warnings.extend(unproven.and_then(|member| unverified(&facts, member)));
    let mut down = drills.switchover.status.services_down();
    down.retain(|name| facts.services.iter().any(|service| service.name == *name));
    if !down.is_empty() {
        warnings.push(format!("not tested, because down: {}; see `cygnet status`", FirstNames(&down)));
    }
    let vips: Vec<String> = planned.moved.into_iter().map(|one| one.vip).collect();
    let targets = probe_targets(node, &vips, &down);
    let (node, author) = (Arc::clone(node), order.author.clone());
    Ok(DrillRun {
        node,
        drills: Arc::clone(drills),
        vips,
        departed: Vec::new(),
        other: (id, other),
        author,
        targets,
        down,
        warnings,
    })
}

/// Waits until the probes of a node have a result that is newer than this call. In a pair, the drill's own connections do
/// not reach that node over the network.
async fn facts_with_proof(drills: &Drills, node: u64) -> Facts {
    let began = Instant::now();
    loop {
        let (facts, waited) = (drills.switchover.status.facts(), began.elapsed());
        let is_awaited = |member: &MemberFacts| {
            // The services on a closed port follow its verdict in a later report.
            let is_incomplete =
                does_worse(&facts, member) && checks::lost(&facts, Some(&member.name)).is_empty();
            (waited < PROOF_TIMEOUT && is_proof_older(&facts, member, waited))
                || (waited < VERDICT_TIMEOUT && (is_testing(member) || is_incomplete))
        };
        if !facts.members.iter().any(|member| member.id == node && is_awaited(member)) {
            return facts;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The addresses on which TCP services listen, among those that move. A service that is `down` may reset a probe,
/// which would be no loss by the move.
fn probe_targets(node: &NodeContext, vips: &[String], down: &[String]) -> Vec<SocketAddr> {
    let running = node.running.borrow();
    let services = running.cluster.services.iter().filter(|service| !down.contains(&service.name));
    let services = services.filter(|service| service.transport == Transport::Tcp && service.dsr.is_none());
    let moved = |listener: &SocketAddr| {
        let mut moved = running.cluster.vips.iter().filter(|vip| vips.contains(&vip.name));
        moved.any(|vip| vip.addresses.contains(&listener.ip()))
    };
    let all = services.flat_map(|service| {
        service.listen.iter().filter_map(Endpoint::inet).filter(|at| !service.has_data_port(at.port()))
    });
    let all = all.filter(moved);
    // Sites share their addresses.
    let mut seen = std::collections::HashSet::new();
    all.filter(|listener| seen.insert(*listener)).take(probe::LISTENERS_MAX).collect()
}

impl DrillRun {
    /// The initial report, before any move.
    fn report(&self, began_ms: u64) -> Drilled {
        Drilled {
            node: self.node.config.name.clone(),
            other: self.other.1.clone(),
            author: self.author.clone(),
            began_ms,
            took_ms: 0,
            verdict: None,
            reasons: self.warnings.clone(),
            moves: Vec::new(),
            seen: Vec::new(),
        }
    }

    /// Runs one move, and probes the listeners meanwhile.
    async fn run(&mut self, leg: Leg) -> (Vec<DrillMove>, Vec<ProbeResult>) {
        let drill = peer::random_id();
        let mut probes = JoinSet::new();
        let members = self.node.log.status().members;
        let own = &self.node.config.name;
        for member in members.into_iter().filter(|member| member.connected && !self.targets.is_empty()) {
            let gives = (member.name == *own) == (leg == Leg::There);
            let vantage = match member.name == *own || member.id == self.other.0 {
                false => Vantage::Outside,
                true if gives => Vantage::OldHolder,
                true => Vantage::NewHolder,
            };
            let (drills, targets, is_here) =
                (Arc::clone(&self.drills), self.targets.clone(), member.name == *own);
            probes.spawn(async move {
                if is_here {
                    return Ok(PeerResponse::Probed(drills.probe(drill, leg, vantage, &targets).await));
                }
                let request = PeerRequest::StartProbe { drill, leg, vantage, targets };
                drills.peers.request(member.id, request, probe::PROBE_TIME_MAX + PROBE_RESULT_TIMEOUT).await
            });
        }
        sleep(PROBE_BEFORE).await;
        let moves = if leg == Leg::There { self.move_away().await } else { self.move_back().await };
        sleep(PROBE_AFTER).await;
        self.stop_probes(drill).await;
        let mut seen = Vec::new();
        let gather = async {
            while let Some(done) = probes.join_next().await {
                if let Ok(Ok(PeerResponse::Probed(result))) = done {
                    seen.push(result);
                }
            }
        };
        // A node that has died meanwhile does not respond.
        let _ = tokio::time::timeout(PROBE_RESULT_TIMEOUT, gather).await;
        seen.sort_by(|one, other| one.node.cmp(&other.node));
        (moves, seen)
    }

    async fn stop_probes(&self, drill: u64) {
        self.drills.stop_probe(drill);
        let status = self.node.log.status();
        let others = status.members.iter().filter(|member| member.id != status.id);
        join_all(others.map(|member| {
            self.drills.peers.request(member.id, PeerRequest::StopProbe { drill }, PROBE_AFTER)
        }))
        .await;
    }

    async fn move_away(&mut self) -> Vec<DrillMove> {
        // The drill was judged seconds ago, and the other node may have begun a check since.
        let deadline = checks_deadline();
        self.drills.switchover.wait_for_checks(Some(&self.other.1), &[], deadline).await;
        let order = self.move_request(&self.other.1, self.vips.clone());
        match self.drills.switchover.switch_over(order, deadline).await {
            Ok(mut done) => {
                // The drill must not fetch back what it has not moved.
                self.departed = done.refused.extract_if(.., |it| it.is_gone()).map(|it| it.vip).collect();
                self.vips.retain(|vip| !self.departed.contains(vip));
                self.record_moves(Leg::There, done)
            }
            Err(error) => self.records_for(Leg::There, &self.vips, Some(&error.to_string())),
        }
    }

    /// Requests the missing addresses until they are back. If the nodes preempt, a preferred node gets its
    /// addresses back without a request.
    async fn move_back(&self) -> Vec<DrillMove> {
        let until = Instant::now() + RETURN_TIMEOUT;
        let mut moves: Vec<DrillMove> = Vec::new();
        let mut why = "it was not given back".to_owned();
        loop {
            let missing = self.missing_vips();
            if missing.is_empty() || Instant::now() >= until {
                let describe = |vip: &&String| !moves.iter().any(|one| one.vip == **vip);
                let by_itself = self.vips.iter().filter(describe).filter(|vip| !missing.contains(vip));
                let by_itself: Vec<String> = by_itself.cloned().collect();
                moves.retain(|one| !missing.contains(&one.vip));
                moves.extend(self.records_for(Leg::Back, &by_itself, None));
                moves.extend(self.records_for(Leg::Back, &missing, Some(&why)));
                return moves;
            }
            let request = PeerRequest::SwitchOver(self.move_request(&self.node.config.name, missing));
            let limit = MOVE_TIMEOUT + assignment::extra_time(&self.node);
            match self.drills.peers.request(self.other.0, request, limit).await {
                Ok(PeerResponse::SwitchedOver(done)) => {
                    why = done.refused.first().map_or(why, |kept| kept.why.clone());
                    let moved = self.record_moves(Leg::Back, SwitchedOver { refused: Vec::new(), ..done });
                    moves.retain(|one| !moved.iter().any(|new| new.vip == one.vip));
                    moves.extend(moved);
                }
                Ok(_) => {}
                Err(error) => why = error,
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// The addresses that this node does not hold.
    fn missing_vips(&self) -> Vec<String> {
        let views = self.node.vip_views();
        let held = |name: &&String| views.iter().any(|vip| vip.name == **name && vip.role == Role::Active);
        self.vips.iter().filter(|name| !held(name)).cloned().collect()
    }

    fn move_request(&self, to: &str, vips: Vec<String>) -> SwitchOver {
        let author = format!("{} (drill)", self.author);
        SwitchOver { from: None, to: Some(to.to_owned()), vips, force: false, dry_run: false, author }
    }

    fn record_moves(&self, leg: Leg, done: SwitchedOver) -> Vec<DrillMove> {
        let moved = done.moved.into_iter().map(|one| DrillMove {
            took_ms: Some(one.took_ms),
            connections: Some(one.connections).filter(|_| one.uncounted.is_none()),
            broken: one.breaks.or_else(|| Some(format!("UDP flows start again: {}", one.flows_break?))),
            ..self.record_for(leg, &one.vip, None)
        });
        moved
            .chain(done.refused.iter().map(|kept| self.record_for(leg, &kept.vip, Some(&kept.why))))
            .collect()
    }

    fn records_for(&self, leg: Leg, vips: &[String], stays: Option<&str>) -> Vec<DrillMove> {
        vips.iter().map(|vip| self.record_for(leg, vip, stays)).collect()
    }

    /// A record for an address that has not moved, or whose move has no further details.
    fn record_for(&self, leg: Leg, vip: &str, stays: Option<&str>) -> DrillMove {
        let (own, other) = (self.node.config.name.clone(), self.other.1.clone());
        let (from, to) = if leg == Leg::There { (own, other) } else { (other, own) };
        let (vip, stays) = (vip.to_owned(), stays.map(str::to_owned));
        DrillMove { leg, vip, from, to, took_ms: None, connections: None, broken: None, stays }
    }
}
