//! Any bytes as the kernel's lists of connections.

use cygnet_netlink::{conntrack, flows};

/// A header, and a connection over IPv4 up to its end; bytes.
const SHORTEST: usize = 16 + 28;

/// Reads `bytes` as a datagram of sock_diag, and of ctnetlink, whose entries are longer.
pub fn flows(bytes: &[u8]) {
    assert!(flows::understood(bytes).len() <= bytes.len() / SHORTEST);
    assert!(conntrack::parse_for_fuzzing(bytes).len() <= bytes.len() / SHORTEST);
}
