//! Promises about the requests of the site, and the model of which fault is entitled to fail which request.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use cygnet_lab::pair::CLIENT;

use super::{Class, Promise, Scene};
use crate::chaos::excuses::{Excuse, Finding, excused_by};
use crate::chaos::history::{Fact, Span, Time, Timeline};
use crate::chaos::topology::{ASSETS, DEPARTURE, Name, PORTAL, REACTION, SLACK, Service, WEB_SERVERS};
use crate::chaos::world::browsers::{Exchange, Kind, Response};
use crate::chaos::world::servers;

pub(super) const SUCCEED: Promise = Promise {
    name: "requests-succeed",
    text: "No request failed without an action that was entitled to fail it.",
    class: Class::Safety,
    check: succeed,
};

pub(super) const OWN_RESPONSE: Promise = Promise {
    name: "own-response",
    text: "No client got the response to another request.",
    class: Class::Safety,
    check: |scene| scene.browsing.exchanges.iter().try_for_each(has_own_response),
};

pub(super) const POST_ONCE: Promise = Promise {
    name: "post-once",
    text: "No POST reached the servers twice.",
    class: Class::Safety,
    check: post_once,
};

pub(super) const COOKIE: Promise = Promise {
    name: "cookie",
    text: "A client with a cookie kept its server, and one without got a cookie.",
    class: Class::Safety,
    check: |scene| {
        scene.accept(scene.browsing.exchanges.iter().map(|it| follows_cookie(&scene.timeline, it)))
    },
};

fn succeed(scene: &Scene<'_>) -> Result<()> {
    let failed = scene.browsing.exchanges.iter().filter_map(|exchange| {
        let error = exchange.outcome.as_ref().err()?;
        (!scene.excuses(may_fail(&scene.timeline, exchange))).then(|| format!("{exchange}: {error}"))
    });
    let failed: Vec<_> = failed.collect();
    ensure!(
        failed.is_empty(),
        "{} requests failed:\n{}",
        failed.len(),
        failed[..failed.len().min(5)].join("\n")
    );
    Ok(())
}

fn has_own_response(exchange: &Exchange) -> Result<()> {
    let Ok(Response { origin, .. }) = exchange.outcome else { return Ok(()) };
    let expected = (exchange.kind != Kind::Fixed).then_some(exchange.id);
    let id = origin.map(|origin| origin.id);
    ensure!(id == expected, "{exchange} got the response with the number {id:?}");
    Ok(())
}

fn post_once(_: &Scene<'_>) -> Result<()> {
    let mut receivers = BTreeMap::new();
    for machine in WEB_SERVERS {
        for id in servers::orders(machine)? {
            if let Some(first) = receivers.insert(id, machine) {
                bail!("request {id} reached {first} and {machine}");
            }
        }
    }
    Ok(())
}

fn follows_cookie(timeline: &Timeline, exchange: &Exchange) -> Finding {
    let Ok(Response { origin: Some(origin), sets_cookie, .. }) = exchange.outcome else { return Ok(None) };
    match exchange.cookie.iter().find(|machine| origin.service.machines.contains(machine)) {
        None => ensure!(sets_cookie, "{exchange} got no cookie for {}", origin.machine),
        Some(&own) if own == origin.machine => {}
        Some(own) => {
            let excuse = Excuse::first([
                (Excuse::ServerFailed, was_down(timeline, exchange, own)),
                (Excuse::Evicted, was_drained(timeline, exchange, Fact::Evicting(own))),
            ]);
            return excused_by(excuse, || format!("{exchange} went to {}", origin.machine));
        }
    }
    Ok(None)
}

/// The time of the state by which the request was balanced. An old process learns of nothing after its upgrade.
pub(super) fn balanced_as_of(timeline: &Timeline, exchange: &Exchange) -> Time {
    let recent = timeline.around(exchange.sent, exchange.finished, DEPARTURE);
    let upgrades =
        recent.filter(|span| matches!(span.fact, Fact::Upgraded(_)) && span.until >= exchange.link.opened);
    upgrades.map(|span| span.from).fold(exchange.sent, Time::min)
}

/// The end of the time in which a fact can explain the request. Some facts are sampled, or recorded after their command.
fn noticed_by(exchange: &Exchange) -> Time {
    exchange.finished + SLACK / 2
}

/// Whether the request's node may have counted `machine` as down.
fn was_down(timeline: &Timeline, exchange: &Exchange, machine: Name) -> bool {
    let mut spans = timeline.around(balanced_as_of(timeline, exchange), noticed_by(exchange), REACTION);
    spans.any(|span| span.fact.fails_checks_of(machine))
}

