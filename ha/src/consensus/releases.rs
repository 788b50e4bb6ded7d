//! The releases of the members: the one gate for whatever the previous release does not understand.

use cygnet_base::release::RELEASE;

use super::handle::Handle;

impl Handle {
    /// The other members, reachable or not, that are known to run a release before this one.
    #[must_use]
    pub fn older_members(&self) -> Vec<String> {
        let mut releases = self.member_releases();
        releases.retain(|(_, release)| *release < RELEASE);
        releases.into_iter().map(|(name, _)| name).collect()
    }

    /// The name and release of each other member that has ever announced one: to this process, or else to the log.
    #[must_use]
    pub fn member_releases(&self) -> Vec<(String, u32)> {
        let mut releases = Vec::new();
        for (id, peer) in self.shared.peers().iter() {
            if let Some(release) = peer.announced_release().or_else(|| self.stored_release(*id)) {
                releases.push((peer.member.name.clone(), release));
            }
        }
        releases
    }

    /// The release in a member's stored profile.
    #[must_use]
    pub fn stored_release(&self, id: u64) -> Option<u32> {
        self.shared.published.load().profiles.get(id).map(|profile| profile.release)
    }

    /// The release that this node announces.
    #[must_use]
    pub fn announced_release(&self) -> u32 {
        self.shared.own_release()
    }

    /// Announces this program's own release, once the old process of an upgrade can no longer return.
    pub fn announce_own_release(&self) {
        self.shared.announce_own_release();
    }
}
