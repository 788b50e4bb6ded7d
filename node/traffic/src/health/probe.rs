//! Runs one health check of one server over the network.
//!
//! A check starts from the same address as connections to the server, never from a virtual one. The verdict counts as soon as it is
//! known; the connection then ends as a client's would, so that the server has nothing to log. If nothing is to be sent, the
//! connect is not completed, and the server's program does not notice it.

mod agent;
mod dialog;
mod fastcgi;
mod grpc;
mod http;
mod http2;
mod memory;
mod sentinels;
mod steps;

pub use agent::read_agent;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use cygnet_config::model::{Check, CheckKind, Endpoint, SendExpect, ServerProtocol};
use cygnet_netlink::sockets::stream::{self, Origin};
use cygnet_netlink::sockets::udp;
use openssl::ssl::{Ssl, SslVerifyMode};
use openssl::x509::X509VerifyResult;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket, UnixStream};
use tokio::time::{Instant, timeout};
use tokio_openssl::SslStream;

pub use self::memory::CheckMemory;
pub use self::sentinels::{HostLookup, Lookup, SentinelAccess};
use super::password::Password;
use super::protocol::{Healthy, Unhealthy, printable};
use super::verdict::CheckOutcome;
use crate::plan::{Ready, SourceAddress};
use crate::proxy::{is_local, proxy_protocol};
use crate::tls::{CertificateError, ClientContext, TlsError};

/// Maximum length of a failure's reason in characters, because it is shown in tables and events.
const REASON_MAX: usize = 300;
/// How long a dialog may go on after its check has timed out. Servers log clients that disconnect without
/// logging out.
const OVERRUN_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces [`OVERRUN_TIMEOUT`] for one dialog per server. MySQL blocks a host whose logins all break off,
/// and a completed login resets the count.
const LONG_OVERRUN_TIMEOUT: Duration = Duration::from_secs(30);
/// Added to the timeout once a mail server has begun its greeting. Postfix's postscreen delays the rest by 6 s, for each client
/// that has not waited for it within the last day.
const GREET_PAUSE: Duration = Duration::from_secs(10);
/// How long a server may take to close the connection after the logout, before it is reset.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of bytes that are read and discarded after the verdict.
const DISCARD_MAX: usize = 1024 * 1024;
/// Bytes per read. The heads of responses are usually shorter.
const READ_BYTES: usize = 2048;

/// A server to check, with the settings of its check.
#[derive(Clone, Debug)]
pub struct Target {
    /// The server, with the port that is checked.
    pub address: Endpoint,
    /// The source address, or why there is none.
    pub start: Result<SourceAddress, Arc<str>>,
    /// Whether the server expects a header of the PROXY protocol.
    pub proxy_protocol: bool,
    /// Whether the PROXY protocol header is of version 1.
    pub proxy_v1: bool,
    /// Whether the server expects HTTP/2 instead of HTTP/1.1.
    pub http2: bool,
    /// The TLS of the check, or why it cannot be used.
    pub tls: Option<Ready<ClientContext>>,
    /// The server's name in a handshake, unless the check sets one; `None`: its address.
    pub tls_name: Option<String>,
    /// The server's name in an HTTP request, unless the check sets one; `None`: its TLS name, else its address.
    pub authority: Option<String>,
    /// The password with which the check logs in.
    pub password: Option<Password>,
    pub sentinels: SentinelAccess,
    /// Shared by all checks of this server.
    pub memory: CheckMemory,
    pub check: Arc<Check>,
}

impl Target {
    /// A server without a name, TLS, PROXY protocol or password.
    #[must_use]
    pub fn new(address: Endpoint, start: Result<SourceAddress, Arc<str>>, check: Arc<Check>) -> Self {
        Self {
            address,
            start,
            proxy_protocol: false,
            proxy_v1: false,
            http2: false,
            tls: None,
            tls_name: None,
            authority: None,
            password: None,
            sentinels: SentinelAccess::default(),
            memory: CheckMemory::default(),
            check,
        }
    }
}

/// The stages of a check. Each entry of `steps` adds a stage.
const CONNECT: u8 = 0;
const HANDSHAKE: u8 = 1;
const GREETING: u8 = 2;
const RESPONSE: u8 = 3;

