//! Derives the fields of `faults` that version 0.4.0 has released from the alarms. Pure.

use cygnet_base::time::milliseconds;
use cygnet_traffic::plan::{Admin, Admission, ServicePlan};

use super::judge::MINUTE;
use crate::types::responses::{ErringServer, Outage, ResponseCount};
use crate::types::verdict::{Alarm, Level};

/// `None` unless the alarm raises `requests-fail`.
pub(crate) fn outage(alarm: &Alarm, service: &ServicePlan) -> Option<Outage> {
    if alarm.server.is_some() || alarm.level < Level::NoneServed {
        return None;
    }
    let servers = service.regular().iter();
    let in_use = servers.filter(|it| it.admin == Admin::Ready && it.state.admission() != Admission::Closed);
    Some(Outage {
        service: alarm.service.clone(),
        servers: in_use.map(|server| server.address.to_string()).collect(),
        failures: alarm.failing as u64,
        cause: alarm.cause.clone(),
        proof: alarm.test.clone(),
        only_files: service.servers.is_empty() && service.settings.targets().next().is_none(),
        remedy: alarm.remedy.clone(),
        quiet_ms: Some(alarm.quiet_ms).filter(|quiet_ms| *quiet_ms > milliseconds(MINUTE)),
    })
}

/// `None` unless the alarm is about a server. `recent` has the responses of the last half minute.
pub(crate) fn erring_server(
    alarm: &Alarm,
    service: &ServicePlan,
    recent: &[ResponseCount],
) -> Option<ErringServer> {
    let server = service.servers.iter().find(|server| alarm.server.as_deref() == Some(&*server.name))?;
    let responses =
        recent.iter().find(|count| count.service == alarm.service && count.server == alarm.server);
    let errors = responses.map_or(0, ResponseCount::errors);
    Some(ErringServer {
        service: alarm.service.clone(),
        server: server.name.to_string(),
        errors,
        fails_all: alarm.failing == alarm.clients,
        waiting: if responses.is_none() { server.state.connections().into() } else { 0 },
    })
}
