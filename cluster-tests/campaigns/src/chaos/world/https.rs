//! A client's connection to the site: HTTP/1.1 or HTTP/2 over TLS, or HTTP/3.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use cygnet_http3_client as http3;
use h2::client::{ResponseFuture, SendRequest};
use http::Method;
use openssl::asn1::{Asn1Time, Asn1TimeRef};
use openssl::ssl::{Ssl, SslContext, SslMethod, SslVerifyMode};
use openssl::x509::X509;
use openssl::x509::verify::X509VerifyFlags;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_openssl::SslStream;

use crate::chaos::topology::{PORTAL, PORTAL_HOST, PUBLIC};

type Stream = BufReader<SslStream<TcpStream>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::chaos) enum Version {
    Http1,
    Http2,
    Http3,
}

pub(super) struct Request {
    pub method: Method,
    pub target: String,
    pub cookie: Option<String>,
    pub body: &'static str,
}

impl Request {
    pub(super) fn get(target: &str) -> Self {
        Self { method: Method::GET, target: target.to_owned(), cookie: None, body: "" }
    }
}

/// A response with status 200.
pub(super) struct Response {
    /// The name and value of its `Set-Cookie`.
    pub cookie: Option<String>,
    pub body: String,
}

/// Opens connections. Over TCP, it verifies the site's certificate.
#[derive(Clone)]
pub(super) struct Connector {
    tls: SslContext,
    quic: http3::Connector,
}

impl Connector {
    pub(super) fn new(root: X509) -> Result<Self> {
        let mut context = SslContext::builder(SslMethod::tls_client())?;
        context.cert_store_mut().add_cert(root)?;
        context.set_verify(SslVerifyMode::PEER);
        context.verify_param_mut().set_host(PORTAL_HOST)?;
        // An expired certificate breaks a promise of its own, and not all those about requests.
        context.verify_param_mut().set_flags(X509VerifyFlags::NO_CHECK_TIME)?;
        Ok(Self { tls: context.build(), quic: http3::Connector::new()? })
    }

    pub(super) async fn connect(&self, from: Ipv4Addr, version: Version) -> Result<Connection> {
        if version == Version::Http3 {
            return self.connect_quic(from).await;
        }
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let stream = socket.connect(SocketAddr::new(PUBLIC.address, PORTAL.port)).await?;
        stream.set_nodelay(true)?;
        let port = stream.local_addr()?.port();
        let mut ssl = Ssl::new(&self.tls)?;
        ssl.set_hostname(PORTAL_HOST)?;
        ssl.set_alpn_protos(if version == Version::Http2 { b"\x02h2" } else { b"\x08http/1.1" })?;
        let mut stream = SslStream::new(ssl, stream)?;
        Pin::new(&mut stream).connect().await?;
        let not_after = unix_ms(stream.ssl().peer_certificate().context("no certificate")?.not_after())?;
        let transport = if version == Version::Http2 {
            let ((sender, connection), mut driver) = (h2::client::handshake(stream).await?, JoinSet::new());
            driver.spawn(connection);
            Transport::Http2 { sender, driver }
        } else {
            Transport::Http1(BufReader::new(stream))
        };
        Ok(Connection { port, not_after, is_reusable: true, transport })
    }

    async fn connect_quic(&self, from: Ipv4Addr) -> Result<Connection> {
        let to = SocketAddr::new(PUBLIC.address, PORTAL.port);
        let mut quic = self.quic.start(from.into(), to, PORTAL_HOST)?;
        quic.until(http3::Connection::established).await?;
        let not_after = unix_ms(X509::from_der(&quic.certificate().context("no certificate")?)?.not_after())?;
        let port = quic.socket().local_addr()?.port();
        Ok(Connection { port, not_after, is_reusable: true, transport: Transport::Http3(Box::new(quic)) })
    }
}

/// Converts a time in a certificate.
pub(in crate::chaos) fn unix_ms(time: &Asn1TimeRef) -> Result<u64> {
    let age = Asn1Time::from_unix(0)?.diff(time)?;
    Ok((u64::try_from(age.days)? * 86_400 + u64::try_from(age.secs)?) * 1_000)
}

pub(super) struct Connection {
    /// The client's port.
    pub port: u16,
    /// The expiry of the certificate, in Unix milliseconds.
    pub not_after: u64,
    /// False after a response with `Connection: close`, or after an end between two requests.
    pub is_reusable: bool,
    transport: Transport,
}

enum Transport {
    Http1(Stream),
    Http2 {
        sender: SendRequest<Bytes>,
        /// The task that owns the socket. It is aborted when this is dropped.
        driver: JoinSet<Result<(), h2::Error>>,
    },
    Http3(Box<http3::Connection>),
}

/// A request that was sent. Those with a stream can be in flight together.
pub(super) enum InFlight {
    Http1,
    Http2(ResponseFuture),
    Http3(http3::StreamId),
}

/// The error for a status other than 200. The connection stays usable.
#[derive(Debug)]
pub(super) struct ErrorStatus(u16, String);

impl std::fmt::Display for ErrorStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "status {}: {}", self.0, self.1.trim())
    }
}

impl std::error::Error for ErrorStatus {}

