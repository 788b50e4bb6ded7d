//! Finds what is valid, but cannot be meant or has no effect.
//!
//! These are no errors of the parser, because a stored version must keep running. The crate `cygnet-traffic` adds the
//! findings that need the matchers of rules, or the content of files.

mod cookie_scopes;
mod foreign_syntax;
mod hooks;
mod ineffective;
pub(crate) mod kernel;
pub(crate) mod mistyped_addresses;
mod place;
mod port_ranges;
mod scripts;
mod void_restrictions;

pub use place::Place;

use crate::finding::Finding;
use crate::model::ClusterConfig;
use crate::validate::spread;

/// The findings that the model alone proves.
#[must_use]
pub fn findings(cluster: &ClusterConfig) -> Vec<Finding> {
    let mut found = mistyped_addresses::findings(cluster);
    // The service for a rule's `servers` only repeats the settings of its site.
    for service in cluster.services.iter().filter(|service| service.parent.is_none()) {
        found.extend(void_restrictions::findings(service));
        found.extend(foreign_syntax::findings(service));
    }
    found.extend(scripts::findings(cluster));
    found.extend(cookie_scopes::findings(cluster));
    found.extend(hooks::findings(cluster));
    found.extend(port_ranges::findings(cluster));
    found.extend(spread::split_clients(cluster));
    found.extend(ineffective::findings(cluster));
    found
}
