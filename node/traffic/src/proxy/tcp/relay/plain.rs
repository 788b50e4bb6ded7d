//! The relay of connections without TLS and HTTP: bytes are copied through the worker's buffer, or spliced through pipes.

use std::net::SocketAddr;

use super::duplex::{Duplex, Flow};
use super::half::{Half, Want};
use crate::observer::Observer;
use crate::proxy::io::proxy_protocol;
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::Socket;
use crate::proxy::io::splice::{BorrowedPipes, PipePool};
use crate::proxy::reporting::stage::{Step, Termination};
use crate::proxy::tcp::client::Client;
use crate::proxy::worker_local::WorkerLocal;

/// Reads of one direction before the other connections of the worker get their turn: 1 MiB copied, some more spliced.
const READS_PER_TURN: usize = 16;
/// The two directions, as indices of their pipes.
const UP: usize = 0;
const DOWN: usize = 1;

#[derive(Default)]
pub(super) struct Plain {
    pipes: Option<Box<BorrowedPipes>>,
}

/// Why a direction cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Error {
    /// The socket that is read has failed.
    Read,
    /// The socket that is written has failed.
    Write,
    /// The client begins with a PROXY protocol header, and is not listed in `accept_proxy`.
    UntrustedProxyHeader,
}

/// One direction during one turn.
struct Pump<'a> {
    direction: usize,
    half: &'a mut Half,
    from: &'a mut Socket,
    to: &'a mut Socket,
    pipes: &'a mut Option<Box<BorrowedPipes>>,
    /// Whether the other direction has finished. Both sockets are then closed at once, which saves a shutdown(2).
    other_finished: bool,
    tap: Option<Tap<'a>>,
    /// Whether to check the next read for a PROXY protocol header.
    refuses_proxy_header: bool,
    bytes_read: u64,
    /// Whether any bytes were read or written.
    progressed: bool,
}

/// An observer of the client's bytes, with the arguments for [`Observer::chunk`].
struct Tap<'a> {
    observer: &'a dyn Observer,
    peer: SocketAddr,
    server: usize,
}

impl Plain {
    pub(super) fn advance(
        &mut self,
        duplex: &mut Duplex,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        let had_pipes = self.pipes.is_some();
        let observer = client.service.observer.as_deref().filter(|observer| observer.wants_chunks());
        let server = duplex.server.position() as usize;
        let mut pump = Pump {
            direction: UP,
            tap: observer.map(|observer| Tap { observer, peer: client.peer, server }),
            refuses_proxy_header: client.is_proxy_header_forbidden(),
            other_finished: duplex.down.is_finished(),
            half: &mut duplex.up,
            from: &mut client.stream.socket,
            to: &mut duplex.server.stream.socket,
            pipes: &mut self.pipes,
            bytes_read: 0,
            progressed: false,
        };
        let up = if duplex.server_failed {
            Ok(Flow::Blocked)
        } else {
            pump.run(&mut local.buffer, &mut local.pipes)
        };
        let (bytes_up, progressed_up) = (pump.bytes_read, pump.progressed);
        if up == Err(Error::UntrustedProxyHeader) {
            return client.refuse_proxy_header(local);
        }
        duplex.record_close_order(client);
        let mut pump = Pump {
            direction: DOWN,
            tap: None,
            refuses_proxy_header: false,
            other_finished: duplex.up.is_finished(),
            half: &mut duplex.down,
            from: &mut duplex.server.stream.socket,
            to: &mut client.stream.socket,
            pipes: &mut self.pipes,
            bytes_read: 0,
            progressed: false,
        };
        let down = pump.run(&mut local.buffer, &mut local.pipes);
        let (bytes_down, progressed_down) = (pump.bytes_read, pump.progressed);
        if progressed_up || progressed_down {
            duplex.count(bytes_up, bytes_down, client, key, local);
        }
        if !had_pipes && self.pipes.is_some() {
            local.pipe_borrowers.push(key);
        }
        let is_up_congested = duplex.up.backlog() > 0 && !duplex.server_failed;
        client.stream.socket.update_interest(is_up_congested, Token::Client(key), &local.reactor);
        duplex.server.stream.socket.update_interest(
            duplex.down.backlog() > 0,
            Token::Server(key),
            &local.reactor,
        );
        next_step((up, down), duplex, client, key, local)
    }

    /// Returns the pipes that were idle since the last call, and whether any are left.
    pub(super) fn release_idle_pipes(&mut self, duplex: &mut Duplex, pool: &mut PipePool) -> bool {
        let Some(pipes) = &mut self.pipes else { return false };
        for (direction, half) in [(UP, &mut duplex.up), (DOWN, &mut duplex.down)] {
            if !pipes.take_used(direction)
                && half.has_empty_pipe()
                && let Some(pipe) = pipes.take(direction)
            {
                half.release_idle_pipe();
                pool.release(pipe, true);
            }
        }
        if pipes.is_empty() {
            self.pipes = None;
        }
        self.pipes.is_some()
    }

    /// Returns all pipes, at the end of the relay.
    pub(super) fn release_pipes(&mut self, duplex: &Duplex, pool: &mut PipePool) {
        let Some(mut pipes) = self.pipes.take() else { return };
        for (direction, half) in [(UP, &duplex.up), (DOWN, &duplex.down)] {
            if let Some(pipe) = pipes.take(direction) {
                pool.release(pipe, half.has_empty_pipe());
            }
        }
    }
}

