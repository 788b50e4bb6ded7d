//! The time of day, for drivers. Pure cores get it as an input. A clock set to before 1970 reads as 1970.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::time::milliseconds;

/// The time since 1970.
#[must_use]
pub fn utc() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Milliseconds since 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    milliseconds(utc())
}

/// Seconds since 1970.
#[must_use]
pub fn unix_s() -> i64 {
    utc().as_secs().cast_signed()
}
