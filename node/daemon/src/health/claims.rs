//! Stores the primary of each service, so that a restart or an upgrade does not move clients to a second one.

use std::collections::BTreeMap;
use std::path::Path;

use cygnet_traffic::health::Claim;

use crate::state_file;

/// The file's name in the state directory.
const FILE: &str = "primaries.json";

/// The stored claims, by service. Without a readable file the node learns them from the others.
pub(super) fn read(state_dir: &Path) -> BTreeMap<String, Claim> {
    let bytes = std::fs::read(state_dir.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

pub(super) fn write(state_dir: &Path, claims: &BTreeMap<String, Claim>) {
    let bytes = serde_json::to_vec(claims).map_err(std::io::Error::from);
    if let Err(error) = bytes.and_then(|bytes| state_file::write(&state_dir.join(FILE), &bytes)) {
        tracing::warn!(%error, "the primaries of the services cannot be stored");
    }
}