fn next_step(
    (up, down): (Result<Flow, Error>, Result<Flow, Error>),
    duplex: &mut Duplex,
    client: &mut Client,
    key: Key,
    local: &mut WorkerLocal,
) -> Step {
    match (up, down) {
        (Err(Error::Read), _) | (_, Err(Error::Write)) => Step::End(Termination::Aborted),
        (Ok(Flow::Finished), Ok(Flow::Finished)) => Step::End(Termination::Finished),
        _ if duplex.is_client_gone(client, duplex.up.backlog()) => Step::End(Termination::Aborted),
        _ if up.is_err() || down.is_err() || duplex.is_server_gone() => {
            duplex.on_server_failure(down.ok(), client, key, local)
        }
        _ if duplex.may_fast_close(client) => Step::End(Termination::Closed),
        (Ok(Flow::Yielded), _) | (_, Ok(Flow::Yielded)) => {
            client.reschedule(key, local);
            Step::Continue
        }
        (_, Ok(Flow::Finished)) if duplex.up.backlog() == 0 => {
            duplex.on_server_close(client, key, local);
            Step::Continue
        }
        _ => Step::Continue,
    }
}

impl Pump<'_> {
    fn run(&mut self, buffer: &mut [u8], pool: &mut PipePool) -> Result<Flow, Error> {
        for _ in 0..READS_PER_TURN {
            // Write everything that is pending before the next read.
            loop {
                match self.half.want() {
                    Want::Read | Want::Fill => break,
                    Want::Write(_) | Want::Drain(_) if !self.to.ready().any(Ready::WRITE) => {
                        return Ok(Flow::Blocked);
                    }
                    Want::Write(bytes) => {
                        let count = self.to.send(bytes, false).map_err(|_| Error::Write)?;
                        self.half.wrote(count);
                        self.progressed |= count > 0;
                    }
                    Want::Drain(held) => self.drain(held)?,
                    Want::Shutdown => {
                        if !self.other_finished {
                            self.to.shutdown_write().map_err(|_| Error::Write)?;
                        }
                        self.half.finish();
                    }
                    Want::Nothing => return Ok(Flow::Finished),
                }
            }
            if !self.from.ready().any(Ready::READ) {
                return Ok(Flow::Blocked);
            }
            self.choose_copy_or_splice(pool);
            if self.half.want() == Want::Fill { self.fill()? } else { self.copy(buffer)? }
        }
        Ok(Flow::Yielded)
    }

    /// Reads once, and writes as much of that as the destination takes.
    fn copy(&mut self, buffer: &mut [u8]) -> Result<(), Error> {
        let count = match self.from.recv(buffer).map_err(|_| Error::Read)? {
            None => return Ok(()),
            Some(0) => {
                self.half.end_of_input();
                return Ok(());
            }
            Some(count) => count,
        };
        let bytes = &buffer[..count];
        if std::mem::take(&mut self.refuses_proxy_header) && proxy_protocol::has_signature(bytes) {
            return Err(Error::UntrustedProxyHeader);
        }
        self.bytes_read += count as u64;
        self.progressed = true;
        if let Some(Tap { observer, peer, server }) = &self.tap {
            observer.chunk(*peer, *server, bytes);
        }
        let is_last = self.from.is_at_eof();
        let sent = if self.to.ready().any(Ready::WRITE) { self.to.send(bytes, is_last) } else { Ok(0) };
        self.half.received(bytes, buffer.len(), sent.map_err(|_| Error::Write)?);
        if is_last {
            self.half.end_of_input();
        }
        Ok(())
    }

    /// Splices from the source into the empty pipe.
    fn fill(&mut self) -> Result<(), Error> {
        let pipes = self.pipes.as_mut().ok_or(Error::Read)?;
        let pipe = pipes.get(self.direction).ok_or(Error::Read)?;
        match pipe.fill(self.from).map_err(|_| Error::Read)? {
            None => {}
            Some(0) if self.from.ready().any(Ready::FAILED) => return Err(Error::Read),
            // splice(2) also returns 0 at urgent data. The kernel reports urgent data before the end of stream, and
            // the pipe is released then. So 0 after a reported end is the end; otherwise the next recv(2) finds out.
            Some(0) if self.from.ready().any(Ready::READ_CLOSED) => self.half.end_of_input(),
            Some(0) => self.from.mark_ready(Ready::SHORT_READS),
            Some(count) => {
                self.half.filled(count);
                self.bytes_read += count as u64;
                self.progressed = true;
                pipes.mark_used(self.direction);
            }
        }
        Ok(())
    }

    /// Splices up to `held` bytes from the pipe to the destination.
    fn drain(&mut self, held: usize) -> Result<(), Error> {
        let pipes = self.pipes.as_mut().ok_or(Error::Write)?;
        let pipe = pipes.get(self.direction).ok_or(Error::Write)?;
        let count = pipe.drain(self.to, held).map_err(|_| Error::Write)?;
        self.half.drained(count);
        self.progressed |= count > 0;
        pipes.mark_used(self.direction);
        Ok(())
    }

    /// Borrows a pipe when the transfer becomes bulk, and returns it when copying is cheaper or necessary.
    fn choose_copy_or_splice(&mut self, pool: &mut PipePool) {
        // splice(2) cannot pass urgent data on.
        let needs_copy = |socket: &Socket| socket.ready().any(Ready::SHORT_READS);
        if self.half.is_bulk() {
            let may_splice = !needs_copy(self.from) && !needs_copy(self.to) && self.tap.is_none();
            let pipe = if may_splice { pool.acquire() } else { None };
            self.half.set_pipe(pipe.is_some());
            if let Some(pipe) = pipe {
                self.pipes.get_or_insert_default().put(self.direction, pipe);
            }
        } else if (self.half.is_done_with_pipe() || self.half.has_empty_pipe() && needs_copy(self.from))
            && let Some(pipe) = self.pipes.as_mut().and_then(|pipes| pipes.take(self.direction))
        {
            self.half.release_pipe();
            pool.release(pipe, true);
        }
    }
}
