//! Whether a signed advert is genuine, and new.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::vip::auth::{AuthSettings, Freshness};
use cygnet_netlink::wire::trailer::{LENGTH, Stamp, Trailer};

use super::{Anomaly, Reason};

/// Maximum senders whose stamps are remembered for one virtual router. Only senders with a valid key count; the least
/// recently seen is evicted.
pub const SIGNED_SENDERS_MAX: usize = 16;

/// The last stamps of one sender.
#[derive(Clone, Copy, Debug)]
struct Mark {
    source: IpAddr,
    /// The last fresh stamp.
    accepted: Option<Stamp>,
    /// The last stamp with a valid signature, fresh or not.
    latest: Option<Stamp>,
}

/// Our time of day, and the sender's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clocks {
    utc: Duration,
    /// The sender's time, if it is a peer that has reported it.
    theirs: Duration,
}

impl Clocks {
    /// `ahead_ms`: how far the sender's clock is ahead of ours.
    pub(super) fn new(utc: Duration, ahead_ms: i128) -> Self {
        let ahead = Duration::from_millis(u64::try_from(ahead_ms.unsigned_abs()).unwrap_or(u64::MAX));
        let theirs = if ahead_ms < 0 { utc.saturating_sub(ahead) } else { utc.saturating_add(ahead) };
        Self { utc, theirs }
    }

    /// How far a stamp is from our time, if that is beyond the window, and beyond it from the sender's own time as well.
    fn beyond(&self, stamp: Stamp, window_s: u16) -> Option<i32> {
        let is_beyond = |ahead_s: i32| ahead_s.unsigned_abs() > u32::from(window_s);
        let ahead_s = stamp.ahead_s(self.utc);
        (is_beyond(ahead_s) && is_beyond(stamp.ahead_s(self.theirs))).then_some(ahead_s)
    }
}

/// The offset of the sender's clock according to a valid, fresh advert: seconds ahead of ours (negative: behind).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Proven {
    pub(super) ahead_s: i32,
}

impl Proven {
    /// The anomaly for clocks that are more than half the window apart. One second does not count, because stamps are
    /// compared in whole seconds.
    pub(super) fn drift(self, window_s: u16) -> Option<Anomaly> {
        let is_far = self.ahead_s.unsigned_abs() > u32::from((window_s / 2).max(1));
        is_far.then_some(Anomaly::ClockDrift { ahead_s: self.ahead_s, window_s })
    }
}

/// The stamps of one virtual router's senders, for replay detection. They are not kept on disk, so an advert from
/// within the window before a start can be replayed once.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplayFilter {
    /// The least recently seen sender comes first.
    marks: VecDeque<Mark>,
}

impl ReplayFilter {
    /// Verifies the advert `message` with this trailer, at this time. Only the stamps of valid signatures are
    /// remembered.
    pub(super) fn check(
        &mut self,
        auth: &AuthSettings,
        clocks: &Clocks,
        source: IpAddr,
        message: &[u8],
        trailer: Option<&[u8; LENGTH]>,
    ) -> Result<Proven, Reason> {
        let trailer = trailer.ok_or(Reason::AuthMissing)?;
        let trailer = Trailer::parse(trailer).ok_or(Reason::AuthMalformed)?;
        let key = auth.key(trailer.key).ok_or(Reason::AuthUnknownKey { id: trailer.key })?;
        if !trailer.verify(key, source, message) {
            return Err(Reason::AuthHmac { id: trailer.key });
        }
        self.order(auth.freshness, clocks, source, trailer.stamp)
    }

    /// Checks that the stamp is newer than the sender's earlier ones.
    fn order(
        &mut self,
        freshness: Freshness,
        clocks: &Clocks,
        source: IpAddr,
        stamp: Stamp,
    ) -> Result<Proven, Reason> {
        let beyond = |stamp: Stamp| {
            let window_s = freshness.window_s()?;
            clocks.beyond(stamp, window_s).map(|ahead_s| (ahead_s, window_s))
        };
        let mark = self.mark(source);
        let follows = mark.latest.is_none_or(|latest| stamp.is_after(latest));
        // A remembered stamp outside the window adds no protection, and would block a sender whose clock has been
        // corrected.
        let accepted = mark.accepted.filter(|accepted| beyond(*accepted).is_none());
        let is_old = accepted.is_some_and(|accepted| !stamp.is_after(accepted));
        match beyond(stamp) {
            // The stamp is new, so as far as we know this is no replay.
            Some((ahead_s, window_s)) if follows => {
                mark.latest = Some(stamp);
                Err(Reason::AuthClock { ahead_s, window_s })
            }
            Some(_) => Err(Reason::AuthReplay),
            None if is_old => Err(Reason::AuthReplay),
            None => {
                (mark.accepted, mark.latest) = (Some(stamp), Some(stamp));
                Ok(Proven { ahead_s: stamp.ahead_s(clocks.utc) })
            }
        }
    }

    fn mark(&mut self, source: IpAddr) -> &mut Mark {
        let known = self.marks.iter().position(|mark| mark.source == source);
        let mark = known.and_then(|at| self.marks.remove(at));
        if self.marks.len() == SIGNED_SENDERS_MAX {
            self.marks.pop_front();
        }
        self.marks.push_back(mark.unwrap_or(Mark { source, accepted: None, latest: None }));
        let last = self.marks.len() - 1;
        &mut self.marks[last]
    }
}

#[cfg(test)]
mod tests;
