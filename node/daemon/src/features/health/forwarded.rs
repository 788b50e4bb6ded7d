//! Counts the UDP flows that the kernel forwards to one server. Pure.
//!
//! Linux sends one ICMP error a second to each address, for all ports together, and refuses further datagrams silently. So
//! the lack of an error does not show that a server is back.

use std::time::Duration;

use cygnet_ha::time::Time;

const ICMP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a flow without a response shows that a server is still down.
const FAILED_TRIAL_TIME: Duration = Duration::from_secs(10);

/// The UDP flows that the kernel has forwarded to a server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ForwardedFlows {
    pub(crate) begun: u64,
    pub(crate) responded: u64,
    /// Samples of the server's ICMP errors, and of its datagrams while it is blacklisted.
    pub(crate) refusals: u64,
    pub(crate) datagrams: u64,
}

#[derive(Default)]
pub(super) struct ForwardedTraffic {
    pub(super) total: ForwardedFlows,
    /// The latest refusal since the server's last response.
    refused_at: Option<Time>,
    /// The latest new flow of that outage.
    tried_at: Option<Time>,
}

impl ForwardedTraffic {
    pub(super) fn count(&mut self, now: Time, flows: ForwardedFlows) {
        self.total.refusals += flows.refusals;
        self.total.datagrams += flows.datagrams;
        if flows.refusals > 0 {
            self.refused_at = Some(now);
        }
        // Flows that follow a refusal would pass for silence, or for one-way traffic that the server accepts.
        if flows.datagrams == 0 && self.refused_at.is_some_and(|refusal| now.since(refusal) < ICMP_INTERVAL) {
            return;
        }
        self.total.begun += flows.begun;
        self.total.responded += flows.responded;
        if flows.responded > 0 || flows.datagrams > 0 {
            (self.refused_at, self.tried_at) = (None, None);
        } else if flows.begun > 0 && self.refused_at.is_some() {
            self.tried_at = Some(now);
        }
    }

    /// Whether a server that used to respond has refused, and has not responded to a recent flow either.
    pub(super) fn fails_trial(&self, now: Time) -> bool {
        self.total.responded > 0 && self.tried_at.is_some_and(|tried| now.since(tried) < FAILED_TRIAL_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a letter each 0.6 s: a `b`egun flow, its `r`esponse, an ICMP `e`rror, a sampled `d`atagram, or nothing.
    fn fails_trial(script: &str) -> bool {
        let (mut traffic, mut now) = (ForwardedTraffic::default(), Time::ZERO);
        for letter in script.chars() {
            now = now + Duration::from_millis(600);
            let [begun, responded, refusals, datagrams] =
                ['b', 'r', 'e', 'd'].map(|it| u64::from(it == letter));
            traffic.count(now, ForwardedFlows { begun, responded, refusals, datagrams });
        }
        traffic.fails_trial(now)
    }

    #[test]
    fn a_server_stays_down_while_new_flows_get_neither_an_error_nor_a_response() {
        assert!(fails_trial("bre-b") && fails_trial("bre-be-"));
        for script in ["brb", "breb", "bre-br", "bre-bed", "be-b", "bre-b-----------------"] {
            assert!(!fails_trial(script), "{script}");
        }
    }
}