/// Whether a graceful GOAWAY has excluded the request, so that it may be repeated whatever its method (RFC 9113 section 8.7).
pub(super) fn was_not_processed(error: &anyhow::Error) -> bool {
    if matches!(error.downcast_ref(), Some(http3::Error::NotProcessed)) {
        return true;
    }
    let error = error.downcast_ref::<h2::Error>();
    error.is_some_and(|error| error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR))
}

impl Connection {
    pub(super) async fn exchange(&mut self, request: &Request) -> Result<Response> {
        let in_flight = self.send(request).await?;
        self.receive(in_flight).await
    }

    pub(super) async fn send(&mut self, request: &Request) -> Result<InFlight> {
        let Request { method, target, cookie, body } = request;
        let length = (!body.is_empty()).then(|| ("content-length", body.len().to_string()));
        let headers = cookie.clone().map(|cookie| ("cookie", cookie)).into_iter().chain(length);
        match &mut self.transport {
            Transport::Http1(stream) => {
                let headers: String = headers.map(|(name, value)| format!("{name}: {value}\r\n")).collect();
                let text =
                    format!("{method} {target} HTTP/1.1\r\nhost: {PORTAL_HOST}\r\n{headers}\r\n{body}");
                stream.write_all(text.as_bytes()).await?;
                Ok(InFlight::Http1)
            }
            Transport::Http2 { sender, .. } => {
                let head =
                    http::Request::builder().method(method).uri(format!("https://{PORTAL_HOST}{target}"));
                let head = headers.fold(head, |head, (name, value)| head.header(name, value)).body(())?;
                let (response, mut stream) =
                    sender.clone().ready().await?.send_request(head, body.is_empty())?;
                if !body.is_empty() {
                    stream.send_data(Bytes::from_static(body.as_bytes()), true)?;
                }
                Ok(InFlight::Http2(response))
            }
            Transport::Http3(quic) => {
                let headers = cookie.iter().map(|cookie| ("cookie", cookie.as_str())).collect();
                let (method, body) = (method.as_str(), body.as_bytes());
                let request = http3::Request { method, host: PORTAL_HOST, path: target, headers, body };
                Ok(InFlight::Http3(quic.send(request.encode())?))
            }
        }
    }

    pub(super) async fn receive(&mut self, in_flight: InFlight) -> Result<Response> {
        let (head, body) = match (&mut self.transport, in_flight) {
            (Transport::Http1(stream), _) => read_http1(stream).await?,
            (_, InFlight::Http2(response)) => read_http2(response).await?,
            (Transport::Http3(quic), InFlight::Http3(id)) => read_http3(quic, id).await?,
            _ => bail!("the request is of another connection"),
        }
        .into_parts();
        let (header, body) = (|name| head.headers.get(name)?.to_str().ok(), String::from_utf8(body)?);
        self.is_reusable &= header("connection") != Some("close");
        ensure!(head.status == 200, ErrorStatus(head.status.as_u16(), body));
        let cookie = header("set-cookie").and_then(|cookie| cookie.split(';').next());
        Ok(Response { cookie: cookie.map(str::to_owned), body })
    }

    /// Waits until the other side ends the connection, in whichever way.
    pub(super) async fn closed(&mut self) {
        match &mut self.transport {
            Transport::Http1(stream) => drop(stream.read_to_end(&mut Vec::new()).await),
            Transport::Http2 { driver, .. } => drop(driver.join_next().await),
            Transport::Http3(quic) => drop(quic.until::<()>(|_| None).await),
        }
    }

    /// Lets time pass. QUIC has no kernel that would acknowledge packets meanwhile.
    pub(super) async fn pause(&mut self, time: Duration) {
        let end = Instant::now() + time;
        if let Transport::Http3(quic) = &mut self.transport
            && timeout_at(end, quic.until::<()>(|_| None)).await.is_ok()
        {
            self.is_reusable = false;
        }
        sleep_until(end).await;
    }
}

async fn read_http1(stream: &mut Stream) -> Result<http::Response<Vec<u8>>> {
    let mut text = String::new();
    while !text.ends_with("\r\n\r\n") {
        ensure!(stream.read_line(&mut text).await? > 0, "closed by the peer");
    }
    let head = http::Response::builder().status(text.split(' ').nth(1).context("no status")?);
    let headers = text.lines().skip(1).filter_map(|line| line.split_once(": "));
    let mut response = headers.fold(head, |head, (name, value)| head.header(name, value)).body(Vec::new())?;
    let length = response.headers().get("content-length").context("no length")?.to_str()?.parse()?;
    response.body_mut().resize(length, 0);
    stream.read_exact(response.body_mut()).await?;
    Ok(response)
}

async fn read_http2(response: ResponseFuture) -> Result<http::Response<Vec<u8>>> {
    let ((head, mut stream), mut body) = (response.await?.into_parts(), Vec::new());
    while let Some(data) = stream.data().await.transpose()? {
        stream.flow_control().release_capacity(data.len())?;
        body.extend(data);
    }
    Ok(http::Response::from_parts(head, body))
}

async fn read_http3(quic: &mut http3::Connection, id: http3::StreamId) -> Result<http::Response<Vec<u8>>> {
    let response = quic.until(|quic| quic.response(id)).await?;
    let headers = response.fields.iter().filter(|(name, _)| !name.starts_with(':'));
    let head = http::Response::builder().status(response.status());
    Ok(headers.fold(head, |head, (name, value)| head.header(name, value)).body(response.body)?)
}
