//! Finds the servers to announce. `server-failed` has a service as its subject, so it would stay silent about a second dead
//! server, and about one that `min_usable` can spare. Pure.

use std::collections::BTreeMap;

use cygnet_base::events::SERVER_DOWN;
use cygnet_base::names::FirstNames;

use crate::reporting::status::repairs;
use crate::types::facts::{ServiceFacts, Trouble};
use crate::types::findings::{Condition, Subject, degraded};
use crate::types::trouble_state::TroubleState;

/// An address at which this node has lost a server.
pub(super) struct DeadServer<'f> {
    pub(super) condition: Condition,
    pub(super) host: &'f str,
    pub(super) services: Vec<&'f ServiceFacts>,
    /// It passes its checks again, but not for long enough yet. So does one that was started and made ready a moment ago.
    pub(super) is_rising: bool,
}

pub(super) fn find(services: &[ServiceFacts]) -> Vec<DeadServer<'_>> {
    let mut by_address: BTreeMap<&str, (Vec<&ServiceFacts>, &Trouble)> = BTreeMap::new();
    for service in services {
        for trouble in service.troubles.iter().filter(|it| it.here && it.state != TroubleState::Full) {
            by_address.entry(&trouble.address).or_insert((Vec::new(), trouble)).0.push(service);
        }
    }
    by_address.into_values().map(|(services, first)| describe(services, first)).collect()
}

/// `trouble` is that of the first service.
fn describe<'f>(services: Vec<&'f ServiceFacts>, trouble: &'f Trouble) -> DeadServer<'f> {
    let names: Vec<&str> = services.iter().map(|service| service.name.as_str()).collect();
    let what = format!("server {} of {} is {}", trouble.label(), FirstNames(&names), trouble.what);
    let condition = Condition {
        kind: SERVER_DOWN.to_owned(),
        subject: Subject::Machine(&trouble.address).to_string(),
        reason: degraded(what, repairs::remedy(&services, &[trouble])),
    };
    let is_rising =
        services[0].checks.iter().any(|it| it.server == trouble.server && it.check.passed_row > 0);
    DeadServer { condition, host: &trouble.host, services, is_rising }
}

/// Whether the `server-failed` of a service has another cause than dead servers.
pub(super) fn has_other_fault(service: &ServiceFacts) -> bool {
    service.sentinel_failure.is_some() || service.troubles.iter().any(|it| it.state == TroubleState::Full)
}
