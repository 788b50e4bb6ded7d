//! Promises about the writes that the databases acknowledged.

use anyhow::{Result, bail};

use super::{Class, Promise, Scene, met_foreign_rules};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Span, Time, Timeline};
use crate::chaos::topology::{Name, Protocol, REACTION, SLACK, other_database};
use crate::chaos::world::clients::{Request, Sender};

pub(super) const ONE_PRIMARY: Promise = Promise {
    name: "one-primary",
    text: "No write was acknowledged by a second primary.",
    class: Class::Safety,
    check: |scene| no_stray_write(scene, "second primary", true),
};

pub(super) const NO_REPLICA: Promise = Promise {
    name: "no-replica-write",
    text: "No write was acknowledged by a replica.",
    class: Class::Safety,
    check: |scene| no_stray_write(scene, "replica", false),
};

pub(super) const NO_RETURN: Promise = Promise {
    name: "no-return",
    text: "At the end of a split, no new writer returned to the former primary.",
    class: Class::Safety,
    check: no_return,
};

pub(super) const NO_DEPOSED: Promise = Promise {
    name: "no-deposed-write",
    text: "After a failover no write went to the former primary, whatever happened to its successor.",
    class: Class::Safety,
    check: no_deposed_write,
};

fn no_deposed_write(scene: &Scene<'_>) -> Result<()> {
    let timeline = &scene.timeline;
    for span in &timeline.spans {
        let Fact::Deposed(former) = span.fact else { continue };
        let mut writes = scene.traffic.requests.iter().filter(|request| {
            request.service.protocol == Protocol::Redis
                && request.served_by() == Some(former)
                && span.from <= request.sent
                && request.finished <= span.until
        });
        if let Some(write) = writes.find(|write| !scene.excuses(may_not_know(timeline, span.from, write))) {
            bail!(
                "{former} was deposed at {}, and got a write through {} at {}",
                At(span.from),
                write.service.name,
                At(write.sent)
            );
        }
    }
    Ok(())
}

/// Why the node of a write may not have known that its server was deposed at `deposed`.
fn may_not_know(timeline: &Timeline, deposed: Time, write: &Request) -> Option<Excuse> {
    let had = |from, until, which: fn(Fact) -> bool| {
        timeline.around(from, until, REACTION).any(|span| which(span.fact))
    };
    let has_forgotten = had(deposed, write.sent, |fact| matches!(fact, Fact::DiskFault(_)))
        && had(deposed, write.sent, Fact::separates_nodes);
    Excuse::first([
        (Excuse::Flush, met_foreign_rules(timeline, write)),
        (Excuse::ChoseAlone, had(deposed, deposed, Fact::separates_nodes) || has_forgotten),
    ])
}

fn no_return(scene: &Scene<'_>) -> Result<()> {
    for span in &scene.timeline.spans {
        let Fact::Rejoined(former) = span.fact else { continue };
        // Both nodes must be there to report, and to listen.
        let around = || scene.timeline.around(span.from, span.until, SLACK);
        let has_newer_choice = |node| around().any(|other| other.fact == Fact::Unreachable(node, former));
        let excuse = around().find_map(|other| match other.fact {
            Fact::Split => None,
            Fact::NodeDown(node) if other.until < span.from && has_newer_choice(node) => None,
            Fact::Reloading(_) => Some(Excuse::Flush),
            fact => Excuse::ChoseAlone.when(fact.delays_replication()),
        });
        let has_returned = |request: &&Request| {
            request.sender == Sender::New
                && request.service.protocol == Protocol::Redis
                && (span.from..span.until).contains(&request.sent)
                && request.served_by() == Some(former)
        };
        if let Some(request) =
            scene.traffic.requests.iter().filter(has_returned).find(|_| !scene.excuses(excuse))
        {
            bail!(
                "a new client of {} wrote to {former} from {} at {}; the split had ended at {}",
                request.service.name,
                request.outcome.as_ref().map(|response| response.peer.to_string()).unwrap_or_default(),
                At(request.sent),
                At(span.from)
            );
        }
    }
    Ok(())
}

fn no_stray_write(scene: &Scene<'_>, role: &str, by_second_primary: bool) -> Result<()> {
    let timeline = &scene.timeline;
    let is_stray = |request: &&Request| {
        let Some(machine) = request.served_by() else { return false };
        let mut spans = timeline.around(request.sent, request.finished, REACTION);
        let was_second = spans.any(|span| span.fact == Fact::SecondPrimary(machine));
        let excuse = || {
            may_be_former(timeline, machine, request).or_else(|| {
                Excuse::first([
                    (Excuse::Flush, met_foreign_rules(timeline, request)),
                    (Excuse::ChoseAlone, may_be_successor(timeline, machine, request)),
                ])
            })
        };
        was_second == by_second_primary
            && !was_primary(timeline, machine, request.sent, request, Time::ZERO)
            && !scene.excuses(excuse())
    };
    let writes = scene.traffic.requests.iter().filter(|request| request.service.protocol == Protocol::Redis);
    let strays: Vec<_> = writes.filter(is_stray).collect();
    let (Some(first), Some(last)) = (strays.first(), strays.last()) else { return Ok(()) };
    let sender = match first.sender {
        Sender::Session(opened) => format!("a session that was opened at {}", At(opened)),
        _ => "a new client".to_owned(),
    };
    bail!(
        "{} writes went to a {role} from {} to {}; the first went to {} through {}, from {sender}",
        strays.len(),
        At(first.sent),
        At(last.sent),
        first.served_by().unwrap_or_default(),
        first.service.name
    )
}

