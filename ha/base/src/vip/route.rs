//! The routes that move with a virtual router, as they are configured and shown.

use std::fmt;
use std::net::IpAddr;

use cygnet_netlink::network::routes::MAIN_TABLE;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The default metric of an IPv6 route: just below the kernel's 1024, because two IPv6 routes to one destination cannot
/// have the same metric.
const IPV6_METRIC: u32 = 1023;

/// A route that the holder of a virtual router has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VirtualRoute {
    /// The destination network.
    pub to: IpNet,
    /// The gateway; `None` if the destination is on the link.
    pub via: Option<IpAddr>,
    /// The preferred source address.
    pub source: Option<IpAddr>,
    /// The metric; 0 selects the default.
    pub metric: u32,
    /// The routing table.
    pub table: u32,
}

impl VirtualRoute {
    /// A route of the main table to a network on the link.
    #[must_use]
    pub fn new(to: IpNet) -> Self {
        Self { to, via: None, source: None, metric: 0, table: MAIN_TABLE }
    }

    /// The metric that the route has in the kernel.
    #[must_use]
    pub fn kernel_metric(&self) -> u32 {
        if self.metric == 0 && self.to.addr().is_ipv6() { IPV6_METRIC } else { self.metric }
    }
}

impl fmt::Display for VirtualRoute {
    /// Writes the route in the words of `ip route`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.to)?;
        self.via.iter().try_for_each(|via| write!(formatter, " via {via}"))?;
        if self.table != MAIN_TABLE {
            write!(formatter, " table {}", self.table)?;
        }
        self.source.iter().try_for_each(|source| write!(formatter, " src {source}"))?;
        if self.metric != 0 {
            write!(formatter, " metric {}", self.metric)?;
        }
        Ok(())
    }
}

/// The state of a route on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteView {
    /// The route, in the words of `ip route`.
    pub route: String,
    /// Why the kernel lacks the route; `None` if it has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
