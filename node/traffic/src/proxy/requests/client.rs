//! The facts about a request's client connection, independent of its transport.
//!
//! These are traits, so that a fact is looked up only when a stage needs it: some cost a system call.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::ending::End;
use crate::plan::ServicePlan;
use crate::proxy::upstream::downstream::Destination;
use crate::tls;

/// The view of the stages, which can neither read from the client nor write to it.
pub(crate) trait ClientFacts {
    /// The service that the client has connected to.
    fn service(&self) -> &Arc<ServicePlan>;

    /// The service whose TLS routes the client has passed.
    fn routed_by(&self) -> Option<&Arc<ServicePlan>>;

    /// The client's address, which a PROXY protocol header may have replaced.
    fn peer(&self) -> SocketAddr;

    /// The client's key in the table of sticky clients.
    fn sticky_key(&self) -> IpAddr;

    fn destination(&self) -> Destination<'_>;

    /// The address of this node at which the client's packets arrive; `None` for a Unix socket.
    fn local_ip(&self) -> Option<IpAddr>;

    /// The results of the TLS handshake; `None` without TLS.
    fn tls(&self) -> Option<tls::ClientFacts<'_>>;

    /// The TLS version and the server name (SNI); each is empty if unknown.
    fn tls_version_and_name(&self) -> (&'static str, &str);

    /// Whether the client is known to have closed its direction.
    fn has_closed(&self) -> bool;

    /// The bytes that the connection has carried so far.
    fn transferred(&self) -> Transferred;
}

/// The view of the exchange and its router, whose results outlast the request.
pub(crate) trait ClientState: ClientFacts {
    fn set_service(&mut self, service: Arc<ServicePlan>);

    fn set_routed_by(&mut self, front: Arc<ServicePlan>);

    /// Records why the connection is about to end.
    fn blame(&mut self, end: End);
}

/// A number of bytes for each direction.
#[derive(Clone, Copy, Default)]
pub(crate) struct Transferred {
    pub(crate) from_client: u64,
    pub(crate) to_client: u64,
}

impl Transferred {
    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            from_client: self.from_client - earlier.from_client,
            to_client: self.to_client - earlier.to_client,
        }
    }
}