enum CheckFailure {
    /// The server does not work.
    Server(String),
    /// Nothing listens at its port.
    Refused(String),
    /// The verdict of a protocol.
    Unhealthy(Unhealthy),
    /// This node cannot run the check.
    Local(String),
}

impl From<io::Error> for CheckFailure {
    fn from(error: io::Error) -> Self {
        let text = error_text(&error);
        match error.kind() {
            _ if is_local(&error) => Self::Local(text),
            io::ErrorKind::ConnectionRefused => Self::Refused(text),
            _ => Self::Server(text),
        }
    }
}

impl From<Unhealthy> for CheckFailure {
    fn from(unhealthy: Unhealthy) -> Self {
        Self::Unhealthy(unhealthy)
    }
}

impl From<TlsError> for CheckFailure {
    fn from(error: TlsError) -> Self {
        Self::Server(format!("TLS: {error}"))
    }
}

/// The error's text without the OS error number.
fn error_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

/// Checks a server, and gives up after the check's timeout.
pub async fn probe(target: &Target) -> CheckOutcome {
    let began = Instant::now();
    let stage = Arc::new(AtomicU8::new(CONNECT));
    let (checked, reached) = (target.clone(), Arc::clone(&stage));
    let mut checking = Box::pin(async move { run_check(&checked, &reached).await });
    let mut ended = timeout(target.check.timeout, &mut checking).await;
    if ended.is_err() && stage.load(Ordering::Relaxed) == GREETING {
        ended = timeout(GREET_PAUSE, &mut checking).await;
    }
    let result = ended.unwrap_or_else(|_| {
        let stage = stage.load(Ordering::Relaxed);
        if stage != CONNECT {
            let overrun_permit = target.memory.overrun_permit();
            tokio::spawn(async move {
                let _ = timeout(
                    if overrun_permit.is_some() { LONG_OVERRUN_TIMEOUT } else { OVERRUN_TIMEOUT },
                    checking,
                )
                .await;
                drop(overrun_permit);
            });
        }
        Err(CheckFailure::Server(timeout_reason(stage, target)))
    });
    let took = began.elapsed();
    match result {
        Ok(Healthy::Serving) => {
            sentinels::objection(target).await.map_or(CheckOutcome::Passed(took), CheckOutcome::Superseded)
        }
        Ok(Healthy::MultiPrimary) => CheckOutcome::MultiPrimary(took),
        Err(CheckFailure::Server(reason) | CheckFailure::Unhealthy(Unhealthy::Failed(reason))) => {
            target.memory.forget_redis();
            CheckOutcome::Failed(truncate_reason(reason))
        }
        Err(CheckFailure::Refused(reason)) => {
            target.memory.forget_redis();
            CheckOutcome::Refused(reason)
        }
        Err(CheckFailure::Unhealthy(Unhealthy::NotReady(reason))) => {
            CheckOutcome::NotReady(truncate_reason(reason))
        }
        Err(CheckFailure::Unhealthy(Unhealthy::Starting(reason))) => {
            CheckOutcome::Starting(truncate_reason(reason))
        }
        Err(CheckFailure::Unhealthy(Unhealthy::Full(reason))) => CheckOutcome::Full(truncate_reason(reason)),
        Err(CheckFailure::Unhealthy(Unhealthy::OtherRole(reason))) => CheckOutcome::OtherRole(reason),
        Err(CheckFailure::Local(reason)) => CheckOutcome::Skipped(truncate_reason(reason)),
    }
}

/// The status that a server sends for the request of an HTTP check, or why it sends none; `None` if this node cannot send it.
/// `script` has the first records of a FastCGI request, which is sent instead. The caller limits the time.
pub(super) async fn response_status(target: &Target, script: Option<Vec<u8>>) -> Option<Result<u16, String>> {
    let CheckKind::Http(check) = &target.check.kind else { return None };
    let start = *target.start.as_ref().ok()?;
    let stage = AtomicU8::new(CONNECT);
    let request = async {
        let (stream, _) = reach(target, start, &stage).await?;
        match script {
            Some(head) => Ok(fastcgi::request(stream, head).await?.status),
            None => http::status(stream, check, target).await,
        }
    };
    match request.await {
        Ok(status) => Some(Ok(status)),
        Err(CheckFailure::Server(reason) | CheckFailure::Refused(reason)) => {
            Some(Err(truncate_reason(reason)))
        }
        Err(CheckFailure::Local(_) | CheckFailure::Unhealthy(_)) => None,
    }
}

