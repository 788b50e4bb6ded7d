//! The driver of the virtual addresses: one thread with its own runtime that owns sockets and clock, and executes the
//! core's orders (`vip::station`). It decides nothing. A second thread makes the kernel requests, which may block
//! (`kernel.rs`).
//!
//! ```text
//!   capture (one task an interface) --> bounded queue --+
//!   scout (kernel's thread) ---------> one at a time ---+--> loop: watcher -> core -> orders
//!   handle (settings, ready, stop) --> newest wins -----+        timers       ^            |
//!   kernel's answers -----------------------------------+                     +-- answers -+--> sockets, kernel, guard
//! ```
//!
//! Received adverts are handled before timers: a thread that the scheduler has delayed must not take an address over
//! while its holder's adverts lie unread in the socket.

mod addresses;
mod advertised;
mod adverts;
mod conflicts;
mod connections;
mod guardian;
mod kernel;
mod kernel_state;
mod monitor;
mod new_addresses;
mod other_links;
mod paths;
mod peer_link;
mod port;
pub mod preview;
mod rehearsal;
mod resignation;
mod route_plan;
mod routing;
mod run;
mod spreading;
mod steering;
mod survey;
mod virtual_macs;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use arc_swap::ArcSwap;
use cygnet_base::events::{EventLog, Severity};
use cygnet_base::vip::{Mode, PRIORITY_OWNER, Protocol, VipSettings};
use cygnet_netlink::guard::Guard;
use cygnet_netlink::network::kernel::mtu as kernel_mtu;
use cygnet_netlink::process::scheduling::{self, Urgency};
use cygnet_netlink::sockets::capture::FRAME_MAX;
use cygnet_netlink::wire::carp;
use cygnet_netlink::wire::vrrp::{Version, addresses_within};
use tokio::sync::{mpsc, oneshot, watch};

pub use super::core::{MoveReply, MoveRequest, Moved, NotMoved, RemainingConnections, SavedMove};
pub use connections::{Connections, UnlistedConnections};
pub use new_addresses::find_conflicts;
use peer_link::MESSAGE_QUEUE_MAX;
pub use peer_link::{Cluster, SendMessage};

use super::core::Readiness;
use super::ranking::{Backlogs, LostServices};
use super::{Assignment, Delivery, VipView};
use crate::spread::LogState;

/// Maximum virtual routers on one node; further ones are refused with an event. VRRP has 255 identifiers on an
/// interface; the driver looks through a list of this length for each advert.
pub const VIPS_MAX: usize = 256;

/// This many addresses fit into an advert on every link (IPv6: 20 x 16 bytes).
const ADDRESSES_ALWAYS_FIT: usize = 20;

/// The MTU assumed for an interface that does not exist yet.
const MTU: u32 = 1500;

/// The loopback interface, whose addresses no neighbour can see.
const LOOPBACK: &str = "lo";

/// The initial settings of the driver.
pub struct DriverSettings {
    /// The guard, started; the driver keeps it alive. Without one a killed process leaves its addresses behind.
    pub guard: Option<Guard>,
    /// Where events go.
    pub events: EventLog,
    /// Addresses of this node that the operator has named as its own (`source`): preferred as the source of adverts.
    pub own_fixed: Vec<IpAddr>,
    /// Sends election messages to the peers; `None` if there are none.
    pub send_message: Option<SendMessage>,
    /// The names of the addresses that a predecessor process holds and hands over; `None` without one. They are not
    /// stale, and this process begins as Active. It sends no election messages until [`VipHandle::on_predecessor_ended`], and its
    /// guard is inactive until [`VipHandle::arm`].
    pub succeeds: Option<BTreeSet<String>>,
    /// The connections that moves and drains count.
    pub connections: Connections,
}

/// A request, with the channel for its reply.
enum Request {
    MoveRequest { what: MoveRequest, reply: oneshot::Sender<MoveReply> },
    Left { limit: usize, reply: oneshot::Sender<Vec<RemainingConnections>> },
    Arm { reply: oneshot::Sender<()> },
    Settle(Vec<SavedMove>),
    Announce,
    Pause(bool),
    ConnectionsReset,
}

