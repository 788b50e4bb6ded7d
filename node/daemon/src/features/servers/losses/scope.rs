//! Assigns lost services to the addresses for which they count. Pure.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::{Arc, Weak};

use cygnet_config::model::{ClusterConfig, Vip};
use cygnet_ha::vip::ranking::LostServices;

use crate::shared::ability::vips_of;
use crate::types::findings::VIP;

/// The services behind each address, for one configuration.
#[derive(Default)]
pub(super) struct Scope {
    cluster: Weak<ClusterConfig>,
    /// With the address's own check.
    behind: BTreeMap<String, HashSet<String>>,
    /// The services whose addresses are known. Any other one counts everywhere.
    located: HashSet<String>,
}

impl Scope {
    fn new(cluster: &Arc<ClusterConfig>) -> Self {
        let mut scope = Self { cluster: Arc::downgrade(cluster), ..Self::default() };
        let referrers = cluster.referrers();
        for service in &cluster.services {
            let vips = vips_of(cluster, &referrers, service);
            if !vips.is_empty() || !service.listen.is_empty() {
                scope.located.insert(service.name.clone());
            }
            for vip in vips {
                scope.behind.entry(vip).or_default().insert(service.name.clone());
            }
        }
        for vip in &cluster.vips {
            scope.located.insert(program(vip));
            if vip.check.is_some() {
                scope.behind.entry(vip.name.clone()).or_default().insert(program(vip));
            }
        }
        scope
    }

    /// An address without services, such as the servers' gateway, follows all of them.
    pub(super) fn assign(&mut self, cluster: &Arc<ClusterConfig>, all: BTreeSet<String>) -> LostServices {
        if !self.cluster.ptr_eq(&Arc::downgrade(cluster)) {
            *self = Self::new(cluster);
        }
        let mut lost = LostServices { all, ..LostServices::default() };
        for vip in &cluster.vips {
            let is_member = |it: &&Vip| {
                it.name == vip.name || (it.sync_group.is_some() && it.sync_group == vip.sync_group)
            };
            let group = || cluster.vips.iter().filter(is_member);
            let behind: Vec<_> = group().filter_map(|it| self.behind.get(&it.name)).collect();
            if behind.is_empty() {
                continue;
            }
            // A spread address can have a fault of its own without a check.
            let programs: Vec<String> = group().map(program).collect();
            let counts = |name: &&String| {
                !self.located.contains(*name)
                    || programs.contains(name)
                    || behind.iter().any(|it| it.contains(*name))
            };
            lost.by_vip.insert(vip.name.clone(), lost.all.iter().filter(counts).cloned().collect());
            if behind.iter().copied().flatten().all(|name| lost.all.contains(name)) {
                lost.unserved_vips.insert(vip.name.clone());
            }
        }
        lost
    }
}

fn program(vip: &Vip) -> String {
    format!("{VIP}{}", vip.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_service_counts_for_its_sync_group_and_for_addresses_without_services() {
        let vip = |name, id, more| {
            format!("[[vip]]\nname = '{name}'\naddress = '192.0.2.{id}'\nid = {id}\n{more}\n")
        };
        let service = |name, id| {
            format!("[[service]]\nname = '{name}'\nlisten = ['192.0.2.{id}:80']\nservers = ['10.0.0.1:80']\n")
        };
        let text = [
            vip("www", 1, "sync_group = 'edge'"),
            vip("inside", 2, "sync_group = 'edge'"),
            vip("mail", 3, ""),
            vip("gateway", 4, ""),
            service("shop", 1),
            service("imap", 3),
        ];
        let cluster = Arc::new(cygnet_config::parse_cluster(&text.concat(), "").unwrap());
        let assign = |name: &str| Scope::default().assign(&cluster, [name.to_owned()].into());
        let counts = |name| ["www", "inside", "mail", "gateway"].map(|vip| assign(name).of(vip).len());
        assert_eq!(counts("shop"), [1, 1, 0, 1]);
        assert_eq!(counts("imap"), [0, 0, 1, 1]);
        assert_eq!(counts("vip inside"), [1, 1, 0, 1]);
        assert_eq!(counts("of a newer version"), [1; 4]);
        assert_eq!(Vec::from_iter(assign("imap").unserved_vips), ["mail"]);
    }
}
