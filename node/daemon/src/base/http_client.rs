//! The HTTP client of webhooks and ACME: one connection for each request.
//!
//! `hyper` speaks the protocol. The connector of `hyper-util` is not used, because it tries the addresses of a family one after
//! another, each for a share of the timeout: a dead address would delay an alert by seconds, and a host with many would be
//! out of reach on a slow link.

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use axum::http::header::{HOST, RETRY_AFTER, USER_AGENT};
use axum::http::{HeaderMap, HeaderValue, Request, Response, Uri};
use cygnet_config::model::TlsConnect;
use cygnet_traffic::tls::ClientContext;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_openssl::SslStream;

use crate::base::task;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an attempt to connect runs before the next address is tried as well (RFC 8305 section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Loads its TLS settings at the first HTTPS request, and keeps them: the system's CA certificates take long to read.
pub(crate) struct HttpClient {
    tls: TlsConnect,
    context: OnceCell<ClientContext>,
}

impl HttpClient {
    pub(crate) fn new(tls: Option<TlsConnect>) -> Self {
        Self { tls: tls.unwrap_or_default(), context: OnceCell::new() }
    }

    async fn context(&self) -> Result<&ClientContext, String> {
        let tls = self.tls.clone();
        let load = || async {
            let context = task::spawn_blocking(move || ClientContext::new(&tls)).await;
            context.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
        };
        self.context.get_or_try_init(load).await
    }

    /// Sends a request to its absolute URL. The response has no body if that is incomplete or longer than `body_max`.
    /// The caller limits the time.
    pub(crate) async fn send(
        &self,
        mut request: Request<Bytes>,
        body_max: usize,
    ) -> Result<Response<Option<Bytes>>, String> {
        let url = request.uri().clone();
        let host = host(&url);
        let is_secure = url.scheme_str() == Some("https");
        let stream = connect(host, url.port_u16().unwrap_or(if is_secure { 443 } else { 80 })).await?;
        let stream: Box<dyn Stream> = if is_secure {
            Box::new(start_tls(stream, self.context().await?, host).await?)
        } else {
            Box::new(stream)
        };
        let broken = |error: hyper::Error| format!("the connection to {host} broke: {error}");
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
        *request.uri_mut() = url.path_and_query().cloned().map(Uri::from).unwrap_or_default();
        let authority = url.authority().map_or("", |authority| authority.as_str());
        request
            .headers_mut()
            .insert(HOST, HeaderValue::from_str(authority).map_err(|error| error.to_string())?);
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(concat!("cygnet/", env!("CARGO_PKG_VERSION"))));
        // Dropping the set closes the connection, also if this future is dropped.
        let mut task = JoinSet::new();
        task.spawn(connection);
        let (head, body) = sender.send_request(request.map(Full::new)).await.map_err(broken)?.into_parts();
        let body = Limited::new(body, body_max).collect().await;
        Ok(Response::from_parts(head, body.ok().map(Collected::to_bytes)))
    }
}

/// The host of a URL, without the brackets of an IPv6 address.
pub(crate) fn host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

/// The delay that a response requests.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    parse_retry_after(headers.get(RETRY_AFTER)?, SystemTime::now())
}

/// Reads `Retry-After`: a number of seconds, or a date (RFC 9110 section 10.2.3).
fn parse_retry_after(value: &HeaderValue, now: SystemTime) -> Option<Duration> {
    let text = value.to_str().ok()?.trim();
    let until = || httpdate::parse_http_date(text).ok()?.duration_since(now).ok();
    text.parse().ok().map(Duration::from_secs).or_else(until)
}

/// Connects to the first address of the host that accepts.
async fn connect(host: &str, port: u16) -> Result<TcpStream, String> {
    let found =
        lookup_host((host, port)).await.map_err(|error| format!("{host} cannot be looked up: {error}"))?;
    let attempt = |address: SocketAddr| async move {
        let peer = if host.parse() == Ok(address.ip()) {
            address.to_string()
        } else {
            format!("{host} ({address})")
        };
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(result) => result.map_err(|error| format!("no connection to {peer}: {error}")),
            Err(_) => Err(format!("no connection to {peer} within {CONNECT_TIMEOUT:?}")),
        }
    };
    let attempts: Vec<_> = alternate_families(found.collect()).into_iter().map(attempt).collect();
    race(attempts).await.map_err(|error| error.unwrap_or_else(|| format!("{host} has no address")))
}

/// Sorts addresses so that a family without a route delays the other one only once (RFC 8305 section 4).
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0_usize; 2];
    let rank = |address: SocketAddr| {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        (*count, address)
    };
    let mut ranked: Vec<_> = addresses.into_iter().map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}

/// Starts each attempt when an earlier one fails, or after [`ATTEMPT_DELAY`]. Returns the first success, or else the last
/// error.
async fn race<T, E>(attempts: Vec<impl Future<Output = Result<T, E>>>) -> Result<T, Option<E>> {
    let (mut waiting, mut running, mut failed) = (attempts.into_iter(), FuturesUnordered::new(), None);
    loop {
        running.extend(waiting.next());
        match timeout(ATTEMPT_DELAY, running.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(error))) => failed = Some(error),
            Ok(None) => return Err(failed),
            Err(_) => {}
        }
    }
}

async fn start_tls(
    stream: TcpStream,
    context: &ClientContext,
    host: &str,
) -> Result<SslStream<TcpStream>, String> {
    let ssl = context.ssl(Some(host), None).map_err(|error| error.to_string())?;
    let mut stream = SslStream::new(ssl, stream).map_err(|error| error.to_string())?;
    let shaken = Pin::new(&mut stream).connect().await;
    let refused = |error| match stream.ssl().verify_result().as_raw() {
        0 => format!("no TLS with {host}: {error}"),
        _ => format!("the certificate of {host} is refused: {}", stream.ssl().verify_result().error_string()),
    };
    shaken.map_err(refused)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_does_not_respond_does_not_hold_up_the_other_family() {
        let found = ["[::2]:1", "[::3]:1", "127.0.0.1:1"].map(|it| it.parse::<SocketAddr>().unwrap());
        assert_eq!(alternate_families(found.to_vec()), [found[0], found[2], found[1]]);
        let attempt = |result: Option<Result<u8, u8>>| async move {
            match result {
                Some(result) => result,
                None => std::future::pending().await,
            }
        };
        assert_eq!(race(vec![attempt(None), attempt(Some(Err(1))), attempt(Some(Ok(2)))]).await, Ok(2));
        assert_eq!(race(vec![attempt(Some(Err(1))), attempt(Some(Err(2)))]).await, Err(Some(2)));
    }

    #[test]
    fn retry_after_is_read_as_seconds_or_as_a_date() {
        let read = |text| {
            parse_retry_after(
                &HeaderValue::from_static(text),
                SystemTime::UNIX_EPOCH + Duration::from_secs(10),
            )
        };
        assert_eq!(["50", "Thu, 01 Jan 1970 00:01:00 GMT"].map(read), [Some(Duration::from_secs(50)); 2]);
        assert_eq!(["Thu, 01 Jan 1970 00:00:01 GMT", "-1", "soon"].map(read), [None; 3]);
    }
}
