//! Sends a text while it is written, so that a response of a hundred megabytes is never in memory as a whole.

use std::time::Duration;
use std::{fmt, io, mem};

use axum::body::Body;
use futures_util::stream::{self, StreamExt as _};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout_at};

/// The size of a chunk. A shorter text is sent in one piece, with its length.
const CHUNK_BYTES: usize = 1024 * 1024;
/// The time limits for a client to read one chunk, and all of them. Other clients wait meanwhile.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

struct Chunk {
    text: String,
    is_last: bool,
}

pub(super) struct Writer {
    text: String,
    chunks: mpsc::Sender<Chunk>,
    runtime: Handle,
    deadline: Instant,
}

impl Writer {
    fn send(&mut self, is_last: bool) -> fmt::Result {
        let chunk = Chunk { text: mem::take(&mut self.text), is_last };
        let deadline = self.deadline.min(Instant::now() + CHUNK_TIMEOUT);
        let sent = self.runtime.block_on(async { timeout_at(deadline, self.chunks.send(chunk)).await });
        if matches!(sent, Ok(Ok(()))) { Ok(()) } else { Err(fmt::Error) }
    }
}

impl fmt::Write for Writer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.text.len() + text.len() > CHUNK_BYTES {
            self.send(false)?;
        }
        self.text.push_str(text);
        Ok(())
    }
}

/// Runs `write` on a thread of its own, which holds `permit`. `None` if it fails before the first chunk.
pub(super) async fn body(
    permit: OwnedSemaphorePermit,
    write: impl FnOnce(&mut Writer) -> fmt::Result + Send + 'static,
) -> Option<Body> {
    let (chunks, mut received) = mpsc::channel(1);
    let deadline = Instant::now() + BODY_TIMEOUT;
    let mut writer = Writer { text: String::new(), chunks, runtime: Handle::current(), deadline };
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        write(&mut writer).and_then(|()| writer.send(true))
    });
    let first = received.recv().await?;
    if first.is_last {
        return Some(first.text.into());
    }
    // The error breaks the connection, so that no collector takes a part for the whole.
    let rest = stream::unfold(Some(received), |received| async move {
        let mut received = received?;
        Some(match received.recv().await {
            Some(Chunk { text, is_last }) => (Ok(text), (!is_last).then_some(received)),
            None => (Err(io::Error::other("the text is incomplete")), None),
        })
    });
    Some(Body::from_stream(stream::iter([Ok(first.text)]).chain(rest)))
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;

    async fn read(end: fmt::Result) -> Option<usize> {
        let permit = Arc::new(Semaphore::new(1)).acquire_owned().await.unwrap();
        let write = move |out: &mut Writer| (0..CHUNK_BYTES).try_for_each(|_| out.write_str("abc")).and(end);
        let body = body(permit, write).await.unwrap();
        axum::body::to_bytes(body, usize::MAX).await.ok().map(|bytes| bytes.len())
    }

    #[tokio::test]
    async fn a_long_text_arrives_whole_or_ends_with_an_error() {
        assert_eq!(read(Ok(())).await, Some(3 * CHUNK_BYTES));
        assert_eq!(read(Err(fmt::Error)).await, None);
    }
}
