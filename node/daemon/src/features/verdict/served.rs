//! Whether the servers of a service still serve clients while all of them fail their health checks. Pure.

use std::time::Duration;

use cygnet_base::time::Time;

use super::judge::MINUTE;

/// How long a client counts that was served before the last server went down. It bridges the time until the next one.
const BRIDGE: Duration = Duration::from_secs(2);

/// What the clients of one second have got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Second {
    /// A regular server that is not drained has served one.
    Served,
    /// None was served, and one has got an error.
    Failed,
    Quiet,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Served {
    /// When the last served client stops counting.
    until: Time,
    /// No server was usable at the last step.
    lacked_servers: bool,
}

impl Served {
    /// Call it each second.
    pub(super) fn step(&mut self, now: Time, second: Second, lacks_servers: bool) {
        let is_despite_checks = std::mem::replace(&mut self.lacked_servers, lacks_servers) && lacks_servers;
        self.until = match second {
            Second::Served if is_despite_checks => now + MINUTE,
            Second::Served => now + BRIDGE,
            Second::Failed => Time::ZERO,
            Second::Quiet if lacks_servers => self.until,
            Second::Quiet => self.until.min(now + BRIDGE),
        };
    }

    pub(super) fn is_fresh(&self, now: Time) -> bool {
        now < self.until
    }
}

#[cfg(test)]
mod tests {
    use super::Second::{Failed, Quiet};
    use super::*;

    #[test]
    fn only_a_client_since_the_failed_checks_counts_for_long() {
        let mut served = Served::default();
        for (second, clients, lacks_servers, is_fresh) in [
            (1, Second::Served, false, true),
            (2, Quiet, true, true),
            (3, Quiet, true, false),
            (4, Second::Served, true, true),
            (60, Quiet, true, true),
            (64, Quiet, true, false),
            (65, Second::Served, true, true),
            (66, Failed, true, false),
            (67, Second::Served, true, true),
            (68, Quiet, false, true),
            (70, Quiet, true, false),
        ] {
            let now = Time::ZERO + Duration::from_secs(second);
            served.step(now, clients, lacks_servers);
            assert_eq!(served.is_fresh(now), is_fresh, "at {second}");
        }
    }
}
