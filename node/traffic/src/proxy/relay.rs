//! Moves bytes from the client to the server and back, until both have ended.

use std::net::SocketAddr;

use cygnet_config::model::FastClose;
use rustix::io::Errno;

use super::announced::is_begun;
use super::broken::Remaining;
use super::connection::{Connection, Outcome};
use super::half::{Half, Want};
use super::local::Local;
use super::naming::NOT_BELIEVED;
use super::reactor::{Ready, Token};
use super::side::Side;
use super::slots::Key;
use super::splice::{Lent, Pipes};
use super::timeouts::TICK;
use crate::observer::Observer;
use crate::plan::ServicePlan;

/// Reads of one direction before the other connections of the worker get their turn: 1 MiB copied, some more
/// spliced.
const READS_PER_TURN: usize = 16;
/// The two directions, as indices.
const UP: usize = 0;
const DOWN: usize = 1;

/// The result of a turn for one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pumped {
    /// It waits for a socket.
    Blocked,
    /// It could go on.
    More,
    /// It has ended.
    Over,
}

/// Which socket of a direction has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    /// The socket that is read from.
    Source,
    /// The socket that is written to.
    Destination,
}

/// One direction with everything that it needs.
struct Direction<'a> {
    which: usize,
    half: &'a mut Half,
    from: &'a mut Side,
    to: &'a mut Side,
    lent: &'a mut Option<Box<Lent>>,
    /// Whether the other direction has ended. Then both sockets are closed at once, and the end need not be
    /// passed on separately.
    other_is_over: bool,
    moved: u64,
    /// Whether any bytes were read or written.
    progressed: bool,
    /// Sees the bytes before they are passed on.
    tap: Option<Tap<'a>>,
    /// Whether a header of the PROXY protocol at the beginning is refused, and was found.
    refuses_header: bool,
    has_header: bool,
}

/// An observer, with what it is told beside the bytes.
struct Tap<'a> {
    observer: &'a dyn Observer,
    peer: SocketAddr,
    server: usize,
}

impl Connection {
    /// Moves what can be moved. When one side aborts, the other is aborted too, so that nobody takes half an
    /// answer for a whole one; but the client first gets what its server had sent before (broken.rs).
    pub(super) fn relay(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        if self.layers.is_some() {
            return self.relay_layered(key, local);
        }
        let had_pipes = self.lent.is_some();
        let tap = self.service.observer.as_deref().filter(|observer| observer.wants_chunks());
        let tap = tap.map(|observer| Tap { observer, peer: self.peer, server: self.position as usize });
        let refuses_header = self.is_suspicious();
        let (client, server) = (&mut self.client, self.server.as_mut()?);
        let mut up = Direction {
            which: UP,
            tap,
            refuses_header,
            has_header: false,
            other_is_over: self.down.is_over(),
            half: &mut self.up,
            from: client,
            to: server,
            lent: &mut self.lent,
            moved: 0,
            progressed: false,
        };
        let went_up =
            if self.is_broken { Ok(Pumped::Blocked) } else { up.pump(&mut local.buffer, &mut local.pipes) };
        let (sent, mut progressed) = (up.moved, up.progressed);
        if up.has_header {
            local.worker.refused(&self.service, self.peer, NOT_BELIEVED, local.now);
            return Some(Outcome::Refused);
        }
        self.course.note_closes(&self.up, &self.down, server);
        let mut down = Direction {
            which: DOWN,
            tap: None,
            refuses_header: false,
            has_header: false,
            other_is_over: self.up.is_over(),
            half: &mut self.down,
            from: server,
            to: client,
            lent: &mut self.lent,
            moved: 0,
            progressed: false,
        };
        let went_down = down.pump(&mut local.buffer, &mut local.pipes);
        let received = down.moved;
        progressed |= down.progressed;
        if progressed {
            self.count(sent, received, key, local);
        }
        if !had_pipes && self.lent.is_some() {
            local.lenders.push(key);
        }
        self.update_interest(key, local);
        self.decide(went_up, went_down, key, local)
    }

    /// Decides how the connection continues after a turn.
    fn decide(
        &mut self,
        went_up: Result<Pumped, Broken>,
        went_down: Result<Pumped, Broken>,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        match (went_up, went_down) {
            (Err(Broken::Source), _) | (_, Err(Broken::Destination)) => Some(Outcome::Aborted),
            (Ok(Pumped::Over), Ok(Pumped::Over)) => Some(Outcome::Finished),
            // Nothing is read from a side that has ended, so no read would find the error.
            _ if self.is_client_gone(self.up.backlog()) => Some(Outcome::Aborted),
            _ if self.is_broken || went_up.is_err() || went_down.is_err() || self.is_server_gone() => {
                let rest = went_down.map_or(Remaining::CutOff, |pumped| match pumped {
                    Pumped::More => Remaining::More,
                    Pumped::Blocked => Remaining::Blocked,
                    Pumped::Over => Remaining::Over,
                });
                self.deliver(rest, key, local)
            }
            _ if self.may_close() => Some(Outcome::Closed),
            (Ok(Pumped::More), _) | (_, Ok(Pumped::More)) => {
                self.requeue(key, local);
                None
            }
            (_, Ok(Pumped::Over)) if self.lease.is_some() && self.up.backlog() == 0 => {
                self.server_has_ended(key, local);
                None
            }
            _ => None,
        }
    }

