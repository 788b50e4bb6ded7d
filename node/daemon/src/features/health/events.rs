//! The events about single servers. Alerts about whole services come from conditions.

use std::collections::HashSet;

use cygnet_base::events::{EventLog, SERVER_DOWN, SERVER_UP, Severity};
use cygnet_base::names::server_with_address;
use cygnet_base::time::Time;
use cygnet_traffic::health::{EventLimit, Flip, Health, State};

use super::core::Core;
use super::service::{EjectionChange, Upstream};
use super::{Key, local};

/// Records a change of a check's verdict, unless it is already known. `stopped` has the servers that went down while they
/// were drained. That is no warning, so their return is no `server-up`, even if they are ready by then.
pub(super) fn flipped(
    events: &EventLog,
    limit: &mut EventLimit,
    stopped: &mut HashSet<Key>,
    now: Time,
    core: &Core,
    (key, flip): (&Key, &Flip),
) {
    let ((service, server), Flip { from, to, reason, row, lasted }) = (key, flip);
    let changes_role =
        (from.serves() && *to == State::OtherRole) || (*from == State::OtherRole && to.serves());
    let is_news = from.has_failed() != to.has_failed() || changes_role;
    let was_stopped = is_news && stopped.remove(key);
    let is_stopped = is_news && to.has_failed() && core.decision(service, server).health == Health::Drained;
    if is_stopped {
        stopped.retain(|known| core.targets.contains_key(known));
        stopped.insert(key.clone());
    }
    let Some(target) = core.targets.get(key).filter(|_| is_news && limit.pass(now, !to.has_failed())) else {
        return;
    };
    let why = match (from, to) {
        (State::Unknown, _) => format!("{reason}, at the first check"),
        (_, State::Down) if *row > 1 => format!("{reason}; {row} checks in a row failed"),
        (State::OtherRole, State::Up) => format!("{row} checks in a row passed"),
        (_, State::Up) => format!("{row} checks in a row passed, after {lasted:.1?} down"),
        _ => reason.clone(),
    };
    let plan = core
        .service(service)
        .and_then(|service| service.plan.servers.iter().find(|plan| plan.name == *server));
    let Some(plan) = plan else {
        let (severity, kind, what) = local::event(to.serves(), target);
        return events.record_kind(severity, service, kind, what, why);
    };
    let (severity, kind, what) = match to {
        _ if is_stopped => (Severity::Info, "", "is drained, and down from here"),
        _ if was_stopped && from.has_failed() => (Severity::Info, "", "is up again"),
        State::Down => (Severity::Warning, SERVER_DOWN, "is down from here"),
        State::Starting => (Severity::Warning, SERVER_DOWN, "is starting, and cannot serve"),
        _ if from.has_failed() => (Severity::Info, SERVER_UP, "is up again"),
        State::OtherRole => (Severity::Info, "", "has another role now"),
        _ => (Severity::Info, SERVER_UP, "has the role of this service now"),
    };
    events.record_kind(
        severity,
        &format!("service {service}"),
        kind,
        format!("server {} {what}", server_with_address(server, &plan.address)),
        why,
    );
}

/// Records that a passive check has taken a server out of the rotation, or that it is back.
pub(super) fn ejection_changed(events: &EventLog, limit: &mut EventLimit, now: Time, change: EjectionChange) {
    let EjectionChange { server: Upstream { key: (service, server), address, .. }, is_back, why } = change;
    if !limit.pass(now, is_back) {
        return;
    }
    let (severity, kind, what) = match is_back {
        true => (Severity::Info, SERVER_UP, "is back in the rotation"),
        false => (Severity::Warning, SERVER_DOWN, "has left the rotation"),
    };
    let what = format!("server {} {what}", server_with_address(&server, &address));
    events.record_kind(severity, &format!("service {service}"), kind, what, why);
}

/// Records the changes that got no event of their own, when their window is over.
pub(super) fn suppressed(events: &EventLog, limit: &mut EventLimit, now: Time) {
    if let Some((downs, ups)) = limit.close(now) {
        let what = format!("servers went down {downs} more times, and came up {ups} more times");
        events.record_detail("node", what, "too many changes for an event each; see `cygnet server list`");
    }
}

/// Records that the sessions of a server were ended.
pub(super) fn closed(events: &EventLog, (service, server): (&str, &str), count: usize, health: Health) {
    let why = match health {
        Health::OtherRole => "it reports another role",
        Health::Down => "it is down, and no other node reaches it (on_down)",
        Health::Drained => "it is down (on_down), or has another role",
        _ => "another server is the primary",
    };
    if count > 0 {
        events.record(
            Severity::Info,
            &format!("service {service}"),
            format!("{count} connections to server {server} were closed"),
            why,
        );
    }
}
