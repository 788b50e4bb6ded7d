//! Keeps a removed node out: it stores its removal, and the members notify one that has missed it.
//!
//! The marker is a file beside the log, because a restore deletes the log. It is empty, so a full disk can take it.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use cygnet_base::events::Fault;

use super::credentials::{self, CredentialsError};
use super::frame::Hello;
use super::handle::Handle;
use super::outgoing::{greet, hello};
use super::shared::{Member, Peer, Shared};

const MARKER_FILE: &str = "removed";

const NOT_STORED: Fault = Fault::alert(
    "cluster",
    "this node cannot store its removal, and may take the addresses after a restart",
    "disable Cygnet on this machine",
);

pub(super) fn is_stored(directory: &Path) -> bool {
    directory.join(MARKER_FILE).exists()
}

/// Stores that this node was removed; false if the disk refuses.
pub(super) fn store(shared: &Shared) -> bool {
    let result = credentials::write(&shared.settings.state_dir, MARKER_FILE, &[]);
    shared.settings.events.set_fault(&NOT_STORED, result.as_ref().err());
    result.is_ok()
}

/// Deletes the marker of an earlier identity, which must not stick to the new one.
pub(super) fn clear(directory: &Path) -> Result<(), CredentialsError> {
    let file = directory.join(MARKER_FILE);
    match fs::remove_file(&file) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(CredentialsError::File { file, error }),
        _ => Ok(()),
    }
}

impl Handle {
    /// The former or moved member whose machine had `address`, unless a member has it now.
    #[must_use]
    pub fn former_member_at(&self, address: IpAddr) -> Option<Member> {
        let published = self.shared.published.load();
        published.profiles.former_at(address, published.members.iter()).map(Member::from)
    }

    /// Notifies the machine of a former or moved member, at its cluster addresses. Any other node there ignores that.
    pub async fn notify_removed(&self, former: Member) {
        let has_moved = self.shared.published.load().members.get(former.id).is_some();
        let peer = Peer::new(former, None);
        for target in peer.paths.all() {
            let notice = || Hello {
                is_removal_notice: !has_moved,
                is_move_notice: has_moved,
                ..hello(&self.shared, peer.member.id)
            };
            // The response decides nothing: a removed node has no say in the cluster.
            let result = greet(&self.shared, &peer, target, notice).await;
            if let Err(error) = result {
                tracing::debug!(%target, %error, "a removed node cannot be notified");
            }
        }
    }
}
