//! Promises about the services with `role = "replica"`, and the model of where their clients belong.

use anyhow::{Result, bail};

use super::service::is_down;
use super::writes::{may_be_former, may_be_successor};
use super::{Class, Promise, Scene, met_foreign_rules};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Span, Time, Timeline};
use crate::chaos::topology::{DATABASES, Name, Protocol, REACTION, other_database};
use crate::chaos::world::clients::{Request, Sender, Session};

/// The time in which a replica syncs with its primary, and the nodes see that.
const RESYNC: Time = REACTION.saturating_mul(2);

pub(super) const PREFER_REPLICA: Promise = Promise {
    name: "readers-replica",
    text: "Readers used the primary only while there was no replica.",
    class: Class::Safety,
    check: |scene| no_read_from(scene, "the primary, beside a healthy replica", is_fallback, may_fall_back),
};

pub(super) const NO_SECOND_PRIMARY: Promise = Promise {
    name: "readers-one-primary",
    text: "Readers stayed away from a primary that the writers do not use.",
    class: Class::Safety,
    check: |scene| no_read_from(scene, "a second primary", is_second, may_use_second),
};

fn no_read_from(
    scene: &Scene<'_>,
    what: &str,
    is_wrong: fn(&Timeline, Name, &Request) -> bool,
    excuse: fn(&Timeline, Name, &Request) -> Option<Excuse>,
) -> Result<()> {
    let timeline = &scene.timeline;
    let reads = scene.traffic.requests.iter().filter(|it| it.service.protocol == Protocol::RedisReplica);
    for request in reads {
        let Some(machine) = request.served_by() else { continue };
        let sender = match request.sender {
            Sender::Session(opened) => format!("a session that was opened at {}", At(opened)),
            _ => "a new client".to_owned(),
        };
        let excuse = || {
            Excuse::Flush
                .when(met_foreign_rules(timeline, request))
                .or_else(|| excuse(timeline, machine, request))
        };
        if is_wrong(timeline, machine, request) && !scene.excuses(excuse()) {
            bail!(
                "at {}, {sender} of {} read from {machine}, {what}",
                At(request.sent),
                request.service.name
            );
        }
    }
    Ok(())
}

/// Whether `fact` was true for all of the request, and since `time` before it.
fn has_lasted(timeline: &Timeline, fact: Fact, time: Time, request: &Request) -> bool {
    let mut spans = timeline.spans.iter().filter(|span| span.fact == fact);
    spans.any(|span| span.from.saturating_add(time) < request.sent && span.until > request.finished)
}

fn fails_a_database(span: &Span) -> bool {
    DATABASES.into_iter().any(|database| span.fact.fails_checks_of(database))
}

fn is_fallback(timeline: &Timeline, machine: Name, request: &Request) -> bool {
    has_lasted(timeline, Fact::Primary(machine), RESYNC, request)
}

fn may_fall_back(timeline: &Timeline, _: Name, request: &Request) -> Option<Excuse> {
    let spans = || timeline.around(request.sent, request.finished, RESYNC);
    Excuse::first([
        (
            Excuse::NoReplica,
            spans().any(|span| fails_a_database(span) || matches!(span.fact, Fact::SecondPrimary(_))),
        ),
        (Excuse::OldProcess, may_be_orphaned(timeline, request)),
    ])
}

/// Whether the request's session may be in the old process of an upgrade whose node is down, so that no check reaches it.
fn may_be_orphaned(timeline: &Timeline, request: &Request) -> bool {
    let Sender::Session(opened) = request.sender else { return false };
    timeline.around(request.sent, request.finished, REACTION).any(|span| {
        let Fact::NodeDown(node) = span.fact else { return false };
        timeline.around(opened, span.from, Time::ZERO).any(|earlier| earlier.fact == Fact::Upgraded(node))
    })
}

fn is_second(timeline: &Timeline, machine: Name, request: &Request) -> bool {
    has_lasted(timeline, Fact::SecondPrimary(machine), REACTION, request)
}

fn may_use_second(timeline: &Timeline, machine: Name, request: &Request) -> Option<Excuse> {
    let spans = || timeline.around(request.sent, request.finished, REACTION);
    Excuse::first([
        (Excuse::RoleHidden, spans().any(fails_a_database)),
        (Excuse::ChoseAlone, may_be_successor(timeline, machine, request)),
        (Excuse::OldProcess, may_be_orphaned(timeline, request)),
    ])
    .or_else(|| may_be_former(timeline, machine, request))
}

