//! Stores the primary of each service, so that a restart or an upgrade does not move clients to a second one.

use std::collections::BTreeMap;
use std::path::Path;

use cygnet_traffic::health::Claim;

use crate::base::state_file;

/// The file's name in the state directory.
const FILE: &str = "primaries.json";

/// The stored claims, by service. Without a readable file the node learns them from the others.
pub(super) fn read(state_dir: &Path) -> BTreeMap<String, Claim> {
    state_file::read_json(&state_dir.join(FILE))
}

pub(super) fn write(state_dir: &Path, claims: &BTreeMap<String, Claim>) {
    if let Err(error) = state_file::write_json(&state_dir.join(FILE), claims) {
        tracing::warn!(%error, "the primaries of the services cannot be stored");
    }
}
