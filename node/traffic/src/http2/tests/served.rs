//! A server session whose streams a test can hold, as it holds those of a client session.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;

use cygnet_base::time::Time;

use crate::http::Fault;
use crate::http2::{Body, BufferPool, Error, Progress, STREAMS_MAX, ServerSession, ServerStream, Stream};

#[derive(Clone)]
pub(crate) struct Serving(Rc<RefCell<ServerSession>>);

impl Serving {
    pub(crate) fn new() -> Self {
        Self(Rc::new(RefCell::new(ServerSession::new(&BufferPool::default(), STREAMS_MAX))))
    }

    pub(crate) fn get(&self) -> RefMut<'_, ServerSession> {
        self.0.borrow_mut()
    }

    /// Passes the bytes of one read, and returns the output.
    pub(crate) fn turn(&self, input: &[u8], now: Time) -> (Vec<u8>, Progress) {
        let mut session = self.get();
        session.receive(input, now);
        let progress = session.advance();
        let output = session.output().to_vec();
        session.clear_output();
        (output, progress)
    }

    pub(crate) fn accept(&self) -> Option<(Served, String)> {
        let mut head = Vec::new();
        let request = self.get().accept(&mut head)?;
        Some((Served { session: self.clone(), slot: request.slot, fault: request.fault }, super::text(&head)))
    }

    pub(crate) fn woken(&self) -> Vec<usize> {
        std::iter::from_fn(|| self.get().next_woken()).collect()
    }
}

/// Dropping it removes the stream.
pub(crate) struct Served {
    session: Serving,
    pub(crate) slot: usize,
    pub(crate) fault: Option<Fault>,
}

impl Served {
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut ServerStream<'_>) -> T) -> T {
        work(&mut self.session.get().stream(self.slot).unwrap())
    }

    pub(crate) fn send_head(&mut self, text: &[u8], is_last: bool) -> Result<(), Error> {
        self.with(|stream| stream.send_head(text, is_last))
    }

    pub(crate) fn send_data(&mut self, data: impl AsRef<[u8]>, is_last: bool) {
        self.with(|stream| stream.send_data(data.as_ref()));
        if is_last {
            self.send_end(b"");
        }
    }

    pub(crate) fn send_end(&mut self, trailers: &[u8]) {
        self.with(|stream| stream.send_end(trailers));
    }

    pub(crate) fn pending(&self) -> usize {
        self.with(|stream| stream.pending())
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.with(|stream| stream.is_cancelled())
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.session.get().remove(self.slot);
    }
}

/// A stream of either role.
pub(crate) trait Receives {
    fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Error>;
    fn release(&mut self);
}

impl Receives for Served {
    fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Error> {
        self.with(|stream| stream.read_body(data))
    }

    fn release(&mut self) {
        self.session.get().stream(self.slot).unwrap().release();
    }
}

impl Receives for Stream {
    fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Error> {
        Self::read_body(self, data)
    }

    fn release(&mut self) {
        Self::release(self);
    }
}
