//! The relay of connections with layers: see layers.rs.

use rustix::io::Errno;

use super::broken::Remaining;
use super::connect::report_broken;
use super::connection::{Connection, Outcome, Stage};
use super::course::phase_of;
use super::layers::{Buffers, Direction, Layers, Plain, Stop};
use super::local::Local;
use super::slots::Key;
use super::trace;
use crate::ending::{By, Phase};
use crate::http::Refusal;

/// Reads of one direction before the other connections of the worker get their turn: 2 MiB.
const READS_PER_TURN: usize = 8;

/// The result of a turn for one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moved {
    /// It waits for a socket.
    Blocked,
    /// It could go on.
    More,
    /// It has ended.
    Over,
}

/// Bytes that were moved in a turn.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    up: u64,
    down: u64,
    progressed: bool,
}

/// Why a direction cannot go on.
enum Broken {
    /// The client's socket or its TLS has failed.
    Client(Stop),
    /// The server's socket or its TLS has failed.
    Server(Stop),
    /// The HTTP message is refused, and the client gets an answer that says so.
    Http(Refusal),
}

/// The results of both directions: to the server, and to the client.
type Both = (Result<Moved, Broken>, Result<Moved, Broken>);

impl Connection {
    /// Moves what can be moved through the layers.
    pub(super) fn relay_layered(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        let mut layers = self.layers.take()?;
        let mut buffers = local.layer_buffers.take().unwrap_or_default();
        let mut count = Count::default();
        trace::turn(&mut layers, local.now);
        let mut both = self.move_both(&mut layers, &mut buffers, &mut count);
        if let Some(filter) = &mut layers.filter
            && !local.heads.account(&mut layers.long_head, filter.held())
            && let Err(refusal) = filter.refuse_head()
        {
            both.0 = Err(Broken::Http(refusal));
        }
        buffers.scratch.clear();
        if count.progressed {
            self.count(count.up, count.down, key, local);
            if let Some(filter) = &mut layers.filter {
                self.course.follow(filter, local.now, self.service.state.shard(local.worker.index));
            }
            trace::tell_answered(self, &mut layers, key, local);
        }
        let outcome = self.decide_layered(both, &mut layers, &mut buffers, key, local);
        buffers.scratch.clear();
        local.layer_buffers = Some(buffers);
        self.layers = Some(layers);
        outcome
    }

    /// Decides how the connection continues after a turn.
    fn decide_layered(
        &mut self,
        both: Both,
        layers: &mut Layers,
        buffers: &mut Buffers,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        let waiting = layers.client.outbox.len() + layers.server.outbox.len();
        match both {
            _ if layers.refused => self.flush_and_linger(layers, key, local),
            (Err(Broken::Http(refusal)), _) | (_, Err(Broken::Http(refusal))) => {
                self.refuse_message(&refusal, layers, buffers, key, local)
            }
            (Err(Broken::Client(why)), _) | (_, Err(Broken::Client(why))) => {
                if let Stop::Tls(error) = why {
                    local.worker.report_failed_handshake(
                        &self.service,
                        self.peer,
                        &error.to_string(),
                        local.now,
                    );
                }
                Some(Outcome::Aborted)
            }
            (Ok(Moved::Over), Ok(Moved::Over)) => Some(Outcome::Finished),
            _ if self.is_client_gone(layers.server.outbox.len()) => Some(Outcome::Aborted),
            (Err(Broken::Server(why)), down) => {
                self.report_tls(&why, local);
                self.server_lost(down, layers, buffers, key, local)
            }
            (_, down) if down.is_err() || self.is_broken || self.is_server_gone() => {
                self.server_lost(down, layers, buffers, key, local)
            }
            _ if self.may_close() && waiting == 0 => Some(Outcome::Closed),
            (Ok(Moved::More), _) | (_, Ok(Moved::More)) => {
                self.requeue(key, local);
                None
            }
            (_, Ok(Moved::Over)) if waiting + self.up.backlog() == 0 => {
                self.server_closed(layers, buffers, key, local)
            }
            _ => None,
        }
    }

