//! Blacklists the servers that refuse forwarded clients, as the workers do for proxied ones.
//!
//! The kernel retries no other server, so all clients of a stopped one would fail until its checks have found it.

mod outages;
pub(crate) mod tcp;
#[cfg(test)]
mod tests;
pub(super) mod udp;

use std::net::SocketAddr;
use std::time::Duration;

use cygnet_config::model::{Algorithm, Role};
use cygnet_ha::events::{EventLog, Severity};
use cygnet_ha::time::Time;
use cygnet_netlink::netfilter::conntrack::Connection;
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
    /// `None` if the plan lacks the server, or its service has no blacklist.
    fn find(plan: &'p Plan, service: &str, address: SocketAddr) -> Option<Self> {
        let service = plan.service(service).filter(|service| !service.settings.blacklist.is_zero())?;
        let server = service.regular().iter().find(|server| server.address.inet() == Some(address))?;
        Some(Self { service, server, address })
    }

    fn of(plan: &'p Plan, listen: &Listen, flow: &Connection) -> Option<Self> {
        Self::find(plan, listen.get(&(flow.transport, flow.service))?, flow.server)
    }

    /// Whether clients belong to certain servers, so that a quick restart must not move them.
    fn binds_clients(self) -> bool {
        let settings = &self.service.settings;
        matches!(settings.algorithm, Algorithm::Priority | Algorithm::SourceHash { with_port: false })
            || settings.role() == Role::Primary
    }

    fn is_blacklisted(self, now: Time) -> bool {
        self.server.state.blacklisted_until(self.service.settings.blacklist).is_some_and(|until| until > now)
    }

    /// The other servers that could take the clients, unless they are blacklisted.
    fn alternatives(self) -> impl Iterator<Item = Self> {
        self.service.regular().iter().filter_map(move |server| {
            let address = server.address.inet().filter(|address| *address != self.address)?;
            let is_open = server.admin == Admin::Ready && server.state.admission() == Admission::Open;
            (is_open && address.is_ipv4() == self.address.is_ipv4()).then_some(Self {
                server,
                address,
                ..self
            })
        })
    }

    fn has_good_alternative(self, now: Time) -> bool {
        self.alternatives().any(|other| !other.is_blacklisted(now))
    }

    /// Shortens a blacklisting to `time`.
    fn try_within(self, now: Time, time: Duration) {
        if self.is_blacklisted(now + time) {
            self.server.state.blacklist_for(now, time, self.service.settings.blacklist);
        }
    }

    /// Blacklists the server for `time`. If it was the last good one, the others get a trial: in a rolling restart, they
    /// are back by now.
    fn blacklist(self, now: Time, time: Duration) {
        let usual = self.service.settings.blacklist;
        let is_new = self.server.state.blacklist(now, usual);
        self.try_within(now, time);
        if is_new && !self.has_good_alternative(now) {
            // Zero would lift their blacklisting, and make their next refusal look like a new outage.
            self.alternatives().for_each(|other| other.try_within(now, Duration::from_nanos(1)));
        }
    }

    fn report(self, events: &EventLog, now: Time, why: &str) {
        if self.server.state.reports.pass(now, EVENT_INTERVAL).is_some() {
            let what = format!("server {} ({}) is blacklisted", self.server.name, self.address);
            events.record(Severity::Warning, &format!("service {}", self.service.name), what, why);
        }
    }
}
