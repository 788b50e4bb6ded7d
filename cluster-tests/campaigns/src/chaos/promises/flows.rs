//! Promises about long UDP flows. A fault that may end a proxied session may also end a flow.

use anyhow::{Result, ensure};
use cygnet_lab::pair::BALANCERS;

use super::service::has_server;
use super::sessions::{may_end, works};
use super::{Class, Promise, Scene};
use crate::chaos::excuses::Excuse;
use crate::chaos::history::{At, Fact, Time, Timeline};
use crate::chaos::topology::{FLOW_TIMEOUT, Name, REACTION, is_bannable, other_balancer};
use crate::chaos::world::clients::{Session, State};

pub(super) const SURVIVE: Promise = Promise {
    name: "flows-survive",
    text: "A UDP flow kept its server and its source address and port, unless an action was entitled to end it.",
    class: Class::Safety,
    check: survive,
};

pub(super) const RESPOND: Promise = Promise {
    name: "flows-respond",
    text: "Each client of a long UDP flow gets responses, in that flow or in a new one.",
    class: Class::Liveness,
    check: respond,
};

fn survive(scene: &Scene<'_>) -> Result<()> {
    let mut lost = Vec::new();
    for flow in &scene.traffic.flows {
        if let State::Broken(at, change) = &flow.state
            && !scene.excuses(may_restart(&scene.timeline, flow, *at))
        {
            lost.push(format!("{flow} ended at {}: {change}", At(*at)));
        }
    }
    ensure!(lost.is_empty(), "{} flows were lost:\n{}", lost.len(), lost[..lost.len().min(5)].join("\n"));
    Ok(())
}

/// The end of a flow excuses no silence, because the client's next datagram begins a new one.
fn respond(scene: &Scene<'_>) -> Result<()> {
    for flow in scene.traffic.flows.iter().filter(|flow| flow.state == State::Open) {
        let excuse = Excuse::first([
            (Excuse::NoServer, !has_server(scene, flow.service)),
            (Excuse::Banned, is_bannable(flow.client.ip()) && scene.timeline.is(Fact::Banning)),
        ]);
        let is_fine = works(&scene.timeline, flow) || scene.excuses(excuse);
        ensure!(is_fine, "{flow} has had no response since {}", At(flow.worked));
    }
    Ok(())
}

/// The excuse, if any, for a flow that worked last at `flow.worked`, and had been replaced by `time`.
fn may_restart(timeline: &Timeline, flow: &Session, time: Time) -> Option<Excuse> {
    let recent = || timeline.around(flow.worked, time, REACTION).map(|span| span.fact);
    let has_expired =
        flow.worked + FLOW_TIMEOUT <= time && recent().any(|fact| fact.drops_packets_of(flow.machine));
    let has_left_fault = flow.proxy().is_some_and(|node| {
        recent().any(|fact| fact == Fact::Holds(other_balancer(node)))
            && recent().any(|fact| impairs(fact, node))
    });
    let has_released = flow.proxy().is_some_and(|node| recent().any(|fact| fact == Fact::Coexisting(node)));
    may_end(timeline, flow, time).or_else(|| {
        Excuse::first([
            // Unlike a session, a flow also leaves a server that is silent only for its own node.
            (Excuse::ServerFailed, recent().any(|fact| fact.fails_checks_of(flow.machine))),
            (Excuse::LinkDown, has_expired),
            (Excuse::ShareMoved, timeline.is_spread() && shares_may_have_moved(timeline, flow.opened, time)),
            (Excuse::FaultyHolder, has_left_fault && !timeline.is_spread()),
            (Excuse::PortsReleased, has_released),
            (Excuse::OneExchange, flow.worked == flow.opened),
        ])
    })
}

/// Whether a node may have lost or regained its share between `from` and `until`. An upgrade moves none.
fn shares_may_have_moved(timeline: &Timeline, from: Time, until: Time) -> bool {
    // A node regains its share only after it has noticed the repair, and has been well for a while.
    timeline.around(from, until, 2 * REACTION).any(|span| match span.fact {
        Fact::NodeDrained(_) => true,
        fact => BALANCERS.into_iter().any(|node| impairs(fact, node)),
    })
}

/// Whether `fact` is a fault for which `node` may rank below the other one.
fn impairs(fact: Fact, node: Name) -> bool {
    fact.hinders_takeover(node) && !matches!(fact, Fact::Upgrading(_) | Fact::NodeDrained(_))
}

#[cfg(test)]
mod tests {
    use cygnet_lab::pair::{FRONT, back_address};

    use super::*;
    use crate::chaos::topology::CALLS;
    use crate::chaos::world::clients::Response;

    const MOVED: (Fact, u64, u64) = (Fact::Holds("lb2"), 50, 99);
    const SPREAD: (Fact, u64, u64) = (Fact::Spread, 0, 99);

    /// The excuse for a flow through lb1 to web1 that began at 40 s, worked at 50 s, and had been replaced at `second`.
    fn excuse_at(second: u64, facts: &[(Fact, u64, u64)]) -> Option<Excuse> {
        let peer = (back_address("lb1"), 1).into();
        let first = Response { machine: "web1", peer, port: CALLS.port, is_success: true };
        let flow = Session::new(&CALLS, peer, first, Time::from_secs(40));
        let flow = Session { worked: Time::from_secs(50), ..flow };
        may_restart(&Timeline::of(facts), &flow, Time::from_secs(second))
    }

    #[test]
    fn no_planned_change_ends_a_flow() {
        for fact in [
            Fact::Upgrading("lb1"),
            Fact::NodeDrained("lb1"),
            Fact::Draining("web1"),
            Fact::Renamed,
            Fact::Banning,
            Fact::Dead("web2"),
        ] {
            assert_eq!(excuse_at(51, &[MOVED, (fact, 49, 52)]), None, "{fact:?}");
        }
        assert_eq!(excuse_at(51, &[SPREAD, MOVED, (Fact::Upgrading("lb1"), 49, 52)]), None);
    }

    #[test]
    fn a_flow_ends_with_its_node_its_server_or_its_share() {
        assert_eq!(excuse_at(51, &[(Fact::NodeDown("lb1"), 50, 52)]), Some(Excuse::NodeDown));
        assert_eq!(excuse_at(51, &[(Fact::Dead("web1"), 50, 52)]), Some(Excuse::ServerFailed));
        assert_eq!(excuse_at(51, &[MOVED, (Fact::Firewalled("lb1"), 48, 60)]), Some(Excuse::FaultyHolder));
        assert_eq!(excuse_at(51, &[MOVED, (Fact::Coexisting("lb1"), 50, 52)]), Some(Excuse::PortsReleased));
        assert_eq!(excuse_at(51, &[MOVED, (Fact::Coexisting("lb2"), 50, 52)]), None);
        assert_eq!(excuse_at(51, &[SPREAD, (Fact::NodeDrained("lb1"), 50, 52)]), Some(Excuse::ShareMoved));
    }

    #[test]
    fn a_broken_link_ends_a_flow_only_through_its_idle_timeout() {
        assert_eq!(excuse_at(55, &[(Fact::Cut("lb1", FRONT), 50, 54)]), None);
        assert_eq!(excuse_at(62, &[(Fact::Cut("lb1", FRONT), 50, 61)]), Some(Excuse::LinkDown));
    }
}
