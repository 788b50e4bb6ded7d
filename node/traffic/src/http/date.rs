//! The `Date` header of the proxy's own responses (RFC 9110 section 6.6.1).

use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use httpdate::HttpDate;

/// Appends the header's line. `unix`: seconds since 1970.
pub fn write_date(unix: u32, out: &mut Vec<u8>) {
    // Writing to memory cannot fail.
    let _ = write!(out, "Date: {}\r\n", HttpDate::from(UNIX_EPOCH + Duration::from_secs(unix.into())));
}
