//! Compiles the bans in force, and passes them to the workers, to direct server return, to the kernel and to old processes.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::Fault;
use cygnet_traffic::access::bans::{BanList, NetworkSet};
use tokio::sync::Mutex;
use tokio::task::block_in_place;

use super::protected::Protected;
use super::store::{BanStore, Known};
use crate::features::dsr::DsrState;
use crate::features::forward::{self, ForwardState};
use crate::features::old_processes::OldProcesses;
use crate::shared::context::{NodeContext, Traffic};

/// The interval for expiry, for changes of the protected addresses, and for retries.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const NOT_ENFORCED: Fault = Fault::alert(
    "bans",
    "bans are not fully enforced",
    "it is retried every second; see docs/operate/bans.md",
);

pub(crate) struct Enforcer {
    node: Arc<NodeContext>,
    traffic: Arc<Traffic>,
    store: Arc<BanStore>,
    dsr: Arc<DsrState>,
    forward: Arc<ForwardState>,
    old: Arc<OldProcesses>,
    progress: Mutex<Progress>,
}

/// The list in force with its inputs, and the steps that are left to do for it.
#[derive(Default)]
struct Progress {
    list: Arc<BanList>,
    known: Known,
    protected: Protected,
    /// When the list was compiled, and when its first ban ends; ms since 1970.
    valid: std::ops::Range<u64>,
    must_publish: bool,
    /// The data paths that may still have connections of banned clients.
    must_close_proxied: bool,
    must_close_forwarded: bool,
    must_close_old: bool,
}

impl Enforcer {
    /// Gives the workers the stored bans. Call it before their first plan.
    pub(crate) fn start(
        node: Arc<NodeContext>,
        traffic: Arc<Traffic>,
        store: Arc<BanStore>,
        dsr: Arc<DsrState>,
        forward: Arc<ForwardState>,
        old: Arc<OldProcesses>,
    ) -> Arc<Self> {
        let enforcer = Self { node, traffic, store, dsr, forward, old, progress: Mutex::default() };
        let mut progress = Progress::default();
        // The first call of `enforce` repeats a failed attempt, and reports its error.
        let _ = enforcer.publish(&mut progress);
        Arc::new(Self { progress: Mutex::new(progress), ..enforcer })
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut commits = self.store.commits();
        loop {
            self.enforce().await;
            tokio::select! {
                Ok(()) = commits.changed() => {}
                () = self.node.beat.sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Brings all data paths up to date, and ends the connections of banned clients. Returns the errors.
    pub(super) async fn enforce(&self) -> Option<String> {
        let mut progress = self.progress.lock().await;
        if progress.known.is_unused() && self.store.known().is_unused() {
            return None;
        }
        let mut problems = Vec::new();
        problems.extend(block_in_place(|| self.publish(&mut progress)).err());
        problems.extend(self.enforce_in_kernel(&mut progress).await.err());
        if progress.must_close_old {
            let missing = self.old.close_banned(&progress.list).await;
            progress.must_close_old = !missing.is_empty();
            problems.extend(
                missing.iter().map(|(pid, why)| format!("old process {pid} keeps its connections: {why}")),
            );
        }
        let problem = (!problems.is_empty()).then(|| problems.join("; "));
        self.node.events.set_fault(&NOT_ENFORCED, problem.as_ref());
        problem
    }

    pub(super) fn protected(&self) -> Protected {
        Protected::find(&self.node, &self.traffic.workers.plan())
    }

    fn publish(&self, progress: &mut Progress) -> Result<(), String> {
        progress.update(self.store.known(), self.protected(), unix_ms());
        if progress.must_publish {
            let result = self.traffic.workers.set_bans(&progress.list, progress.must_close_proxied);
            self.dsr.set_bans(&progress.list);
            result.map_err(|error| error.to_string())?;
            progress.must_publish = false;
            progress.must_close_proxied = false;
        }
        Ok(())
    }

    async fn enforce_in_kernel(&self, progress: &mut Progress) -> Result<(), String> {
        // The rules come first, or the clients could connect again.
        forward::bans::wait_for_rules(&self.node, &self.forward, &progress.list).await?;
        if progress.must_close_forwarded {
            block_in_place(|| forward::bans::close(&self.node, &self.forward, &progress.list)).map_err(
                |error| format!("the kernel does not end the connections that it forwards: {error}"),
            )?;
            progress.must_close_forwarded = false;
        }
        Ok(())
    }
}

impl Progress {
    /// Compiles the list again if an input has changed.
    fn update(&mut self, known: Known, protected: Protected, unix_ms: u64) {
        if known.is_same(&self.known) && protected == self.protected && self.valid.contains(&unix_ms) {
            return;
        }
        let bans = &known.merged;
        let banned: NetworkSet = bans.in_force(unix_ms).map(|(network, _)| network).collect();
        let exempt = protected.among(&banned);
        let list = BanList::new(banned, exempt);
        self.valid =
            unix_ms..bans.in_force(unix_ms).map(|(_, ban)| ban.until_unix_ms).min().unwrap_or(u64::MAX);
        self.known = known;
        self.protected = protected;
        if list.is_stricter_than(&self.list) {
            self.must_close_proxied = true;
            self.must_close_forwarded = true;
            self.must_close_old = true;
        }
        if list != *self.list {
            self.list = Arc::new(list);
            self.must_publish = true;
        }
    }
}