    /// Stops reports of input from a side whose bytes cannot be passed on.
    fn update_interest(&mut self, key: Key, local: &Local) {
        self.client.update_interest(
            self.up.backlog() > 0 && !self.is_broken,
            Token::Client(key),
            &local.reactor,
        );
        if let Some(server) = &mut self.server {
            server.update_interest(self.down.backlog() > 0, Token::Server(key), &local.reactor);
        }
    }

    pub(super) fn requeue(&mut self, key: Key, local: &mut Local) {
        if !self.queued {
            self.queued = true;
            local.again.push(key);
        }
    }

    /// Whether the client has been reset while nothing is read from it: because it had ended in an orderly
    /// way, because the server takes no more of its bytes (`pending_up`), or because there is no server any
    /// more.
    pub(super) fn is_client_gone(&self, pending_up: usize) -> bool {
        let is_unread = self.up.has_input_ended() || pending_up > 0 || self.is_broken;
        is_unread && self.client.ready().any(Ready::ERROR)
    }

    /// Whether the server has been reset after its orderly end. Without that end there may still be bytes to
    /// read.
    pub(super) fn is_server_gone(&self) -> bool {
        self.down.has_input_ended() && self.server.as_ref().is_some_and(|side| side.ready().any(Ready::ERROR))
    }

    /// Whether one side's end is enough for this service, and everything has been passed on.
    pub(super) fn may_close(&self) -> bool {
        let (client_ended, server_ended) = (self.up.has_input_ended(), self.down.has_input_ended());
        let wanted = match self.service.settings.fast_close {
            FastClose::Off => false,
            FastClose::Up => server_ended,
            FastClose::Down => client_ended,
            FastClose::Both => client_ended || server_ended,
        };
        wanted && self.up.backlog() + self.down.backlog() == 0
    }

    pub(super) fn count(&mut self, sent: u64, received: u64, key: Key, local: &mut Local) {
        local.timeouts.moved(key.index());
        if self.sent + self.received == 0 && sent + received > 0 {
            // Bytes that the server sent in the same turn cannot be an answer to the client's.
            self.service.state.shard(local.worker.index).has_begun(received == 0);
        }
        if self.received == 0 && received > 0 {
            if self.service.http.is_none() {
                self.course.is_answered(local.now, self.service.state.shard(local.worker.index));
            }
            if self.service.is_logged {
                local.traces.is_answered(key, local.now);
            }
        }
        self.sent += sent;
        self.received += received;
        let server = match &self.lease {
            Some(lease) => Some(lease.server()),
            // A server that has closed may have closed one direction only.
            None if self.had_lease => {
                self.service.servers.get(self.position as usize).map(|server| &server.state)
            }
            None => None,
        };
        if let Some(server) = server {
            let shard = server.shard(local.worker.index);
            if sent > 0 {
                shard.to_server.add(sent);
            }
            if received > 0 {
                shard.to_client.add(received);
            }
        }
        // As long as bytes move, a long connection renews the client's sticky entry.
        if self.service.sticky.is_some() && local.timeouts.now() >= self.refresh_at {
            self.refresh_at = local.timeouts.now().saturating_add(refresh_ticks(&self.service));
            local.worker.refresh(&self.service, self.name(), self.position as usize);
        }
    }

    /// Gives unused pipes back; called once a tick. Returns whether some are left.
    pub(super) fn keep_pipes(&mut self, local: &mut Local) -> bool {
        let Some(lent) = &mut self.lent else { return false };
        for (direction, half) in [(UP, &mut self.up), (DOWN, &mut self.down)] {
            if !lent.was_used(direction)
                && half.has_empty_pipe()
                && let Some(pipe) = lent.take(direction)
            {
                half.rest_pipe();
                local.pipes.take_back(pipe, true);
            }
        }
        if lent.is_empty() {
            self.lent = None;
        }
        self.lent.is_some()
    }

    /// Gives all pipes back, at the end of the connection.
    pub(super) fn give_pipes_back(&mut self, local: &mut Local) {
        if let Some(mut lent) = self.lent.take() {
            for (direction, half) in [(UP, &self.up), (DOWN, &self.down)] {
                if let Some(pipe) = lent.take(direction) {
                    local.pipes.take_back(pipe, half.has_empty_pipe());
                }
            }
        }
    }
}

fn source(_: Errno) -> Broken {
    Broken::Source
}

fn destination(_: Errno) -> Broken {
    Broken::Destination
}