/// The handle of the thread `vip`. Clones share it; when the last is dropped the thread gives up its addresses and
/// ends.
#[derive(Clone)]
pub struct VipHandle {
    inputs: Arc<Inputs>,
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

struct Inputs {
    settings: watch::Sender<Arc<Vec<VipSettings>>>,
    ready: watch::Sender<Readiness>,
    stop: watch::Sender<Option<End>>,
    cluster: watch::Sender<peer_link::Known>,
    words: mpsc::Sender<peer_link::Inbound>,
    asked: mpsc::Sender<Request>,
    lost: watch::Sender<LostServices>,
}

/// How the thread is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// Resigns, and removes the addresses.
    GivesUp,
    /// Another process of this node has taken over: sends nothing, and leaves the addresses where they are.
    Cedes,
}

/// The thread's ends of the handle's channels.
struct Outputs {
    settings: watch::Receiver<Arc<Vec<VipSettings>>>,
    ready: watch::Receiver<Readiness>,
    stop: watch::Receiver<Option<End>>,
    cluster: watch::Receiver<peer_link::Known>,
    words: mpsc::Receiver<peer_link::Inbound>,
    asked: mpsc::Receiver<Request>,
    lost: watch::Receiver<LostServices>,
    views: watch::Sender<Arc<Vec<VipView>>>,
    known: Arc<ArcSwap<BTreeSet<IpAddr>>>,
    has_rules: watch::Sender<()>,
    resets_due: watch::Sender<bool>,
    ceded_moves: watch::Sender<Vec<SavedMove>>,
}

impl VipHandle {
    /// Starts the thread. It does nothing until [`VipHandle::configure`], and holds nothing until
    /// [`VipHandle::set_ready`].
    ///
    /// # Errors
    /// No thread, no runtime, no connection to the kernel.
    pub fn start(settings: DriverSettings) -> io::Result<Self> {
        let (handle, outputs, alive) = Self::channel();
        let (started, start) = std::sync::mpsc::sync_channel(1);
        std::thread::Builder::new().name("vip".to_owned()).spawn(move || {
            let events = settings.events.clone();
            let life = AssertUnwindSafe(|| run_thread(settings, outputs, &started));
            if std::panic::catch_unwind(life).is_err() {
                // A node that looks alive must not keep an address that it does not advertise. Exit, and let the
                // guard remove the address.
                let what = "the election has failed with an internal error, and the process exits";
                events.record(Severity::Alert, "vip", what, "so that the address can move");
                std::process::abort();
            }
            drop(alive);
        })?;
        start.recv().map_err(|_| io::Error::other("the thread ended while starting"))??;
        Ok(handle)
    }

