//! The stage that moves bytes between the client and one server, until both directions have ended.
//!
//! A [`Plain`] relay copies or splices the bytes unchanged. A [`Layered`] relay passes them through TLS on either side,
//! or through the HTTP filter. Both keep the state of the two directions in a [`Duplex`].
//!
//! When one side aborts, the other is reset too, so that it does not take half a message for a whole one. The client
//! first gets all that its server had sent ([`Duplex::on_server_failure`]).

mod duplex;
mod half;
mod layered;
mod observe;
mod plain;

use std::os::fd::AsRawFd;
use std::sync::Arc;

use self::duplex::Duplex;
use self::layered::Layered;
use self::observe::Turn;
use self::plain::Plain;
use super::client::Client;
use super::closing::Leftover;
use super::metered_filter::MeteredFilter;
use crate::ending::{By, Phase};
use crate::http::{Exchanges, Filter};
use crate::plan::ServerState;
use crate::plan::admission::CoveredHosts;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::reporting::stage::{Stage, Status, Step, Termination};
use crate::proxy::requests::client::ClientFacts;
use crate::proxy::upstream::{ServerConnection, start_keepalive};
use crate::proxy::worker_local::WorkerLocal;

pub(super) struct Relay {
    duplex: Duplex,
    path: Path,
}

enum Path {
    Plain(Plain),
    Layered(Layered),
}

