//! Moves of addresses that a hook assigns, as in a cloud: a command or a stop lasts until the new holder's hook has ended.
//!
//! The forwarding and the return after a failure do not depend on this wait (`features/hooks/core/assignments.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::milliseconds;
use cygnet_config::model::Hook;
use cygnet_ha::vip::driver::{MoveReply, MoveRequest, NotMoved, VipHandle, extra_move_time};
use cygnet_ha::vip::moves::STALE_NEIGHBOUR_TIME;
use cygnet_ha::vip::{Delivery, Role, VipView};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::process::systemd;
use crate::features::hooks::verify::BEFORE_MOVE_TIMEOUT;
use crate::shared::context::NodeContext;
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::view::{ClusterView, Presence, REPORT_AGE_MAX};
use crate::types::findings::Subject;
use crate::types::hooks::{HookOutcome, HooksReport, NOTIFIER_REMEDY};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest wait for a hook. With the queries before it, a move fits into [`crate::base::api::REQUEST_TIME_MAX`].
const WAIT_MAX: Duration = Duration::from_secs(70);
/// The time for a hand-over, in either direction.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
const VERIFY_TIMEOUT: Duration = BEFORE_MOVE_TIMEOUT.saturating_add(Duration::from_secs(3));

fn hooks_of(node: &NodeContext, vip: &str) -> Vec<Hook> {
    let subject = Subject::Vip(vip).to_string();
    node.running
        .borrow()
        .configured
        .hooks
        .iter()
        .filter(|hook| hook.follows_holder(&subject))
        .cloned()
        .collect()
}

/// Empty if all hooks of the address are known to assign it.
fn notifier_remedy(node: &NodeContext, vip: &str) -> &'static str {
    if hooks_of(node, vip).iter().any(|hook| hook.verify.is_empty()) { NOTIFIER_REMEDY } else { "" }
}

/// How long to wait for the hooks of an address; `None`: no hook assigns it.
pub(super) fn wait_limit(node: &NodeContext, vip: &str) -> Option<Duration> {
    let longest = hooks_of(node, vip).iter().map(|hook| hook.timeout).max()?;
    Some((longest + REPORT_AGE_MAX).min(WAIT_MAX))
}

/// The most that hooks and many addresses can add to the duration of a move.
pub(crate) fn extra_time(node: &NodeContext) -> Duration {
    let configured = node.running.borrow().configured.clone();
    let longest = configured.vips.iter().filter_map(|vip| wait_limit(node, &vip.name)).max();
    time_for_addresses(node)
        + longest.map_or(Duration::ZERO, |limit| VERIFY_TIMEOUT + limit + move_timeout(node))
}

/// A move may take this much longer for the number of virtual addresses: once to prepare it, and once for the takeover.
pub(crate) fn time_for_addresses(node: &NodeContext) -> Duration {
    2 * extra_move_time(node.vip_views().iter().map(|view| view.addresses.len()).sum())
}

fn move_timeout(node: &NodeContext) -> Duration {
    MOVE_TIMEOUT + time_for_addresses(node)
}

/// Refuses a move to a node on which `verify` fails now.
pub(super) async fn verify_targets(
    node: &NodeContext,
    vips: &VipHandle,
    peers: &Peers,
    request: &MoveRequest,
) -> ApiResult<()> {
    if node.running.borrow().configured.hooks.iter().all(|hook| hook.verify.is_empty()) {
        return Ok(());
    }
    let mut by_target: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for planned in vips.move_addresses(MoveRequest { dry_run: true, ..request.clone() }).await.moved {
        by_target.entry(planned.to).or_default().push(planned.vip);
    }
    let view = node.view();
    for peer in &view.peers {
        let Some(names) = by_target.remove(&peer.name) else { continue };
        if let Err(why) | Ok(PeerResponse::AssignmentsVerified(Some(why))) =
            peers.request(peer.id, PeerRequest::VerifyAssignments(names), VERIFY_TIMEOUT).await
        {
            let error = format!("nothing has moved, because {} cannot query the cloud: {why}", peer.name);
            return Err(ApiError::new(
                ErrorCode::Refused,
                error,
                "repair it there; --force moves nevertheless",
            ));
        }
    }
    Ok(())
}

