//! The relay of connections whose bytes change on the way: by TLS on either side, or by the HTTP filter.
//!
//! ```text
//! client --> recv --> decrypt --> HTTP filter --> encrypt --> send --> server    (and the same way back)
//! ```
//!
//! The buffers between the steps belong to the worker; a connection keeps only the bytes that a socket did not take.
//! One side is not read while output to the other is pending, so that is at most one read, plus the overhead of TLS.

use rustix::io::Errno;

use super::duplex::{Duplex, Flow};
use crate::ending::{By, End, Phase};
use crate::http::{Filter, HEAD_TIMEOUT, Refusal};
use crate::plan::ServerShard;
use crate::proxy::io::buffers::{Buffers, Direction};
use crate::proxy::io::proxy_protocol;
use crate::proxy::io::slots::Key;
use crate::proxy::io::stream::StreamError;
use crate::proxy::reporting::events;
use crate::proxy::reporting::lifecycle::request_phase;
use crate::proxy::reporting::stage::{Close, Step, Termination};
use crate::proxy::tcp::client::Client;
use crate::proxy::tcp::metered_filter::MeteredFilter;
use crate::proxy::worker_local::WorkerLocal;

/// Reads of one direction before the other connections of the worker get their turn: 2 MiB.
const READS_PER_TURN: usize = 8;

pub(super) struct Layered {
    pub(super) http: Option<Box<MeteredFilter>>,
}

/// The progress of a turn.
#[derive(Default)]
struct Moved {
    up: u64,
    down: u64,
    /// Whether any bytes were read or written.
    any: bool,
}

/// Why a direction cannot go on.
enum Error {
    Client(StreamError),
    Server(StreamError),
    /// The filter has refused a request or a response.
    Http(Refusal),
    /// The client begins with a PROXY protocol header, and is not listed in `accept_proxy`.
    UntrustedProxyHeader,
}

/// The results of a turn: towards the server, and towards the client.
type Flows = (Result<Flow, Error>, Result<Flow, Error>);

impl Layered {
    pub(super) fn advance(
        &mut self,
        duplex: &mut Duplex,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        if let Some(exchanges) = self.filter_mut().and_then(|filter| filter.exchanges.as_mut()) {
            exchanges.set_time(local.now);
        }
        let mut moved = Moved::default();
        let piece = local.responses.piece();
        let mut flows =
            local.with_buffers(|buffers, _| self.move_both(piece, duplex, client, buffers, &mut moved));
        if let Some(http) = &mut self.http
            && let Err(refusal) = http.charge(&mut local.head_budget)
        {
            flows.0 = Err(Error::Http(refusal));
        }
        if moved.any {
            duplex.count(moved.up, moved.down, client, key, local);
            if let Some(filter) = self.filter_mut() {
                client.lifecycle.time_requests(
                    filter,
                    local.now,
                    duplex.server.shards(&client.service, local),
                );
                count_statuses(filter.take_statuses(), duplex, client, local);
                if let Some(exchanges) = &mut filter.exchanges {
                    local.log.completed_requests(
                        &client.log_subject(key, Some(duplex.server.position())),
                        exchanges,
                    );
                }
            }
        }
        if let Some(http) = &mut self.http {
            let service = &client.service;
            http.deadline.update(
                http.filter.awaited_head(),
                service,
                service.settings.idle_timeout,
                key,
                local,
            );
        }
        match flows {
            (Ok(_), Ok(_)) if let Some(step) = self.on_head_timeout(duplex, client, key, local) => step,
            flows => self.next_step(flows, duplex, client, key, local),
        }
    }

