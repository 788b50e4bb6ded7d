//! The connection rate limit for each client.

use std::fmt;
use std::time::Duration;

/// A maximum number of connections, or of HTTP requests, within a sliding period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientRate {
    /// The number of connections, 1 to [`ClientRate::CONNECTIONS_MAX`].
    pub connections: u16,
    /// The period, [`ClientRate::WITHIN_MIN`] to [`ClientRate::WITHIN_MAX`].
    pub within: Duration,
}

impl ClientRate {
    /// The highest limit. A higher one would not restrain any client.
    pub const CONNECTIONS_MAX: u16 = 10_000;
    /// The shortest period. The nodes exchange their counts twice in this time.
    pub const WITHIN_MIN: Duration = Duration::from_secs(1);
    /// The longest period.
    pub const WITHIN_MAX: Duration = Duration::from_secs(3600);
}

impl fmt::Display for ClientRate {
    /// `100/10s`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.connections, humantime::format_duration(self.within))
    }
}
