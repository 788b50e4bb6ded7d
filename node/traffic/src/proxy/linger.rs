//! Lingering close: a client whose server has closed first gets time to read what is on its way.

use std::time::Duration;

use super::connection::{Connection, Outcome, Stage};
use super::layers::Stop;
use super::local::Local;
use super::reactor::{Ready, Token};
use super::slots::Key;
use super::trace;

/// How long to wait for the client's end.
const LINGER_TIME: Duration = Duration::from_secs(2);
/// How long a client may be idle after its server has closed the connection. It could still send something to
/// a server that has closed one direction only, which is rare; clients that keep connections for reuse notice
/// the end at their next request.
const HALF_CLOSED_TIME: Duration = Duration::from_secs(60);
/// Reads that are discarded before the other connections of the worker get their turn.
const READS_PER_TURN: usize = 4;
/// The answer of a service without servers, as Pen gives it.
const PAGE: &[u8] =
    b"HTTP/1.1 200 OK\r\nContent-Length: 15\r\nContent-Type: text/html\r\n\r\nUlric was here.";

impl Connection {
    /// Shuts the client's connection down, and waits a little for its end.
    pub(super) fn begin_lingering(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        (self.server, self.stage, self.is_broken) = (None, Stage::Lingering, false);
        self.release_lease(local);
        self.give_pipes_back(local);
        if !self.down.is_over() && self.client.shut().is_err() {
            return Some(Outcome::Aborted);
        }
        local.timeouts.set(key.index(), Some(LINGER_TIME));
        self.linger(key, local)
    }

    /// Discards input until the time is over, because closing with unread input sends a reset. A client may
    /// send a lot before it learns that nobody reads it.
    pub(super) fn linger(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        match self.discard_input(key, local) {
            outcome if self.is_broken => outcome,
            Some(_) => Some(Outcome::Closed),
            None => self.up.has_input_ended().then_some(Outcome::Finished),
        }
    }

    /// Discards what the client sends, up to its end.
    pub(super) fn discard_input(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        for _ in 0..READS_PER_TURN {
            if self.up.has_input_ended() || !self.client.ready().any(Ready::READ) {
                // Reports of input may have been stopped because the server took no more.
                self.client.update_interest(false, Token::Client(key), &local.reactor);
                return None;
            }
            match self.client.recv_to_end(&mut local.buffer) {
                Ok(Some(0)) => self.up.end_of_input(),
                Ok(Some(count)) if self.service.is_logged => trace::tell_late(self, count, key, local),
                Ok(_) => {}
                Err(_) => return Some(Outcome::Aborted),
            }
        }
        self.requeue(key, local);
        None
    }

    /// Handles the end of that time. A client that is still reading gets more.
    pub(super) fn linger_timeout(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        if self.is_broken {
            return Some(Outcome::Aborted);
        }
        let left = self.client.on_its_way();
        if !self.takes_more(left) {
            return Some(Outcome::Closed);
        }
        local.timeouts.set(key.index(), Some(HALF_CLOSED_TIME));
        None
    }

    /// Releases the lease when the server has closed the connection and nothing waits to be written.
    pub(super) fn server_has_ended(&mut self, key: Key, local: &mut Local) {
        if self.service.settings.quirks.counts_to_the_end {
            return;
        }
        self.release_lease(local);
        let limit =
            self.service.settings.idle_timeout.map_or(HALF_CLOSED_TIME, |limit| limit.min(HALF_CLOSED_TIME));
        local.timeouts.set(key.index(), Some(limit));
    }

    /// Handles a timeout after the server has closed the connection. A client that reads slowly keeps its
    /// usual time.
    pub(super) fn half_closed_timeout(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        let left = self.client.on_its_way();
        if !self.takes_more(left) {
            return Some(Outcome::Closed);
        }
        local.timeouts.set(key.index(), self.service.settings.idle_timeout);
        None
    }

    /// Answers anything that the client sends with the page.
    pub(super) fn answer_dummy(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        // If it has no layers yet, empty ones change nothing.
        let mut layers = self.layers.take().unwrap_or_default();
        let mut buffers = local.layer_buffers.take().unwrap_or_default();
        let mut answer = || -> Result<Option<usize>, Stop> {
            layers.client.outbox.flush(&mut self.client)?;
            let got = layers.client.read(&mut self.client, &mut buffers, false)?;
            if got.count == 0 {
                return Ok(got.ended.then_some(0));
            }
            layers.client.write(&mut self.client, PAGE, true, &mut buffers.scratch)?;
            Ok(Some(got.count))
        };
        let answered = answer();
        buffers.scratch.clear();
        local.layer_buffers = Some(buffers);
        let outcome = match answered {
            Ok(None) => None,
            Ok(Some(0)) => Some(Outcome::Closed),
            Ok(Some(count)) => {
                self.sent += count as u64;
                self.received += PAGE.len() as u64;
                layers.refused = true;
                self.flush_and_linger(&mut layers, key, local)
            }
            Err(_) => Some(Outcome::Aborted),
        };
        self.layers = Some(layers);
        outcome
    }
}