/// Whether the readers certainly have a server now: the replica, or the primary instead.
pub(super) fn have_server(scene: &Scene<'_>) -> bool {
    let (timeline, primary) = (&scene.timeline, scene.timeline.primary());
    let replica = other_database(primary);
    let has_replica = !is_down(scene, replica) && !may_be_starting(timeline, replica);
    !timeline.facts().any(|fact| matches!(fact, Fact::Full(_))) && (has_replica || !is_down(scene, primary))
}

/// Whether a replica may not have synced since its start or its demotion, because its primary has been failing ever since.
pub(super) fn may_be_starting(timeline: &Timeline, machine: Name) -> bool {
    let primary = timeline.primary();
    let faults = [Fact::Dead(primary), Fact::Frozen(primary), Fact::Full(primary)];
    let failures = timeline.spans.iter().rev().filter(|span| faults.contains(&span.fact));
    // The latest spans come first, so one pass follows a chain of failures back.
    let since = failures.fold(Time::MAX, |since, span| match span.until.saturating_add(RESYNC) >= since {
        true => since.min(span.from),
        false => since,
    });
    let loses_data = [Fact::Dead(machine), Fact::Primary(machine), Fact::SecondPrimary(machine)];
    machine != primary
        && since < Time::MAX
        && timeline.around(since, timeline.now, RESYNC).any(|span| loses_data.contains(&span.fact))
}

/// Whether the server of a reader's session was a primary, and another server may have been the right one.
pub(super) fn may_have_to_leave(spans: &[&Span], session: &Session, time: Time) -> bool {
    let is_dead_throughout = |span: &&Span| {
        span.fact == Fact::Dead(other_database(session.machine))
            && span.from.saturating_add(REACTION) <= session.worked
            && span.until > time
    };
    let has = |fact| spans.iter().any(|span| span.fact == fact);
    has(Fact::SecondPrimary(session.machine))
        || has(Fact::Primary(session.machine)) && !spans.iter().any(is_dead_throughout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::topology::REPORTS;

    fn read_at(second: u64) -> Request {
        let sent = Time::from_secs(second);
        Request {
            service: &REPORTS,
            port: REPORTS.port,
            sender: Sender::New,
            sent,
            finished: sent,
            outcome: Err(String::new()),
        }
    }

    #[test]
    fn the_primary_gets_readers_only_around_a_fault_of_the_replica() {
        let timeline = Timeline::of(&[(Fact::Primary("db1"), 0, 99), (Fact::Dead("db2"), 20, 30)]);
        let is_wrong = |machine, second| {
            is_fallback(&timeline, machine, &read_at(second))
                && may_fall_back(&timeline, machine, &read_at(second)).is_none()
        };
        assert!(is_wrong("db1", 15) && is_wrong("db1", 45));
        assert!(!is_wrong("db1", 25) && !is_wrong("db1", 35) && !is_wrong("db2", 45));
    }

    #[test]
    fn a_second_primary_keeps_readers_only_until_detection() {
        let timeline = Timeline::of(&[(Fact::Primary("db1"), 0, 99), (Fact::SecondPrimary("db2"), 20, 40)]);
        let is_wrong = |machine, second| {
            is_second(&timeline, machine, &read_at(second))
                && may_use_second(&timeline, machine, &read_at(second)).is_none()
        };
        assert!(is_wrong("db2", 30));
        assert!(!is_wrong("db2", 21) && !is_wrong("db2", 41) && !is_wrong("db1", 30));
    }

    #[test]
    fn a_node_without_contact_follows_its_own_checks_of_the_roles() {
        let (primary, second) = ((Fact::Primary("db1"), 0, 99), (Fact::SecondPrimary("db2"), 20, 40));
        for apart in [(Fact::NodeDown("lb2"), 10, 50), (Fact::Split, 10, 50)] {
            assert_eq!(may_fall_back(&Timeline::of(&[primary, apart]), "db1", &read_at(30)), None);
            assert_eq!(may_use_second(&Timeline::of(&[primary, second, apart]), "db2", &read_at(30)), None);
        }
    }
}
