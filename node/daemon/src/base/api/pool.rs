//! Limits on the number and duration of connections to the API and the metrics.
//!
//! Idle connections must not lock anyone out. So a full pool closes the connection that has been idle longest, and
//! each role has a pool of its own.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::roles::Role;

/// Time limit for a connection. Longer than [`super::REQUEST_TIME_MAX`].
pub const CONNECTION_TIME_MAX: Duration = Duration::from_secs(120);
/// Time limit for the head of the first request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// An operator's connection is not evicted sooner, because a loaded machine may be slow to send its request.
const OPERATOR_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of connections without a role. They only get the reason for their refusal.
const DENIED_MAX: usize = 8;
/// How often a full pool is checked for a free slot.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Since when a connection has been idle; `None` from the head of a request until its response.
#[derive(Clone)]
struct IdleSince(Arc<Mutex<Option<Instant>>>);

impl IdleSince {
    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock()
    }
}

/// A bounded set of open connections.
pub(crate) struct Pool {
    max: usize,
    open: Vec<(IdleSince, oneshot::Sender<()>)>,
}

impl Pool {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, open: Vec::new() }
    }

    /// Waits until a slot is free, or until a connection has been idle for `grace`.
    pub(crate) async fn admit<S>(&mut self, stream: S, grace: Duration) -> Bounded<S> {
        while !self.free_slot(grace) {
            sleep(RECHECK_INTERVAL).await;
        }
        self.add(stream)
    }

    fn free_slot(&mut self, grace: Duration) -> bool {
        self.open.retain(|(_, evict)| !evict.is_closed());
        if self.open.len() < self.max {
            return true;
        }
        let idle = self.open.iter().enumerate().filter_map(|(at, (since, _))| Some(((*since.lock())?, at)));
        let Some((_, at)) = idle.min().filter(|(since, _)| since.elapsed() >= grace) else { return false };
        // The connection may have ended meanwhile.
        let _ = self.open.swap_remove(at).1.send(());
        true
    }

    fn add<S>(&mut self, stream: S) -> Bounded<S> {
        let (opened, (evict, evicted)) = (Instant::now(), oneshot::channel());
        let idle_since = IdleSince(Arc::new(Mutex::new(Some(opened))));
        self.open.push((idle_since.clone(), evict));
        let deadline = Box::pin(sleep_until(opened + HEAD_TIMEOUT));
        Bounded { stream, opened, deadline, evicted: Some(evicted), idle_since, at_line_start: false }
    }
}

/// The pools of one listener of the API.
pub(crate) struct Pools {
    operators: Pool,
    readers: Pool,
    denied: Pool,
}

impl Pools {
    /// `max` applies to operators and to readers separately.
    pub(crate) fn new(max: usize) -> Self {
        Self { operators: Pool::new(max), readers: Pool::new(max), denied: Pool::new(DENIED_MAX) }
    }

    /// Admits a connection, or closes it. Only operators wait for a free slot, because waiting blocks all later
    /// connections.
    pub(crate) async fn admit<S>(&mut self, stream: S, role: Role) -> Option<Bounded<S>> {
        let pool = match role {
            Role::Operator | Role::Host => return Some(self.operators.admit(stream, OPERATOR_GRACE).await),
            Role::Reader => &mut self.readers,
            Role::Denied => &mut self.denied,
        };
        pool.free_slot(Duration::ZERO).then(|| pool.add(stream))
    }
}

/// A connection of a [`Pool`], with its time limits.
pub(crate) struct Bounded<S> {
    stream: S,
    opened: Instant,
    deadline: Pin<Box<Sleep>>,
    /// `None` once the pool has evicted the connection, or is gone.
    evicted: Option<oneshot::Receiver<()>>,
    idle_since: IdleSince,
    /// The last byte read, except for carriage returns, was a line feed.
    at_line_start: bool,
}

impl<S> Bounded<S> {
    /// Fails once a time limit is reached, or the connection is evicted.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(Poll::Ready(outcome)) =
            self.evicted.as_mut().map(|evicted| Pin::new(evicted).poll(context))
        {
            self.evicted = None;
            // A listener that stops drops its pool, and still sends the pending responses.
            if outcome.is_ok() {
                self.deadline.as_mut().reset(self.opened);
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        match self.deadline.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }

    /// Looks for the empty line that ends the head of a request.
    fn scan(&mut self, bytes: &[u8]) {
        let mut ends_head = false;
        for byte in bytes.iter().filter(|byte| **byte != b'\r') {
            ends_head |= std::mem::replace(&mut self.at_line_start, *byte == b'\n') && *byte == b'\n';
        }
        if ends_head {
            *self.idle_since.lock() = None;
            self.deadline.as_mut().reset(self.opened + CONNECTION_TIME_MAX);
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Bounded<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.scan(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Bounded<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        *self.idle_since.lock() = Some(Instant::now());
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    /// A connection on which these bytes have arrived, with its client.
    async fn connect(
        pools: &mut Pools,
        role: Role,
        sent: &[u8],
    ) -> Option<(Bounded<DuplexStream>, DuplexStream)> {
        let (server, mut client) = duplex(64);
        client.write_all(sent).await.unwrap();
        let mut server = pools.admit(server, role).await?;
        server.read_exact(&mut vec![0; sent.len()]).await.unwrap();
        Some((server, client))
    }

    #[tokio::test]
    async fn readers_do_not_displace_operators_and_only_idle_connections_are_evicted() {
        let mut pools = Pools::new(2);
        let request = b"GET / HTTP/1.1\r\n\r\n";
        let mut busy = connect(&mut pools, Role::Reader, request).await.unwrap();
        let mut slow = connect(&mut pools, Role::Reader, b"GET / HTTP/1.1\r\n").await.unwrap();
        let _third = connect(&mut pools, Role::Reader, request).await.unwrap();
        assert_eq!(slow.0.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!(connect(&mut pools, Role::Reader, b"").await.is_none(), "all are busy");
        assert!(connect(&mut pools, Role::Host, b"").await.is_some());
        drop(pools);
        busy.0.write_all(b"HTTP/1.1 200 OK").await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_without_a_request_ends_after_a_few_seconds() {
        let mut pools = Pools::new(2);
        let mut busy = connect(&mut pools, Role::Host, b"GET / HTTP/1.1\n\n").await.unwrap();
        let mut silent = connect(&mut pools, Role::Host, b"").await.unwrap();
        let ended = tokio::time::timeout(HEAD_TIMEOUT * 4, silent.0.read_u8()).await;
        assert_eq!(ended.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
        busy.0.write_all(b"HTTP/1.1 200 OK").await.unwrap();
    }
}
