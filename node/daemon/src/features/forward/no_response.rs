//! Detects that no server of a service responds to new clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The minimum number of clients, and the minimum time, without a response. Health checks find a dead server sooner.
const ROW: u64 = 3;
const LONG: Duration = Duration::from_secs(5);

/// The counters at the time when a server last responded to a new client.
#[derive(Clone, Copy, Debug)]
struct Row {
    established: u64,
    begun: u64,
    since: Instant,
}

/// The services, by name.
#[derive(Debug, Default)]
pub(super) struct NoResponse(BTreeMap<String, Row>);

impl NoResponse {
    /// Returns whether the new clients of a service get no response. `begun` counts the translated SYNs, `established`
    /// the completed handshakes.
    pub(super) fn update(&mut self, service: &str, begun: u64, established: u64, now: Instant) -> bool {
        let row = self.0.entry(service.to_owned()).or_insert(Row { established, begun, since: now });
        // The counter restarts when the rules of the service are installed anew.
        if established != row.established || begun <= row.begun {
            *row = Row { established, begun, since: now };
        }
        begun - row.begun >= ROW && now.duration_since(row.since) >= LONG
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
    fn an_unresponsive_service_is_detected_until_it_responds_again() {
        let (start, mut detector) = (Instant::now(), NoResponse::default());
        let mut look = |second, begun, established| {
            detector.update("db", begun, established, start + Duration::from_secs(second))
        };
        assert!(!look(0, 10, 10), "all is well");
        assert!(!look(1, 11, 10) && !look(2, 20, 10), "they may be on their way");
        assert!(!look(4, 20, 10) && look(6, 20, 10) && look(60, 20, 10));
        assert!(!look(61, 21, 11) && !look(90, 21, 11));
        assert!(!look(99, 0, 11), "the counter has restarted");
    }
}
