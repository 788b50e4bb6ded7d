//! The end of the addresses that another router has taken.
//!
//! ```text
//!   None --another router is Active--> Lingering --after LINGER_MAX--> Removing --the last is gone: final advert--> None
//! ```

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::wire::Message;

use super::Action;
use super::addresses::Addresses;
use crate::vip::election::Reason;

/// How long the old holder silently keeps the address after the new one has announced it, so that requests in flight
/// can finish. Shorter than the pause before the second announcement ([`super::ANNOUNCE_AGAIN`]), which corrects
/// hosts that got our ARP reply meanwhile.
pub const LINGER_MAX: Duration = Duration::from_millis(80);

/// The final advert is the loser's repeated claim, to which the winner responds with an announcement. So it is sent only
/// after the addresses are gone.
#[derive(Clone, Debug, Default)]
pub(super) enum Release {
    #[default]
    None,
    Lingering {
        until: Time,
        final_advert: Option<Message>,
    },
    Removing {
        final_advert: Message,
    },
}

impl Release {
    /// A router that repeats its claim must do so within the interval in which the winner expects it.
    pub(super) fn linger(now: Time, reason: &Reason, interval: Duration) -> Self {
        let time = match reason {
            Reason::MovedTo(_) => LINGER_MAX,
            _ => LINGER_MAX.min(interval / 2),
        };
        Self::Lingering { until: now + time, final_advert: None }
    }

    /// The end of the lingering.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        if let Self::Lingering { until, .. } = self { Some(*until) } else { None }
    }

    /// Removes the lingering addresses when their time is up.
    pub(super) fn timeout(&mut self, now: Time, addresses: &Addresses) -> Vec<Action> {
        let Self::Lingering { until, final_advert } = self else { return Vec::new() };
        if now < *until {
            return Vec::new();
        }
        *self = final_advert.take().map_or(Self::None, |final_advert| Self::Removing { final_advert });
        if addresses.is_any_ours() {
            addresses.removals().collect()
        } else {
            // Another program has removed the addresses, so there is no removal to wait for.
            self.end_removal().into_iter().collect()
        }
    }

    /// Ends the removal, and returns the final advert.
    pub(super) fn end_removal(&mut self) -> Option<Action> {
        let Self::Removing { final_advert } = self else { return None };
        let action = Action::SendAdvert(final_advert.clone());
        *self = Self::None;
        Some(action)
    }
}
