//! The state of one flow.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use serde::{Deserialize, Serialize};

use super::recent::Saved;
use super::sockets::SocketId;
use super::table::FlowKind;
use crate::availability::RESOLUTION;
use crate::balance::FlowFacts;
use crate::outcome::{ClientResult, FailureCause};
use crate::plan::{Admin, Lease, Role, ServicePlan, Standing};

/// How long a client waits for the response to a single request, as resolvers do.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A UDP flow, as described in the documentation of [`super`].
#[derive(Debug)]
pub(super) struct Flow {
    pub(super) socket: SocketId,
    /// Counts against the server's limit as long as the flow lives.
    pub(super) lease: Lease,
    /// The position of the flow's server in the service.
    pub(super) server: usize,
    /// Whether it goes to a data port, so that its fate says nothing about the server.
    pub(super) is_data: bool,
    /// The failed server that the flow has left, and returns to unless it gets a response first.
    pub(super) home: Option<usize>,
    /// Bytes so far.
    pub(super) to_client: u64,
    pub(super) from_client: u64,
    /// Datagrams so far, from the client and from the server.
    pub(super) requests: u32,
    pub(super) responses: u32,
    /// The value of `responses` when the kernel last refused to send one.
    pub(super) refused_response: Option<u32>,
    pub(super) begun: Time,
    /// The time that the flow had lasted in earlier processes, as far as the clock of this one cannot express it.
    inherited_age: Duration,
    /// The time until the server's first response, or 0 if there was none.
    pub(super) response_time: Duration,
    /// The client's latest datagram, until the server responds.
    pub(super) pending: Option<Saved>,
    /// How often that datagram has been refused.
    pub(super) retries: u8,
    /// The time of the first datagram since the last response.
    pub(super) waiting_since: Option<Time>,
    /// The count of responses when the flow last gave its client a result.
    sampled_responses: Option<u32>,
}

/// A flow whose client gets no response.
#[derive(Debug)]
pub(in crate::proxy) struct Unanswered {
    pub(in crate::proxy) service: Arc<ServicePlan>,
    pub(in crate::proxy) client: SocketAddr,
    /// The position of its server.
    pub(in crate::proxy) server: usize,
    /// `None` if the server is only silent.
    pub(in crate::proxy) error: Option<io::ErrorKind>,
}

/// The counters of a flow, as an upgrade passes them on. Fields are only added, and keep their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    age: Duration,
    response_time: Duration,
    to_client: u64,
    from_client: u64,
    requests: u32,
    responses: u32,
}

impl Flow {
    pub(super) fn new(socket: SocketId, lease: Lease, server: usize, begun: Time) -> Self {
        Self {
            socket,
            lease,
            server,
            is_data: false,
            home: None,
            to_client: 0,
            from_client: 0,
            requests: 0,
            responses: 0,
            refused_response: None,
            begun,
            inherited_age: Duration::ZERO,
            response_time: Duration::ZERO,
            pending: None,
            retries: 0,
            waiting_since: None,
            sampled_responses: None,
        }
    }

    /// Continues a flow of the previous process.
    pub(super) fn resume(
        progress: &Progress,
        socket: SocketId,
        lease: Lease,
        server: usize,
        now: Time,
    ) -> Self {
        let begun = now - progress.age.min(now.since(Time::ZERO));
        Self {
            to_client: progress.to_client,
            from_client: progress.from_client,
            requests: progress.requests,
            responses: progress.responses,
            inherited_age: progress.age - now.since(begun),
            response_time: progress.response_time,
            // The previous process has reported the result so far.
            sampled_responses: Some(progress.responses),
            ..Self::new(socket, lease, server, begun)
        }
    }

    /// The next process passes these counters to [`Flow::resume`].
    pub(super) fn progress(&self, now: Time) -> Progress {
        Progress {
            age: self.age(now),
            response_time: self.response_time,
            to_client: self.to_client,
            from_client: self.from_client,
            requests: self.requests,
            responses: self.responses,
        }
    }

    pub(super) fn age(&self, now: Time) -> Duration {
        self.inherited_age + now.since(self.begun)
    }

    /// Whether there was more than a request and its response. A move keeps only such flows, so that the queries of a DNS
    /// service neither delay it, nor tie their ports to the old holder.
    pub(super) fn is_session(&self) -> bool {
        self.requests > 1 || self.responses > 1
    }

    /// Gives the client a result if there is news: a response, or none in time for a new flow. Later silence is no news,
    /// because many protocols have keepalives without a response.
    ///
    /// Returns the flow if that silence is a failure, because the service's servers are known to respond.
    pub(super) fn sample(
        &mut self,
        client: SocketAddr,
        service: &Arc<ServicePlan>,
        worker: usize,
        now: Time,
    ) -> Option<Unanswered> {
        let is_overdue = !self.is_data && now.since(self.begun) >= RESPONSE_TIMEOUT;
        let result = match self.responses {
            responses if self.sampled_responses == Some(responses) => return None,
            0 if is_overdue => ClientResult::Failed(FailureCause::Silence),
            0 => return None,
            _ if service.role(self.server) == Role::Abuse => return None,
            _ => ClientResult::Served,
        };
        self.sampled_responses = Some(self.responses);
        service.sample(client.ip(), result, Some(self.server), worker);
        if result == ClientResult::Served {
            service.state.set_responded();
            return None;
        }
        let server = self.server;
        service.state.has_responded().then(|| Unanswered {
            service: Arc::clone(service),
            client,
            server,
            error: None,
        })
    }

    pub(super) fn facts(&self, now: Time) -> FlowFacts {
        let waited = self.waiting_since.map_or(Duration::ZERO, |since| now.since(since));
        FlowFacts { has_responses: self.responses > 0, waited }
    }

    /// Whether the server has failed since the flow began, and the flow leaves it.
    pub(super) fn is_stranded(&self, service: &ServicePlan, now: Time) -> bool {
        let Some(outage) = self.lease.server().outage(&service.settings) else { return false };
        outage.last + RESOLUTION > self.begun
            && service.role(self.server) != Role::Abuse
            && self.facts(now).leaves(service, &service.servers[self.server], now)
    }

    /// Whether the server that has displaced this one-way flow is back.
    pub(super) fn returns_home(&self, service: &ServicePlan, now: Time) -> bool {
        self.home.is_some_and(|home| {
            service.servers[home].admin == Admin::Ready && service.standing(home, now) == Standing::Good
        })
    }

    /// The `home` of the flow that continues this one at another server. A sticky entry moves for good.
    pub(super) fn next_home(&self, service: &ServicePlan) -> Option<usize> {
        let has_failed = self.lease.server().outage(&service.settings).is_some();
        if !has_failed || self.responses > 0 || service.sticky.is_some() {
            return None;
        }
        self.home.or(Some(self.server))
    }

    /// Whether there was exactly one request and one response. With several requests, one may have had two
    /// responses and another none.
    pub(super) fn is_settled(&self) -> bool {
        (self.requests, self.responses) == (1, 1)
    }

    /// Resolvers send the queries for A and AAAA from one port.
    pub(super) fn kind(&self) -> FlowKind {
        match (self.requests, self.responses) {
            (_, 0) | (2, 1) => FlowKind::Waiting,
            (1, 1) | (2, 2) => FlowKind::Answered,
            _ => FlowKind::Session,
        }
    }
}
