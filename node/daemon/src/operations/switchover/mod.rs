//! `cygnet switchover`: moves virtual addresses to another node on request. Drains and drills move them in the same way.
//!
//! The elections carry the move out, and keep the connections alive (`cygnet_ha::vip::moves`).

pub(crate) mod assignment;
pub(crate) mod checks;
pub(crate) mod relay;
pub mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_ha::vip::VipView;
use cygnet_ha::vip::driver::{MoveReply, MoveRequest, NotMoved, NotMovedCause, VipHandle};
use cygnet_ha::vip::ranking::MOVE_EVENT;
use cygnet_ha::vip::ranking::fitness::Check;
use tokio::time::{Instant, timeout_at};

use crate::base::api::ApiResult;
use crate::base::api::types::on_a_witness;
use crate::features::forward::ForwardState;
use crate::features::http3;
use crate::features::probes::Probes;
use crate::features::verdict::{Verdicts, tester};
use crate::operations::upgrade::UpgradeState;
use crate::shared::context::NodeContext;
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::facts::{FactSource, Facts};
use crate::types::findings::Subject;
use crate::types::obstacle::Obstacle;
use crate::types::report::NodeReport;
use crate::types::switchover::{SwitchOver, SwitchedOver};

/// How long a move waits for the pending checks of its target. After a start or `node ready` they take about 3 s.
pub(crate) const CHECKS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it waits for the report with their results.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The deadline for the pending checks of a move that begins now. Its decision and its attempts share it.
pub(crate) fn checks_deadline() -> Instant {
    Instant::now() + CHECKS_TIMEOUT
}

/// Whether a move waits for a pending check of the new holder.
#[derive(Clone, Copy)]
pub(crate) enum PendingChecks {
    Ignore,
    /// Waits for the result until then, and otherwise leaves the address where it is.
    AwaitUntil(Instant),
}

/// The operations behind the routes that move addresses. The tests of the commands use a fake.
pub trait SwitchoverApi: Send + Sync + 'static {
    /// The status data for deciding on a move, collected once the other nodes have tested the sites, and have this node's latest connections.
    /// It also waits for the pending checks of the node `to`, or until any node has none, but not beyond `deadline`.
    /// With `force`, no test could stop the move, so none delays it.
    fn facts_before_move(
        &self,
        force: bool,
        to: Option<&str>,
        deadline: Instant,
    ) -> impl Future<Output = Facts> + Send;

    /// Moves addresses to another node, and waits until that is done or has failed, including their hooks. The
    /// caller has checked that the other node would not serve worse. A check that has begun since is awaited until `deadline`.
    fn switch_over(
        &self,
        request: SwitchOver,
        deadline: Instant,
    ) -> impl Future<Output = ApiResult<SwitchedOver>> + Send;

    /// Has the node in `request.from` check and carry out the request. `None`: that is this node, or none is named.
    fn relay(&self, request: &SwitchOver) -> impl Future<Output = Option<ApiResult<SwitchedOver>>> + Send;
}

/// Moves addresses of this node, unless their new holder would serve worse.
async fn check_and_move(api: &impl SwitchoverApi, request: SwitchOver) -> ApiResult<SwitchedOver> {
    let deadline = checks_deadline();
    let facts = api.facts_before_move(request.force, request.to.as_deref(), deadline).await;
    let facts = checks::narrow(facts, &request.vips);
    checks::allow(&facts, &request)?;
    let is_dry_run = request.dry_run;
    let mut done = api.switch_over(checks::with_target(&facts, request), deadline).await?;
    done.lost = done.moved.iter().flat_map(|one| checks::lost(&facts, Some(&one.to))).collect();
    done.lost.sort();
    done.lost.dedup();
    done.warnings.extend(checks::warnings(&facts, &done.moved, true));
    if is_dry_run {
        done.warnings.extend(checks::hook_warnings(&facts, &done.moved));
    }
    Ok(done)
}

pub(crate) struct Switchover {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) status: Arc<dyn FactSource>,
    pub(crate) forward: Arc<ForwardState>,
    pub(crate) upgrade: Arc<UpgradeState>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) probes: Arc<Probes>,
    pub(crate) verdicts: Arc<Verdicts>,
}