/// Moves addresses, and waits for their hooks if they have any. An address whose hook has not succeeded counts as refused. Also
/// returns warnings.
pub(super) async fn move_and_wait_for_hooks(
    node: &NodeContext,
    vips: &VipHandle,
    request: MoveRequest,
) -> (MoveReply, Vec<String>) {
    let before = node.view();
    let is_dry_run = request.dry_run;
    let mut reply = vips.move_addresses(request).await;
    let mut warnings = Vec::new();
    if is_dry_run {
        return (reply, warnings);
    }
    vips.wait_for_views().await;
    let began = Instant::now();
    let moved = std::mem::take(&mut reply.moved);
    let mut waits = Vec::new();
    for one in &moved {
        waits.push(complete(node, &one.vip, &one.to, steps_of(&before, &one.to, &one.vip)));
    }
    let outcomes = join_all(waits).await;
    for (mut one, outcome) in moved.into_iter().zip(outcomes) {
        let remedy = notifier_remedy(node, &one.vip);
        match outcome {
            None => {}
            Some(HookOutcome::Succeeded) => one.took_ms += milliseconds(began.elapsed()),
            Some(HookOutcome::Unknown) => warnings.push(format!(
                "{} does not report whether its hook has assigned {}; see `cygnet hook list` there",
                one.to, one.vip
            )),
            Some(HookOutcome::Running) => {
                let why = format!(
                    "{} holds it, but its hook has not ended; see `cygnet hook list` there{remedy}",
                    one.to
                );
                reply.refused.push(NotMoved::stays(one.vip, why));
                continue;
            }
            Some(HookOutcome::Failed(error)) => {
                let why = match holds(node, &one.vip) {
                    true => format!("it has moved back from {}: {error}{remedy}", one.to),
                    false => {
                        format!("it is not assigned to {}, and has not moved back: {error}{remedy}", one.to)
                    }
                };
                reply.refused.push(NotMoved::stays(one.vip, why));
                continue;
            }
        }
        reply.moved.push(one);
    }
    (reply, warnings)
}

/// Waits for the hooks of an address, and after a failure for its return. `None`: no hook assigns it.
async fn complete(node: &NodeContext, vip: &str, to: &str, steps_before: Option<u64>) -> Option<HookOutcome> {
    let outcome = wait_for_hooks(node, vip, to, steps_before).await?;
    if matches!(outcome, HookOutcome::Failed(_)) {
        let deadline = Instant::now() + move_timeout(node);
        while !holds(node, vip) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // The address stays if this node ranks lower, and a retry may have succeeded meanwhile.
        if current_outcome(node, vip, to, steps_before) == HookOutcome::Succeeded {
            return Some(HookOutcome::Succeeded);
        }
    }
    Some(outcome)
}

