//! What a running node of 0.5.0 needs from this one. Emptied after each release.

use std::time::Duration;

use crate::vip::peers::message::{PeerMessage, PeerStatus, RouterStatus};

/// The value of `protocol` in a hello and a join request. 0.5.0 refuses any other.
pub(crate) const PROTOCOL: u32 = 1;

/// The value of `Keeps::udp_flows`. Without it, 0.5.0 lets the UDP flows of a move start again.
pub(crate) const KEEPS_UDP_FLOWS: bool = true;

/// 0.5.0 does not number its messages.
pub(crate) fn is_numbered(message: &PeerMessage) -> bool {
    message.sequence != 0
}

/// 0.5.0 knows no terms. It refuses an offer that is repeated after it has taken the address.
pub(crate) fn accepts_repeated_offers(router: &RouterStatus) -> bool {
    router.term.is_some()
}

/// The term in a message. One of 0.5.0 has none, and always concerns the newest: that node announces its address
/// whoever else holds it.
pub(crate) fn term_or(term: Option<u64>, newest: u64) -> u64 {
    term.unwrap_or(newest)
}

/// 0.5.0 withdraws its offer after a second, and does not say so.
pub(crate) fn has_withdrawn_offer(router: &RouterStatus, age: Duration) -> bool {
    router.term.is_none() && age > Duration::from_secs(1)
}

/// Just after its upgrade, 0.5.0 reports that it cannot keep connections. It refuses a move that keeps them, which is
/// better than a move that breaks them.
pub(crate) fn forget_passing_obstacle(status: &mut PeerStatus) {
    if let Some(keeps) = status.keeps.as_mut().filter(|keeps| keeps.why_not == "it is being upgraded") {
        keeps.why_not.clear();
    }
}
