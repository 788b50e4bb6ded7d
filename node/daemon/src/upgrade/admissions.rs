//! Which servers an old process may still select.
//!
//! An old process runs no health checks, but has clients without a server: in a queue, or before their first bytes. With
//! the state of the hand-over they would get a former primary. So the running process sends it its own decisions.

use std::collections::{BTreeMap, HashMap};

use cygnet_traffic::plan::{Admin, Admission, Plan, ServerPlan, ServicePlan};
use serde::{Deserialize, Serialize};

use super::names::ServiceNames;

/// The admissions of one service, on the wire.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Admissions {
    service: String,
    /// By the address of the server, because its name may have changed. The servers that are missing are closed.
    servers: BTreeMap<String, Admitted>,
}

/// An [`Admission`] other than closed, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Admitted {
    Open,
    LastResort,
    Pending,
}

fn admitted(service: &ServicePlan, server: &ServerPlan) -> Option<Admitted> {
    let has_cookie = service.settings.http.as_ref().is_some_and(|http| http.cookie.is_some());
    let binds_clients = service.settings.sticky.is_some() || has_cookie;
    match (server.admin, server.state.admission()) {
        (Admin::Away, _) | (_, Admission::Closed) => None,
        // An admission applies to all clients, and those that are bound to a drained server keep it.
        (Admin::Drain, _) if !binds_clients => None,
        (_, Admission::Open) => Some(Admitted::Open),
        (_, Admission::LastResort) => Some(Admitted::LastResort),
        (_, Admission::Pending) => Some(Admitted::Pending),
    }
}

/// The admissions that one old process has got.
#[derive(Default)]
pub(super) struct Sent(Option<(u64, Vec<Admission>)>);

impl Sent {
    /// Returns the admissions of `plan` if they have changed since the last call.
    pub(super) fn update(&mut self, plan: &Plan) -> Option<Vec<Admissions>> {
        let servers = plan.services.iter().flat_map(|service| &service.servers);
        let current = Some((plan.generation, servers.map(|server| server.state.admission()).collect()));
        if current == self.0 {
            return None;
        }
        self.0 = current;
        Some(plan.services.iter().map(|service| Admissions::of(service)).collect())
    }
}

impl Admissions {
    fn of(service: &ServicePlan) -> Self {
        let mut servers = BTreeMap::new();
        for server in &service.servers {
            if let Some(admitted) = admitted(service, server) {
                // Two servers may have the same address.
                let best = servers.entry(server.address.to_string()).or_insert(admitted);
                *best = admitted.min(*best);
            }
        }
        Self { service: service.name.to_string(), servers }
    }

    fn of_server(&self, server: &ServerPlan) -> Admission {
        match self.servers.get(&server.address.to_string()) {
            Some(Admitted::Open) => Admission::Open,
            Some(Admitted::LastResort) => Admission::LastResort,
            Some(Admitted::Pending) => Admission::Pending,
            None => Admission::Closed,
        }
    }
}

/// Applies the admissions to the plan of an old process. A service that was removed keeps its own.
pub(super) fn apply(all: &[Admissions], plan: &Plan, names: &ServiceNames) {
    let by_name: HashMap<&str, _> = all.iter().map(|one| (one.service.as_str(), one)).collect();
    for service in &plan.services {
        let Some(current) = names.current(&service.name).and_then(|name| by_name.get(name)) else { continue };
        // The closing comes first, so that two primaries are never open at once.
        for opens in [false, true] {
            for server in &service.servers {
                let admission = current.of_server(server);
                if (admission != Admission::Closed) == opens {
                    server.state.set_admission(admission);
                }
            }
        }
    }
}
