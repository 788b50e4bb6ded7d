//! Finds servers that accept requests but have stopped responding. Pure.
//!
//! Such a server causes no error until `response_timeout`, and may pass its health check. Its connections stay busy, so
//! each further request opens a new one.

use std::collections::BTreeMap;

use super::window::{ERRING_STEPS_MIN, STEPS};
use crate::types::responses::ErringServer;

/// The counters of a server that is balanced by request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    pub(super) connects: u64,
    pub(super) response_heads: u64,
    pub(super) in_flight: u64,
}

/// The servers with requests in flight, by service and server.
#[derive(Debug, Default)]
pub(crate) struct Stalls(BTreeMap<(String, String), Stall>);

/// The time since a server's last response.
#[derive(Debug, Default)]
struct Stall {
    last: Activity,
    steps: usize,
    /// The steps with new connections. One long download or a quiet WebSocket has none.
    steps_with_connects: usize,
}

impl Stalls {
    /// Takes the sample of one step.
    pub(super) fn record(&mut self, servers: impl IntoIterator<Item = ((String, String), Activity)>) {
        let mut before = std::mem::take(&mut self.0);
        for (key, now) in servers.into_iter().filter(|(_, now)| now.in_flight > 0) {
            let stall = match before.remove(&key).filter(|it| it.last.response_heads == now.response_heads) {
                Some(Stall { last, steps, steps_with_connects }) => Stall {
                    last: now,
                    steps: steps + 1,
                    steps_with_connects: steps_with_connects + usize::from(now.connects > last.connects),
                },
                None => Stall { last: now, ..Stall::default() },
            };
            self.0.insert(key, stall);
        }
    }

    pub(super) fn stalled_servers(&self) -> impl Iterator<Item = ErringServer> {
        let stalled =
            self.0.iter().filter(|(_, it)| it.steps >= STEPS && it.steps_with_connects >= ERRING_STEPS_MIN);
        stalled.map(|((service, server), stall)| ErringServer {
            service: service.clone(),
            server: server.clone(),
            waiting: stall.last.in_flight,
            ..ErringServer::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The waiting requests that are reported after steps 0 to `last`. Each has connects, response heads and requests in flight.
    fn waiting(last: u64, step: impl Fn(u64) -> [u64; 3]) -> Option<u64> {
        let mut stalls = Stalls::default();
        for [connects, response_heads, in_flight] in (0..=last).map(step) {
            stalls.record([(("web".into(), "s1".into()), Activity { connects, response_heads, in_flight })]);
        }
        stalls.stalled_servers().next().map(|server| server.waiting)
    }

    #[test]
    fn a_server_is_stalled_from_half_a_minute_without_a_response_until_the_next_one() {
        assert_eq!(waiting(14, |n| [n, 7, n + 1]), None);
        assert_eq!(waiting(15, |n| [n, 7, n + 1]), Some(16));
        assert_eq!(waiting(20, |n| [n, 7 + n / 20, n + 1]), None);
    }

    #[test]
    fn long_downloads_and_slow_responses_are_no_stall() {
        assert_eq!(waiting(100, |_| [50, 50, 50]), None);
        assert_eq!(waiting(99, |n| [n, n / 10, 10]), None);
    }
}
