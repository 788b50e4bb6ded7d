//! The stage of services that respond without a server: redirects to HTTPS, and the fixed page of `dummy`.

use std::time::Duration;

use super::client::Client;
use super::head_deadline::HeadDeadline;
use crate::ending::{By, End, Phase};
use crate::http::{Exchanges, HEAD_TIMEOUT, Redirects, Refusal};
use crate::proxy::io::buffers::{Buffers, Read};
use crate::proxy::io::slots::Key;
use crate::proxy::io::stream::StreamError;
use crate::proxy::reporting::stage::{Close, Step, Termination};
use crate::proxy::worker_local::WorkerLocal;

/// The longest idle timeout of a client that is redirected: its next request belongs on another connection.
const REDIRECT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Reads before the other connections of the worker get their turn.
const READS_PER_TURN: usize = 8;
/// The response of a `dummy` service, the same as Pen's.
const DUMMY_PAGE: &[u8] =
    b"HTTP/1.1 200 OK\r\nContent-Length: 15\r\nContent-Type: text/html\r\n\r\nUlric was here.";

pub(super) enum LocalResponse {
    Redirect(Box<Redirect>),
    /// Has the bytes that were read during the handshake.
    Dummy(Vec<u8>),
}

pub(super) struct Redirect {
    requests: Redirects,
    deadline: HeadDeadline,
    /// Bytes that were read during the handshake.
    early_data: Vec<u8>,
    /// The share of the head budget that an incomplete request takes.
    charged: u32,
    client_eof: bool,
}

impl LocalResponse {
    pub(super) fn start(early_data: Vec<u8>, client: &Client, key: Key, local: &mut WorkerLocal) -> Self {
        let service = &client.service;
        let idle_timeout = service.settings.idle_timeout;
        if !service.http.as_ref().is_some_and(|http| http.redirects()) {
            local.timeouts.set(key.index(), idle_timeout);
            return Self::Dummy(early_data);
        }
        local.timeouts.set(key.index(), Some(redirect_idle_timeout(client)));
        let mut requests = Redirects::default();
        requests.exchanges = service.is_logged.then(|| local.log.new_exchanges());
        let deadline = HeadDeadline::default();
        Self::Redirect(Box::new(Redirect { requests, deadline, early_data, charged: 0, client_eof: false }))
    }

