//! The facts about a client of HTTP/3.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cygnet_config::model::StickyBy;

use crate::clients::identity::address_of;
use crate::ending::End;
use crate::outcome::Outcome;
use crate::plan::ServicePlan;
use crate::proxy::io::slots::Key;
use crate::proxy::reporting::access_log::Subject;
use crate::proxy::reporting::events;
use crate::proxy::reporting::failures::{self, Protocol};
use crate::proxy::reporting::lifecycle::Lifecycle;
use crate::proxy::reporting::outcomes;
use crate::proxy::requests::client::{ClientFacts, ClientState, Transferred};
use crate::proxy::upstream::downstream::Destination;
use crate::proxy::worker_local::WorkerLocal;
use crate::tls::quic::{Established, Failed};
use crate::tls::{self, HandshakeFailure};

pub(crate) struct Client {
    pub(crate) service: Arc<ServicePlan>,
    /// The address that the handshake has proven. Later packets may claim any other.
    pub(crate) peer: SocketAddr,
    /// The address that the client has connected to.
    pub(crate) local: SocketAddr,
    /// The default until the handshake is complete.
    pub(super) tls: Established,
    /// The payload of all datagrams so far.
    pub(crate) transferred: Transferred,
    pub(crate) lifecycle: Lifecycle,
}

impl Client {
    pub(crate) fn new(service: Arc<ServicePlan>, peer: SocketAddr, local: SocketAddr) -> Self {
        let (tls, transferred, lifecycle) = Default::default();
        Self { service, peer, local, tls, transferred, lifecycle }
    }

    /// The server name (SNI), once the handshake is complete.
    pub(super) fn server_name(&self) -> Option<&str> {
        Some(self.tls.server_name.as_str()).filter(|name| !name.is_empty())
    }

    /// Records the outcome of a connection without requests, for the site with this name.
    pub(super) fn record(&mut self, outcome: Outcome, name: Option<&str>, local: &WorkerLocal) {
        self.lifecycle.outcome = Some(outcome);
        let place = (self.service.site_named(name), None);
        outcomes::record_client((outcome, 0), self.peer.ip(), place, local.worker.index, local.now);
    }

    pub(crate) fn report_failed_handshake(
        &mut self,
        Failed { error, requested }: &Failed,
        local: &WorkerLocal,
    ) {
        let outcome = outcomes::of_tls_error(error);
        self.record(outcome, requested.as_deref(), local);
        let site = self.service.site_named(requested.as_deref());
        site.state.tls_failures[HandshakeFailure::of(error) as usize].add(1);
        events::client_tls_failed(site, &local.worker, local.now, self.peer, &format!("over QUIC: {error}"));
        let mut failed = failures::Failed::new(self.peer, site, Protocol::Quic, outcome);
        failed.host = requested.as_deref().unwrap_or_default().as_bytes();
        local.failures.record(&failed, error.explain_for_client(), local.now);
    }

    pub(super) fn log_subject(&self, key: Key) -> Subject<'_> {
        Subject {
            service: &self.service,
            key,
            client: self.peer,
            server: None,
            tls: self.tls_version_and_name(),
            bytes_in: self.transferred.from_client,
            bytes_out: self.transferred.to_client,
            known_end: self.lifecycle.known_end(),
            outcome: self.lifecycle.outcome,
        }
    }
}

impl ClientFacts for Client {
    fn service(&self) -> &Arc<ServicePlan> {
        &self.service
    }

    /// A service with routes has no HTTP/3.
    fn routed_by(&self) -> Option<&Arc<ServicePlan>> {
        None
    }

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn sticky_key(&self) -> IpAddr {
        let settings = &self.service.settings;
        match self.server_name() {
            Some(name) if settings.sticky_by == StickyBy::TlsName => {
                address_of(settings.sticky_by, &name.to_lowercase())
            }
            _ => self.peer.ip(),
        }
    }

    fn destination(&self) -> Destination<'_> {
        Destination::Known(self.local)
    }

    fn local_ip(&self) -> Option<IpAddr> {
        Some(self.local.ip())
    }

    fn tls(&self) -> Option<tls::ClientFacts<'_>> {
        Some(self.tls.client_facts())
    }

    fn tls_version_and_name(&self) -> (&'static str, &str) {
        ("TLSv1.3", &self.tls.server_name)
    }

    /// A client that leaves cancels its streams.
    fn has_closed(&self) -> bool {
        false
    }

    fn transferred(&self) -> Transferred {
        self.transferred
    }
}

impl ClientState for Client {
    fn set_service(&mut self, service: Arc<ServicePlan>) {
        self.service = service;
    }

    fn set_routed_by(&mut self, _front: Arc<ServicePlan>) {}

    fn blame(&mut self, end: End) {
        self.lifecycle.blame(end.by, end.phase);
    }
}
