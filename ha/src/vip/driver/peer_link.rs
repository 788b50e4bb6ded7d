//! The link to the peers: election messages, and the death notices of their guards.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::utc;
use cygnet_base::events::Fault;
use cygnet_base::vip::PeerNode;
use cygnet_netlink::guard::{DeathNotice, NOTICE_LEN, NoticeHash, notice_hash_of};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::run::Driver;
use crate::vip::core::Input;
use crate::vip::peers::message::{PeerMessage, PeerStatus};
use crate::vip::stamps::Clock;

const NO_DEATH_NOTICES: Fault = Fault::warning(
    "vip",
    "a crashed node is detected only by its missing advertisements",
    "free the UDP port of `address` in [cluster], and restart the node",
);

/// Maximum queued messages, death notices and orders. A few come each second; on overflow they are repeated, or lost
/// like a datagram.
pub(super) const MESSAGE_QUEUE_MAX: usize = 64;

/// Maximum death notices read within [`WINDOW`]; the rest waits in the kernel. The thread is scheduled before the
/// data path, and a flood must not make it busy.
const BUDGET: u32 = 20;

/// See [`BUDGET`].
const WINDOW: Duration = Duration::from_millis(10);

/// Sends a message to one peer or to all; false if it could not be queued. Never blocks.
pub type SendMessage = Box<dyn Fn(Option<u64>, &[u8]) -> bool + Send>;

/// The peers, and the addresses for death notices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node's ID.
    pub id: u64,
    /// Our own address and port in the cluster. Death notices arrive there, over UDP.
    pub own: SocketAddr,
    /// Further addresses of ours that the others know: while one of them is on a link that is up, this node is not cut off.
    pub more: Vec<IpAddr>,
    /// The others, with their addresses.
    pub others: Vec<(PeerNode, SocketAddr)>,
    /// All cluster addresses of the other members, witnesses included.
    pub member_addresses: Vec<IpAddr>,
}

/// The driver's state of the link to the peers.
pub(super) struct Link {
    send_message: Option<SendMessage>,
    message: Option<DeathNotice>,
    /// The clock as of the last status message.
    pub(super) clock: Clock,
    listener: Option<Listener>,
    pub(super) deaths: mpsc::Receiver<NoticeHash>,
    death_sender: mpsc::Sender<NoticeHash>,
    /// Our addresses in the cluster.
    own: Vec<IpAddr>,
}

/// The task that receives death notices on this address.
struct Listener {
    own: SocketAddr,
    task: JoinHandle<()>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Link {
    pub(super) fn new(send_message: Option<SendMessage>) -> Self {
        let (death_sender, deaths) = mpsc::channel(MESSAGE_QUEUE_MAX);
        let (clock, own) = (Clock::default(), Vec::new());
        Self { send_message, message: None, clock, listener: None, deaths, death_sender, own }
    }

    /// Sends a message, with the time of day and the key of our heartbeats if it is a status message. Returns it as an
    /// input if it could not be queued.
    pub(super) fn send_message(
        &self,
        to: Option<u64>,
        mut message: Box<PeerMessage>,
        heartbeat_key: &[u8],
    ) -> Option<Input> {
        if let Some(status) = &mut message.status {
            status.utc_ms = u64::try_from(utc().as_millis()).unwrap_or(0);
            if !status.spread.is_empty() {
                status.heartbeat_key = heartbeat_key.to_vec();
            }
        }
        let said = self.send_message.as_ref().is_some_and(|send_message| send_message(to, &message.encode()));
        (!said).then_some(Input::MessageNotSent { to, message })
    }
}

impl Driver {
    /// Applies a new list of peers.
    pub(super) fn set_peers(&mut self) {
        if self.station.has_predecessor() {
            // The predecessor process still represents the node.
            return;
        }
        let Some(cluster) = self.outputs.cluster.borrow_and_update().clone() else { return };
        self.link.own = std::iter::once(cluster.own.ip()).chain(cluster.more.iter().copied()).collect();
        self.routing.invalidate();
        let error = self.listen_for_death_notices(&cluster).err();
        self.events.set_fault(&NO_DEATH_NOTICES, error);
        let notice_hash =
            self.link.message.as_ref().map(|message| message.notice_hash().to_vec()).unwrap_or_default();
        self.input(Input::NoticeHash(notice_hash));
        self.check_cluster_link();
        self.input(Input::Cluster(cluster.others.iter().map(|(node, _)| node.clone()).collect()));
    }

