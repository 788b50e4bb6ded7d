//! Promises about long sessions, and the model of which fault is entitled to end which session.

use anyhow::{Result, ensure};
use cygnet_lab::pair::{BACK, BALANCERS};

use super::{Class, Promise, Scene, readers};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Span, Time, Timeline};
use crate::chaos::topology::{
    CONNTRACK_TIMEOUT, Name, Protocol, REACTION, SHORTEST_OUTAGE, SILENCE, SLACK, is_bannable, other_balancer,
};
use crate::chaos::world::clients::{QUIET_TIMEOUT, Session, State};

/// The time in which the copy of a new forwarded connection reaches the other node, on a loaded machine.
const COPY_DELAY: Time = Time::from_millis(250);

pub(super) const SURVIVE: Promise = Promise {
    name: "sessions-survive",
    text: "No session was ended without an action that was entitled to end it.",
    class: Class::Safety,
    check: survive,
};

pub(super) const RESPOND: Promise = Promise {
    name: "sessions-respond",
    text: "A session that no action was entitled to end still works.",
    class: Class::Liveness,
    check: respond,
};

fn survive(scene: &Scene<'_>) -> Result<()> {
    let timeline = &scene.timeline;
    let lost = scene.traffic.sessions.iter().filter_map(|session| match &session.state {
        State::Broken(at, error) if !scene.excuses(may_end(timeline, session, *at)) => {
            Some((session, *at, error.as_str()))
        }
        State::TimedOut(at) if !scene.excuses(may_hang(timeline, session, *at)) => {
            Some((session, *at, "timeout"))
        }
        _ => None,
    });
    let lost: Vec<_> =
        lost.map(|(session, at, error)| format!("{session} ended at {}: {error}", At(at))).collect();
    ensure!(lost.is_empty(), "{} sessions were lost:\n{}", lost.len(), lost[..lost.len().min(5)].join("\n"));
    Ok(())
}

fn respond(scene: &Scene<'_>) -> Result<()> {
    let timeline = &scene.timeline;
    // A quiet session has a short timeout of its own, which `survive` judges.
    let busy = scene.traffic.sessions.iter().filter(|session| !session.is_quiet);
    for session in busy.filter(|session| session.state == State::Open) {
        let is_fine = works(timeline, session) || scene.excuses(may_hang(timeline, session, timeline.now));
        ensure!(is_fine, "{session} has had no response since {}", At(session.worked));
    }
    Ok(())
}

/// Whether the session is open and had a response just now.
pub(super) fn works(timeline: &Timeline, session: &Session) -> bool {
    session.state == State::Open && session.worked + SLACK > timeline.now
}

/// Why the session may be without a response at `time`.
fn may_hang(timeline: &Timeline, session: &Session, time: Time) -> Option<Excuse> {
    let delays = |span: &Span| {
        let length = span.until - span.from;
        let vacancy = timeline.vacancy_after(span);
        let length = match span.fact {
            // The other node takes the address, and a forwarded session with it.
            Fact::NodeDown(_) if session.service.kernel => length.min(REACTION).max(vacancy),
            _ => length,
        };
        let is_in_the_way =
            span.fact == Fact::Frozen(session.machine) || span.fact.drops_packets_of(session.machine);
        // TCP doubles its timeout, so the next retransmission may be as far away as the fault was long.
        let recovered = span.from.saturating_add(length.saturating_mul(2)).saturating_add(SLACK);
        // The silence of a quiet session begins only when its request has passed the firewall, the cut, or a new holder.
        let is_held_up = session.is_quiet
            && match span.fact {
                Fact::Cut(..) => span.from + QUIET_TIMEOUT <= time + SLACK / 2,
                Fact::NodeDown(_) => 2 * vacancy + SILENCE >= QUIET_TIMEOUT,
                fact => matches!(fact, Fact::Firewalled(_)),
            };
        is_in_the_way && recovered.saturating_add(if is_held_up { SILENCE } else { Time::ZERO }) >= time
    };
    Excuse::Retransmission
        .when(timeline.around(session.worked, time, REACTION).any(delays))
        .or_else(|| may_end(timeline, session, time))
}

