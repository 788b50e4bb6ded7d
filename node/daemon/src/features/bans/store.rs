//! The committed bans, and the writes that wait for a quorum (`shared/deferred.rs`).

use std::collections::HashSet;
use std::sync::Arc;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::{Fault, Severity};
use cygnet_ha::consensus::ProposeError;
use cygnet_ha::state::bans::BAN_WRITES_MAX;
use cygnet_ha::state::{BANS_MAX, Ban, BanWrite, Bans, SetBans};
use ipnet::IpNet;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::task::block_in_place;

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::context::NodeContext;
use crate::shared::deferred;

/// The file with the pending writes, in the state directory.
pub(crate) const FILE: &str = "pending-bans";

/// Maximum number of networks in the pending writes: enough to replace a full list.
const PENDING_MAX: usize = 2 * BANS_MAX;

const REFUSED: Fault = Fault::warning(
    "bans",
    "the cluster refuses bans that were made without a quorum, so not all nodes enforce them",
    "remove the cause; it is retried every minute",
);

/// Each write is shared between the versions of the list, because one can have thousands of networks.
pub(super) type Pending = Vec<Arc<BanWrite>>;

pub(crate) struct BanStore {
    node: Arc<NodeContext>,
    committed: watch::Receiver<Arc<Bans>>,
    /// The oldest first. Each network is only in its newest write.
    pending: watch::Sender<Arc<Pending>>,
    /// The last result of [`Self::known`].
    known: parking_lot::Mutex<Known>,
    /// Locked during a change, so that each sees the one before and gets its own stamp.
    changing: Mutex<()>,
}

/// The bans as this node knows them at one moment.
#[derive(Clone, Default)]
pub(super) struct Known {
    pub(super) committed: Arc<Bans>,
    pending: Arc<Pending>,
    /// The committed bans, with the pending writes that are newer.
    pub(super) merged: Bans,
}

impl Known {
    /// While nothing is committed, only the new pending writes are merged.
    fn update(&mut self, committed: Arc<Bans>, pending: Arc<Pending>) {
        if !Arc::ptr_eq(&self.committed, &committed) {
            *self = Self { merged: Bans::clone(&committed), committed, pending: Arc::default() };
        }
        if !Arc::ptr_eq(&self.pending, &pending) {
            let merged: HashSet<_> = self.pending.iter().map(Arc::as_ptr).collect();
            for write in pending.iter().filter(|write| !merged.contains(&Arc::as_ptr(write))) {
                self.merged.merge(write);
            }
            self.pending = pending;
        }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.committed.is_unused() && self.pending.is_empty()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.committed, &other.committed) && Arc::ptr_eq(&self.pending, &other.pending)
    }
}

/// The right to make the next write.
pub(super) struct Change<'s> {
    store: &'s BanStore,
    /// The bans before it.
    pub(super) bans: Bans,
    _lock: MutexGuard<'s, ()>,
}

impl Change<'_> {
    /// Stamps and writes `ban`. Returns the write if it has to wait for a quorum.
    pub(super) async fn write(self, ban: Ban, networks: &[IpNet]) -> ApiResult<Option<BanWrite>> {
        let Self { store, mut bans, _lock } = self;
        let write = BanWrite {
            ban: Ban { stamp: deferred::next_stamp(bans.newest_stamp()), ..ban },
            networks: networks.iter().map(IpNet::to_string).collect(),
        };
        // The log's own check of the limit would miss the pending writes.
        let set = SetBans { writes: vec![write.clone()], unix_ms: unix_ms(), is_deferred: false };
        block_in_place(|| bans.set(&set)).map_err(ProposeError::Refused)?;
        let commit = async { Ok(store.node.log.set_bans(set).await.map(drop)?) };
        let is_committed = match deferred::try_commit(&store.node, commit).await {
            // The other node has died meanwhile. Should the entry still be committed, its copy has no effect.
            Err(error) if error.code == ErrorCode::TimedOut && deferred::is_deferring(&store.node) => false,
            result => result?,
        };
        if is_committed {
            return Ok(None);
        }
        store.defer(write.clone())?;
        Ok(Some(write))
    }
}

