//! What a running node of 0.5.0 needs from this one. Emptied after each release.

/// The value of `protocol` in a hello and a join request. 0.5.0 refuses any other.
pub(crate) const PROTOCOL: u32 = 1;

/// The value of `Keeps::udp_flows`. Without it, 0.5.0 lets the UDP flows of a move start again.
pub(crate) const KEEPS_UDP_FLOWS: bool = true;
