//! Finds out that no server of a service answers new clients.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// So many clients in a row, over so long, are no coincidence. A server that is down is noticed earlier.
const ROW: u64 = 3;
const LONG: Duration = Duration::from_secs(5);

/// What has happened since a service's servers last answered a new client.
#[derive(Clone, Copy, Debug)]
struct Row {
    answered: u64,
    begun: u64,
    since: Instant,
}

/// The services, by name.
#[derive(Debug, Default)]
pub(super) struct NoResponse(BTreeMap<String, Row>);

impl NoResponse {
    /// Whether new clients of a service get no answer. `begun`: connections that were led to a server; `answered`: those of them that came
    /// about.
    pub(super) fn update(&mut self, service: &str, begun: u64, answered: u64, now: Instant) -> bool {
        let row = self.0.entry(service.to_owned()).or_insert(Row { answered, begun, since: now });
        // The counter restarts when the rules of the service are installed anew.
        if answered != row.answered || begun <= row.begun {
            *row = Row { answered, begun, since: now };
        }
        begun - row.begun >= ROW && now.duration_since(row.since) >= LONG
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
    fn a_service_that_answers_nobody_is_found_and_one_that_answers_again_is_not() {
        let (start, mut detector) = (Instant::now(), NoResponse::default());
        let mut look = |second, begun, answered| {
            detector.update("db", begun, answered, start + Duration::from_secs(second))
        };
        assert!(!look(0, 10, 10), "all is well");
        assert!(!look(1, 11, 10) && !look(2, 20, 10), "they may be on their way");
        assert!(!look(4, 20, 10) && look(6, 20, 10) && look(60, 20, 10));
        assert!(!look(61, 21, 11) && !look(90, 21, 11));
        assert!(!look(99, 0, 11), "the counter has restarted");
    }
}
