//! Finds a node that the unicast `peers` of an address lack. Pure.
//!
//! Such a node gets no advertisements, so it would take the address beside its holder.

use std::net::IpAddr;

use cygnet_base::events::Fault;
use cygnet_base::vip::Mode;
use cygnet_config::model::Vip;
use cygnet_ha::vip::Role;

use crate::types::report::NodeReport;

pub(crate) const UNLISTED: Fault = Fault::alert(
    "node",
    "it holds addresses only as the last resort",
    "add its address to `peers`, and apply the configuration",
);

/// Whether a node with these addresses gets no advertisements for `vip`.
pub(crate) fn is_unlisted(vip: &Vip, addresses: &[IpAddr]) -> bool {
    vip.mode == Mode::Hold && !vip.peers.is_empty() && !vip.peers.iter().any(|peer| addresses.contains(peer))
}

/// Why this node must stay out of the elections: a list lacks it, and a node that is in all lists can hold all addresses.
/// So two nodes never yield to each other, and a list of foreign routers or translated addresses excludes none.
pub(crate) fn reason_to_yield<'r>(
    vips: &[Vip],
    own: &[IpAddr],
    others: impl IntoIterator<Item = &'r NodeReport>,
) -> Option<String> {
    let vip = vips.iter().find(|vip| is_unlisted(vip, own))?;
    let has_holder =
        others.into_iter().any(|report| report.ready && vips.iter().all(|vip| can_hold(report, vip)));
    has_holder.then(|| format!("`peers` of vip {} lacks its address", vip.name))
}

fn can_hold(report: &NodeReport, vip: &Vip) -> bool {
    report.addresses.as_ref().is_some_and(|addresses| !is_unlisted(vip, addresses))
        && report.roles.get(&vip.name).is_some_and(|role| *role != Role::Down)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yields(peers: &str, other: &NodeReport) -> bool {
        let text = format!("[[vip]]\nname = 'www'\naddress = '192.0.2.100'\nid = 51\n{peers}");
        let cluster = cygnet_config::parse_cluster(&text, "c").unwrap();
        reason_to_yield(&cluster.vips, &[[192, 0, 2, 3].into()], [other]).is_some()
    }

    #[test]
    fn an_unlisted_node_yields_only_to_a_listed_one_that_can_hold_the_address() {
        let holder = NodeReport {
            ready: true,
            addresses: Some(vec![[192, 0, 2, 1].into()]),
            roles: [("www".to_owned(), Role::Active)].into(),
            ..NodeReport::default()
        };
        let without = "peers = ['192.0.2.1', '192.0.2.2']";
        assert!(yields(without, &holder));
        assert!(!yields("", &holder));
        assert!(!yields("peers = ['192.0.2.1', '192.0.2.3']", &holder));
        assert!(!yields("peers = ['192.0.2.9']", &holder));
        assert!(!yields(without, &NodeReport { ready: false, ..holder.clone() }));
        assert!(!yields(without, &NodeReport { addresses: None, ..holder }));
    }
}
