//! Keeps each restriction to the requests that the old proxy has applied it to.
//!
//! nginx and HAProxy test a path once, and the translators write a rule for each further test. Cygnet would also apply a
//! rule's restriction after a rewrite, to the file that is served, and to the requests of earlier rules.

use cygnet_config::model::ClusterConfig;
use cygnet_traffic::http::rules::reaching_other_routes;

use crate::draft::{SERVICES, Table};

/// `model` is that of the draft. Returns whether the draft has changed.
pub(super) fn keep(cluster: &mut Table, model: &ClusterConfig) -> bool {
    let mut has_changed = false;
    // The model has the services and then the sites, in their order.
    let mut services = model.services.iter();
    for kind in SERVICES {
        for (table, service) in cluster.tables_mut(kind).iter_mut().zip(&mut services) {
            for position in reaching_other_routes(&service.rules) {
                table.tables_mut("rule")[position].set("first_match", true, None);
                has_changed = true;
            }
        }
    }
    has_changed
}