/// Whether `drain` may have been in effect on the request's node.
fn was_drained(timeline: &Timeline, exchange: &Exchange, drain: Fact) -> bool {
    let (from, until) = (balanced_as_of(timeline, exchange), noticed_by(exchange));
    timeline
        .spans
        .iter()
        .any(|span| span.fact == drain && span.from <= until && timeline.known_by(span.until) >= from)
}

fn may_fail(timeline: &Timeline, exchange: &Exchange) -> Option<Excuse> {
    let services: &[&Service] = match exchange.kind {
        Kind::Page | Kind::Order => &[&PORTAL],
        Kind::Routed => &[&PORTAL, &ASSETS],
        Kind::Fixed => &[],
    };
    lost_node(timeline, exchange)
        .or_else(|| services.iter().find_map(|service| lost_servers(timeline, exchange, service)))
}

/// A failure of the request's node, or of the path to it.
fn lost_node(timeline: &Timeline, exchange: &Exchange) -> Option<Excuse> {
    let (from, until) = (exchange.sent.saturating_sub(REACTION), noticed_by(exchange));
    let facts: Vec<Fact> = timeline.around(from, until, Time::ZERO).map(|span| span.fact).collect();
    let holder = timeline.steady_holder(from, until).filter(|_| !timeline.is_spread());
    if let Some(holder) = holder.filter(|holder| exchange.link.node.is_none_or(|node| node == *holder)) {
        return facts.iter().find_map(|fact| match *fact {
            Fact::NodeDown(node) => Excuse::NodeDown.when(node == holder),
            Fact::Cut(node, _) | Fact::Unreachable(node, CLIENT) => Excuse::LinkDown.when(node == holder),
            fact => Excuse::NodeDown.when(fact == Fact::Starved),
        });
    }
    // A move needs both nodes, the contact between them, and their nftables rules. So does `spread`, whose rules are protected.
    let breaks_move = |fact: &&Fact| {
        fact.separates_nodes()
            || matches!(fact, Fact::Reloading(_) | Fact::Firewalled(_)) && !timeline.is_spread()
    };
    // A stop loses no request if the other node can take over, and the servers respond in time.
    let hinders_stop = |fact: &Fact| {
        matches!(fact, Fact::NodeDrained(_) | Fact::Upgrading(_) | Fact::Slow(_))
            || WEB_SERVERS.into_iter().any(|machine| fact.fails_checks_of(machine))
    };
    match facts.iter().filter(breaks_move).collect::<Vec<_>>()[..] {
        [] => None,
        [&Fact::NodeDown(node)] if was_stopped(timeline, node, from, until) => {
            Excuse::HinderedStop.when(facts.iter().any(hinders_stop))
        }
        [Fact::NodeDown(_), ..] => Some(Excuse::NodeDown),
        [Fact::Reloading(_) | Fact::Firewalled(_), ..] => Some(Excuse::Flush),
        _ if timeline.is_spread() => Some(Excuse::SpreadApart),
        _ => Some(Excuse::UnplannedMove),
    }
}

/// Whether the time of `node` without its program between `from` and `until` began with an orderly stop.
fn was_stopped(timeline: &Timeline, node: Name, from: Time, until: Time) -> bool {
    let mut outages =
        timeline.around(from, until, Time::ZERO).filter(|span| span.fact == Fact::NodeDown(node));
    outages.all(|down| {
        timeline.around(down.from, down.until, Time::ZERO).any(|span| span.fact == Fact::Stopped(node))
    })
}

