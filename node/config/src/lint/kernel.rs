//! Finds the proxied services that the kernel could forward.

use crate::edit::print::to_toml;
use crate::load::cluster::parse_cluster;
use crate::model::{ClusterConfig, DataPath, Forward, Service};

/// The services that this program forwards, and the kernel could without another change.
#[must_use]
pub fn could_forward(cluster: &ClusterConfig) -> Vec<&str> {
    let could = |service: &&Service| {
        let forwarded = Service { forward: Forward::Kernel, ..(*service).clone() };
        let lists = cluster.acls.iter().filter(|acl| service.clients.as_ref() == Some(&acl.name));
        let alone = ClusterConfig {
            vips: cluster.vips.clone(),
            services: vec![forwarded],
            acls: lists.cloned().collect(),
            ..ClusterConfig::default()
        };
        parse_cluster(&to_toml(&alone), "").is_ok()
    };
    let plain = cluster.services.iter().filter(|it| it.data_path() == DataPath::Proxy && it.http.is_none());
    plain.filter(could).map(|service| service.name.as_str()).collect()
}
