//! The proxy's UDP flows, for the moves of the elections. Old processes have none: an upgrade passes them on.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use cygnet_ha::vip::driver::{UdpFlow, UdpFlows, UdpTraffic};
use cygnet_netlink::sockets::flows::Flow;
use cygnet_traffic::proxy::UdpSession;

use crate::shared::context::Traffic;

pub(crate) struct ProxiedFlows(Weak<Traffic>);

impl ProxiedFlows {
    pub(crate) fn new(traffic: &Arc<Traffic>) -> Self {
        Self(Arc::downgrade(traffic))
    }
}

impl UdpFlows for ProxiedFlows {
    fn list(&self, addresses: &[IpAddr]) -> Vec<UdpFlow> {
        let sessions =
            self.0.upgrade().map(|traffic| traffic.workers.udp().sessions(addresses)).unwrap_or_default();
        let convert = |UdpSession { flow, age, requests, refused_response }| UdpFlow {
            flow,
            age,
            traffic: UdpTraffic { requests, refused_response },
        };
        sessions.into_iter().map(convert).collect()
    }

    fn close(&self, flows: &[Flow]) {
        if let Some(traffic) = self.0.upgrade() {
            traffic.workers.udp().close(flows);
        }
    }
}