fn timeout_reason(stage: u8, target: &Target) -> String {
    let limit = target.check.timeout;
    if let Some(step) = stage.checked_sub(RESPONSE + 1).map(usize::from) {
        let expected = printable(target.check.steps.get(step).map_or(&[][..], |step| &step.expect));
        return format!("no \"{expected}\" in step {} within {limit:?}", step + 1);
    }
    let protocol =
        if let CheckKind::Protocol(checked) = &target.check.kind { Some(checked.protocol) } else { None };
    match (stage, protocol) {
        (CONNECT, _) => format!("no connection within {limit:?}"),
        (HANDSHAKE, _) => format!("no TLS handshake within {limit:?}"),
        (GREETING, _) => format!("pauses in its greeting for more than {:?}", limit + GREET_PAUSE),
        (_, Some(ServerProtocol::Radius)) => {
            format!("no answer within {limit:?} (RADIUS servers ignore unknown clients and wrong secrets)")
        }
        (_, Some(ServerProtocol::Smtp)) => {
            format!("no answer within {limit:?} (a pause before the greeting needs a longer `timeout`)")
        }
        _ => format!("no answer within {limit:?}"),
    }
}

fn truncate_reason(mut reason: String) -> String {
    if let Some((end, _)) = reason.char_indices().nth(REASON_MAX) {
        reason.truncate(end);
        reason.push('…');
    }
    reason
}

async fn run_check(target: &Target, stage: &AtomicU8) -> Result<Healthy, CheckFailure> {
    let start = *target.start.as_ref().map_err(|reason| CheckFailure::Server(reason.to_string()))?;
    match &target.check.kind {
        CheckKind::Protocol(checked) => return dialog::run_check(checked, target, start, stage).await,
        CheckKind::Udp(send_expect) => {
            stage.store(RESPONSE, Ordering::Relaxed);
            datagram(&upstream(target, start)?, send_expect).await?;
        }
        CheckKind::Tcp(send_expect)
            if *send_expect == SendExpect::default() && target.check.steps.is_empty() =>
        {
            check_port(target, start).await?;
        }
        CheckKind::Tcp(send_expect) => {
            let (stream, _) = connect(target, start).await?;
            stage.store(RESPONSE, Ordering::Relaxed);
            converse(stream, send_expect, target, stage).await?;
        }
        CheckKind::Tls(send_expect) => {
            let (stream, _) = connect(target, start).await?;
            converse(secure(stream, target, stage).await?, send_expect, target, stage).await?;
        }
        CheckKind::Http(check) => {
            http::run_check(reach(target, start, stage).await?.0, check, target).await?;
        }
        CheckKind::Patroni(check) => {
            http::check_patroni(reach(target, start, stage).await?.0, check, target).await?;
        }
        CheckKind::FastCgi(check) => fastcgi::run_check(reach(target, start, stage).await?.0, check).await?,
        CheckKind::Command(_) => return Err(CheckFailure::Local("a command is no network check".to_owned())),
        CheckKind::Grpc(service) => {
            grpc::run_check(reach(target, start, stage).await?.0, service.as_deref(), target).await?;
        }
    }
    Ok(Healthy::Serving)
}

/// Opens a connection, over TLS if the check or the server has it.
async fn reach(
    target: &Target,
    start: SourceAddress,
    stage: &AtomicU8,
) -> Result<(Stream, Addresses), CheckFailure> {
    let (stream, addresses) = connect(target, start).await?;
    if target.tls.is_some() {
        return Ok((secure(stream, target, stage).await?, addresses));
    }
    stage.store(RESPONSE, Ordering::Relaxed);
    Ok((stream, addresses))
}

/// The check's own address, and the server's; `None` on a Unix socket.
type Addresses = Option<(SocketAddr, SocketAddr)>;

/// A stream of bytes.
trait Bytes: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Bytes for T {}

type Stream = Box<dyn Bytes>;

