//! A long-lived session: a line every so often, each of which must come back.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use openssl::ssl::{Ssl, SslContext, SslMethod};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_openssl::SslStream;

use super::request::{Failure, Response, connect};
use super::{SessionFate, Settings, unix_ms};

/// A session whose line has not come back after this time is dead as far as its user is concerned. Longer than the
/// slowest take-over that the lab measures (ucarp, 5 s), so that what ends a session is what really happened to it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A session that has waited this long for its echo when the run ends does not count as up, unless requests have a longer
/// deadline. The run waits that deadline out before it ends, so it detects a session that hung before that wait.
const SILENT: Duration = Duration::from_secs(1);

/// A connection, plain or TLS.
trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}
impl<W: AsyncRead + AsyncWrite + Send + Unpin> Wire for W {}

/// Connects; to `secure` over TLS if that is given.
async fn open(settings: &Settings, secure: Option<SocketAddr>) -> io::Result<Box<dyn Wire>> {
    let stream = connect(secure.unwrap_or(settings.target), None).await?;
    if secure.is_none() {
        return Ok(Box::new(stream));
    }
    // The certificate is not verified: only the survival of the session matters here.
    let ssl = Ssl::new(&SslContext::builder(SslMethod::tls_client())?.build())?;
    let mut stream = SslStream::new(ssl, stream)?;
    Pin::new(&mut stream).connect().await.map_err(io::Error::other)?;
    Ok(Box::new(stream))
}

/// Runs until the session ends or `stop` changes. It holds a permit from its connect to its first response.
pub(super) async fn run(
    name: String,
    settings: Settings,
    secure: Option<SocketAddr>,
    permits: Arc<Semaphore>,
    mut stop: watch::Receiver<bool>,
) -> SessionFate {
    let mut fate =
        SessionFate { session: name, server: String::new(), fate: "up".to_owned(), exchanges: 0, unix_ms: 0 };
    let mut heard = Instant::now();
    let mut wire = None;
    let ended = tokio::select! {
        ended = live(&settings, secure, &permits, &mut wire, &mut fate, &mut heard) => Some(ended),
        _ = stop.wait_for(|stop| *stop) => None,
    };
    if let Some(failure) = ended {
        fate.fate = failure;
    } else if heard.elapsed() > SILENT.max(settings.deadline) {
        "silent".clone_into(&mut fate.fate);
    }
    fate.unix_ms = unix_ms();
    if fate.fate == "up"
        && let Some(wire) = wire
    {
        let _ = timeout(SILENT, close(wire)).await;
    }
    fate
}

/// An echo that arrives at a closed socket would reset the connection, and the server would report that.
async fn close(mut wire: BufReader<Box<dyn Wire>>) -> io::Result<u64> {
    wire.shutdown().await?;
    tokio::io::copy_buf(&mut wire, &mut tokio::io::sink()).await
}

/// Gives the reason of the session's end.
async fn live(
    settings: &Settings,
    secure: Option<SocketAddr>,
    permits: &Semaphore,
    wire: &mut Option<BufReader<Box<dyn Wire>>>,
    fate: &mut SessionFate,
    heard: &mut Instant,
) -> String {
    let mut permit = Some(permits.acquire().await);
    let opened = timeout(RESPONSE_TIMEOUT, open(settings, secure)).await;
    let stream = match opened {
        Err(_) => return "connect timeout".to_owned(),
        Ok(Err(error)) => return format!("connect: {}", Failure::of(&error).name()),
        Ok(Ok(stream)) => stream,
    };
    let lines = wire.insert(BufReader::new(stream));
    let mut every = interval(settings.session_interval);
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut request = format!("SESSION {}\n", fate.session);
    loop {
        every.tick().await;
        let line = match timeout(RESPONSE_TIMEOUT, exchange(lines, request.as_bytes())).await {
            Err(_) => return "timeout".to_owned(),
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return "eof".to_owned(),
            Ok(Err(error)) => return Failure::of(&error).name(),
            Ok(Ok(line)) => line,
        };
        match Response::parse(line.as_bytes()) {
            Some(response) if fate.exchanges == 0 => fate.server = response.server,
            _ if fate.exchanges > 0 && line == request => {}
            _ => return format!("wrong answer {line:?}"),
        }
        drop(permit.take());
        fate.exchanges += 1;
        *heard = Instant::now();
        request = format!("line {}\n", fate.exchanges);
    }
}

async fn exchange(stream: &mut BufReader<Box<dyn Wire>>, request: &[u8]) -> io::Result<String> {
    stream.get_mut().write_all(request).await?;
    stream.get_mut().flush().await?;
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line)
}