/// The excuse, if any, for the end of a session that worked last at `session.worked` and failed by `time`.
pub(super) fn may_end(timeline: &Timeline, session: &Session, time: Time) -> Option<Excuse> {
    // Holders are sampled, so a client may notice a move before the history does.
    let has_begun = |span: &&Span| span.from <= time || matches!(span.fact, Fact::Holds(_) | Fact::Starved);
    let spans: Vec<&Span> =
        timeline.around(session.worked, time + SLACK / 2, REACTION).filter(has_begun).collect();
    let flush = || Excuse::Flush.when(met_flush(&spans, session));
    let was_banned = is_bannable(session.client.ip()) && spans.iter().any(|span| span.fact == Fact::Banning);
    Excuse::Banned.when(was_banned).or_else(|| lost_server(&spans, session, time)).or_else(|| {
        match session.proxy() {
            Some(node) if timeline.is_spread() => breaks_spread(&spans, node),
            Some(node) => breaks_proxy(&spans, node).or_else(flush),
            None => flush()
                .or_else(|| breaks_forwarding(&spans, session))
                .or_else(|| Excuse::ConntrackExpired.when(outlasts_conntrack(&spans, session))),
        }
    })
}

/// The death of the session's server, or strong evidence from it that the session should end.
fn lost_server(spans: &[&Span], session: &Session, time: Time) -> Option<Excuse> {
    let Session { service, machine, .. } = *session;
    let was_primary = |span: &&Span| {
        span.fact == Fact::Primary(machine) && span.from <= session.opened + SLACK && span.until > time
    };
    // The server may be the primary again by the time that its client notices.
    let was_demoted =
        |span: &&Span| span.fact == Fact::Primary(machine) && (session.opened..=time).contains(&span.until);
    let has_other_role = match service.protocol {
        Protocol::Redis => !spans.iter().any(was_primary) || spans.iter().any(was_demoted),
        Protocol::RedisReplica => readers::may_have_to_leave(spans, session, time),
        Protocol::Http | Protocol::Https | Protocol::Udp => false,
    };
    // With one node out of contact, the other one's checks are all the evidence that there is.
    let is_alone = spans.iter().any(|span| span.fact.separates_nodes());
    Excuse::RoleChanged.when(has_other_role).or_else(|| {
        spans.iter().find_map(|span| match span.fact {
            Fact::Dead(name) => Excuse::ServerFailed.when(name == machine),
            Fact::Evicting(name) => Excuse::Evicted.when(name == machine),
            Fact::Frozen(name) if name == machine && service.closes => {
                Excuse::ServerFailed.when(span.until - span.from >= SHORTEST_OUTAGE)
            }
            Fact::Unreachable(_, name) if name == machine && service.closes => {
                Excuse::OwnChecks.when(is_alone)
            }
            Fact::Misconfigured => {
                Excuse::ServerFailed.when(service.closes && service.protocol == Protocol::Http)
            }
            fact => Excuse::ServerFailed.when(fact == Fact::Starved),
        })
    })
}

/// A proxied session lives in one node. While another node has the address, it also needs the contact between the two.
fn breaks_proxy(spans: &[&Span], node: Name) -> Option<Excuse> {
    let has = |fact| spans.iter().any(|span| span.fact == fact);
    let was_separated = spans.iter().any(|span| span.fact.separates_nodes());
    Excuse::first([
        (Excuse::NodeDown, has(Fact::NodeDown(node))),
        (Excuse::UnplannedMove, has(Fact::Holds(other_balancer(node))) && was_separated),
    ])
}

/// With `spread`, a proxied session needs its node, and the clients' network between the nodes while both live. Neither
/// the death of the other node, nor the loss of its cluster link, nor a firewall's reload ends it.
fn breaks_spread(spans: &[&Span], node: Name) -> Option<Excuse> {
    spans.iter().find_map(|span| match span.fact {
        Fact::NodeDown(down) => Excuse::NodeDown.when(down == node),
        Fact::Cut(cut, BACK) if cut != node => None,
        fact => Excuse::SpreadApart.when(fact.separates_nodes()),
    })
}