impl BanStore {
    pub(crate) fn new(node: Arc<NodeContext>, committed: watch::Receiver<Arc<Bans>>) -> Self {
        let pending = watch::Sender::new(Arc::new(node.files.read_json(FILE)));
        Self { node, committed, pending, known: parking_lot::Mutex::default(), changing: Mutex::default() }
    }

    pub(super) fn known(&self) -> Known {
        let mut known = self.known.lock();
        // A write leaves `pending` after its commit, so in this order it is in at least one of the two.
        let pending = Arc::clone(&self.pending.borrow());
        let committed = Arc::clone(&self.committed.borrow());
        known.update(committed, pending);
        known.clone()
    }

    /// Notifies of commits.
    pub(super) fn commits(&self) -> watch::Receiver<Arc<Bans>> {
        self.committed.clone()
    }

    /// Notifies of the writes that wait for a quorum.
    pub(super) fn pending(&self) -> watch::Receiver<Arc<Pending>> {
        self.pending.subscribe()
    }

    /// The number of bans and removals that wait for a quorum.
    pub(crate) fn pending_count(&self) -> usize {
        count_networks(&self.pending.borrow())
    }

    /// Waits until this node has all earlier changes.
    pub(super) async fn begin_change(&self) -> ApiResult<Change<'_>> {
        let lock = self.changing.lock().await;
        deferred::refresh(&self.node).await?;
        Ok(Change { store: self, bans: self.known().merged, _lock: lock })
    }

    /// Stores the pending write of another node.
    pub(super) async fn receive(&self, write: BanWrite) -> ApiResult<()> {
        let _lock = self.changing.lock().await;
        self.defer(write)
    }

    /// Runs until it is dropped.
    pub(crate) async fn commit_pending(self: Arc<Self>) {
        // The old process of an upgrade has written the file until now.
        let lock = self.changing.lock().await;
        self.pending.send_replace(Arc::new(block_in_place(|| self.node.files.read_json(FILE))));
        drop(lock);
        deferred::commit_pending(&self.node, self.pending(), |it| it, &REFUSED, || self.commit_all()).await;
    }

    /// Commits the pending writes in their order, and returns the first refusal.
    async fn commit_all(&self) -> Option<String> {
        let _lock = self.changing.lock().await;
        let mut left = Vec::clone(&self.pending.borrow());
        let mut refusal = None;
        let mut refused = Vec::new();
        let mut committed = Vec::new();
        while !left.is_empty() {
            let writes: Vec<_> =
                left[..batch_length(&left)].iter().map(|write| BanWrite::clone(write)).collect();
            let count = writes.len();
            match self.node.log.set_bans(SetBans { writes, unix_ms: unix_ms(), is_deferred: true }).await {
                Ok(_) => committed.extend(left.drain(..count)),
                Err(error @ ProposeError::Refused(_)) => {
                    refusal.get_or_insert_with(|| error.to_string());
                    // A later removal may make room for these.
                    refused.extend(left.drain(..count));
                }
                // The status already shows why the log commits nothing.
                Err(_) => break,
            }
        }
        if !committed.is_empty() {
            self.set_pending([refused, left].concat());
            self.record_commit(&committed);
        }
        refusal
    }

    fn record_commit(&self, writes: &[Arc<BanWrite>]) {
        let bans = Arc::clone(&self.committed.borrow());
        let mut dropped = 0;
        for BanWrite { ban, networks } in writes.iter().map(Arc::as_ref) {
            let networks = networks.iter().filter_map(|network| network.parse().ok());
            dropped += networks.filter(|network| bans.last_stamp(*network) > ban.stamp).count();
        }
        let mut why = format!("changes: {}", count_networks(writes));
        if dropped > 0 {
            why += &format!("; dropped for newer ones: {dropped}");
        }
        self.node.events.record(
            Severity::Info,
            "bans",
            "the bans that were made without a quorum are committed",
            why,
        );
    }

    fn defer(&self, write: BanWrite) -> ApiResult<()> {
        let pending = with_write(&self.pending.borrow(), write);
        if count_networks(&pending) > PENDING_MAX {
            let what = format!("more than {PENDING_MAX} bans and removals would wait for a quorum");
            let remedy = "start the missing nodes, or run `cygnet cluster recover`";
            return Err(ApiError::new(ErrorCode::NoQuorum, what, remedy));
        }
        self.set_pending(pending);
        Ok(())
    }

    fn set_pending(&self, pending: Pending) {
        deferred::store(&self.node, FILE, "bans", &pending);
        self.pending.send_replace(Arc::new(pending));
    }
}

