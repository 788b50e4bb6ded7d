//! The requests and responses of clients and servers.
//!
//! All TCP services carry HTTP/1.1 without bodies, so that one client and one server suit them all. A response names its
//! machine in a header. A UDP server returns the request, followed by the name of its machine and the source
//! that it sees.

use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};
use cygnet_lab::identity::NAME;
use openssl::asn1::Asn1Time;
use openssl::ssl::{Ssl, SslContext, SslMethod};
use openssl::x509::X509;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio_openssl::SslStream;

use super::http3::Http3;
use super::services::{Service, Tls};

pub(super) const SHORT: &str = "GET /short ";
/// Takes the server a second.
pub(super) const SLOW: &str = "GET /slow ";
/// Opens a session. Through a site, it becomes a tunnel as a WebSocket does.
pub(super) const UPGRADE: &str = "GET /upgrade ";
/// Its response never ends.
pub(super) const DOWNLOAD: &str = "GET /download ";
/// A request within a session.
pub(super) const PING: &str = "GET /ping ";
/// A health check.
pub(super) const HEALTH: &str = "GET /health ";
pub(super) const UPGRADE_HEADERS: &str = "connection: upgrade\r\nupgrade: lab\r\n";
/// Replaces the machine's name in the responses of an application that belongs to no service.
pub(super) const WRONG_APPLICATION: &str = "wrong application";
/// The password of all users.
pub(super) const PASSWORD: &str = "secret";

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Reads the head of a request or response. Nothing follows it, because nothing is pipelined.
pub(super) async fn read_head(stream: &mut impl Stream) -> Result<String> {
    let mut head = Vec::with_capacity(512);
    loop {
        ensure!(stream.read_buf(&mut head).await? > 0, "closed");
        // Only a balancer's error page has a body.
        if head.ends_with(b"\r\n\r\n") || head.starts_with(b"HTTP/1.1 5") || head.starts_with(b"HTTP/1.1 4") {
            return Ok(String::from_utf8_lossy(&head).into_owned());
        }
    }
}

pub(super) struct Response {
    pub machine: String,
    pub cookie: Option<String>,
    /// The source that a UDP server sees.
    pub source: Option<SocketAddr>,
}

/// Opens the connections of clients.
pub(super) struct Connector {
    tls: SslContext,
    quic: cygnet_http3_client::Connector,
    /// A certificate must be valid for so many days more.
    pub required_days: AtomicU32,
}

impl Connector {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            tls: SslContext::builder(SslMethod::tls_client())?.build(),
            quic: cygnet_http3_client::Connector::new()?,
            required_days: AtomicU32::new(0),
        })
    }

    pub(super) async fn connect(&self, service: Service, source: IpAddr) -> Result<Connection> {
        if service.kind.has_http3 {
            let (connection, certificate) = Http3::connect(&self.quic, service, source).await?;
            self.check(&certificate)?;
            return Ok(Connection::Http3(Box::new(connection)));
        }
        let source = SocketAddr::new(source, 0);
        if service.is_udp() {
            let socket = UdpSocket::bind(source).await?;
            socket.connect(service.listen()).await?;
            return Ok(Connection::Flow { socket, sent: 0 });
        }
        let socket = TcpSocket::new_v4()?;
        socket.bind(source)?;
        let stream = socket.connect(service.listen()).await?;
        stream.set_nodelay(true)?;
        if service.kind.tls == Tls::Off {
            return Ok(Connection::Stream(Box::new(stream)));
        }
        let mut ssl = Ssl::new(&self.tls)?;
        ssl.set_hostname(NAME)?;
        let mut stream = SslStream::new(ssl, stream)?;
        Pin::new(&mut stream).connect().await?;
        if service.kind.tls == Tls::Terminated {
            self.check(&stream.ssl().peer_certificate().context("no certificate")?)?;
        }
        Ok(Connection::Stream(Box::new(stream)))
    }

    fn check(&self, certificate: &X509) -> Result<()> {
        let required = Asn1Time::days_from_now(self.required_days.load(Ordering::Relaxed))?;
        ensure!(certificate.not_after() >= required, "outdated certificate");
        Ok(())
    }
}

pub(super) enum Connection {
    Stream(Box<dyn Stream>),
    Flow { socket: UdpSocket, sent: u32 },
    Http3(Box<Http3>),
}

impl Connection {
    pub(super) async fn exchange(&mut self, request: &str, headers: &str) -> Result<Response> {
        let response = match self {
            Self::Stream(stream) => exchange_heads(stream, request, headers).await?,
            Self::Http3(connection) => connection.exchange(request, headers).await?,
            Self::Flow { socket, sent } => {
                *sent += 1;
                exchange_datagrams(socket, &format!("{sent} ")).await?
            }
        };
        ensure!(response.machine != WRONG_APPLICATION, WRONG_APPLICATION);
        Ok(response)
    }
}

async fn exchange_heads(stream: &mut impl Stream, request: &str, headers: &str) -> Result<Response> {
    let upgrade = if request == UPGRADE { UPGRADE_HEADERS } else { "" };
    stream
        .write_all(format!("{request}HTTP/1.1\r\nhost: {NAME}\r\n{upgrade}{headers}\r\n").as_bytes())
        .await?;
    let head = read_head(stream).await?;
    let header = |wanted: &str| {
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        let (_, value) = headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
        value.trim().split(';').next().map(str::to_owned)
    };
    let machine = header("machine").with_context(|| head.lines().next().unwrap_or_default().to_owned())?;
    Ok(Response { machine, cookie: header("set-cookie"), source: None })
}

async fn exchange_datagrams(socket: &UdpSocket, request: &str) -> Result<Response> {
    socket.send(request.as_bytes()).await?;
    let mut buffer = [0; 64];
    loop {
        let length = socket.recv(&mut buffer).await?;
        // A late response to an earlier request is skipped.
        if let Some(response) = String::from_utf8_lossy(&buffer[..length]).strip_prefix(request) {
            let (machine, source) = response.rsplit_once(' ').context("no source")?;
            return Ok(Response { machine: machine.to_owned(), cookie: None, source: Some(source.parse()?) });
        }
    }
}
