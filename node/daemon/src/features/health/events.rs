//! The events about single servers. Alerts about whole services come from conditions.

use cygnet_base::events::{EventLog, Severity};
use cygnet_base::names::server_with_address;
use cygnet_base::time::Time;
use cygnet_traffic::health::{EventLimit, Flip, Health, State};

use super::core::Core;
use super::service::{EjectionChange, Upstream};
use super::{Key, local};

/// Records a change of a check's verdict, unless it is already known.
pub(super) fn flipped(
    events: &EventLog,
    limit: &mut EventLimit,
    now: Time,
    core: &Core,
    (key, flip): (&Key, &Flip),
) {
    let ((service, server), Flip { from, to, reason, row, lasted }) = (key, flip);
    let changes_role =
        (from.serves() && *to == State::OtherRole) || (*from == State::OtherRole && to.serves());
    let is_news = from.has_failed() != to.has_failed() || changes_role;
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
    // It may be stopped on purpose.
    let is_drained = core.decision(service, server).health == Health::Drained;
    let (severity, kind, what) = match to {
        State::Down | State::Starting if is_drained => (Severity::Info, "", "is drained, and down from here"),
        _ if is_drained && from.has_failed() => (Severity::Info, "", "is drained, and up again"),
        State::Down => (Severity::Warning, "server-down", "is down from here"),
        State::Starting => (Severity::Warning, "server-down", "is starting, and cannot serve"),
        _ if from.has_failed() => (Severity::Info, "server-up", "is up again"),
        State::OtherRole => (Severity::Info, "", "has another role now"),
        _ => (Severity::Info, "server-up", "has the role of this service now"),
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
        true => (Severity::Info, "server-up", "is back in the rotation"),
        false => (Severity::Warning, "server-down", "has left the rotation"),
    };
    let what = format!("server {} {what}", server_with_address(&server, &address));
    events.record_kind(severity, &format!("service {service}"), kind, what, why);
}

/// Records the changes that got no event of their own, when their window is over.
pub(super) fn suppressed(events: &EventLog, limit: &mut EventLimit, now: Time) {
    if let Some((downs, ups)) = limit.close(now) {
        let what = format!("servers went down {downs} more times, and came up {ups} more times");
        events.record(
            Severity::Warning,
            "node",
            what,
            "too many changes for an event each; see `cygnet server list`",
        );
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