/// Checks only whether the port is open, without completing the connect. Databases lock clients out that
/// connect and send nothing, and other programs log them. So it needs no PROXY protocol header either.
async fn check_port(target: &Target, start: SourceAddress) -> Result<(), CheckFailure> {
    match &target.address {
        Endpoint::Inet(address) => Ok(syn_probe(*address, origin(start)).await.map(drop)?),
        // A Unix socket can only be checked by a full connect.
        Endpoint::Range(_) | Endpoint::Unix(_) | Endpoint::Named(_) => connect(target, start).await.map(drop),
    }
}

/// Checks whether a port is open, without the program behind it noticing. Waits as long as the kernel tries.
///
/// # Errors
/// Why the kernel could not connect, as for any connection.
pub async fn syn_probe(address: SocketAddr, origin: Origin) -> io::Result<TcpStream> {
    connected(TcpStream::from_std(stream::connect_unseen(address, origin)?.into())?).await
}

/// Waits until a connect has succeeded or failed.
async fn connected(stream: TcpStream) -> io::Result<TcpStream> {
    stream.writable().await?;
    stream.take_error()?.map_or(Ok(stream), Err)
}

fn origin(start: SourceAddress) -> Origin {
    start.address().map_or(Origin::Kernel, Origin::Address)
}

/// Opens a connection on which the server expects a request or a TLS handshake.
async fn connect(target: &Target, start: SourceAddress) -> Result<(Stream, Addresses), CheckFailure> {
    let (mut stream, addresses) = open(&target.address, start).await?;
    if target.proxy_protocol {
        stream.write_all(&proxy_protocol::check_header(target.proxy_v1, addresses)).await?;
    }
    Ok((stream, addresses))
}

async fn open(address: &Endpoint, start: SourceAddress) -> Result<(Stream, Addresses), CheckFailure> {
    match address {
        Endpoint::Inet(address) => {
            let socket = stream::connect(*address, origin(start))?;
            // A server that does not close in time is reset.
            SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
            let stream = connected(TcpStream::from_std(socket.into())?).await?;
            let own = stream.local_addr()?;
            Ok((Box::new(stream), Some((own, *address))))
        }
        Endpoint::Unix(path) => Ok((Box::new(UnixStream::connect(path).await?), None)),
        Endpoint::Range(_) | Endpoint::Named(_) => {
            Err(io::Error::from(io::ErrorKind::AddrNotAvailable).into())
        }
    }
}

/// Performs the TLS handshake, with the settings of the check, or else with those of the connections to this server.
async fn secure(stream: Stream, target: &Target, stage: &AtomicU8) -> Result<Stream, CheckFailure> {
    Ok(Box::new(handshake(tls_session(target)?, stream, stage).await?))
}

/// Like [`secure`], but completes the handshake with any certificate, and returns why the certificate is not
/// trusted.
async fn secure_leniently(
    stream: Stream,
    target: &Target,
    stage: &AtomicU8,
) -> Result<(Stream, Option<String>), CheckFailure> {
    let mut ssl = tls_session(target)?;
    let verifies = ssl.verify_mode().contains(SslVerifyMode::PEER);
    // The library still verifies the chain and the name, and keeps the result.
    ssl.set_verify(SslVerifyMode::NONE);
    let stream = handshake(ssl, stream, stage).await?;
    let fault = match stream.ssl().verify_result() {
        _ if !verifies => None,
        X509VerifyResult::OK => stream
            .ssl()
            .peer_certificate()
            .is_none()
            .then_some(CertificateError::missing("none was presented")),
        result => Some(result.into()),
    };
    Ok((Box::new(stream), fault.map(|fault| format!("TLS: {}", TlsError::Certificate(fault)))))
}

fn tls_session(target: &Target) -> Result<Ssl, CheckFailure> {
    let Some(context) = &target.tls else {
        return Err(CheckFailure::Local("the health check has no TLS settings".to_owned()));
    };
    // An error in our own settings says nothing about the server.
    let context = context.as_ref().map_err(|reason| CheckFailure::Local(reason.to_string()))?;
    let name = target.tls_name.clone().or_else(|| Some(target.address.inet()?.ip().to_string()));
    let is_http2 = match target.check.kind {
        CheckKind::Grpc(_) => true,
        CheckKind::Http(_) => target.http2,
        _ => false,
    };
    let alpn = is_http2.then_some(b"h2".as_slice());
    let host = match &target.check.kind {
        CheckKind::Http(http) if context.name().is_none() => http.host.as_deref(),
        _ => None,
    };
    Ok(context.for_host(host).ssl(name.as_deref(), alpn)?)
}

