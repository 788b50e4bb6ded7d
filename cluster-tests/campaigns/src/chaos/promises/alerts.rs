//! Promises about the messages that reach the chat.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::service::{has_outage, has_server, members};
use super::{Class, Names, Promise, Scene};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Span, Time, Timeline};
use crate::chaos::topology::{
    DATABASES, DNS_REACTION, Name, Protocol, REACTION, SERVICES, Service, listening_services,
};
use crate::chaos::world::hooks::{self, Event};

pub(super) const ALERTS_FOLLOW: Promise = Promise {
    name: "alerts-follow",
    text: "Each outage has given an alert, and each outage that is over an all-clear.",
    class: Class::Liveness,
    check: alerts_follow,
};

pub(super) const ALERTS_ONCE: Promise = Promise {
    name: "alerts-once",
    text: "No alert and no all-clear comes twice, or without a cause.",
    class: Class::Safety,
    check: alerts_once,
};

/// A condition that begins so often within [`FLAP_WINDOW`] ends only after [`FLAP_HOLD`] without it (docs/reference/known-limits.md).
const FLAPS: usize = 4;
const FLAP_WINDOW: Duration = Duration::from_secs(120);
const FLAP_HOLD: Duration = Duration::from_secs(60);

/// A condition that must cause an alert in the chat.
#[derive(Clone, Copy)]
enum Condition {
    NoServer(&'static Service),
    TwoPrimaries(&'static Service),
    NodeLost(Name),
}

impl Condition {
    fn all(scene: &Scene<'_>) -> Vec<Self> {
        let databases = SERVICES.into_iter().filter(|service| service.protocol == Protocol::Redis);
        let nodes = scene.world.nodes.members.iter().map(|node| Self::NodeLost(node));
        listening_services()
            .map(Self::NoServer)
            .chain(databases.map(Self::TwoPrimaries))
            .chain(nodes)
            .collect()
    }

    /// The kind of its alert, and the last word of the alert's subject.
    fn key(self, names: Names) -> (&'static str, Name) {
        match self {
            Self::NoServer(service) => ("no-server", names.of(service)),
            Self::TwoPrimaries(service) => ("two-primaries", names.of(service)),
            Self::NodeLost(node) => ("node-lost", node),
        }
    }

    /// Whether the condition holds now; `None` if both views are right.
    fn holds(self, scene: &Scene<'_>) -> Option<bool> {
        let timeline = &scene.timeline;
        let has_two_primaries = timeline.facts().any(|fact| matches!(fact, Fact::SecondPrimary(_)));
        let is_hidden = timeline.facts().any(|fact| matches!(fact, Fact::Unreachable(..)));
        match self {
            Self::NoServer(service) if has_outage(scene, service) => Some(true),
            _ if scene.skips_views() => None,
            Self::NoServer(service) => has_server(scene, service).then_some(false),
            Self::TwoPrimaries(_)
                if scene.excuses(Excuse::RoleHidden.when(has_two_primaries && is_hidden)) =>
            {
                None
            }
            Self::TwoPrimaries(_) => Some(has_two_primaries),
            Self::NodeLost(node) => {
                let (is_down, is_drained) =
                    (timeline.is(Fact::NodeDown(node)), timeline.is(Fact::NodeDrained(node)));
                (!scene.excuses(Excuse::LostWhileDrained.when(is_down && is_drained))).then_some(is_down)
            }
        }
    }

    /// The number of faults that can explain an alert between `from` and `until`.
    fn causes(self, scene: &Scene<'_>, from: Time, until: Time) -> usize {
        scene.timeline.around(from, until, DNS_REACTION).filter(|span| self.is_caused_by(span, from)).count()
    }

    fn is_caused_by(self, span: &Span, since: Time) -> bool {
        // A node may see the new role of one database before that of the other.
        let is_promotion = matches!(span.fact, Fact::Primary(_)) && span.from + DNS_REACTION >= since;
        match self {
            // A condition that lasts through a rename ends under one name, and begins under the other.
            Self::NoServer(_) | Self::TwoPrimaries(_) if span.fact == Fact::Renamed => true,
            Self::NoServer(service) => {
                let takes =
                    |machine| span.fact.fails_checks_of(machine) || span.fact == Fact::Draining(machine);
                members(service).into_iter().any(takes)
                    || (is_promotion || span.fact == Fact::WritersRefused) && service.machines == DATABASES
            }
            Self::TwoPrimaries(_) => is_promotion || matches!(span.fact, Fact::SecondPrimary(_)),
            Self::NodeLost(node) => {
                span.fact == Fact::NodeDown(node)
                    || matches!(span.fact, Fact::Cut(..) | Fact::Split | Fact::Starved)
            }
        }
    }

    /// The condition's messages. A hook runs at least once for an event, so repetitions of one event count once.
    fn messages<'a>(self, scene: &Scene<'_>, names: Names, chat: &'a [Event]) -> Vec<Message<'a>> {
        let ((kind, name), mut seen) = (self.key(names), BTreeSet::new());
        let is_ours = |event: &&Event| {
            event.kind.trim_end_matches("-cleared") == kind && event.subject.rsplit(' ').next() == Some(name)
        };
        let events = chat.iter().filter(is_ours).filter(|event| seen.insert(&event.id));
        let time = |event: &Event| scene.world.history.time_of(event.unix_ms);
        events
            .map(|event| Message {
                is_alert: event.kind == kind,
                node: &event.node,
                time: time(event),
                text: &event.text,
            })
            .collect()
    }
}

struct Message<'a> {
    /// False for an all-clear.
    is_alert: bool,
    node: &'a str,
    time: Time,
    text: &'a str,
}

impl std::fmt::Display for Message<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} at {}", self.text, At(self.time))
    }
}

