//! The addresses that a node has found without a quorum. They are stored, because a restart or an upgrade would otherwise
//! return to those in the log, and perhaps to a former primary.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use cygnet_ha::state::ResolvedAddresses;
use serde::{Deserialize, Serialize};

use crate::base::state_file;

/// The file's name in the state directory.
const FILE: &str = "names.json";
/// How often a running node writes the file again, so that its age is the time for which the node was down.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// After a longer absence than a reboot, a name may well have returned to its address in the log.
const RECENT: Duration = Duration::from_secs(600);

/// Addresses that this node has found, and the log does not have yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(super) resolved: ResolvedAddresses,
    /// The addresses in the replicated log at the time of the lookup.
    pub(super) base: Option<ResolvedAddresses>,
}

impl Pending {
    /// `None` once the log has changed: it may have given the same numbers to other machines, and drains with them.
    pub(super) fn current(&self, agreed: Option<&ResolvedAddresses>) -> Option<&ResolvedAddresses> {
        (self.base.as_ref() == agreed).then_some(&self.resolved)
    }
}

/// The stored addresses, by name. Without a readable file, those in the log apply until the first lookup.
pub(super) fn read(state_dir: &Path) -> BTreeMap<String, Pending> {
    state_file::read_json(&state_dir.join(FILE))
}

pub(super) fn is_recent(state_dir: &Path) -> bool {
    let written = state_dir.join(FILE).metadata().and_then(|file| file.modified());
    written.is_ok_and(|written| written.elapsed().is_ok_and(|age| age < RECENT))
}

pub(super) fn write(state_dir: &Path, pending: &BTreeMap<String, Pending>) {
    if let Err(error) = state_file::write_json(&state_dir.join(FILE), pending) {
        tracing::warn!(%error, "the addresses of host names cannot be stored");
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn at(host: u8) -> ResolvedAddresses {
        ResolvedAddresses::default().renewed(&[IpAddr::from([10, 0, 0, host]).into()], |_| false)
    }

    #[test]
    fn addresses_found_without_a_quorum_yield_to_a_log_that_has_changed() {
        let [old, own, new] = [1, 2, 3].map(at);
        let pending = Pending { resolved: own.clone(), base: Some(old.clone()) };
        assert_eq!((pending.current(Some(&old)), pending.current(Some(&new))), (Some(&own), None));
    }

    #[test]
    fn the_stored_format_stays_readable() {
        let stored = r#"{"base":null,"resolved":{"first":0,"numbered":[
            {"present":{"priority":0,"address":"10.0.0.2","port":0,"weight":0,"target":null}}]}}"#;
        assert_eq!(serde_json::from_str(stored).ok(), Some(Pending { resolved: at(2), base: None }));
    }
}
