//! Finds out when to tell that the kernel refuses clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A service is told of once in this time, as clients go on trying.
const QUIET: Duration = Duration::from_secs(60);

/// What was told of each service, by its name.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<String, (Instant, u64)>);

impl Refusals {
    /// Whether it is time to tell of a service's refused packets, and how many there were since it was last told. `refused`: since its
    /// rules were first installed.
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

    /// Forgets all other services.
    pub(super) fn keep(&mut self, is_known: impl Fn(&str) -> bool) {
        self.0.retain(|service, _| is_known(service));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_told_at_once_and_then_once_a_minute() {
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
