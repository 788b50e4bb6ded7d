//! The state shared by the raft thread, the connections and the handle.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use cygnet_base::clock::unix_ms;
use cygnet_base::events::EventLog;
use cygnet_base::limits::LogLimits;
use cygnet_base::release::{self, RELEASE};
use cygnet_base::time::{Time, milliseconds};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};

use super::clock::Clock;
use super::core::{Begin, Core};
use super::frame::Frame;
use super::handle::{Committed, ProposeError};
use super::limits::{INBOX_BYTES, PEER_STALE, PREFLIGHTS_MAX, REPLY_TIMEOUT, TICK, UNACKNOWLEDGED_TIMEOUT};
use super::link::Security;
use super::node::{self, NodeContext};
use super::outbox::Outbox;
use super::paths::Paths;
use super::soft::OfferedRecords;
use super::status::{CoreView, Inactive, OneWay};
use super::store::Epoch;
use super::store::redb::RedbStore;
use crate::state::profiles::FORMER_MAX;
use crate::state::{
    AcmeRecords, Certificates, Chronicle, ClientRecord, Configuration, FileContents, Kind, MemberRecord,
    Members, Profiles, Servers, State,
};

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node ID, from 1; never reused.
    pub id: u64,
    /// The node's name.
    pub name: String,
    /// The address on which the node listens for its peers.
    pub address: SocketAddr,
    /// The node's further addresses, on other links.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<SocketAddr>,
    /// The node votes and stores the log, but carries no traffic.
    pub witness: bool,
}

impl Member {
    /// All addresses of the node, the preferred one first.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        std::iter::once(self.address).chain(self.more.iter().copied())
    }
}

impl From<&MemberRecord> for Member {
    fn from(record: &MemberRecord) -> Self {
        let MemberRecord { id, name, address, more, witness, .. } = record.clone();
        Self { id, name, address, more, witness }
    }
}

/// The settings of consensus on one node.
#[derive(Clone)]
pub struct Settings {
    /// Name of the cluster; nodes of other clusters are refused.
    pub cluster: String,
    /// This node, one of `members`.
    pub id: u64,
    /// All nodes as far as they are known before the log is read; later the log counts.
    pub members: Vec<Member>,
    /// The members that get the log and do not vote.
    pub learners: Vec<u64>,
    /// How to create the log if there is none.
    pub begin: Begin,
    /// Certificates for the links between the nodes; `None`: the links are plain.
    pub security: Option<Arc<Security>>,
    /// The release to announce: [`RELEASE`], or that of the old process while an upgrade can still fail.
    pub release: u32,
    /// Where the log is kept.
    pub state_dir: PathBuf,
    /// The limits for compaction.
    pub limits: LogLimits,
    /// Where events go.
    pub events: EventLog,
}

/// Checks whether a configuration would work on this node. May block.
pub type Preflight = Arc<dyn Fn(&str, &FileContents) -> Result<(), String> + Send + Sync>;

/// The reply channel of a request to the raft thread.
pub(super) type Reply = oneshot::Sender<Result<Committed, ProposeError>>;

/// An input for the node on the raft thread.
pub(super) type Input = node::Input<Reply>;

/// A message to the raft thread.
pub(super) enum Order {
    Take(Input),
    /// Client records are queued.
    SoftWaiting,
    /// Replies with the applied state, unless the log is incomplete.
    CopyState {
        reply: oneshot::Sender<Option<State>>,
    },
    /// Closes the log for another process of this node, and then replies.
    Suspend {
        reply: oneshot::Sender<()>,
    },
    /// That process did not come up: continues with the reopened log.
    Resume {
        core: Box<Core<RedbStore>>,
        reply: oneshot::Sender<()>,
    },
    Stop,
}

/// A peer as the connections see it.
pub(super) struct Peer {
    /// The member as first known; `paths` has its current addresses.
    pub(super) member: Member,
    pub(super) paths: Paths,
    pub(super) outbox: Outbox,
    /// When the last frame arrived, ms since `Shared::started`, plus one; 0 is never.
    heard: AtomicU64,
    /// The peer reports that it takes no part in consensus.
    pub(super) mute: AtomicBool,
    /// The peer's release; 0 before its first hello.
    pub(super) release: AtomicU32,
    /// The last entry on its disk, by its hello or by the leader's knowledge.
    pub(super) last: AtomicU64,
    pub(super) report: Mutex<Option<Report>>,
    /// When this node's report was read that was last written to the peer.
    pub(super) report_sent: watch::Sender<Option<Instant>>,
    /// See [`Shared::send_news`].
    pub(super) has_news: Notify,
    /// Why the last attempt to connect was refused, by either side.
    refusal: Mutex<Option<String>>,
    dialed: Mutex<Dialed>,
}