/// `service` may have had no server, or more of its servers may have failed under the request than it has retries.
fn lost_servers(timeline: &Timeline, exchange: &Exchange, service: &Service) -> Option<Excuse> {
    let from = balanced_as_of(timeline, exchange);
    // Once the checks have found a fault, no request goes to that server.
    let is_new = |span: &&Span| span.from + REACTION >= from;
    let spans = timeline.around(from, noticed_by(exchange), SLACK);
    let count = |spans: &mut dyn Iterator<Item = &Span>, hits: &dyn Fn(Fact, Name) -> bool| {
        spans.filter(|span| service.machines.iter().any(|machine| hits(span.fact, machine))).count()
    };
    let failures = count(&mut spans.clone().filter(is_new), &Fact::fails_checks_of);
    let evictions =
        count(&mut spans.clone().filter(is_new), &|fact, machine| fact == Fact::Evicting(machine));
    // A server that has acknowledged a request and is cut off before it responds is merely silent.
    let is_cut_off =
        |machine| spans.clone().any(|span| matches!(span.fact, Fact::Unreachable(_, it) if it == machine));
    let silent =
        count(&mut spans.clone(), &|fact, machine| fact == Fact::Slow(machine) && is_cut_off(machine));
    let retries = usize::from(exchange.kind != Kind::Order);
    let was_out = |machine: &Name| {
        was_down(timeline, exchange, machine) || was_drained(timeline, exchange, Fact::Draining(machine))
    };
    Excuse::first([
        (Excuse::NoServer, service.machines.iter().all(was_out)),
        (Excuse::NoRetry, failures + silent > retries),
        (Excuse::Evicted, evictions > 0),
        (
            Excuse::ServerFailed,
            count(&mut spans.clone(), &|fact, machine| fact == Fact::Failing(machine)) > 0,
        ),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEADY: (Fact, u64, u64) = (Fact::Holds("lb1"), 0, 99);
    const MOVED: [(Fact, u64, u64); 2] = [(Fact::Holds("lb1"), 0, 50), (Fact::Holds("lb2"), 50, 99)];

    fn may_fail_with(kind: Kind, holders: &[(Fact, u64, u64)], faults: &[(Fact, u64, u64)]) -> bool {
        may_fail(&Timeline::of(&[holders, faults].concat()), &Exchange::failed(kind)).is_some()
    }

    #[test]
    fn a_get_survives_one_server_and_a_post_only_one_that_is_known_to_be_down() {
        let (new, old) = ((Fact::Dead("web1"), 50, 60), (Fact::Dead("web1"), 30, 60));
        assert!(!may_fail_with(Kind::Page, &[STEADY], &[new]));
        assert!(may_fail_with(Kind::Order, &[STEADY], &[new]));
        assert!(!may_fail_with(Kind::Order, &[STEADY], &[old]));
        assert!(!may_fail_with(Kind::Order, &[STEADY], &[(Fact::Dead("web3"), 50, 60)]), "another service");
        let none_left = [old, (Fact::Draining("web2"), 30, 60)];
        assert!(may_fail_with(Kind::Page, &[STEADY], &none_left));
        assert!(!may_fail_with(Kind::Fixed, &[STEADY], &none_left), "a rule needs no server");
    }

    #[test]
    fn a_crash_of_its_node_fails_a_request_but_no_planned_change_does() {
        let down = (Fact::NodeDown("lb1"), 50, 60);
        assert!(may_fail_with(Kind::Page, &MOVED, &[down]));
        assert!(may_fail_with(Kind::Page, &MOVED, &[(Fact::Split, 49, 52)]));
        assert!(may_fail_with(Kind::Page, &[STEADY], &[(Fact::Unreachable("lb1", CLIENT), 49, 52)]));
        assert!(!may_fail_with(Kind::Order, &MOVED, &[]));
        assert!(!may_fail_with(Kind::Order, &MOVED, &[down, (Fact::Stopped("lb1"), 52, 60)]));
        for harmless in [Fact::Upgraded("lb1"), Fact::NodeDown("lb2"), Fact::Split, Fact::Reloading("lb1")] {
            assert!(!may_fail_with(Kind::Order, &[STEADY], &[(harmless, 49, 51)]), "{harmless:?}");
        }
    }

    #[test]
    fn a_cookie_moves_only_from_a_server_that_has_failed_or_is_evicted() {
        let may_move = |fact, until| {
            let moved = Exchange::served(Kind::Page, "plain", "web2");
            follows_cookie(&Timeline::of(&[(fact, 20, until)]), &moved).is_ok()
        };
        assert!(may_move(Fact::Dead("web1"), 60) && may_move(Fact::Evicting("web1"), 60));
        assert!(!may_move(Fact::Dead("web1"), 30), "that was long ago");
        assert!(!may_move(Fact::Draining("web1"), 60) && !may_move(Fact::NodeDown("lb1"), 60));
        let first = Exchange::served(Kind::Routed, "plain", "web3");
        assert!(follows_cookie(&Timeline::of(&[]), &first).is_err(), "no cookie was set for this service");
    }

    #[test]
    fn a_response_has_the_number_of_its_request() {
        let exchange = Exchange::served(Kind::Page, "plain", "web1");
        assert!(has_own_response(&exchange).is_ok());
        assert!(has_own_response(&Exchange { id: 2, ..exchange.clone() }).is_err());
        assert!(has_own_response(&Exchange { kind: Kind::Fixed, ..exchange }).is_err());
    }
}
