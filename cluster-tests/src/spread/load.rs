//! The clients: long connections, of which half are idle, new connections, and datagrams. Each has an address of its own,
//! and half of them use IPv6.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use openssl::ssl::{Ssl, SslContext, SslMethod};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_openssl::SslStream;

use super::cluster::{Cluster, LIMIT};
use super::{NODES, VIPS};
use crate::pair::{CLIENT, back_address};
use crate::{inside, wait};

/// The long connections of each TCP service at the start.
const FIRST_SESSIONS: usize = 40;
/// The pause between new clients. They take turns among the services.
const ARRIVAL: Duration = Duration::from_millis(25);
/// One new TCP client in this many stays, so that connections begin in every state of the cluster.
const STAYS_ONE_IN: usize = 5;
/// The pause between the requests of a busy connection.
const THINK_TIME: Duration = Duration::from_millis(500);
/// A client gives up after five retransmissions of its SYN.
const TIMEOUT: Duration = Duration::from_secs(20);
/// UDP has no retransmission, so only a busy machine delays a response.
const UDP_TIMEOUT: Duration = Duration::from_secs(5);
/// A check of the shares needs this many new clients of each family on the right nodes.
const SAMPLE: usize = 12;

/// A service on both virtual addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Proxied TCP.
    Plain,
    /// Proxied TCP with TLS.
    Tls,
    /// Proxied UDP.
    Udp,
    /// TCP that the kernel forwards.
    Kernel,
}

impl Service {
    /// The service's port on this address.
    #[must_use]
    pub fn at(self, vip: IpAddr) -> SocketAddr {
        let port = match self {
            Self::Plain => 80,
            Self::Tls => 443,
            Self::Udp => 53,
            Self::Kernel => 5432,
        };
        (vip, port).into()
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A client's connection to a [`crate::backend`].
pub struct Connection(BufReader<Box<dyn Stream>>);

impl Connection {
    /// Connects from the current network namespace.
    ///
    /// # Errors
    /// If the connection or its TLS handshake fails.
    pub async fn open(from: SocketAddr, to: SocketAddr, tls: Option<&SslContext>) -> Result<Self> {
        let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(from)?;
        let stream = socket.connect(to).await?;
        let Some(context) = tls else { return Ok(Self(BufReader::new(Box::new(stream)))) };
        let mut stream = SslStream::new(Ssl::new(context)?, stream)?;
        Pin::new(&mut stream).connect().await?;
        Ok(Self(BufReader::new(Box::new(stream))))
    }

    /// Sends a request. Returns the server's name, and the node whose proxy has the connection.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn request(&mut self) -> Result<(String, Option<&'static str>)> {
        let mut line = String::new();
        self.0.write_all(b"GET\n").await?;
        timeout(TIMEOUT, self.0.read_line(&mut line)).await.context("timeout")??;
        let (server, peer) = line.trim().split_once(' ').context("closed by the peer")?;
        let peer = peer.parse::<SocketAddr>()?.ip();
        Ok((server.to_owned(), NODES.into_iter().find(|node| back_address(node) == peer)))
    }
}

/// The result of one client's connection or datagram.
#[derive(Clone, Debug)]
struct Record {
    service: Service,
    client: IpAddr,
    began: Instant,
    /// The node whose proxy has the connection.
    node: Option<&'static str>,
    /// The first request has had its response, and the client stays.
    is_session: bool,
    /// When the latest request on a long connection was sent.
    last_request: Instant,
    slowest: Duration,
    error: Option<String>,
}

struct Shared {
    began: Instant,
    clients: AtomicU32,
    tls: SslContext,
    records: Mutex<Vec<Record>>,
    is_over: watch::Sender<bool>,
}

/// The running clients.
pub struct Load {
    runtime: Runtime,
    shared: Arc<Shared>,
    arrivals: JoinHandle<()>,
}

/// The results of all clients. Each pair counts the failures and the total.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadTotals {
    /// Long proxied connections on the nodes that still run.
    pub living: (usize, usize),
    /// Those on the other nodes.
    pub dead: (usize, usize),
    /// Long connections that the kernel forwards.
    pub kernel: (usize, usize),
    /// New connections.
    pub new: (usize, usize),
    /// UDP requests.
    pub datagrams: (usize, usize),
    /// The slowest response on a long proxied connection that survived, ms.
    pub slowest_ms: u128,
    /// When the last request was sent that ended a long proxied connection on a living node.
    #[serde(skip)]
    pub last_lost_request: Option<Instant>,
    /// The first failures, apart from the connections of dead nodes.
    pub failures: Vec<String>,
}