    /// Creates the handle, the thread's ends of its channels, and a sender that the thread drops when it ends.
    fn channel() -> (Self, Outputs, watch::Sender<()>) {
        let (vips, vips_seen) = watch::channel(Arc::new(Vec::new()));
        let (ready, ready_seen) =
            watch::channel(Readiness { reason: "starting".to_owned(), ..Readiness::default() });
        let (stop, stop_seen) = watch::channel(None);
        let (cluster, cluster_seen) = watch::channel(None);
        let (lost, lost_seen) = watch::channel(LostServices::default());
        let (words, words_heard) = mpsc::channel(MESSAGE_QUEUE_MAX);
        let (asked, asked_heard) = mpsc::channel(MESSAGE_QUEUE_MAX);
        let (publish, views) = watch::channel(Arc::new(Vec::new()));
        let (alive, ended) = watch::channel(());
        let (has_rules, rules_ended) = watch::channel(());
        let (order_resets, resets_due) = watch::channel(false);
        let (cede_moves, ceded_moves) = watch::channel(Vec::new());
        let known = Arc::new(ArcSwap::from_pointee(BTreeSet::new()));
        let outputs = Outputs {
            settings: vips_seen,
            ready: ready_seen,
            stop: stop_seen,
            cluster: cluster_seen,
            words: words_heard,
            asked: asked_heard,
            lost: lost_seen,
            views: publish,
            known: Arc::clone(&known),
            has_rules,
            resets_due: order_resets,
            ceded_moves: cede_moves,
        };
        let inputs = Inputs { settings: vips, ready, stop, cluster, words, asked, lost };
        (
            Self { inputs: Arc::new(inputs), views, known, ended, rules_ended, resets_due, ceded_moves },
            outputs,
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
        self.inputs.settings.send_replace(Arc::new(vips));
    }

    /// Sets whether this node can serve. Until it can it stays out of the elections, and `reason` is shown.
    pub fn set_ready(&self, ready: bool, reason: &str) {
        self.inputs.ready.send_modify(|known| (known.ready, known.reason) = (ready, reason.to_owned()));
    }

    /// Sets why no peer may hand an address over to this node yet; empty: peers may. The address of a dead node is
    /// still taken.
    pub fn set_not_yet(&self, why: &str) {
        self.inputs.ready.send_if_modified(|known| {
            let changed = known.not_yet != why;
            why.clone_into(&mut known.not_yet);
            changed
        });
    }

    /// Sets the state of this node's log, and the backlogs of all nodes. Call it before [`VipHandle::set_ready`].
    pub fn set_log_state(&self, log: LogState, backlogs: Backlogs) {
        self.inputs.ready.send_if_modified(|known| {
            let changed = (known.log, &known.backlogs) != (log, &backlogs);
            (known.log, known.backlogs) = (log, backlogs);
            changed
        });
    }

    /// While deferred, this node neither preempts nor gives way to a preferred node. It still takes an address that is handed over, or that has no holder.
    pub fn defer_preemption(&self, is_deferred: bool) {
        self.inputs.ready.send_if_modified(|known| {
            std::mem::replace(&mut known.defers_preemption, is_deferred) != is_deferred
        });
    }

    /// While set, an advert or a peer's status that ends a silence counts in [`VipView::split_ends`], and a holder announces
    /// the address only after a moment. In that moment the node can prepare for the other node's clients.
    pub fn delay_reclaim(&self, is_delayed: bool) {
        self.inputs
            .ready
            .send_if_modified(|known| std::mem::replace(&mut known.delays_reclaim, is_delayed) != is_delayed);
    }

    /// Sets the addresses whose network drops the packets that another node passes on with a client's address. Their moves
    /// take the tunnel.
    pub fn set_filtered(&self, vips: &BTreeSet<String>) {
        self.inputs
            .ready
            .send_if_modified(|known| std::mem::replace(&mut known.filtered, vips.clone()) != *vips);
    }

    /// Sets the state of the addresses that hooks assign, by name.
    pub fn set_assignments(&self, assignments: BTreeMap<String, Assignment>) {
        self.inputs.ready.send_if_modified(|known| {
            let changed = known.assignments != assignments;
            known.assignments = assignments;
            changed
        });
    }

    /// Where the network delivers an address; `None` if no hook assigns it.
    #[must_use]
    pub fn delivery(&self, vip: &str) -> Option<Delivery> {
        self.inputs.ready.borrow().assignments.get(vip).map(|assignment| assignment.delivery)
    }

    /// Waits until [`VipHandle::views`] shows the results of all completed requests.
    pub async fn wait_for_views(&self) {
        // The thread publishes its views before it takes the next request.
        self.left(0).await;
    }

    /// Announces the held addresses once more (gratuitous ARP, neighbour advertisement).
    pub fn announce(&self) {
        // The next periodic announcement makes up for a full queue.
        let _ = self.inputs.asked.try_send(Request::Announce);
    }

    /// Sets the peers, and the address on which their death notices arrive.
    pub fn set_cluster(&self, cluster: Cluster) {
        self.inputs.cluster.send_replace(Some(Arc::new(cluster)));
    }

    /// Sets the services that this node cannot serve. A node yields to a peer that can serve more.
    pub fn set_lost_services(&self, lost: LostServices) {
        self.inputs.lost.send_if_modified(|old| {
            let changed = *old != lost;
            *old = lost;
            changed
        });
    }

    /// Queues a peer's election message. Never blocks: if the queue is full the message is dropped, and the peer
    /// repeats it.
    pub fn receive(&self, from: u64, message: Vec<u8>) {
        let _ = self.inputs.words.try_send((from, message));
    }

    /// Hands addresses over to a peer, which takes and announces each before this node releases it. An address that
    /// cannot move stays here, with the reason. Returns within some seconds.
    pub async fn move_addresses(&self, what: MoveRequest) -> MoveReply {
        let (reply, answer) = oneshot::channel();
        let refused =
            |vip: &String| NotMoved { vip: vip.clone(), why: "the elections have ended".to_owned() };
        let ended = MoveReply { refused: what.vips.iter().map(refused).collect(), ..MoveReply::default() };
        if self.inputs.asked.send(Request::MoveRequest { what, reply }).await.is_err() {
            return ended;
        }
        answer.await.unwrap_or(ended)
    }

    /// The connections that continue here although their address has moved; at most `limit` are listed in total.
    pub async fn left(&self, limit: usize) -> Vec<RemainingConnections> {
        let (reply, answer) = oneshot::channel();
        if self.inputs.asked.send(Request::Left { limit, reply }).await.is_err() {
            return Vec::new();
        }
        answer.await.unwrap_or_default()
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
                let _ = self.inputs.asked.send(Request::ConnectionsReset).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = self.end(End::GivesUp) => {}
            () = reset => {}
        }
    }

