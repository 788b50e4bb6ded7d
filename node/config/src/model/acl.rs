//! Access lists.

use std::net::{Ipv4Addr, Ipv6Addr};

/// An access list. The first matching entry decides. Without a match, the result is the opposite of the last entry. An empty
/// list permits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl {
    /// The name by which services and servers refer to the list.
    pub name: String,
    /// The entries, in the order in which they are matched.
    pub entries: Vec<AclEntry>,
}

impl Acl {
    /// The entries that can match a client, and whether the clients that match none of them are permitted.
    #[must_use]
    pub fn effective(&self) -> (&[AclEntry], bool) {
        match self.entries.iter().position(|entry| entry.who == AclMatch::All) {
            Some(all) => (&self.entries[..all], self.entries[all].permit),
            None => (&self.entries, self.entries.last().is_none_or(|last| !last.permit)),
        }
    }

    /// Whether the list has country entries, and so needs a country database.
    #[must_use]
    pub fn names_countries(&self) -> bool {
        self.entries.iter().any(|entry| matches!(entry.who, AclMatch::Country(_)))
    }
}

/// One entry of an access list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclEntry {
    /// Whether matching clients are permitted or denied.
    pub permit: bool,
    /// The clients that the entry matches.
    pub who: AclMatch,
}

/// The clients that an entry matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AclMatch {
    /// Clients whose masked address equals `address`. As in Pen, bits of `address` outside the mask make the entry match no
    /// client.
    V4 {
        /// The address.
        address: Ipv4Addr,
        /// Any mask.
        mask: Ipv4Addr,
    },
    /// Clients whose first `prefix` bits are those of `address`.
    V6 {
        /// The address.
        address: Ipv6Addr,
        /// 0..=128.
        prefix: u8,
    },
    /// Clients that the node's country database assigns to this upper-case, two-letter code.
    Country([u8; 2]),
    /// All clients of both families.
    All,
}
