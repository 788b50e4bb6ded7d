//! TLS for QUIC (RFC 9001), with the same certificates, client CAs and tickets as over TCP.
//!
//! The library makes the handshake, and yields its messages and secrets. The keys of the packets come from those.

mod keys;
#[cfg(feature = "fast-tls")]
mod native;
#[cfg(not(feature = "fast-tls"))]
mod records;
mod session;

use zeroize::Zeroizing;

#[cfg(feature = "fast-tls")]
use self::native as library;
#[cfg(not(feature = "fast-tls"))]
use self::records as library;
#[cfg(not(feature = "fast-tls"))]
pub(super) use self::records::prepare;
pub use self::session::{Acceptor, Established, Failed};

/// The name of HTTP/3 in ALPN.
pub const ALPN: &str = "h3";

/// The levels of encryption, as indices.
const INITIAL: usize = 0;
#[cfg(not(feature = "fast-tls"))]
const HANDSHAKE: usize = 1;
const APPLICATION: usize = 2;

/// What the library has produced so far, by level.
#[derive(Default)]
struct Output {
    /// The messages that are still to be sent.
    messages: [Vec<u8>; 3],
    own_secrets: [Option<Zeroizing<Vec<u8>>>; 3],
    peer_secrets: [Option<Zeroizing<Vec<u8>>>; 3],
    /// The description of the alert with which the handshake has failed.
    alert: Option<u8>,
}
