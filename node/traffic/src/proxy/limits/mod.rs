//! The bounds on the descriptors, the memory and the time that clients can take.
//!
//! Unread responses cost their own clients. The event loop measures a connection after each event. Beyond the node's
//! budget it resets those that have left the most unread, because refusing new requests would let any client cause an
//! outage.

pub(crate) mod body_budget;
pub(crate) mod capacity;
pub(crate) mod handshakes;
pub(crate) mod head_budget;
pub(crate) mod memory;
pub(crate) mod response_budget;

use std::time::Duration;

/// How long a request's body is read and dropped after an early response. Some clients read no response until they have
/// sent all of it, and a reset makes them fail or hang. In HTTP/3 it is the longest pause of that body.
pub(crate) const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) mod window_growth;
