//! The daemon's part in addresses with `spread` or `routed`. The decisions and the kernel's rules belong to the
//! elections (`cygnet_ha::spread`).

pub(crate) mod limits;
pub(crate) mod preflight;
pub(crate) mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cygnet_config::model::{ClusterConfig, Vip};
use cygnet_ha::vip::{Role, VipView};

use crate::shared::context::NodeContext;
use limits::Draining;

/// What the data path must know about these addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Participation {
    /// The addresses whose listeners the kernel's rules must tell from connections.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// This node's weight and the total weight, for each virtual router that several nodes serve.
    pub(crate) shares: BTreeMap<String, (u32, u32)>,
    pub(crate) draining: Draining,
}

impl Participation {
    pub(crate) fn of(node: &NodeContext, cluster: &ClusterConfig, views: &[VipView]) -> Self {
        let view = node.view();
        let draining = Draining::of(view.balancers().filter_map(|peer| Some(&peer.report()?.traffic)));
        Self::new(cluster, views, node.config.weight, draining)
    }

    /// Whether the limits of this node are the same with both.
    pub(crate) fn has_limits_of(&self, other: &Self) -> bool {
        (&self.shares, &self.draining) == (&other.shares, &other.draining)
    }

    /// `weight` is this node's. The views also have the addresses whose `spread` was switched off a while ago.
    fn new(cluster: &ClusterConfig, views: &[VipView], weight: u16, draining: Draining) -> Self {
        let configured = cluster.vips.iter().filter(|vip| vip.is_on_all_nodes()).flat_map(Vip::all_addresses);
        let running =
            views.iter().filter(|view| view.spread.is_some()).flat_map(|view| view.addresses.clone());
        let share = |view: &VipView| {
            let spread = view.spread.as_ref().filter(|spread| spread.hash.is_some())?;
            // A node that does not serve has the limits that it would have if it did.
            let others: u32 = spread.nodes.iter().skip(1).map(|node| u32::from(node.weight)).sum();
            let share = (u32::from(weight), others + u32::from(weight));
            (others > 0 || !draining.is_empty()).then(|| (view.name.clone(), share))
        };
        Self {
            addresses: configured.chain(running).collect(),
            shares: views.iter().filter_map(share).collect(),
            draining,
        }
    }
}

/// Why this node should not hold an address although it takes part in the election: it cannot pass packets on.
pub(crate) fn holder_problem(views: &[VipView], vip: &str) -> Option<String> {
    let view = views.iter().find(|view| view.name == vip && view.role != Role::Down)?;
    let here =
        view.spread.as_ref().filter(|spread| !spread.lacks_holder)?.here().filter(|here| here.broken)?;
    Some(format!("it cannot pass packets to the other nodes: {}", here.reason))
}

#[cfg(test)]
mod tests {
    use cygnet_ha::spread::SpreadRole;

    use super::*;
    use crate::tests::fake::{spread_vip, vip};

    #[test]
    fn limits_are_divided_by_the_weights_of_the_serving_nodes() {
        let shares = |view: VipView| {
            Participation::new(&ClusterConfig::default(), &[view], 100, Draining::default()).shares
        };
        assert_eq!(shares(spread_vip()), [("www".to_owned(), (100, 200))].into());
        let mut alone = spread_vip();
        let other = &mut alone.spread.as_mut().unwrap().nodes[1];
        (other.role, other.weight) = (SpreadRole::Draining, 0);
        assert!(shares(alone).is_empty() && shares(vip()).is_empty());
    }

    #[test]
    fn listeners_stay_marked_while_the_rules_outlive_the_configuration() {
        let addresses = |view: VipView| {
            Participation::new(&ClusterConfig::default(), &[view], 100, Draining::default()).addresses
        };
        assert_eq!(addresses(spread_vip()), [vip().address].into());
        assert!(addresses(vip()).is_empty());
    }
}