impl SwitchoverApi for Switchover {
    async fn facts_before_move(&self, force: bool, to: Option<&str>, deadline: Instant) -> Facts {
        if force || !self.node.vip_views().iter().any(VipView::gets_clients) {
            self.forward.wait_for_connection_sync().await;
            return self.status.facts();
        }
        // A standby has no clients that would make it test its sites.
        let failing = tester::failing_elsewhere(&self.verdicts, &self.peers).await;
        self.wait_for_checks(to, &failing, deadline).await
    }

    async fn switch_over(&self, request: SwitchOver, deadline: Instant) -> ApiResult<SwitchedOver> {
        let pending = if request.force { PendingChecks::Ignore } else { PendingChecks::AwaitUntil(deadline) };
        self.carry_out(request, pending).await
    }

    async fn relay(&self, request: &SwitchOver) -> Option<ApiResult<SwitchedOver>> {
        let holder = request.from.as_deref().filter(|from| *from != self.node.config.name)?;
        let _postponed = self.upgrade.postpone();
        Some(relay::send(self, holder, request.clone()).await)
    }
}

impl Switchover {
    /// Waits until the checks of the node `to`, or of any node, have their results, and returns the facts at that moment.
    /// `failing` has the nodes and sites whose tests pass only here.
    ///
    /// A check can be pending for a moment at any time, as when a standby has learnt of its first client. So all slow steps of
    /// a move come before the look at the checks.
    pub(crate) async fn wait_for_checks(
        &self,
        to: Option<&str>,
        failing: &[(String, String)],
        deadline: Instant,
    ) -> Facts {
        let Some(vips) = &self.node.vips else { return self.status.facts() };
        let mut views = vips.views();
        loop {
            // If an upgrade prevents the tests, the move is refused for that reason.
            let _ = self.test_paths().await;
            self.forward.wait_for_connection_sync().await;
            let pending = pending_checks(&views.borrow_and_update());
            let mut facts = self.facts_with_results().await;
            for (node, site) in failing {
                let member = facts.members.iter_mut().find(|member| member.name == *node);
                if let Some(report) = member.and_then(|member| member.report.as_mut()) {
                    let why = Obstacle::new(Check::SiteTest, "the site's test does not pass there");
                    report.unable.get_or_insert_default().services.entry(site.clone()).or_insert(why);
                }
            }
            if Instant::now() >= deadline {
                return facts;
            }
            if pending_checks(&facts.vips) != pending {
                // The reports may be older than the end of that check.
                continue;
            }
            if !checks::awaits_checks(&facts, to) {
                return facts;
            }
            let have_elections_ended = matches!(timeout_at(deadline, views.changed()).await, Ok(Err(_)));
            if have_elections_ended {
                return facts;
            }
        }
    }

    /// The elections learn at once that a check has ended. What it has found is only in the node's next report, so this
    /// fetches a new one from each node whose last one has a pending check.
    async fn facts_with_results(&self) -> Facts {
        let mut reports = BTreeMap::new();
        for peer in &self.node.view().peers {
            if peer.report().is_some_and(NodeReport::has_pending_check)
                && let Ok(PeerResponse::Report(report)) =
                    self.peers.request(peer.id, PeerRequest::Report, REPORT_TIMEOUT).await
            {
                reports.insert(peer.id, *report);
            }
        }
        let mut facts = self.status.facts();
        for member in &mut facts.members {
            if let Some(report) = reports.remove(&member.id) {
                member.report = Some(report);
            }
        }
        facts
    }

    /// Tests the paths of the connections that a move leaves on this node, unless that has just been done.
    async fn test_paths(&self) -> ApiResult<()> {
        let _postponed = self.upgrade.postpone();
        // Also before the tests: they end with the hand-over, and the process would exit without a response.
        self.upgrade.check_idle()?;
        self.probes.test_move_paths().await;
        self.upgrade.check_idle()
    }

