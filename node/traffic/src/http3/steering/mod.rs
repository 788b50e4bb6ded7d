//! Leads each packet of QUIC to the worker that has its connection, in any process and on any node.
//!
//! The connection ID names that worker. Whoever receives a packet decides alone:
//!
//! | the owner is | the packet goes |
//! |---|---|
//! | this worker, or the client has chosen the ID | to the own endpoint |
//! | on this node | to the owner's Unix socket |
//! | on another node | to that node's [`RELAY_PORT`] |
//! | gone | to the own endpoint, which responds with a stateless reset |
//!
//! So other workers and old processes are one case, and moves and `spread` the other.

mod envelope;
mod ids;
mod routes;

use ring::{hkdf, hmac};

pub use self::envelope::{Envelope, Kind, Sealer};
pub(crate) use self::ids::{IdReader, IdWriter, Owner};
pub(crate) use self::routes::{Hop, next_hop};
pub use self::routes::{Peer, Routes};

/// The UDP port on which nodes pass packets to each other.
pub const RELAY_PORT: u16 = 7303;
/// The longest UDP payload. With its envelope and an IPv6 header it fits an MTU of 1,500.
pub(crate) const PAYLOAD_MAX: u16 = 1350;

/// The keys that all workers of a cluster share. They never change, because connections may last for days.
pub struct Keys {
    ids: [u8; 16],
    pub(crate) resets: hmac::Key,
    pub sealer: Sealer,
}

impl Keys {
    #[must_use]
    pub fn derive(secret: &[u8; 32]) -> Self {
        let root = hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, secret);
        let key = |label: &[u8]| {
            hmac::Key::from(root.expand(&[label], hmac::HMAC_SHA256).expect("one block is within the limit"))
        };
        let mut ids = [0; 16];
        ids.copy_from_slice(&hmac::sign(&key(b"connection ids"), b"").as_ref()[..16]);
        Self { ids, resets: key(b"resets"), sealer: Sealer(key(b"envelopes 1")) }
    }
}

#[cfg(test)]
mod tests;
