//! A pooled connection of either version of HTTP, and the requests that may use it.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;

use super::host::HostId;
use crate::local_arc::LocalArc;
use crate::plan::{Plan, ServerPlan, ServerState, ServicePlan};
use crate::proxy::io::slots::Key;
use crate::proxy::io::stream::Stream;

/// With this many groups, connections for further hosts are not kept. Clients can invent any number of hosts.
pub(crate) const GROUPS_MAX: usize = 4096;
/// The longest that a connection may have been idle, for a request that cannot be retried.
const FRESH: Duration = Duration::from_secs(1);

/// A connection between two requests.
pub(crate) struct Idle {
    pub(crate) stream: Stream,
    pub(crate) scope: Scope,
    pub(crate) host: Option<HostId>,
    /// The service in the current plan, and the server's position in it.
    pub(crate) service: LocalArc<ServicePlan>,
    pub(crate) position: usize,
    pub(crate) since: Time,
    /// How long it may stay idle; `None` for as long as its client stays.
    pub(crate) timeout: Option<Duration>,
    pub(crate) standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Ordinary,
    /// Its last response was a server error, or has refused a body. Uvicorn, gunicorn and others then close without announcing it.
    Suspect,
    /// It is left open to see whether the server closes it. The server has responded on another one meanwhile, so this one does
    /// not hold its only worker.
    OnProbation,
}

/// The requests that may use a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Shared,
    /// Those of one client connection, whose address it carries (`proxy_protocol`, `transparent`).
    Private(Key),
    /// Those of one client connection, for which it is authenticated (NTLM, Negotiate). Both end together.
    Pinned(Key),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    /// The bits of the client's key; `None` for shared connections.
    client: Option<u64>,
    pub(super) is_pinned: bool,
    /// The address of the server's state, which a plan replaces when the server's address changes.
    pub(super) server: usize,
    pub(super) host: Option<HostId>,
}

/// The pooled connections that a request may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reuse {
    pub(crate) client: Key,
    pub(crate) host: Option<HostId>,
    /// Whether the request is retried if the server closes the connection.
    pub(crate) is_repeatable: bool,
    /// Whether the request takes a connection of HTTP/2 for itself.
    pub(crate) is_upload: bool,
    /// Whether the request authenticates its connection (NTLM, Negotiate).
    pub(crate) authenticates: bool,
}

impl Reuse {
    /// The longer a connection was idle, the more likely the server is closing it at this moment.
    pub(crate) fn max_idle(self) -> Duration {
        if self.is_repeatable { Duration::MAX } else { FRESH }
    }
}

impl Scope {
    /// The scope of a new connection to `server`.
    pub(crate) fn of(service: &ServicePlan, server: &ServerPlan, client: Key) -> Self {
        if server.settings.proxy_protocol || service.settings.transparent {
            Self::Private(client)
        } else {
            Self::Shared
        }
    }

    pub(super) fn group(self, server: &Arc<ServerState>, host: Option<HostId>) -> Group {
        let (client, is_pinned) = match self {
            Self::Shared => (None, false),
            Self::Private(client) => (Some(client.to_bits()), false),
            Self::Pinned(client) => (Some(client.to_bits()), true),
        };
        Group { client, is_pinned, server: Arc::as_ptr(server).addr(), host }
    }
}

impl Group {
    pub(crate) fn all_of(client: Key) -> RangeInclusive<Self> {
        let client = Some(client.to_bits());
        Self { client, is_pinned: false, server: 0, host: None }..=Self {
            client,
            is_pinned: true,
            server: usize::MAX,
            host: Some(HostId::MAX),
        }
    }
}

impl Idle {
    pub(crate) fn group(&self) -> Group {
        self.scope.group(&self.server().state, self.host)
    }

    pub(crate) fn server(&self) -> &ServerPlan {
        &self.service.servers[self.position]
    }

    /// Whether `plan` no longer accepts the server's certificate.
    pub(crate) fn is_distrusted(&self, plan: &Plan) -> bool {
        self.stream.tls().is_some_and(|tls| plan.server_refusal(&self.service, self.position, tls).is_some())
    }

    /// Moves the connection to `plan`. Returns false if its server is gone, was drained or made ready, or is now
    /// connected to in another way.
    pub(crate) fn follow(&mut self, plan: &Plan) -> bool {
        let old_service = &self.service;
        let old = self.server();
        let Some(service) = plan.version_of(old_service) else {
            return false;
        };
        let is_same = |new: &ServerPlan| {
            let before = &old.settings;
            let now = &new.settings;
            new.is(old)
                && (new.admin, &new.source) == (old.admin, &old.source)
                && (now.proxy_protocol, now.proxy_version, now.http2)
                    == (before.proxy_protocol, before.proxy_version, before.http2)
                && now.tls == before.tls
        };
        let pool_timeout =
            |service: &ServicePlan| service.settings.http.as_ref().map(|http| http.pool_timeout);
        let is_alike = service.balances_requests()
            && service.settings.transparent == old_service.settings.transparent
            && pool_timeout(service) == pool_timeout(old_service);
        if !is_alike {
            return false;
        }
        let Some(position) = service.servers.iter().position(is_same) else {
            return false;
        };
        self.service = LocalArc::new(service);
        self.position = position;
        true
    }
}
