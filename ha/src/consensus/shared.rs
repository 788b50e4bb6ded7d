//! What the raft thread, the connections and the handle have in common.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};

use super::core::{Begin, Core};
use super::frame::Frame;
use super::handle::{Committed, ProposeError};
use super::limits::{INBOX_BYTES, LogLimits, PEER_STALE, PREFLIGHTS, REPLY_TIMEOUT, STUCK, TICK};
use super::link::Security;
use super::node::{self, Surroundings};
use super::outbox::Outbox;
use super::soft::Offered;
use super::status::CoreView;
use super::store::Epoch;
use super::store::redb::RedbStore;
use super::ways::Ways;
use crate::clock::unix_ms;
use crate::events::EventLog;
use crate::state::{
    Certificates, Chronicle, ClientFact, Configuration, FEATURE_LEVEL, Kind, MemberRecord, Members, Servers,
};
use crate::time::{Time, milliseconds};

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its number, from 1; never given to another node.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Where it listens for the other nodes.
    pub address: SocketAddr,
    /// Where it listens too, over other links.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<SocketAddr>,
    /// It votes and stores the log, but carries no traffic.
    pub witness: bool,
}

impl Member {
    /// All its addresses, the first one first.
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

/// What a node must know to take part.
#[derive(Clone)]
pub struct Settings {
    /// Name of the cluster; nodes of other clusters are refused.
    pub cluster: String,
    /// This node, one of `members`.
    pub id: u64,
    /// All nodes as far as they are known before the log is read; later the log counts.
    pub members: Vec<Member>,
    /// Those of them that get the log and do not vote.
    pub learners: Vec<u64>,
    /// How the log begins, where there is none.
    pub begin: Begin,
    /// Certificates for the links between the nodes; `None`: the links are plain.
    pub security: Option<Arc<Security>>,
    /// The newest kind of command that this node may use; [`FEATURE_LEVEL`] but in tests.
    pub level: u32,
    /// Where the log is kept.
    pub state_dir: PathBuf,
    /// When it is cut.
    pub limits: LogLimits,
    /// Where events go.
    pub events: EventLog,
}

/// Answers whether a configuration would work on this node. May block.
pub type Preflight = Arc<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// Whoever waits for an answer of the raft thread.
pub(super) type Reply = oneshot::Sender<Result<Committed, ProposeError>>;

/// What the node on the raft thread is told.
pub(super) type Input = node::Input<Reply>;

/// What reaches the raft thread.
pub(super) enum Order {
    Take(Input),
    /// Client facts wait.
    SoftWaiting,
    /// Another process of this node is to have the log: it is closed before the answer comes.
    Suspend {
        reply: oneshot::Sender<()>,
    },
    /// That process did not come up: goes on with this log, opened anew.
    Resume {
        core: Box<Core<RedbStore>>,
        reply: oneshot::Sender<()>,
    },
    Stop,
}

/// A peer as the connections see it.
pub(super) struct Peer {
    /// As it was first known; where it is reached now, `ways` knows.
    pub(super) member: Member,
    pub(super) ways: Ways,
    pub(super) outbox: Outbox,
    /// When it was last heard, ms since `Shared::started`, plus one; 0 is never.
    heard: AtomicU64,
    /// It says itself that it takes no part.
    pub(super) mute: AtomicBool,
    /// Its feature level; 0 until it has said hello.
    pub(super) level: AtomicU64,
    /// The last entry on its disk, by its hello or by the leader's knowledge.
    pub(super) last: AtomicU64,
    pub(super) report: Mutex<Option<Report>>,
    /// Why the last attempt to connect was refused, by either side.
    refusal: Mutex<Option<String>>,
}

impl Peer {
    pub(super) fn refusal(&self) -> Option<String> {
        self.refusal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_refusal(&self, why: Option<String>) {
        *self.refusal.lock().unwrap_or_else(PoisonError::into_inner) = why;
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
    pub(super) chronicle: Arc<Chronicle>,
    pub(super) certificates: Arc<Certificates>,
    /// The number of the ticket key that was made last.
    pub(super) newest_ticket_key: u64,
    /// Every member has to know this feature level.
    pub(super) level: u32,
}

pub(super) struct Shared {
    pub(super) settings: Settings,
    peers: ArcSwap<BTreeMap<u64, Arc<Peer>>>,
    /// This node included.
    members: ArcSwap<Vec<Member>>,
    /// The members, or the epoch, are others than before.
    pub(super) changed: Notify,
    epoch: Mutex<Epoch>,
    epoch_number: AtomicU64,
    pub(super) started: Instant,
    /// What this node says that it understands.
    level: AtomicU32,
    /// Each order with its size.
    pub(super) inbox: SyncSender<(usize, Order)>,
    inbox_bytes: AtomicUsize,
    /// The raft thread is gone.
    pub(super) ended: AtomicBool,
    /// When the raft thread finished its last turn, ms since `started`.
    turned: AtomicU64,
    /// The last entry on our disk, for greetings.
    pub(super) last: AtomicU64,
    pub(super) view: ArcSwap<CoreView>,
    pub(super) published: ArcSwap<Published>,
    offered: Mutex<Offered>,
    pub(super) soft_signalled: AtomicBool,
    /// A service here ends TLS.
    pub(super) tickets_wanted: AtomicBool,
    /// There are keys of session tickets, and this node cannot open the one in use.
    pub(super) tickets_closed: AtomicBool,
    pub(super) preflight: Preflight,
    pub(super) preflights: Arc<Semaphore>,
    pub(super) asked: Mutex<HashMap<u64, oneshot::Sender<Option<String>>>>,
    pub(super) next_question: AtomicU64,
    /// The last refusal that was told: from where, and why.
    pub(super) last_refusal: Mutex<Option<(IpAddr, String)>>,
    pub(super) own_report: Mutex<Option<(Vec<u8>, Instant)>>,
    /// What peers' elections say, on the way to ours.
    pub(super) words: mpsc::Sender<(u64, Vec<u8>)>,
    /// What peers say of connections.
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
            level: AtomicU32::new(settings.level.min(FEATURE_LEVEL)),
            settings,
            peers: ArcSwap::default(),
            members: ArcSwap::default(),
            changed: Notify::new(),
            epoch: Mutex::new(Epoch::default()),
            epoch_number: AtomicU64::new(0),
            started: Instant::now(),
            inbox,
            inbox_bytes: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
            turned: AtomicU64::new(0),
            last: AtomicU64::new(0),
            view: ArcSwap::default(),
            published: ArcSwap::default(),
            offered: Mutex::new(Offered::default()),
            soft_signalled: AtomicBool::new(false),
            tickets_wanted: AtomicBool::new(false),
            tickets_closed: AtomicBool::new(false),
            preflight,
            preflights: Arc::new(Semaphore::new(PREFLIGHTS)),
            asked: Mutex::new(HashMap::new()),
            next_question: AtomicU64::new(1),
            last_refusal: Mutex::new(None),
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

    /// From now on these are the members. Those that were there before keep their connections.
    pub(super) fn set_members(&self, members: Vec<Member>) {
        let old = self.peers();
        let others = members.iter().filter(|member| member.id != self.settings.id);
        // Without certificates the node's file may know a new address of another node before the log does.
        let listed = |member: &Member| {
            let plain = self.settings.security.is_none();
            self.settings.members.iter().find(|listed| plain && listed.id == member.id)
        };
        let peer = |member: &Member| match old.get(&member.id) {
            Some(peer) if (&peer.member.name, peer.member.witness) == (&member.name, member.witness) => {
                peer.ways.agree(member);
                Arc::clone(peer)
            }
            _ => Arc::new(Peer::new(member.clone(), listed(member))),
        };
        self.peers.store(Arc::new(others.map(|member| (member.id, peer(member))).collect()));
        self.members.store(Arc::new(members));
        self.changed.notify_one();
    }

    /// Somebody who proves to be a member, and whom the log has not named here yet.
    pub(super) fn meet(&self, member: Member) -> Arc<Peer> {
        let mut members = Vec::clone(&self.members());
        members.retain(|known| known.id != member.id);
        members.push(member.clone());
        self.set_members(members);
        self.peer(member.id).unwrap_or_else(|| Arc::new(Peer::new(member, None)))
    }

    pub(super) fn epoch(&self) -> Epoch {
        *self.epoch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn epoch_number(&self) -> u64 {
        self.epoch_number.load(Ordering::Relaxed)
    }

    /// Connections of another epoch end.
    pub(super) fn set_epoch(&self, epoch: Epoch) {
        *self.epoch.lock().unwrap_or_else(PoisonError::into_inner) = epoch;
        self.epoch_number.store(epoch.number, Ordering::Relaxed);
    }

    /// Asks the raft thread for a change and waits for what comes of it.
    pub(super) async fn propose(&self, kind: Kind) -> Result<Committed, ProposeError> {
        let (reply, result) = oneshot::channel();
        self.request(Input::Propose { kind: Box::new(kind), reply }, result, true).await
    }

    /// Waits until this node has applied all that was agreed when it was asked; says up to which entry.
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
        match tokio::time::timeout(REPLY_TIMEOUT, result).await {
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
            self.inbox_taken(size);
        }
        taken
    }

    /// The raft thread has taken so many bytes out.
    pub(super) fn inbox_taken(&self, size: usize) {
        self.inbox_bytes.fetch_sub(size, Ordering::Relaxed);
    }

    /// Hands over what must not be lost while the raft thread lives: raft would wait for it for ever. Waits for room.
    pub(super) async fn input_surely(&self, make: impl Fn() -> Input) {
        while !self.input(make()) && !self.ended.load(Ordering::Relaxed) {
            tokio::time::sleep(TICK).await;
        }
    }

    pub(super) fn offered(&self) -> MutexGuard<'_, Offered> {
        self.offered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The client facts that the workers have put down, and how many they had to drop.
    pub(super) fn take_offered(&self) -> Option<(Vec<ClientFact>, u64)> {
        // Before the facts: whoever puts some down afterwards signals anew.
        self.soft_signalled.store(false, Ordering::Relaxed);
        Some(self.offered().take()).filter(|(facts, dropped)| !facts.is_empty() || *dropped > 0)
    }

    /// Sends a frame to a peer; false if it could not be queued.
    pub(super) fn send(&self, peer: u64, frame: Frame) -> bool {
        self.peers.load().get(&peer).is_some_and(|peer| peer.outbox.push(frame))
    }

    pub(super) fn own(&self) -> Option<Member> {
        let own = |members: &[Member]| members.iter().find(|member| member.id == self.settings.id).cloned();
        own(&self.members()).or_else(|| own(&self.settings.members))
    }

    /// Where this node listens: what its file says, which the log may not know yet.
    pub(super) fn listens_on(&self) -> Vec<SocketAddr> {
        let own = self.settings.members.iter().find(|member| member.id == self.settings.id);
        own.iter().flat_map(|own| own.addresses()).collect()
    }

    pub(super) fn name_of(&self, id: u64) -> String {
        let members = self.members();
        let named = members.iter().find(|member| member.id == id);
        named.map_or_else(|| format!("node {id}"), |member| member.name.clone())
    }

    /// A clock that only goes on.
    pub(super) fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now().ms()
    }

    pub(super) fn mark_seen(&self, peer: &Peer) {
        peer.heard.store(self.now_ms() + 1, Ordering::Relaxed);
    }

    /// For how long a peer was not heard, ms.
    pub(super) fn silent_ms(&self, peer: &Peer) -> Option<u64> {
        let heard = peer.heard.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.now_ms().saturating_sub(heard))
    }