async fn wait_for_hooks(
    node: &NodeContext,
    vip: &str,
    to: &str,
    steps_before: Option<u64>,
) -> Option<HookOutcome> {
    let deadline = Instant::now() + wait_limit(node, vip)?;
    loop {
        let outcome = current_outcome(node, vip, to, steps_before);
        if outcome != HookOutcome::Running || Instant::now() >= deadline {
            return Some(outcome);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// `steps_before` identifies the reports from before the move.
fn current_outcome(node: &NodeContext, vip: &str, to: &str, steps_before: Option<u64>) -> HookOutcome {
    let view = node.view();
    let Some(peer) = view.balancers().find(|peer| peer.name == to && peer.presence != Presence::Lost) else {
        return HookOutcome::Failed(format!("{to} cannot be reached"));
    };
    let Some(hooks) = hooks_report(&view, to) else { return HookOutcome::Running };
    let claim = hooks.claim(vip);
    let is_new = Some(claim.steps) != steps_before;
    let is_active = peer.last_report.as_ref().is_some_and(|it| it.roles.get(vip) == Some(&Role::Active));
    let has_returned = holds(node, vip);
    if !is_active && (has_returned || is_new && !claim.open) {
        let error = hooks.assignment(vip).and_then(|it| it.error.clone());
        return HookOutcome::Failed(error.unwrap_or_else(|| format!("{to} has given it up")));
    }
    match hooks.outcome(vip) {
        HookOutcome::Succeeded | HookOutcome::Failed(_) if !is_new => HookOutcome::Running,
        HookOutcome::Succeeded if has_returned => HookOutcome::Running,
        outcome => outcome,
    }
}

fn hooks_report<'v>(view: &'v ClusterView, node: &str) -> Option<&'v HooksReport> {
    view.balancers().find(|peer| peer.name == node)?.last_report.as_ref()?.hooks.as_ref()
}

fn steps_of(view: &ClusterView, node: &str, vip: &str) -> Option<u64> {
    Some(hooks_report(view, node)?.claim(vip).steps)
}

fn holds(node: &NodeContext, vip: &str) -> bool {
    node.vip_views().iter().any(|view| view.name == vip && view.role == Role::Active)
}

/// Hands the addresses over before a stop, and forwards their clients until the hooks have ended. Nothing returns to a
/// node that stops. `rest_of_stop`: the time that the stop needs afterwards.
///
/// # Errors
/// The addresses that the cloud may still deliver to this node, with the reasons.
pub(crate) async fn leave(node: &NodeContext, rest_of_stop: Duration) -> Result<(), String> {
    let Some(vips) = &node.vips else { return Ok(()) };
    let may_be_here = |view: &VipView| vips.delivery(&view.name).is_some_and(|it| it != Delivery::Elsewhere);
    if !node.vip_views().iter().any(may_be_here) {
        return Ok(());
    }
    systemd::extend_timeout(extra_time(node) + rest_of_stop);
    let before = node.view();
    let moved = async {
        let reply = vips.move_addresses(MoveRequest::default()).await;
        vips.wait_for_views().await;
        reply
    };
    let Ok(reply) = timeout(move_timeout(node), moved).await else { return Ok(()) };
    if reply.refused.is_empty() && !reply.moved.is_empty() {
        vips.set_ready(false, "it is being stopped");
    }
    let views = node.vip_views();
    let mut waits = Vec::new();
    for view in views.iter().filter(|view| may_be_here(view)) {
        let Some(left) = &view.moved.left else { continue };
        let has_just_moved = reply.moved.iter().any(|one| one.vip == view.name);
        let steps_before = if has_just_moved { steps_of(&before, &left.through, &view.name) } else { None };
        waits.push(forward_until_assigned(node, &view.name, &left.through, steps_before));
    }
    let errors: Vec<String> = join_all(waits).await.into_iter().flatten().collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("; ")) }
}

/// Returns the error if the hook has not succeeded.
async fn forward_until_assigned(
    node: &NodeContext,
    vip: &str,
    to: &str,
    steps_before: Option<u64>,
) -> Option<String> {
    let first = wait_for_hooks(node, vip, to, steps_before).await?;
    // The network follows with a delay, and a failed run has its first retry meanwhile.
    sleep(STALE_NEIGHBOUR_TIME).await;
    let why = match (first, current_outcome(node, vip, to, steps_before)) {
        (HookOutcome::Succeeded | HookOutcome::Unknown, _) | (_, HookOutcome::Succeeded) => return None,
        (HookOutcome::Failed(error), _) => error,
        (HookOutcome::Running, _) => "its hook has not ended".to_owned(),
    };
    let remedy = notifier_remedy(node, vip);
    Some(format!("this node has stopped before vip {vip} was assigned to {to}: {why}{remedy}"))
}
