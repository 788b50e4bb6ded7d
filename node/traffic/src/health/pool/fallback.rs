//! Selects the primaries to which readers may fall back while they have no replica.
//!
//! A former primary that has returned reports the same role as the current one, but has stale data. Only a service for the
//! writers knows which is which, so the readers follow its choice.

use super::Member;
use crate::health::verdict::State;
use crate::plan::Role;

/// The writers' use of a server's address. If services for writers with equally many servers disagree, the later variant
/// applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Writers {
    /// No such service has the address and a choice.
    #[default]
    Unknown,
    /// The writers use another server.
    Elsewhere,
    /// As `Elsewhere`, and both servers have been primaries at the same time.
    SecondPrimary,
    /// The writers use this server.
    Here,
}

/// The fallback of one service's readers.
pub(super) struct Fallback {
    /// Whether the writers' primary is offered here, and has responded to its last check.
    has_chosen: bool,
}

impl Fallback {
    pub(super) fn among(members: &[Member<'_>]) -> Self {
        let is_chosen = |member: &Member<'_>| {
            member.writers == Writers::Here
                && member.is_offered_primary()
                && !member.is_blacklisted
                && member.verdict.is_some_and(|verdict| verdict.row().found == State::OtherRole)
        };
        Self { has_chosen: members.iter().any(is_chosen) }
    }

    /// Whether readers may go to this server. A promoted replica keeps them while the writers still wait for the proof that
    /// their primary is dead.
    pub(super) fn admits(&self, member: &Member<'_>) -> bool {
        match member.writers {
            Writers::Unknown | Writers::Here => true,
            Writers::Elsewhere => !self.has_chosen,
            Writers::SecondPrimary => false,
        }
    }
}

impl Member<'_> {
    /// For a service of readers: whether the server reports to be a primary, and is not drained.
    pub(super) fn is_offered_primary(&self) -> bool {
        self.kind != Role::Abuse && !self.is_drained && self.state() == State::OtherRole
    }
}
