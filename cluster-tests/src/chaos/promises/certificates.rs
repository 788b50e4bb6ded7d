//! Promises about the site's certificate, as the clients and the authority see it.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};

use super::{Class, Promise, Scene};
use crate::chaos::history::{At, Fact, Span, Time, Timeline};
use crate::chaos::topology::{
    CERTIFICATE_LIFETIME, PORTAL, PORTAL_HOST, PORTAL_NODE_PORT, PUBLIC, REACTION, SLACK,
};
use crate::chaos::world::browsers::Idle;
use crate::chaos::world::https;
use crate::pair::{BALANCERS, front_address};
use crate::pebble::Pebble;

pub(super) const PRESENTED: Promise = Promise {
    name: "certificate",
    text: "All nodes present the same valid certificate, and a new one after `cygnet certificate renew`.",
    class: Class::Liveness,
    mixed: true,
    check: |scene| scene.world.authority.iter().try_for_each(|authority| presented(scene, authority)),
};

pub(super) const UNEXPIRED: Promise = Promise {
    name: "no-expiry",
    text: "No client was presented an expired certificate.",
    class: Class::Safety,
    mixed: true,
    check: |scene| scene.browsing.idle.iter().try_for_each(|idle| was_valid(&scene.timeline, idle)),
};

pub(super) const ONE_EACH: Promise = Promise {
    name: "renew-once",
    text: "Each renewal yielded one certificate.",
    class: Class::Safety,
    mixed: true,
    check: |scene| {
        let issued = scene.world.authority.iter().flat_map(Pebble::issue_times);
        one_each(&scene.timeline, &issued.map(|time| scene.world.history.time_of(time)).collect::<Vec<_>>())
    },
};

fn presented(scene: &Scene<'_>, authority: &Pebble) -> Result<()> {
    let at = |address| authority.verified(address, PORTAL_HOST).with_context(|| format!("at {address}"));
    let certificate = at(SocketAddr::new(PUBLIC.address, PORTAL.port))?;
    if scene.is_partitioned() {
        return Ok(());
    }
    for node in scene.running() {
        let own = at(SocketAddr::new(front_address(node), PORTAL_NODE_PORT))?;
        let (own_end, end) = (own.not_after(), certificate.not_after());
        ensure!(own == certificate, "the certificate of {node} ends at {own_end}, and the holder's at {end}");
    }
    let issued = scene.world.history.time_of(https::unix_ms(certificate.not_before())?);
    if let Some(command) = unfulfilled(&scene.timeline, issued) {
        bail!("a renewal was requested at {}, but the certificate is from {}", At(command.from), At(issued));
    }
    Ok(())
}

/// A successful `certificate renew` that a certificate from `issued` does not fulfil.
fn unfulfilled(timeline: &Timeline, issued: Time) -> Option<&Span> {
    // A node that is down may have the only copy of the request.
    let is_complete = !BALANCERS.into_iter().any(|node| timeline.is(Fact::NodeDown(node)));
    let mut commands =
        timeline.spans.iter().filter(|span| span.fact == Fact::RenewCommand { succeeded: true });
    // An order that is open takes the request, although its certificate may have been issued before.
    commands.find(|command| is_complete && command.from > timeline.known_by(issued + SLACK))
}

fn was_valid(timeline: &Timeline, idle: &Idle) -> Result<()> {
    let Idle { link, not_after, .. } = *idle;
    // A holder without a quorum begins to renew at this time, so a later fault may interrupt it.
    let last_call = not_after.saturating_sub(CERTIFICATE_LIFETIME / 6);
    let was_hindered = timeline.around(last_call, link.opened, REACTION).any(|span| match span.fact {
        Fact::NodeDown(_) => span.from + REACTION >= last_call,
        fact => fact.separates_nodes(),
    });
    ensure!(
        link.opened <= not_after || was_hindered,
        "{link} got a certificate that expired at {}",
        At(not_after)
    );
    Ok(())
}

/// Finds a cause for each certificate but the first: the age of its predecessor, or a command that has not caused another one.
fn one_each(timeline: &Timeline, issued: &[Time]) -> Result<()> {
    let mut commands: Vec<_> =
        timeline.spans.iter().filter(|span| matches!(span.fact, Fact::RenewCommand { .. })).collect();
    for (&former, &next) in issued.iter().zip(issued.iter().skip(1)) {
        commands.retain(|command| timeline.known_by(command.until) >= former);
        if let Some(index) = commands.iter().position(|command| command.from <= next) {
            commands.remove(index);
            continue;
        }
        let is_due = next + SLACK >= former + CERTIFICATE_LIFETIME / 2;
        // Both halves of a split pair may renew, and so may two nodes that run in turn.
        let facts: Vec<_> = timeline.around(former, next, REACTION).map(|span| span.fact).collect();
        let were_apart = facts.iter().any(|fact| matches!(fact, Fact::Cut(..) | Fact::Split | Fact::Starved))
            || BALANCERS.into_iter().all(|node| facts.contains(&Fact::NodeDown(node)));
        ensure!(
            is_due || were_apart,
            "the certificate of {} was followed by another at {}",
            At(former),
            At(next)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::world::browsers::{Exchange, Kind};

    const RENEW: (Fact, u64, u64) = (Fact::RenewCommand { succeeded: true }, 20, 20);

    #[test]
    fn a_command_or_the_age_explains_one_certificate_and_only_a_split_two() {
        let allows = |issued: &[u64], facts: &[_]| {
            one_each(&Timeline::of(facts), &issued.iter().copied().map(Time::from_secs).collect::<Vec<_>>())
                .is_ok()
        };
        assert!(allows(&[2, 63, 124], &[]) && !allows(&[2, 22], &[]));
        assert!(allows(&[2, 22], &[RENEW]));
        assert!(!allows(&[2, 22, 25], &[RENEW, (Fact::NodeDown("lb1"), 21, 30)]));
        assert!(allows(&[2, 22, 25], &[RENEW, (Fact::Split, 20, 26)]));
    }

    #[test]
    fn a_command_needs_a_certificate_that_is_not_much_older() {
        let timeline = Timeline::of(&[RENEW]);
        assert!(unfulfilled(&timeline, Time::from_secs(2)).is_some());
        assert!(unfulfilled(&timeline, Time::from_secs(19)).is_none());
    }

    #[test]
    fn the_survivor_of_a_pair_has_no_excuse_for_an_expired_certificate() {
        let mut link = Exchange::failed(Kind::Page).link;
        link.opened = Time::from_secs(125);
        let idle = Idle { link, not_after: Time::from_secs(120), since: link.opened, until: link.opened };
        let allows = |from| was_valid(&Timeline::of(&[(Fact::NodeDown("lb1"), from, 200)]), &idle).is_ok();
        assert!(!allows(50) && allows(115));
    }
}