/// The result of the last attempt to connect to a peer.
pub(super) enum Dialed {
    /// It has succeeded at this time.
    Connected(Instant),
    /// It has failed with this error, although frames of the peer kept arriving.
    Blocked(String),
    Failed,
}

impl Peer {
    /// The release in the peer's last hello.
    pub(super) fn announced_release(&self) -> Option<u32> {
        Some(self.release.load(Ordering::Relaxed)).filter(|release| *release != 0)
    }

    /// The reason to have no link with a peer whose release is too far from this one.
    pub(super) fn release_conflict(&self) -> Option<String> {
        let too_far = release::check(self.announced_release()?).err()?;
        Some(format!("{} is {too_far} than its peer; {}", self.member.name, release::REMEDY))
    }

    pub(super) fn refusal(&self) -> Option<String> {
        self.refusal.lock().clone()
    }

    pub(super) fn set_dialed(&self, result: Dialed) {
        *self.dialed.lock() = result;
    }

    pub(super) fn set_refusal(&self, why: Option<String>) {
        *self.refusal.lock() = why;
    }
}

/// A node report as it was received.
#[derive(Clone)]
pub(super) struct Report {
    pub(super) bytes: Vec<u8>,
    pub(super) age_when_received: Duration,
    pub(super) received: Instant,
}

/// The replicated state that is cheap to hand out.
#[derive(Clone, Default)]
pub(super) struct Published {
    pub(super) configuration: Configuration,
    pub(super) servers: Servers,
    pub(super) members: Members,
    pub(super) profiles: Profiles,
    pub(super) chronicle: Arc<Chronicle>,
    pub(super) certificates: Arc<Certificates>,
    /// The number of the ticket key that was made last.
    pub(super) newest_ticket_key: u64,
}

pub(super) struct Shared {
    pub(super) settings: Settings,
    peers: ArcSwap<BTreeMap<u64, Arc<Peer>>>,
    /// All members, this node included.
    members: ArcSwap<Vec<Member>>,
    /// See [`NodeContext::host_addresses`].
    pub(super) host_addresses: ArcSwapOption<Vec<IpAddr>>,
    /// The last nodes that were removed while they were connected. They reconnect, but have not been away.
    pub(super) removed_while_connected: Mutex<BTreeSet<u64>>,
    /// Signals a change of the members or the epoch.
    pub(super) changed: Notify,
    epoch: Mutex<Epoch>,
    epoch_number: AtomicU64,
    pub(super) clock: Clock,
    /// The release that this node announces.
    release: AtomicU32,
    /// Each order with its size.
    pub(super) inbox: SyncSender<(usize, Order)>,
    inbox_bytes: AtomicUsize,
    /// The raft thread is gone.
    pub(super) ended: AtomicBool,
    /// When the raft thread finished its last turn, in ms of `clock`.
    turned: AtomicU64,
    /// The last entry on our disk, for greetings.
    pub(super) last: AtomicU64,
    pub(super) view: ArcSwap<CoreView>,
    /// The leader in `view`, for tasks that wait.
    pub(super) leader: watch::Sender<Option<u64>>,
    pub(super) published: ArcSwap<Published>,
    pub(super) acme: watch::Sender<Arc<AcmeRecords>>,
    /// The event history in `published`, for tasks that wait.
    pub(super) chronicle: watch::Sender<Arc<Chronicle>>,
    /// The last [`node::Input::Active`] that the raft thread has got.
    pub(super) active: AtomicBool,
    offered: Mutex<OfferedRecords>,
    pub(super) soft_signalled: AtomicBool,
    /// A service on this node terminates TLS.
    pub(super) tickets_wanted: AtomicBool,
    /// This node cannot decrypt the cluster's current ticket key.
    pub(super) tickets_closed: AtomicBool,
    pub(super) preflight: Preflight,
    pub(super) preflights: Arc<Semaphore>,
    pub(super) asked: Mutex<HashMap<u64, oneshot::Sender<Option<String>>>>,
    pub(super) next_question: AtomicU64,
    /// The source addresses and reasons of the last reported refusals, the newest first.
    pub(super) refusals: Mutex<Vec<(IpAddr, String)>>,
    pub(super) own_report: Mutex<Option<(Vec<u8>, Instant)>>,
    /// The peers' election messages.
    pub(super) words: mpsc::Sender<(u64, Vec<u8>)>,
    /// The peers' frames of the connection sync.
    pub(super) connections: mpsc::Sender<(u64, Vec<u8>)>,
}

