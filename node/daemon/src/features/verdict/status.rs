//! The conditions of services and servers whose clients fail. Pure.

use std::collections::HashMap;

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;
use cygnet_base::time::milliseconds;

use super::judge::MINUTE;
use crate::base::age::age;
use crate::types::facts::ServiceFacts;
use crate::types::findings::{Findings, Reason, degraded, down, subject};
use crate::types::verdict::{Alarm, AlarmPhase, Level};

/// `alarms` are grouped by service, and that of the whole service comes first.
pub(crate) fn reasons(services: &[ServiceFacts], alarms: &[Alarm], found: &mut Findings) {
    if alarms.is_empty() {
        return;
    }
    let usable: HashMap<&str, usize> = services.iter().map(|it| (&*it.name, it.servers_usable)).collect();
    for alarms in alarms.chunk_by(|one, other| one.service == other.service) {
        let subject = subject(&alarms[0].service);
        let (whole, servers) = match alarms {
            [whole, servers @ ..] if whole.server.is_none() => (Some(whole), servers),
            servers => (None, servers),
        };
        let has_other_servers = usable.get(&*alarms[0].service).is_some_and(|count| *count > servers.len());
        let of_servers = of_servers(servers, has_other_servers);
        match whole {
            Some(whole) if whole.level >= Level::NoneServed => {
                found.add(Kind::RequestsFail, &subject, of_service(whole));
                of_servers.into_iter().for_each(|it| found.add_grouped(Kind::ServerErrors, &subject, it));
            }
            // The line of a server says more, unless all fail alike.
            Some(whole) if whole.test.is_some() || servers.is_empty() || !has_other_servers => {
                found.add(Kind::ServerErrors, &subject, of_service(whole));
            }
            _ => of_servers.into_iter().for_each(|it| found.add(Kind::ServerErrors, &subject, it)),
        }
    }
}

fn of_service(alarm: &Alarm) -> Reason {
    let reason = if alarm.level == Level::Down { down } else { degraded };
    reason(sentence(alarm, ""), remedy(alarm).unwrap_or(&alarm.remedy))
}

/// Has the numbers of the worst server.
fn of_servers(alarms: &[Alarm], has_other_servers: bool) -> Option<Reason> {
    let worst = alarms.iter().max_by_key(|alarm| (alarm.phase == AlarmPhase::Active, alarm.failing))?;
    let server = worst.server.as_deref()?;
    let mut what = sentence(worst, &format!(" at server {server}"));
    let others: Vec<&str> =
        alarms.iter().filter_map(|it| it.server.as_deref()).filter(|it| *it != server).collect();
    if !others.is_empty() {
        what += &format!("; also at {}", FirstNames(&others));
    }
    let remedy = match remedy(worst) {
        Some(remedy) => remedy.to_owned(),
        None if has_other_servers => {
            format!("see the server's log; `cygnet server drain {} {server}` takes it out", worst.service)
        }
        None => worst.remedy.clone(),
    };
    Some(degraded(what, remedy))
}

/// `service web: 9 of the last 10 clients fail: status 500`.
fn sentence(alarm: &Alarm, place: &str) -> String {
    let Alarm { service, clients, failing, cause, quiet_ms, .. } = alarm;
    let is_past = alarm.phase != AlarmPhase::Active || *quiet_ms > milliseconds(MINUTE);
    let when = if is_past { format!(" {} ago", age(*quiet_ms)) } else { String::new() };
    let (fail, fails) = if is_past { ("failed", "failed") } else { ("fail", "fails") };
    let of_clients = match (failing, clients) {
        (0, _) => None,
        (1, 1) => Some(format!("the only client {fails}{place}{when}: {cause}")),
        (1, _) => Some(format!("1 of the last {clients} clients {fails}{place}{when}: {cause}")),
        _ => Some(format!("{failing} of the last {clients} clients {fail}{place}{when}: {cause}")),
    };
    let what = match (of_clients, &alarm.test) {
        (Some(of_clients), Some(test)) => format!("{of_clients}; the test fails too: {test}"),
        (Some(of_clients), None) => of_clients,
        (None, Some(test)) => format!("the test fails: {test}"),
        (None, None) => format!("the test failed{when}"),
    };
    format!("service {service}: {what}")
}

/// Replaces the usual remedy once there is nothing to repair, as far as is known.
fn remedy(alarm: &Alarm) -> Option<&'static str> {
    match alarm.phase {
        AlarmPhase::Active => None,
        AlarmPhase::Recovering => Some("wait: this ends after a minute without such failures"),
        AlarmPhase::Expiring => {
            Some("try the service: this ends only because those clients have not come back for an hour")
        }
    }
}
