//! Defines a bound client, and decides when it stays with its own server although that has failed.
//!
//! A blacklisting keeps new clients away, which costs nothing. A client with a session there loses it by leaving, so it
//! needs better evidence than one failure, which any restart causes.

use cygnet_config::model::{Algorithm, HashOf, Role, Service, Transport};

use super::attempt::Client;
use crate::availability::{Rules, ServerFailure, Trial};
use crate::plan::{Admin, Admission, ServerPlan, ServicePlan};

/// Why a client belongs to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binding {
    /// A sticky entry, a cookie, or a UDP flow that has had a response. The client would leave for good.
    Stored,
    /// The algorithm selects the same server for each connection of the client.
    Computed,
}

impl Binding {
    /// The binding that all clients of a service have.
    #[must_use]
    pub fn by_algorithm(service: &Service) -> Option<Self> {
        let hashes_client = service.algorithm == Algorithm::SourceHash { with_port: false };
        // A path that cannot retry fails over for all clients at once, which a restart must not cause.
        let is_ordered = service.algorithm == Algorithm::Priority || service.role() == Role::Primary;
        (hashes_client || (is_ordered && !Rules::of(service).can_retry)).then_some(Self::Computed)
    }

    /// The binding to the server at `position`. `is_first_choice`: the algorithm has selected no other server before.
    pub(super) fn of(
        service: &ServicePlan,
        client: &Client,
        position: usize,
        is_first_choice: bool,
    ) -> Option<Self> {
        let algorithm = service.settings.algorithm;
        if matches!(algorithm, Algorithm::Pen(_)) || position >= service.regular {
            return None;
        }
        match client.remembered {
            Some(own) => (own == position).then_some(Self::Stored),
            None if !is_first_choice => None,
            None if algorithm == Algorithm::RequestHash(HashOf::Header) => {
                client.hash.and(Some(Self::Computed))
            }
            None => Self::by_algorithm(&service.settings),
        }
    }

    /// The binding of an open UDP flow.
    pub(super) fn of_flow(service: &ServicePlan, has_responses: bool) -> Option<Self> {
        if has_responses || service.sticky.is_some() {
            return Some(Self::Stored);
        }
        Self::by_algorithm(&service.settings)
    }

    /// Whether the client still tries `server`, whatever the blacklist says.
    pub(super) fn holds(self, service: &ServicePlan, server: &ServerPlan) -> bool {
        server.state.passive.next_trial().is_none() && self.holds_in_rotation(service, server)
    }

    /// Like [`Self::holds`]. One page that crashes the application can eject a server, and must not end the other sessions.
    pub(super) fn holds_for(self, client: &Client, service: &ServicePlan, server: &ServerPlan) -> bool {
        let is_bystander = !service.counts_all_failures(server)
            && client.request.is_some_and(|request| server.state.passive.has_only_failed_others(request));
        if is_bystander { self.holds_in_rotation(service, server) } else { self.holds(service, server) }
    }

    /// The result as if the passive check had not ejected the server.
    fn holds_in_rotation(self, service: &ServicePlan, server: &ServerPlan) -> bool {
        let state = &server.state;
        if !server.admin.keeps_bound_clients() || state.admission() != Admission::Open {
            return false;
        }
        let Some(outage) = state.outage(&service.settings) else { return true };
        if self == Self::Stored {
            // A connection waits for the restart by itself, and needs no other client's evidence.
            let decides_itself = service.settings.transport == Transport::Tcp;
            // A client that was idle during the outage keeps its server.
            let may_be_back = outage.failure == ServerFailure::Refused && outage.trial != Trial::Scheduled;
            if decides_itself || may_be_back {
                return true;
            }
        }
        // A drained server was stopped on purpose.
        server.admin == Admin::Ready && !outage.outlasts_restart(&Rules::of(&service.settings))
    }
}
