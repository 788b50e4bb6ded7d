//! Reports the servers that refuse forwarded clients, as the workers do for proxied ones.
//!
//! The kernel retries no other server, so all clients of a stopped one would fail until its checks have found it.

mod stranded;
pub(crate) mod tcp;
#[cfg(test)]
mod tests;
pub(super) mod udp;

use std::net::SocketAddr;
use std::time::Duration;

use cygnet_base::events::EventLog;
use cygnet_base::names::server_with_address;
use cygnet_base::time::Time;
use cygnet_netlink::netfilter::conntrack::Connection;
use cygnet_netlink::netfilter::forward::find_endpoint;
use cygnet_traffic::availability::{Change, Evidence, ServerFailure};
use cygnet_traffic::plan::{Admin, Admission, Plan, ServerPlan, ServicePlan};

use super::state::Listen;

/// The minimum time between two events about one server.
const EVENT_INTERVAL: Duration = Duration::from_secs(10);

/// A server of a forwarded service.
#[derive(Clone, Copy)]
struct Upstream<'p> {
    service: &'p ServicePlan,
    server: &'p ServerPlan,
    address: SocketAddr,
}

impl<'p> Upstream<'p> {
    /// `None` if the plan lacks the server, its service has no blacklist, or `address` is a data port.
    fn find(plan: &'p Plan, service: &str, address: SocketAddr) -> Option<Self> {
        let service = plan.service(service).filter(|service| !service.settings.blacklist.is_zero())?;
        let server = service.regular().iter().find(|server| server.address.inet() == Some(address))?;
        let is_data_port = service.settings.is_data_port(&server.settings, address.port());
        (!is_data_port).then_some(Self { service, server, address })
    }

    fn of(plan: &'p Plan, listen: &Listen, flow: &Connection) -> Option<Self> {
        Self::find(plan, find_endpoint(listen, flow.transport, flow.service)?.1, flow.server)
    }

    /// Whether another server could take the clients, unless it is blacklisted.
    fn has_alternative(self) -> bool {
        self.service.regular().iter().any(|server| {
            let is_other =
                |address: SocketAddr| address != self.address && address.is_ipv4() == self.address.is_ipv4();
            let is_open = server.admin == Admin::Ready && server.state.admission() == Admission::Open;
            is_open && server.address.inet().is_some_and(is_other)
        })
    }

    fn report(self, evidence: Evidence, now: Time) -> Change {
        self.server.state.report(evidence, &self.service.settings, now)
    }

    /// Reports a refusal, and records an event if it begins an outage.
    fn report_refusal(self, events: &EventLog, now: Time) {
        let change = self.report(Evidence::Failed(ServerFailure::Refused), now);
        if change == Change::Failed && self.server.state.reports.pass(now, EVENT_INTERVAL).is_some() {
            let subject = format!("service {}", self.service.name);
            let what =
                format!("server {} is blacklisted", server_with_address(&self.server.name, &self.address));
            events.record_detail(&subject, what, ServerFailure::Refused.to_string());
        }
    }
}
