//! Commits the drains of servers and machines.
//!
//! Deployments must go on while one node of a pair is dead, so a setting may wait for a quorum (`shared/deferred.rs`).

use std::sync::Arc;

use cygnet_base::events::{Fault, Severity};
use cygnet_ha::consensus::ProposeError;
use cygnet_ha::state::SetDrain;
use futures_util::future::try_join_all;
use tokio::sync::Mutex;
use tokio::task::block_in_place;

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::context::{APPLY_TIMEOUT, NodeContext};
use crate::shared::deferred;
use crate::shared::peer::Peers;
use crate::shared::peer::message::PeerRequest;
use crate::shared::replica::Overlay;
use crate::types::servers::DrainSetting;

/// The file with the pending settings, in the state directory.
pub(crate) const FILE: &str = "pending-drains";

/// How many settings are proposed at once. The log takes only some dozen changes at a time, of all kinds.
const PROPOSALS_MAX: usize = 16;

const REFUSED: Fault = Fault::warning(
    "node",
    "the cluster refuses a drain that was set without a quorum, so not all nodes apply it",
    "remove the cause, or end the drain with `cygnet server ready`",
);

pub(crate) struct Drains {
    node: Arc<NodeContext>,
    peers: Arc<Peers>,
    /// Locked during a change, so that each gets its own stamp.
    overlay: Mutex<Overlay>,
}

impl Drains {
    pub(crate) fn new(node: Arc<NodeContext>, peers: Arc<Peers>, overlay: Overlay) -> Self {
        overlay.set(node.files.read_json(FILE));
        Self { node, peers, overlay: Mutex::new(overlay) }
    }

    /// Stamps the settings, and waits until this node runs with them.
    pub(super) async fn set(&self, settings: Vec<DrainSetting>) -> ApiResult<()> {
        let overlay = self.overlay.lock().await;
        let settings: Vec<_> = settings.into_iter().map(|setting| self.stamped(setting)).collect();
        if deferred::try_commit(&self.node, self.commit(&overlay, &settings)).await? {
            return Ok(());
        }
        self.defer(&overlay, &settings).await?;
        drop(overlay);
        for setting in settings {
            // `--wait` and the counts show a node that has not applied it.
            self.peers.broadcast(None, PeerRequest::PendingDrain(setting), APPLY_TIMEOUT, |_| Some(())).await;
        }
        Ok(())
    }

    /// Applies the pending setting of another node.
    pub(crate) async fn receive(&self, setting: DrainSetting) -> ApiResult<()> {
        let overlay = self.overlay.lock().await;
        let setting = if setting.stamp() == 0 { self.stamped(setting) } else { setting };
        if self.node.replicated.borrow().last_stamp(&setting) > setting.stamp() {
            return Ok(());
        }
        self.defer(&overlay, &[setting]).await
    }

    /// Runs until it is dropped.
    pub(crate) async fn commit_pending(self: Arc<Self>) {
        // The old process of an upgrade has written the file until now.
        self.overlay.lock().await.set(block_in_place(|| self.node.files.read_json(FILE)));
        let replicated = self.node.replicated.clone();
        let send = |name, setting| self.send(name, setting);
        tokio::join!(
            deferred::share_pending(&self.node, replicated.clone(), |it| &it.pending, send),
            deferred::commit_pending(
                &self.node,
                replicated,
                |it| &it.pending,
                &REFUSED,
                || self.commit_all()
            ),
        );
    }

    /// Returns whether the node of this name has applied a pending setting.
    async fn send(&self, name: String, setting: DrainSetting) -> bool {
        let request = PeerRequest::PendingDrain(setting);
        self.peers
            .broadcast(Some(&name), request, APPLY_TIMEOUT, |_| Some(()))
            .await
            .iter()
            .all(Result::is_ok)
    }

    /// Returns the first refusal. A refused setting stays pending, because its server may be under maintenance.
    async fn commit_all(&self) -> Option<String> {
        let overlay = self.overlay.lock().await;
        let pending = self.node.replicated.borrow().pending.clone();
        let mut refusal = None;
        let mut committed = Vec::new();
        for setting in pending {
            match self.propose(&setting).await {
                Ok(()) => committed.push(setting),
                Err(ApiError { code: ErrorCode::Refused | ErrorCode::Invalid, error, .. }) => {
                    refusal.get_or_insert_with(|| format!("{setting}: {error}"));
                }
                // The status already shows why the log commits nothing.
                Err(_) => break,
            }
        }
        self.apply(&overlay, &committed, false).await;
        for setting in committed {
            if self.node.replicated.borrow().overrides(&setting) {
                let what = format!("the setting that {setting} is dropped");
                let why = "it was made without a quorum, and the cluster has a newer one";
                self.node.events.record(Severity::Info, "cluster", what, why);
            } else {
                let what = format!("all nodes know now that {setting}");
                self.node.events.record(Severity::Info, "cluster", what, "it was set without a quorum");
            }
        }
        refusal
    }

    /// Gives a new setting a stamp above all that this node knows for its server or machine.
    fn stamped(&self, setting: DrainSetting) -> DrainSetting {
        let last = self.node.replicated.borrow().last_stamp(&setting);
        setting.with_stamp(deferred::next_stamp(last))
    }

    /// Waits for a plan only after the last setting, because a plan of a large configuration takes long.
    async fn commit(&self, overlay: &Overlay, settings: &[DrainSetting]) -> ApiResult<()> {
        for some in settings.chunks(PROPOSALS_MAX) {
            let proposals: Vec<_> = some.iter().map(|setting| self.propose(setting)).collect();
            try_join_all(proposals).await?;
        }
        self.apply(overlay, settings, false).await;
        Ok(())
    }

    async fn propose(&self, setting: &DrainSetting) -> ApiResult<()> {
        let is_deferred = self.node.replicated.borrow().pending.contains(setting);
        self.node
            .log
            .set_drain(SetDrain { change: Some(setting.change()), stamp: setting.stamp(), is_deferred })
            .await?;
        Ok(())
    }

    async fn defer(&self, overlay: &Overlay, settings: &[DrainSetting]) -> ApiResult<()> {
        for setting in settings {
            setting.change().check().map_err(ProposeError::from)?;
        }
        self.apply(overlay, settings, true).await;
        Ok(())
    }

    /// Updates the pending settings, and waits for the plan.
    async fn apply(&self, overlay: &Overlay, settings: &[DrainSetting], are_pending: bool) {
        let before = self.node.replicated.borrow().pending.clone();
        let mut pending = before.clone();
        pending.retain(|known| !settings.iter().any(|setting| setting.replaces(known)));
        if are_pending {
            pending.extend_from_slice(settings);
        }
        if pending != before {
            deferred::store(&self.node, FILE, "drains", &pending);
            overlay.set(pending.clone());
        }
        self.node
            .wait_until(|running| {
                let state = &running.made_from;
                let is_settled = |setting| state.has(setting) || state.overrides(setting);
                state.pending == pending && settings.iter().all(is_settled)
            })
            .await;
    }
}
