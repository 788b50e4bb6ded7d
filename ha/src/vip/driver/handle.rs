//! The handle through which the rest of the node controls the thread `vip`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use arc_swap::ArcSwap;
use cygnet_base::events::{EventLog, Severity};
use cygnet_base::vip::VipSettings;
use cygnet_netlink::process::scheduling::{self, Urgency};
use tokio::sync::{mpsc, oneshot, watch};

use super::channels::{DriverSettings, End, Request, ThreadChannels};
use super::context::Cluster;
use super::peer_link::MESSAGE_QUEUE_MAX;
use super::{kernel, run};
use crate::vip::assignment::{Assignment, Delivery};
use crate::vip::core::{MoveReply, MoveRequest, NotMoved, Readiness, RemainingConnections, SavedMove};
use crate::vip::ranking::fitness::Fitness;
use crate::vip::view::VipView;

/// The handle of the thread `vip`. Clones share it; when the last is dropped the thread gives up its addresses and
/// ends.
#[derive(Clone)]
pub struct VipHandle {
    senders: Arc<HandleChannels>,
    views: watch::Receiver<Arc<Vec<VipView>>>,
    known: Arc<ArcSwap<BTreeSet<IpAddr>>>,
    /// Closed when the thread has ended.
    ended: watch::Receiver<()>,
    /// Closed when the rules of the spread addresses are gone, which may be later.
    rules_ended: watch::Receiver<()>,
    /// Set when a stop is about to remove the addresses.
    resets_due: watch::Receiver<bool>,
    ceded_moves: watch::Receiver<Vec<SavedMove>>,
}

struct HandleChannels {
    settings: watch::Sender<Arc<Vec<VipSettings>>>,
    ready: watch::Sender<Readiness>,
    stop: watch::Sender<Option<End>>,
    cluster: watch::Sender<Option<Arc<Cluster>>>,
    messages: mpsc::Sender<(u64, Vec<u8>)>,
    requests: mpsc::Sender<Request>,
    fitness: watch::Sender<Fitness>,
}

impl VipHandle {
    /// Starts the thread. It does nothing until [`VipHandle::configure`], and holds nothing until
    /// [`VipHandle::set_ready`].
    ///
    /// # Errors
    /// No thread, no runtime, no connection to the kernel.
    pub fn start(settings: DriverSettings) -> io::Result<Self> {
        let (handle, channels, alive) = Self::channel();
        let (started, start) = std::sync::mpsc::sync_channel(1);
        std::thread::Builder::new().name("vip".to_owned()).spawn(move || {
            let events = settings.events.clone();
            let life = AssertUnwindSafe(|| run_thread(settings, channels, &started));
            if std::panic::catch_unwind(life).is_err() {
                // A node that looks alive must not keep an address that it does not advertise. Exit, and let the
                // guard remove the address.
                let what = "the election has failed with an internal error, and the process exits";
                events.record(Severity::Alert, "vip", what, "so that the address can move");
                cygnet_netlink::process::output::drain_stderr();
                std::process::abort();
            }
            drop(alive);
        })?;
        start.recv().map_err(|_| io::Error::other("the thread ended while starting"))??;
        Ok(handle)
    }

    /// Creates the handle, the thread's ends of its channels, and a sender that the thread drops when it ends.
    pub(super) fn channel() -> (Self, ThreadChannels, watch::Sender<()>) {
        let (vips, vips_seen) = watch::channel(Arc::new(Vec::new()));
        let (ready, ready_seen) =
            watch::channel(Readiness { reason: "starting".to_owned(), ..Readiness::default() });
        let (stop, stop_seen) = watch::channel(None);
        let (cluster, cluster_seen) = watch::channel(None);
        let (fitness, mut fitness_seen) = watch::channel(Fitness::starting());
        fitness_seen.mark_changed();
        let (messages, messages_received) = mpsc::channel(MESSAGE_QUEUE_MAX);
        let (requests, requests_received) = mpsc::channel(MESSAGE_QUEUE_MAX);
        let (publish, views) = watch::channel(Arc::new(Vec::new()));
        let (alive, ended) = watch::channel(());
        let (has_rules, rules_ended) = watch::channel(());
        let (order_resets, resets_due) = watch::channel(false);
        let (cede_moves, ceded_moves) = watch::channel(Vec::new());
        let known = Arc::new(ArcSwap::from_pointee(BTreeSet::new()));
        let channels = ThreadChannels {
            settings: vips_seen,
            ready: ready_seen,
            stop: stop_seen,
            cluster: cluster_seen,
            messages: messages_received,
            requests: requests_received,
            fitness: fitness_seen,
            views: publish,
            known: Arc::clone(&known),
            has_rules,
            resets_due: order_resets,
            ceded_moves: cede_moves,
        };
        let senders = HandleChannels { settings: vips, ready, stop, cluster, messages, requests, fitness };
        (
            Self { senders: Arc::new(senders), views, known, ended, rules_ended, resets_due, ceded_moves },
            channels,
            alive,
        )
    }

