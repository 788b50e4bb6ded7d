//! Builds the history of each service's primaries from the events that the nodes remember. Pure.

use std::collections::BTreeMap;

use cygnet_ha::events::Event;
use serde::{Deserialize, Serialize};

/// The kind of events that say which servers have the clients of a service with roles.
pub const SERVING: &str = "serving";
/// The most periods of a service in an answer.
const PERIODS_MAX: usize = 100;

/// The history of a service with roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceHistory {
    pub service: String,
    /// The oldest first.
    pub periods: Vec<Period>,
}

/// A time in which the same servers passed the check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// When it began, by the clock of `node`.
    pub unix_ms: u64,
    /// `None`: it still lasts.
    pub lasted_ms: Option<u64>,
    /// The node that had the clients when it began.
    pub node: String,
    pub what: String,
    /// Why the server that failed last does not pass.
    pub why: String,
}

/// The histories of the services that are meant. Each event comes with its node, and may come twice.
pub(super) fn histories(
    mut events: Vec<(String, Event)>,
    is_meant: impl Fn(&str) -> bool,
) -> Vec<ServiceHistory> {
    events.retain(|(_, event)| event.kind == SERVING);
    events.sort_by_key(|(_, event)| event.unix_ms);
    let mut all = BTreeMap::<String, Vec<Period>>::new();
    for (node, Event { subject, unix_ms, what, why, .. }) in events {
        let Some(service) = subject.strip_prefix("service ").filter(|name| is_meant(name)) else { continue };
        let periods = all.entry(service.to_owned()).or_default();
        match periods.last_mut() {
            // A node that takes over repeats it.
            Some(last) if last.what == what => continue,
            Some(last) => last.lasted_ms = Some(unix_ms - last.unix_ms),
            None => {}
        }
        periods.push(Period { unix_ms, lasted_ms: None, node, what, why });
    }
    let history = |(service, mut periods): (String, Vec<Period>)| ServiceHistory {
        service,
        periods: periods.split_off(periods.len().saturating_sub(PERIODS_MAX)),
    };
    all.into_iter().map(history).collect()
}

#[cfg(test)]
mod tests {
    use cygnet_ha::events::Severity;

    use super::*;

    #[test]
    fn a_period_lasts_until_another_server_is_the_primary_whichever_node_says_so() {
        let told = [
            ("lb2", 90, "db", "pg2"),
            ("lb1", 10, "db", "pg1"),
            ("lb2", 50, "db", "pg1"),
            ("lb1", 20, "gone", "x"),
        ];
        let events = told.map(|(node, unix_ms, service, what)| {
            let (subject, kind, what) = (format!("service {service}"), SERVING.to_owned(), what.to_owned());
            let event = Event {
                sequence: 1,
                unix_ms,
                severity: Severity::Info,
                subject,
                kind,
                what,
                why: String::new(),
            };
            (node.to_owned(), event)
        });
        let all = histories([events.clone(), events].concat(), |name| name == "db");
        let periods = all.iter().flat_map(|history| &history.periods);
        let periods: Vec<_> =
            periods.map(|period| (&*period.what, &*period.node, period.lasted_ms)).collect();
        assert_eq!(periods, [("pg1", "lb1", Some(80)), ("pg2", "lb2", None)]);
    }
}
