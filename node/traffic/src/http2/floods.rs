//! The limits on frames that cost the proxy or its servers work, and achieve nothing.

use std::time::Duration;

use cygnet_base::time::Time;
use h2::Reason;

/// A client may cause this many resets at once, and then one in each [`RESET_INTERVAL`]. A stream that is reset no longer
/// counts as concurrent, but may still occupy a server. That holds whether the client cancels it (CVE-2023-44487) or makes
/// the proxy reset it (CVE-2025-8671).
const RESET_BURST: u32 = 1000;
const RESET_INTERVAL: Duration = Duration::from_millis(30);
/// The further resets after which a client that ignores the GOAWAY loses its open streams too.
const RESET_GRACE: u32 = 200;
/// The DATA frames in a row that have no data and end no stream, beyond one for each open stream.
const EMPTY_FRAMES_MAX: usize = 100;

#[derive(Debug)]
pub(crate) struct Floods {
    /// The time until which the resets so far use up the allowed rate.
    resets_paid_at: Time,
    empty_frames: usize,
}

impl Floods {
    pub(crate) fn new() -> Self {
        Self { resets_paid_at: Time::ZERO, empty_frames: 0 }
    }

    /// Returns whether the client has to go on with another connection.
    pub(crate) fn count_reset(&mut self, now: Time) -> Result<bool, Reason> {
        self.resets_paid_at = self.resets_paid_at.max(now) + RESET_INTERVAL;
        let debt = self.resets_paid_at.since(now);
        if debt > RESET_INTERVAL * (RESET_BURST + RESET_GRACE) {
            return Err(Reason::ENHANCE_YOUR_CALM);
        }
        Ok(debt > RESET_INTERVAL * RESET_BURST)
    }

    pub(crate) fn count_data(&mut self, is_empty: bool, open_streams: usize) -> Result<(), Reason> {
        self.empty_frames = if is_empty { self.empty_frames + 1 } else { 0 };
        if self.empty_frames > EMPTY_FRAMES_MAX + open_streams {
            Err(Reason::ENHANCE_YOUR_CALM)
        } else {
            Ok(())
        }
    }
}