    /// Replaces the set of virtual addresses. Elections with unchanged settings continue, and so do those whose
    /// settings can change at run time ([`VipSettings::can_change_to`]).
    pub fn configure(&self, vips: Vec<VipSettings>) {
        // Updated at once, so that the next choice of a source address need not wait for the thread.
        self.known.rcu(|known| {
            let configured = vips.iter().flat_map(VipSettings::all_addresses);
            known.iter().copied().chain(configured).collect::<BTreeSet<_>>()
        });
        self.senders.settings.send_replace(Arc::new(vips));
    }

    /// Sets whether this node can serve. Until it can it stays out of the elections, and `reason` is shown.
    pub fn set_ready(&self, ready: bool, reason: &str) {
        self.senders.ready.send_modify(|known| (known.ready, known.reason) = (ready, reason.to_owned()));
    }

    /// See [`Readiness::one_way_peers`].
    pub fn set_one_way_peers(&self, peers: BTreeSet<u64>) {
        self.senders.ready.send_if_modified(|known| {
            let changed = known.one_way_peers != peers;
            known.one_way_peers = peers;
            changed
        });
    }

    /// While set, an advert or a peer's status that ends a silence counts in [`VipView::split_ends`], and a holder announces
    /// the address only after a moment. In that moment the node can prepare for the other node's clients.
    pub fn delay_reclaim(&self, is_delayed: bool) {
        self.senders
            .ready
            .send_if_modified(|known| std::mem::replace(&mut known.delays_reclaim, is_delayed) != is_delayed);
    }

    /// Sets the addresses whose network drops the packets that another node passes on with a client's address. Their moves
    /// take the tunnel.
    pub fn set_filtered(&self, vips: &BTreeSet<String>) {
        self.senders
            .ready
            .send_if_modified(|known| std::mem::replace(&mut known.filtered, vips.clone()) != *vips);
    }

    /// Sets the state of the addresses that hooks assign, by name.
    pub fn set_assignments(&self, assignments: BTreeMap<String, Assignment>) {
        self.senders.ready.send_if_modified(|known| {
            let changed = known.assignments != assignments;
            known.assignments = assignments;
            changed
        });
    }

    /// Where the network delivers an address; `None` if no hook assigns it.
    #[must_use]
    pub fn delivery(&self, vip: &str) -> Option<Delivery> {
        self.senders.ready.borrow().assignments.get(vip).map(|assignment| assignment.delivery)
    }

    /// Waits until [`VipHandle::views`] shows the results of all completed requests.
    pub async fn wait_for_views(&self) {
        // The thread publishes its views before it takes the next request.
        self.left(0).await;
    }

    /// Announces the held addresses once more (gratuitous ARP, neighbour advertisement).
    pub fn announce(&self) {
        // The next periodic announcement makes up for a full queue.
        let _ = self.senders.requests.try_send(Request::Announce);
    }

    /// Reports that UDP flows were closed. If a move has kept them here, their clients must go to the new holder before they
    /// have begun new sessions on this node.
    pub fn on_flows_closed(&self) {
        // The next periodic list makes up for a full queue.
        let _ = self.senders.requests.try_send(Request::FlowsClosed);
    }

    /// Sets the peers, and the address on which their death notices arrive.
    pub fn set_cluster(&self, cluster: Cluster) {
        self.senders.cluster.send_replace(Some(Arc::new(cluster)));
    }

    /// Sets the results of this node's checks. Until the first call, it takes no address from a working node.
    pub fn set_fitness(&self, fitness: Fitness) {
        self.senders.fitness.send_if_modified(|old| {
            let changed = *old != fitness;
            *old = fitness;
            changed
        });
    }

    /// Queues a peer's election message. Never blocks: if the queue is full the message is dropped, and the peer
    /// repeats it.
    pub fn receive(&self, from: u64, message: Vec<u8>) {
        let _ = self.senders.messages.try_send((from, message));
    }

    /// Moves addresses to a peer, which takes and announces each before this node releases it. An address that
    /// cannot move stays here, with the reason. Returns within some seconds.
    pub async fn move_addresses(&self, what: MoveRequest) -> MoveReply {
        let (reply, response) = oneshot::channel();
        let refused = |vip: &String| NotMoved::unknown(vip, "the elections have ended");
        let ended = MoveReply { refused: what.vips.iter().map(refused).collect(), ..MoveReply::default() };
        if self.senders.requests.send(Request::Move { what, reply }).await.is_err() {
            return ended;
        }
        response.await.unwrap_or(ended)
    }

    /// The connections that continue here although their address has moved; at most `limit` are listed in total.
    pub async fn left(&self, limit: usize) -> Vec<RemainingConnections> {
        let (reply, response) = oneshot::channel();
        if self.senders.requests.send(Request::RemainingConnections { limit, reply }).await.is_err() {
            return Vec::new();
        }
        response.await.unwrap_or_default()
    }

