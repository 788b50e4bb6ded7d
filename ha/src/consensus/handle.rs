//! The interface of consensus for the rest of the node.

mod error;
mod memory;
mod preflight;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

use cygnet_base::authority::fingerprint;
use cygnet_base::events::{DETAIL, Severity};
use cygnet_base::secrets::{CertificateSet, TicketSet};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

pub use error::{ProposeError, StartError};

use super::core::{Core, CoreError, CoreSettings};
use super::driver::{Driver, spawn};
use super::frame::{CONNECTIONS_MAX, ELECTION_MESSAGE_MAX, Frame, REPORT_MAX};
use super::join::new_token;
use super::keeper::keep;
use super::limits::{
    CONNECTIONS_WAITING, INBOX_INPUTS, LEADER_TRANSFER_TIMEOUT, MESSAGE_QUEUE_MAX, NO_QUORUM_WAIT,
    STOP_TIMEOUT, TICK,
};
use super::outgoing::flush_report;
use super::shared::{Input, Member, Order, Peer, Preflight, Settings, Shared};
use super::status::{CoreView, Inactive, MemberStatus, Status};
use super::store::redb::RedbStore;
use super::store::{Identity, StoreError};
use super::transport::{accept_all, listen};
use crate::state::{ClientExpiry, ClientRecord, Configuration, Kind, MemberId, Servers, State, Token};

/// Callbacks for committed changes. Called on the raft thread, in the order of the log; must not block.
pub trait Applied: Send {
    /// There is a new configuration.
    fn config(&mut self, state: &State);
    /// A server was drained or made ready.
    fn servers(&mut self, state: &State);
    /// Clients were seen, here or elsewhere.
    fn clients(&mut self, records: &[ClientRecord]);
    /// Clients have expired.
    fn clients_expired(&mut self, _expiry: &ClientExpiry) {}
    /// Sets the keys of session tickets. Also called at the start, and with an empty set.
    fn tickets(&mut self, _keys: &TicketSet) {}
    /// Sets the stored certificates. Always called before a configuration that uses one of them.
    fn certificates(&mut self, _certificates: CertificateSet) {}
    /// The addresses of servers' host names have changed.
    fn names(&mut self, _state: &State) {}
    /// The bans have changed.
    fn bans(&mut self, _state: &State) {}
    /// The state as a whole is new: at the start, after a snapshot from the leader, and when a fetched log is complete.
    /// No method gets the state of an incomplete log.
    fn restored(&mut self, state: &State);
}

/// A change that was committed, and applied on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The configuration version after the change.
    pub version: u64,
    /// The change's index in the log.
    pub index: u64,
}

/// The expected consequences of a recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryOutlook {
    /// Name of the cluster.
    pub cluster: String,
    /// There is a quorum, and nothing to recover.
    pub quorum: bool,
    /// How many nodes vote.
    pub voters: usize,
    /// The voters that cannot be reached.
    pub missing: Vec<String>,
    /// The last entry of this node's log.
    pub last: u64,
    /// Entries at the end of the log that are not known to be committed; they count as committed afterwards.
    pub uncommitted: u64,
    /// The version of the configuration here.
    pub version: u64,
    /// Entries that another node was known to have beyond that. They are lost.
    pub known_lost: u64,
    /// Others may have decided more without this node: there are more than two voters.
    pub may_lose_more: bool,
    /// This node still fetches its log, so a recovery is refused here.
    pub fetching: bool,
}

/// Election messages, each with its sender.
type ElectionMessages = mpsc::Receiver<(u64, Vec<u8>)>;

/// Consensus on this node. Cloning shares it; [`Handle::stop`] ends it for all.
#[derive(Clone)]
pub struct Handle {
    pub(super) shared: Arc<Shared>,
    pub(super) running: Arc<Mutex<Option<Running>>>,
    words: Arc<Mutex<Option<ElectionMessages>>>,
    connections: Arc<Mutex<Option<ElectionMessages>>>,
}

pub(super) struct Running {
    /// Runs the connections to the other nodes.
    pub(super) runtime: runtime::Handle,
    pub(super) tasks: Vec<JoinHandle<()>>,
    ended: oneshot::Receiver<()>,
    /// The listeners for peers, one for each address; the accepting tasks have copies.
    pub(super) listeners: Vec<TcpListener>,
}

