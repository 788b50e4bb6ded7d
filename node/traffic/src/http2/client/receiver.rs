//! The body that arrives on a stream, and its flow control.

use std::mem;
use std::task::{Context, Poll, Waker, ready};

use h2::RecvStream;

use super::heads;
use crate::http::stream::Body;
use crate::http2::Error;
use crate::http2::body::Unread;

#[derive(Debug)]
pub(super) struct Receiver {
    stream: RecvStream,
    waker: Waker,
    /// Data that was taken from `h2` before the owner read it; at most the stream's window.
    collected: Unread,
    /// The bytes that the owner has read, and that still occupy the window.
    unreleased: usize,
}

impl Receiver {
    pub(super) fn new(stream: RecvStream, waker: Waker) -> Self {
        Self { stream, waker, collected: Unread::default(), unreleased: 0 }
    }

    /// Joins the frames that have arrived, which takes far less memory if they are small.
    pub(super) fn collect(&mut self) {
        let (context, blocks) = (&mut Context::from_waker(&self.waker), &mut self.collected);
        // `h2` reports the end or the error again to `read`.
        let _ = drain(&mut self.stream, context, |frame| blocks.push(frame));
    }

    pub(super) fn read(&mut self, data: &mut Vec<u8>) -> Result<Body, Error> {
        let context = &mut Context::from_waker(&self.waker);
        let before = data.len();
        self.collected.drain(|block| data.extend_from_slice(block));
        let drained = drain(&mut self.stream, context, |frame| data.extend_from_slice(frame));
        self.unreleased += data.len() - before;
        let trailers = match drained {
            Poll::Ready(Ok(())) => self.stream.poll_trailers(context),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        };
        match trailers {
            Poll::Pending => Ok(Body::More),
            Poll::Ready(Ok(None)) => Ok(Body::End),
            Poll::Ready(Ok(Some(fields))) => Ok(Body::Trailers(heads::write_trailers(&fields))),
            Poll::Ready(Err(error)) => Err(Error::classify(&error)),
        }
    }

    pub(super) fn release(&mut self) {
        if self.unreleased > 0 {
            // Fails only for more bytes than were received.
            let _ = self.stream.flow_control().release_capacity(mem::take(&mut self.unreleased));
        }
    }
}

/// Passes all data that has arrived to `take`. Ready at the end of the data.
fn drain(
    stream: &mut RecvStream,
    context: &mut Context<'_>,
    mut take: impl FnMut(&[u8]),
) -> Poll<Result<(), h2::Error>> {
    while let Some(frame) = ready!(stream.poll_data(context)) {
        take(&frame?);
    }
    Poll::Ready(Ok(()))
}