    /// Ends the thread without resigning, because another process of this node holds the addresses now. They stay on
    /// the interface, and the guard is released.
    pub async fn cede(&self) {
        self.end(End::Cedes).await;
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
        let _ = self.inputs.asked.send(Request::Pause(is_paused)).await;
    }

    /// Makes the guard remove the addresses if this process dies. Call it before the predecessor process releases
    /// them, because its guard ends then. Returns when the guard is notified.
    pub async fn arm(&self) {
        let (reply, armed) = oneshot::channel();
        if self.inputs.asked.send(Request::Arm { reply }).await.is_ok() {
            // The thread may have ended.
            let _ = armed.await;
        }
    }

    /// Notifies the driver that the predecessor process ([`DriverSettings::succeeds`]) has released its addresses, or
    /// has died. `moves`: its [`VipHandle::ceded_moves`].
    pub async fn on_predecessor_ended(&self, moves: Vec<SavedMove>) {
        // The thread may have ended.
        let _ = self.inputs.asked.send(Request::Settle(moves)).await;
    }

    async fn end(&self, how: End) {
        self.inputs.stop.send_replace(Some(how));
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
    outputs: Outputs,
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
        match run::Driver::new(settings, outputs, urgency, kernel.handle().clone()) {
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

/// Checks that this host supports the settings. Their consistency was checked when the configuration was read.
///
/// # Errors
/// The unsupported setting and an alternative, in one line.
pub fn supported(vip: &VipSettings) -> Result<(), String> {
    check_packet_size(vip)?;
    if let Some(auth) = &vip.auth {
        auth.check()?;
    }
    if vip.mode == Mode::Watch {
        return Ok(());
    }
    if vip.virtual_mac && vip.priority == PRIORITY_OWNER {
        return Err(
            "the owner (priority 255) has it on its interface with that one's MAC; use 1 to 254".to_owned()
        );
    }
    if vip.virtual_mac && vip.interface == LOOPBACK {
        return Err(format!("{LOOPBACK} carries no virtual MAC; name an Ethernet interface"));
    }
    if vip.protocol == Protocol::Carp { check_signing(vip) } else { Ok(()) }
}

/// Checks that a VRRP advert with all addresses fits into one packet. Receivers do not reassemble fragments before
/// they check them.
fn check_packet_size(vip: &VipSettings) -> Result<(), String> {
    let version = match vip.protocol {
        Protocol::Carp => return Ok(()),
        Protocol::Vrrp2 => Version::V2,
        Protocol::Vrrp3 => Version::V3,
    };
    if vip.addresses.len() <= ADDRESSES_ALWAYS_FIT {
        return Ok(());
    }
    let mtu = kernel_mtu(&vip.interface).unwrap_or(MTU);
    let packet = usize::try_from(mtu).unwrap_or(FRAME_MAX).min(FRAME_MAX);
    let most = addresses_within(packet, version, vip.is_ipv4(), vip.auth.is_some());
    if vip.addresses.len() <= most {
        return Ok(());
    }
    Err(format!(
        "{} addresses; an advertisement on {} carries {most} (MTU {mtu}): give the others a [[vip]] with an `id` of its own",
        vip.addresses.len(),
        vip.interface
    ))
}

/// CARP signs with SHA-1, which a policy of the system may forbid.
fn check_signing(vip: &VipSettings) -> Result<(), String> {
    let password = vip.password.as_deref().unwrap_or_default();
    let mut probe = carp::Advertisement {
        vhid: vip.id,
        advskew: 0,
        authlen: carp::AUTHLEN,
        demote: 0,
        advbase: 1,
        counter: 0,
        hmac: [0; 20],
    };
    probe
        .sign(password, &vip.addresses)
        .map_err(|error| format!("OpenSSL does not sign CARP with SHA-1: {error}"))
}

#[cfg(test)]
mod tests;
