//! One attempt of a request at a server: its connection, new or pooled, in any protocol.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;

use super::route::Route;
use super::transaction::Transaction;
use super::transport::Transport;
use super::transport::any::AnyTransport;
use super::transport::fastcgi::FastCgiServer;
use super::transport::http1::Http1Server;
use super::transport::http2::Http2Server;
use crate::http::message::RequestFacts;
use crate::plan::{Lease, ServicePlan};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::slots::Key;
use crate::proxy::io::stream::Stream;
use crate::proxy::pool::Pool;
use crate::proxy::pool::idle::{Idle, Scope, Standing};
use crate::proxy::upstream::{ServerConnection, start_keepalive};
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::Session;

pub(super) struct Attempt {
    server: AnyTransport,
    pub(super) lease: Lease,
    pub(super) position: usize,
    /// Whether the connection has carried an earlier request.
    pub(super) is_reused: bool,
    /// When bytes last moved on a reused connection whose server has not shown yet that it is still there.
    pub(super) unconfirmed_since: Option<Time>,
}

/// The request that an attempt is made for.
pub(super) struct Request<'a> {
    pub(super) exchange: Key,
    pub(super) client: Key,
    /// Whether the client's connection has streams, which may belong to different users.
    pub(super) is_multiplexed: bool,
    pub(super) facts: RequestFacts,
    /// Whether it may be sent again after a server may have processed it.
    pub(super) is_repeatable: bool,
    /// Whether its body may be too long for any retry, and is not that of a gRPC call.
    pub(super) is_upload: bool,
    pub(super) route: &'a Route,
}

impl Request<'_> {
    fn speaks_http2(&self, position: usize) -> bool {
        self.route.service.servers[position].settings.http2
    }

    fn scope_of_new(&self, position: usize) -> Scope {
        Scope::of(&self.route.service, &self.route.service.servers[position], self.client)
    }

    /// Sends the request over a connection with the scope `before`, which it pins if it authenticates it.
    fn over_http1(&self, key: Key, stream: Stream, before: Scope) -> AnyTransport {
        let pins = self.facts.authenticates_connection && !self.is_multiplexed;
        let scope = if pins { Scope::Pinned(self.client) } else { before };
        AnyTransport::Http1(Http1Server::new(key, stream, scope, self.facts))
    }

    fn over_http2(&self, session: Key) -> AnyTransport {
        AnyTransport::Http2(Http2Server::new(session, self.exchange, self.facts, self.is_upload))
    }

    fn add_session(&self, stream: Stream, position: usize, local: &mut WorkerLocal) -> Option<Key> {
        let service = self.route.service.clone();
        let scope = self.scope_of_new(position);
        let timeout = self.route.http().map(|http| http.pool_timeout);
        let mut connection = Idle {
            stream,
            scope,
            host: self.route.host_id(),
            service,
            position,
            since: local.now,
            timeout,
            standing: Standing::Ordinary,
        };
        let plan = local.requests.plan();
        let is_reusable = timeout != Some(Duration::ZERO)
            && !self.facts.authenticates_connection
            && !connection.is_distrusted(plan)
            && (self.route.generation == plan.generation || connection.follow(plan));
        local.requests.pool.sessions.add(connection, is_reusable, &local.reactor)
    }
}

impl Attempt {
    /// Adds a new connection to the pool, in use by `request`. `None`: the worker lacks the resources.
    pub(super) fn on_new(
        connection: ServerConnection,
        request: &Request<'_>,
        local: &mut WorkerLocal,
    ) -> Option<Self> {
        let position = connection.position() as usize;
        let (stream, lease) = connection.into_parts();
        let lease = lease?;
        if request.route.script.is_none() {
            start_keepalive(&stream.socket, &request.route.service.settings);
        }
        let server = if request.route.script.is_some() {
            let key = local.requests.pool.add(&stream, request.exchange, &local.reactor).ok()?;
            AnyTransport::FastCgi(FastCgiServer::new(key, stream, request.facts))
        } else if request.speaks_http2(position) {
            request.over_http2(request.add_session(stream, position, local)?)
        } else {
            let key = local.requests.pool.add(&stream, request.exchange, &local.reactor).ok()?;
            request.over_http1(key, stream, request.scope_of_new(position))
        };
        Some(Self { server, lease, position, is_reused: false, unconfirmed_since: None })
    }

    /// Takes a connection that [`Pool::checkout`] has reserved.
    pub(super) fn on_pooled(
        connection: Key,
        lease: Lease,
        position: usize,
        request: &Request<'_>,
        local: &mut WorkerLocal,
    ) -> Option<Self> {
        let server = if request.speaks_http2(position) {
            request.over_http2(connection)
        } else {
            let idle = local.requests.pool.take(connection, request.exchange)?;
            request.over_http1(connection, idle.stream, idle.scope)
        };
        Some(Self { server, lease, position, is_reused: true, unconfirmed_since: Some(local.now) })
    }

    /// The connections of HTTP have it from their start, because they outlive their requests.
    pub(super) fn start_keepalive(&mut self, service: &ServicePlan) {
        if let AnyTransport::FastCgi(server) = &mut self.server {
            server.start_keepalive(service);
        }
    }

    pub(super) fn transport(&mut self) -> &mut impl Transport {
        &mut self.server
    }

    pub(super) fn tls<'a>(&'a self, pool: &'a Pool) -> Option<&'a Session> {
        self.server.tls(pool)
    }

    /// Ends the attempt after a complete response.
    pub(super) fn release(
        self,
        tx: &Transaction,
        route: &Route,
        buffers: &mut Buffers,
        local: &mut WorkerLocal,
    ) {
        self.server.release(tx, route, self.position, buffers, local);
    }

    pub(super) fn abort(self, tx: &Transaction, local: &mut WorkerLocal) {
        self.server.abort(tx, self.position, local);
    }

    /// Takes the connection out of the pool, for the relay of `client`.
    pub(super) fn into_tunnel(
        self,
        client: Key,
        service: &Arc<ServicePlan>,
        local: &mut WorkerLocal,
    ) -> Option<ServerConnection> {
        let mut stream = self.server.into_stream(&mut local.requests.pool)?;
        local.reactor.change_connection(stream.socket.fd(), Token::Server(client), false).ok()?;
        // The relay has to read an end of stream that was seen here.
        stream.socket.mark_ready(Ready::READ);
        Some(ServerConnection::new(stream, self.lease, self.position as u32, service, local))
    }
}
