//! A socket with optional TLS, and a buffer for the output that the socket has not taken yet.

use std::time::Duration;

use rustix::io::Errno;
use rustix::net::AddressFamily;
use rustix::net::sockopt::socket_domain;

use super::buffers::{Buffers, Read};
use super::reactor::Ready;
use super::socket::Socket;
use super::splice::{PipePool, SplicedPart};
use crate::tls::{Handshake, INPUT_LEN, ReadOutcome, Scratch, Session, TlsError};

/// How long a handshake with a client or a server may take in all.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// With more pending output than this, the stream is not read: a peer could pile up responses to TLS key updates.
/// One bulk write always stays below it.
const PENDING_MAX: usize = 2 * INPUT_LEN;

pub(crate) struct Stream {
    pub(crate) socket: Socket,
    /// Allocated when TLS starts or output first has to wait, so a plain relay pays only for the pointer.
    layer: Option<Box<Layer>>,
}

#[derive(Default)]
struct Layer {
    tls: Option<Session>,
    /// Bytes for the socket, already encrypted, of which the first `written` are sent.
    output: Vec<u8>,
    written: usize,
}

#[derive(Debug)]
pub(crate) enum StreamError {
    Socket,
    Tls(TlsError),
}

impl From<Errno> for StreamError {
    fn from(_: Errno) -> Self {
        Self::Socket
    }
}

impl From<TlsError> for StreamError {
    fn from(error: TlsError) -> Self {
        Self::Tls(error)
    }
}

impl Stream {
    pub(crate) fn new(socket: Socket) -> Self {
        Self { socket, layer: None }
    }

    pub(crate) fn start_tls(&mut self, session: Session) {
        self.layer.get_or_insert_default().tls = Some(session);
    }

    /// Drops the TLS session and its pending output.
    pub(crate) fn discard_tls(&mut self) {
        self.layer = None;
    }

    pub(crate) fn tls(&self) -> Option<&Session> {
        self.layer.as_ref()?.tls.as_ref()
    }

    fn tls_mut(&mut self) -> Option<&mut Session> {
        self.layer.as_mut()?.tls.as_mut()
    }

    /// Whether the peer's host has acknowledged none of the last `bytes` that were written.
    pub(crate) fn is_unacknowledged(&self, bytes: u64) -> bool {
        // A Unix socket counts the bytes that its peer has not read yet.
        let is_tcp = socket_domain(self.socket.fd()).is_ok_and(|family| family != AddressFamily::UNIX);
        is_tcp && u64::from(self.socket.unacknowledged()) + self.pending() as u64 >= bytes.max(1)
    }

    /// The number of bytes that wait for the socket to become writable.
    pub(crate) fn pending(&self) -> usize {
        self.layer.as_ref().map_or(0, |layer| layer.output.len() - layer.written)
    }

    /// The memory of the pending output, bytes.
    pub(crate) fn pending_memory(&self) -> usize {
        self.layer.as_ref().map_or(0, |layer| layer.output.capacity())
    }

    /// Whether so much output is pending that the stream must not be read.
    pub(crate) fn is_congested(&self) -> bool {
        self.pending() > PENDING_MAX
    }

    /// Whether a read might return something, by the known state of the socket and of the TLS session.
    pub(crate) fn may_have_input(&self) -> bool {
        self.socket.ready().any(Ready::READ) || self.tls().is_some_and(Session::has_buffered_input)
    }

    /// Feeds the input in `scratch` to the TLS handshake, and sends its output: after an error, that is the alert.
    pub(crate) fn handshake_step(&mut self, scratch: &mut Scratch) -> Result<Handshake, TlsError> {
        let Some(session) = self.tls_mut() else { return Ok(Handshake::Done) };
        let result = session.handshake(scratch);
        // If the socket fails here, the next read finds out.
        let _ = self.send_raw(&scratch.output, false);
        scratch.output.clear();
        result
    }

    /// Reads plaintext into [`Buffers::plain`]. With `needs_close_notify`, a TLS stream that ends without one is an error.
    pub(crate) fn read(
        &mut self,
        buffers: &mut Buffers,
        needs_close_notify: bool,
    ) -> Result<Read, StreamError> {
        self.read_at_most(INPUT_LEN, buffers, needs_close_notify)
    }

