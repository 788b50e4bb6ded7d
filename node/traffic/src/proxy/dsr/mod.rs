//! Direct server return: requests pass through this node, and responses go from the servers straight to the
//! clients. This module also has the tarpit, which stalls scanners that try unused addresses.
//!
//! The service's address is on no interface of this node. The node replies to ARP requests for it, and
//! forwards each frame for it to a server, changing nothing but the hardware addresses. The servers are on
//! the same link, and have the service's address, too, where ARP does not show it (on the loopback interface,
//! with
//! `arp_ignore = 1` and `arp_announce = 2`). No connections are tracked: a client's address (and port, if
//! configured) determines its server (`table.rs`), the same one on both nodes of a pair.
//!
//! A server gets clients as long as it replies to ARP requests and is neither blacklisted nor drained.
//!
//! IPv4 only: IPv6 has no ARP.

mod core;
mod table;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use cygnet_base::time::Time;
use cygnet_config::model::Transport;
use cygnet_netlink::sockets::frames::{Frames, Wanted};

use self::core::{Core, Served, Target};

use crate::access::Permits;
use crate::access::bans::BanList;
use crate::plan::{Admin, ServicePlan};

/// How often the state of the servers is checked, ARP requests are sent, and bytes are counted.
const TICK: Duration = Duration::from_millis(100);
/// Batches that are handled before the clock is read again.
const BATCHES_PER_TURN: usize = 32;
/// How long to wait before an interface that has disappeared is opened again.
const OPEN_EVERY: Duration = Duration::from_secs(1);
/// The shard of the counters that this thread writes to.
const SHARD: usize = 0;

/// The address, port and interface of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The interface to which clients (or their router) and servers are connected.
    pub interface: String,
    /// The service's address, on no interface of this node.
    pub address: Ipv4Addr,
    /// `None`: all ports.
    pub port: Option<u16>,
    /// The other protocol is dropped.
    pub transport: Transport,
    /// Whether the client's port takes part in the choice of a server.
    pub with_port: bool,
    /// Whether there may be a tarpit ([`Dsr::set_tarpit`]). Then segments to any address are received.
    pub tarpit: bool,
}

/// The addresses of a tarpit.
pub type Pit = Arc<dyn Permits>;

/// The totals since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Frames received.
    pub received: u64,
    /// Frames that were forwarded to servers or sent as replies.
    pub sent: u64,
    /// Frames that were dropped because they were too long, or the interface's queue was full.
    pub lost: u64,
    /// Servers that can get clients now.
    pub reachable: usize,
}

/// A running DSR service, which stops when it is dropped.
#[derive(Debug)]
pub struct Dsr {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    service: ArcSwap<ServicePlan>,
    pit: ArcSwapOption<Pit>,
    bans: ArcSwap<BanList>,
    stop: AtomicBool,
    received: AtomicU64,
    sent: AtomicU64,
    lost: AtomicU64,
    reachable: AtomicUsize,
}

/// The data path's clock, by which servers are blacklisted.
pub type Clock = Arc<dyn Fn() -> Time + Send + Sync>;

/// Starts to serve, on a thread of its own.
///
/// Errors: no such interface (`ENODEV`), `Unsupported` for one without Ethernet, no permission (CAP_NET_RAW),
/// no thread.
pub fn start(settings: Settings, service: Arc<ServicePlan>, clock: Clock) -> io::Result<Dsr> {
    let frames = open(&settings)?;
    let shared = Arc::new(Shared {
        service: ArcSwap::new(service),
        pit: ArcSwapOption::empty(),
        bans: ArcSwap::default(),
        stop: AtomicBool::new(false),
        received: AtomicU64::new(0),
        sent: AtomicU64::new(0),
        lost: AtomicU64::new(0),
        reachable: AtomicUsize::new(0),
    });
    let inner = Arc::clone(&shared);
    let run = move || Driver::new(settings, frames, inner, clock).run();
    let thread = std::thread::Builder::new().name("dsr".into()).spawn(run)?;
    Ok(Dsr { shared, thread: Some(thread) })
}

impl Dsr {
    /// Replaces the servers (within a tenth of a second).
    pub fn serve(&self, service: Arc<ServicePlan>) {
        self.shared.service.store(service);
    }

    /// Drops the frames of these clients from now on.
    pub fn set_bans(&self, bans: Arc<BanList>) {
        self.shared.bans.store(bans);
    }

    /// Sets the tarpit. This node replies to ARP requests for its addresses, unless they belong to a server.
    /// It accepts connections to them, and then never sends anything.
    pub fn set_tarpit(&self, pit: Option<Pit>) {
        self.shared.pit.store(pit.map(Arc::new));
    }

