//! Decides which hosts a TLS connection may request, on whichever way it has come.
//!
//! The server name of a handshake selects the route and the client CAs, but the host of a request selects what a server
//! does. Browsers reuse a connection for all names of its certificate, and any client can name another host.

use std::sync::Arc;

use cygnet_config::HOST_BYTES_MAX;

use crate::http::Hosts;
use crate::http::rules::Request;
use crate::plan::model::ServicePlan;
use crate::plan::model::routes::NO_PROTOCOLS;
use crate::tls::{ClientPolicy, Verification};

/// Whether a handshake has verified its client as one for a request's host would.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coverage {
    Covered,
    /// The CAs or revocation lists have changed since, so the client has to reconnect.
    Outdated,
    Uncovered,
}

pub(crate) fn coverage_of(service: &ServicePlan, request: &Request<'_>) -> Coverage {
    let handshake = request.tls.unwrap_or_default().verification;
    coverage(service, handshake, || request.url().unwrap_or_default().name())
}

/// `host` is only parsed for a service that verifies clients.
fn coverage<'h>(service: &ServicePlan, handshake: Verification, host: impl FnOnce() -> &'h [u8]) -> Coverage {
    let Some(settings) = service.settings.tls.as_ref().filter(|tls| tls.verifies_clients()) else {
        return Coverage::Covered;
    };
    let required = match &service.tls {
        Some(Ok(context)) => with_server_name(host(), |name| context.verification(name)).flatten(),
        // The service lacks its own certificate, but its settings still say whom it admits.
        _ if ClientPolicy::of(settings) == handshake.policy => return Coverage::Outdated,
        _ => None,
    };
    match required {
        Some(required) if required.content == handshake.content => Coverage::Covered,
        Some(required) if required.policy == handshake.policy => Coverage::Outdated,
        _ => Coverage::Uncovered,
    }
}

/// Whether the routes of `front` lead a host only to other servers than those of `service`. A client chooses its
/// protocols freely, so it does not matter which ones this connection has offered.
pub(crate) fn leads_elsewhere(front: &ServicePlan, service: &ServicePlan, host: &[u8]) -> bool {
    let is_misdirected = |name: &str| {
        if name.is_empty() {
            return false;
        }
        let routes = front.routes.as_ref();
        let own = (!front.servers.is_empty()).then_some(front);
        let usual = routes.and_then(|routes| routes.service(name, NO_PROTOCOLS)).map(Arc::as_ref).or(own);
        let others = routes.into_iter().flat_map(|routes| routes.for_any_offer(name)).map(Arc::as_ref);
        let mut targets = usual.into_iter().chain(others).peekable();
        targets.peek().is_some() && targets.all(|target| !Arc::ptr_eq(&target.state, &service.state))
    };
    with_server_name(host, is_misdirected).unwrap_or(true)
}

/// Passes a host to `find` as a handshake would name it, without an allocation. `None`: servers may read it in several ways.
fn with_server_name<R>(host: &[u8], find: impl FnOnce(&str) -> R) -> Option<R> {
    if !host.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:".contains(byte)) {
        return None;
    }
    let mut buffer = [0; HOST_BYTES_MAX];
    let name = buffer.get_mut(..host.len())?;
    name.copy_from_slice(host);
    name.make_ascii_lowercase();
    Some(find(str::from_utf8(name).ok()?.trim_end_matches('.')))
}

/// The hosts that a client may request from a service that balances by connection.
#[derive(Debug)]
pub(crate) struct CoveredHosts {
    service: Arc<ServicePlan>,
    front: Option<Arc<ServicePlan>>,
    handshake: Verification,
}

impl CoveredHosts {
    /// `None` if the server name of the handshake has decided nothing.
    pub(crate) fn of(
        service: &Arc<ServicePlan>,
        front: Option<&Arc<ServicePlan>>,
        handshake: Verification,
    ) -> Option<Self> {
        let tls = service.settings.tls.as_ref()?;
        let name_decides = front.is_some() || (tls.names.is_some() && tls.verifies_clients());
        name_decides.then(|| Self { service: Arc::clone(service), front: front.cloned(), handshake })
    }
}

impl Hosts for CoveredHosts {
    fn contains(&self, host: &[u8]) -> bool {
        coverage(&self.service, self.handshake, || host) != Coverage::Uncovered
            && !self.front.as_ref().is_some_and(|front| leads_elsewhere(front, &self.service, host))
    }
}