impl fmt::Display for LoadTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { living, dead, kernel, new, datagrams, slowest_ms, .. } = self;
        let kinds = [
            "connections on living nodes",
            "on dead nodes",
            "forwarded by the kernel",
            "new ones",
            "datagrams",
        ];
        let counts =
            [living, dead, kernel, new, datagrams].into_iter().zip(kinds).filter(|((_, all), _)| *all > 0);
        let counts: Vec<String> =
            counts.map(|((failed, all), kind)| format!("{failed} of {all} {kind}")).collect();
        write!(f, "lost {}; slowest response {slowest_ms} ms", counts.join(", "))
    }
}

impl Load {
    /// Starts the clients, and waits until the ready nodes share them.
    ///
    /// # Errors
    /// If they do not.
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let shared = Arc::new(Shared {
            began: Instant::now(),
            clients: AtomicU32::new(0),
            tls: SslContext::builder(SslMethod::tls_client())?.build(),
            records: Mutex::default(),
            is_over: watch::Sender::new(false),
        });
        let runtime = inside::runtime(CLIENT)?;
        let arrivals = runtime.spawn(Arc::clone(&shared).arrive(cluster.settings.services().collect()));
        let load = Self { runtime, shared, arrivals };
        load.wait_until_served_by(&cluster.serving())?;
        Ok(load)
    }

    /// Waits until the latest new clients of each family have reached all these nodes and no other, as the server sees it.
    ///
    /// # Errors
    /// If that does not come about.
    pub fn wait_until_served_by(&self, nodes: &BTreeSet<&str>) -> Result<()> {
        let since = Instant::now();
        let is_served = |is_ipv4: bool| {
            let records = self.shared.records();
            let proxied = records.iter().filter(|it| matches!(it.service, Service::Plain | Service::Tls));
            let new = proxied.rev().filter(|it| it.began >= since && it.client.is_ipv4() == is_ipv4);
            let right: Vec<&str> = new.map_while(|it| it.node.filter(|node| nodes.contains(node))).collect();
            right.len() >= SAMPLE && BTreeSet::from_iter(right) == *nodes
        };
        let what = format!("new clients to reach {nodes:?}");
        let outcome = wait::until(LIMIT, &what, || Ok((is_served(true) && is_served(false)).then_some(())));
        outcome.with_context(|| {
            format!("the latest: {:#?}", Vec::from_iter(self.shared.records().iter().rev().take(4)))
        })
    }

    /// The new proxied connections of each node since then.
    #[must_use]
    pub fn shares_since(&self, since: Instant) -> BTreeMap<&'static str, usize> {
        let mut shares = BTreeMap::new();
        for node in self.shared.records().iter().filter(|it| it.began >= since).filter_map(|it| it.node) {
            *shares.entry(node).or_default() += 1;
        }
        shares
    }

    /// Sends a last request on each long connection, closes it, and counts. `living`: the nodes that never died.
    ///
    /// # Errors
    /// If a client has panicked.
    pub fn finish(self, living: &[&str]) -> Result<LoadTotals> {
        self.shared.is_over.send_replace(true);
        self.runtime.block_on(self.arrivals)?;
        let mut outcome = LoadTotals::default();
        let mut records = self.shared.records();
        // Only a few failures are listed, and lost sessions matter most.
        records.sort_by_key(|record| !record.is_session);
        for record in records.iter() {
            let is_dead = record.is_session && record.node.is_some_and(|node| !living.contains(&node));
            let (failed, all) = match record.service {
                Service::Udp => &mut outcome.datagrams,
                _ if !record.is_session => &mut outcome.new,
                Service::Kernel => &mut outcome.kernel,
                _ if is_dead => &mut outcome.dead,
                _ => &mut outcome.living,
            };
            (*failed, *all) = (*failed + usize::from(record.error.is_some()), *all + 1);
            if record.error.is_some() && record.is_session && record.node.is_some() && !is_dead {
                outcome.last_lost_request = outcome.last_lost_request.max(Some(record.last_request));
            }
            let Record { service, client, node, .. } = record;
            match &record.error {
                Some(error) if !is_dead && outcome.failures.len() < 10 => {
                    let began = record.began - self.shared.began;
                    outcome.failures.push(format!(
                        "{service:?} from {client} on {node:?}, begun at {began:.1?}: {error}"
                    ));
                }
                None if record.is_session && node.is_some() => {
                    outcome.slowest_ms = outcome.slowest_ms.max(record.slowest.as_millis());
                }
                _ => {}
            }
        }
        Ok(outcome)
    }
}