fn count_networks(writes: &[Arc<BanWrite>]) -> usize {
    writes.iter().map(|write| write.networks.len()).sum()
}

/// Adds a write, and leaves each network only in its newest one.
fn with_write(pending: &[Arc<BanWrite>], mut write: BanWrite) -> Pending {
    let (older, newer) =
        pending.split_at(pending.partition_point(|known| known.ban.stamp <= write.ban.stamp));
    let superseded: HashSet<&String> = newer.iter().flat_map(|known| &known.networks).collect();
    write.networks.retain(|network| !superseded.contains(network));

    let named: HashSet<&String> = write.networks.iter().collect();
    let mut writes = older.to_vec();
    for known in &mut writes {
        if known.networks.iter().any(|network| named.contains(network)) {
            Arc::make_mut(known).networks.retain(|network| !named.contains(network));
        }
    }
    writes.push(Arc::new(write));
    writes.extend_from_slice(newer);
    writes.retain(|write| !write.networks.is_empty());
    writes
}

/// How many of the first writes fit into one entry of the log.
fn batch_length(writes: &[Arc<BanWrite>]) -> usize {
    let mut networks = 0;
    let fitting = writes.iter().take(BAN_WRITES_MAX).take_while(|write| {
        networks += write.networks.len();
        networks <= BANS_MAX
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(stamp: u64, networks: &[&str]) -> BanWrite {
        let networks = networks.iter().map(|network| (*network).to_owned()).collect();
        BanWrite { ban: Ban { stamp, ..Ban::default() }, networks }
    }

    fn pending(writes: &[BanWrite]) -> Pending {
        writes.iter().cloned().map(Arc::new).collect()
    }

    #[test]
    fn a_network_stays_in_its_newest_write_whichever_arrives_first() {
        let older = write(1, &["a", "b"]);
        let newer = write(2, &["b", "c"]);
        let expected = pending(&[write(1, &["a"]), newer.clone()]);
        assert_eq!(with_write(&[Arc::new(older.clone())], newer.clone()), expected);
        assert_eq!(with_write(&[Arc::new(newer)], older), expected);
        assert_eq!(with_write(&expected, write(3, &["a", "b", "c"])), pending(&[write(3, &["a", "b", "c"])]));
    }

    #[test]
    fn one_more_ban_shares_the_earlier_writes_and_is_merged() {
        let committed = Arc::default();
        let first = Arc::new(pending(&[write(1, &["10.0.0.1/32", "10.0.0.2/32"])]));
        let second = Arc::new(with_write(&first, write(2, &["10.0.0.3/32"])));
        assert!(Arc::ptr_eq(&first[0], &second[0]));
        let mut known = Known::default();
        known.update(Arc::clone(&committed), first);
        known.update(committed, second);
        let stamps =
            ["10.0.0.1/32", "10.0.0.3/32"].map(|network| known.merged.last_stamp(network.parse().unwrap()));
        assert_eq!(stamps, [1, 2]);
    }

    #[test]
    fn a_batch_keeps_to_both_limits_of_an_entry() {
        assert_eq!(batch_length(&pending(&vec![write(1, &["a"]); BAN_WRITES_MAX + 1])), BAN_WRITES_MAX);
        assert_eq!(batch_length(&pending(&vec![write(1, &vec!["a"; BANS_MAX / 2]); 3])), 2);
    }
}
