//! Assigns the results of checks to the addresses for which they count. Pure.

use std::sync::{Arc, Weak};

use cygnet_config::model::ClusterConfig;
use cygnet_ha::vip::ranking::fitness::{AddressFitness, CheckResult, Fitness, Subject};

use crate::shared::ability::vips_of;
use crate::shared::sync_groups::SyncGroups;
use crate::types::findings::VIP;

/// The services behind each address, for one configuration.
#[derive(Default)]
pub(super) struct Scope {
    cluster: Weak<ClusterConfig>,
    /// The check of an address counts as one of its services.
    groups: SyncGroups,
}

impl Scope {
    fn new(cluster: &Arc<ClusterConfig>) -> Self {
        let mut groups =
            SyncGroups::new(cluster.vips.iter().map(|vip| (&*vip.name, vip.sync_group.as_deref())));
        let referrers = cluster.referrers();
        for service in &cluster.services {
            groups.add_service(
                &service.name,
                &vips_of(cluster, &referrers, service),
                !service.listen.is_empty(),
            );
        }
        for vip in cluster.vips.iter().filter(|vip| vip.check.is_some()) {
            groups.add_service(&format!("{VIP}{}", vip.name), std::slice::from_ref(&vip.name), false);
        }
        Self { cluster: Arc::downgrade(cluster), groups }
    }

    pub(super) fn assign(&mut self, cluster: &Arc<ClusterConfig>, results: &[CheckResult]) -> Fitness {
        let mut fitness = Fitness::new(results);
        if results.iter().all(|result| result.subject == Subject::Node) {
            return fitness;
        }
        if !self.cluster.ptr_eq(&Arc::downgrade(cluster)) {
            *self = Self::new(cluster);
        }
        for vip in &cluster.vips {
            let Some(services) = self.groups.services_of(&vip.name) else { continue };
            let counts = |result: &&CheckResult| match &result.subject {
                Subject::Node => true,
                // A spread address can have a fault of its own without a check.
                Subject::Address(faulty) => self.groups.move_together(faulty, &vip.name),
                Subject::Service(name) => self.groups.counts_for(name, &vip.name),
            };
            let mut of_vip = AddressFitness::of(results.iter().filter(counts));
            of_vip.is_unserved = services.iter().all(|name| fitness.all.has_lost(name));
            fitness.by_vip.insert(vip.name.clone(), of_vip);
        }
        fitness
    }
}

#[cfg(test)]
mod tests {
    use cygnet_ha::vip::ranking::fitness::{Check, CheckState};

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
        let assign = |entry: &str| {
            let lost = CheckResult {
                subject: Subject::listed_as(entry),
                check: Check::Servers,
                state: CheckState::Fails,
            };
            Scope::default().assign(&cluster, &[lost])
        };
        let counts = |name| ["www", "inside", "mail", "gateway"].map(|vip| assign(name).of(vip).lost().len());
        assert_eq!(counts("shop"), [1, 1, 0, 1]);
        assert_eq!(counts("imap"), [0, 0, 1, 1]);
        assert_eq!(counts("vip inside"), [1, 1, 0, 1]);
        assert_eq!(counts("of a newer version"), [1; 4]);
        assert_eq!(
            ["www", "mail", "gateway"].map(|vip| assign("imap").of(vip).is_unserved),
            [false, true, false]
        );
    }
}
