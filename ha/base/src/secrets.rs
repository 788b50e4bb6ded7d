//! The secrets that the nodes share, as the data path gets them: decrypted.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cygnet_netlink::tls::ssl::TicketKey;

/// How long a key encrypts new tickets; it decrypts them for as long again. A session lasts 2 h in both TLS
/// libraries, so rotation refuses none, and stolen keys expose at most twice this time.
pub const TICKET_KEY_LIFE: Duration = Duration::from_secs(2 * 60 * 60);

/// A certificate with its chain and its private key, PEM. Never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct PrivatePem(Arc<[u8]>);

impl PrivatePem {
    /// Wraps the text.
    #[must_use]
    pub fn new(pem: Vec<u8>) -> Self {
        Self(pem.into())
    }

    /// The text, for the TLS library alone.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for PrivatePem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivatePem({} bytes)", self.0.len())
    }
}

/// The stored certificates by name; `None` if this node cannot decrypt one.
pub type CertificateSet = BTreeMap<String, Option<PrivatePem>>;

/// The ticket keys that all nodes share.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TicketSet {
    /// Encrypts and decrypts; `None`: each node uses its own key.
    pub current: Option<TicketKey>,
    /// The next and the previous key, which only decrypt.
    pub others: Vec<TicketKey>,
}