fn alerts_follow(scene: &Scene<'_>) -> Result<()> {
    let chat = hooks::chat()?;
    let all_names: Vec<_> = scene.running().map(|node| scene.names_on(node)).collect();
    let names = all_names.first().copied().unwrap_or(Names::Usual);
    if scene.excuses(Excuse::NotReplicated.when(all_names.iter().any(|other| *other != names))) {
        return Ok(());
    }
    for condition in Condition::all(scene) {
        let Some(holds) = condition.holds(scene) else { continue };
        let (messages, (kind, name)) = (condition.messages(scene, names, &chat), condition.key(names));
        let last = messages.last();
        let is_announced = last.is_some_and(|message| message.is_alert);
        ensure!(
            holds == is_announced
                || scene.excuses(Excuse::NamedInOutage.when(holds && is_named_in_outage(condition, &chat)))
                || scene.excuses(may_be_late(scene, condition, &messages)),
            "{kind} {} for {name}, but the chat's last message about that is {}",
            if holds { "holds" } else { "does not hold" },
            last.map_or("missing".to_owned(), ToString::to_string)
        );
    }
    Ok(())
}

/// Whether an alert `no-server` that is still open reports the loss of this node.
fn is_named_in_outage(condition: Condition, chat: &[Event]) -> bool {
    let Condition::NodeLost(node) = condition else { return false };
    let words = format!("{node} is not connected either");
    let Some(at) = chat.iter().rposition(|it| it.kind == "no-server" && it.text.contains(&words)) else {
        return false;
    };
    !chat[at..].iter().any(|it| it.kind == "no-server-cleared" && it.subject == chat[at].subject)
}

/// Why the message that is due after `messages` may not have arrived.
fn may_be_late(scene: &Scene<'_>, condition: Condition, messages: &[Message<'_>]) -> Option<Excuse> {
    let timeline = &scene.timeline;
    let is_stuck = |node| timeline.is(Fact::ChatDown(node));
    if scene.running().all(is_stuck) || scene.is_partitioned() && scene.running().any(is_stuck) {
        return Some(Excuse::HookFails);
    }
    let alert = messages.last().filter(|message| message.is_alert)?;
    let has_recent_cause = condition.causes(scene, timeline.now.saturating_sub(FLAP_HOLD), timeline.now) > 0;
    // A node that is left alone cannot clear the alert about its own loss.
    let is_alone = |node: Name| {
        scene.world.nodes.members.iter().all(|other| *other == node || timeline.is(Fact::NodeDown(other)))
    };
    Excuse::first([
        (Excuse::Flapping, is_flapping(messages) && has_recent_cause),
        (Excuse::SenderDown, died_with_its_sender(timeline, alert.node, alert.time)),
        (Excuse::SenderDown, matches!(condition, Condition::NodeLost(node) if is_alone(node))),
    ])
}