/// A forwarded session outlives every fault of a node or link, unless its packets reach a node that has no copy of it.
fn breaks_forwarding(spans: &[&Span], session: &Session) -> Option<Excuse> {
    let has = |fact| spans.iter().any(|span| span.fact == fact);
    let faults: Vec<_> = spans.iter().filter(|span| span.fact.separates_nodes()).collect();
    let is_young = faults.iter().any(|fault| {
        fault.from <= session.established + COPY_DELAY
            && session.opened <= fault.until.saturating_add(REACTION)
    });
    let may_have_moved = has(Fact::Spread) || BALANCERS.into_iter().all(|node| has(Fact::Holds(node)));
    let has_restart = faults.iter().any(|fault| matches!(fault.fact, Fact::NodeDown(_)));
    // A holder that reboots takes the address back from a drained standby, which had no copy either.
    let was_replaced = may_have_moved
        || faults.iter().any(|fault| matches!(fault.fact, Fact::NodeDown(node) if has(Fact::Holds(node))));
    Excuse::first([
        (Excuse::NotCopied, is_young && was_replaced),
        (Excuse::CopiesLost, has_restart && faults.len() > 1),
    ])
}

/// Whether the session may have had a packet in a node at the moment when `flush ruleset` had removed the rules that it needs.
fn met_flush(spans: &[&Span], session: &Session) -> bool {
    let holds = |node| spans.iter().any(|span| span.fact == Fact::Holds(node));
    spans.iter().any(|span| {
        let Fact::Reloading(node) = span.fact else { return false };
        // A proxied session needs rules only after its address has moved to the other node.
        let needs_rules = session.proxy().map_or(holds(node), |proxy| holds(other_balancer(proxy)));
        needs_rules && span.until.saturating_add(SLACK) >= session.worked
    })
}

