//! The body that arrives on a stream, and its flow control.

use std::mem;
use std::task::{Context, Poll, Waker, ready};

use h2::RecvStream;

use super::error::Error;
use super::heads;

/// The size of the blocks for data that waits. A buffer that grew would take up to twice its content, and leave holes.
const BLOCK: usize = 16 * 1024;

/// The part of a message that follows the data read so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// More data, or the end. The stream's token is woken when it arrives.
    More,
    End,
    /// The end, with these field lines, each with its CR LF.
    Trailers(Vec<u8>),
}

#[derive(Debug)]
pub(super) struct Receiver {
    stream: RecvStream,
    waker: Waker,
    /// Data that was taken from `h2` before the owner read it; at most the stream's window.
    collected: Vec<Vec<u8>>,
    /// The bytes that the owner has read, and that still occupy the window.
    unreleased: usize,
}

impl Receiver {
    pub(super) fn new(stream: RecvStream, waker: Waker) -> Self {
        Self { stream, waker, collected: Vec::new(), unreleased: 0 }
    }

    /// Joins the frames that have arrived, which takes far less memory if they are small. Returns that memory, bytes.
    pub(super) fn collect(&mut self) -> usize {
        let (context, blocks) = (&mut Context::from_waker(&self.waker), &mut self.collected);
        // `h2` reports the end or the error again to `read`.
        let _ = drain(&mut self.stream, context, |frame| append(frame, blocks));
        self.collected.len() * BLOCK
    }

    pub(super) fn read(&mut self, data: &mut Vec<u8>) -> Result<Body, Error> {
        let context = &mut Context::from_waker(&self.waker);
        let before = data.len();
        mem::take(&mut self.collected).iter().for_each(|block| data.extend_from_slice(block));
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

    /// Returns whether more is to come.
    pub(super) fn skip(&mut self) -> bool {
        let context = &mut Context::from_waker(&self.waker);
        let mut length: usize = mem::take(&mut self.collected).iter().map(Vec::len).sum();
        let drained = drain(&mut self.stream, context, |frame| length += frame.len());
        self.unreleased += length;
        self.release();
        drained.is_pending()
    }

    pub(super) fn release(&mut self) {
        if self.unreleased > 0 {
            // Fails only for more bytes than were received.
            let _ = self.stream.flow_control().release_capacity(mem::take(&mut self.unreleased));
        }
    }
}

fn append(mut data: &[u8], blocks: &mut Vec<Vec<u8>>) {
    while !data.is_empty() {
        match blocks.last_mut().filter(|block| block.len() < BLOCK) {
            Some(block) => {
                let (now, later) = data.split_at(data.len().min(BLOCK - block.len()));
                block.extend_from_slice(now);
                data = later;
            }
            None => blocks.push(Vec::with_capacity(BLOCK)),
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