async fn handshake(ssl: Ssl, stream: Stream, stage: &AtomicU8) -> Result<SslStream<Stream>, CheckFailure> {
    stage.store(HANDSHAKE, Ordering::Relaxed);
    let mut stream = SslStream::new(ssl, stream).map_err(TlsError::from)?;
    if let Err(error) = Pin::new(&mut stream).connect().await {
        return Err(match error.io_error() {
            Some(error) => CheckFailure::Server(format!("during the TLS handshake: {}", error_text(error))),
            None => TlsError::of(stream.ssl(), &error, false).into(),
        });
    }
    stage.store(RESPONSE, Ordering::Relaxed);
    Ok(stream)
}

/// Reads the next bytes; returns 0 at the end of the stream.
async fn read(stream: &mut Stream, buffer: &mut [u8]) -> Result<usize, CheckFailure> {
    Ok(stream.read(buffer).await?)
}

async fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Sends the logout message, and reads until the server has closed the connection. The server would log an
/// earlier reset.
async fn close_gracefully(mut stream: Stream, goodbye: &[u8]) {
    let parting = async {
        stream.write_all(goodbye).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut (&mut stream).take(DISCARD_MAX as u64), &mut tokio::io::sink()).await
    };
    let _ = timeout(CLOSE_TIMEOUT, parting).await;
}

async fn converse(
    mut stream: Stream,
    send_expect: &SendExpect,
    target: &Target,
    stage: &AtomicU8,
) -> Result<(), CheckFailure> {
    let dialog = async {
        exchange(&mut stream, send_expect).await?;
        steps::run_steps(&mut stream, &target.check.steps, stage).await
    };
    let result = dialog.await;
    tokio::spawn(close_gracefully(stream, b""));
    result
}

async fn exchange(stream: &mut Stream, send_expect: &SendExpect) -> Result<(), CheckFailure> {
    send(stream, &send_expect.send).await?;
    let mut response = Vec::with_capacity(send_expect.expect.len());
    while response.len() < send_expect.expect.len() {
        let mut buffer = [0; READ_BYTES];
        let wanted = (send_expect.expect.len() - response.len()).min(READ_BYTES);
        let count = read(stream, &mut buffer[..wanted]).await?;
        response.extend_from_slice(&buffer[..count]);
        if count == 0 || !send_expect.expect.starts_with(&response) {
            return Err(unexpected(&response, send_expect));
        }
    }
    Ok(())
}

fn unexpected(response: &[u8], send_expect: &SendExpect) -> CheckFailure {
    let expected = printable(&send_expect.expect);
    CheckFailure::Server(match response {
        [] => format!("the connection ended without \"{expected}\""),
        _ => format!("answered \"{}\" instead of \"{expected}\"", printable(response)),
    })
}

/// Opens a UDP socket that is connected to the server.
fn upstream(target: &Target, start: SourceAddress) -> Result<UdpSocket, CheckFailure> {
    let Endpoint::Inet(address) = target.address else {
        return Err(CheckFailure::Local("UDP checks do not support Unix sockets".to_owned()));
    };
    let origin = match start.address() {
        Some(source) => udp::Origin::Own(source),
        None => udp::Origin::Kernel { v6: address.is_ipv6() },
    };
    Ok(UdpSocket::from_std(udp::Upstream::connect(address, origin)?.into())?)
}

async fn datagram(socket: &UdpSocket, send_expect: &SendExpect) -> Result<(), CheckFailure> {
    socket.send(&send_expect.send).await?;
    let mut buffer = [0; READ_BYTES];
    let count = socket.recv(&mut buffer).await?;
    let response = &buffer[..count];
    if response.starts_with(&send_expect.expect) {
        return Ok(());
    }
    let shown = &response[..count.min(send_expect.expect.len().max(1))];
    Err(match shown {
        [] => CheckFailure::Server("answered with an empty datagram".to_owned()),
        shown => unexpected(shown, send_expect),
    })
}

#[cfg(test)]
mod tests;
