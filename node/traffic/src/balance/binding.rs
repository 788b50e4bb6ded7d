//! Decides when a client stays with its own server, although a connect to that server has failed.
//!
//! A blacklisting keeps new clients away, which costs nothing. A client with a session there loses it by leaving, so it
//! needs better evidence than one failure, which any restart causes.

use cygnet_config::model::{Algorithm, HashOf, Transport};

use super::attempt::Client;
use crate::plan::{Admin, Admission, ServerPlan, ServicePlan};

/// Why a client belongs to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binding {
    /// A sticky entry or a cookie. The client would leave for good.
    Stored,
    /// A hash of the client, which selects the server anew for each connection.
    Hashed,
}

impl Binding {
    /// The binding to the server at `position`. `is_first_choice`: the algorithm has selected no other server before.
    pub(super) fn of(
        service: &ServicePlan,
        client: &Client,
        position: usize,
        is_first_choice: bool,
    ) -> Option<Self> {
        let hashes_client = match service.settings.algorithm {
            Algorithm::Pen(_) => return None,
            Algorithm::SourceHash { with_port } => !with_port,
            Algorithm::RequestHash(HashOf::Header) => client.hash.is_some(),
            _ => false,
        };
        match client.remembered {
            _ if position >= service.regular => None,
            Some(own) => (own == position).then_some(Self::Stored),
            None => (hashes_client && is_first_choice).then_some(Self::Hashed),
        }
    }

    /// Whether the client still tries `server`, whatever the blacklist says.
    pub(super) fn holds(self, service: &ServicePlan, server: &ServerPlan) -> bool {
        let state = &server.state;
        let is_out = server.admin == Admin::Away
            || state.admission() != Admission::Open
            || state.passive.next_trial().is_some();
        if is_out {
            return false;
        }
        // Only such a client can find out by itself, and keeps the result. The others share the server's failures.
        let decides_itself = self == Self::Stored && service.settings.transport == Transport::Tcp;
        // Datagrams cannot wait, and a drained server was stopped on purpose.
        let is_stopped = server.admin == Admin::Drain && state.last_failure().is_some();
        decides_itself || !(is_stopped || state.has_failed_for(service.settings.connect_retry))
    }
}
