//! Keeps this node's local certificates across restarts and upgrades.

use cygnet_base::clock::unix_s;
use cygnet_ha::consensus::credentials::make_authority_readable;
use cygnet_traffic::tls::LocalIssuer;

use crate::shared::context::NodeContext;

const FILE: &str = "local-certificates.json";

/// Gives the issuer the cluster's authority, and the certificates of the last process.
pub(crate) fn restore(node: &NodeContext, issuer: &LocalIssuer) {
    let Some(authority) = node.log.authority() else { return };
    issuer.set_authority(authority);
    issuer.restore(node.files.read_json(FILE), unix_s());
    // A file that was written by 0.3.0 or earlier has mode 0600.
    make_authority_readable(&node.config.state_dir);
}

/// Blocks on the disk if a certificate is new.
pub(super) fn save(node: &NodeContext, issuer: &LocalIssuer) {
    if let Some(certificates) = issuer.take_unsaved()
        && let Err(error) = node.files.write_json(FILE, &certificates)
    {
        tracing::warn!(%error, "cannot write {FILE}, so a restart would replace the local certificates");
    }
}
