//! Any bytes as the kernel's lists of connections.

use cygnet_netlink::netfilter::{conntrack, probes};
use cygnet_netlink::sockets::flows;

/// A header, and a connection over IPv4 up to its end; bytes.
const SHORTEST: usize = 16 + 28;

/// Reads `bytes` as a datagram of sock_diag, of ctnetlink, whose entries are longer, and of NFLOG.
pub fn flows(bytes: &[u8]) {
    assert!(flows::understood(bytes).len() <= bytes.len() / SHORTEST);
    assert!(conntrack::parse_for_fuzzing(bytes).len() <= bytes.len() / SHORTEST);
    assert!(probes::parse_for_fuzzing(bytes).len() <= bytes.len() / SHORTEST);
}
