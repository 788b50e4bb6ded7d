//! The size of a configuration, by which a node limits its background work and its memory.

use std::time::Duration;

/// A configuration with more services and sites is large. So many also get individual graphs and alerts in a large one.
pub const SMALL_SERVICES_MAX: usize = 256;
/// The same for the servers of all services together.
pub const SMALL_SERVERS_MAX: usize = 4096;

const PAUSE_PER_ITEM: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The counts that the cost of a pass over a configuration grows with.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Services and sites.
    pub services: usize,
    /// The servers of all of them.
    pub servers: usize,
}

impl Size {
    /// Whether either count exceeds that of a small configuration.
    #[must_use]
    pub fn is_large(self) -> bool {
        self.services > SMALL_SERVICES_MAX || self.servers > SMALL_SERVERS_MAX
    }

    /// The least time between two passes over all services that no event has caused. Zero for a small configuration.
    #[must_use]
    pub fn pause(self) -> Duration {
        if !self.is_large() {
            return Duration::ZERO;
        }
        let items = u32::try_from(self.services + self.servers).unwrap_or(u32::MAX);
        (PAUSE_PER_ITEM * items).min(PAUSE_MAX)
    }
}
