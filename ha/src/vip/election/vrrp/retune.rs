//! The settings that may change in a running election.
//!
//! - **Preempt_Mode and its delay** are local to this router (RFC 9568 section 6.1): adverts do not carry them.
//! - **The interval** of version 3 is that of the Active router, which every advert carries; a Backup uses the
//!   received one (section 6.4.2). So the Active router advertises the new interval at once, and sends two more
//!   adverts at the old one. In version 2 each router goes by its own interval, and discards adverts with another one
//!   (RFC 3768 section 7.1): all routers must change within three intervals, as the nodes of a cluster do, and a
//!   Backup waits afresh.
//! - **Addresses, authentication and checksum** are of each advert. Nodes that differ for a moment miss one or two.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::wire::vrrp::Version;

use super::Settings;
use crate::vip::election::{Election, ProtocolState, State};

/// A longer interval is advertised at once, and then this many times at the old interval, so that a Backup learns it
/// in time even if two adverts are lost.
const ADVERTS_AT_OLD_INTERVAL: u8 = 2;

impl Election {
    /// Applies new settings; true if the adverts change.
    pub(in crate::vip::election) fn retune_vrrp(&mut self, now: Time, new: Settings) -> bool {
        let ProtocolState::Vrrp(rules) = &mut self.rules else { return false };
        let new = new.clamped();
        let (before, own) = (rules.interval(), &mut rules.settings);
        let interval = new.interval_cs != own.interval_cs;
        let other_advert = interval
            || new.auth != own.auth
            || new.checksum != own.checksum
            || new.addresses != own.addresses;
        own.addresses = new.addresses;
        rules.checksum = new.checksum.unwrap_or(rules.checksum);
        (own.interval_cs, own.auth, own.checksum) = (new.interval_cs, new.auth, new.checksum);
        self.set_preemption(now, new.preempt, new.preempt_delay);
        if interval {
            self.follow_interval(now, before);
        }
        other_advert
    }

    /// Adjusts the timers to a new interval; `before` is the old one.
    fn follow_interval(&mut self, now: Time, before: Duration) {
        let ProtocolState::Vrrp(rules) = &mut self.rules else { return };
        let after = rules.interval();
        match &mut self.state {
            State::Down => {}
            State::Backup(backup) => {
                let is_own = rules.settings.version == Version::V2 || backup.heard.is_none();
                if is_own && backup.resigned.is_none() {
                    rules.active_interval = after;
                    (backup.set, backup.listens) = (now, None);
                }
            }
            State::Active(active) => {
                rules.active_interval = after;
                active.former = (before < after).then_some((before, ADVERTS_AT_OLD_INTERVAL - 1));
                if active.frozen.is_none() {
                    active.advert_due = now + before.min(after);
                }
            }
        }
    }
}