/// Whether `machine` was the primary between `grace` before `since` and the end of the request.
fn was_primary(timeline: &Timeline, machine: Name, since: Time, request: &Request, grace: Time) -> bool {
    timeline.around(since, request.finished, grace).any(|span| span.fact == Fact::Primary(machine))
}

/// `machine` had been the primary so recently that the nodes could not know better.
pub(super) fn may_be_former(timeline: &Timeline, machine: Name, request: &Request) -> Option<Excuse> {
    // A node that could not check the machine learns of its new role only after the repair.
    let blind = timeline.around(request.sent, request.finished, REACTION).filter(|span| {
        span.fact.separates_nodes() || span.fact.fails_checks_of(machine) && span.fact != Fact::Dead(machine)
    });
    let since = blind.map(|span| span.from).fold(request.sent, Time::min);
    Excuse::first([
        (Excuse::RoleUnseen, was_primary(timeline, machine, request.sent, request, REACTION)),
        (Excuse::RoleHidden, was_primary(timeline, machine, since, request, REACTION)),
    ])
}

/// Whether a node may have taken this second primary for the successor of the first one: it could not reach that, and no other
/// node could contradict it.
pub(super) fn may_be_successor(timeline: &Timeline, machine: Name, request: &Request) -> bool {
    let primary = other_database(machine);
    let hides_primary = |span: &&Span| {
        matches!(span.fact, Fact::Unreachable(_, hidden) if hidden == primary)
            && timeline.around(span.from, span.from, Time::ZERO).any(|it| it.fact == Fact::Primary(primary))
    };
    let seconds = timeline.around(request.sent, request.finished, REACTION);
    seconds.filter(|span| span.fact == Fact::SecondPrimary(machine)).any(|second| {
        let mut hidden = timeline.around(second.from, request.finished, SLACK).filter(hides_primary);
        // A primary that is starved fails the checks of both nodes.
        timeline.around(second.from, request.finished, SLACK).any(|span| span.fact == Fact::Starved)
            || hidden
                .any(|span| timeline.around(span.from, span.until, SLACK).any(|it| it.fact.separates_nodes()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::topology::SERVICES;

    fn write(second: u64) -> Request {
        let sent = Time::from_secs(second);
        Request {
            service: SERVICES[0],
            port: SERVICES[0].port,
            sender: Sender::New,
            sent,
            finished: sent,
            outcome: Err(String::new()),
        }
    }

    #[test]
    fn only_a_node_that_is_alone_may_replace_a_primary_that_it_cannot_reach() {
        let (primary, second) = ((Fact::Primary("db1"), 0, 99), (Fact::SecondPrimary("db2"), 20, 40));
        let (hidden, alone) = ((Fact::Unreachable("lb1", "db1"), 22, 26), (Fact::NodeDown("lb2"), 10, 30));
        let may = |facts: &[_], second| may_be_successor(&Timeline::of(facts), "db2", &write(second));
        let all = [primary, second, hidden, alone];
        assert!(may(&all, 35) && !may(&all, 21) && !may(&all, 50));
        assert!(!may(&[primary, second, hidden], 35) && !may(&[primary, second, alone], 35));
        assert!(!may(&[(Fact::Primary("db1"), 23, 99), second, hidden, alone], 35), "two sites");
    }

    #[test]
    fn only_a_node_that_has_missed_the_failover_may_use_a_deposed_primary() {
        let may = |fact, from, until| {
            may_not_know(&Timeline::of(&[(fact, from, until)]), Time::from_secs(20), &write(40))
        };
        assert_eq!(may(Fact::NodeDown("lb1"), 10, 35), Some(Excuse::ChoseAlone));
        assert_eq!(may(Fact::NodeDown("lb1"), 30, 35), None, "it knew before its restart");
        assert_eq!(may(Fact::Dead("db2"), 30, 50), None);
    }

    #[test]
    fn former_primary_gets_writes_only_until_detection() {
        let may_write_to =
            |timeline: &_, machine, request: &_| may_be_former(timeline, machine, request).is_some();
        let demoted = (Fact::Primary("db1"), 0, 20);
        assert!(may_write_to(&Timeline::of(&[demoted]), "db1", &write(21)));
        assert!(!may_write_to(&Timeline::of(&[demoted]), "db1", &write(30)));
        assert!(!may_write_to(&Timeline::of(&[demoted]), "db2", &write(10)));
        let hidden = Timeline::of(&[demoted, (Fact::Unreachable("lb1", "db1"), 19, 29)]);
        assert!(may_write_to(&hidden, "db1", &write(30)));
        assert!(!may_write_to(&hidden, "db1", &write(40)));
    }
}
