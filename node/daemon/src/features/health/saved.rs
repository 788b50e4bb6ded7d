//! The state that one process leaves to the next. Pure.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use cygnet_traffic::health::{Claim, RETURN_TIME, State};
use serde::{Deserialize, Serialize};

use crate::types::health::FailedServer;

/// The name of the file with the [`Claims`], in the state directory.
pub const FILE: &str = "primaries.json";

/// The choice of the primary, by service. It is stored at each change, because it must outlast a power cut.
pub type Claims = BTreeMap<String, Claim>;

/// Moves claims to the present names of their services, which an apply may have changed since the claims were saved.
/// `writers` has the service and the address of each server in a service with one primary.
pub(super) fn follow_renames(claims: Claims, writers: impl Iterator<Item = (String, String)>) -> Claims {
    let mut services: HashMap<String, Vec<String>> = HashMap::new();
    writers.for_each(|(service, address)| services.entry(address).or_default().push(service));
    let owners = |claim: &Claim| -> Vec<&String> {
        claim.addresses().filter_map(|address| services.get(address)).flatten().collect()
    };
    let (mut kept, moved): (Claims, Claims) = claims.into_iter().partition(|(name, claim)| {
        let owners = owners(claim);
        owners.is_empty() || owners.contains(&name)
    });
    for claim in moved.into_values() {
        if let Some(name) = owners(&claim).into_iter().find(|name| !kept.contains_key(*name)) {
            kept.insert(name.clone(), claim);
        }
    }
    kept
}

/// What a new process finds.
#[derive(Clone, Debug, Default)]
pub struct Saved {
    /// The content of the file. Without a readable one, the node learns the claims from the others.
    pub stored: Claims,
    /// `None` after a restart: all of it is outdated by then.
    pub upgrade_data: Option<UpgradeData>,
}

/// The state for a process that takes over at once. The default stands in for one that cannot be read.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeData {
    /// These replace the file, whose last write may be pending, or may have failed.
    pub claims: Option<Claims>,
    /// The servers that are not up, with their states.
    pub(super) states: Vec<(String, String, State)>,
    /// The fingerprints of all checked servers: the states hold for these alone.
    pub checked: Option<Vec<u32>>,
    /// The targets that are down by their connect tests, each with the reason.
    pub(super) failed_tests: BTreeMap<String, String>,
    /// The servers that have failed clients.
    pub failed: Vec<FailedServer>,
    /// Primaries that have left the configuration, and may still have sessions: service, name and address.
    pub(super) former_primaries: Vec<(String, String, SocketAddr)>,
    /// The current primaries, in the same form. Their names may move before the new process has its first plan.
    pub(super) primaries: Vec<(String, String, SocketAddr)>,
    /// A node that is out of contact may have chosen another primary.
    pub doubts_primary: bool,
    /// How long writers still wait for that node's report.
    pub writers_wait_ms: Option<u64>,
    /// The node holds a virtual address. The upgrade's message has that for all features.
    #[serde(skip)]
    pub holds: bool,
}

impl UpgradeData {
    /// If the time is unknown, a split may just have ended.
    pub(super) fn wait(&self) -> Duration {
        self.writers_wait_ms.map_or(RETURN_TIME, Duration::from_millis).min(RETURN_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_claim_without_an_address_is_read() {
        let stored: Claims = serde_json::from_str(r#"{"db":{"server":"pg2","since_ms":7}}"#).unwrap();
        assert_eq!(stored["db"], Claim { server: "pg2".into(), since_ms: 7, ..Claim::default() });
    }

    #[test]
    fn a_claim_follows_its_servers_to_another_service_name() {
        let claim = |address: &str| Claim { address: Some(address.to_owned()), ..Claim::default() };
        let follow = |stored: &[(&str, &str)], writers: &[(&str, &str)]| {
            let claims = stored.iter().map(|(name, address)| ((*name).to_owned(), claim(address))).collect();
            let writers = writers.iter().map(|(name, address)| ((*name).to_owned(), (*address).to_owned()));
            let claims = follow_renames(claims, writers).into_iter();
            Vec::from_iter(claims.map(|(name, claim)| format!("{name} {}", claim.address.unwrap())))
        };
        assert_eq!(follow(&[("a", "1")], &[("b", "1")]), ["b 1"]);
        assert_eq!(follow(&[("a", "1"), ("b", "2")], &[("a", "2"), ("b", "1")]), ["a 2", "b 1"]);
        // Services that share a server keep their own claims.
        assert_eq!(follow(&[("a", "1"), ("b", "2")], &[("b", "1"), ("b", "2"), ("c", "1")]), ["b 2", "c 1"]);
        assert_eq!(follow(&[("a", "1")], &[("b", "1"), ("a", "1")]), ["a 1"]);
        // The name decides if the servers have left, or DNS has not supplied them yet.
        assert_eq!(follow(&[("a", "1")], &[("a", "2")]), ["a 1"]);
    }

    #[test]
    fn the_stored_form_of_a_deposed_primary_is_stable() {
        let text = r#"{"db":{"server":"pg2","since_ms":7,"address":"10.1.0.12:5432","terms":{"10.1.0.11:5432":[3,"deposed"]}}}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Claims>(text).unwrap()).unwrap(), text);
    }
}
