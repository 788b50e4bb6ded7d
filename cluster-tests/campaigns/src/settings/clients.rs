//! The clients whose experience is the truth: the same few addresses send a request to each listener, again and again.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::inside;
use cygnet_lab::pair::{BALANCERS, CLIENT, back_address};
use openssl::ssl::SslConnector;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};
use tokio_openssl::SslStream;

/// The name of the site.
pub(super) const SITE: &str = "www.example.org";
/// The size of the padding in requests and responses, so that both have a full packet.
pub(super) const PADDING: usize = 2_000;
/// The clients of a listener.
const CLIENTS: u8 = 3;
/// With `spread`, each node is almost certain to get one of so many clients.
const SPREAD_CLIENTS: u8 = 8;
const THINK_TIME: Duration = Duration::from_millis(1_500);
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) enum Protocol {
    Http,
    Https(SslConnector),
    /// The server returns each datagram.
    Udp,
}

#[derive(Clone, Debug)]
pub(crate) struct Listener {
    address: SocketAddr,
    protocol: Protocol,
    clients: u8,
}

impl Listener {
    pub(crate) fn new(address: IpAddr, port: u16, protocol: Protocol) -> Self {
        Self { address: SocketAddr::new(address, port), protocol, clients: CLIENTS }
    }

    /// A proxied HTTP listener whose clients reach all nodes that serve the address.
    pub(crate) fn on_all_nodes(address: IpAddr, port: u16, is_spread: bool) -> Self {
        Self {
            clients: if is_spread { SPREAD_CLIENTS } else { CLIENTS },
            ..Self::new(address, port, Protocol::Http)
        }
    }
}

/// The recent experience of one client with one listener.
#[derive(Clone, Debug, Default)]
pub(super) struct Path {
    /// The node whose proxy has carried the last successful request.
    pub node: Option<&'static str>,
    pub has_result: bool,
    /// Present while the requests fail.
    pub failure: Option<ClientFailure>,
}

#[derive(Clone, Debug)]
pub(super) struct ClientFailure {
    /// The time from the start of the first request that failed in a row, to the end of the last.
    pub length: Duration,
    pub text: String,
}

#[derive(Debug)]
pub(crate) struct Clients {
    _runtime: Runtime,
    paths: Arc<Mutex<Vec<Path>>>,
}

impl Clients {
    pub(crate) fn start(listeners: &[Listener]) -> Result<Self> {
        let count = listeners.iter().map(|listener| usize::from(listener.clients)).sum::<usize>();
        let (runtime, paths) = (inside::runtime(CLIENT)?, Arc::new(Mutex::new(vec![Path::default(); count])));
        let all = listeners
            .iter()
            .flat_map(|it| (1..=it.clients).map(move |client| (client, it.address, it.protocol.clone())));
        for (index, (client, to, protocol)) in all.enumerate() {
            let (paths, from) = (Arc::clone(&paths), source(client, to));
            runtime.spawn(async move {
                sleep(THINK_TIME.mul_f64(index as f64 / count as f64)).await;
                let mut failing_since = None;
                loop {
                    let start = Instant::now();
                    let result =
                        timeout(TIMEOUT, request(from, to, &protocol)).await.context("timeout").flatten();
                    failing_since = result.is_err().then_some(failing_since.unwrap_or(start));
                    let length = failing_since.map_or(Duration::ZERO, |since: Instant| since.elapsed());
                    let result = result.map_err(|error| ClientFailure {
                        length,
                        text: format!("{from} to {to}: {error:#}"),
                    });
                    lock(&paths)[index].record(result);
                    sleep(THINK_TIME.saturating_sub(start.elapsed())).await;
                }
            });
        }
        Ok(Self { _runtime: runtime, paths })
    }

    pub(super) fn paths(&self) -> Vec<Path> {
        lock(&self.paths).clone()
    }
}

impl Path {
    fn record(&mut self, result: Result<Option<&'static str>, ClientFailure>) {
        self.has_result = true;
        match result {
            Ok(node) => (self.node, self.failure) = (node, None),
            Err(failure) => self.failure = Some(failure),
        }
    }
}

fn lock(paths: &Mutex<Vec<Path>>) -> MutexGuard<'_, Vec<Path>> {
    paths.lock().unwrap_or_else(PoisonError::into_inner)
}

fn source(client: u8, listener: SocketAddr) -> IpAddr {
    match listener {
        SocketAddr::V4(_) => Ipv4Addr::new(10, 128, 1, client).into(),
        SocketAddr::V6(_) => Ipv6Addr::new(0x2001, 0xdb8, 0xc, 0, 0, 0, 0, client.into()).into(),
    }
}

/// Sends one request, and returns the node that the server has seen as its client.
async fn request(from: IpAddr, to: SocketAddr, protocol: &Protocol) -> Result<Option<&'static str>> {
    match protocol {
        Protocol::Http => get(connect(from, to).await?).await,
        Protocol::Https(connector) => {
            let ssl = connector.configure()?.into_ssl(SITE)?;
            let mut stream = SslStream::new(ssl, connect(from, to).await?)?;
            Pin::new(&mut stream).connect().await?;
            get(stream).await
        }
        Protocol::Udp => {
            let socket = UdpSocket::bind(SocketAddr::new(from, 0)).await?;
            socket.connect(to).await?;
            socket.send(b"echo").await?;
            socket.recv(&mut [0; 4]).await?;
            Ok(None)
        }
    }
}

async fn connect(from: IpAddr, to: SocketAddr) -> Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(SocketAddr::new(from, 0))?;
    Ok(socket.connect(to).await?)
}

async fn get(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<Option<&'static str>> {
    let padding = "x".repeat(PADDING);
    let request =
        format!("GET / HTTP/1.1\r\nHost: {SITE}\r\nConnection: close\r\nX-Padding: {padding}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let status = response.lines().next().unwrap_or("closed by the peer");
    ensure!(status.starts_with("HTTP/1.1 200") && response.contains("\naddr="), "{status}");
    Ok(BALANCERS.into_iter().find(|node| response.contains(&format!("\naddr={}:", back_address(node)))))
}