impl Shared {
    fn records(&self) -> MutexGuard<'_, Vec<Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts clients until the end, and waits for all of them.
    async fn arrive(self: Arc<Self>, services: Vec<Service>) {
        let mut clients = JoinSet::new();
        for (number, service) in services.iter().cycle().enumerate() {
            let round = number / services.len();
            if *self.is_over.borrow() {
                break;
            }
            let is_first = round < FIRST_SESSIONS;
            let stays = (is_first || round.is_multiple_of(STAYS_ONE_IN)).then_some(round % 4 < 2);
            clients.spawn(Arc::clone(&self).client(*service, VIPS[round % 2], stays));
            sleep(if is_first { ARRIVAL / 5 } else { ARRIVAL }).await;
        }
        clients.join_all().await;
    }

    /// `stays`: whether a long connection is busy.
    async fn client(self: Arc<Self>, service: Service, vip: IpAddr, stays: Option<bool>) {
        let number = 1 + self.clients.fetch_add(1, Ordering::Relaxed);
        let client: IpAddr = match vip {
            IpAddr::V4(_) => Ipv4Addr::from_bits(0x0a80_0000 + number).into(),
            IpAddr::V6(_) => Ipv6Addr::from_bits(0x2001_0db8_000c << 80 | u128::from(number)).into(),
        };
        let (began, slowest) = (Instant::now(), Duration::ZERO);
        let mut record = Record {
            service,
            client,
            began,
            node: None,
            is_session: false,
            last_request: began,
            slowest,
            error: None,
        };
        let (from, to) = ((client, 0).into(), service.at(vip));
        let outcome = match service {
            // Every third datagram is fragmented.
            Service::Udp => exchange_datagram(from, to, [40, 1400, 4000][number as usize % 3]).await,
            _ => self.converse(&mut record, from, to, stays).await,
        };
        record.error = outcome.err().map(|error| format!("{error:#} at {:.1?}", self.began.elapsed()));
        self.records().push(record);
    }

    async fn converse(
        &self,
        record: &mut Record,
        from: SocketAddr,
        to: SocketAddr,
        stays: Option<bool>,
    ) -> Result<()> {
        let tls = (record.service == Service::Tls).then_some(&self.tls);
        let mut connection = timeout(TIMEOUT, Connection::open(from, to, tls)).await.context("timeout")??;
        record.node = connection.request().await?.1;
        let Some(is_busy) = stays else { return Ok(()) };
        record.is_session = true;
        let mut is_over = self.is_over.subscribe();
        loop {
            let pause = if is_busy { THINK_TIME } else { Duration::MAX };
            let is_last = timeout(pause, is_over.wait_for(|is_over| *is_over)).await.is_ok();
            record.last_request = Instant::now();
            connection.request().await?;
            if is_last {
                return Ok(());
            }
            record.slowest = record.slowest.max(record.last_request.elapsed());
        }
    }
}

async fn exchange_datagram(from: SocketAddr, to: SocketAddr, length: usize) -> Result<()> {
    let socket = UdpSocket::bind(from).await?;
    socket.connect(to).await?;
    socket.send(&vec![7; length]).await?;
    let received = timeout(UDP_TIMEOUT, socket.recv(&mut vec![0; length + 1])).await;
    let received = received.with_context(|| format!("no response to {length} bytes"))??;
    ensure!(received == length, "{received} bytes instead of {length}");
    Ok(())
}
