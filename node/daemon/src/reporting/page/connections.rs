//! The connections of the page's port: their number, their time limits, TLS and HTTP.

use std::collections::HashMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::response::IntoResponse;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use openssl::ssl::Ssl;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_openssl::SslStream;

use super::gate::Gate;
use super::logins::Client;
use crate::base::api::CONNECTION_TIME_MAX;
use crate::base::task;

/// Maximum number of connections. A browser opens up to six.
const CONNECTIONS_MAX: usize = 128;
/// The time limit for the handshake, and for the head of each request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request in progress may still take when its connection is to end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a request's head, which has the cookies of all sites on the same host name.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// The content type of the first record that a TLS client sends.
const HANDSHAKE_RECORD: u8 = 22;
const NEEDS_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n\r\n\
                           This port needs TLS: begin the address with https://\n";

/// The open connections, oldest first.
#[derive(Default)]
pub(super) struct Connections {
    open: Vec<Connection>,
    closing: watch::Sender<()>,
}

struct Connection {
    client: Client,
    has_logged_in: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

/// The state of a connection's task.
struct Session {
    from: IpAddr,
    gate: Arc<Gate>,
    has_logged_in: Arc<AtomicBool>,
    closing: watch::Receiver<()>,
}

impl Connections {
    /// Serves a new connection, with TLS if there is `ssl`.
    pub(super) fn serve(&mut self, stream: TcpStream, from: IpAddr, ssl: Option<Ssl>, gate: Arc<Gate>) {
        self.make_room();
        let has_logged_in = Arc::<AtomicBool>::default();
        let session = Session {
            from,
            gate,
            has_logged_in: Arc::clone(&has_logged_in),
            closing: self.closing.subscribe(),
        };
        let task = task::spawn(async move {
            let Some(ssl) = ssl else { return session.run(stream).await };
            if let Ok(Some(stream)) = timeout(IDLE_TIMEOUT, handshake(ssl, stream)).await {
                session.run(stream).await;
            }
        });
        self.open.push(Connection { client: from.into(), has_logged_in, task });
    }

    /// At the limit, ends the oldest connection of the client that has the most, so that a client displaces only itself.
    /// Connections that have not logged in go first.
    fn make_room(&mut self) {
        self.open.retain(|connection| !connection.task.is_finished());
        if self.open.len() < CONNECTIONS_MAX {
            return;
        }
        let mut counts: HashMap<Client, usize> = HashMap::new();
        self.open.iter().for_each(|connection| *counts.entry(connection.client).or_default() += 1);
        let rank = |at: &usize| {
            let connection = &self.open[*at];
            (!connection.has_logged_in.load(Ordering::Relaxed), counts.get(&connection.client).copied())
        };
        if let Some(at) = (0..self.open.len()).rev().max_by_key(rank) {
            self.open.remove(at).task.abort();
        }
    }

    /// Closes each connection as soon as it has no request in progress.
    pub(super) fn close_all(&self) {
        self.closing.send_replace(());
    }

    /// Closes all connections, and waits for their end.
    pub(super) async fn finish(self) {
        self.close_all();
        self.closing.closed().await;
    }
}

/// A client that sends plain HTTP gets a response that says so.
async fn handshake(ssl: Ssl, mut stream: TcpStream) -> Option<SslStream<TcpStream>> {
    let mut first = [0];
    stream.peek(&mut first).await.ok()?;
    if first != [HANDSHAKE_RECORD] {
        stream.write_all(NEEDS_TLS).await.ok()?;
        stream.shutdown().await.ok()?;
        // Closing with unread bytes would reset the connection before the client has the response.
        tokio::io::copy(&mut stream.take(HEAD_BYTES_MAX as u64), &mut tokio::io::sink()).await.ok()?;
        return None;
    }
    let mut stream = SslStream::new(ssl, stream).ok()?;
    Pin::new(&mut stream).accept().await.ok()?;
    Some(stream)
}

impl Session {
    async fn run(self, stream: impl AsyncRead + AsyncWrite + Unpin) {
        let Self { from, gate, has_logged_in, mut closing } = self;
        let service = service_fn(move |request: Request<Incoming>| {
            let (gate, has_logged_in, (head, _)) =
                (Arc::clone(&gate), Arc::clone(&has_logged_in), request.into_parts());
            async move {
                if let Err(refusal) = gate.log_in(from, &head.headers).await {
                    return Ok::<_, Infallible>(refusal.into_response());
                }
                has_logged_in.store(true, Ordering::Relaxed);
                Ok(gate.respond(head).await)
            }
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
        let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            _ = connection.as_mut() => return,
            _ = closing.changed() => {}
            () = sleep(CONNECTION_TIME_MAX) => {}
        }
        connection.as_mut().graceful_shutdown();
        let _ = timeout(CLOSE_TIMEOUT, connection).await;
    }
}
