//! Keeps this node's profile in the log up to date.
//!
//! The log keeps each member's release and host addresses, also after its removal, so a removed node is recognised by its
//! advertisements. A node stores its own removal beside the log, which a restore deletes.

use super::{LogStore, Node};
use crate::state::profiles::HOST_ADDRESSES_MAX;
use crate::state::{Kind, MemberAddresses, Profile, State};

impl<S: LogStore, R> Node<S, R> {
    pub(super) fn propose_profile(&mut self) {
        let Some(core) = &self.core else { return };
        // A node that cannot see its proposal applied would repeat it for ever.
        let gets_commits =
            !core.is_waiting() && !core.is_incomplete() && !core.is_contradicted() && self.has_quorum();
        if gets_commits && let Some(kind) = self.new_profile(core.state()) {
            let (sequence, command) = self.command(kind);
            self.submit(sequence, command.encode(), false);
        }
    }

    /// The command that updates the stored profile, if that is outdated.
    fn new_profile(&self, state: &State) -> Option<Kind> {
        let id = self.settings.id;
        let stored = state.profiles().get(id);
        let host_addresses = match (self.context.host_addresses.as_deref()?, stored) {
            // A process that has just started does not know its addresses yet.
            ([], Some(stored)) => stored.host_addresses.clone(),
            (known, _) => known.iter().take(HOST_ADDRESSES_MAX).map(ToString::to_string).collect(),
        };
        let profile = Profile { release: self.context.release, host_addresses };
        if stored == Some(&profile) {
            return None;
        }
        let addresses = self.announced_addresses(state.members(), id)?;
        Some(Kind::SetAddresses(MemberAddresses { profile: Some(profile), ..addresses }))
    }
}
