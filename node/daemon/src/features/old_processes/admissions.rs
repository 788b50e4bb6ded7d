//! Which servers an old process may still select.
//!
//! An old process runs no health checks, but has clients without a server: in a queue, or before their first bytes. With
//! the state of the hand-over they would get a former primary. So the running process sends it its own decisions.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering;

use cygnet_config::model::Role;
use cygnet_traffic::plan::{Admin, Admission, Plan, ServerPlan, ServicePlan};
use serde::{Deserialize, Serialize};

use super::names::ServiceNames;

/// The admissions of one service, on the wire.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Admissions {
    service: String,
    /// By the address of the server, because its name may have changed. Closed servers are left out.
    servers: BTreeMap<String, Admitted>,
    /// The addresses of the closed servers; a server in neither list was removed.
    closed: BTreeSet<String>,
    /// The closed servers that are healthy, and only drained.
    #[serde(default)]
    drained: BTreeSet<String>,
}

/// An [`Admission`] other than closed, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Admitted {
    Open,
    LastResort,
    Pending,
}

fn is_usable(server: &ServerPlan) -> bool {
    matches!(server.state.admission(), Admission::Open | Admission::LastResort)
}

fn admitted(service: &ServicePlan, server: &ServerPlan) -> Option<Admitted> {
    let has_cookie = service.settings.http.as_ref().is_some_and(|http| http.cookie.is_some());
    let binds_clients = service.settings.sticky.is_some() || has_cookie;
    match (server.admin, server.state.admission()) {
        (Admin::Down | Admin::Away, _) | (_, Admission::Closed) => None,
        // An admission applies to all clients, and those that are bound to a drained server keep it.
        (Admin::Drain, _) if !binds_clients => None,
        (_, Admission::Open) => Some(Admitted::Open),
        (_, Admission::LastResort) => Some(Admitted::LastResort),
        (_, Admission::Pending) => Some(Admitted::Pending),
    }
}

/// The admissions that one old process has got.
#[derive(Default)]
pub(crate) struct Sent(Option<(u64, Vec<Admission>)>);

impl Sent {
    /// Returns the admissions of `plan` if they have changed since the last call.
    pub(crate) fn update(&mut self, plan: &Plan) -> Option<Vec<Admissions>> {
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
        let (mut servers, mut closed, mut drained) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        for server in &service.servers {
            if let Some(admitted) = admitted(service, server) {
                // Two servers may have the same address.
                let best = servers.entry(server.address.to_string()).or_insert(admitted);
                *best = admitted.min(*best);
            } else {
                closed.insert(server.address.to_string());
                if server.admin == Admin::Drain && is_usable(server) {
                    drained.insert(server.address.to_string());
                }
            }
        }
        Self { service: service.name.to_string(), servers, closed, drained }
    }

    /// Whether the running process balances requests to a server that the old one's `service` cannot select.
    fn has_other_servers(&self, service: &ServicePlan) -> bool {
        let ready = service.servers.iter().filter(|server| server.admin == Admin::Ready);
        let ready: BTreeSet<String> = ready.map(|server| server.address.to_string()).collect();
        let mut usable = self.servers.iter().filter(|(_, admitted)| **admitted != Admitted::Pending);
        service.settings.balances_requests() && usable.any(|(address, _)| !ready.contains(address))
    }

    /// Whether the old process's `service` can still select a regular server in the ordinary way.
    fn has_open_server(&self, service: &ServicePlan) -> bool {
        let mut ready = service.regular().iter().filter(|server| server.admin == Admin::Ready);
        ready.any(|server| self.of_server(service, server) == Admission::Open)
    }

    fn of_server(&self, service: &ServicePlan, server: &ServerPlan) -> Admission {
        let address = server.address.to_string();
        match self.servers.get(&address) {
            Some(Admitted::Open) => Admission::Open,
            Some(Admitted::LastResort) => Admission::LastResort,
            Some(Admitted::Pending) => Admission::Pending,
            None if !self.closed.contains(&address) => after_removal(service, server),
            None => Admission::Closed,
        }
    }
}

/// An old process does not know the servers that replace a removed one. Its HTTP clients leave within seconds, and until
/// then the removed server is better than status 503. Other clients may stay for days, or write to a former primary.
fn after_removal(service: &ServicePlan, server: &ServerPlan) -> Admission {
    let has_role = service.settings.role() != Role::Any;
    match service.settings.balances_requests() && !has_role && is_usable(server) {
        true => Admission::LastResort,
        false => Admission::Closed,
    }
}

/// Applies the admissions to the plan of an old process. A service that was removed keeps its own.
///
/// Returns whether HTTP clients must leave at once, because only the running process has a server for them. Until they
/// have left, a drained server gets their requests.
pub(crate) fn apply(all: &[Admissions], plan: &Plan, names: &ServiceNames) -> bool {
    let by_name: HashMap<&str, _> = all.iter().map(|one| (one.service.as_str(), one)).collect();
    let mut must_leave = false;
    for service in &plan.services {
        let Some(current) = names.current(&service.name).and_then(|name| by_name.get(name)) else { continue };
        let is_outdated = current.has_other_servers(service);
        service.state.is_outdated.store(is_outdated, Ordering::Relaxed);
        let lacks_servers = is_outdated && !current.has_open_server(service);
        must_leave |= lacks_servers;
        let uses_drained = lacks_servers && service.settings.role() == Role::Any;
        // The closing comes first, so that two primaries are never open at once.
        for opens in [false, true] {
            for server in &service.servers {
                let stands_in = uses_drained && current.drained.contains(&server.address.to_string());
                let admission =
                    if stands_in { Admission::LastResort } else { current.of_server(service, server) };
                if (admission != Admission::Closed) == opens {
                    server.state.set_admission(admission);
                }
            }
        }
    }
    must_leave
}
