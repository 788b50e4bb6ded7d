//! The keys of session tickets, decrypted for the rest of the node.

use std::fmt;
use std::sync::atomic::Ordering;

use cygnet_base::clock::unix_ms;
use cygnet_netlink::tls::ssl::TicketKey;
use serde::{Deserialize, Serialize};

use super::encryption::SecretCipher;
use super::handle::{Handle, ProposeError};
use super::shared::Shared;
use crate::state::{AnnounceTicketKey, Kind};

/// A ticket key's number and age, without its secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketKeyAge {
    /// The key's number.
    pub number: u64,
    /// For how long it has been in use, or announced, by the clock of this node.
    pub age_ms: u64,
}

/// The status of the ticket keys on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketStatus {
    /// A service on this node terminates TLS.
    pub wanted: bool,
    /// The key that encrypts new tickets.
    pub current: Option<TicketKeyAge>,
    /// The next key, which already decrypts tickets.
    pub next: Option<TicketKeyAge>,
    /// Number of the previous key, which still decrypts its tickets.
    pub previous: Option<u64>,
    /// The key in use should have been replaced by now.
    pub late: bool,
    /// Why this node uses a key of its own, if it does.
    pub own: Option<OwnKeys>,
}

/// Why a node encrypts session tickets with its own key, so that other nodes cannot resume them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnKeys {
    /// The links are not encrypted: there is no secret that the nodes share.
    PlainLinks,
    /// This node has no key of the authority, or not the right one.
    Locked,
    /// No service of this node terminates TLS.
    Unwanted,
    /// No key was committed yet.
    NotYet,
}

impl fmt::Display for OwnKeys {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::PlainLinks => "the links between the nodes are not encrypted",
            Self::Locked => "this node lacks the key of the cluster's authority",
            Self::Unwanted => "no service here ends TLS",
            Self::NotYet => "the nodes have not agreed on a shared key yet",
        })
    }
}

impl Shared {
    pub(super) fn wants_tickets(&self) -> bool {
        self.tickets_wanted.load(Ordering::Relaxed)
    }

    pub(super) fn tickets(&self) -> TicketStatus {
        let (view, now_ms) = (self.view.load(), self.now_ms());
        let rotation = &view.rotation;
        let age = |(number, age_ms)| TicketKeyAge { number, age_ms };
        let current = rotation.current(now_ms).map(age);
        TicketStatus {
            wanted: self.wants_tickets(),
            own: self.own_keys(current.is_some(), self.tickets_closed.load(Ordering::Relaxed)),
            current,
            next: rotation.next(now_ms).map(age),
            previous: rotation.previous(),
            late: self.wants_tickets() && rotation.is_late(now_ms),
        }
    }

    fn own_keys(&self, used: bool, closed: bool) -> Option<OwnKeys> {
        let Some(security) = &self.settings.security else { return Some(OwnKeys::PlainLinks) };
        if closed || security.current().credentials.signer.is_none() {
            return Some(OwnKeys::Locked);
        }
        match used {
            true => None,
            false if !self.wants_tickets() => Some(OwnKeys::Unwanted),
            false => Some(OwnKeys::NotYet),
        }
    }
}

impl Handle {
    /// Sets whether a service of this node terminates TLS. Keys are generated only then.
    pub fn want_tickets(&self, wanted: bool) {
        self.shared.tickets_wanted.store(wanted, Ordering::Relaxed);
    }

    /// Rotates the ticket keys early. After two rotations the current key is deleted.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn rotate_tickets(&self, author: &str) -> Result<(), ProposeError> {
        let status = self.shared.tickets();
        let security = self.shared.settings.security.as_ref();
        let current = security.map(|security| security.current());
        let signer = current.as_ref().and_then(|current| current.credentials.signer.as_ref());
        let (Some(signer), None | Some(OwnKeys::NotYet)) = (signer, status.own) else {
            return Err(ProposeError::OwnTicketKeys(status.own.unwrap_or(OwnKeys::Locked)));
        };
        let after = self.shared.published.load().newest_ticket_key;
        let encrypted = SecretCipher::new(signer, &self.shared.settings.cluster)
            .and_then(|cipher| cipher.encrypt(after + 1, &TicketKey::random()?))
            .map_err(|error| ProposeError::Stopped(error.to_string()))?;
        let (unix_ms, author) = (unix_ms(), author.to_owned());
        let announce = AnnounceTicketKey { after, unix_ms, encrypted, hurry: true, author };
        self.propose(Kind::AnnounceTicketKey(announce)).await.map(drop)
    }
}
