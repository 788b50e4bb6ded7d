//! The transport under `h2`: two buffers in memory. A pipe registers no waker, because its owner knows when it has
//! added input or removed output.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::bursts::Bursts;
use crate::http2::OUTPUT_MAX;

/// `h2` owns one clone and never returns it, so the buffers are shared.
#[derive(Clone, Debug)]
pub(super) struct Pipe(Arc<Mutex<Buffers>>);

#[derive(Debug, Default)]
pub(super) struct Buffers {
    pub(super) input: Vec<u8>,
    /// The bytes of `input` that `h2` has read.
    consumed: usize,
    pub(super) bursts: Bursts,
    pub(super) output: Vec<u8>,
    /// The length of `output` at which `h2` has to wait.
    pub(super) limit: usize,
    /// Whether `h2` has more output than was taken.
    pub(super) is_full: bool,
}

impl Pipe {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Buffers { limit: OUTPUT_MAX, ..Buffers::default() })))
    }

    pub(super) fn buffers(&self) -> MutexGuard<'_, Buffers> {
        self.0.lock()
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Buffers { input, consumed, bursts, .. } = &mut *self.buffers();
        let unread = &input[*consumed..];
        let count = bursts.scan(&unread[..unread.len().min(buffer.remaining())]);
        if count == 0 {
            return Poll::Pending;
        }
        buffer.put_slice(&unread[..count]);
        *consumed += count;
        if *consumed == input.len() {
            // The memory is freed, because most connections are idle.
            (*input, *consumed) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut buffers = self.buffers();
        if buffers.output.len() >= buffers.limit {
            buffers.is_full = true;
            return Poll::Pending;
        }
        buffers.output.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
