//! Keeps the members' profiles in the log up to date.
//!
//! Each node proposes its own, because the leader may be too old to know profiles. For the same reason it also proposes
//! those of its older peers.
//!
//! The log keeps each member's feature level and host addresses, also after its removal, so a removed node is
//! recognised by its advertisements. No entry's effect depends on these profiles, so older versions may skip them. A
//! node stores its own removal beside the log, which a restore deletes.

use cygnet_base::levels::{ADDRESSES_LEVEL, PROFILES_LEVEL};

use super::{LogStore, Node};
use crate::state::profiles::HOST_ADDRESSES_MAX;
use crate::state::{Kind, MemberAddresses, Profile, State};

impl<S: LogStore, R> Node<S, R> {
    pub(super) fn propose_profiles(&mut self) {
        let Some(core) = &self.core else { return };
        let state = core.state();
        // A node that cannot see its proposal applied would repeat it for ever.
        let gets_commits =
            !core.is_waiting() && !core.is_incomplete() && !core.is_contradicted() && self.has_quorum();
        if !gets_commits || self.level() < ADDRESSES_LEVEL {
            return;
        }
        let due: Vec<Kind> =
            state.members().iter().filter_map(|member| self.new_profile(state, member.id)).collect();
        for kind in due {
            let (sequence, command) = self.command(kind);
            self.submit(sequence, command.encode(), false);
        }
    }

    /// The command for a member whose stored profile is outdated, if it is this node's to propose.
    fn new_profile(&self, state: &State, id: u64) -> Option<Kind> {
        let level = match self.context.peers.get(&id) {
            Some(peer) if peer.takes_part && peer.level < PROFILES_LEVEL => peer.level,
            None if id == self.settings.id && self.context.level >= PROFILES_LEVEL => self.context.level,
            _ => return None,
        };
        let stored = state.profiles().get(id);
        let host_addresses = match (self.context.host_addresses.get(&id)?.as_slice(), stored) {
            // A process that has just started does not know its addresses yet.
            ([], Some(stored)) => stored.host_addresses.clone(),
            (known, _) => known.iter().take(HOST_ADDRESSES_MAX).map(ToString::to_string).collect(),
        };
        let profile = Profile { level, host_addresses };
        if stored == Some(&profile) {
            return None;
        }
        let addresses = self.announced_addresses(state.members(), id)?;
        Some(Kind::SetAddresses(MemberAddresses { profile: Some(profile), ..addresses }))
    }
}
