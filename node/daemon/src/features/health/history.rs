//! Records which server has the clients of a service with roles, so that `cygnet why` can show the history of
//! primaries.

use std::collections::HashMap;
use std::sync::Arc;

use cygnet_base::events::{EventLog, Severity};
use cygnet_base::names::FirstNames;
use cygnet_base::time::Time;
use cygnet_config::model::{Primaries, Role, Service};
use cygnet_traffic::health::{CheckStats, EventLimit, State};

use super::core::Core;

#[derive(Default)]
pub(super) struct History {
    /// Holds the text of each service's last event, for as long as this node serves it.
    recorded: HashMap<Arc<str>, String>,
    limit: EventLimit,
}

/// The role that the check of a service requires. With `min_usable` it may require one implicitly, as a check of
/// Patroni's URL does.
fn role(service: &Service) -> Option<Role> {
    match service.check.as_ref()?.role() {
        Role::Any => service.min_usable.map(|_| Role::Any),
        role => Some(role),
    }
}

/// Returns the text and the reason of the event. `None` while a verdict is pending, so that a dying primary is not
/// reported as a second one, and while the only primary is not the `chosen` one, which the writers use.
fn describe(role: Role, servers: &[(&str, CheckStats)], chosen: Option<&str>) -> Option<(String, String)> {
    let is_open = |figures: &CheckStats| match figures.state {
        State::Unknown => true,
        state => state.serves() && figures.failed_row > 0,
    };
    if servers.iter().any(|(_, figures)| is_open(figures)) {
        return None;
    }
    let up = servers.iter().filter(|(_, figures)| figures.state.serves());
    let up: Vec<&str> = up.map(|(name, _)| *name).collect();
    let what = match (role, &up[..]) {
        (Role::Primary, []) => "no server is the primary".to_owned(),
        (Role::Primary, [one]) if chosen.is_some_and(|chosen| chosen != *one) => return None,
        (Role::Primary, [one]) => format!("{one} is the primary"),
        (Role::Primary, _) => format!("{} are primaries", FirstNames(&up)),
        (_, []) => "no server passes the check".to_owned(),
        (_, [one]) => format!("{one} alone passes the check"),
        _ => format!("{} pass the check", FirstNames(&up)),
    };
    let down =
        servers.iter().filter_map(|(name, figures)| Some((name, figures.reason.as_ref()?, figures.lasted)));
    let latest = down.min_by_key(|(.., lasted)| *lasted);
    Some((what, latest.map(|(name, reason, _)| format!("{name}: {reason}")).unwrap_or_default()))
}

impl History {
    /// Only the node that has the clients records the primary, because its view is the one that counts.
    pub(super) fn record(&mut self, events: &EventLog, core: &Core, now: Time) {
        let mut before = std::mem::take(&mut self.recorded);
        self.limit.close(now);
        if core.checks.is_empty() {
            return;
        }
        for service in
            core.services.iter().filter(|service| core.contact.duty.holds || service.vips.is_empty())
        {
            let plan = &service.plan;
            let Some(role) = role(&plan.settings) else { continue };
            let figures = |name| Some((name, core.checks.figures(&plan.name, name, now)?));
            let all: Option<Vec<_>> = plan.regular().iter().map(|server| figures(&*server.name)).collect();
            let mut recorded = before.remove(&plan.name).unwrap_or_default();
            let writer = service.writer();
            let chosen = writer.as_ref().map(|writer| &*writer.key.1);
            // Of primaries that are equal, only the one with the clients is news.
            let is_spare =
                |name| plan.settings.primaries == Primaries::OneOfMany && chosen.is_some_and(|it| it != name);
            let all = all.map(|all| Vec::from_iter(all.into_iter().filter(|(name, _)| !is_spare(*name))));
            if let Some((what, why)) = all.and_then(|all| describe(role, &all, chosen))
                && what != recorded
                && self.limit.pass(now, true)
            {
                events.record_kind(Severity::Info, &format!("service {}", plan.name), SERVING, &what, why);
                recorded = what;
            }
            self.recorded.insert(Arc::clone(&plan.name), recorded);
        }
    }
}

/// The kind of the events that name the servers that have the clients of a service with roles.
pub(crate) const SERVING: &str = "serving";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dying_primary_is_not_reported_as_a_second_primary() {
        let beside_pg2 = |state, failed_row| {
            let reason = (failed_row > 0).then(|| "connection refused".to_owned());
            let pg1 = CheckStats { state, failed_row, reason, ..CheckStats::default() };
            let pg2 = CheckStats { state: State::Up, ..CheckStats::default() };
            describe(Role::Primary, &[("pg1", pg1), ("pg2", pg2)], None)
        };
        assert_eq!(beside_pg2(State::Up, 1), None);
        assert_eq!(beside_pg2(State::Unknown, 0), None);
        assert_eq!(
            beside_pg2(State::Down, 3),
            Some(("pg2 is the primary".into(), "pg1: connection refused".into()))
        );
        assert!(beside_pg2(State::Up, 0).is_some_and(|(what, _)| what.ends_with("pg2 are primaries")));
    }

    #[test]
    fn a_second_primary_is_not_named_until_it_has_the_writers() {
        let servers = [("pg1", State::Down), ("pg2", State::Up)]
            .map(|(name, state)| (name, CheckStats { state, ..CheckStats::default() }));
        assert_eq!(describe(Role::Primary, &servers, Some("pg1")), None);
        assert_eq!(describe(Role::Primary, &servers, Some("pg2")).unwrap().0, "pg2 is the primary");
    }
}
