//! The addresses that a node has found, and the log lacks. Pure. They are stored, because a restart or an upgrade without
//! a quorum would otherwise return to those in the log, and perhaps to a former primary.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::resolved::ResolvedAddresses;
use cygnet_ha::state::Names;
use serde::{Deserialize, Serialize};

/// The file's name in the state directory.
pub const FILE: &str = "names.json";
/// How often a running node writes the file again, so that its age is the time for which the node was down.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// After a longer absence than a reboot, a name may well have returned to its address in the log.
pub const RECENT: Duration = Duration::from_secs(600);
/// Maximum number of earlier proposals of a name that a node recognises in the log.
const SUPERSEDED_MAX: usize = 4;

/// The content of the file, by name.
pub type Saved = BTreeMap<String, Pending>;

/// Addresses that this node has found, and the log does not have yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    pub(super) resolved: ResolvedAddresses,
    /// The addresses in the replicated log at the time of the lookup.
    base: Option<ResolvedAddresses>,
    /// This node's last proposal. It may be committed long after it has timed out, and is not newer than `resolved`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    proposed: Option<ResolvedAddresses>,
    /// The proposals before that, the newest first. Each of them may still be committed too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    superseded: Vec<ResolvedAddresses>,
}

impl Pending {
    /// `former`: the addresses that these replace.
    pub(super) fn new(
        resolved: ResolvedAddresses,
        agreed: Option<&ResolvedAddresses>,
        former: Option<&Self>,
    ) -> Self {
        let proposals = former.map(|former| (former.proposed.clone(), former.superseded.clone()));
        let (proposed, superseded) = proposals.unwrap_or_default();
        Self { resolved, base: agreed.cloned(), proposed, superseded }
    }

    /// `None` once another node has changed the log: it may have given the same numbers to other machines, and drains with
    /// them.
    fn current(&self, agreed: Option<&ResolvedAddresses>) -> Option<&ResolvedAddresses> {
        let is_own = self.proposed.iter().chain(&self.superseded).any(|own| Some(own) == agreed);
        (is_own || self.base.as_ref() == agreed).then_some(&self.resolved)
    }

    /// Whether the log still needs these addresses.
    pub(super) fn is_news(&self, agreed: Option<&ResolvedAddresses>) -> bool {
        self.current(agreed).is_some_and(|resolved| Some(resolved) != agreed)
    }

    pub(super) fn mark_proposed(&mut self, agreed: Option<&ResolvedAddresses>) {
        self.base = agreed.cloned();
        if let Some(former) = self.proposed.replace(self.resolved.clone()).filter(|it| *it != self.resolved) {
            self.superseded.insert(0, former);
            self.superseded.truncate(SUPERSEDED_MAX);
        }
    }

    pub(super) fn is_proposed(&self) -> bool {
        self.proposed.as_ref() == Some(&self.resolved)
    }
}

/// The addresses of a name on this node.
pub(super) fn addresses_of<'a>(
    own: &'a Saved,
    name: &str,
    agreed: &'a Names,
) -> Option<&'a ResolvedAddresses> {
    let agreed = agreed.get(name);
    own.get(name).and_then(|own| own.current(agreed)).or(agreed)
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
        let pending = Pending::new(own.clone(), Some(&old), None);
        assert_eq!((pending.current(Some(&old)), pending.current(Some(&new))), (Some(&own), None));
    }

    #[test]
    fn a_late_commit_of_an_own_proposal_does_not_replace_a_newer_result() {
        let [old, proposed, newer] = [1, 2, 3].map(at);
        let mut first = Pending::new(proposed.clone(), Some(&old), None);
        first.mark_proposed(Some(&old));
        let mut second = Pending::new(newer, Some(&old), Some(&first));
        assert!(!first.is_news(Some(&proposed)) && second.is_news(Some(&proposed)));
        second.mark_proposed(Some(&old));
        assert!(second.is_news(Some(&proposed)), "also after the next proposal");
    }

    #[test]
    fn the_stored_format_stays_readable() {
        let stored = r#"{"base":null,"resolved":{"first":0,"numbered":[
            {"present":{"priority":0,"address":"10.0.0.2","port":0,"weight":0,"target":null}}]}}"#;
        assert_eq!(serde_json::from_str(stored).ok(), Some(Pending::new(at(2), None, None)));
    }
}
