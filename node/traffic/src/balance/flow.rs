//! Decides when an open UDP flow leaves a failed server, for the proxy and for the kernel.

use std::time::Duration;

use cygnet_base::time::Time;

use super::binding::Binding;
use crate::availability::{RESPONSE_TIMEOUT, Rules, ServerFailure, State};
use crate::plan::{ServerPlan, ServicePlan};

/// The facts about an open flow that its fate depends on.
#[derive(Clone, Copy, Debug)]
pub struct FlowFacts {
    pub has_responses: bool,
    /// The time since its first datagram that has had no response.
    pub waited: Duration,
}

impl FlowFacts {
    /// Whether the flow is bound to `server`, and outlasts its failures so far.
    #[must_use]
    pub fn waits_for_restart(self, service: &ServicePlan, server: &ServerPlan) -> bool {
        server.state.outage(&service.settings).is_some()
            && Binding::of_flow(service, self.has_responses).is_some_and(|it| it.holds(service, server))
    }

    /// Whether the flow ends, so that its next datagram reaches another server.
    #[must_use]
    pub fn leaves(self, service: &ServicePlan, server: &ServerPlan, now: Time) -> bool {
        let settings = &service.settings;
        let Some(outage) = server.state.outage(settings) else { return false };
        let is_kept = self.has_responses && settings.check.as_ref().is_some_and(|check| !check.closes);
        if is_kept || settings.stubborn || !has_alternative(service, server, now) {
            return false;
        }
        let rules = Rules::of(settings);
        if outage.failure != ServerFailure::Silent || !self.has_responses {
            return outage.state(&rules, now) != State::OnTrial && !self.waits_for_restart(service, server);
        }
        // Strangers can make an idle server look silent, so the flow needs a missing response of its own.
        if self.waited < RESPONSE_TIMEOUT {
            return false;
        }
        if next_flow_returns(service, server) {
            return false;
        }
        self.waited.max(RESPONSE_TIMEOUT + outage.age(now)) >= rules.restart_time
    }
}

/// Whether a datagram that `server` has refused may go to another one. A blacklisted server is worth that too: in a rolling
/// restart it is back when the next one stops. But a bound client leaves only for a good one.
pub(crate) fn may_retry_datagram(service: &ServicePlan, server: &ServerPlan, now: Time) -> bool {
    let is_bound = binding_of_next_flow(service).is_some();
    let may_leave = !next_flow_returns(service, server) && has_alternative(service, server, now);
    !service.settings.stubborn && (!is_bound || may_leave)
}

fn binding_of_next_flow(service: &ServicePlan) -> Option<Binding> {
    let has_responses = false;
    Binding::of_flow(service, has_responses)
}

/// Whether the client's next flow would get the same server.
fn next_flow_returns(service: &ServicePlan, server: &ServerPlan) -> bool {
    binding_of_next_flow(service).is_some_and(|binding| binding.holds(service, server))
}

fn has_alternative(service: &ServicePlan, server: &ServerPlan, now: Time) -> bool {
    let emergency = service.emergency.map(|position| &service.servers[position]);
    let mut others = service.regular().iter().chain(emergency);
    others.any(|other| !other.is(server) && !other.is_away(now, &service.settings))
}