impl Shared {
    pub(super) fn new(
        settings: Settings,
        preflight: Preflight,
        inbox: SyncSender<(usize, Order)>,
        words: mpsc::Sender<(u64, Vec<u8>)>,
        connections: mpsc::Sender<(u64, Vec<u8>)>,
    ) -> Self {
        let members = settings.members.clone();
        let shared = Self {
            release: AtomicU32::new(settings.release.min(RELEASE)),
            settings,
            peers: ArcSwap::default(),
            members: ArcSwap::default(),
            host_addresses: ArcSwapOption::default(),
            removed_while_connected: Mutex::default(),
            changed: Notify::new(),
            epoch: Mutex::new(Epoch::default()),
            epoch_number: AtomicU64::new(0),
            clock: Clock::start(),
            inbox,
            inbox_bytes: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
            turned: AtomicU64::new(0),
            last: AtomicU64::new(0),
            view: ArcSwap::default(),
            published: ArcSwap::default(),
            leader: watch::Sender::default(),
            acme: watch::Sender::default(),
            chronicle: watch::Sender::default(),
            active: AtomicBool::new(false),
            offered: Mutex::new(OfferedRecords::default()),
            soft_signalled: AtomicBool::new(false),
            tickets_wanted: AtomicBool::new(false),
            tickets_closed: AtomicBool::new(false),
            preflight,
            preflights: Arc::new(Semaphore::new(PREFLIGHTS_MAX)),
            asked: Mutex::new(HashMap::new()),
            next_question: AtomicU64::new(1),
            refusals: Mutex::default(),
            own_report: Mutex::new(None),
            words,
            connections,
        };
        shared.set_members(members);
        shared
    }

    /// The peers now.
    pub(super) fn peers(&self) -> Arc<BTreeMap<u64, Arc<Peer>>> {
        self.peers.load_full()
    }

    pub(super) fn peer(&self, id: u64) -> Option<Arc<Peer>> {
        self.peers.load().get(&id).cloned()
    }

    /// This node and the others.
    pub(super) fn members(&self) -> Arc<Vec<Member>> {
        self.members.load_full()
    }

    /// Replaces the members. Existing peers keep their connections.
    pub(super) fn set_members(&self, members: Vec<Member>) {
        let old = self.peers();
        for (id, peer) in old.iter() {
            if self.is_reachable(peer) && members.iter().all(|member| member.id != *id) {
                let mut removed = self.removed_while_connected.lock();
                if removed.len() >= FORMER_MAX {
                    removed.pop_first();
                }
                removed.insert(*id);
            }
        }
        let others = members.iter().filter(|member| member.id != self.settings.id);
        // Without certificates the node's file may know a new address of another node before the log does.
        let listed = |member: &Member| {
            let plain = self.settings.security.is_none();
            self.settings.members.iter().find(|listed| plain && listed.id == member.id)
        };
        let peer = |member: &Member| match old.get(&member.id) {
            Some(peer) if (&peer.member.name, peer.member.witness) == (&member.name, member.witness) => {
                peer.paths.agree(member);
                Arc::clone(peer)
            }
            _ => Arc::new(Peer::new(member.clone(), listed(member))),
        };
        self.peers.store(Arc::new(others.map(|member| (member.id, peer(member))).collect()));
        self.members.store(Arc::new(members));
        self.changed.notify_one();
    }

    /// Adds an authenticated member that our log does not list yet.
    pub(super) fn add_peer(&self, member: Member) -> Arc<Peer> {
        let mut members = Vec::clone(&self.members());
        members.retain(|known| known.id != member.id);
        members.push(member.clone());
        self.set_members(members);
        self.peer(member.id).unwrap_or_else(|| Arc::new(Peer::new(member, None)))
    }

    pub(super) fn epoch(&self) -> Epoch {
        *self.epoch.lock()
    }

    pub(super) fn epoch_number(&self) -> u64 {
        self.epoch_number.load(Ordering::Relaxed)
    }

    /// Sets the epoch, and ends the connections of other epochs.
    pub(super) fn set_epoch(&self, epoch: Epoch) {
        *self.epoch.lock() = epoch;
        self.epoch_number.store(epoch.number, Ordering::Relaxed);
    }

