//! The `h2` crate as the oracle for our own frames: as a second server, and as a client.

pub(crate) mod requests;
pub(crate) mod responses;
mod script;

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use cygnet_base::time::Time;
use cygnet_traffic::http2::{Progress, ServerSession};
use tokio::io::{AsyncReadExt, AsyncWrite, DuplexStream};

/// The fuzzer's bytes as a series of choices. After their end, each choice is the first.
struct Choices<'a>(&'a [u8]);

impl<'a> Choices<'a> {
    fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::from(self.byte()) % limit
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    fn pick<T: Copy>(&mut self, options: &[T]) -> T {
        options[self.below(options.len())]
    }

    fn bytes(&mut self, limit: usize) -> &'a [u8] {
        let length = self.below(limit).min(self.0.len());
        self.0.split_off(..length).unwrap_or_default()
    }
}

/// Names and values, sorted by name.
type Fields = Vec<(Vec<u8>, Vec<u8>)>;

fn sorted<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Fields {
    let mut fields: Fields =
        fields.map(|(name, value)| (name.to_ascii_lowercase(), value.trim_ascii().into())).collect();
    fields.sort_by(|one, other| one.0.cmp(&other.0));
    fields
}

fn fields_of_text(lines: &[u8]) -> Fields {
    sorted(cygnet_traffic::http::message::fields(lines).map(|field| (field.name, field.value)))
}

fn fields_of_map(map: &http::HeaderMap) -> Fields {
    sorted(map.iter().map(|(name, value)| (name.as_ref(), value.as_bytes())))
}

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

fn poll<T>(future: impl Future<Output = T>) -> Option<T> {
    match pin!(future).poll(&mut context()) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

/// The far end of a connection of `h2`.
struct Wire(DuplexStream);

impl Wire {
    fn new() -> (Self, DuplexStream) {
        let (far, near) = tokio::io::duplex(usize::MAX);
        (Self(far), near)
    }

    fn write(&mut self, bytes: &[u8]) {
        assert!(Pin::new(&mut self.0).poll_write(&mut context(), bytes).is_ready());
    }

    fn read(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        while let Some(Ok(1..)) = poll(self.0.read_buf(&mut bytes)) {}
        bytes
    }
}

/// Passes the input in pieces of one length, and returns the output.
fn turn(session: &mut ServerSession, input: &[u8], piece: usize) -> (Vec<u8>, Progress) {
    input.chunks(piece).for_each(|piece| session.receive(piece, Time::ZERO));
    let progress = session.advance();
    let output = session.output().to_vec();
    session.clear_output();
    (output, progress)
}
