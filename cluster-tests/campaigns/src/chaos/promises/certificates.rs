//! Promises about the site's certificate, as the clients and the authority see it.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use cygnet_lab::pair::{BALANCERS, front_address};

use super::{Class, Promise, Scene};
use crate::chaos::excuses::{Excuse, Finding, excused_by};
use crate::chaos::history::{At, Fact, Time, Timeline};
use crate::chaos::topology::{
    CERTIFICATE_LIFETIME, PORTAL, PORTAL_HOST, PORTAL_NODE_PORT, PUBLIC, REACTION, SLACK,
};
use crate::chaos::world::browsers::Idle;
use crate::chaos::world::https;

pub(super) const PRESENTED: Promise = Promise {
    name: "certificate",
    text: "All nodes present the same valid certificate, and a new one after `cygnet certificate renew`.",
    class: Class::Liveness,
    check: presented,
};

pub(super) const UNEXPIRED: Promise = Promise {
    name: "no-expiry",
    text: "No client was presented an expired certificate.",
    class: Class::Safety,
    check: |scene| scene.accept(scene.browsing.idle.iter().map(|idle| was_valid(&scene.timeline, idle))),
};

pub(super) const ONE_EACH: Promise = Promise {
    name: "renew-once",
    text: "Each renewal yielded one certificate.",
    class: Class::Safety,
    check: |scene| {
        let issued = scene.world.authority.issue_times().into_iter();
        let issued: Vec<_> = issued.map(|time| scene.world.history.time_of(time)).collect();
        scene.accept(one_each(&scene.timeline, &issued))
    },
};

fn presented(scene: &Scene<'_>) -> Result<()> {
    let authority = &scene.world.authority;
    let at = |address| authority.verified(address, PORTAL_HOST).with_context(|| format!("at {address}"));
    let certificate = at(SocketAddr::new(PUBLIC.address, PORTAL.port))?;
    if scene.skips_views() {
        return Ok(());
    }
    for node in scene.running().filter(|node| !scene.skips_state_of(node)) {
        let own = at(SocketAddr::new(front_address(node), PORTAL_NODE_PORT))?;
        let (own_end, end) = (own.not_after(), certificate.not_after());
        ensure!(own == certificate, "the certificate of {node} ends at {own_end}, and the holder's at {end}");
    }
    let issued = scene.world.history.time_of(https::unix_ms(certificate.not_before())?);
    scene.accept([fulfils_commands(&scene.timeline, issued)])
}

/// Whether a certificate from `issued` is newer than each successful `certificate renew`.
fn fulfils_commands(timeline: &Timeline, issued: Time) -> Finding {
    let commands = timeline.spans.iter().filter(|span| span.fact == Fact::RenewCommand { succeeded: true });
    let Some(requested) = commands.map(|command| command.from).max().filter(|from| *from > issued + SLACK)
    else {
        return Ok(None);
    };
    let is_unshared = timeline.known_by(requested) > timeline.now;
    // An order that is open takes the request, although its certificate may have been issued before.
    let was_open = requested <= timeline.known_by(issued + SLACK);
    let excuse = Excuse::RenewalUnshared.when(is_unshared || was_open);
    excused_by(excuse, || {
        format!("a renewal was requested at {}, but the certificate is from {}", At(requested), At(issued))
    })
}

fn was_valid(timeline: &Timeline, idle: &Idle) -> Finding {
    let Idle { link, not_after, .. } = *idle;
    if link.opened <= not_after {
        return Ok(None);
    }
    // A holder without a quorum begins to renew at this time, so a later fault may interrupt it.
    let last_call = not_after.saturating_sub(CERTIFICATE_LIFETIME / 6);
    let was_hindered = timeline.around(last_call, link.opened, REACTION).any(|span| match span.fact {
        Fact::NodeDown(_) => span.from + REACTION >= last_call,
        fact => fact.separates_nodes(),
    });
    // With a quorum, the renewal is due after half of the lifetime.
    let due = not_after.saturating_sub(CERTIFICATE_LIFETIME / 2);
    let faults = timeline.around(due, not_after, Time::ZERO).filter(|span| span.fact.delays_replication());
    let calm =
        faults.fold(due, |calm, fault| match fault.from < calm.saturating_add(CERTIFICATE_LIFETIME / 6) {
            true => calm.max(fault.until),
            false => calm,
        });
    excused_by(Excuse::RenewalHindered.when(was_hindered && calm > last_call), || {
        format!("{link} got a certificate that expired at {}", At(not_after))
    })
}

/// Finds a cause for each certificate but the first: the age of its predecessor, or a command that has not caused another one.
fn one_each(timeline: &Timeline, issued: &[Time]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut commands: Vec<_> =
        timeline.spans.iter().filter(|span| matches!(span.fact, Fact::RenewCommand { .. })).collect();
    for (&former, &next) in issued.iter().zip(issued.iter().skip(1)) {
        commands.retain(|command| timeline.known_by(command.until) >= former);
        if let Some(index) = commands.iter().position(|command| command.from <= next) {
            commands.remove(index);
            continue;
        }
        if next + SLACK >= former + CERTIFICATE_LIFETIME / 2 {
            continue;
        }
        // Both halves of a split pair may renew, and so may two nodes that run in turn.
        let facts: Vec<_> = timeline.around(former, next, REACTION).map(|span| span.fact).collect();
        let were_apart = facts.iter().any(|fact| matches!(fact, Fact::Cut(..) | Fact::Split | Fact::Starved))
            || BALANCERS.into_iter().all(|node| facts.contains(&Fact::NodeDown(node)));
        findings.push(excused_by(Excuse::RenewedApart.when(were_apart), || {
            format!("the certificate of {} was followed by another at {}", At(former), At(next))
        }));
    }
    findings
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
                .iter()
                .all(Result::is_ok)
        };
        assert!(allows(&[2, 63, 124], &[]) && !allows(&[2, 22], &[]));
        assert!(allows(&[2, 22], &[RENEW]));
        assert!(!allows(&[2, 22, 25], &[RENEW, (Fact::NodeDown("lb1"), 21, 30)]));
        assert!(allows(&[2, 22, 25], &[RENEW, (Fact::Split, 20, 26)]));
    }

    #[test]
    fn a_command_needs_a_certificate_that_is_not_much_older() {
        let timeline = Timeline::of(&[RENEW]);
        assert!(fulfils_commands(&timeline, Time::from_secs(2)).is_err());
        assert!(fulfils_commands(&timeline, Time::from_secs(19)).is_ok());
        let allows = |down| {
            let timeline = Timeline::of(&[RENEW, (Fact::NodeDown("lb1"), down, 2_000)]);
            fulfils_commands(&timeline, Time::from_secs(2)).is_ok()
        };
        assert!(allows(21) && !allows(30), "the request was in the log by then");
    }

    #[test]
    fn the_survivor_of_a_pair_has_no_excuse_for_an_expired_certificate() {
        let mut link = Exchange::failed(Kind::Page).link;
        link.opened = Time::from_secs(125);
        let idle = Idle { link, not_after: Time::from_secs(120), since: link.opened, until: link.opened };
        let allows = |facts: &[_]| was_valid(&Timeline::of(facts), &idle).is_ok();
        let (alone, late) = ((Fact::NodeDown("lb1"), 50, 200), (Fact::NodeDown("lb2"), 105, 115));
        assert!(!allows(&[alone]) && allows(&[alone, late]));
        assert!(!allows(&[late]), "the pair had 45 s to renew");
    }
}
