//! Compares Cygnet's own account of a trial with the clients' figures. Pure.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::measures::Measures;
use super::services::Service;

/// A service with so many failed requests at the end of a trial has a lasting fault.
const LASTING_FAILURES: usize = 6;

/// A statement of Cygnet that contradicts the clients or the servers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Untrue {
    /// `None` if it is about the verdict.
    pub service: Option<String>,
    pub what: String,
}

impl fmt::Display for Untrue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.service {
            Some(service) => write!(f, "{service}: {}", self.what),
            None => f.write_str(&self.what),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Claims {
    /// The verdicts in their order, without repeats.
    pub verdicts: Vec<String>,
    /// The state of each service at the end: `up`, `degraded` or `down`. The verdict is that of the worst, so one
    /// service with a check would hide the errors of all others.
    pub states: BTreeMap<String, String>,
    /// The open connections of each service at the end, as `status`, `server list` and `server drain` count them.
    pub connections: BTreeMap<String, usize>,
    pub alerts: Vec<String>,
    /// The commands with their output.
    pub transcript: String,
    /// The commands that have failed, each with its error.
    pub refusals: Vec<String>,
}

/// The state in which an event has left the lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aftermath {
    Healthy,
    DeadServer,
    OtherFault,
}

impl Claims {
    /// Describes each claim that is untrue.
    pub(super) fn untrue(&self, services: &[(Service, Measures)], aftermath: Aftermath) -> Vec<Untrue> {
        let mut untrue = Vec::new();
        let has_failures = services.iter().any(|(_, measures)| measures.failed > 0);
        if !has_failures && self.verdicts.iter().any(|verdict| verdict == "DOWN") {
            untrue.push(Untrue {
                service: None,
                what: "the verdict was DOWN, but no request failed".to_owned(),
            });
        }
        let all_work = services.iter().all(|(_, measures)| measures.failed_at_end == 0);
        if all_work
            && aftermath == Aftermath::Healthy
            && let Some(last) = self.verdicts.last()
            && last != "OK"
        {
            untrue.push(Untrue {
                service: None,
                what: format!("the verdict stays {last}, but everything works"),
            });
        }
        for (service, measures) in services {
            let errors = [
                self.wrong_state(*service, measures, aftermath),
                self.wrong_count(*service, measures),
                self.wrong_promise(measures),
            ];
            untrue.extend(
                errors.into_iter().flatten().map(|what| Untrue { service: Some(service.name()), what }),
            );
        }
        untrue
    }

    fn wrong_state(&self, service: Service, measures: &Measures, aftermath: Aftermath) -> Option<String> {
        let state = self.states.get(&service.name()).map_or("missing", String::as_str);
        let works = measures.failed_at_end == 0;
        let fact = match state {
            "missing" => "it is configured",
            "up" if measures.failed_at_end >= LASTING_FAILURES => "requests keep failing",
            "up" if aftermath == Aftermath::DeadServer => "a server is dead",
            "degraded" if works && aftermath == Aftermath::Healthy => "all servers work",
            "down" if works => "all requests succeed",
            _ => return None,
        };
        Some(format!("shown as {state}, but {fact}"))
    }

    fn wrong_count(&self, service: Service, measures: &Measures) -> Option<String> {
        let count = self.connections.get(&service.name()).copied().unwrap_or(0);
        // UDP flows outlive their clients, and so may connections that have failed.
        let may_linger = service.is_udp() || measures.open < usize::from(service.kind.clients);
        let is_too_high = !may_linger && count > measures.open + measures.failed;
        (count < measures.open || is_too_high)
            .then(|| format!("{count} connections counted, {} open", measures.open))
    }

    fn wrong_promise(&self, measures: &Measures) -> Option<String> {
        let lost = measures.reset + measures.hung;
        let is_promised = self.transcript.contains(" 0 were broken");
        (is_promised && lost > 0).then(|| format!("\"0 were broken\", but {lost} sessions were lost"))
    }
}

#[cfg(test)]
mod tests {
    use super::Aftermath::{DeadServer, Healthy, OtherFault};
    use super::*;

    fn claims(state: &str, connections: usize) -> Claims {
        Claims {
            states: [("tcp".to_owned(), state.to_owned())].into(),
            connections: [("tcp".to_owned(), connections)].into(),
            ..Claims::default()
        }
    }

    fn is_true(claims: &Claims, measures: Measures, aftermath: Aftermath) -> bool {
        claims.untrue(&[(Service::all()[0], measures)], aftermath).is_empty()
    }

    #[test]
    fn the_state_must_follow_clients_and_servers() {
        for (state, failed_at_end, aftermath, expected) in [
            ("up", 0, Healthy, true),
            ("up", 12, Healthy, false),
            ("up", 0, DeadServer, false),
            ("degraded", 0, DeadServer, true),
            ("degraded", 0, Healthy, false),
            ("down", 0, OtherFault, false),
            ("down", 24, OtherFault, true),
        ] {
            let measures = Measures { failed_at_end, ..Measures::default() };
            assert_eq!(is_true(&claims(state, 0), measures, aftermath), expected, "{state}, {aftermath:?}");
        }
    }

    #[test]
    fn a_verdict_needs_a_cause() {
        for (verdicts, expected) in
            [(["DEGRADED", "OK"], true), (["DOWN", "OK"], false), (["OK", "DEGRADED"], false)]
        {
            let claims = Claims { verdicts: verdicts.map(str::to_owned).into(), ..claims("up", 0) };
            assert_eq!(is_true(&claims, Measures::default(), Healthy), expected, "{verdicts:?}");
        }
    }

    #[test]
    fn counts_must_match_the_sessions() {
        for (count, expected) in [(7, false), (8, true), (9, false)] {
            assert_eq!(
                is_true(&claims("up", count), Measures { open: 8, ..Measures::default() }, Healthy),
                expected
            );
        }
        let promise = Claims { transcript: "moved; 0 were broken".to_owned(), ..claims("up", 0) };
        assert!(!is_true(&promise, Measures { hung: 1, ..Measures::default() }, Healthy));
    }
}
