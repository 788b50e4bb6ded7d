//! Promises about the choice of a server and of its port.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};

use super::{Class, Promise, Scene, met_foreign_rules};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Time, Timeline};
use crate::chaos::topology::{API, DNS_REACTION, Name, REACTION, SLACK};
use crate::chaos::world::clients::{Request, Sender};

pub(super) const DRAIN: Promise = Promise {
    name: "drain",
    text: "A drained machine got no new client.",
    class: Class::Safety,
    check: drain,
};

pub(super) const STICKY: Promise = Promise {
    name: "sticky",
    text: "A sticky client kept its machine.",
    class: Class::Safety,
    check: sticky,
};

pub(super) const BACKUP: Promise = Promise {
    name: "backup",
    text: "A backup server got clients only while all other servers were out.",
    class: Class::Safety,
    check: backup,
};

pub(super) const SAME_PORT: Promise = Promise {
    name: "same-port",
    text: "A client of a range of ports reached its server at the port that it had used.",
    class: Class::Safety,
    check: same_port,
};

fn same_port(scene: &Scene<'_>) -> Result<()> {
    for request in scene.traffic.requests.iter().filter(|request| request.service.has_range()) {
        let Ok(response) = &request.outcome else { continue };
        ensure!(
            response.port == request.port,
            "a client of {} used port {} at {}, and reached port {} of {}",
            request.service.name,
            request.port,
            At(request.sent),
            response.port,
            response.machine
        );
    }
    Ok(())
}

/// The requests of new clients with the machines that served them.
fn new_clients<'a>(scene: &'a Scene<'_>) -> impl Iterator<Item = (&'a Request, Name)> {
    let requests = scene.traffic.requests.iter().filter(|request| request.sender == Sender::New);
    requests.filter_map(|request| Some((request, request.served_by()?)))
}

fn drain(scene: &Scene<'_>) -> Result<()> {
    for span in &scene.timeline.spans {
        let Fact::Drained(drained, only) = span.fact else { continue };
        let known = scene.timeline.known_by(span.from);
        for (request, machine) in new_clients(scene) {
            let applies = machine == drained && only.is_none_or(|service| service == request.service.name);
            let is_late = applies && request.sent >= span.from + SLACK && request.finished <= span.until;
            let excuse = || {
                Excuse::first([
                    (Excuse::NotReplicated, request.sent < known),
                    (Excuse::Flush, met_foreign_rules(&scene.timeline, request)),
                ])
            };
            ensure!(
                !is_late || scene.excuses(excuse()),
                "{machine} was drained at {}, and got a new client of {} at {}",
                At(span.from),
                request.service.name,
                At(request.sent)
            );
        }
    }
    Ok(())
}

/// A sticky client's stay at one machine.
struct Stay {
    machine: Name,
    first: Time,
    last: Time,
}

fn sticky(scene: &Scene<'_>) -> Result<()> {
    let mut stays = BTreeMap::new();
    for request in &scene.traffic.requests {
        let (Sender::Sticky(client), Some(machine)) = (request.sender, request.served_by()) else { continue };
        let new = || Stay { machine, first: request.sent, last: request.sent };
        let stay = stays.entry(client).or_insert_with(new);
        if stay.machine != machine {
            ensure!(
                scene.excuses(may_move(&scene.timeline, stay, request.finished)),
                "{client} was at {} from {} to {}, and went to {machine} at {}",
                stay.machine,
                At(stay.first),
                At(stay.last),
                At(request.sent)
            );
            *stay = new();
        }
        stay.last = request.sent;
    }
    Ok(())
}

fn may_move(timeline: &Timeline, stay: &Stay, time: Time) -> Option<Excuse> {
    let machine = stay.machine;
    let recent = || timeline.around(stay.last, time, REACTION).map(|span| span.fact);
    // Without a name server or a log, the nodes follow DNS late.
    let stale = timeline.around(stay.last, time, DNS_REACTION);
    let stale = stale.filter(|span| span.fact == Fact::NameServerDown || span.fact.delays_replication());
    let resolved = stale.map(|span| span.from).fold(stay.last, Time::min);
    // The other node may never learn of a choice that was made while the two were out of contact.
    let is_unshared =
        timeline.around(stay.first, stay.first + SLACK, REACTION).any(|span| span.fact.delays_replication());
    let has_left =
        timeline.around(resolved, time, DNS_REACTION).any(|span| span.fact == Fact::Unlisted(machine));
    Excuse::first([
        (Excuse::ServerFailed, recent().any(|fact| fact.fails_checks_of(machine))),
        (Excuse::Evicted, recent().any(|fact| fact == Fact::Evicting(machine))),
        (Excuse::Unlisted, has_left),
        (Excuse::StickyUnshared, is_unshared),
    ])
}

fn backup(scene: &Scene<'_>) -> Result<()> {
    for (request, machine) in new_clients(scene).filter(|(request, _)| *request.service == API) {
        let was_out = |regular: &&Name| {
            let mut spans = scene.timeline.around(request.sent, request.finished, REACTION);
            spans.any(|span| span.fact.fails_checks_of(regular) || span.fact == Fact::Draining(regular))
        };
        let working = API.machines.iter().find(|regular| !was_out(regular));
        if let Some(working) = working.filter(|_| Some(machine) == API.backup) {
            bail!("{machine} got a client of {} at {}, while {working} worked", API.name, At(request.sent));
        }
    }
    Ok(())
}
