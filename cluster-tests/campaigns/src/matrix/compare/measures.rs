//! Turns the histories of a service's clients into figures. Pure.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::servers::{Harm, Machine};
use super::services::Service;

/// The time between two requests of a client.
pub(super) const ROUND: Duration = Duration::from_secs(2);
/// The last part of a trial, which shows the state that the event has left.
pub(super) const ENDING: Duration = Duration::from_secs(6);

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub began: Instant,
    pub took: Duration,
    /// The machine that has responded, or the error.
    pub outcome: Result<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Open,
    Reset,
    Hung,
}

/// The observations of one client.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub requests: Vec<Request>,
    pub session: Option<Fate>,
    /// The sources that servers have seen in the client's long UDP flow.
    pub flow_sources: BTreeSet<SocketAddr>,
}

impl History {
    /// The machines that have responded, in order.
    pub(super) fn machines(&self) -> impl Iterator<Item = &str> {
        self.requests.iter().filter_map(|request| request.outcome.as_deref().ok())
    }
}

/// The facts of a trial that the lab knows without the clients.
pub(super) struct Course<'a> {
    pub began: Instant,
    pub ended: Instant,
    pub harm: &'a Harm,
    /// The machines that are configured and work at the end.
    pub working: Vec<Machine>,
    /// Whether a UDP flow with a new source counts as reset.
    pub needs_same_source: bool,
}

/// The figures of one service in one trial.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Measures {
    pub requests: usize,
    pub failed: usize,
    /// The failed requests of the [`ENDING`].
    pub failed_at_end: usize,
    /// From the start of the event to the start of the last failed request.
    pub recovery: Duration,
    /// The slowest successful request.
    pub slowest: Duration,
    /// The sessions that work at the end.
    pub open: usize,
    /// The sessions that were reset, unless their server was the cause.
    pub reset: usize,
    /// The sessions that hang, unless their server is the cause.
    pub hung: usize,
    /// The sticky clients that have left a server that was not down.
    pub moved: usize,
    /// The working servers that got no request in the [`ENDING`].
    pub unused: usize,
}

impl Measures {
    pub(super) fn of(service: Service, histories: &[History], course: &Course<'_>) -> Self {
        let mut measures = Self::default();
        let mut unused = course.working.clone();
        let requests = histories.iter().flat_map(|history| &history.requests);
        for request in requests.filter(|request| request.began + request.took >= course.began) {
            let is_at_end = request.began + ENDING >= course.ended;
            measures.requests += 1;
            if let Ok(machine) = &request.outcome {
                measures.slowest = measures.slowest.max(request.took);
                if is_at_end {
                    unused.retain(|other| other != machine);
                }
            } else {
                measures.failed += 1;
                measures.failed_at_end += usize::from(is_at_end);
                measures.recovery = measures.recovery.max(request.began.duration_since(course.began));
            }
        }
        for history in histories {
            measures.count_session(service, history, course);
        }
        if service.kind.is_sticky {
            measures.moved = histories.iter().filter(|history| has_moved(history, course.harm)).count();
        } else {
            measures.unused = unused.len();
        }
        measures
    }

    fn count_session(&mut self, service: Service, history: &History, course: &Course<'_>) {
        let harm = course.harm;
        let machine = history.machines().next().unwrap_or_default();
        match history.session {
            Some(_) if course.needs_same_source && history.flow_sources.len() > 1 => self.reset += 1,
            Some(Fate::Open) => self.open += 1,
            // A flow can continue on another server, so its own is no excuse. One lost datagram is not a hang.
            Some(Fate::Hung) if service.is_udp() => {
                let mut last = history.requests.iter().rev().take(3);
                self.hung += usize::from(last.all(|request| request.outcome.is_err()));
            }
            Some(Fate::Hung) if !harm.silent.contains(machine) => self.hung += 1,
            Some(Fate::Reset) if !harm.interrupted.contains(machine) => self.reset += 1,
            _ => {}
        }
    }
}

fn has_moved(history: &History, harm: &Harm) -> bool {
    let mut steps = history.machines().zip(history.machines().skip(1));
    steps.any(|(from, to)| from != to && !harm.down.contains(from))
}