    /// The state of each virtual address, refreshed on change and at least every 200 ms. Ages and counters do not count as
    /// a change for tasks that wait.
    ///
    /// A borrow blocks the real-time thread when it publishes: clone the `Arc` before any longer work.
    #[must_use]
    pub fn views(&self) -> watch::Receiver<Arc<Vec<VipView>>> {
        self.views.clone()
    }

    /// Every address that is known to be virtual: configured, or seen in a valid advert.
    #[must_use]
    pub fn known_virtual(&self) -> Arc<BTreeSet<IpAddr>> {
        self.known.load_full()
    }

    /// Resigns, removes the addresses and ends the thread; returns when that is done, or has failed for
    /// two seconds.
    pub async fn stop(&self) {
        self.stop_with(async {}).await;
    }

    /// Like [`VipHandle::stop`]. `reset_connections` runs just before the addresses leave, and has a second.
    pub async fn stop_with(&self, reset_connections: impl Future<Output = ()>) {
        let reset = async {
            if self.resets_due.clone().wait_for(|is_due| *is_due).await.is_ok() {
                reset_connections.await;
                // The thread may have ended.
                let _ = self.senders.requests.send(Request::ConnectionsReset).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = self.end(End::Resign) => {}
            () = reset => {}
        }
    }

    /// Ends the thread without resigning, because another process of this node holds the addresses now. They stay on
    /// the interface, and the guard is released.
    pub async fn cede(&self) {
        self.end(End::Cede).await;
    }

    /// The moves whose rules [`VipHandle::cede`] has left in the kernel.
    #[must_use]
    pub fn ceded_moves(&self) -> Vec<SavedMove> {
        self.ceded_moves.borrow().clone()
    }

    /// Waits until the process that has taken over ([`VipHandle::cede`]) has its own rules for the spread addresses.
    /// Ours end with this process.
    pub async fn wait_for_successor_rules(&self) {
        let mut ended = self.rules_ended.clone();
        // Nothing is ever sent: this returns when the sender is gone.
        while ended.changed().await.is_ok() {}
    }

    /// Sets whether an upgrade is under way. The nodes that spread an address then tolerate each other's silence.
    pub async fn pause(&self, is_paused: bool) {
        // The thread may have ended.
        let _ = self.senders.requests.send(Request::Upgrading(is_paused)).await;
    }

    /// Makes the guard remove the addresses if this process dies. Call it before the predecessor process releases
    /// them, because its guard ends then. Returns when the guard is notified.
    pub async fn arm(&self) {
        let (reply, armed) = oneshot::channel();
        if self.senders.requests.send(Request::Arm { reply }).await.is_ok() {
            // The thread may have ended.
            let _ = armed.await;
        }
    }

    /// Notifies the driver that the predecessor process ([`DriverSettings::succeeds`]) has released its addresses, or
    /// has died. `moves`: its [`VipHandle::ceded_moves`].
    pub async fn on_predecessor_ended(&self, moves: Vec<SavedMove>) {
        // The thread may have ended.
        let _ = self.senders.requests.send(Request::PredecessorEnded(moves)).await;
    }

    async fn end(&self, how: End) {
        self.senders.stop.send_replace(Some(how));
        let mut ended = self.ended.clone();
        // Nothing is ever sent: this returns when the sender is gone.
        while ended.changed().await.is_ok() {}
    }
}

/// Raises the thread's scheduling priority, so that it does not wait behind the data path. Reports a failure.
fn raise_priority(events: &EventLog) -> Urgency {
    let (urgency, why) = match scheduling::make_urgent() {
        Ok(urgency @ (Urgency::RealTime | Urgency::Early)) => return urgency,
        Ok(Urgency::Ordinary) => (Urgency::Ordinary, "real-time scheduling is not allowed".to_owned()),
        Err(error) => (Urgency::Ordinary, error.to_string()),
    };
    let what =
        "the election is not scheduled in real time; with intervals below 50 ms a busy machine may flap";
    events.record(Severity::Info, "vip", what, why);
    urgency
}

/// The main function of the thread.
fn run_thread(
    settings: DriverSettings,
    channels: ThreadChannels,
    started: &std::sync::mpsc::SyncSender<io::Result<()>>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (runtime, kernel) = match runtime.and_then(|runtime| Ok((runtime, kernel::thread()?))) {
        Ok(both) => both,
        Err(error) => {
            let _ = started.send(Err(error));
            return;
        }
    };
    let urgency = raise_priority(&settings.events);
    runtime.block_on(async {
        match run::Driver::new(settings, channels, urgency, kernel.handle()) {
            Ok(driver) => {
                let _ = started.send(Ok(()));
                driver.run().await;
            }
            Err(error) => {
                let _ = started.send(Err(error));
            }
        }
    });
    // A task of either runtime may still be blocked in the kernel; do not wait for it.
    runtime.shutdown_background();
    kernel.shutdown_background();
}