    fn listen_for_death_notices(&mut self, cluster: &Cluster) -> io::Result<()> {
        if cluster.others.is_empty() {
            self.link.listener = None;
            return Ok(());
        }
        let message = match self.link.message.take() {
            Some(message) => message,
            None => DeathNotice::new()?,
        };
        let addresses: Vec<SocketAddr> = cluster.others.iter().map(|(_, address)| *address).collect();
        self.guardian.set_death_notice(&message, cluster.own, &addresses);
        self.link.message = Some(message);
        // Keep the socket if only the peers have changed: binding the same address would fail while the old socket
        // closes.
        if self.link.listener.as_ref().is_none_or(|listener| listener.own != cluster.own) {
            self.link.listener = None;
            let task = receive_death_notices(socket(cluster.own)?, self.link.death_sender.clone());
            self.link.listener = Some(Listener { own: cluster.own, task: tokio::spawn(task) });
        }
        Ok(())
    }

    /// Handles a peer's message, and ignores a malformed one.
    pub(super) fn on_message(&mut self, from: u64, bytes: &[u8]) {
        let Some(message) = PeerMessage::decode(bytes) else { return };
        if let Some(status) = &message.status {
            self.inform_watchers(status);
            self.heartbeats.set_key(from, &status.heartbeat_key);
        }
        self.input(Input::PeerMessage { from, message: Box::new(message) });
    }

    /// Checks whether the interface with our cluster address is down, which cuts this node off from all peers.
    pub(super) fn check_cluster_link(&mut self) {
        let Some((_, snapshot)) = &self.snapshot else { return };
        let is_down = |own: &IpAddr| {
            let at = snapshot.addresses.iter().find(|address| address.address == *own);
            let link = at.and_then(|at| snapshot.links.iter().find(|link| link.index == at.interface));
            link.is_some_and(|link| !link.up)
        };
        let cut_off = !self.link.own.is_empty() && self.link.own.iter().all(is_down);
        self.input(Input::CutOff(cut_off));
    }

    /// Passes a peer's sources to the watchers, and its clock offset, with which they check its signed adverts.
    fn inform_watchers(&mut self, status: &PeerStatus) {
        if status.utc_ms == 0 {
            return;
        }
        let (now, utc) = (self.now(), utc());
        let ahead_ms = i128::from(status.utc_ms) - i128::try_from(utc.as_millis()).unwrap_or(0);
        for vip in &status.vips {
            let Ok(source) = vip.source.parse() else { continue };
            let interface = self.station.named(&vip.name).map(|router| &router.settings().interface);
            if let Some(port) = interface.and_then(|interface| self.ports.get_mut(interface)) {
                port.watcher.clock(now, utc);
                port.watcher.clock_of(source, ahead_ms);
                port.watcher.set_peer(source, !vip.watches);
            }
        }
    }
}

/// Binds a UDP socket to our own address, even if that is not assigned yet.
fn socket(own: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(own), Type::DGRAM, Some(Protocol::UDP))?;
    cygnet_netlink::sockets::stream::set_freebind(&socket, own, true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&own.into())?;
    UdpSocket::from_std(socket.into())
}

async fn receive_death_notices(socket: UdpSocket, deaths: mpsc::Sender<NoticeHash>) {
    // One spare byte detects oversized datagrams.
    let mut buffer = [0; NOTICE_LEN + 1];
    let (mut window, mut left) = (Instant::now(), BUDGET);
    loop {
        if window.elapsed() >= WINDOW {
            (window, left) = (Instant::now(), BUDGET);
        } else if left == 0 {
            tokio::time::sleep_until(window + WINDOW).await;
        }
        left = left.saturating_sub(1);
        let Ok(length) = socket.recv(&mut buffer).await else { continue };
        let notice_hash = buffer.get(..length).and_then(notice_hash_of);
        if let Some(notice_hash) = notice_hash
            && deaths.send(notice_hash).await.is_err()
        {
            return;
        }
    }
}

/// A peer's ID and its message.
pub(super) type Inbound = (u64, Vec<u8>);

/// The cluster as the handle sets it.
pub(super) type Known = Option<Arc<Cluster>>;
