//! The leases of the UDP flows that stay on the old holder. A UDP client never tries another way, so its flow stays only
//! while its path works.
//!
//! The flow's own datagrams are the test, so it covers each link, rule and route of that path, and nothing is sent that a
//! firewall could count. The new holder reports the flows of which it has forwarded a datagram, and the proxy counts those
//! that arrive. A lease ends if they do not arrive, or the kernel refuses the responses, in [`FAILURES_MAX`] polls. An idle
//! flow keeps its lease.

use std::collections::BTreeMap;

use cygnet_netlink::sockets::flows::Flow;

use crate::vip::shared::UdpTraffic;

/// One datagram can be in two reports, and both can come after it was counted.
const FAILURES_MAX: u8 = 3;

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    /// At the last poll.
    traffic: UdpTraffic,
    /// The new holder has reported a datagram since then.
    is_forwarded: bool,
    /// The polls with such a report since a datagram has last arrived.
    lost_requests: u8,
    /// The polls with a refused response since one has last been sent.
    refused_responses: u8,
}

impl Lease {
    fn renew(&mut self, traffic: UdpTraffic) {
        let is_forwarded = std::mem::take(&mut self.is_forwarded);
        let before = std::mem::replace(&mut self.traffic, traffic);
        if traffic.requests != before.requests {
            self.lost_requests = 0;
        } else if is_forwarded {
            self.lost_requests += 1;
        }
        if traffic.refused_response.is_none() {
            self.refused_responses = 0;
        } else if traffic.refused_response != before.refused_response {
            self.refused_responses += 1;
        }
    }

    fn has_ended(&self) -> bool {
        self.lost_requests.max(self.refused_responses) >= FAILURES_MAX
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Leases(BTreeMap<Flow, Lease>);

impl Leases {
    /// Handles the new holder's report of a forwarded datagram.
    pub(super) fn on_forwarded(&mut self, flow: Flow) {
        self.0.entry(flow).or_default().is_forwarded = true;
    }

    /// Renews the leases of the sorted `kept` flows, and returns those that have ended, in order.
    pub(super) fn renew(&mut self, kept: &[Flow], traffic: &BTreeMap<Flow, UdpTraffic>) -> Vec<Flow> {
        self.0.retain(|flow, _| kept.binary_search(flow).is_ok());
        for (flow, traffic) in traffic.iter().filter(|(flow, _)| kept.binary_search(flow).is_ok()) {
            self.0.entry(*flow).or_default().renew(*traffic);
        }
        self.0.extract_if(.., |_, lease| lease.has_ended()).map(|(flow, _)| flow).collect()
    }
}
