//! The control socket: one command and one response per connection.
//!
//! A silent client occupies one of [`CLIENTS_MAX`] slots until [`READ_TIMEOUT`] expires, or until another
//! client needs the slot. It delays neither the traffic nor other control clients.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;

use cygnet_config::model::Endpoint;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::{LINE_BYTES_MAX, first_line};

/// Maximum number of control connections. A further one replaces the oldest.
const CLIENTS_MAX: usize = 64;
/// Length of the accept queue.
const BACKLOG: i32 = 128;
/// Time limit for a client to send its command.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a client to read its response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause after an error of accept, which usually means that there are no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of commands that wait to be run.
const REQUESTS_MAX: usize = CLIENTS_MAX;

/// A command, with a channel for its response.
#[derive(Debug)]
pub(super) struct Request {
    /// The command line, without its end.
    pub(super) line: String,
    /// The channel for the response. Dropping it closes the connection.
    pub(super) reply: oneshot::Sender<String>,
}

/// The listening socket, created before there is a runtime.
#[derive(Debug)]
pub(super) enum Bound {
    Inet(std::net::TcpListener),
    Unix(std::os::unix::net::UnixListener),
}

/// Opens the socket. The file of an earlier Unix socket is removed.
pub(super) fn bind(endpoint: &Endpoint) -> io::Result<Bound> {
    match endpoint {
        Endpoint::Inet(address) => inet(*address).map(Bound::Inet),
        Endpoint::Unix(path) => {
            remove_socket(path)?;
            let listener = std::os::unix::net::UnixListener::bind(path)?;
            listener.set_nonblocking(true)?;
            Ok(Bound::Unix(listener))
        }
        Endpoint::Range(_) | Endpoint::Named(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
    }
}

/// Removes the socket of an earlier process. Any other file stays, so that binding fails.
fn remove_socket(path: &Path) -> io::Result<()> {
    match std::fs::symlink_metadata(path) {
        Ok(there) if there.file_type().is_socket() => std::fs::remove_file(path),
        _ => Ok(()),
    }
}

fn inet(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // A new pen may start before the old one has ended.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

/// The control socket within the runtime.
#[derive(Debug)]
pub(super) struct Control {
    listener: Listener,
    clients: VecDeque<AbortHandle>,
    queue: mpsc::Sender<Request>,
    requests: mpsc::Receiver<Request>,
}

#[derive(Debug)]
enum Listener {
    Inet(TcpListener),
    Unix(UnixListener),
    /// There is no control socket.
    Nowhere,
}

/// An event of the control socket.
#[derive(Debug)]
pub(super) enum ControlEvent {
    /// A client has connected. The address is `None` for a Unix socket.
    Client(Stream, Option<IpAddr>),
    /// A client has sent a command.
    Request(Request),
}

#[derive(Debug)]
pub(super) enum Stream {
    Inet(TcpStream),
    Unix(UnixStream),
}

impl Control {
    /// Must be called within a runtime. `None`: there is no control socket.
    pub(super) fn new(bound: Option<Bound>) -> io::Result<Self> {
        let listener = match bound {
            Some(Bound::Inet(listener)) => Listener::Inet(TcpListener::from_std(listener)?),
            Some(Bound::Unix(listener)) => Listener::Unix(UnixListener::from_std(listener)?),
            None => Listener::Nowhere,
        };
        let (queue, requests) = mpsc::channel(REQUESTS_MAX);
        Ok(Self { listener, clients: VecDeque::new(), queue, requests })
    }

    /// Waits for the next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> ControlEvent {
        tokio::select! {
            // This value has a sender itself, so the channel is never closed.
            Some(request) = self.requests.recv() => ControlEvent::Request(request),
            (stream, peer) = self.listener.accept() => ControlEvent::Client(stream, peer),
        }
    }

    /// Starts to read a client's command.
    pub(super) fn serve(&mut self, stream: Stream) {
        self.clients.retain(|client| !client.is_finished());
        if self.clients.len() >= CLIENTS_MAX
            && let Some(oldest) = self.clients.pop_front()
        {
            oldest.abort();
        }
        let queue = self.queue.clone();
        let task = tokio::spawn(async move {
            // An error only means that the client has disconnected or is too slow, so it is ignored.
            let _ = match stream {
                Stream::Inet(stream) => serve_connection(stream, queue).await,
                Stream::Unix(stream) => serve_connection(stream, queue).await,
            };
        });
        self.clients.push_back(task.abort_handle());
    }

    /// Waits until the pending responses are written, at most for `limit`.
    pub(super) async fn finish(&mut self, limit: Duration) {
        let _ = timeout(limit, async {
            while self.clients.iter().any(|client| !client.is_finished()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }

    /// Closes the listener, and the connections that have not sent a command yet.
    pub(super) fn close(&mut self) {
        self.listener = Listener::Nowhere;
        self.requests.close();
    }
}

impl Listener {
    async fn accept(&self) -> (Stream, Option<IpAddr>) {
        loop {
            let accepted = match self {
                Self::Inet(listener) => {
                    listener.accept().await.map(|(stream, peer)| (Stream::Inet(stream), Some(peer.ip())))
                }
                Self::Unix(listener) => {
                    listener.accept().await.map(|(stream, _)| (Stream::Unix(stream), None))
                }
                Self::Nowhere => std::future::pending().await,
            };
            match accepted {
                Ok(accepted) => return accepted,
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

/// Reads one command, has it run, and writes the response.
async fn serve_connection(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    queue: mpsc::Sender<Request>,
) -> io::Result<()> {
    let Ok(command) = timeout(READ_TIMEOUT, read_line(&mut stream)).await else { return Ok(()) };
    let line = String::from_utf8_lossy(first_line(&command?)).into_owned();
    let (reply, response) = oneshot::channel();
    if queue.send(Request { line, reply }).await.is_err() {
        return Ok(());
    }
    let Ok(response) = response.await else { return Ok(()) };
    let written = timeout(WRITE_TIMEOUT, async {
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await
    });
    written.await.unwrap_or(Ok(()))
}

/// Reads until the end of the first line or of the stream, or until there is one byte more than a command may
/// have. Such a command is refused, not truncated.
async fn read_line(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut read = Vec::with_capacity(256);
    let mut limited = stream.take(LINE_BYTES_MAX as u64 + 1);
    while !read.iter().any(|byte| matches!(byte, b'\r' | b'\n')) {
        if limited.read_buf(&mut read).await? == 0 {
            break;
        }
    }
    Ok(read)
}

#[cfg(test)]
mod tests;
