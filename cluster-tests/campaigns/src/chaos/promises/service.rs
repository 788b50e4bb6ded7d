//! Whether a service can be served according to the history, and whether it is according to its clients.

use anyhow::{Result, bail, ensure};

use super::{Class, Promise, Scene, readers};
use crate::chaos::history::{At, Fact};
use crate::chaos::topology::{Name, Protocol, Service, listening_services};
use crate::chaos::world::clients::Sender;

/// A service is served if so many of its latest new clients were.
const SAMPLE: usize = 4;

pub(super) const SERVED: Promise = Promise {
    name: "served",
    text: "New clients are served by every service that has a working server.",
    class: Class::Liveness,
    check: |scene| {
        let mut services = listening_services().filter(|service| has_server(scene, service));
        services.try_for_each(|service| is_served(scene, service))
    },
};

/// The machines that may be configured as servers of `service`.
pub(super) fn members(service: &Service) -> Vec<Name> {
    service.machines.iter().copied().chain(service.backup).collect()
}

/// Whether the nodes may have a set of servers for `service` that differs from the records in DNS.
fn is_stale(scene: &Scene<'_>, service: &Service) -> bool {
    service.pooled && scene.timeline.is(Fact::NameServerDown)
}

/// Whether the nodes must have `machine` as a server of `service` now.
pub(super) fn is_member(scene: &Scene<'_>, service: &Service, machine: Name) -> bool {
    let is_unlisted = service.pooled && scene.timeline.is(Fact::Unlisted(machine));
    members(service).contains(&machine) && !is_unlisted && !is_stale(scene, service)
}

/// Whether the machine's server is dead or does not respond.
pub(super) fn is_down(scene: &Scene<'_>, machine: Name) -> bool {
    scene.timeline.is(Fact::Dead(machine)) || scene.timeline.is(Fact::Frozen(machine))
}

fn has_role(scene: &Scene<'_>, service: &Service, machine: Name) -> bool {
    service.protocol != Protocol::Redis || scene.timeline.primary() == machine
}

/// Whether `service` certainly has a server for new clients.
pub(super) fn has_server(scene: &Scene<'_>, service: &Service) -> bool {
    if service.protocol == Protocol::RedisReplica {
        return readers::have_server(scene);
    }
    members(service).into_iter().any(|machine| {
        let doubts = [Fact::Full(machine), Fact::Draining(machine), Fact::Misconfigured];
        is_member(scene, service, machine)
            && has_role(scene, service, machine)
            && !is_down(scene, machine)
            && !doubts.into_iter().any(|fact| scene.timeline.is(fact))
    })
}

/// Whether every server that `service` could use is down.
pub(super) fn has_outage(scene: &Scene<'_>, service: &Service) -> bool {
    let is_gone = |machine| {
        let has_left = !is_member(scene, service, machine) && !is_stale(scene, service);
        is_down(scene, machine) || has_left || !has_role(scene, service, machine)
    };
    members(service).into_iter().all(is_gone)
}

/// Succeeds if the latest new clients of `service` were served.
pub(super) fn is_served(scene: &Scene<'_>, service: &Service) -> Result<()> {
    serves(scene, service, Sender::New)
}

/// Succeeds if the latest requests of `sender` to `service` were served.
pub(super) fn serves(scene: &Scene<'_>, service: &Service, sender: Sender) -> Result<()> {
    let requests = scene.traffic.requests.iter().rev();
    let latest: Vec<_> = requests
        .filter(|request| request.service == service && request.sender == sender)
        .take(SAMPLE)
        .collect();
    ensure!(latest.len() == SAMPLE, "{} has had no clients yet", service.name);
    for request in latest {
        let context = || format!("a new client of {} at {}", service.name, At(request.sent));
        match &request.outcome {
            Ok(response) if response.is_success => {}
            Ok(response) => bail!("{}: {} rejected its command", context(), response.machine),
            Err(error) => bail!("{}: {error}", context()),
        }
    }
    Ok(())
}
