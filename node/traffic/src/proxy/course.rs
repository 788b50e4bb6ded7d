//! The course of a connection: when its steps were, and who ended it. This is counted for every service; where there is a log, its lines
//! (trace.rs) say the same.

use std::io::ErrorKind;

use cygnet_ha::time::Time;

use super::connect::Failure;
use super::connection::{Connection, Outcome, Stage};
use super::half::Half;
use super::reactor::Ready;
use super::side::Side;
use crate::balance::{NoServer, QueueEnd};
use crate::ending::{By, End, Phase};
use crate::http::Filter;
use crate::plan::ServiceShard;

/// What is remembered of each connection, so it is small.
#[derive(Debug, Default)]
pub(super) struct Course {
    begun: Time,
    /// When the step began that is in progress: the connects, or the wait for an answer.
    step: Time,
    in_step: bool,
    /// How the last connect failed.
    failure: Option<By>,
    /// Who ended it, as far as that was known before its end.
    end: Option<End>,
    /// The client's end of input was passed on while the server was still open. Servers take that for an abort.
    client_closed_first: bool,
}

impl Course {
    pub(super) fn begin(&mut self, now: Time) {
        self.begun = now;
    }

    fn step(&mut self, now: Time) {
        if !self.in_step {
            (self.step, self.in_step) = (now, true);
        }
    }

    /// There is a server for it, or another one after a connect that failed.
    pub(super) fn is_chosen(&mut self, now: Time) {
        self.step(now);
    }

    /// `is_http`: an answer is awaited from each request on, and not from now on.
    pub(super) fn is_connected(&mut self, now: Time, is_http: bool, shard: &ServiceShard) {
        shard.connect.add(now.since(self.step));
        (self.step, self.in_step) = (now, !is_http);
    }

    /// The server has sent something, in a service without HTTP.
    pub(super) fn is_answered(&mut self, now: Time, shard: &ServiceShard) {
        if std::mem::take(&mut self.in_step) {
            shard.first_byte.add(now.since(self.step));
        }
    }

    /// Looks what a turn has brought for the requests.
    pub(super) fn follow(&mut self, filter: &mut Filter, now: Time, shard: &ServiceShard) {
        if filter.has_begun_an_answer() {
            self.step(now);
            self.is_answered(now, shard);
        }
        if filter.awaits_an_answer() {
            self.step(now);
        }
    }

    pub(super) fn has_failed(&mut self, failure: &Failure) {
        self.failure = Some(match failure {
            Failure::Local(_) => By::Exhausted,
            Failure::Server(error) if error.kind() == ErrorKind::TimedOut => By::SilentServer,
            Failure::Server(_) => By::Server,
        });
    }

    /// Notes the order in which the sides close. To be called after bytes have moved to the server, and before it is read.
    pub(super) fn note_closes(&mut self, up: &Half, down: &Half, server: &Side) {
        self.client_closed_first |=
            up.is_over() && !down.has_input_ended() && !server.ready().any(Ready::END.with(Ready::ERROR));
    }

    /// The side to blame when the server closes or fails: the client, if that had closed before.
    pub(super) fn first_to_close(&self) -> By {
        if self.client_closed_first { By::Client } else { By::Server }
    }

    /// Says who ended a connection before that shows. The first word counts.
    pub(super) fn blame(&mut self, by: By, phase: Phase) {
        self.end.get_or_insert(End::new(by, phase));
    }

    /// Who is to blame where no server takes a client. `is_local`: an error of this node kept it from trying one.
    pub(super) fn blame_refusal(&mut self, why: &NoServer, is_local: bool) {
        let (by, phase) = match (self.failure, why.queue) {
            _ if why.denied || why.rate_limited.is_some() => (By::Proxy, Phase::Request),
            (_, Some(QueueEnd::TooLong(_))) => (By::SilentServer, Phase::Queue),
            (_, Some(QueueEnd::Full)) => (By::Proxy, Phase::Queue),
            _ if why.no_place => (By::Proxy, Phase::Connect),
            _ if is_local => (By::Exhausted, Phase::Connect),
            (failure, None) => (failure.unwrap_or(By::Server), Phase::Connect),
        };
        self.blame(by, phase);
    }

    /// Who ended it, if that is known already.
    pub(super) fn known_end(&self) -> Option<End> {
        self.end
    }

    /// Counts a connection that has ended.
    pub(super) fn count(&self, end: End, now: Time, shard: &ServiceShard) {
        shard.has_ended(now.since(self.begun), end);
    }
}

/// How requests end that are answered.
pub(super) fn proper_end(connection: &Connection) -> End {
    if connection.needs_no_server() { End::new(By::Answered, Phase::Request) } else { End::PROPER }
}

/// Who has ended a connection. `stage`: what it was doing.
pub(super) fn ending(connection: &Connection, outcome: Outcome, stage: Stage) -> End {
    let filter = connection.layers.as_ref().and_then(|layers| layers.filter.as_deref());
    match connection.course.known_end() {
        Some(end) => end,
        // Whoever closes it between two requests takes nothing from anybody.
        None if filter.is_some_and(Filter::has_answered) => End::PROPER,
        None => {
            filter.and_then(|filter| unfinished_request(connection, filter, outcome)).unwrap_or_else(|| {
                judge(outcome, stage, owes_a_response(connection, filter), proper_end(connection))
            })
        }
    }
}

/// The end of a request that lacks its whole response because a side has closed.
fn unfinished_request(connection: &Connection, filter: &Filter, outcome: Outcome) -> Option<End> {
    let first = connection.course.first_to_close();
    let by = match outcome {
        _ if !filter.lacks_an_answer() => return None,
        Outcome::Finished | Outcome::Closed if connection.down.has_input_ended() => first,
        Outcome::Finished | Outcome::Closed | Outcome::Aborted => By::Client,
        Outcome::TimedOut if first == By::Client => By::Client,
        Outcome::TimedOut | Outcome::Refused | Outcome::Cut => return None,
    };
    Some(End::new(by, phase_of(filter)))
}

/// The phase of a request in progress.
pub(super) fn phase_of(filter: &Filter) -> Phase {
    if filter.awaits_an_answer() { Phase::Answer } else { Phase::Data }
}

/// Whether a request waits for the server, and not for a client that has stopped sending its body or reading the response.
fn owes_a_response(connection: &Connection, filter: Option<&Filter>) -> bool {
    filter.is_some_and(|filter| {
        let upload_stalls = filter.awaits_a_body() && connection.pending_up() == 0;
        filter.is_waiting() && !upload_stalls && connection.pending_down() == 0
    })
}

/// Who has ended a connection, where nobody was blamed before. `waits`: a request is without its whole answer.
fn judge(outcome: Outcome, stage: Stage, waits: bool, proper: End) -> End {
    let phase = match stage {
        Stage::Handshake => Phase::Request,
        Stage::Waiting => Phase::Queue,
        Stage::New | Stage::Retrying | Stage::Connecting | Stage::ServerHandshake => Phase::Connect,
        Stage::Relaying | Stage::Dummy => Phase::Data,
        Stage::Lingering => Phase::Rest,
    };
    let by = match outcome {
        // It hung up before it said what it wants.
        Outcome::Finished | Outcome::Closed if stage == Stage::Handshake => By::Client,
        Outcome::Finished | Outcome::Closed => return proper,
        Outcome::Aborted => By::Client,
        Outcome::Refused => By::Proxy,
        Outcome::TimedOut if waits => By::SilentServer,
        Outcome::TimedOut => By::SilentClient,
        Outcome::Cut => By::Operator,
    };
    End::new(by, phase)
}
