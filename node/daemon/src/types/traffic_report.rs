//! The part of a node's report that comes from its traffic: blacklisted servers, clients with a limited rate, and
//! the connections of a draining node. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Maximum number of blacklisted servers in a report. With names of 63 bytes they take some 5 KiB.
pub const BLACKLISTED_REPORTED: usize = 32;
/// Maximum number of clients in a report, the busiest first. They take some 3 KiB.
pub const CLIENTS_REPORTED: usize = 64;

/// Maximum number of counts in `rates` of each kind: of `request_rate`, of `client_rate`, and relayed ones. Each kind takes
/// some 3 KiB.
pub const RATE_COUNTS_REPORTED: usize = 64;

/// Maximum number of servers with the connections of a draining node in a report.
pub const DRAINING_REPORTED: usize = 32;

/// Numbers of connections, by service and server.
pub type ServerCounts = BTreeMap<String, BTreeMap<String, u32>>;

/// Counts by the id of their limit and by client, each with the time in ms until it is zero.
pub type RateCounts = BTreeMap<String, BTreeMap<IpAddr, (u16, u32)>>;

/// The traffic part of a node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficReport {
    /// Servers that are blacklisted because they did not accept a connection, by service, with the remaining
    /// time in ms. Only the holder of an address reports them, because only its connections are client
    /// traffic.
    #[serde(rename = "left_alone", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub blacklisted: BTreeMap<String, BTreeMap<String, u64>>,
    /// Clients that have used at least half of their `client_rate`, by service, with their number of
    /// connections.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub clients: BTreeMap<String, BTreeMap<IpAddr, u16>>,
    /// The random id of the process that reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub process: Option<String>,
    /// By process: the largest counts of this one that `clients` lacks, and the counts of those that no longer report.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rates: BTreeMap<String, RateCounts>,
    /// The connections of services with limits, while the node has no share of a spread address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub draining: ServerCounts,
}

impl TrafficReport {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blacklisted.is_empty()
            && self.clients.is_empty()
            && self.rates.is_empty()
            && self.draining.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::report::{NodeReport, REPORT_BYTES_MAX};

    #[test]
    fn the_counts_of_requests_are_the_first_to_leave_a_full_report() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let requests = (0..1000).map(|n| (format!("{n:016}"), BTreeMap::from([(client, (1, 1))]))).collect();
        let clients = BTreeMap::from([("web".to_owned(), BTreeMap::from([(client, 5)]))]);
        let rest = TrafficReport { clients, ..TrafficReport::default() };
        let report = NodeReport {
            traffic: TrafficReport { rates: BTreeMap::from([("a".to_owned(), requests)]), ..rest.clone() },
            ..NodeReport::default()
        };
        assert_eq!(NodeReport::decode(&report.encode()).unwrap().traffic, rest);
    }

    #[test]
    fn the_largest_traffic_report_fits_into_a_node_report() {
        let name = |n: usize| format!("{n:0>63}");
        let blacklisted = |n| (name(n), BTreeMap::from([(name(n), 86_400_000)]));
        let v6 = |n: usize| IpAddr::from([0xffff, 0xffff, 0xffff, n as u16, 0, 0, 0, 0]);
        let traffic = TrafficReport {
            blacklisted: (0..BLACKLISTED_REPORTED).map(blacklisted).collect(),
            clients: BTreeMap::from([(name(0), (0..CLIENTS_REPORTED).map(|n| (v6(n), 10_000)).collect())]),
            ..TrafficReport::default()
        };
        let report = NodeReport { traffic: traffic.clone(), ..NodeReport::default() };
        assert!(serde_json::to_vec(&report).unwrap().len() < REPORT_BYTES_MAX / 2);
        assert_eq!(NodeReport::decode(&report.encode()).unwrap().traffic, traffic);
    }
}