    /// Responds to the requests that have arrived.
    pub(super) fn advance(&mut self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Step {
        let step = match self {
            Self::Redirect(redirect) => redirect.advance(client, key, local),
            Self::Dummy(early_data) => {
                local.with_buffers(|buffers, _| send_dummy_page(early_data, client, buffers))
            }
        };
        step.unwrap_or(Step::End(Termination::Aborted))
    }

    pub(super) fn on_timeout(&mut self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Step {
        match self {
            Self::Redirect(redirect) if redirect.deadline.has_passed(local.now) => {
                redirect.refuse_late_head(client, key, local)
            }
            Self::Redirect(_) | Self::Dummy(_) => Step::End(Termination::TimedOut),
        }
    }

    pub(super) fn client_eof(&self) -> bool {
        matches!(self, Self::Redirect(redirect) if redirect.client_eof)
    }

    pub(super) fn release(&mut self, local: &mut WorkerLocal) {
        if let Self::Redirect(redirect) = self {
            local.head_budget.charge(&mut redirect.charged, 0);
        }
    }

    pub(super) fn take_exchanges(&mut self) -> Option<Box<Exchanges>> {
        match self {
            Self::Redirect(redirect) => redirect.requests.exchanges.take(),
            Self::Dummy(_) => None,
        }
    }
}

impl Redirect {
    fn advance(
        &mut self,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Result<Step, StreamError> {
        if let Some(exchanges) = &mut self.requests.exchanges {
            exchanges.set_time(local.now);
        }
        self.requests.unix = local.worker.clock.unix();
        let step = local.with_buffers(|buffers, local| self.respond(client, buffers, key, local));
        if let Some(exchanges) = &mut self.requests.exchanges {
            local.log.completed_requests(&client.log_subject(key, None), exchanges);
        }
        if let Some(refusal) = self.requests.refusal.take() {
            self.report(&refusal, By::Proxy, client, key, local);
        }
        local.timeouts.touch(key.index());
        let step = step?;
        // The bytes of the responses so far tell one head from the next.
        let head =
            (self.requests.is_within_head() && client.stream.pending() == 0).then_some(client.bytes_out);
        self.deadline.update(head, &client.service, Some(redirect_idle_timeout(client)), key, local);
        if matches!(step, Step::Continue) && self.deadline.has_passed(local.now) {
            return Ok(self.refuse_late_head(client, key, local));
        }
        let is_within_budget = local.head_budget.charge(&mut self.charged, self.requests.held());
        Ok(if is_within_budget { step } else { Step::End(Termination::Refused) })
    }

    fn respond(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Result<Step, StreamError> {
        for _ in 0..READS_PER_TURN {
            client.stream.flush()?;
            if client.stream.pending() > 0 {
                return Ok(Step::Continue);
            }
            let read = if !self.early_data.is_empty() {
                buffers.replay(&std::mem::take(&mut self.early_data))
            } else if client.stream.may_have_input() {
                client.stream.read(buffers, false)?
            } else {
                return Ok(Step::Continue);
            };
            let (responses, scratch, keep_alive) = buffers.redirect(&mut self.requests, read);
            let is_last = read.eof || !keep_alive;
            client.bytes_in += read.count as u64;
            client.bytes_out += responses.len() as u64;
            let shard = client.service.state.shard(local.worker.index);
            shard.local_from_client.add(read.count as u64);
            shard.local_to_client.add(responses.len() as u64);
            if !responses.is_empty() || is_last {
                client.stream.write(responses, is_last, scratch)?;
            }
            if is_last {
                self.client_eof = read.eof;
                return Ok(Step::Close(Close::Flush));
            }
        }
        client.reschedule(key, local);
        Ok(Step::Continue)
    }

    fn refuse_late_head(&mut self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Step {
        let refusal = Refusal::new(HEAD_TIMEOUT, true).dated(local.worker.clock.unix());
        self.report(&refusal, By::ClientTimeout, client, key, local);
        local.timeouts.set(key.index(), Some(redirect_idle_timeout(client)));
        Step::Close(Close::Respond(refusal.response.into()))
    }

    /// Records the event and the line in the log for a refused request.
    fn report(&mut self, refusal: &Refusal, by: By, client: &mut Client, key: Key, local: &mut WorkerLocal) {
        client.report_http_refusal(refusal, None, local);
        client.lifecycle.blame(by, Phase::Request);
        if let Some(exchanges) = self.requests.exchanges.take() {
            let (end, response) = (End::new(by, Phase::Request), (refusal.status, refusal.response.len()));
            local.log.refused_request(&client.log_subject(key, None), exchanges, end, response, local.now);
        }
    }
}

fn redirect_idle_timeout(client: &Client) -> Duration {
    client.service.settings.idle_timeout.unwrap_or(Duration::MAX).min(REDIRECT_IDLE_TIMEOUT)
}

/// Responds to any input with the page.
fn send_dummy_page(
    early_data: &[u8],
    client: &mut Client,
    buffers: &mut Buffers,
) -> Result<Step, StreamError> {
    client.stream.flush()?;
    let read =
        if early_data.is_empty() { client.stream.read(buffers, false)? } else { buffers.replay(early_data) };
    match read {
        Read { count: 0, eof: false } => Ok(Step::Continue),
        Read { count: 0, eof: true } => Ok(Step::End(Termination::Closed)),
        Read { count, .. } => {
            client.stream.write(DUMMY_PAGE, true, &mut buffers.scratch)?;
            client.bytes_in += count as u64;
            client.bytes_out += DUMMY_PAGE.len() as u64;
            Ok(Step::Close(Close::Flush))
        }
    }
}