    /// Like [`Stream::read`], for at most `limit` bytes, which must not be 0.
    pub(crate) fn read_at_most(
        &mut self,
        limit: usize,
        buffers: &mut Buffers,
        needs_close_notify: bool,
    ) -> Result<Read, StreamError> {
        let Buffers { scratch, plain, .. } = buffers;
        let (socket, plain) = (&mut self.socket, &mut plain[..limit.min(INPUT_LEN)]);
        let Some(session) = self.layer.as_mut().and_then(|layer| layer.tls.as_mut()) else {
            let count = if socket.ready().any(Ready::READ) { socket.recv(plain)? } else { None };
            let eof = count == Some(0) || count.is_some() && socket.is_at_eof();
            return Ok(Read { count: count.unwrap_or(0), eof });
        };
        let mut read = Read::default();
        let result = loop {
            match decrypt(session, scratch, plain, &mut read) {
                Ok(()) if read.eof || read.count == plain.len() => break Ok(()),
                Ok(()) => {}
                // The bytes before the error are passed on first; the session returns the error again.
                Err(_) if read.count > 0 => break Ok(()),
                Err(error) => break Err(error.into()),
            }
            // Half a buffer is worth a write; the rest of a long stream is left for the next read.
            if !socket.ready().any(Ready::READ) || read.count > plain.len() / 2 {
                break Ok(());
            }
            let space = scratch.space();
            let length = space.len().min(plain.len());
            match socket.recv_to_end(&mut space[..length]) {
                Ok(None) => break Ok(()),
                Ok(Some(0)) if !needs_close_notify => read.eof = true,
                Ok(Some(count)) if count > 0 => scratch.filled(count),
                // The bytes before the error are passed on first; the socket returns the error again.
                _ if read.count > 0 => break Ok(()),
                _ => break Err(StreamError::Socket),
            }
        };
        // TLS may have produced an alert, or a response to a key update. If the socket fails here, the next read finds out.
        if !scratch.output.is_empty() {
            let _ = self.send_raw(&scratch.output, false);
            scratch.clear();
        }
        result.map(|()| read)
    }

    /// Writes plaintext, encrypted if the stream has TLS. `is_last` adds a close_notify; the caller shuts the socket down.
    pub(crate) fn write(
        &mut self,
        plain: &[u8],
        is_last: bool,
        scratch: &mut Scratch,
    ) -> Result<(), StreamError> {
        let Some(session) = self.tls_mut() else { return Ok(self.send_raw(plain, is_last)?) };
        if !plain.is_empty() {
            session.write(scratch, plain)?;
        }
        if is_last {
            session.close(scratch);
        }
        let sent = self.send_raw(&scratch.output, is_last);
        scratch.clear();
        Ok(sent?)
    }

    /// Writes `bytes` and then `pipe`, without TLS. Whatever the socket does not take is copied to the
    /// pending output or dropped, so a slow peer holds no pipe. Returns the number of dropped bytes.
    pub(crate) fn write_spliced(
        &mut self,
        bytes: &[u8],
        mut pipe: SplicedPart,
        pipes: &mut PipePool,
    ) -> Result<usize, StreamError> {
        let mut write = || {
            self.send_raw(bytes, true)?;
            if self.pending() == 0 && self.socket.ready().any(Ready::WRITE) {
                pipe.send(&mut self.socket)?;
            }
            if pipe.length() > 0 {
                pipe.keep_rest(&mut self.layer.get_or_insert_default().output)?;
            }
            Ok(pipe.length())
        };
        let written = write();
        pipe.release(pipes);
        written
    }

    /// Sends the pending output and then `bytes`, bypassing TLS, and keeps what the socket does not take.
    pub(crate) fn send_raw(&mut self, bytes: &[u8], has_more: bool) -> Result<(), Errno> {
        self.flush()?;
        let may_send = self.pending() == 0 && self.socket.ready().any(Ready::WRITE) && !bytes.is_empty();
        let count = if may_send { self.socket.send(bytes, has_more)? } else { 0 };
        if count < bytes.len() {
            self.layer.get_or_insert_default().output.extend_from_slice(&bytes[count..]);
        }
        Ok(())
    }

    /// Sends as much of the pending output as the socket takes.
    pub(crate) fn flush(&mut self) -> Result<(), Errno> {
        let Some(layer) = &mut self.layer else { return Ok(()) };
        while layer.written < layer.output.len() && self.socket.ready().any(Ready::WRITE) {
            layer.written += self.socket.send(&layer.output[layer.written..], false)?;
        }
        if layer.written > 0 && layer.written == layer.output.len() {
            // The memory is freed: connections with a backlog are few, and not always the same.
            (layer.output, layer.written) = (Vec::new(), 0);
        }
        Ok(())
    }
}

/// Decrypts the available input, until `plain` is full.
fn decrypt(
    session: &mut Session,
    scratch: &mut Scratch,
    plain: &mut [u8],
    read: &mut Read,
) -> Result<(), TlsError> {
    while read.count < plain.len() {
        match session.read(scratch, &mut plain[read.count..])? {
            ReadOutcome::Bytes(count) => read.count += count,
            ReadOutcome::NeedsInput => break,
            ReadOutcome::Closed => {
                read.eof = true;
                break;
            }
        }
    }
    Ok(())
}