impl Handle {
    /// Opens the log, starts the raft thread and, on the current tokio runtime, the connections to the other nodes.
    ///
    /// # Errors
    /// The cause and its remedy.
    pub fn start(
        settings: Settings,
        applied: Box<dyn Applied>,
        preflight: Preflight,
    ) -> Result<Self, StartError> {
        Self::start_on(settings, applied, preflight, Vec::new())
    }

    /// As [`Handle::start`], on sockets that listen already; those on other addresses than this node's are closed.
    ///
    /// # Errors
    /// As [`Handle::start`].
    pub fn start_on(
        settings: Settings,
        applied: Box<dyn Applied>,
        preflight: Preflight,
        listening: Vec<TcpListener>,
    ) -> Result<Self, StartError> {
        let own = check_settings(&settings)?;
        let runtime =
            runtime::Handle::try_current().map_err(|error| StartError::Thread(error.to_string()))?;
        let core = open_core(&settings)?;
        let listeners = listen_on(&own, listening)?;
        let (severity, kind, why) = match &settings.security {
            Some(_) => (Severity::Info, "", "the links are encrypted with certificates of the cluster's CA"),
            None => {
                (Severity::Warning, DETAIL, "`insecure`: the links are neither encrypted nor authenticated")
            }
        };
        let addresses: Vec<String> = own.addresses().map(|address| address.to_string()).collect();
        let what = format!("this node listens for the other nodes on {}", addresses.join(" and "));
        if !listeners.is_empty() {
            settings.events.record_kind(severity, "cluster", kind, what, why);
        }
        let (inbox, inputs) = sync_channel(INBOX_INPUTS);
        let (words_in, words) = mpsc::channel(MESSAGE_QUEUE_MAX);
        let (connections_in, connections) = mpsc::channel(CONNECTIONS_WAITING);
        let shared = Arc::new(Shared::new(settings, preflight, inbox, words_in, connections_in));
        let driver = Driver::new(Arc::clone(&shared), core, applied);
        let unheard = |error| StartError::Listen { address: own.address, error };
        let tasks = spawn_connections(&runtime, &shared, &listeners).map_err(unheard)?;
        let ended = spawn(driver, inputs).map_err(|error| StartError::Thread(error.to_string()))?;
        let running = Arc::new(Mutex::new(Some(Running { runtime, tasks, ended, listeners })));
        let (words, connections) =
            (Arc::new(Mutex::new(Some(words))), Arc::new(Mutex::new(Some(connections))));
        Ok(Self { shared, running, words, connections })
    }

    pub(super) async fn propose(&self, kind: Kind) -> Result<Committed, ProposeError> {
        self.shared.propose(kind).await
    }

    /// Waits until this node has applied everything committed before this call, as confirmed by a quorum.
    /// [`Handle::configuration`] and the like are then no older than the call. Returns the applied index.
    ///
    /// # Errors
    /// No quorum confirms the read in time.
    pub async fn agreed(&self) -> Result<u64, ProposeError> {
        self.shared.read().await
    }