    #[must_use]
    pub fn stats(&self) -> Stats {
        let figure = |figure: &AtomicU64| figure.load(Ordering::Relaxed);
        Stats {
            received: figure(&self.shared.received),
            sent: figure(&self.shared.sent),
            lost: figure(&self.shared.lost),
            reachable: self.shared.reachable.load(Ordering::Relaxed),
        }
    }
}

impl Drop for Dsr {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            // A thread that has panicked sends nothing any more.
            let _ = thread.join();
        }
    }
}

fn open(settings: &Settings) -> io::Result<Frames> {
    let wanted = Wanted { address: settings.address, all_tcp: settings.tarpit };
    Frames::open(&settings.interface, wanted)
}

/// The state of the thread.
struct Driver {
    settings: Settings,
    frames: Frames,
    core: Core,
    shared: Arc<Shared>,
    clock: Clock,
}

impl Driver {
    fn new(settings: Settings, frames: Frames, shared: Arc<Shared>, clock: Clock) -> Self {
        let core = Core::new(served(&settings), frames.mac());
        Self { settings, frames, core, shared, clock }
    }

    fn run(mut self) {
        let mut next = Time::ZERO;
        while !self.shared.stop.load(Ordering::Acquire) {
            let now = (self.clock)();
            if now >= next {
                next = now + TICK;
                self.tick(now);
            }
            if let Err(error) = self.turn(now, next.since(now)) {
                tracing::warn!(%error, interface = self.settings.interface, "direct server return is interrupted");
                self.open_again();
            }
        }
    }

    fn turn(&mut self, now: Time, rest: Duration) -> io::Result<()> {
        if !self.frames.wait(rest)? {
            return Ok(());
        }
        let Self { core, shared, .. } = self;
        core.set_bans(shared.bans.load_full());
        let pit = shared.pit.load();
        let is_in_the_pit =
            |address| pit.as_ref().is_some_and(|pit| pit.permits(std::net::IpAddr::V4(address)));
        let tarpit: Option<&core::Tarpit<'_>> = if pit.is_some() { Some(&is_in_the_pit) } else { None };
        for _ in 0..BATCHES_PER_TURN {
            let turn = self.frames.turn(|frame| core.frame(frame, tarpit, now))?;
            let add = |figure: &AtomicU64, amount: usize| figure.fetch_add(amount as u64, Ordering::Relaxed);
            add(&self.shared.received, turn.received);
            add(&self.shared.sent, turn.sent);
            add(&self.shared.lost, turn.lost);
            if turn.received == 0 {
                break;
            }
        }
        Ok(())
    }

    fn tick(&mut self, now: Time) {
        let service = self.shared.service.load_full();
        let (positions, targets): (Vec<usize>, Vec<Target>) = targets(&service, now).unzip();
        self.core.set_servers(&targets);
        self.core.set_mac(self.frames.mac());
        for request in self.core.announcement(now).into_iter().chain(self.core.tick(now)) {
            if let Err(error) = self.frames.send(&request) {
                tracing::debug!(%error, "an ARP packet could not be sent");
            }
        }
        for (position, bytes) in positions.into_iter().zip(self.core.take_bytes()) {
            service.servers[position].state.shard(SHARD).to_server.add(bytes);
        }
        service.state.shard(SHARD).refused.add(self.core.take_refused());
        self.shared.reachable.store(self.core.reachable(), Ordering::Relaxed);
    }

    /// Waits until the interface is back.
    fn open_again(&mut self) {
        while !self.shared.stop.load(Ordering::Acquire) {
            std::thread::sleep(OPEN_EVERY);
            if let Ok(frames) = open(&self.settings) {
                self.core = Core::new(served(&self.settings), frames.mac());
                self.frames = frames;
                return;
            }
        }
    }
}

fn served(settings: &Settings) -> Served {
    Served {
        address: settings.address,
        port: settings.port,
        transport: settings.transport,
        with_port: settings.with_port,
    }
}

/// The servers that can be reached in this way, which need an IPv4 address, with their positions in the
/// service.
fn targets(service: &ServicePlan, now: Time) -> impl Iterator<Item = (usize, Target)> {
    service.regular().iter().enumerate().filter_map(move |(position, server)| {
        let std::net::IpAddr::V4(address) = server.address.inet()?.ip() else { return None };
        let is_well = !server.state.standing(now, &service.settings).is_excluded();
        let available = is_well && server.admin == Admin::Ready;
        Some((position, Target { address, weight: server.settings.weight, available }))
    })
}
