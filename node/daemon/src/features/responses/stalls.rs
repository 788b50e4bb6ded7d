//! Finds servers that accept requests but have stopped responding. Pure.
//!
//! Such a server causes no error until `response_timeout`, and may pass its health check. Its clients give up before that,
//! unlike those of a long poll.

use std::collections::BTreeMap;

use super::window::{ERRING_STEPS_MIN, STEPS};
use crate::types::responses::ErringServer;

/// The counters of an HTTP server.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    pub(super) abandoned: u64,
    pub(super) response_heads: u64,
    pub(super) in_flight: u64,
}

/// The servers that clients have ever given up on, by service and server.
#[derive(Debug, Default)]
pub(super) struct Stalls(BTreeMap<(String, String), Stall>);

/// The time since a server's last response.
#[derive(Debug, Default)]
struct Stall {
    last: Activity,
    steps: usize,
    /// One bit for each of the last [`STEPS`] steps: whether a client has given up in it.
    abandonments: u32,
}

impl Stalls {
    /// Takes the sample of one step.
    pub(super) fn record(&mut self, servers: impl IntoIterator<Item = ((String, String), Activity)>) {
        let mut before = std::mem::take(&mut self.0);
        for (key, now) in servers.into_iter().filter(|(_, now)| now.abandoned > 0) {
            let stall = match before.remove(&key).filter(|it| it.last.response_heads == now.response_heads) {
                Some(Stall { last, steps, abandonments }) => Stall {
                    last: now,
                    steps: steps + 1,
                    abandonments: ((abandonments << 1) | u32::from(now.abandoned > last.abandoned))
                        % (1 << STEPS),
                },
                None => Stall { last: now, ..Stall::default() },
            };
            self.0.insert(key, stall);
        }
    }

    pub(super) fn forget(&mut self, service: &str, server: &str) {
        self.0.remove(&(service.to_owned(), server.to_owned()));
    }

    pub(super) fn stalled_servers(&self) -> impl Iterator<Item = ErringServer> {
        let is_stalled =
            |it: &Stall| it.steps >= STEPS && it.abandonments.count_ones() as usize >= ERRING_STEPS_MIN;
        self.0.iter().filter(move |(_, stall)| is_stalled(stall)).map(|((service, server), stall)| {
            ErringServer {
                service: service.clone(),
                server: server.clone(),
                waiting: stall.last.in_flight,
                ..ErringServer::default()
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The waiting requests that are reported after steps 0 to `last`. Each has the abandoned requests, the response heads
    /// and the requests in flight.
    fn waiting(last: u64, step: impl Fn(u64) -> [u64; 3]) -> Option<u64> {
        let mut stalls = Stalls::default();
        for [abandoned, response_heads, in_flight] in (0..=last).map(step) {
            stalls.record([(("web".into(), "s1".into()), Activity { abandoned, response_heads, in_flight })]);
        }
        stalls.stalled_servers().next().map(|server| server.waiting)
    }

    #[test]
    fn a_server_is_stalled_from_half_a_minute_without_a_response_until_the_next_one() {
        assert_eq!(waiting(14, |n| [n + 1, 7, n + 1]), None);
        assert_eq!(waiting(15, |n| [n + 1, 7, n + 1]), Some(16));
        assert_eq!(waiting(20, |n| [n + 1, 7 + n / 20, n + 1]), None);
        assert_eq!(waiting(40, |n| [n.min(20) + 1, 7, 0]), None, "clients have stopped coming");
    }

    #[test]
    fn long_polls_and_slow_responses_are_no_stall() {
        assert_eq!(waiting(100, |n| [1 + n / 10, 50, n]), None);
        assert_eq!(waiting(99, |n| [n + 1, n / 10, 10]), None);
    }
}