/// Whether a holder may have dropped the session's packets for so long that its conntrack entry rightly expired.
fn outlasts_conntrack(spans: &[&Span], session: &Session) -> bool {
    let has = |fact| spans.iter().any(|span| span.fact == fact);
    let is_cut = |node| spans.iter().any(|span| matches!(span.fact, Fact::Cut(name, _) if name == node));
    spans.iter().any(|span| {
        let gets_packets = match span.fact {
            Fact::Unreachable(_, machine) => machine == session.machine,
            // Neither node has a path.
            Fact::Cut(node, _) if is_cut(other_balancer(node)) => true,
            // The holder's probes no longer refresh a quiet entry, and its route outlasts the takeover.
            Fact::Cut(node, BACK) => session.is_quiet && has(Fact::Spread) && has(Fact::Holds(node)),
            _ => false,
        };
        // The gaps between retransmissions double, so the last one can be as long as the fault.
        gets_packets && span.until - span.from >= CONNTRACK_TIMEOUT
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::topology::{INSIDE, SERVICES};
    use crate::chaos::world::clients::Response;
    use cygnet_lab::pair::{FRONT, back_address};

    /// A session that was opened at 10 s, and worked at 50 s.
    fn session_of(service: &str) -> Session {
        let service = SERVICES.into_iter().find(|known| known.name == service).unwrap();
        let peer = (if service.kernel { INSIDE.address } else { back_address("lb1") }, 1).into();
        let first =
            Response { machine: service.machines[0], peer, port: service.server_port(), is_success: true };
        Session { worked: Time::from_secs(50), ..Session::new(service, peer, first, Time::from_secs(10)) }
    }

    /// Whether `faults` may have ended [`session_of`] `service` at 51 s.
    fn may_end_sessions(service: &str, faults: &[(Fact, u64, u64)]) -> bool {
        let session = session_of(service);
        let usual = [(Fact::Primary("db1"), 0, 99), (Fact::Holds("lb1"), 0, 99)];
        may_end(&Timeline::of(&[&usual, faults].concat()), &session, Time::from_secs(51)).is_some()
    }

    #[test]
    fn only_strong_evidence_against_its_own_server_ends_a_session() {
        assert!(may_end_sessions("cache", &[(Fact::Dead("db1"), 50, 52)]));
        assert!(may_end_sessions("api", &[(Fact::Frozen("web1"), 48, 52)]));
        assert!(!may_end_sessions("wiki", &[(Fact::Frozen("web1"), 48, 52)]), "its on_down is keep");
        assert!(!may_end_sessions("cache", &[(Fact::Dead("db1"), 20, 30)]), "that was long ago");
        for weak in [Fact::Dead("db2"), Fact::Full("db1"), Fact::Slow("db1"), Fact::Unreachable("lb1", "db1")]
        {
            assert!(!may_end_sessions("cache", &[(weak, 45, 55)]), "{weak:?}");
        }
    }

    #[test]
    fn a_proxied_session_needs_its_node_and_a_forwarded_one_either_node() {
        let (first, second) = ((Fact::NodeDown("lb1"), 50, 55), (Fact::NodeDown("lb2"), 50, 55));
        let moved = (Fact::Holds("lb2"), 50, 55);
        assert!(may_end_sessions("api", &[first]));
        assert!(!may_end_sessions("api", &[second]));
        assert!(!may_end_sessions("api", &[moved, (Fact::Upgrading("lb1"), 50, 52)]));
        assert!(may_end_sessions("api", &[moved, (Fact::Cut("lb1", FRONT), 49, 55)]));
        assert!(!may_end_sessions("shop", &[first, moved]));
        assert!(may_end_sessions("shop", &[first, second]));
        assert!(!may_end_sessions(
            "shop",
            &[moved, (Fact::Split, 48, 52), (Fact::Cut("lb1", FRONT), 49, 52)]
        ));
        assert!(may_end_sessions("shop", &[moved, (Fact::Split, 5, 55)]), "it began during the split");
        assert!(
            !may_end_sessions("shop", &[(Fact::NodeDown("lb2"), 5, 55)]),
            "the holder has had it all along"
        );
    }

    #[test]
    fn a_quiet_session_may_time_out_only_if_the_address_was_long_without_a_holder() {
        let may_time_out = |taken| {
            let session = Session { is_quiet: true, ..session_of("store") };
            let facts = [
                (Fact::Primary("db1"), 0, 99),
                (Fact::Holds("lb1"), 0, 50),
                (Fact::NodeDown("lb1"), 50, 51),
                (Fact::Holds("lb2"), taken, 99),
            ];
            may_hang(&Timeline::of(&facts), &session, Time::from_secs(60)).is_some()
        };
        assert!(may_time_out(53) && !may_time_out(51));
    }

    #[test]
    fn a_spread_session_outlives_the_other_node_and_a_flush() {
        let may_end = |fact| {
            may_end_sessions("api", &[(Fact::Spread, 0, 99), (Fact::Holds("lb2"), 50, 55), (fact, 50, 55)])
        };
        assert!(may_end(Fact::NodeDown("lb1")) && may_end(Fact::Split));
        assert!(!may_end(Fact::NodeDown("lb2")) && !may_end(Fact::Reloading("lb2")));
        assert!(may_end(Fact::Cut("lb2", FRONT)) && !may_end(Fact::Cut("lb2", BACK)));
    }

    #[test]
    fn a_flush_ends_only_sessions_that_need_the_rules_at_that_moment() {
        assert!(may_end_sessions("shop", &[(Fact::Reloading("lb1"), 50, 50)]));
        assert!(!may_end_sessions("shop", &[(Fact::Reloading("lb1"), 47, 47)]), "it has worked since");
        assert!(!may_end_sessions("shop", &[(Fact::Reloading("lb2"), 50, 50)]));
        assert!(!may_end_sessions("api", &[(Fact::Reloading("lb1"), 50, 50)]));
    }
}
