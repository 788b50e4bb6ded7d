//! What a node file says about a virtual address on its node: interfaces and priority.

use cygnet_base::vip::{ADVSKEW_MAX, Protocol, VipSettings};

use crate::model::{NodeConfig, Vip};

pub(crate) fn is_witness(node: &NodeConfig) -> bool {
    node.members.iter().any(|member| member.name == node.name && member.witness)
}

/// The settings of a virtual address that place it on this node's interfaces; `None` if it has no interface here.
pub(crate) fn placement(node: &NodeConfig, vip: &Vip) -> Option<VipSettings> {
    let overrides = node.per_vip.get(&vip.name).cloned().unwrap_or_default();
    Some(VipSettings {
        unadvertised: vip.unadvertised.clone(),
        prefixes: vip.prefixes.clone(),
        routes: vip.routes.clone(),
        interfaces: overrides.interfaces,
        track_interfaces: overrides.track_interfaces,
        ..VipSettings::new(
            &vip.name,
            node.advert_interface(&vip.name)?,
            vip.protocol,
            vip.id,
            vip.addresses.clone(),
        )
    })
}

/// The node's priority on VRRP's scale. An advskew is converted.
pub(crate) fn priority(node: &NodeConfig, vip: &Vip) -> u8 {
    let overrides = node.per_vip.get(&vip.name);
    let advskew = overrides.and_then(|overrides| overrides.advskew);
    let advskew =
        advskew.filter(|_| vip.protocol == Protocol::Carp).map(|advskew| ADVSKEW_MAX.saturating_sub(advskew));
    advskew.or_else(|| overrides.and_then(|overrides| overrides.priority)).unwrap_or(node.priority)
}
