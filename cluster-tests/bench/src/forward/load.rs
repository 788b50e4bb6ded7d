//! Clients that keep one core busy, and their servers. A request names the size of its response.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Bytes of a request, and of a datagram.
const REQUEST: usize = 64;
/// Bytes of a small response, as in the other benchmarks.
const SMALL_RESPONSE: u32 = 71;
/// Bytes read or written at once.
const PIECE: usize = 256 << 10;
/// A datagram that has not come back is sent again after this time, and a connection may take as long for its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const BACKLOG: u32 = 4096;

/// The work of the clients in a burst.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Operation {
    /// Small responses on connections that stay open.
    Request,
    /// Large responses.
    Bulk,
    /// Datagrams and their echoes.
    Datagram,
    /// A connection for each small response.
    Connection,
}

impl Operation {
    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Request => "us for a request on a kept connection",
            Self::Bulk => "ms for a GB",
            Self::Datagram => "us for a datagram and its echo",
            Self::Connection => "us for a new connection with one request",
        }
    }

    /// Operations of one burst: some tenths of a second.
    pub(super) const fn count(self) -> u64 {
        match self {
            Self::Request | Self::Datagram => 16_384,
            // Megabytes.
            Self::Bulk => 1_024,
            Self::Connection => 2_560,
        }
    }

    /// From the nanoseconds of a burst to the unit of [`Operation::title`]: microseconds a megabyte are milliseconds a GB.
    pub(super) fn each(self, ns: f64) -> f64 {
        ns / 1e3 / self.count() as f64
    }

    /// Clients at once.
    const fn clients(self) -> u64 {
        if matches!(self, Self::Bulk) { 8 } else { 64 }
    }
}

/// Serves `address`, over TCP and UDP.
pub(super) fn serve(runtime: &Runtime, address: SocketAddr) -> Result<()> {
    let open = async move {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        anyhow::Ok((socket.listen(BACKLOG)?, UdpSocket::bind(address).await?))
    };
    let (listener, datagrams) = runtime.block_on(runtime.spawn(open))??;
    runtime.spawn(accept(listener));
    runtime.spawn(async move {
        let mut bytes = [0; 2 * REQUEST];
        loop {
            // An error is the ICMP reply to an echo whose client has gone.
            if let Ok((count, client)) = datagrams.recv_from(&mut bytes).await {
                let _ = datagrams.send_to(&bytes[..count], client).await;
            }
        }
    });
    Ok(())
}

async fn accept(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            // The client sees what went wrong.
            let _ = respond(stream).await;
        });
    }
}

/// Responds until the client closes, or once if the request says so. Then the server closes first, and has the ports
/// in TIME_WAIT.
async fn respond(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut request, mut piece) = ([0; REQUEST], vec![0_u8; SMALL_RESPONSE as usize]);
    loop {
        stream.read_exact(&mut request).await?;
        let mut left = u32::from_be_bytes([request[0], request[1], request[2], request[3]]) as usize;
        piece.resize(left.clamp(piece.len(), PIECE), 0);
        while left > 0 {
            let now = left.min(PIECE);
            stream.write_all(&piece[..now]).await?;
            left -= now;
        }
        if request[4] == 1 {
            return stream.shutdown().await;
        }
    }
}

fn request(bytes: u32, is_last: bool) -> [u8; REQUEST] {
    let mut request = [0; REQUEST];
    request[..4].copy_from_slice(&bytes.to_be_bytes());
    request[4] = is_last.into();
    request
}

/// Clients that are ready to begin.
pub(super) struct Clients {
    deed: Operation,
    service: SocketAddr,
    streams: Vec<TcpStream>,
}

impl Clients {
    /// Opens the connections that are needed before the burst.
    pub(super) fn ready(runtime: &Runtime, deed: Operation, service: SocketAddr) -> Result<Self> {
        let count = if matches!(deed, Operation::Request | Operation::Bulk) { deed.clients() } else { 0 };
        let open = async move {
            let mut streams = Vec::new();
            for _ in 0..count {
                let mut stream = timeout(RESPONSE_TIMEOUT, TcpStream::connect(service)).await??;
                stream.set_nodelay(true)?;
                // Only a response shows that the connection has a server.
                fetch(&mut stream, SMALL_RESPONSE, &mut Vec::new()).await?;
                streams.push(stream);
            }
            anyhow::Ok(streams)
        };
        let streams = runtime.block_on(runtime.spawn(open))?.with_context(|| service.to_string())?;
        Ok(Self { deed, service, streams })
    }

    /// Runs `count` operations in all.
    pub(super) fn run(self, runtime: &Runtime, count: u64) -> Result<()> {
        let Self { deed, service, mut streams } = self;
        let each = count / deed.clients();
        let all = async move {
            let mut clients = JoinSet::new();
            for _ in 0..deed.clients() {
                match (deed, streams.pop()) {
                    (Operation::Request, Some(stream)) => _ = clients.spawn(requests(stream, each)),
                    (Operation::Bulk, Some(stream)) => _ = clients.spawn(download(stream, each)),
                    (Operation::Datagram, _) => _ = clients.spawn(datagrams(service, each)),
                    _ => _ = clients.spawn(connections(service, each)),
                }
            }
            while let Some(done) = clients.join_next().await {
                done??;
            }
            anyhow::Ok(())
        };
        runtime.block_on(runtime.spawn(all))?
    }
}

/// Fetches one response, and checks that it is complete.
async fn fetch(stream: &mut TcpStream, bytes: u32, buffer: &mut Vec<u8>) -> Result<()> {
    buffer.resize(PIECE.min(bytes as usize), 0);
    stream.write_all(&request(bytes, false)).await?;
    let mut left = bytes as usize;
    while left > 0 {
        let most = buffer.len().min(left);
        let count = stream.read(&mut buffer[..most]).await?;
        ensure!(count > 0, "the connection was closed");
        left -= count;
    }
    Ok(())
}

async fn requests(mut stream: TcpStream, count: u64) -> Result<()> {
    let mut buffer = Vec::new();
    for _ in 0..count {
        fetch(&mut stream, SMALL_RESPONSE, &mut buffer).await?;
    }
    Ok(())
}

async fn download(mut stream: TcpStream, megabytes: u64) -> Result<()> {
    fetch(&mut stream, u32::try_from(megabytes * 1_000_000)?, &mut Vec::new()).await
}

async fn connections(service: SocketAddr, count: u64) -> Result<()> {
    let mut buffer = Vec::new();
    for _ in 0..count {
        let mut stream = timeout(RESPONSE_TIMEOUT, TcpStream::connect(service)).await??;
        stream.write_all(&request(SMALL_RESPONSE, true)).await?;
        buffer.clear();
        stream.read_to_end(&mut buffer).await?;
        ensure!(buffer.len() == SMALL_RESPONSE as usize, "a response of {} bytes", buffer.len());
    }
    Ok(())
}

async fn datagrams(service: SocketAddr, count: u64) -> Result<()> {
    let socket = UdpSocket::bind(SocketAddr::new(IpAddr::from([0; 4]), 0)).await?;
    socket.connect(service).await?;
    let mut buffer = [0; 2 * REQUEST];
    for number in 0..u32::try_from(count)? {
        let datagram = request(number, false);
        socket.send(&datagram).await?;
        let length =
            timeout(RESPONSE_TIMEOUT, socket.recv(&mut buffer)).await.context("a datagram was lost")??;
        ensure!(buffer[..length] == datagram, "another datagram came back");
    }
    Ok(())
}