    /// Creates a token that lets one node join. Returns its text.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn create_token(
        &self,
        witness: bool,
        learner: bool,
        ttl: Duration,
        author: &str,
    ) -> Result<String, ProposeError> {
        let Some(security) = &self.shared.settings.security else { return Err(ProposeError::Insecure) };
        let made = fingerprint(&security.current().credentials.authority)
            .and_then(|authority| new_token(authority, witness, learner, ttl, author));
        let (token, kept) = made.map_err(|error| ProposeError::Stopped(error.to_string()))?;
        self.propose(Kind::CreateToken(kept)).await?;
        Ok(token.to_string())
    }

    /// Removes a member permanently. `force`: even if the reachable members that remain are no quorum.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn remove_member(&self, id: u64, force: bool) -> Result<Committed, ProposeError> {
        let view = self.shared.view.load_full();
        let left: Vec<u64> = view.voters.iter().copied().filter(|voter| *voter != id).collect();
        let (peers, own) = (self.shared.peers(), self.shared.settings.id);
        let speaks = |voter: &&u64| {
            **voter == own || peers.get(voter).is_some_and(|peer| self.shared.takes_part(peer))
        };
        let (reachable, needed) = (left.iter().filter(speaks).count(), left.len() / 2 + 1);
        if view.voters.contains(&id) && !left.is_empty() && reachable < needed && !force {
            return Err(ProposeError::WouldLoseQuorum { reachable, needed });
        }
        self.propose(Kind::RemoveMember(MemberId { id })).await
    }

    /// Makes a learner a voter, if it has caught up.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn promote_member(&self, id: u64) -> Result<Committed, ProposeError> {
        let view = self.shared.view.load_full();
        if let Some(matched) = view.matched.get(&id).filter(|matched| **matched < view.commit) {
            return Err(ProposeError::NotCaughtUp { behind: view.commit - matched });
        }
        match self.propose(Kind::PromoteMember(MemberId { id })).await {
            // The leader accepts the promotion only once the node has caught up.
            Err(ProposeError::Timeout { seconds, .. }) => Err(ProposeError::NotFollowing { seconds }),
            decided => decided,
        }
    }

    /// Sets whether this node holds a virtual address. If so, it tries to become the leader.
    pub fn set_active(&self, active: bool) {
        // If the inbox is full, the next call tries again.
        if self.shared.active.load(Ordering::Relaxed) != active && self.shared.input(Input::Active(active)) {
            self.shared.active.store(active, Ordering::Relaxed);
        }
    }

    /// The leader. A learner, or a node that fetches the log, may have no election timer, and would keep a dead one.
    fn leader(&self, view: &CoreView) -> Option<u64> {
        let has_timer = !view.fetching && view.voters.contains(&self.shared.settings.id);
        let is_reachable =
            |id: &u64| self.shared.peers().get(id).is_none_or(|it| self.shared.is_reachable(it));
        view.leader.filter(|id| has_timer || is_reachable(id))
    }

    /// Estimates what a recovery would lose.
    #[must_use]
    pub fn recovery_outlook(&self) -> RecoveryOutlook {
        let view = self.shared.view.load_full();
        let (peers, own) = (self.shared.peers(), self.shared.settings.id);
        let (reachable, needed) = self.shared.quorum();
        let others = view.voters.iter().filter(|voter| **voter != own);
        let missing = others
            .clone()
            .filter(|voter| !peers.get(voter).is_some_and(|peer| self.shared.takes_part(peer)))
            .map(|voter| self.shared.name_of(*voter))
            .collect();
        let known_last = peers.values().map(|peer| peer.last.load(Ordering::Relaxed)).max().unwrap_or(0);
        RecoveryOutlook {
            cluster: self.shared.settings.cluster.clone(),
            quorum: reachable >= needed && self.leader(&view).is_some() && view.contradictions.is_empty(),
            voters: view.voters.len(),
            missing,
            last: view.last,
            uncommitted: view.last.saturating_sub(view.commit),
            version: view.version,
            known_lost: known_last.saturating_sub(view.last),
            may_lose_more: view.voters.len() > 2 || view.fetching,
            fetching: view.fetching,
        }
    }

    /// Whether there is a leader with a quorum. If enough nodes are reachable to elect one, waits for the election.
    async fn has_quorum(&self) -> bool {
        let deadline = Instant::now() + NO_QUORUM_WAIT;
        loop {
            let (reachable, needed) = self.shared.quorum();
            let view = self.shared.view.load();
            if !view.contradictions.is_empty() {
                // Even with a quorum, an operator must decide which log is right.
                return false;
            }
            let (enough, leads) = (reachable >= needed, self.leader(&view).is_some());
            if leads || !enough || Instant::now() >= deadline {
                return enough && leads;
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Makes this node the only voter, in a new epoch. The others follow when they come back, and report the entries
    /// that they discard.
    ///
    /// # Errors
    /// There is a quorum and no contradiction between logs, this node has no log, or its disk fails.
    pub async fn recover(&self) -> Result<u64, ProposeError> {
        if self.has_quorum().await {
            return Err(ProposeError::NothingToRecover);
        }
        if self.shared.view.load().fetching {
            return Err(ProposeError::IncompleteLog);
        }
        let (reply, result) = oneshot::channel();
        self.shared.request(Input::Recover { reply }, result, true).await?;
        Ok(self.shared.epoch_number())
    }

    /// Queues sticky clients for replication. Never blocks; records beyond the queue's limit are dropped and counted.
    pub fn offer_clients(&self, records: Vec<ClientRecord>) {
        if records.is_empty() {
            return;
        }
        self.shared.offered().put(records);
        if !self.shared.soft_signalled.swap(true, Ordering::Relaxed) {
            // A full inbox is harmless: the raft thread checks the queue at each tick.
            self.shared.order(Order::SoftWaiting);
        }
    }

    /// Proposes to remove expired sticky clients on all nodes. Never blocks, and the proposal may be lost.
    pub fn expire_clients(&self, expiry: ClientExpiry) {
        self.shared.input(Input::ExpireClients(expiry));
    }

    /// Notifies when the log gets a leader, or loses it.
    #[must_use]
    pub fn leader_changes(&self) -> watch::Receiver<Option<u64>> {
        self.shared.leader.subscribe()
    }

    /// The cluster as this node sees it now.
    #[must_use]
    pub fn status(&self) -> Status {
        let shared = &self.shared;
        let view = shared.view.load();
        let (reachable, needed) = shared.quorum();
        let mut soft = view.soft;
        soft.waiting += shared.offered().len() as u64;
        let (peers, known) = (shared.peers(), shared.published.load().members.clone());
        let list = shared.members();
        let members = list.iter().map(|member| {
            let peer = peers.get(&member.id);
            // This node listens where its file says, also before the log has that address.
            let in_file = shared
                .settings
                .members
                .iter()
                .find(|own| own.id == member.id && own.id == shared.settings.id);
            let listening = in_file.unwrap_or(member);
            MemberStatus {
                id: member.id,
                name: member.name.clone(),
                address: listening.address,
                more: listening.more.clone(),
                via: peer.and_then(|peer| peer.paths.via()),
                witness: member.witness,
                voter: view.voters.contains(&member.id),
                standing: known.get(member.id).map(|member| member.standing),
                connected: peer.is_none_or(|peer| shared.is_reachable(peer)),
                has_contact: peer.is_none_or(|peer| shared.has_contact(peer)),
                has_stopped_log: peer.is_some_and(|peer| peer.mute.load(Ordering::Relaxed)),
                last_heard_ms: peer.map_or(Some(0), |peer| shared.silent_ms(peer)),
                matched: view.matched.get(&member.id).copied(),
                dropped: peer.map_or(0, |peer| peer.outbox.dropped()),
                refusal: peer.and_then(|peer| peer.refusal()),
                one_way: peer.and_then(|peer| shared.one_way(peer)),
            }
        });
        let stopped = shared.inactive_reason();
        let is_mute = stopped.is_some() && view.voters.contains(&shared.settings.id);
        let leader = self.leader(&view);
        Status {
            id: shared.settings.id,
            role: view.role,
            term: view.term,
            leader,
            commit: view.commit,
            applied: view.applied,
            version: view.version,
            confirmation: view.countdown.at(shared.now_ms()),
            tickets: shared.tickets(),
            quorum: leader.is_some() && stopped.is_none(),
            reachable: reachable.saturating_sub(is_mute.into()),
            needed,
            stopped: stopped.as_ref().map(Inactive::to_string),
            is_suspended: view.is_suspended,
            is_stalled: matches!(stopped, Some(Inactive::Stalled(_))),
            clients: view.clients,
            soft,
            rejected: view.rejected,
            epoch: shared.epoch_number(),
            secure: shared.settings.security.is_some(),
            fetching: view.fetching,
            removed: view.removed,
            members: members.collect(),
            contradictions: view.contradictions.clone(),
            unusable: view.unusable.clone(),
        }
    }

    /// The configuration and its history, as applied here.
    #[must_use]
    pub fn configuration(&self) -> Configuration {
        self.shared.published.load().configuration.clone()
    }

    /// The drained servers, as applied here.
    #[must_use]
    pub fn servers(&self) -> Servers {
        self.shared.published.load().servers.clone()
    }

    /// The tokens, without their secrets.
    #[must_use]
    pub fn tokens(&self) -> Vec<Token> {
        self.shared.published.load().members.tokens().to_vec()
    }

    /// Sets the report that this node sends to its peers, replacing the previous one. A change is sent at once, and a
    /// repetition with the next frame. False if it is longer than 16 KiB.
    pub fn publish_report(&self, bytes: Vec<u8>) -> bool {
        if bytes.len() > REPORT_MAX {
            return false;
        }
        let mut report = self.shared.own_report.lock();
        let has_changed = report.as_ref().is_none_or(|(last, _)| *last != bytes);
        *report = Some((bytes, Instant::now()));
        drop(report);
        if has_changed {
            self.shared.send_news();
        }
        true
    }

    /// The last report of each peer that sent one: id, bytes, age in ms (transit not counted).
    #[must_use]
    pub fn reports(&self) -> Vec<(u64, Vec<u8>, u64)> {
        let read = |(id, peer): (&u64, &Arc<Peer>)| {
            let report = peer.report.lock().clone()?;
            let age = report.age_when_received + report.received.elapsed();
            Some((*id, report.bytes, u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
        };
        self.shared.peers().iter().filter_map(read).collect()
    }

    /// Sends an election message to a node, or with `None` to all reachable ones. Never blocks. False if it could not
    /// be queued for one of them: no connection, or longer than [`ELECTION_MESSAGE_MAX`].
    pub fn send_election(&self, to: Option<u64>, message: &[u8]) -> bool {
        let fits = message.len() <= ELECTION_MESSAGE_MAX;
        let send = |id: &u64| fits && self.shared.send(*id, Frame::Election(message.to_vec()));
        match to {
            Some(id) => send(&id),
            // Tries every peer, also after a failure.
            None => self.shared.peers().keys().filter(|id| !send(id)).count() == 0,
        }
    }

    /// The runtime of the connections, on which a task gets their messages without waking another thread. `None` after
    /// the stop.
    #[must_use]
    pub fn link_runtime(&self) -> Option<runtime::Handle> {
        self.running.lock().as_ref().map(|running| running.runtime.clone())
    }

    /// Takes the receiver of the peers' election messages, each with its sender. `None` after the first call.
    #[must_use]
    pub fn election_messages(&self) -> Option<mpsc::Receiver<(u64, Vec<u8>)>> {
        self.words.lock().take()
    }

    /// Sends a frame of the connection sync ([`crate::connections`]), at the lowest priority. Never blocks. False if
    /// it could not be queued: no connection, a full queue, or longer than [`CONNECTIONS_MAX`].
    pub fn send_connections(&self, node: u64, frame: Vec<u8>) -> bool {
        frame.len() <= CONNECTIONS_MAX && self.shared.send(node, Frame::Connections(frame))
    }

    /// Takes the receiver of the peers' connection sync frames, each with its sender. `None` after the first call.
    #[must_use]
    pub fn connection_frames(&self) -> Option<mpsc::Receiver<(u64, Vec<u8>)>> {
        self.connections.lock().take()
    }

    /// The reachable peers that carry traffic, and so take part in the connection sync.
    #[must_use]
    pub fn connected(&self) -> BTreeSet<u64> {
        let peers = self.shared.peers();
        let carries = |(_, peer): &(&u64, &Arc<Peer>)| !peer.member.witness && self.shared.is_reachable(peer);
        peers.iter().filter(carries).map(|(id, _)| *id).collect()
    }

    /// Requests that node `to` becomes the leader. The status shows the result.
    pub async fn transfer_leader(&self, to: u64) {
        self.shared.input(Input::Transfer { to });
    }

    /// Transfers leadership if it is here, ends the thread and the connections. The state directory is free
    /// afterwards.
    pub async fn stop(&self) {
        let running = self.running.lock().take();
        let Some(Running { tasks, ended, .. }) = running else { return };
        self.share_events().await;
        flush_report(&self.shared).await;
        self.transfer_leadership_away().await;
        let end = async {
            while !self.shared.order(Order::Stop) && !ended.is_terminated() {
                tokio::time::sleep(TICK).await;
            }
            // An error means that the thread has ended already.
            let _ = ended.await;
        };
        // A thread that is stuck in a write must not keep the node from stopping; the log survives a kill.
        if tokio::time::timeout(STOP_TIMEOUT, end).await.is_err() {
            tracing::warn!("the raft thread does not end; left behind");
        }
        for task in &tasks {
            task.abort();
        }
        for task in tasks {
            let _ = task.await;
        }
    }

    pub(super) async fn transfer_leadership_away(&self) {
        let status = self.status();
        let Some(successor) = status.next_leader() else { return };
        self.transfer_leader(successor).await;
        let deadline = Instant::now() + LEADER_TRANSFER_TIMEOUT;
        while Instant::now() < deadline && self.shared.view.load().leader == Some(status.id) {
            tokio::time::sleep(TICK).await;
        }
    }
}

/// Spawns the tasks for the connections to the peers.
pub(super) fn spawn_connections(
    runtime: &runtime::Handle,
    shared: &Arc<Shared>,
    listeners: &[TcpListener],
) -> std::io::Result<Vec<JoinHandle<()>>> {
    let (_entered, mut accepting) = (runtime.enter(), Vec::new());
    for listener in listeners {
        listener.set_nonblocking(true)?;
        accepting.push(listener.try_clone().and_then(tokio::net::TcpListener::from_std)?);
    }
    let accepting =
        accepting.into_iter().map(|listener| runtime.spawn(accept_all(Arc::clone(shared), listener)));
    Ok(accepting.chain([runtime.spawn(keep(Arc::clone(shared)))]).collect())
}

/// Opens a listener for each address of this node, reusing those in `listening`. Port 0 means that the node
/// accepts no peers.
fn listen_on(own: &Member, mut listening: Vec<TcpListener>) -> Result<Vec<TcpListener>, StartError> {
    let listener = |address| {
        let fits = |socket: &TcpListener| socket.local_addr().is_ok_and(|at| at == address);
        match listening.iter().position(fits) {
            Some(at) => Ok(listening.swap_remove(at)),
            None => listen(address).map_err(|error| StartError::Listen { address, error }),
        }
    };
    own.addresses().filter(|address| address.port() != 0).map(listener).collect()
}

fn check_settings(settings: &Settings) -> Result<Member, StartError> {
    let wrong = |what: String| Err(StartError::Settings(what));
    let mut ids: Vec<u64> = settings.members.iter().map(|member| member.id).collect();
    ids.sort_unstable();
    if let Some(pair) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
        return wrong(format!("two members have the id {}", pair[0]));
    }
    if ids.first() == Some(&0) {
        return wrong("a member has the id 0; ids count from 1".to_owned());
    }
    if settings.members.iter().all(|member| member.witness) {
        return wrong("all members are witnesses; at least one must carry traffic".to_owned());
    }
    match settings.members.iter().find(|member| member.id == settings.id) {
        Some(own) => Ok(own.clone()),
        None => wrong(format!("this node has the id {}, which is no member's", settings.id)),
    }
}

pub(super) fn open_core(settings: &Settings) -> Result<Core<RedbStore>, StartError> {
    let identity = Identity { cluster: settings.cluster.clone(), node: settings.id };
    let store = RedbStore::open(&settings.state_dir, &identity).map_err(store_error)?;
    // This node may have become a voter without having written it down.
    let votes = |member: &&Member| member.id == settings.id || !settings.learners.contains(&member.id);
    let voters = settings.members.iter().filter(votes).map(|member| member.id).collect();
    let witnesses = settings.members.iter().filter(|member| member.witness).map(|member| member.id).collect();
    let file = settings.state_dir.clone();
    let core = CoreSettings {
        begin: settings.begin.clone(),
        limits: settings.limits,
        ..CoreSettings::new(settings.id, voters, witnesses)
    };
    Core::open(core, store).map_err(|error| match error {
        CoreError::Store(error) => store_error(error),
        CoreError::Members { .. } => StartError::Members { file, error },
        error => StartError::Core { file, error },
    })
}

fn store_error(error: StoreError) -> StartError {
    match error {
        StoreError::Damaged { .. } => StartError::Damaged(error),
        StoreError::TooNew { .. } => StartError::TooNew(error),
        StoreError::Foreign { .. } => StartError::Foreign(error),
        StoreError::InUse { .. } => StartError::InUse(error),
        _ => StartError::Store(error),
    }
}
