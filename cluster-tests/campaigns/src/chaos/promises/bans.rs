//! Promises about the clients that the action `ban` bans. All other promises show that it hits no other client.

use anyhow::{Result, ensure};
use cygnet_lab::pair::BALANCERS;

use super::service::{has_server, serves};
use super::{Class, Promise, Scene};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Span, Time, Timeline};
use crate::chaos::topology::{BANNING, SLACK, Service, is_bannable, listening_services};
use crate::chaos::world::clients::Sender;

pub(super) const ENFORCED: Promise = Promise {
    name: "ban",
    text: "A banned client was not served, and its sessions ended.",
    class: Class::Safety,
    check: enforced,
};

pub(super) const LIFTED: Promise = Promise {
    name: "ban-ends",
    text: "Clients are served again when their ban has been removed.",
    class: Class::Liveness,
    check: lifted,
};

fn enforced(scene: &Scene<'_>) -> Result<()> {
    let timeline = &scene.timeline;
    for ban in timeline.spans.iter().filter(|span| span.fact == Fact::Banned) {
        let due = ban.from + SLACK;
        let requests = scene.traffic.requests.iter().filter(|request| request.sender == Sender::Bannable);
        for request in requests.filter(|request| request.served_by().is_some()) {
            let is_late = request.sent >= due && request.finished <= ban.until;
            ensure!(
                !is_late || scene.excuses(may_pass(timeline, ban, request.service, request.sent)),
                "a client of {} was banned at {}, and served at {}",
                request.service.name,
                At(ban.from),
                At(request.sent)
            );
        }
        for session in scene.traffic.sessions.iter().filter(|session| is_bannable(session.client.ip())) {
            // A session that works after the ban has not been ended by it.
            let alive = session.worked.min(ban.until);
            let is_late = alive >= due && session.established <= ban.until;
            ensure!(
                !is_late || scene.excuses(may_pass(timeline, ban, session.service, alive)),
                "{session} was banned at {}, and worked at {}",
                At(ban.from),
                At(session.worked)
            );
        }
    }
    Ok(())
}

/// Why a client of `service` may have been served at `time`, in spite of `ban`.
fn may_pass(timeline: &Timeline, ban: &Span, service: &Service, time: Time) -> Option<Excuse> {
    let had_foreign_rules = |node| timeline.had_foreign_rules(node, time, time + SLACK);
    Excuse::first([
        (Excuse::NotReplicated, time < timeline.known_by(ban.from)),
        (Excuse::Flush, service.kernel && BALANCERS.into_iter().any(had_foreign_rules)),
    ])
}

fn lifted(scene: &Scene<'_>) -> Result<()> {
    if scene.timeline.is(Fact::Banning) {
        return Ok(());
    }
    let services = listening_services().filter(|service| BANNING.contains(service));
    for service in services.filter(|service| has_server(scene, service)) {
        if let Err(evidence) = serves(scene, service, Sender::Bannable)
            && !scene.excuses(Excuse::NotReplicated.when(may_lack_removal(&scene.timeline)))
        {
            return Err(evidence);
        }
    }
    Ok(())
}

/// Whether the end of the last ban may not have reached a node yet.
fn may_lack_removal(timeline: &Timeline) -> bool {
    let last = timeline.spans.iter().rfind(|span| span.fact == Fact::Banning);
    last.is_some_and(|ban| timeline.known_by(ban.until) > timeline.now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::topology::{FILES, MIRROR};

    /// The excuse for a client that was served at 30 s, in a ban from 20 s on.
    fn excuse(service: &Service, fact: (Fact, u64, u64)) -> Option<Excuse> {
        let timeline = Timeline::of(&[(Fact::Banned, 20, 40), (Fact::Committed("plain"), 0, 99), fact]);
        may_pass(&timeline, &timeline.spans[0], service, Time::from_secs(30))
    }

    #[test]
    fn a_banned_client_passes_only_a_node_that_lacks_the_ban() {
        assert_eq!(excuse(&FILES, (Fact::Split, 19, 29)), Some(Excuse::NotReplicated));
        assert_eq!(excuse(&FILES, (Fact::Split, 25, 35)), None, "both nodes had the ban by then");
        assert_eq!(excuse(&MIRROR, (Fact::Reloading("lb1"), 30, 30)), Some(Excuse::Flush));
        assert_eq!(excuse(&FILES, (Fact::Reloading("lb1"), 30, 30)), None, "the proxy needs no rules");
        assert_eq!(excuse(&MIRROR, (Fact::Upgrading("lb1"), 29, 31)), None);
    }
}
