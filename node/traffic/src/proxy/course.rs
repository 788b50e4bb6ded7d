//! The course of a connection: when its steps were, and who ended it. This is counted for every service; where there is a log, its lines
//! (trace.rs) say the same.

use std::io::ErrorKind;

use cygnet_ha::time::Time;

use super::connect::Failure;
use super::connection::{Connection, Outcome, Stage};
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
        None if filter.is_some_and(Filter::lacks_an_answer)
            && matches!(outcome, Outcome::Finished | Outcome::Closed) =>
        {
            let by = if connection.down.has_input_ended() { By::Server } else { By::Client };
            let is_headless = filter.is_some_and(Filter::awaits_an_answer);
            End::new(by, if is_headless { Phase::Answer } else { Phase::Data })
        }
        None => judge(outcome, stage, filter.is_some_and(Filter::is_waiting), proper_end(connection)),
    }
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