    /// [`SwitchoverApi::switch_over`], with a choice about pending checks.
    pub(crate) async fn carry_out(
        &self,
        request: SwitchOver,
        pending: PendingChecks,
    ) -> ApiResult<SwitchedOver> {
        let _postponed = self.upgrade.postpone();
        self.test_paths().await?;
        let vips = self.node.vips.as_ref().ok_or_else(on_a_witness)?;
        let node = self.node.config.name.clone();
        let NodeReport { connections, http3, .. } = self.status.report();
        let SwitchOver { dry_run, ref author, .. } = request;
        self.verify_targets(vips, &request).await?;
        if !dry_run {
            let to = request.to.as_deref().unwrap_or("the best standby");
            self.node.events.record(
                Severity::Info,
                "node",
                format!("a switchover to {to} was requested"),
                format!("by {author}"),
            );
        }
        let (reply, mut warnings) = self.move_when_checked(vips, request.clone(), pending).await;
        let (mut moved, refused) = (reply.moved, reply.refused);
        for one in moved.iter_mut().filter(|one| one.breaks.is_none() && one.connections > 0) {
            one.breaks = http3::status::breaks(&http3, &one.to);
        }
        for one in moved.iter().filter(|_| !dry_run) {
            let (subject, what) =
                (Subject::Vip(&one.vip).to_string(), format!("a command has moved it to {}", one.to));
            self.node.events.record_kind(Severity::Info, &subject, MOVE_EVENT, what, format!("by {author}"));
        }
        // A cloud permits an address as a source once the hook has assigned it.
        let without_hook = moved.iter().filter(|one| assignment::wait_limit(&self.node, &one.vip).is_none());
        warnings.extend(without_hook.filter_map(|one| self.probes.blocked_source(&one.vip, &one.to)));
        Ok(SwitchedOver { node, connections, moved, refused, lost: Vec::new(), warnings })
    }

    async fn verify_targets(&self, vips: &VipHandle, request: &SwitchOver) -> ApiResult<()> {
        if request.dry_run || request.force {
            return Ok(());
        }
        // A node with a pending check is verified too, because the move may wait for it.
        let order = to_elections(request, PendingChecks::Ignore);
        assignment::verify_targets(&self.node, vips, &self.peers, &order).await
    }

    /// A check can begin after the caller has looked at the facts, and the elections then turn the move down. Those
    /// addresses wait for its result, are judged by it, and are requested again.
    async fn move_when_checked(
        &self,
        vips: &VipHandle,
        mut request: SwitchOver,
        pending: PendingChecks,
    ) -> (MoveReply, Vec<String>) {
        let mut all = MoveReply::default();
        let mut warnings = Vec::new();
        loop {
            let order = to_elections(&request, pending);
            let (reply, more) = assignment::move_and_wait_for_hooks(&self.node, vips, order).await;
            warnings.extend(more);
            all.moved.extend(reply.moved);
            all.refused.extend(reply.refused);
            let deadline = match pending {
                PendingChecks::AwaitUntil(deadline) if Instant::now() < deadline => deadline,
                PendingChecks::AwaitUntil(_) | PendingChecks::Ignore => break,
            };
            let early = all.refused.extract_if(.., |it| it.cause == NotMovedCause::PendingCheck);
            let names: Vec<String> = early.map(|it| it.vip).collect();
            if names.is_empty() {
                break;
            }
            match self.judge_again(vips, SwitchOver { vips: names.clone(), ..request }, deadline).await {
                Ok(again) => request = again,
                Err(refusal) => {
                    all.refused.extend(names.into_iter().map(|vip| NotMoved::stays(vip, &refusal.error)));
                    break;
                }
            }
        }
        (all, warnings)
    }

    /// The request for the next attempt. The result of the check may have made another node the target.
    async fn judge_again(
        &self,
        vips: &VipHandle,
        request: SwitchOver,
        deadline: Instant,
    ) -> ApiResult<SwitchOver> {
        let facts = self.wait_for_checks(request.to.as_deref(), &[], deadline).await;
        let facts = checks::narrow(facts, &request.vips);
        checks::allow(&facts, &request)?;
        let request = checks::with_target(&facts, request);
        self.verify_targets(vips, &request).await?;
        Ok(request)
    }
}

fn to_elections(request: &SwitchOver, pending: PendingChecks) -> MoveRequest {
    MoveRequest {
        vips: request.vips.clone(),
        to: request.to.clone(),
        dry_run: request.dry_run,
        needs_checks: matches!(pending, PendingChecks::AwaitUntil(_)),
    }
}

/// The names of each address and each node that has a pending check for it.
fn pending_checks(views: &[VipView]) -> Vec<(String, String)> {
    let mut pending = Vec::new();
    for view in views {
        let peers = view.ranking.peers.iter().filter(|peer| peer.has_pending_check);
        pending.extend(peers.map(|peer| (view.name.clone(), peer.node.clone())));
    }
    pending
}