impl fmt::Display for Measures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requests, failed, reset, hung, moved, unused, .. } = self;
        let (recovery, slowest) = (self.recovery.as_secs_f64(), self.slowest.as_secs_f64());
        write!(
            f,
            "{failed:>3}/{requests:<3} {recovery:>7.1}s {reset:>5} {hung:>4} {moved:>5} {unused:>6} {slowest:>6.1}s"
        )
    }
}

/// The heading of displayed [`Measures`].
pub(super) const COLUMNS: &str = " failed recovery reset hung moved unused slowest";

#[cfg(test)]
mod tests {
    use super::*;

    /// Measures one client. `rounds` has the machine that responds in each round, or `-` for a failure.
    fn measure(service: &str, rounds: &str, session: Option<Fate>, harm: &Harm) -> Measures {
        let began = Instant::now();
        let mut ended = began;
        let mut history = History { session, ..History::default() };
        for machine in rounds.chars() {
            let outcome = if machine == '-' { Err(String::new()) } else { Ok(machine.to_string()) };
            history.requests.push(Request { began: ended, took: Duration::ZERO, outcome });
            ended += ROUND;
        }
        let service = Service::select(&[service.to_owned()]).unwrap()[0];
        let course = Course { began, ended, harm, working: vec!["a", "b"], needs_same_source: false };
        Measures::of(service, &[history], &course)
    }

    #[test]
    fn recovery_ends_with_the_last_failure() {
        let measures = measure("tcp", "a-a-bbb", None, &Harm::default());
        assert_eq!((measures.failed, measures.failed_at_end, measures.recovery), (2, 0, 3 * ROUND));
        assert_eq!((measures.unused, measures.moved), (1, 0));
    }

    #[test]
    fn a_sticky_client_may_leave_only_a_server_that_is_down() {
        let down = Harm { down: ["a"].into(), ..Harm::default() };
        assert_eq!(measure("sticky-tcp", "a-bb", None, &Harm::default()).moved, 1);
        assert_eq!(measure("sticky-tcp", "a-bb", None, &down).moved, 0);
        assert_eq!(measure("sticky-tcp", "a-ba", None, &down).moved, 1);
    }

    #[test]
    fn a_restart_excuses_only_the_resets_of_its_own_sessions() {
        let restart = Harm { interrupted: ["a"].into(), ..Harm::default() };
        assert_eq!(measure("tcp", "a", Some(Fate::Reset), &restart).reset, 0);
        assert_eq!(measure("tcp", "b", Some(Fate::Reset), &restart).reset, 1);
        assert_eq!(measure("tcp", "a", Some(Fate::Hung), &restart).hung, 1);
    }

    #[test]
    fn a_new_source_resets_a_flow_only_where_the_event_needs_the_same() {
        let service = Service::select(&["sticky-udp".to_owned()]).unwrap()[0];
        let now = Instant::now();
        let harm = &Harm::default();
        for (ports, needs_same_source, reset) in [([1, 1], true, 0), ([1, 2], true, 1), ([1, 2], false, 0)] {
            let flow_sources = ports.map(|port| SocketAddr::from(([10, 1, 0, 1], port))).into();
            let history = History { requests: Vec::new(), session: Some(Fate::Open), flow_sources };
            let course = Course { began: now, ended: now, harm, working: Vec::new(), needs_same_source };
            let measures = Measures::of(service, &[history], &course);
            assert_eq!((measures.reset, measures.open), (reset, 1 - reset), "{ports:?}");
        }
    }

    #[test]
    fn a_flow_that_stays_with_a_silent_server_hangs() {
        let off = Harm { silent: ["a"].into(), ..Harm::default() };
        assert_eq!(measure("udp", "a---", Some(Fate::Hung), &off).hung, 1);
        assert_eq!(measure("udp", "a-b-", Some(Fate::Hung), &off).hung, 0);
        assert_eq!(measure("tcp", "a", Some(Fate::Hung), &off).hung, 0);
    }
}
