//! The findings that the files of a configuration prove by themselves.

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::ClusterConfig;

use crate::features::acme;

/// The findings of one version, whose shared files are paths on this machine. Blocks on the files that it names, and skips
/// those that it cannot read.
#[must_use]
pub fn findings(cluster: &ClusterConfig) -> Vec<Finding> {
    let mut found = cygnet_traffic::plan::findings(cluster);
    let of_orders = acme::preflight::doubts(cluster).into_iter();
    found.extend(of_orders.map(|problem| Finding::new(Cause::DoubtfulOrder, problem)));
    found
}