/// The ticks after which a connection renews its client's sticky entry.
pub(super) fn refresh_ticks(service: &ServicePlan) -> u32 {
    let ticks_per_second = 1_000 / TICK.as_millis() as u32;
    service.sticky.map_or(u32::MAX, |sticky| sticky.refresh.saturating_mul(ticks_per_second).max(1))
}

impl Direction<'_> {
    /// Moves what can be moved in this direction.
    fn pump(&mut self, buffer: &mut [u8], pipes: &mut Pipes) -> Result<Pumped, Broken> {
        for _ in 0..READS_PER_TURN {
            // Until the next read.
            loop {
                match self.half.want() {
                    Want::Read | Want::Fill => break,
                    Want::Write(bytes) => {
                        if !self.to.ready().any(Ready::WRITE) {
                            return Ok(Pumped::Blocked);
                        }
                        let count = self.to.send(bytes, false).map_err(destination)?;
                        self.half.wrote(count);
                        self.progressed |= count > 0;
                    }
                    Want::Drain(held) => {
                        if !self.to.ready().any(Ready::WRITE) {
                            return Ok(Pumped::Blocked);
                        }
                        self.drain(held)?;
                    }
                    Want::Shutdown => {
                        if !self.other_is_over {
                            self.to.shut().map_err(destination)?;
                        }
                        self.half.passed_end_on();
                    }
                    Want::Nothing => return Ok(Pumped::Over),
                }
            }
            if !self.from.ready().any(Ready::READ) {
                return Ok(Pumped::Blocked);
            }
            self.change_over(pipes);
            if self.half.want() == Want::Fill { self.fill()? } else { self.copy(buffer)? }
        }
        Ok(Pumped::More)
    }

    /// Reads once, and writes as much of that as it can.
    fn copy(&mut self, buffer: &mut [u8]) -> Result<(), Broken> {
        let count = match self.from.recv(buffer).map_err(source)? {
            None => return Ok(()),
            Some(0) => {
                self.half.end_of_input();
                return Ok(());
            }
            Some(count) => count,
        };
        let bytes = &buffer[..count];
        if self.refuses_header && is_begun(bytes) {
            self.has_header = true;
            return Err(Broken::Source);
        }
        self.refuses_header = false;
        self.moved += count as u64;
        self.progressed = true;
        if let Some(Tap { observer, peer, server }) = &self.tap {
            observer.chunk(*peer, *server, bytes);
        }
        let is_last = self.from.has_ended();
        let sent = if self.to.ready().any(Ready::WRITE) { self.to.send(bytes, is_last) } else { Ok(0) };
        self.half.received(bytes, buffer.len(), sent.map_err(destination)?);
        if is_last {
            self.half.end_of_input();
        }
        Ok(())
    }

    fn fill(&mut self) -> Result<(), Broken> {
        let Some(lent) = self.lent.as_mut() else { return Err(Broken::Source) };
        let Some(pipe) = lent.pipe(self.which) else { return Err(Broken::Source) };
        match pipe.fill(self.from).map_err(source)? {
            None => {}
            Some(0) if self.from.ready().any(Ready::FAILED) => return Err(Broken::Source),
            // Urgent data stop a splice just like the end. If the end was reported, urgent data would have
            // been reported before, and the pipe given back. Otherwise the next read finds out.
            Some(0) if self.from.ready().any(Ready::END) => self.half.end_of_input(),
            Some(0) => self.from.is_now(Ready::CAREFUL),
            Some(count) => {
                self.half.filled(count);
                self.moved += count as u64;
                self.progressed = true;
                lent.is_used(self.which);
            }
        }
        Ok(())
    }

    fn drain(&mut self, held: usize) -> Result<(), Broken> {
        let Some(lent) = self.lent.as_mut() else { return Err(Broken::Destination) };
        let Some(pipe) = lent.pipe(self.which) else { return Err(Broken::Destination) };
        let count = pipe.drain(self.to, held).map_err(destination)?;
        self.half.drained(count);
        self.progressed |= count > 0;
        lent.is_used(self.which);
        Ok(())
    }

    /// Changes between copying and splicing.
    fn change_over(&mut self, pipes: &mut Pipes) {
        // Splicing cannot pass urgent data on.
        let is_careful = |side: &Side| side.ready().any(Ready::CAREFUL);
        if self.half.is_bulk() {
            let careful = is_careful(self.from) || is_careful(self.to);
            let pipe = if careful || self.tap.is_some() { None } else { pipes.lend() };
            self.half.take_pipe(pipe.is_some());
            if let Some(pipe) = pipe {
                self.lent.get_or_insert_default().put(self.which, pipe);
            }
        } else if (self.half.is_done_with_pipe() || self.half.has_empty_pipe() && is_careful(self.from))
            && let Some(pipe) = self.lent.as_mut().and_then(|lent| lent.take(self.which))
        {
            self.half.give_pipe();
            pipes.take_back(pipe, true);
        }
    }
}
