//! The next step for servers that have failed, in the status, on the page and in alerts. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use cygnet_base::names::FirstNames;

use crate::types::facts::{ServiceFacts, Trouble};
use crate::types::health::CHECK_THE_SERVER;

/// Servers on more machines than this probably have a common cause.
const MACHINES_MAX: usize = 3;

/// The remedy for most of the `servers` that these services have lost.
pub(crate) fn remedy(services: &[&ServiceFacts], servers: &[&Trouble]) -> String {
    let (remedy, _) = most_frequent(servers.iter().map(|server| server.remedy.as_str()));
    if remedy != CHECK_THE_SERVER {
        return remedy.to_owned();
    }
    if hosts(servers).len() > MACHINES_MAX {
        return "look for what they share: a switch, a rack, a deployment; `cygnet server list --failed` lists them".to_owned();
    }
    let noun = if servers.len() == 1 { "server" } else { "servers" };
    let repair = format!("start or repair the {noun} on {}", FirstNames(&locations(servers)));
    // A former primary must not rival the present one.
    let has_primary = |service: &&&ServiceFacts| !service.primaries.is_empty() && service.servers_usable > 0;
    if let Some(service) = services.iter().find(|service| could_promote(service)) {
        format!("{repair}, or promote a replica of {}, but not both", service.name)
    } else if let Some(service) = services.iter().find(has_primary) {
        format!(
            "{repair}, but only as a replica: {} is the primary of {}",
            service.primaries[0], service.name
        )
    } else {
        format!("{repair}; clients return automatically")
    }
}

/// Whether a service has lost its primary, and has a server that responds in another role.
pub(super) fn could_promote(service: &ServiceFacts) -> bool {
    !service.primaries.is_empty()
        && service.deposed.is_empty()
        && service.servers_usable == 0
        && service.servers > service.servers_drained + service.servers_failed.len()
}

/// The machines of the servers, in the order of their first appearance.
pub(super) fn hosts<'f>(servers: &[&'f Trouble]) -> Vec<&'f str> {
    let mut seen = BTreeSet::new();
    servers.iter().map(|server| server.host.as_str()).filter(|host| seen.insert(*host)).collect()
}

/// The addresses of the servers. A machine that has lost all of its several ports is named once, without them.
pub(super) fn locations<'f>(servers: &[&'f Trouble]) -> Vec<&'f str> {
    let mut addresses: HashMap<&str, BTreeSet<&str>> = HashMap::new();
    for server in servers {
        addresses.entry(&server.host).or_default().insert(&server.address);
    }
    let mut seen = BTreeSet::new();
    let mut locations = Vec::new();
    for server in servers {
        let is_machine = server.whole_host && addresses[server.host.as_str()].len() > 1;
        let location = if is_machine || server.address.is_empty() { &server.host } else { &server.address };
        if seen.insert(location) {
            locations.push(location.as_str());
        }
    }
    locations
}

/// The most frequent text, and its count.
pub(super) fn most_frequent<'t>(texts: impl Iterator<Item = &'t str>) -> (&'t str, usize) {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    texts.for_each(|text| *counts.entry(text).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).unwrap_or_default()
}
