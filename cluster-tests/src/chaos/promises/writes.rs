//! Promises about the writes that the databases acknowledged.

use anyhow::{Result, bail};

use super::{Class, Promise, Scene, met_foreign_rules};
use crate::chaos::history::{At, Fact, Span, Time, Timeline};
use crate::chaos::topology::{Mode, Name, Protocol, REACTION, SLACK, other_database};
use crate::chaos::world::clients::{Request, Sender};

pub(super) const ONE_PRIMARY: Promise = Promise {
    name: "one-primary",
    text: "No write was acknowledged by a second primary.",
    class: Class::Safety,
    mixed: true,
    check: |scene| no_stray_write(scene, "second primary", true),
};

pub(super) const NO_REPLICA: Promise = Promise {
    name: "no-replica-write",
    text: "No write was acknowledged by a replica.",
    class: Class::Safety,
    mixed: true,
    check: |scene| no_stray_write(scene, "replica", false),
};

pub(super) const NO_RETURN: Promise = Promise {
    name: "no-return",
    text: "At the end of a split, no new writer returned to the former primary.",
    class: Class::Safety,
    mixed: false,
    check: no_return,
};

fn no_return(scene: &Scene<'_>) -> Result<()> {
    // With ECMP, clients reach both sites all along.
    let spans = scene.timeline.spans.iter().filter(|_| scene.world.features.mode != Mode::Routed);
    for span in spans {
        let Fact::Rejoined(former) = span.fact else { continue };
        // Both nodes must be there to report, and to listen.
        let around = || scene.timeline.around(span.from, span.until, SLACK);
        let has_newer_choice = |node| around().any(|other| other.fact == Fact::Unreachable(node, former));
        let is_excuse = |other: &Span| match other.fact {
            Fact::Split => false,
            Fact::NodeDown(node) if other.until < span.from && has_newer_choice(node) => false,
            fact => fact.delays_replication() || matches!(fact, Fact::Reloading(_)),
        };
        if around().any(is_excuse) {
            continue;
        }
        let has_returned = |request: &&Request| {
            request.sender == Sender::New
                && request.service.protocol == Protocol::Redis
                && (span.from..span.until).contains(&request.sent)
                && request.served_by() == Some(former)
        };
        if let Some(request) = scene.traffic.requests.iter().find(has_returned) {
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
        // The older program of a mixed pair keeps sessions out of its successor's reach.
        let is_outdated = matches!(request.sender, Sender::Session(opened) if timeline.was_mixed(opened));
        was_second == by_second_primary
            && !is_outdated
            && !met_foreign_rules(timeline, request)
            && !may_write_to(timeline, machine, request)
            && !may_be_successor(timeline, machine, request)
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

/// Whether `machine` was the primary, or had been so recently that the nodes could not know better.
fn may_write_to(timeline: &Timeline, machine: Name, request: &Request) -> bool {
    // A node that could not check the machine learns of its new role only after the repair.
    let blind = timeline.around(request.sent, request.finished, REACTION).filter(|span| {
        span.fact.separates_nodes() || span.fact.fails_checks_of(machine) && span.fact != Fact::Dead(machine)
    });
    let since = blind.map(|span| span.from).fold(request.sent, Time::min);
    timeline.around(since, request.finished, REACTION).any(|span| span.fact == Fact::Primary(machine))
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
        hidden.any(|span| timeline.around(span.from, span.until, SLACK).any(|it| it.fact.separates_nodes()))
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
    fn former_primary_gets_writes_only_until_detection() {
        let demoted = (Fact::Primary("db1"), 0, 20);
        assert!(may_write_to(&Timeline::of(&[demoted]), "db1", &write(21)));
        assert!(!may_write_to(&Timeline::of(&[demoted]), "db1", &write(30)));
        assert!(!may_write_to(&Timeline::of(&[demoted]), "db2", &write(10)));
        let hidden = Timeline::of(&[demoted, (Fact::Unreachable("lb1", "db1"), 19, 29)]);
        assert!(may_write_to(&hidden, "db1", &write(30)));
        assert!(!may_write_to(&hidden, "db1", &write(40)));
    }
}
