//! Workers with real sockets on the loopback interface.

mod alone;
mod datagrams;
mod ends;
mod extras;
mod failover;
mod fronts;
mod hung_up;
mod inherited;
mod layers;
mod limits;
mod logged;
mod open;
mod pen;
mod proxy_protocol;
mod queue;
mod relay;
mod requests;
mod routed;
mod sticky_names;
mod storm;
mod swap;
mod timings;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use cygnet_base::events::EventLog;
use cygnet_config::model::{ClusterConfig, Endpoint, Server, Service};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::{ServerStats, ServiceStats, ServiceTimings, Settings, Stage, Workers};
use crate::access::bans::{BanList, NetworkSet};
use crate::clients::ClientTable;
use crate::plan::tests::one_service;
use crate::plan::{Admin, ListenAt, Plan, Registry, SourceAddress};

const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// A timeout that a test waits out, but that a stall of the machine between two of its steps must not trigger.
const SAFE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// An address that no other test uses: the tests of one process have different numbers, and so have
/// processes. The kernel gives a UDP port to several sockets if all allow that, as the workers' do.
pub(super) fn own_address() -> SocketAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, 64 | (high & 0x3f), low, NEXT.fetch_add(1, Ordering::Relaxed)], 8080))
}

/// Waits for a condition, rather than for a fixed time.
async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "never came: {what}");
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

/// Repeats a read that was interrupted. On a socket with a timeout, any pause of the process does that (signal(7)).
fn uninterrupted<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Two workers, their registry, and the configuration that is being changed.
struct Stand {
    workers: Workers,
    registry: Registry,
    clients: Arc<ClientTable>,
    events: EventLog,
    config: ClusterConfig,
    drained: Vec<&'static str>,
    /// The source address of connections to servers.
    source: IpAddr,
    listen: SocketAddr,
}

impl Stand {
    /// One service with these servers, not applied yet.
    fn new(servers: &[SocketAddr]) -> Self {
        Self::limited(servers, None)
    }

    fn limited(servers: &[SocketAddr], connections_max: Option<usize>) -> Self {
        Self::with_workers(2, servers, connections_max)
    }

    fn with_workers(workers: usize, servers: &[SocketAddr], connections_max: Option<usize>) -> Self {
        Self::with_settings(Settings { workers, connections_max, ..Settings::default() }, servers)
    }

    fn with_settings(settings: Settings, servers: &[SocketAddr]) -> Self {
        let (listen, events, workers) = (own_address(), settings.events.clone(), settings.workers);
        let clients = Arc::new(ClientTable::new(4096));
        Self {
            workers: Workers::start(settings, &clients).unwrap(),
            registry: Registry::new(workers),
            config: one_service(listen, servers),
            drained: Vec::new(),
            source: LOOPBACK,
            clients,
            events,
            listen,
        }
    }

    fn running(servers: &[SocketAddr]) -> Self {
        let stand = Self::new(servers);
        stand.apply();
        stand
    }

    fn service(&mut self) -> &mut Service {
        &mut self.config.services[0]
    }

    fn server(&mut self, n: usize) -> &mut Server {
        &mut self.service().servers[n]
    }

    fn plan(&self) -> Arc<Plan> {
        let admin =
            |_: &str, server: &str| if self.drained.contains(&server) { Admin::Drain } else { Admin::Ready };
        Arc::new(
            self.registry
                .plan(&self.config, &self.clients, &admin, &|_, _| Ok(SourceAddress::Fixed(self.source))),
        )
    }

    fn apply(&self) {
        self.workers.apply(&self.plan()).unwrap();
    }

    /// Makes this network the only banned one.
    fn ban(&self, network: &str) {
        let banned = [network.parse::<ipnet::IpNet>().unwrap()].into_iter().collect();
        let bans = Arc::new(BanList::new(banned, NetworkSet::default()));
        // A slow worker replies late, and applies the list all the same.
        while self.workers.set_bans(&bans, true).is_err() {}
    }

    fn stats(&self) -> ServiceStats {
        self.workers.stats().services.remove(0)
    }

    fn course(&self) -> ServiceTimings {
        self.workers.timings().remove(0)
    }

    fn server_stats(&self, n: usize) -> ServerStats {
        self.stats().servers.remove(n)
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.listen).await.unwrap()
    }

    async fn connect_from(&self, source: IpAddr) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::new(source, 0)).unwrap();
        socket.connect(self.listen).await.unwrap()
    }

    /// The name of the server that responds on a new connection.
    async fn ask(&self) -> io::Result<String> {
        ask(TcpStream::connect(self.listen).await?).await
    }

    /// The kernel's state of the socket that serves `client`: its state and its timer, as in /proc/net/tcp.
    fn in_kernel(&self, client: SocketAddr) -> Option<[String; 2]> {
        socket_in_kernel(self.listen, client)
    }

    /// Whether the kernel sends keepalive probes to this client.
    fn is_probed(&self, client: SocketAddr) -> bool {
        self.in_kernel(client).is_some_and(|[_, timer]| timer.starts_with("02:"))
    }

    fn events_with(&self, words: &str) -> usize {
        let events = self.events.after(0);
        events.iter().filter(|event| format!("{}; {}", event.what, event.why).contains(words)).count()
    }
}

/// The state and the timer of a socket, as in /proc/net/tcp.
fn socket_in_kernel(own: SocketAddr, peer: SocketAddr) -> Option<[String; 2]> {
    let shown = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port()),
        IpAddr::V6(_) => panic!("{address} is in another file"),
    };
    let (own, peer) = (shown(own), shown(peer));
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let mut lines = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let line = lines.find(|words| words.get(1..3) == Some(&[&*own, &*peer]))?;
    Some([line[3].to_owned(), line[5].to_owned()])
}

/// Requests the server's name, and reads it to the end of the connection.
async fn ask(mut stream: TcpStream) -> io::Result<String> {
    stream.write_all(b"?").await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// A server that passes each connection to `serve`, at an address of its own.
async fn backend<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    backend_at(SocketAddr::new(LOOPBACK, 0), serve).await
}

async fn backend_at<F>(address: SocketAddr, serve: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(serve(stream))),
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    });
    address
}

/// A server that responds to a byte with its name, and closes.
async fn named(name: &'static str) -> SocketAddr {
    backend(move |stream| tell(stream, name)).await
}

async fn tell(mut stream: TcpStream, name: &'static str) {
    if stream.read_u8().await.is_ok() {
        let _ = stream.write_all(name.as_bytes()).await;
    }
}

/// An address at which nothing listens.
fn nobody() -> SocketAddr {
    own_address()
}
