//! The stage in which a relay has its client, and its [`Upstream`] is not connected yet.

use std::sync::Arc;

use super::client::Client;
use crate::http::{NO_SERVER, Refusal};
use crate::plan::Plan;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::reporting::events;
use crate::proxy::reporting::failures::Failed;
use crate::proxy::reporting::stage::{Close, Stage, Status, Step, Termination};
use crate::proxy::upstream::{Progress, Unavailable, Upstream};
use crate::proxy::worker_local::WorkerLocal;

pub(super) struct Connecting {
    /// Boxed, because it is larger than all the state of an established connection.
    upstream: Box<Upstream>,
    /// Bytes that were read during the handshake; the server gets them first.
    early_data: Vec<u8>,
    /// Whether the client's input ended while its request was read for the log.
    client_eof: bool,
}

impl Connecting {
    pub(super) fn start(
        early_data: Vec<u8>,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> (Self, Progress) {
        if client.service.has_same_port {
            client.read_port();
        }
        let downstream = &mut client.as_downstream(key, &early_data);
        let mut upstream = Box::new(Upstream::new(downstream, local));
        let progress = upstream.begin(downstream, local);
        (Self { upstream, early_data, client_eof: false }, progress)
    }

    /// Ends the connection if the client has gone. Its input stays in the socket until the relay starts.
    pub(super) fn on_client_event(&self, ready: Ready, client: &mut Client, key: Key) -> Option<Termination> {
        let is_waiting = matches!(self.upstream.stage(), Stage::Queued | Stage::Retrying);
        let is_gone = ready.any(Ready::ERROR)
            || is_waiting && client.as_downstream(key, &self.early_data).presence.has_left();
        is_gone.then_some(Termination::Aborted)
    }

    pub(super) fn on_server_event(
        &mut self,
        ready: Ready,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Progress {
        self.upstream.on_event(ready, &mut client.as_downstream(key, &self.early_data), local)
    }

    pub(super) fn on_timeout(
        &mut self,
        plan: &Plan,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Progress {
        if matches!(self.upstream.stage(), Stage::Queued | Stage::Retrying) {
            self.adopt_plan(plan, client);
        }
        self.upstream.on_timeout(&mut client.as_downstream(key, &self.early_data), local)
    }

    /// See [`Upstream::try_dequeue`].
    pub(super) fn try_dequeue(
        &mut self,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Option<Progress> {
        self.upstream.try_dequeue(&mut client.as_downstream(key, &self.early_data), local)
    }

    /// Moves a waiting client to the version of its service in `plan`.
    pub(super) fn adopt_plan(&mut self, plan: &Plan, client: &mut Client) {
        let same = plan.version_of(&client.service);
        if let Some(newer) = same.filter(|service| !Arc::ptr_eq(service, &client.service)) {
            self.upstream.change_service(&client.service, newer);
            client.service = Arc::clone(newer);
            if newer.has_same_port {
                client.read_port();
                self.upstream.choice().set_port(client.port());
            }
        }
    }

    /// Refuses a client that no server takes: with status 503 if it is a permitted HTTP client, else with a reset.
    pub(super) fn refuse(
        &mut self,
        unavailable: &Unavailable,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        let Unavailable { why, local_error, .. } = unavailable;
        let local_error = local_error.as_ref().map(|(error, source)| (error, *source));
        if !why.closed_port {
            events::no_server(&client.service, &local.worker, local.now, client.peer, why, local_error);
        }
        let outcome = client.lifecycle.blame_refusal(why, local_error.is_some());
        client.record(outcome, local);
        let is_denied = why.denied || why.rate_limited.is_some();
        let gets_response = !is_denied && client.service.http.as_ref().is_some_and(|http| http.is_strict());
        let failed = Failed {
            status: if gets_response { NO_SERVER.status } else { 0 },
            server: unavailable.failed_server().unwrap_or_default(),
            ..client.failed(outcome, None)
        };
        local.failures.record(&failed, unavailable, local.now);
        if !gets_response {
            return Step::End(Termination::Refused);
        }
        client.service.state.shard(local.worker.index).responses.count(503);
        let response = Refusal::new(NO_SERVER, true).dated(local.worker.clock.unix()).response;
        if client.service.is_logged {
            self.log_request(response.len(), client, key, local);
        }
        Step::Close(Close::Respond(response.into()))
    }

    /// Reads the request of a client that gets status 503 in `length` bytes, only to log it.
    fn log_request(&mut self, length: usize, client: &mut Client, key: Key, local: &mut WorkerLocal) {
        local.with_buffers(|buffers, local| {
            let read = if self.early_data.is_empty() {
                // After a read error, the line is logged without the request.
                client.stream.read(buffers, false).unwrap_or_default()
            } else {
                buffers.replay(&self.early_data)
            };
            let (request, response) = (&buffers.plain[..read.count], (503, length));
            if request.is_empty() && client.stream.tls().is_none() {
                local.log.on_early_response(key, response);
            } else {
                local.log.unserved_request(&client.log_subject(key, None), request, response, local.now);
            }
            self.client_eof = read.eof;
        });
    }

    pub(super) fn take_early_data(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.early_data)
    }

    pub(super) fn client_eof(&self) -> bool {
        self.client_eof
    }

    pub(super) fn cancel(&mut self, client: &Client, local: &mut WorkerLocal) {
        self.upstream.cancel(&client.service, local);
    }

    pub(super) fn status(&self) -> Status<'static> {
        let mut status = self.upstream.status();
        status.pending_up += self.early_data.len();
        status
    }
}
