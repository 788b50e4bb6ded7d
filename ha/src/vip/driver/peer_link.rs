//! The link to the peers: election messages, and the death notices of their guards.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use cygnet_base::clock::utc;
use cygnet_base::events::Fault;
use cygnet_netlink::guard::{DeathNotice, NOTICE_LEN, NoticeHash, notice_hash_of};
use cygnet_netlink::network::kernel::Snapshot;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::context::{Cluster, Context};
use super::guardian::Guardian;
use crate::vip::core::Input;
use crate::vip::peers::message::{PeerMessage, VIPS_MAX};
use crate::vip::stamps::Clock;

const NO_DEATH_NOTICES: Fault = Fault::warning(
    "vip",
    "a crashed node is detected only by its missing advertisements",
    "free the UDP port of `address` in [cluster], and restart the node",
);

/// Maximum queued messages, death notices and orders. A move of all virtual routers at once sends some for each. On
/// overflow they are repeated, or lost like a datagram.
pub(super) const MESSAGE_QUEUE_MAX: usize = 16 * VIPS_MAX;

/// Maximum death notices read within [`WINDOW`]; the rest waits in the kernel. The thread is scheduled before the
/// data path, and a flood must not make it busy.
const BUDGET: u32 = 20;

/// See [`BUDGET`].
const WINDOW: Duration = Duration::from_millis(10);

/// Sends a message to one peer or to all; false if it could not be queued. Never blocks.
pub type SendMessage = Box<dyn Fn(Option<u64>, &[u8]) -> bool + Send>;

/// The driver's state of the link to the peers.
pub(super) struct PeerLink {
    send_message: Option<SendMessage>,
    notice: Option<DeathNotice>,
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

impl PeerLink {
    pub(super) fn new(send_message: Option<SendMessage>) -> Self {
        let (death_sender, deaths) = mpsc::channel(MESSAGE_QUEUE_MAX);
        Self {
            send_message,
            notice: None,
            clock: Clock::default(),
            listener: None,
            deaths,
            death_sender,
            own: Vec::new(),
        }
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
        let is_queued =
            self.send_message.as_ref().is_some_and(|send_message| send_message(to, &message.encode()));
        (!is_queued).then_some(Input::MessageNotSent { to, message })
    }

    /// Applies a new list of peers. Returns the inputs for the core.
    pub(super) fn set_cluster(&mut self, cluster: &Cluster, context: &mut Context) -> Vec<Input> {
        self.own = std::iter::once(cluster.own.ip()).chain(cluster.more.iter().copied()).collect();
        let error = self.listen_for_death_notices(cluster, &mut context.guardian).err();
        context.events.set_fault(&NO_DEATH_NOTICES, error);
        let notice_hash =
            self.notice.as_ref().map(|notice| notice.notice_hash().to_vec()).unwrap_or_default();
        let mut inputs = vec![Input::NoticeHash(notice_hash)];
        inputs.extend(context.snapshot().map(|snapshot| Input::CutOff(self.is_cut_off(snapshot))));
        inputs.push(Input::Cluster(cluster.others.iter().map(|(node, _)| node.clone()).collect()));
        inputs
    }

    fn listen_for_death_notices(&mut self, cluster: &Cluster, guardian: &mut Guardian) -> io::Result<()> {
        if cluster.others.is_empty() {
            self.listener = None;
            return Ok(());
        }
        let notice = match self.notice.take() {
            Some(notice) => notice,
            None => DeathNotice::new()?,
        };
        let addresses: Vec<SocketAddr> = cluster.others.iter().map(|(_, address)| *address).collect();
        guardian.set_death_notice(&notice, cluster.own, &addresses);
        self.notice = Some(notice);
        // Keep the socket if only the peers have changed: binding the same address would fail while the old socket
        // closes.
        if self.listener.as_ref().is_none_or(|listener| listener.own != cluster.own) {
            self.listener = None;
            let task = receive_death_notices(socket(cluster.own)?, self.death_sender.clone());
            self.listener = Some(Listener { own: cluster.own, task: tokio::spawn(task) });
        }
        Ok(())
    }

    /// Whether the interfaces with our cluster addresses are down, which cuts this node off from all peers.
    pub(super) fn is_cut_off(&self, snapshot: &Snapshot) -> bool {
        let is_down = |own: &IpAddr| {
            let at = snapshot.addresses.iter().find(|address| address.address == *own);
            let link = at.and_then(|at| snapshot.links.iter().find(|link| link.index == at.interface));
            link.is_some_and(|link| !link.up)
        };
        !self.own.is_empty() && self.own.iter().all(is_down)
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
