//! Decides which servers leave the rotation because their real requests fail (`max_fails`).
//!
//! A server leaves only while another one succeeds, because a failure that all servers share is not theirs. It stays out
//! while any other is in the rotation, so that one failure there does not send the clients back to it. So the last server
//! never leaves.

use cygnet_config::model::{Primaries, Role};

use super::{Member, Rules};
use crate::health::verdict::State;
use crate::plan::{self, Streak};

/// The service-wide inputs for the ejection of a server.
pub(super) struct Ejection {
    rules: Rules,
    /// Whether a server could take the clients, and has not failed since its last success.
    has_succeeding: bool,
    /// Whether a server could take the clients, and is not ejected.
    has_remaining: bool,
}

impl Ejection {
    pub(super) fn among(rules: Rules, members: &[Member<'_>]) -> Self {
        // Only the checks of roles may move the writers of a database.
        let has_one_writer = rules.role == Role::Primary && rules.primaries != Primaries::Many;
        let others = || {
            members
                .iter()
                .filter(|it| !has_one_writer && is_up(rules, it) && !it.is_drained && !it.is_blacklisted)
        };
        Self {
            rules,
            has_succeeding: others().any(|member| member.streak == Streak::Clean),
            has_remaining: others().any(|member| member.streak != Streak::Ejected),
        }
    }

    pub(super) fn applies_to(&self, member: &Member<'_>) -> bool {
        let is_due = match member.streak {
            Streak::Clean | Streak::Short => false,
            Streak::Failing => self.has_succeeding,
            Streak::Ejected => self.has_remaining,
        };
        is_due && is_up(self.rules, member)
    }
}

/// Whether a regular or backup server passes its health check. A drained one can be ejected too, for the sake of its
/// bound clients.
fn is_up(rules: Rules, member: &Member<'_>) -> bool {
    let passes = member.state() == State::Up || (member.state() == State::Unknown && rules.role == Role::Any);
    passes && member.kind == plan::Role::Regular
}