/// Whether the node that sent an alert is down, and had too little contact with the other one to pass it on. The
/// all-clear then waits for its return (docs/reference/known-limits.md).
fn died_with_its_sender(timeline: &Timeline, sender: &str, sent: Time) -> bool {
    let is_death =
        |span: &&Span| matches!(span.fact, Fact::NodeDown(node) if node == sender) && span.until == Time::MAX;
    let Some(death) = timeline.spans.iter().find(is_death) else { return false };
    let gaps = timeline.around(sent, death.from, REACTION);
    let mut gaps: Vec<_> = gaps.filter(|span| span.fact.separates_nodes() && !is_death(span)).collect();
    gaps.sort_by_key(|gap| gap.from);
    let shared = gaps.iter().fold(sent, |shared, gap| match gap.from <= shared {
        true => shared.max(gap.until.saturating_add(REACTION)),
        false => shared,
    });
    shared > death.from
}

fn is_flapping(messages: &[Message<'_>]) -> bool {
    let alerts: Vec<_> = messages.iter().filter(|message| message.is_alert).collect();
    alerts.last_chunk::<FLAPS>().is_some_and(|[first, .., last]| last.time <= first.time + FLAP_WINDOW)
}

fn alerts_once(scene: &Scene<'_>) -> Result<()> {
    let (chat, timeline) = (hooks::chat()?, &scene.timeline);
    for condition in Condition::all(scene) {
        let causes = |from, until| condition.causes(scene, from, until);
        // Nodes that are out of contact each report what they see.
        let was_separated = |one: Time, other: Time| {
            let mut spans = timeline.around(one.min(other), one.max(other), DNS_REACTION);
            scene.excuses(Excuse::AnnouncedApart.when(spans.any(|span| span.fact.separates_nodes())))
        };
        let messages = condition.messages(scene, Names::Usual, &chat);
        let alerts: Vec<_> = messages.iter().filter(|message| message.is_alert).collect();
        for alert in alerts.iter().filter(|alert| alert.time >= scene.traffic.since) {
            ensure!(causes(alert.time, alert.time) > 0, "{alert} has no cause");
        }
        for (first, second) in alerts.iter().zip(alerts.iter().skip(1)) {
            ensure!(
                first.time < scene.traffic.since
                    || causes(first.time, second.time) > 1
                    || was_separated(first.time, second.time),
                "one outage gave {first} and {second}"
            );
        }
        for (first, second) in messages.iter().zip(messages.iter().skip(1)) {
            let alternates = first.is_alert != second.is_alert;
            ensure!(alternates || was_separated(first.time, second.time), "{first} was followed by {second}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_all_clear_may_wait_only_if_the_sender_had_no_time_to_pass_the_alert_on() {
        let may_wait = |facts: &[(Fact, u64, u64)], died: u64| {
            let mut timeline = Timeline::of(facts);
            let from = Duration::from_secs(died);
            timeline.spans.push(Span { fact: Fact::NodeDown("lb1"), from, until: Time::MAX });
            died_with_its_sender(&timeline, "lb1", Duration::from_secs(20))
        };
        let away = (Fact::NodeDown("lb2"), 10, 30);
        assert!(may_wait(&[away], 31) && may_wait(&[away, (Fact::Split, 32, 40)], 41));
        assert!(!may_wait(&[away], 41) && !may_wait(&[], 21));
        assert!(!may_wait(&[(Fact::Split, 32, 40)], 41), "the other node knew before the split");
    }
}
