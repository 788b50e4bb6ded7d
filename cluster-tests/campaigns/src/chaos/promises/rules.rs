//! Promises that requests follow the newest rules, also on old connections.

use anyhow::{Context, Result, ensure};

use super::requests::balanced_as_of;
use super::{Class, Promise, Scene};
use crate::chaos::config;
use crate::chaos::excuses::{Excuse, Finding, excused_by};
use crate::chaos::history::{At, Fact, Timeline};
use crate::chaos::topology::{PORTAL, SLACK};
use crate::chaos::world::browsers::{Exchange, Kind, Response};

pub(super) const RUNNING: Promise = Promise {
    name: "rules-running",
    text: "Requests follow the rules that `cygnet config show` prints on their node.",
    class: Class::Liveness,
    check: running,
};

pub(super) const COMMITTED: Promise = Promise {
    name: "rules-committed",
    text: "Each request followed the rules of one configuration, and soon after an `apply` those of the new one.",
    class: Class::Safety,
    check: |scene| {
        scene.accept(scene.browsing.exchanges.iter().map(|it| follows_committed(&scene.timeline, it)))
    },
};

fn running(scene: &Scene<'_>) -> Result<()> {
    let recent =
        scene.browsing.exchanges.iter().filter(|exchange| exchange.sent + SLACK > scene.timeline.now);
    let recent: Vec<_> = recent.filter_map(|it| Some((it, it.outcome.as_ref().ok()?.variant))).collect();
    ensure!(!recent.is_empty(), "no browser gets a response");
    for node in scene.running() {
        let output = scene.world.nodes.cli(node, &["config", "show"]).output()?;
        let shown = config::variant_in(&String::from_utf8_lossy(&output.stdout));
        let shown = shown.with_context(|| format!("{node} shows no rules"))?;
        for (exchange, variant) in recent.iter().filter(|(exchange, _)| exchange.link.node == Some(node)) {
            ensure!(*variant == shown, "{node} shows {shown}, but {exchange} followed {variant}");
        }
    }
    Ok(())
}

fn follows_committed(timeline: &Timeline, exchange: &Exchange) -> Finding {
    let Ok(Response { variant, origin, .. }) = exchange.outcome else { return Ok(None) };
    if let Some(origin) = origin {
        let service = if exchange.kind == Kind::Routed { config::route(variant) } else { &PORTAL };
        ensure!(
            origin.service == service,
            "{exchange} had the header of {variant}, and went to {}",
            origin.service.name
        );
    }
    for span in timeline.spans.iter().filter(|span| span.until >= exchange.finished) {
        let Fact::Committed(committed) = span.fact else { continue };
        if variant != committed && exchange.sent >= span.from + SLACK {
            let known = timeline.known_by(span.from);
            let excuse = Excuse::first([
                (Excuse::NotReplicated, exchange.sent < known),
                (Excuse::OldProcess, balanced_as_of(timeline, exchange) < known),
            ]);
            return excused_by(excuse, || {
                format!("{committed} was committed at {}, but {exchange} followed {variant}", At(span.from))
            });
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_rules_apply_only_where_the_new_ones_cannot_be_known() {
        let allows = |facts: &[_]| {
            follows_committed(&Timeline::of(facts), &Exchange::served(Kind::Page, "plain", "web1")).is_ok()
        };
        let committed = (Fact::Committed("order"), 45, 99);
        assert!(!allows(&[committed]));
        assert!(allows(&[(Fact::Committed("order"), 49, 99)]));
        assert!(allows(&[committed, (Fact::Split, 44, 60)]));
        assert!(allows(&[(Fact::Upgraded("lb1"), 43, 44), committed]), "the old process has it");
        assert!(!allows(&[(Fact::Upgraded("lb1"), 30, 31), committed]), "it has left the old process");
    }

    #[test]
    fn header_and_route_come_from_the_same_variant() {
        let allows = |variant| {
            follows_committed(&Timeline::of(&[]), &Exchange::served(Kind::Routed, variant, "web3")).is_ok()
        };
        assert!(allows("plain") && !allows("weights"));
    }
}
