//! TLS without sockets, clock and threads: bytes from the wire and plain bytes go in, bytes for the wire and
//! plain bytes come out. The same code uses the system's OpenSSL or AWS-LC (feature `fast-tls`).
//!
//! ```text
//! wire -> Scratch.input  -> Session::handshake, Session::read -> plain
//! wire <- Scratch.output <- Session::handshake, Session::write, Session::close <- plain
//! ```
//!
//! A worker has one [`Scratch`] for all its sessions. A session borrows its buffers for the length of a call,
//! so an idle session holds none, and one read and one write of the socket serve many records.
//! [`ServerContext`] and [`ClientContext`] hold certificates and settings. [`client_hello`] reads the
//! requested server name without any library, for the choice of a certificate and for routing by name.
//!
//! A certificate is parsed at once, because a node must know which sites it can serve before it takes an address or
//! replaces a process. It is verified in the background, and gets its context at its first handshake, so checks, a
//! standby and unused sites pay for none. Sites never share a context, nor its cache of sessions. A site that verifies
//! clients gets its context at once, because a worker must not wait for the files of the CAs.

mod acme;
mod authorities;
mod client;
pub mod client_hello;
mod credentials;
mod defaults;
mod entry;
mod error;
mod expiry;
mod flaws;
mod inherited;
mod intermediates;
mod issued;
mod kept;
mod lazy;
mod local;
mod names;
mod needed;
mod ocsp;
mod parsed;
mod peer;
mod peer_chain;
pub mod pem;
pub mod quic;
mod replacement;
mod revocations;
mod rules;
mod scope;
mod scratch;
mod server;
mod session;
mod stamp;
mod tickets;
mod trial;
mod trust;
mod typed_key;
mod verification;
mod wire;

pub use cygnet_netlink::tls::ssl::{TICKET_KEY_LEN, TICKET_KEYS_MAX, TicketKey, TicketKeys};

pub use acme::{AcmeState, new_ecdsa_key, subject_alternative_names};
pub use client::ClientContext;
pub use error::{CertificateError, ContextError, HandshakeFailure, TlsError};
pub use expiry::{Lifetime, SOON, Stage, URGENT};
pub use flaws::{Flaw, FlawKind, Review};
pub use inherited::InheritedCertificates;
pub use issued::{Assignment, CertificateIndex, IssuedCertificate};
pub use kept::{KeptCertificates, Named, Parts, bundle, facts, flaws_of};
pub use local::{LOCAL_CERTIFICATE_PREFIX, LOCAL_RENEWAL_MARGIN, LocalIssuer, SavedCertificate};
pub(crate) use parsed::forget_parsed;
pub use peer::{ClientCertificate, ClientFacts, ClientPolicy, Verification};
pub use peer_chain::PeerChain;
pub(crate) use replacement::TrustFiles;
pub use scratch::{INPUT_LEN, Scratch};
pub use server::{Reload, ServerContext};
pub use session::{Handshake, LEFT_MAX, ReadOutcome, Session, TlsInfo};
pub(crate) use stamp::Stamp;
pub use tickets::{TICKET_ROTATION, Tickets};
pub(crate) use trial::try_handshake;

#[cfg(test)]
pub(crate) mod tests;