    /// Handles a server that has closed the connection with nothing on its way to it. If the client has all
    /// its answers, its connection is closed, too.
    fn server_closed(
        &mut self,
        layers: &mut Layers,
        buffers: &mut Buffers,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        let has_all = layers.filter.as_ref().is_some_and(|filter| filter.is_idle());
        if has_all && !self.service.settings.quirks.counts_to_the_end {
            // A server may have closed one direction only, and expect an orderly end of the other.
            if let Some(server) = &mut self.server {
                let _ = layers.server.write(server, b"", true, &mut buffers.scratch);
            }
            return self.begin_lingering(key, local);
        }
        if self.lease.is_some() {
            self.server_has_ended(key, local);
        }
        None
    }

    fn move_both(&mut self, layers: &mut Layers, buffers: &mut Buffers, count: &mut Count) -> Both {
        if layers.refused {
            return (Ok(Moved::Blocked), Ok(Moved::Blocked));
        }
        let up = if self.is_broken { Ok(Moved::Blocked) } else { self.move_up(layers, buffers, count) };
        if let Some(server) = &self.server {
            self.course.note_closes(&self.up, &self.down, server);
        }
        let down = match up {
            Err(Broken::Client(_) | Broken::Http(_)) => Ok(Moved::Blocked),
            // A server may answer before it has received the whole request, and reset the rest (413). The
            // answer is there to be read.
            _ => self.move_down(layers, buffers, count),
        };
        (up, down)
    }

    fn move_up(
        &mut self,
        layers: &mut Layers,
        buffers: &mut Buffers,
        count: &mut Count,
    ) -> Result<Moved, Broken> {
        let Some(server) = self.server.as_mut() else { return Err(Broken::Server(Stop::Socket)) };
        let Layers { client: from, server: to, filter, .. } = layers;
        for _ in 0..READS_PER_TURN {
            let waiting = to.outbox.len();
            to.outbox.flush(server).map_err(of_server)?;
            count.progressed |= to.outbox.len() < waiting;
            if !to.outbox.is_empty() {
                return Ok(Moved::Blocked);
            }
            if self.up.has_input_ended() {
                if !self.up.is_over() {
                    if !self.down.is_over() {
                        server.shut().map_err(of_server)?;
                    }
                    self.up.passed_end_on();
                }
                return Ok(Moved::Over);
            }
            // A client whose last request is refused is told after the answers to the requests before.
            let is_unwanted = filter.as_ref().is_some_and(|filter| !filter.wants_requests());
            let has_more = self.up.backlog() > 0 || from.may_have_more(&self.client);
            if is_unwanted || from.is_clogged() || !has_more {
                return Ok(Moved::Blocked);
            }
            let got = match self.up.take_kept() {
                Some(first) => buffers.recall(&first),
                None => from.read(&mut self.client, buffers, false).map_err(Broken::Client)?,
            };
            if got == (Plain { count: 0, ended: false }) {
                continue;
            }
            let (bytes, scratch, refusal) = buffers.edit(filter.as_deref_mut(), Direction::Up, got);
            if let Some(refusal) = refusal {
                return Err(Broken::Http(refusal));
            }
            if let (Some(observer), false) = (&self.service.observer, bytes.is_empty()) {
                observer.chunk(self.peer, self.position as usize, bytes);
            }
            count.up += bytes.len() as u64;
            count.progressed = true;
            to.write(server, bytes, got.ended, scratch).map_err(Broken::Server)?;
            if got.ended {
                self.up.end_of_input();
            }
        }
        Ok(Moved::More)
    }

    fn move_down(
        &mut self,
        layers: &mut Layers,
        buffers: &mut Buffers,
        count: &mut Count,
    ) -> Result<Moved, Broken> {
        let Some(server) = self.server.as_mut() else { return Err(Broken::Server(Stop::Socket)) };
        let Layers { client: to, server: from, filter, .. } = layers;
        for _ in 0..READS_PER_TURN {
            let waiting = to.outbox.len();
            to.outbox.flush(&mut self.client).map_err(of_client)?;
            count.progressed |= to.outbox.len() < waiting;
            if !to.outbox.is_empty() {
                return Ok(Moved::Blocked);
            }
            if self.down.has_input_ended() {
                if !self.down.is_over() {
                    if !self.up.is_over() {
                        self.client.shut().map_err(of_client)?;
                    }
                    self.down.passed_end_on();
                }
                return Ok(Moved::Over);
            }
            if from.is_clogged() || !from.may_have_more(server) {
                return Ok(Moved::Blocked);
            }
            // If a server's TLS ends without a close_notify, the answer may have been cut off. When HTTP
            // shows that the answer is complete, that does not matter.
            let strict = !filter.as_ref().is_some_and(|filter| filter.is_at_rest());
            let got = from.read(server, buffers, strict).map_err(Broken::Server)?;
            if got == (Plain { count: 0, ended: false }) {
                continue;
            }
            let (bytes, scratch, refusal) = buffers.edit(filter.as_deref_mut(), Direction::Down, got);
            count.down += bytes.len() as u64;
            count.progressed = true;
            let ended = got.ended && refusal.is_none();
            to.write(&mut self.client, bytes, ended, scratch).map_err(Broken::Client)?;
            if let Some(refusal) = refusal {
                if got.ended && refusal.status == 502 && self.course.first_to_close() == By::Client {
                    self.course.blame(By::Client, Phase::Answer);
                }
                return Err(Broken::Http(refusal));
            }
            if got.ended {
                self.down.end_of_input();
            }
        }
        Ok(Moved::More)
    }