    /// Refuses a request whose head has missed its deadline.
    pub(super) fn on_head_timeout(
        &mut self,
        duplex: &Duplex,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Option<Step> {
        let http = self.http.as_mut().filter(|http| http.deadline.has_passed(local.now))?;
        let refusal = http.filter.refuse_head(HEAD_TIMEOUT).err()?;
        local.timeouts.set(key.index(), client.service.settings.idle_timeout);
        Some(self.refuse(refusal, duplex, client, key, local))
    }

    pub(super) fn filter(&self) -> Option<&Filter> {
        self.http.as_ref().map(|http| &http.filter)
    }

    fn filter_mut(&mut self) -> Option<&mut Filter> {
        self.http.as_mut().map(|http| &mut http.filter)
    }

    fn next_step(
        &mut self,
        flows: Flows,
        duplex: &mut Duplex,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        let pending = client.stream.pending() + duplex.server.stream.pending();
        match flows {
            (Err(Error::UntrustedProxyHeader), _) => client.refuse_proxy_header(local),
            (Err(Error::Http(refusal)), _) | (_, Err(Error::Http(refusal))) => {
                self.refuse(refusal, duplex, client, key, local)
            }
            (Err(Error::Client(error)), _) | (_, Err(Error::Client(error))) => {
                if let StreamError::Tls(error) = error {
                    client.report_tls_error(&error, local);
                }
                Step::End(Termination::Aborted)
            }
            (Ok(Flow::Finished), Ok(Flow::Finished)) => Step::End(Termination::Finished),
            _ if duplex.is_client_gone(client, duplex.server.stream.pending()) => {
                Step::End(Termination::Aborted)
            }
            (Err(Error::Server(error)), down) => {
                report_server_tls(&error, duplex, client, local);
                self.on_server_failure(down, duplex, client, key, local)
            }
            (_, down) if down.is_err() || duplex.is_server_gone() => {
                self.on_server_failure(down, duplex, client, key, local)
            }
            _ if duplex.may_fast_close(client) && pending == 0 => Step::End(Termination::Closed),
            (Ok(Flow::Yielded), _) | (_, Ok(Flow::Yielded)) => {
                client.reschedule(key, local);
                Step::Continue
            }
            (_, Ok(Flow::Finished)) if pending + duplex.up.backlog() == 0 => {
                self.on_server_close(duplex, client, key, local)
            }
            _ => Step::Continue,
        }
    }

    /// Handles a server that has closed with nothing left to write to it. An HTTP client that has all its responses is
    /// closed too.
    fn on_server_close(
        &self,
        duplex: &mut Duplex,
        client: &Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        if self.filter().is_some_and(Filter::is_idle) && !client.service.settings.quirks.counts_to_the_end {
            // The server may have shut down only its own direction, and wait for a close_notify.
            let _ =
                local.with_buffers(|buffers, _| duplex.server.stream.write(b"", true, &mut buffers.scratch));
            return Step::Close(Close::Linger);
        }
        duplex.on_server_close(client, key, local);
        Step::Continue
    }

    /// Handles a failed server. An HTTP client that has all its responses is closed in an orderly way, and one whose
    /// first request got no response gets status 502.
    fn on_server_failure(
        &mut self,
        down: Result<Flow, Error>,
        duplex: &mut Duplex,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        if self.filter().is_some_and(Filter::has_completed_all) {
            return Step::Close(Close::Respond(Vec::new().into()));
        }
        if let (Some(filter), By::Client) = (self.filter(), client.lifecycle.first_to_close()) {
            client.lifecycle.blame(By::Client, request_phase(filter));
        }
        if let Err(Error::Server(error)) = &down {
            report_server_tls(error, duplex, client, local);
        }
        let down = down.ok();
        if matches!(down, None | Some(Flow::Finished))
            && let Some(refusal) = self.filter_mut().and_then(Filter::missing_response)
        {
            return self.refuse(refusal, duplex, client, key, local);
        }
        duplex.on_server_failure(down, client, key, local)
    }

    /// Ends the relay with an error response. If the client had closed first, no failure is reported; the response is
    /// still sent, because the client may have shut down only its own direction.
    fn refuse(
        &mut self,
        refusal: Refusal,
        duplex: &Duplex,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        let refusal = refusal.dated(local.worker.clock.unix());
        if client.lifecycle.known_end().is_none_or(|end| end.by != By::Client) {
            client.report_http_refusal(&refusal, Some(duplex.server.position() as usize), local);
            let end = match refusal.status {
                502 => End::new(By::Server, Phase::Response),
                408 => End::new(By::ClientTimeout, Phase::Request),
                _ => End::new(By::Proxy, Phase::Request),
            };
            if !refusal.response.is_empty() {
                client.service.state.shard(local.worker.index).responses.count(refusal.status);
                if refusal.status == 502 {
                    server_shard(duplex, client, local).responses.count(502);
                }
            }
            client.lifecycle.blame(end.by, end.phase);
            if client.service.is_logged {
                let exchanges =
                    self.filter_mut().and_then(|filter| filter.exchanges.take()).unwrap_or_default();
                let subject = client.log_subject(key, Some(duplex.server.position()));
                local.log.refused_request(
                    &subject,
                    exchanges,
                    end,
                    (refusal.status, refusal.response.len()),
                    local.now,
                );
            }
        }
        Step::Close(Close::Respond(refusal.response.into()))
    }

    fn move_both(
        &mut self,
        piece: usize,
        duplex: &mut Duplex,
        client: &mut Client,
        buffers: &mut Buffers,
        moved: &mut Moved,
    ) -> Flows {
        let up = if duplex.server_failed {
            Ok(Flow::Blocked)
        } else {
            self.move_up(duplex, client, buffers, moved)
        };
        duplex.record_close_order(client);
        let down = match up {
            Err(Error::Client(_) | Error::Http(_) | Error::UntrustedProxyHeader) => Ok(Flow::Blocked),
            // A server may respond before it has the whole request, and then reset the connection (status 413).
            // The response can still be read.
            _ => self.move_down(piece, duplex, client, buffers, moved),
        };
        (up, down)
    }

    fn move_up(
        &mut self,
        duplex: &mut Duplex,
        client: &mut Client,
        buffers: &mut Buffers,
        moved: &mut Moved,
    ) -> Result<Flow, Error> {
        let position = duplex.server.position() as usize;
        let mut refuses_proxy_header = client.is_proxy_header_forbidden();
        let Duplex { server, up, down, .. } = duplex;
        let (from, to) = (&mut client.stream, &mut server.stream);
        for _ in 0..READS_PER_TURN {
            let pending = to.pending();
            to.flush().map_err(server_error)?;
            moved.any |= to.pending() < pending;
            if to.pending() > 0 {
                return Ok(Flow::Blocked);
            }
            if up.has_input_ended() {
                if !up.is_finished() {
                    if !down.is_finished() {
                        to.socket.shutdown_write().map_err(server_error)?;
                    }
                    up.finish();
                }
                return Ok(Flow::Finished);
            }
            // After a refused request nothing more is read; its error response follows the earlier responses.
            let is_refused = self.filter().is_some_and(|filter| !filter.wants_requests());
            let has_input = up.backlog() > 0 || from.may_have_input();
            if is_refused || from.is_congested() || !has_input {
                return Ok(Flow::Blocked);
            }
            let read = match up.take_early_data() {
                Some(early_data) => buffers.replay(&early_data),
                None => from.read(buffers, false).map_err(Error::Client)?,
            };
            if read.is_empty() {
                continue;
            }
            if std::mem::take(&mut refuses_proxy_header)
                && proxy_protocol::has_signature(&buffers.plain[..read.count])
            {
                return Err(Error::UntrustedProxyHeader);
            }
            let (bytes, scratch, refusal) = buffers.filter(self.filter_mut(), Direction::Up, read);
            if let Some(refusal) = refusal {
                return Err(Error::Http(refusal));
            }
            if let (Some(observer), false) = (&client.service.observer, bytes.is_empty()) {
                observer.chunk(client.peer, position, bytes);
            }
            // The filter may have added headers, which the client has not sent.
            moved.up += read.count as u64;
            moved.any = true;
            to.write(bytes, read.eof, scratch).map_err(Error::Server)?;
            if read.eof {
                up.end_of_input();
            }
        }
        Ok(Flow::Yielded)
    }

    /// Reads at most `piece` bytes at a time.
    fn move_down(
        &mut self,
        piece: usize,
        duplex: &mut Duplex,
        client: &mut Client,
        buffers: &mut Buffers,
        moved: &mut Moved,
    ) -> Result<Flow, Error> {
        let Duplex { server, up, down, .. } = duplex;
        let (from, to) = (&mut server.stream, &mut client.stream);
        for _ in 0..READS_PER_TURN {
            let pending = to.pending();
            to.flush().map_err(client_error)?;
            moved.any |= to.pending() < pending;
            if to.pending() > 0 {
                return Ok(Flow::Blocked);
            }
            if down.has_input_ended() {
                if !down.is_finished() {
                    if !up.is_finished() {
                        to.socket.shutdown_write().map_err(client_error)?;
                    }
                    down.finish();
                }
                return Ok(Flow::Finished);
            }
            if from.is_congested() || !from.may_have_input() {
                return Ok(Flow::Blocked);
            }
            // Without a close_notify the response may be truncated, unless HTTP shows that it is complete.
            let needs_close_notify = !self.filter().is_some_and(Filter::has_no_open_request);
            let read = from.read_at_most(piece, buffers, needs_close_notify).map_err(Error::Server)?;
            if read.is_empty() {
                continue;
            }
            let (bytes, scratch, refusal) = buffers.filter(self.filter_mut(), Direction::Down, read);
            moved.down += bytes.len() as u64;
            moved.any = true;
            to.write(bytes, read.eof && refusal.is_none(), scratch).map_err(Error::Client)?;
            if let Some(refusal) = refusal {
                if read.eof && refusal.status == 502 && client.lifecycle.first_to_close() == By::Client {
                    client.lifecycle.blame(By::Client, Phase::Response);
                }
                return Err(Error::Http(refusal));
            }
            if read.eof {
                down.end_of_input();
            }
        }
        Ok(Flow::Yielded)
    }
}

fn count_statuses(statuses: [u32; 5], duplex: &Duplex, client: &Client, local: &WorkerLocal) {
    if statuses != [0; 5] {
        client.service.state.shard(local.worker.index).responses.add(statuses);
        server_shard(duplex, client, local).responses.add(statuses);
    }
}

fn server_shard<'a>(duplex: &Duplex, client: &'a Client, local: &WorkerLocal) -> &'a ServerShard {
    client.service.servers[duplex.server.position() as usize].state.shard(local.worker.index)
}

/// Reports a TLS error, unless the client had closed first: many servers then close without a close_notify.
fn report_server_tls(error: &StreamError, duplex: &Duplex, client: &Client, local: &WorkerLocal) {
    if let (StreamError::Tls(error), By::Server) = (error, client.lifecycle.first_to_close()) {
        let server = &client.service.servers[duplex.server.position() as usize];
        events::response_truncated(&client.service, server, &local.worker, local.now, error);
    }
}

fn client_error(error: Errno) -> Error {
    Error::Client(error.into())
}

fn server_error(error: Errno) -> Error {
    Error::Server(error.into())
}
