//! The conditions of spread and routed addresses. Pure.

use cygnet_base::events::ConditionKind as Kind;
use cygnet_ha::spread::{NodeShare, TUNNEL_PORT};
use cygnet_ha::vip::VipView;

use crate::base::age::age;
use crate::types::findings::{Findings, degraded, note};

/// A route that has brought no packet for this long is shown, ms.
const ROUTE_UNUSED_MS: u64 = 30_000;

/// Adds the problems that cost an address a node, or put its connections at risk.
pub(crate) fn reasons(here: &str, vips: &[VipView], found: &mut Findings) {
    for (name, spread) in vips.iter().filter_map(|vip| Some((&vip.name, vip.spread.as_ref()?))) {
        let subject = format!("vip {name}");
        let mut add = |what: String, remedy: String| {
            found.add(Kind::SpreadImpaired, &subject, degraded(format!("{subject}: {what}"), remedy));
        };
        for NodeShare { node, reason, .. } in spread.nodes.iter().filter(|node| node.broken) {
            let remedy = match spread.tunnel {
                _ if spread.lacks_holder => {
                    "check the cluster's links; `cygnet status` on the holder".to_owned()
                }
                true => format!(
                    "`cygnet events` on {node}; `peers` must list every node, and firewalls must pass UDP port {TUNNEL_PORT}"
                ),
                false => format!("`cygnet events` on {node}; check its link and its switch port"),
            };
            add(format!("{node} gets no clients: {reason}"), remedy);
        }
        if !spread.differing.is_empty() {
            let what = format!(
                "{here} and {} disagree about the nodes that serve, and may reset connections",
                spread.differing.join(", ")
            );
            add(what, "some nodes do not reach each other: `cygnet status` on each".to_owned());
        }
        // Only a note: with few clients, a router may rightly send all packets elsewhere.
        if let Some(ms) = spread.route_unused_ms.filter(|ms| *ms >= ROUTE_UNUSED_MS) {
            let what = format!(
                "{subject}: {here} offers the route, but has had no packet from a router for {}",
                age(ms)
            );
            found.add(
                Kind::RouteUnused,
                &subject,
                note(what, "if there are clients, check its routing daemon's sessions"),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use cygnet_ha::spread::{SpreadRole, SpreadView};

    use super::*;
    use crate::reporting::status::Status;
    use crate::tests::fake::{facts, spread_vip};
    use crate::types::facts::Facts;
    use crate::types::findings::Verdict;

    fn status_with(change: impl FnOnce(&mut SpreadView)) -> Status {
        let mut vip = spread_vip();
        change(vip.spread.as_mut().unwrap());
        Status::of(Facts { vips: vec![vip], ..facts() })
    }

    #[test]
    fn the_summary_names_the_serving_and_the_draining_nodes() {
        let status = status_with(|_| {});
        assert_eq!(status.verdict, Verdict::Ok);
        assert!(status.summary.starts_with("serving=lb1,lb2 holder=lb1 quorum="), "{}", status.summary);
        let status =
            status_with(|it| (it.nodes[1].role, it.nodes[1].connections) = (SpreadRole::Draining, Some(12)));
        let expected = "serving=lb1 draining=lb2(12 connections) holder=lb1 quorum=";
        assert!(status.summary.starts_with(expected), "{}", status.summary);
    }

    #[test]
    fn a_route_without_packets_is_a_note() {
        let status = status_with(|it| it.route_unused_ms = Some(ROUTE_UNUSED_MS));
        assert_eq!((status.verdict, status.conditions[0].kind.as_str()), (Verdict::Ok, "route-unused"));
    }

    #[test]
    fn a_node_that_packets_do_not_reach_and_differing_tables_degrade_the_status() {
        let unreachable =
            status_with(|it| (it.nodes[1].broken, it.nodes[1].reason) = (true, "eth0 is down".into()));
        assert_eq!(unreachable.reasons[0].what, "vip www: lb2 gets no clients: eth0 is down");
        for status in [unreachable, status_with(|it| it.differing.push("lb2".into()))] {
            assert_eq!(
                (status.verdict, status.conditions[0].kind.as_str()),
                (Verdict::Degraded, "spread-impaired")
            );
        }
    }
}
