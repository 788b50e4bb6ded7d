//! A long-lived session: a line every so often, each of which must come back.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use openssl::ssl::{Ssl, SslContext, SslMethod};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until, timeout};
use tokio_openssl::SslStream;

use super::request::{ProbeFailure, Response, connect};
use super::{SessionFate, Settings, unix_ms};

/// A session whose line has not come back after this time is dead as far as its user is concerned. Longer than the
/// slowest take-over that the lab measures (ucarp, 5 s), so that what ends a session is what really happened to it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// At the end of the run, a session is silent once it has waited this long for an echo, or for the deadline of requests
/// if that is longer.
const SILENT: Duration = Duration::from_secs(1);
/// Sessions that are opened at once. Opening all would block the prober's one thread beyond a request's deadline: a
/// hundred TLS handshakes take 200 ms.
const OPENED_AT_ONCE: usize = 8;

/// A connection, plain or TLS.
trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}
impl<W: AsyncRead + AsyncWrite + Send + Unpin> Wire for W {}

type Lines = BufReader<Box<dyn Wire>>;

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

/// The state that the sessions of a run share.
pub(super) struct Sessions {
    settings: Settings,
    permits: Semaphore,
    opening: watch::Sender<usize>,
    is_stopping: watch::Sender<bool>,
}

impl Sessions {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            permits: Semaphore::new(OPENED_AT_ONCE),
            opening: watch::Sender::new(settings.sessions),
            is_stopping: watch::Sender::new(false),
            settings,
        }
    }

    /// The number of sessions that still wait for their first response.
    pub(super) fn opening(&self) -> usize {
        *self.opening.borrow()
    }

    /// Ends the run. A session is up only if a line that it sends after this call comes back.
    pub(super) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Runs one session until it fails, or has its last echo.
    pub(super) async fn run(&self, name: String, number: usize) -> SessionFate {
        let mut fate = SessionFate {
            session: name,
            server: String::new(),
            fate: "up".to_owned(),
            exchanges: 0,
            unix_ms: 0,
        };
        let outcome = self.live(number, &mut fate).await;
        fate.unix_ms = unix_ms();
        match outcome {
            Ok(lines) => {
                let _ = timeout(SILENT, close(lines)).await;
            }
            Err(failure) => fate.fate = failure,
        }
        fate
    }

    /// Returns the connection after its last echo, or the fate of a failed session.
    async fn live(&self, number: usize, fate: &mut SessionFate) -> Result<Lines, String> {
        let greeted = self.unless_silent(self.greet(number, fate)).await;
        self.opening.send_if_modified(|opening| {
            *opening -= 1;
            *opening == 0
        });
        let mut lines = greeted?;
        // On a slow machine, the lines of the open sessions would starve the handshakes of the others.
        let _ = self.opening.subscribe().wait_for(|opening| *opening == 0).await;
        let mut every = interval_at(Instant::now() + self.offset(number), self.settings.session_interval);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            let is_last = *self.is_stopping.borrow();
            let request = format!("line {}\n", fate.exchanges);
            let line = self.unless_silent(ask(&mut lines, &request)).await?;
            if line != request {
                return Err(format!("wrong answer {line:?}"));
            }
            fate.exchanges += 1;
            if is_last {
                return Ok(lines);
            }
        }
    }

    /// Spreads the sessions over their interval, so that their lines do not come in bursts.
    fn offset(&self, number: usize) -> Duration {
        let narrow = |count| u32::try_from(count).unwrap_or(u32::MAX);
        self.settings.session_interval / narrow(self.settings.sessions) * narrow(number)
    }

    /// Connects, and learns the server from the first response.
    async fn greet(&self, number: usize, fate: &mut SessionFate) -> Result<Lines, String> {
        let _permit = self.permits.acquire().await;
        let secure = self.settings.secure.filter(|_| number % 2 == 1);
        let mut lines = match timeout(RESPONSE_TIMEOUT, open(&self.settings, secure)).await {
            Err(_) => return Err("connect timeout".to_owned()),
            Ok(Err(error)) => return Err(format!("connect: {}", ProbeFailure::of(&error).name())),
            Ok(Ok(stream)) => BufReader::new(stream),
        };
        let line = ask(&mut lines, &format!("SESSION {}\n", fate.session)).await?;
        let response = Response::parse(line.as_bytes()).ok_or_else(|| format!("wrong answer {line:?}"))?;
        fate.server = response.server;
        fate.exchanges += 1;
        Ok(lines)
    }

    /// Awaits a step of a session. The limit counts from the step's start, so an old hang does not delay the report.
    async fn unless_silent<T>(&self, step: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let limit = Instant::now() + SILENT.max(self.settings.deadline);
        let silence = async {
            let _ = self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping).await;
            sleep_until(limit).await;
        };
        tokio::select! {
            biased;
            outcome = step => outcome,
            () = silence => Err("silent".to_owned()),
        }
    }
}

/// Bytes that arrive at a closed socket would reset the connection, and the server would report that.
async fn close(mut lines: Lines) -> io::Result<u64> {
    lines.shutdown().await?;
    tokio::io::copy_buf(&mut lines, &mut tokio::io::sink()).await
}

/// Returns the response to a line, or the fate of a failed session.
async fn ask(lines: &mut Lines, request: &str) -> Result<String, String> {
    match timeout(RESPONSE_TIMEOUT, exchange(lines, request.as_bytes())).await {
        Err(_) => Err("timeout".to_owned()),
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Err("eof".to_owned()),
        Ok(Err(error)) => Err(ProbeFailure::of(&error).name()),
        Ok(Ok(line)) => Ok(line),
    }
}

async fn exchange(stream: &mut Lines, request: &[u8]) -> io::Result<String> {
    stream.get_mut().write_all(request).await?;
    stream.get_mut().flush().await?;
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Runs a session whose server stops the run before its first echo, and hangs after `echoes` of them.
    async fn fate_after(echoes: usize, deadline: Duration) -> SessionFate {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap();
        let sessions = Sessions::new(Settings { sessions: 1, deadline, ..Settings::new(target) });
        let server = async {
            let (stream, peer) = listener.accept().await.unwrap();
            let mut lines = BufReader::new(stream).lines();
            lines.next_line().await.unwrap();
            lines.get_mut().write_all(format!("s1 {peer}\n").as_bytes()).await.unwrap();
            for _ in 0..echoes {
                let line = lines.next_line().await.unwrap().unwrap();
                sessions.stop();
                lines.get_mut().write_all(format!("{line}\n").as_bytes()).await.unwrap();
            }
            while let Ok(Some(_)) = lines.next_line().await {}
        };
        tokio::join!(sessions.run("one".to_owned(), 0), server).0
    }

    #[tokio::test]
    async fn a_session_is_up_after_its_last_echo() {
        let fate = fate_after(2, RESPONSE_TIMEOUT).await;
        assert_eq!((fate.fate.as_str(), fate.exchanges), ("up", 3));
    }

    #[tokio::test]
    async fn a_session_that_hangs_from_the_stop_on_is_silent() {
        assert_eq!(fate_after(1, SILENT).await.fate, "silent");
    }
}
