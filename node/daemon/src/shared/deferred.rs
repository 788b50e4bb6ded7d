//! Writes that must work while one node of a pair is dead.
//!
//! Without a quorum, the nodes that can be reached apply and store such a write, and commit it later. Each has a stamp, so
//! that the log ignores it then if it has a newer one. A node that connects later gets the write too.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::{Fault, Severity};
use cygnet_base::time::Time;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::base::api::ApiResult;
use crate::base::api::types::ErrorCode;
use crate::shared::context::NodeContext;

/// The delay after a failed commit doubles, because each attempt may add an entry to the log.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// The interval at which a node with pending writes looks for nodes that have connected.
const SHARE_INTERVAL: Duration = Duration::from_millis(250);

/// Whether writes become pending. They would only seem to work if the missing nodes had the clients, or a quorum.
pub(crate) fn is_deferring(node: &NodeContext) -> bool {
    let status = node.log.status();
    let missing =
        status.members.iter().filter(|member| member.voter).count().saturating_sub(status.reachable);
    status.reachable.max(missing) < status.needed && status.stopped.is_none() && node.reaches_all_holders()
}

/// Waits until this node has the committed changes, unless writes become pending.
///
/// # Errors
/// See [`NodeContext::refresh`].
pub(crate) async fn refresh(node: &NodeContext) -> ApiResult<()> {
    if is_deferring(node) { Ok(()) } else { node.refresh().await }
}

/// Whether a write that this node does not know may wait on another one. A command must then be written even if it seems
/// to change nothing, so that its stamp voids that write.
pub(crate) fn may_lack_writes(node: &NodeContext) -> bool {
    is_deferring(node) || !node.log.status().quorum || node.view().balancers().any(|peer| !peer.has_link)
}

/// The stamp of a new write: the time, or more than the `last` stamp that this node knows.
pub(crate) fn next_stamp(last: u64) -> u64 {
    unix_ms().max(last.saturating_add(1))
}

/// Runs `commit` unless there is no quorum. Returns false if the write has to be deferred.
pub(crate) async fn try_commit(
    node: &NodeContext,
    commit: impl Future<Output = ApiResult<()>>,
) -> ApiResult<bool> {
    if is_deferring(node) {
        return Ok(false);
    }
    match commit.await {
        Err(error) if error.code == ErrorCode::NoQuorum && is_deferring(node) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Writes the file with the pending writes. `kind` names them in the plural.
pub(crate) fn store(node: &NodeContext, file: &str, kind: &str, pending: &impl Serialize) {
    if let Err(error) = block_in_place(|| node.files.write_json(file, pending)) {
        let what =
            format!("the {kind} that wait for a quorum cannot be stored yet, and a restart would lose them");
        node.events.record(Severity::Warning, "node", what, error.to_string());
    }
}

/// Calls `commit_all` whenever `state` has pending writes and the log has a leader. The refusal that it returns is
/// shown as the fault `refused`. Runs until it is dropped.
pub(crate) async fn commit_pending<State, Write: Clone + PartialEq, F: Future<Output = Option<String>>>(
    node: &NodeContext,
    mut state: watch::Receiver<State>,
    pending_of: fn(&State) -> &[Write],
    refused: &Fault,
    commit_all: impl Fn() -> F,
) {
    let mut leader = node.log.leader_changes();
    let mut delay = RETRY_DELAY_MIN;
    loop {
        let pending = pending_of(&state.borrow()).to_vec();
        let is_due = leader.borrow_and_update().is_some() && !pending.is_empty();
        let refusal = if is_due { commit_all().await } else { None };
        node.events.set_fault(refused, refusal);
        let has_changed = async { state.wait_for(|state| pending_of(state) != pending).await.is_ok() };
        delay = tokio::select! {
            true = has_changed => RETRY_DELAY_MIN,
            Ok(()) = leader.changed() => RETRY_DELAY_MIN,
            () = sleep(delay), if is_due => (delay * 2).min(RETRY_DELAY_MAX),
            else => return std::future::pending().await,
        };
    }
}

/// Passes the pending writes to each node that connects, as long as there is no quorum. That can last, because a node whose
/// log has stopped makes none. `send` gets the name of a node, and returns whether it has taken the write. Runs until it is
/// dropped.
pub(crate) async fn share_pending<State, Write: Clone, F: Future<Output = bool>>(
    node: &NodeContext,
    mut state: watch::Receiver<State>,
    pending_of: fn(&State) -> &[Write],
    send: impl Fn(String, Write) -> F,
) {
    // The start of the connection over which each node has got all writes. Later ones are sent by their commands.
    let mut informed: BTreeMap<u64, Time> = BTreeMap::new();
    loop {
        if state.wait_for(|state| !pending_of(state).is_empty()).await.is_err() {
            return std::future::pending().await;
        }
        let view = node.view();
        'peers: for peer in &view.peers {
            if peer.is_witness || peer.report().is_none() || informed.get(&peer.id) == Some(&peer.since) {
                continue;
            }
            let pending = pending_of(&state.borrow()).to_vec();
            for write in pending {
                let has_quorum = node.log.status().quorum;
                if has_quorum || !send(peer.name.clone(), write).await {
                    continue 'peers;
                }
            }
            informed.insert(peer.id, peer.since);
        }
        sleep(SHARE_INTERVAL).await;
    }
}
