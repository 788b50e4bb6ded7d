//! Passes the moves that still have connections to the new process. Their lists can exceed a message, so they go into a
//! memory file, as JSON.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek};
use std::os::fd::{AsFd, OwnedFd};

use cygnet_base::events::Severity;
use cygnet_ha::vip::driver::{SavedMove, VipHandle};
use rustix::fs::{MemfdFlags, memfd_create};

use crate::shared::context::NodeContext;
use crate::shared::upgrade_protocol::channel::Channel;
use crate::shared::upgrade_protocol::message::Message;

/// Sends the moves, if there are any. The elections of this process must have ended.
pub(super) async fn send(node: &NodeContext, channel: &Channel) -> io::Result<()> {
    let moves = node.vips.as_ref().map(VipHandle::ceded_moves).unwrap_or_default();
    if moves.is_empty() {
        return Ok(());
    }
    let mut out = BufWriter::new(File::from(memfd_create("moves", MemfdFlags::CLOEXEC)?));
    serde_json::to_writer(&mut out, &moves)?;
    out.rewind()?;
    channel.send(&Message::Moves, &[out.get_ref().as_fd()]).await
}

/// Reads the file of [`Message::Moves`].
pub(super) fn read(node: &NodeContext, file: OwnedFd) -> Vec<SavedMove> {
    serde_json::from_reader(BufReader::new(File::from(file))).unwrap_or_else(|error| {
        let what = "the connections of an earlier move are lost, because their list cannot be read";
        node.events.record(Severity::Warning, "node", what, error.to_string());
        Vec::new()
    })
}
