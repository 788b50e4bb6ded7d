//! The role of this node for one virtual router: the three states of RFC 9568 section 6.4, in the words of the manual.

use serde::{Deserialize, Serialize};

/// The role of this node for one virtual address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Not taking part: starting, stopped, interface missing or down (RFC 9568 "Initialize").
    Down,
    /// Ready to take over (RFC 9568 "Backup").
    Standby,
    /// Holding the address (RFC 9568 "Active").
    Active,
}

impl Role {
    /// The role's stable name.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Standby => "standby",
            Self::Active => "active",
        }
    }

    /// The end of a sentence about a node in this role.
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Down => "is out of the election",
            Self::Standby => "is a standby",
            Self::Active => "is active",
        }
    }
}
