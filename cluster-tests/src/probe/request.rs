//! One request over one connection, with a deadline.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout_at};

/// The server's response to `GET`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The server's name.
    pub server: String,
    /// The peer's address as the server sees it.
    pub peer: String,
}

impl Response {
    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(line).ok()?;
        let (server, peer) = text.trim_end().split_once(' ')?;
        peer.parse::<SocketAddr>().ok()?;
        Some(Self { server: server.to_owned(), peer: peer.to_owned() })
    }
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeFailure {
    /// The connection was refused.
    Refused,
    /// The connection was reset.
    Reset,
    /// No route or no neighbour.
    Unreachable,
    /// No connection within the deadline.
    ConnectTimeout,
    /// A connection, but no response within the deadline.
    ResponseTimeout,
    /// Closed before the response.
    Empty,
    /// Something else came back.
    WrongResponse,
    /// Another error of the kernel.
    Other(String),
}

impl ProbeFailure {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Refused => "refused",
            Self::Reset => "reset",
            Self::Unreachable => "unreachable",
            Self::ConnectTimeout => "connect timeout",
            Self::ResponseTimeout => "answer timeout",
            Self::Empty => "empty",
            Self::WrongResponse => "wrong answer",
            Self::Other(what) => what,
        }
        .to_owned()
    }

    pub(crate) fn of(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Self::Reset,
            io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => Self::Unreachable,
            io::ErrorKind::TimedOut => Self::ConnectTimeout,
            _ => Self::Other(error.to_string()),
        }
    }
}

/// Connects (from `source`, if given), sends `GET`, reads the response and closes.
///
/// # Errors
/// The kind of failure.
pub async fn request(
    target: SocketAddr,
    source: Option<IpAddr>,
    deadline: Duration,
) -> Result<Response, ProbeFailure> {
    let end = Instant::now() + deadline;
    let connecting = timeout_at(end, connect(target, source)).await;
    let mut stream =
        connecting.map_err(|_| ProbeFailure::ConnectTimeout)?.map_err(|error| ProbeFailure::of(&error))?;
    match timeout_at(end, exchange(&mut stream)).await {
        Err(_) => Err(ProbeFailure::ResponseTimeout),
        Ok(response) => response,
    }
}

pub(crate) async fn connect(target: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if target.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let stream = socket.connect(target).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn exchange(stream: &mut TcpStream) -> Result<Response, ProbeFailure> {
    stream.write_all(b"GET\n").await.map_err(|error| ProbeFailure::of(&error))?;
    let mut buffer = [0; 256];
    let mut filled = 0;
    loop {
        let count = stream.read(&mut buffer[filled..]).await.map_err(|error| ProbeFailure::of(&error))?;
        filled += count;
        if let Some(end) = buffer[..filled].iter().position(|byte| *byte == b'\n') {
            return Response::parse(&buffer[..end]).ok_or(ProbeFailure::WrongResponse);
        }
        if count == 0 {
            return Err(if filled == 0 { ProbeFailure::Empty } else { ProbeFailure::WrongResponse });
        }
    }
}