impl Relay {
    /// `early_data` was read from the client before, and is sent to the server first.
    pub(super) fn start(
        server: ServerConnection,
        early_data: Vec<u8>,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Self {
        let http = client.service.http.as_ref().map(|http| {
            let mut filter = Filter::new(http, client.peer.ip(), client.stream.tls().is_some());
            filter.exchanges = client.service.is_logged.then(|| local.log.new_exchanges());
            if let Some(tls) = client.stream.tls()
                && let Some(hosts) =
                    CoveredHosts::of(&client.service, client.routed_by(), tls.client_facts().verification)
            {
                filter.hosts = Some(Box::new(hosts));
            }
            Box::new(MeteredFilter::new(filter))
        });
        Self::with_filter(http, server, early_data, client, key, local)
    }

    /// Like [`Relay::start`], with this filter in place of the service's. A tunnel has none.
    pub(super) fn with_filter(
        http: Option<Box<MeteredFilter>>,
        server: ServerConnection,
        early_data: Vec<u8>,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Self {
        local.timeouts.set(key.index(), client.service.settings.idle_timeout);
        let is_https = client.stream.tls().is_some();
        let is_layered = is_https || http.is_some() || server.stream.tls().is_some();
        let early_bytes = early_data.len() as u64;
        let mut duplex = Duplex::new(server, early_data);
        if is_layered {
            return Self { duplex, path: Path::Layered(Layered { http }) };
        }
        // A plain relay counts bytes when it reads them.
        if early_bytes > 0 {
            duplex.count(early_bytes, 0, client, key, local);
        }
        Self { duplex, path: Path::Plain(Plain::default()) }
    }

    /// Moves bytes in both directions until the sockets block, or the turn is over.
    pub(super) fn advance(&mut self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Step {
        let bytes_in = client.bytes_in;
        let step = match &mut self.path {
            Path::Plain(plain) => plain.advance(&mut self.duplex, client, key, local),
            Path::Layered(layered) => layered.advance(&mut self.duplex, client, key, local),
        };
        let turn = match step {
            Step::End(Termination::Aborted) => Turn::Aborted,
            // The first bytes may be a late request.
            _ if bytes_in > 0 && client.bytes_in > bytes_in => Turn::SentMore,
            _ => Turn::Other,
        };
        self.observe(turn, client, local);
        step
    }

    fn observe(&mut self, turn: Turn, client: &mut Client, local: &WorkerLocal) {
        let filter = match &mut self.path {
            Path::Layered(Layered { http: Some(http) }) => Some(&mut http.filter),
            Path::Layered(Layered { http: None }) | Path::Plain(_) => None,
        };
        observe::after(turn, &self.duplex, filter, client, local);
    }

    pub(super) fn mark_server_ready(&mut self, ready: Ready) {
        self.duplex.server.stream.socket.mark_ready(ready);
    }

    /// Ends an idle relay. After the server has closed, a client that is still receiving gets the idle timeout anew.
    pub(super) fn on_timeout(&mut self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Step {
        let duplex = &mut self.duplex;
        if let Path::Layered(layered) = &mut self.path
            && let Some(step) = layered.on_head_timeout(duplex, client, key, local)
        {
            return step;
        }
        if duplex.server.leased().is_some() || duplex.server_failed {
            self.observe(Turn::TimedOut, client, local);
            return Step::End(Termination::TimedOut);
        }
        if !duplex.acks.is_receiving(client.stream.socket.unacknowledged()) {
            return Step::End(Termination::Closed);
        }
        local.timeouts.set(key.index(), client.service.settings.idle_timeout);
        Step::Continue
    }

    /// Treats the server as failed. The next [`Relay::advance`] passes on what it has sent so far.
    pub(super) fn abandon_server(&mut self, client: &mut Client) {
        self.duplex.server.stream.socket.force_failure();
        self.duplex.server_failed = true;
        client.lifecycle.blame(By::ServerDown, Phase::Data);
    }

    pub(super) fn reset_server_on_close(&self) {
        self.duplex.server.stream.socket.reset_on_close();
    }

    /// Returns idle pipes to the pool, and whether the relay still has any.
    pub(super) fn release_idle_pipes(&mut self, local: &mut WorkerLocal) -> bool {
        let Path::Plain(plain) = &mut self.path else { return false };
        plain.release_idle_pipes(&mut self.duplex, &mut local.pipes)
    }

    /// Releases the lease, the pipes and the head budget, at the end of the connection.
    pub(super) fn release(&mut self, client: &Client, local: &mut WorkerLocal) {
        match &mut self.path {
            Path::Plain(plain) => plain.release_pipes(&self.duplex, &mut local.pipes),
            Path::Layered(Layered { http: Some(http) }) => http.release(&mut local.head_budget),
            Path::Layered(Layered { http: None }) => {}
        }
        self.duplex.release_server(client, local);
    }

    /// Closes the server's socket, and releases the lease and the pipes.
    pub(super) fn into_leftover(self, client: &Client, local: &mut WorkerLocal) -> Leftover {
        let http = match self.path {
            Path::Plain(mut plain) => {
                plain.release_pipes(&self.duplex, &mut local.pipes);
                None
            }
            Path::Layered(layered) => layered.http,
        };
        let Duplex { server, up, down, server_failed, acks, .. } = self.duplex;
        let position = server.position();
        server.close(client.sticky_key(), &client.service, local);
        Leftover {
            client_eof: up.has_input_ended(),
            server: Some(position),
            server_eof: down.has_input_ended(),
            server_failed,
            output_finished: down.is_finished(),
            http,
            acks,
        }
    }

    pub(super) fn server(&self) -> &ServerConnection {
        &self.duplex.server
    }

    pub(super) fn has_lease_of(&self, server: &Arc<ServerState>) -> bool {
        self.duplex.server.leased().is_some_and(|leased| Arc::ptr_eq(leased, server))
    }

    pub(super) fn keep_sticky(&mut self, client: &Client, local: &WorkerLocal) {
        self.duplex.server.keep_sticky(client.sticky_key(), &client.service, local);
    }

    pub(super) fn visit(&mut self, client: &Client, local: &WorkerLocal) {
        if !std::mem::replace(&mut self.duplex.has_keepalive, true) {
            start_keepalive(&self.duplex.server.stream.socket, &client.service.settings);
        }
        observe::sample_data(&mut self.duplex, client, local);
    }

    pub(super) fn take_exchanges(&mut self) -> Option<Box<Exchanges>> {
        let Path::Layered(Layered { http: Some(http) }) = &mut self.path else { return None };
        http.filter.exchanges.take()
    }

    pub(super) fn status(&self) -> Status<'_> {
        let Duplex { server, up, down, .. } = &self.duplex;
        Status {
            stage: Stage::Relaying,
            server: Some(server.position()),
            server_fd: Some(server.stream.socket.fd().as_raw_fd()),
            pending_up: up.backlog() + server.stream.pending(),
            pending_down: down.backlog(),
            server_eof: down.has_input_ended(),
            output_finished: down.is_finished(),
            filter: match &self.path {
                Path::Layered(layered) => layered.filter(),
                Path::Plain(_) => None,
            },
        }
    }
}
