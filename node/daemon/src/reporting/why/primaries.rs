//! Builds the history of each service's primaries from the events that the nodes remember. Pure.

use std::collections::BTreeMap;

use cygnet_base::events::Event;
use serde::{Deserialize, Serialize};

use crate::features::health::history::SERVING;
use crate::types::findings::Subject;

/// Maximum number of periods of a service in a response.
const PERIODS_MAX: usize = 100;

/// The history of a service with roles.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceHistory {
    pub service: String,
    /// The oldest first.
    pub periods: Vec<Period>,
}

/// A period in which the same servers passed the check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The start of the period, by the clock of `node`.
    pub unix_ms: u64,
    /// The length of the period; `None` if it has not ended.
    pub lasted_ms: Option<u64>,
    /// The node that had the clients at the start of the period.
    pub node: String,
    pub what: String,
    /// The reason for the last server's failure.
    pub why: String,
}

/// The histories of the services that `is_meant` selects. Each event comes with its node, and may come twice. `now_by`
/// gives the current time by the clock of a node: the clocks may differ, so only ages are compared.
pub(crate) fn histories(
    mut events: Vec<(String, Event)>,
    is_meant: impl Fn(&str) -> bool,
    now_by: impl Fn(&str) -> u64,
) -> Vec<ServiceHistory> {
    events.retain(|(_, event)| event.kind == SERVING);
    let from_now = |node: &str, unix_ms: u64| i128::from(unix_ms) - i128::from(now_by(node));
    events.sort_by_key(|(node, event)| from_now(node, event.unix_ms));
    let mut all = BTreeMap::<String, Vec<Period>>::new();
    for (node, Event { subject, unix_ms, what, why, .. }) in events {
        let Some(service) = Subject::of(&subject).service().filter(|name| is_meant(name)) else { continue };
        let periods = all.entry(service.to_owned()).or_default();
        match periods.last_mut() {
            // A node that takes over records the same primary again.
            Some(last) if last.what == what => continue,
            Some(last) => {
                let lasted = from_now(&node, unix_ms) - from_now(&last.node, last.unix_ms);
                last.lasted_ms = Some(u64::try_from(lasted).unwrap_or(u64::MAX));
            }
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
    use cygnet_base::events::Severity;

    use super::*;

    #[test]
    fn a_period_lasts_until_any_node_reports_another_primary() {
        assert_periods(0);
    }

    #[test]
    fn a_clock_that_is_ahead_changes_neither_the_order_nor_the_lengths() {
        assert_periods(3_600_000);
    }

    fn assert_periods(lb1_is_ahead_ms: u64) {
        let by = |node: &str, ms: u64| if node == "lb1" { ms + lb1_is_ahead_ms } else { ms };
        let reported = [
            ("lb2", 90, "db", "pg2"),
            ("lb1", 10, "db", "pg1"),
            ("lb2", 50, "db", "pg1"),
            ("lb1", 20, "gone", "x"),
        ];
        let events = reported.map(|(node, unix_ms, service, what)| {
            let (subject, kind, what) = (format!("service {service}"), SERVING.to_owned(), what.to_owned());
            let event = Event {
                sequence: 1,
                unix_ms: by(node, unix_ms),
                severity: Severity::Info,
                subject,
                kind,
                what,
                why: String::new(),
            };
            (node.to_owned(), event)
        });
        let all = histories([events.clone(), events].concat(), |name| name == "db", |node| by(node, 100));
        let periods = all.iter().flat_map(|history| &history.periods);
        let periods: Vec<_> =
            periods.map(|period| (&*period.what, &*period.node, period.lasted_ms)).collect();
        assert_eq!(periods, [("pg1", "lb1", Some(80)), ("pg2", "lb2", None)]);
    }
}