    /// Handles a failed server. A client that has all its answers gets time to read them; any other gets what
    /// has arrived.
    fn server_lost(
        &mut self,
        went_down: Result<Moved, Broken>,
        layers: &mut Layers,
        buffers: &mut Buffers,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        if layers.filter.as_ref().is_some_and(|filter| filter.has_answered()) {
            return self.end_with(b"", layers, buffers, key, local);
        }
        if let (Some(filter), By::Client) = (&layers.filter, self.course.first_to_close()) {
            self.course.blame(By::Client, phase_of(filter));
        }
        let rest = match went_down {
            Ok(Moved::More) => Remaining::More,
            Ok(Moved::Blocked) => Remaining::Blocked,
            Ok(Moved::Over) => Remaining::Over,
            Err(Broken::Server(why)) => {
                self.report_tls(&why, local);
                Remaining::CutOff
            }
            Err(_) => Remaining::CutOff,
        };
        if matches!(rest, Remaining::Over | Remaining::CutOff)
            && let Some(refusal) = layers.filter.as_mut().and_then(|filter| filter.unanswered())
        {
            return self.refuse_message(&refusal, layers, buffers, key, local);
        }
        self.deliver(rest, key, local)
    }

    /// Ends the connection with an error response. If the client had given up, there is no failure to report. The response
    /// is sent all the same, because the client may have closed only its own direction.
    fn refuse_message(
        &mut self,
        refusal: &Refusal,
        layers: &mut Layers,
        buffers: &mut Buffers,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        if self.course.known_end().is_none_or(|end| end.by != By::Client) {
            local.worker.refused(&self.service, self.peer, refusal.reason, local.now);
            trace::tell_refused(self, layers, refusal, key, local);
        }
        self.end_with(&refusal.response, layers, buffers, key, local)
    }

    /// Reports an error of TLS, unless the client had closed first: many servers then close without a close_notify.
    fn report_tls(&self, why: &Stop, local: &Local) {
        if let (Stop::Tls(error), By::Server) = (why, self.course.first_to_close()) {
            report_broken(&self.service, self.position as usize, &local.worker, local.now, error);
        }
    }

    /// Sends the client `words` and closes its side. The server is reset: it may have half a request.
    pub(super) fn end_with(
        &mut self,
        words: &[u8],
        layers: &mut Layers,
        buffers: &mut Buffers,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        layers.refused = true;
        if let Some(server) = self.server.take() {
            server.abort();
        }
        self.release_lease(local);
        self.received += words.len() as u64;
        match layers.client.write(&mut self.client, words, true, &mut buffers.scratch) {
            Ok(()) => self.flush_and_linger(layers, key, local),
            Err(_) => Some(Outcome::Aborted),
        }
    }

    /// Writes what is left for the client, and then closes its side.
    pub(super) fn flush_and_linger(
        &mut self,
        layers: &mut Layers,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        let flushed: Result<(), Errno> = layers.client.outbox.flush(&mut self.client);
        match flushed {
            Err(_) => Some(Outcome::Aborted),
            Ok(()) if layers.client.outbox.is_empty() => self.begin_lingering(key, local),
            Ok(()) => {
                self.stage = Stage::Relaying;
                None
            }
        }
    }
}

fn of_client(error: Errno) -> Broken {
    Broken::Client(error.into())
}

fn of_server(error: Errno) -> Broken {
    Broken::Server(error.into())
}
