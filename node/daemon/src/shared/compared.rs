//! Selects the services by which the nodes compare their fitness. Pure.
//!
//! With thousands of sites some are always lost, more than a status can name, and the connect tests of each node reach a
//! server at another time. So all nodes use the same sample, whose servers they test in every round.

use cygnet_config::model::{ClusterConfig, Service};
use cygnet_ha::vip::fitness::LOST_MAX;
use cygnet_traffic::hash::hash_of_name;

/// A file within these limits needs no sample.
const ALL: Limits = Limits { services: 256, servers: 16_384 };
const SERVICES: Limits = Limits { services: 256, servers: 2048 };
/// Sites cannot fill the list of lost services, which would hide every difference. Their servers are tested all at once.
const SITES: Limits = Limits { services: LOST_MAX / 2, servers: 128 };

struct Limits {
    services: usize,
    servers: usize,
}

/// The services to compare. Adding a site replaces at most a few of them.
pub(crate) fn compared(cluster: &ClusterConfig) -> Vec<&Service> {
    let all = || cluster.services.iter();
    if all().len() <= ALL.services && all().map(|it| it.servers.len()).sum::<usize>() <= ALL.servers {
        return all().collect();
    }
    let (sites, services) = all().partition(|service| service.site.is_some());
    sample(services, &SERVICES).chain(sample(sites, &SITES)).collect()
}

fn sample<'c>(mut all: Vec<&'c Service>, limits: &Limits) -> impl Iterator<Item = &'c Service> + use<'c> {
    all.sort_by_cached_key(|service| (service.servers.is_empty(), hash_of_name(&service.name)));
    let mut room = limits.servers;
    let fits =
        move |service: &&Service| room.checked_sub(service.servers.len()).map(|left| room = left).is_some();
    all.into_iter().filter(fits).take(limits.services)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(sites: impl Iterator<Item = usize>) -> BTreeSet<String> {
        let site = |n| format!("[[site]]\nnames = ['s{n}.example.org']\nservers = ['10.0.0.1:80']\n");
        let service =
            "[[service]]\nname = 'db'\nlisten = ['10.0.0.9:1']\nservers = ['10.0.0.2:1']\n".to_owned();
        let text: String = sites.map(site).chain([service]).collect();
        compared(&cygnet_config::parse_cluster(&text, "").unwrap()).iter().map(|it| it.name.clone()).collect()
    }

    #[test]
    fn a_large_file_is_compared_by_its_services_and_a_stable_sample_of_its_sites() {
        assert_eq!(names(0..255).len(), 256);
        let sample = names(0..1000);
        assert!(sample.contains("db") && sample.len() == 1 + SITES.services);
        assert!(names((0..1001).rev()).difference(&sample).count() <= 1);
    }
}