    /// We can send to it and have heard it lately.
    pub(super) fn is_reachable(&self, peer: &Peer) -> bool {
        let stale = milliseconds(PEER_STALE);
        peer.outbox.is_open() && self.silent_ms(peer).is_some_and(|silent| silent < stale)
    }

    /// It can be reached and takes part in the agreement.
    pub(super) fn has_voice(&self, peer: &Peer) -> bool {
        self.is_reachable(peer) && !peer.mute.load(Ordering::Relaxed)
    }

    /// The raft thread has finished a turn.
    pub(super) fn turned(&self) {
        self.turned.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Why this node takes no part in the agreement, if so.
    pub(super) fn own_silence(&self) -> Option<String> {
        let view = self.view.load();
        if let Some(reason) = &view.stopped {
            return Some(reason.clone());
        }
        // It acknowledges nothing until an operator has decided.
        if let Some(own) = view.contradictions.iter().find(|found| found.node == self.settings.id) {
            return Some(own.what());
        }
        let since = Duration::from_millis(self.now_ms().saturating_sub(self.turned.load(Ordering::Relaxed)));
        let stuck = || format!("the raft thread is stuck for {} s; look at the disk", since.as_secs());
        (since >= STUCK).then(stuck)
    }

    /// Voters that can be reached and take part, this node included, and how many make a quorum.
    pub(super) fn quorum(&self) -> (usize, usize) {
        let view = self.view.load();
        let contradicting = view.contradictions.iter().map(|found| found.node);
        self.surroundings().quorum(self.settings.id, &view.voters, contradicting)
    }

    /// What the raft thread has to know of the rest of the node.
    pub(super) fn surroundings(&self) -> Surroundings {
        let peers = self.peers();
        let seen = |(id, peer): (&u64, &Arc<Peer>)| {
            let level = u32::try_from(peer.level.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
            let (name, listens_on) = (peer.member.name.clone(), peer.ways.advertised());
            (*id, node::Peer { name, has_voice: self.has_voice(peer), level, listens_on })
        };
        Surroundings {
            unix_ms: unix_ms(),
            level: self.own_level(),
            listens_on: self.listens_on(),
            wants_tickets: self.wants_tickets(),
            peers: peers.iter().map(seen).collect(),
        }
    }

    /// What this node says that it understands.
    pub(super) fn own_level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    /// This node understands more from now on, and says so with new hellos.
    pub(super) fn raise_level(&self) {
        if self.level.swap(FEATURE_LEVEL, Ordering::Relaxed) != FEATURE_LEVEL {
            self.peers().values().for_each(|peer| peer.ways.greet_anew.notify_one());
        }
    }

    /// Why a peer gets nothing: it is older than what is in the log, and could apply none of it.
    pub(super) fn outdated(&self, peer: &Peer) -> Option<String> {
        let (knows, needed) = (peer.level.load(Ordering::Relaxed), self.published.load().level);
        let name = &peer.member.name;
        let reason = || {
            format!(
                "{name} is older than the log (feature level {knows}, the log has {needed}); update {name}"
            )
        };
        (knows != 0 && knows < u64::from(needed)).then(reason)
    }
}

impl Peer {
    fn new(member: Member, listed: Option<&Member>) -> Self {
        Self {
            ways: Ways::new(&member, listed),
            member,
            outbox: Outbox::default(),
            heard: AtomicU64::new(0),
            mute: AtomicBool::new(false),
            level: AtomicU64::new(0),
            last: AtomicU64::new(0),
            report: Mutex::new(None),
            refusal: Mutex::new(None),
        }
    }
}