    /// Sends a change to the raft thread, and waits for the result.
    pub(super) async fn propose(&self, kind: Kind) -> Result<Committed, ProposeError> {
        let (reply, result) = oneshot::channel();
        self.request(Input::Propose { kind: Box::new(kind), reply }, result, true).await
    }

    /// Waits until this node has applied everything committed before the call. Returns the applied index.
    pub(super) async fn read(&self) -> Result<u64, ProposeError> {
        let (reply, result) = oneshot::channel();
        self.request(Input::Read { reply }, result, false).await.map(|known| known.index)
    }

    /// Sends a request to the raft thread, and waits for its reply.
    pub(super) async fn request(
        &self,
        input: Input,
        result: oneshot::Receiver<Result<Committed, ProposeError>>,
        undecided: bool,
    ) -> Result<Committed, ProposeError> {
        if !self.input(input) {
            return Err(ProposeError::Busy);
        }
        match tokio::time::timeout(self.clock.real(REPLY_TIMEOUT), result).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(ProposeError::Stopped("it is stopping".to_owned())),
            // The thread may have taken it before it got stuck.
            Err(_) => Err(ProposeError::Timeout { seconds: REPLY_TIMEOUT, undecided }),
        }
    }

    /// Hands something to the raft thread; false if it is full or gone. Never waits.
    pub(super) fn input(&self, input: Input) -> bool {
        self.order(Order::Take(input))
    }

    /// As [`Shared::input`].
    pub(super) fn order(&self, order: Order) -> bool {
        let size = match &order {
            Order::Take(Input::Raft { message, .. }) => prost::Message::encoded_len(&**message),
            Order::Take(Input::Forwarded { command, .. }) => command.len(),
            _ => 0,
        };
        let fits = self.inbox_bytes.fetch_add(size, Ordering::Relaxed) + size <= INBOX_BYTES;
        let taken = fits && self.inbox.try_send((size, order)).is_ok();
        if !taken {
            self.release_inbox_bytes(size);
        }
        taken
    }

    /// Records that the raft thread has taken `size` bytes from the inbox.
    pub(super) fn release_inbox_bytes(&self, size: usize) {
        self.inbox_bytes.fetch_sub(size, Ordering::Relaxed);
    }

    /// Delivers an input that must not be lost, because Raft would wait for it for ever. Waits while the inbox is
    /// full.
    pub(super) async fn input_reliably(&self, make: impl Fn() -> Input) {
        while !self.input(make()) && !self.ended.load(Ordering::Relaxed) {
            tokio::time::sleep(TICK).await;
        }
    }

    pub(super) fn offered(&self) -> MutexGuard<'_, OfferedRecords> {
        self.offered.lock()
    }

    /// Takes the client records that the workers have queued, and the number that they dropped.
    pub(super) fn take_offered(&self) -> Option<(Vec<ClientRecord>, u64)> {
        // Cleared first, so that a record queued afterwards signals again.
        self.soft_signalled.store(false, Ordering::Relaxed);
        Some(self.offered().take()).filter(|(records, dropped)| !records.is_empty() || *dropped > 0)
    }

    /// Sends a frame to a peer; false if it could not be queued.
    pub(super) fn send(&self, peer: u64, frame: Frame) -> bool {
        self.peers.load().get(&peer).is_some_and(|peer| peer.outbox.push(frame))
    }

    /// Sends each peer a ping and this node's report now, instead of with the next frame.
    pub(super) fn send_news(&self) {
        self.peers.load().values().for_each(|peer| peer.has_news.notify_one());
    }

    pub(super) fn own(&self) -> Option<Member> {
        let own = |members: &[Member]| members.iter().find(|member| member.id == self.settings.id).cloned();
        own(&self.members()).or_else(|| own(&self.settings.members))
    }

    /// This node's configured listening addresses, which the log may not have yet.
    pub(super) fn listens_on(&self) -> Vec<SocketAddr> {
        let own = self.settings.members.iter().find(|member| member.id == self.settings.id);
        own.iter().flat_map(|own| own.addresses()).collect()
    }

    pub(super) fn name_of(&self, id: u64) -> String {
        let members = self.members();
        let named = members.iter().find(|member| member.id == id);
        named.map_or_else(|| format!("node {id}"), |member| member.name.clone())
    }

    /// The monotonic time.
    pub(super) fn now(&self) -> Time {
        self.clock.now()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now().ms()
    }

    pub(super) fn mark_seen(&self, peer: &Peer) {
        peer.heard.store(self.now_ms() + 1, Ordering::Relaxed);
    }

    /// Time since the peer's last frame, ms.
    pub(super) fn silent_ms(&self, peer: &Peer) -> Option<u64> {
        let heard = peer.heard.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.now_ms().saturating_sub(heard))
    }

    /// Whether we can send to the peer, and have received from it lately.
    pub(super) fn is_reachable(&self, peer: &Peer) -> bool {
        peer.outbox.is_open() && self.is_heard(peer)
    }

    /// Whether at least one direction of the link to the peer works.
    pub(super) fn has_contact(&self, peer: &Peer) -> bool {
        peer.outbox.is_open() || self.is_heard(peer)
    }

    fn is_heard(&self, peer: &Peer) -> bool {
        self.silent_ms(peer).is_some_and(|silent| silent < milliseconds(PEER_STALE))
    }

    /// The direction in which the link to a peer fails, if the other one works.
    pub(super) fn one_way(&self, peer: &Peer) -> Option<OneWay> {
        let silent = self.silent_ms(peer).map_or(Duration::MAX, Duration::from_millis);
        // By then the connection to a dead machine has timed out.
        let acknowledged = UNACKNOWLEDGED_TIMEOUT + 2 * PEER_STALE;
        match &*peer.dialed.lock() {
            Dialed::Blocked(error) if silent < PEER_STALE => Some(OneWay::Outgoing { error: error.clone() }),
            Dialed::Connected(since)
                if peer.outbox.is_open() && silent.min(since.elapsed()) > acknowledged =>
            {
                Some(OneWay::Incoming)
            }
            _ => None,
        }
    }

    /// Whether the peer is reachable and takes part in consensus.
    pub(super) fn takes_part(&self, peer: &Peer) -> bool {
        self.is_reachable(peer) && !peer.mute.load(Ordering::Relaxed)
    }

    /// Records that the raft thread has finished a turn.
    pub(super) fn mark_turn_finished(&self) {
        self.turned.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Why this node takes no part in consensus, if so.
    pub(super) fn inactive_reason(&self) -> Option<Inactive> {
        let idle = Duration::from_millis(self.now_ms().saturating_sub(self.turned.load(Ordering::Relaxed)));
        self.view.load().inactive_reason(self.settings.id, idle)
    }

    /// Voters that can be reached and take part, this node included, and how many make a quorum.
    pub(super) fn quorum(&self) -> (usize, usize) {
        let view = self.view.load();
        let contradicting = view.contradictions.iter().map(|found| found.node);
        self.node_context().quorum(self.settings.id, &view.voters, contradicting)
    }

    /// Collects the raft thread's view of the rest of the node.
    pub(super) fn node_context(&self) -> NodeContext {
        let peers = self.peers();
        let seen = |(id, peer): (&u64, &Arc<Peer>)| {
            let (name, listens_on) = (peer.member.name.clone(), peer.paths.advertised());
            (*id, node::Peer { name, takes_part: self.takes_part(peer), listens_on })
        };
        NodeContext {
            unix_ms: unix_ms(),
            release: self.own_release(),
            listens_on: self.listens_on(),
            host_addresses: self.host_addresses.load().as_deref().cloned(),
            wants_tickets: self.wants_tickets(),
            peers: peers.iter().map(seen).collect(),
        }
    }

    /// The release that this node announces.
    pub(super) fn own_release(&self) -> u32 {
        self.release.load(Ordering::Relaxed)
    }

    /// Announces this program's own release, with new hellos.
    pub(super) fn announce_own_release(&self) {
        if self.release.swap(RELEASE, Ordering::Relaxed) != RELEASE {
            self.peers().values().for_each(|peer| peer.paths.greet_anew.notify_one());
        }
    }
}

impl Peer {
    pub(super) fn new(member: Member, listed: Option<&Member>) -> Self {
        Self {
            paths: Paths::new(&member, listed),
            member,
            outbox: Outbox::default(),
            heard: AtomicU64::new(0),
            mute: AtomicBool::new(false),
            release: AtomicU32::new(0),
            last: AtomicU64::new(0),
            report: Mutex::new(None),
            report_sent: watch::Sender::new(None),
            has_news: Notify::new(),
            refusal: Mutex::new(None),
            dialed: Mutex::new(Dialed::Failed),
        }
    }
}
