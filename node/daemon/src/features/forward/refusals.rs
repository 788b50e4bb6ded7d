//! Limits the rate of events about clients that the kernel refuses.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The minimum time between two events of one service.
const QUIET: Duration = Duration::from_secs(60);

/// The time and the count of each service's last event.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<String, (Instant, u64)>);

impl Refusals {
    /// Returns the packets that were refused since the last event, if another one is due. `refused` is the service's
    /// counter.
    pub(super) fn update(&mut self, service: &str, refused: u64, now: Instant) -> Option<u64> {
        let last = self.0.get(service).copied();
        let before = last.map_or(0, |(_, before)| before);
        let is_time = last.is_none_or(|(told, _)| now.duration_since(told) >= QUIET);
        if refused <= before || !is_time {
            return None;
        }
        self.0.insert(service.to_owned(), (now, refused));
        Some(refused - before)
    }

    /// Forgets the services that `is_known` rejects.
    pub(super) fn keep(&mut self, is_known: impl Fn(&str) -> bool) {
        self.0.retain(|service, _| is_known(service));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_reported_at_once_and_then_once_a_minute() {
        let (start, mut refusals) = (Instant::now(), Refusals::default());
        let mut look = |refused, after| refusals.update("db", refused, start + Duration::from_secs(after));
        assert_eq!(
            [look(0, 0), look(3, 1), look(9, 2), look(9, 61), look(9, 130)],
            [None, Some(3), None, Some(6), None]
        );
        refusals.keep(|_| false);
        assert_eq!(refusals.update("db", 1, start), Some(1));
    }
}
