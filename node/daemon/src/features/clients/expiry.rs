//! Removes expired sticky clients from the tables of all nodes, and from their disks.
//!
//! A lookup ignores an expired client anyway. So the removal may wait for a quorum, and one node proposes it for all.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_config::model::ClusterConfig;
use cygnet_ha::state::ClientExpiry;
use tokio::time::sleep;

use crate::shared::context::{NodeContext, Traffic};
use crate::shared::view::{ClusterView, Peer};

/// Expired clients are looked for once in the shortest `sticky` time, within these bounds. That reads the whole table.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long the clients of a service stay that is gone or no longer sticky, so that a rollback finds them.
const ORPHANS_KEPT: Duration = Duration::from_secs(24 * 3600);

/// Runs until it is dropped.
pub(crate) async fn remove_expired(node: Arc<NodeContext>, traffic: Arc<Traffic>) {
    let mut waited = Duration::ZERO;
    loop {
        sleep(INTERVAL_MIN).await;
        waited += INTERVAL_MIN;
        let cluster = Arc::clone(&node.running.borrow().cluster);
        let interval =
            cluster.services.iter().filter_map(|service| service.sticky).fold(INTERVAL_MAX, Ord::min);
        if waited < interval || traffic.clients.is_empty() {
            continue;
        }
        waited = Duration::ZERO;
        let Some(expiry) = expiry(&node.view(), &cluster, unix_ms()) else { continue };
        // An idle cluster writes nothing to its disks.
        let needed = Traffic::blocking(Some(&traffic), move |traffic| {
            let mut is_needed = false;
            traffic.clients.for_each(|entry| is_needed |= expiry.covers(&entry.service, entry.seen));
            is_needed.then_some(expiry)
        });
        if let Some(expiry) = needed.await.flatten() {
            node.log.expire_clients(expiry);
        }
    }
}

/// The clients that have expired by the clocks of all nodes, so that one wrong clock removes none. `None` unless this
/// node leads the log.
fn expiry(view: &ClusterView, cluster: &ClusterConfig, unix_ms: u64) -> Option<ClientExpiry> {
    let clocks = view.balancers().filter_map(Peer::report).map(|report| report.unix_ms);
    let now = clocks.fold(unix_ms, Ord::min) / 1000;
    let before = |kept: Duration| u32::try_from(now.saturating_sub(kept.as_secs().max(1))).unwrap_or(0);
    let sticky =
        cluster.services.iter().filter_map(|service| Some((service.name.clone(), before(service.sticky?))));
    let expiry = ClientExpiry { services: sticky.collect(), others: before(ORPHANS_KEPT) };
    (view.leader == Some(view.id) && view.unfit.is_none()).then_some(expiry)
}

#[cfg(test)]
mod tests {
    use cygnet_base::time::Time;
    use cygnet_config::parse_cluster;

    use super::*;
    use crate::shared::view::{Observation, PeerObservation, ViewTracker};
    use crate::types::report::NodeReport;

    #[test]
    fn clients_expire_by_the_slowest_clock_and_their_own_service() {
        let service = |name: &str, port: u16, sticky: &str| {
            format!(
                "[[service]]\nname = \"{name}\"\nlisten = [\"192.0.2.1:{port}\"]\nservers = [\"10.1.0.11:80\"]\n\
                 sticky = \"{sticky}\"\n"
            )
        };
        let cluster =
            parse_cluster(&(service("web", 80, "5m") + &service("mail", 25, "forever")), "c").unwrap();
        let led_by = |leader| {
            let report = Some(Arc::new(NodeReport { unix_ms: 100_000_000, ..NodeReport::default() }));
            let peers = vec![PeerObservation { id: 2, has_link: true, report, ..PeerObservation::default() }];
            let observation = Observation { id: 1, leader, peers, ..Observation::default() };
            expiry(&ViewTracker::default().update(Time::ZERO, observation), &cluster, 900_000_000)
        };
        assert_eq!((led_by(None), led_by(Some(2))), (None, None));
        let expiry = led_by(Some(1)).unwrap();
        assert!(expiry.covers("web", 99_699) && !expiry.covers("web", 99_700));
        assert!(expiry.covers("gone", 13_599) && !expiry.covers("gone", 13_600));
        assert!(!expiry.covers("mail", 0));
    }
}
