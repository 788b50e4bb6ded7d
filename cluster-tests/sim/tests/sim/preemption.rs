//! The rule for taking an address (docs/reference/failover.md), for each reason why a preferred node does not take it.
//!
//! Fifteen reasons are results of features, which the election knows only as entries of the record of fitness. The other
//! seven are its own, or come from the parts that the simulator runs.

use std::fmt::Display;
use std::time::Duration;

use cygnet_base::vip::Protocol;
use cygnet_ha::vip::core::MoveRequest;
use cygnet_ha::vip::ranking::fitness::CheckState::{
    FailedHereFirst, Fails, FailsEverywhere, FailsHere, Pending, Untestable,
};
use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, CheckState, Subject};
use cygnet_sim::Options;
use cygnet_sim::disk::Health;
use cygnet_sim::elections::Elections;
use cygnet_sim::operation::Upgrade;
use cygnet_sim::plan::Plan;
use cygnet_sim::world::World;

/// Longer than any damper, and than the grace of a preemption.
const SETTLED: Duration = Duration::from_secs(20);

fn of_service(name: &str, check: Check, state: CheckState) -> CheckResult {
    CheckResult { subject: Subject::Service(name.to_owned()), check, state }
}

fn set(world: &mut World, node: u64, results: &[CheckResult]) {
    world.machine(node).results = results.to_vec();
    world.notice(node);
}

/// A cluster whose preferred node 1 holds the address.
fn cluster(protocol: Protocol, nodes: u64, grouped: bool) -> World {
    let mut plan = Plan::calm(7, nodes, false);
    plan.preempt = true;
    plan.protocol = protocol;
    plan.grouped = grouped;
    plan.priorities = vec![150, 100, 90];
    plan.interval = Duration::from_secs(1);
    let mut world = World::new(plan, Options { only: Some("fitness"), ..Options::default() });
    world.run_for(Duration::from_secs(10)).unwrap();
    assert_eq!(world.holders(), [1]);
    world
}

/// A pair whose preferred node 1 has returned with these results, while node 2 holds the address with its own.
fn returned(protocol: Protocol, own: &[CheckResult], of_holder: &[CheckResult]) -> World {
    let mut world = cluster(protocol, 2, false);
    world.stop(1, false);
    set(&mut world, 2, of_holder);
    world.run_for(Duration::from_secs(10)).unwrap();
    assert_eq!(world.holders(), [2]);
    world.start(1).unwrap();
    set(&mut world, 1, own);
    world
}

#[track_caller]
fn assert_stays_on(world: &mut World, holder: u64, case: &dyn Display) {
    for _ in 0..SETTLED.as_secs() * 2 {
        world.run_for(Duration::from_millis(500)).unwrap();
        assert_eq!(world.holders(), [holder], "{:?} while {case}", world.plan.protocol);
    }
}

#[track_caller]
fn assert_goes_to(world: &mut World, holder: u64, case: &dyn Display) {
    world.run_for(SETTLED).unwrap();
    assert_eq!(world.holders(), [holder], "{:?} after {case}", world.plan.protocol);
}

fn switch_over(world: &mut World, from: u64, to: u64, needs_checks: bool) {
    let request = MoveRequest { to: Some(format!("lb{to}")), needs_checks, ..MoveRequest::default() };
    world.command_elections(from, |elections, local| elections.switch_over(local, request));
    world.run_for(Duration::from_secs(2)).unwrap();
}

/// The reasons that features have, with their entries in the record. Those with the same entry are one scenario.
fn waits() -> impl Iterator<Item = (Protocol, CheckResult)> {
    let of_node = |check| CheckResult::pending(Subject::Node, check);
    let all = [
        // The kernel forwards: its first rules have just been installed, the copying of connections has failed or has not
        // caught up, a peer has not responded to the copies, or the rules for a peer's former services are missing.
        of_node(Check::Connections),
        // There is no configuration yet, a server has no first result, or no peer has repeated a failed connect.
        of_node(Check::Servers),
        // Other first results are missing.
        of_node(Check::SiteTest),
        of_node(Check::Certificate),
        of_node(Check::Files),
        CheckResult::pending(Subject::Address("www".to_owned()), Check::Path),
        // A failure may be this node's alone.
        of_service("web", Check::Servers, FailedHereFirst),
        of_service("web", Check::SiteTest, Pending),
        of_service("web", Check::SiteTest, FailedHereFirst),
        // The further entries that a record can have.
        of_node(Check::Program),
        of_node(Check::Ports),
        of_node(Check::Rules),
        of_service("web", Check::SiteTest, Untestable),
        of_service("web", Check::SiteTest, FailsHere),
        of_service("web", Check::Uploads, Fails),
    ];
    [Protocol::Vrrp3, Protocol::Carp].into_iter().cycle().zip(all)
}

/// A reason of the election itself.
struct OwnReason {
    name: &'static str,
    /// Gives node 1 the reason, while node 2 has the address or is about to get it.
    begin: fn() -> World,
    end: fn(&mut World),
}

fn restart(world: &mut World) {
    world.restart(1, Duration::from_secs(1));
}

/// A pair whose node 1 stands by, and waits for one result.
fn waiting() -> World {
    let mut world = returned(Protocol::Vrrp3, &[CheckResult::pending(Subject::Node, Check::Servers)], &[]);
    world.run_for(Duration::from_secs(10)).unwrap();
    world
}

/// Outlasts the time until the address is on node 2, and the time for which it has to stay there.
const LASTING: Duration = Duration::from_secs(35);

const OWN_REASONS: [OwnReason; 7] = [
    OwnReason {
        name: "it stops",
        begin: || {
            let mut world = waiting();
            set(&mut world, 1, &[]);
            world.restart(1, LASTING);
            world
        },
        end: |_| {},
    },
    OwnReason {
        name: "its process has a predecessor",
        begin: || {
            let mut world = waiting();
            // Only the new process gets these results.
            world.machine(1).results.clear();
            world.upgrade(1, Upgrade { takes: LASTING, ..Upgrade::USUAL });
            world
        },
        end: |_| {},
    },
    OwnReason {
        name: "it is the last resort",
        begin: || {
            let mut world = cluster(Protocol::Vrrp3, 3, false);
            world.fail_disk(1, Health::Full, LASTING - Duration::from_secs(5));
            world.burst(2);
            world
        },
        end: restart,
    },
    OwnReason {
        name: "its rehearsal fails",
        begin: || {
            let mut world = cluster(Protocol::Vrrp3, 2, false);
            world.machine(1).kernel.setup.refuses_route = true;
            world
        },
        end: |world| world.machine(1).kernel.setup.refuses_route = false,
    },
    OwnReason {
        name: "it has moved the address away",
        begin: || {
            let mut world = cluster(Protocol::Vrrp3, 2, false);
            switch_over(&mut world, 1, 2, true);
            world
        },
        end: restart,
    },
    OwnReason {
        name: "an operator has chosen a third node",
        begin: || {
            let mut world = cluster(Protocol::Vrrp3, 3, false);
            switch_over(&mut world, 1, 3, true);
            // The new process has moved nothing away. It would preempt as soon as it has its results.
            world.machine(1).results = vec![CheckResult::pending(Subject::Node, Check::Servers)];
            restart(&mut world);
            world.run_for(Duration::from_secs(10)).unwrap();
            switch_over(&mut world, 3, 2, true);
            set(&mut world, 1, &[]);
            world
        },
        end: restart,
    },
    OwnReason {
        name: "its group has lost an address",
        begin: || {
            let mut world = cluster(Protocol::Vrrp3, 2, true);
            world.command_elections(1, Elections::fail_adverts);
            world
        },
        end: restart,
    },
];

#[test]
fn a_node_leaves_the_address_to_a_working_one_while_the_election_has_a_reason_of_its_own() {
    for OwnReason { name, begin, end } in OWN_REASONS {
        let mut world = begin();
        world.run_for(Duration::from_secs(10)).unwrap();
        assert_stays_on(&mut world, 2, &name);
        end(&mut world);
        assert_goes_to(&mut world, 1, &name);
    }
}

#[test]
fn a_command_moves_the_address_to_a_node_with_a_pending_check_only_by_force() {
    for needs_checks in [true, false] {
        let mut world = waiting();
        switch_over(&mut world, 2, 1, needs_checks);
        assert_eq!(world.holders(), [if needs_checks { 2 } else { 1 }]);
    }
}

#[test]
fn a_node_takes_the_address_from_a_working_one_only_once_its_checks_have_passed() {
    for (protocol, case) in waits() {
        let mut world = returned(protocol, std::slice::from_ref(&case), &[]);
        assert_stays_on(&mut world, 2, &case);
        world.upgrade(1, Upgrade::USUAL);
        assert_stays_on(&mut world, 2, &case);
        set(&mut world, 1, &[]);
        assert_goes_to(&mut world, 1, &case);
    }
}

#[test]
fn a_node_that_waits_replaces_one_that_dies_or_stops() {
    for (index, (protocol, case)) in waits().enumerate() {
        let mut world = returned(protocol, std::slice::from_ref(&case), &[]);
        assert_stays_on(&mut world, 2, &case);
        world.stop(2, index % 4 < 2);
        world.run_for(world.plan.interval * 5).unwrap();
        assert_eq!(world.holders(), [1], "{protocol:?} while {case}");
    }
}

#[test]
fn a_failure_keeps_the_address_away_unless_the_holder_has_the_same() {
    for state in [Fails, FailsEverywhere] {
        let common = [of_service("web", Check::Servers, state)];
        assert_goes_to(&mut returned(Protocol::Vrrp3, &common, &common), 1, &common[0]);
    }
    let own = [of_service("web", Check::Servers, Fails)];
    let other = [of_service("mail", Check::Servers, Fails)];
    assert_stays_on(&mut returned(Protocol::Vrrp3, &own, &other), 2, &own[0]);
}

#[test]
fn a_holder_yields_for_a_check_that_passes_elsewhere_but_not_to_a_priority_while_connections_are_missing() {
    let missing = [CheckResult::pending(Subject::Node, Check::Connections)];
    let mut world = returned(Protocol::Vrrp3, &[], &missing);
    // The preferred node preempts by itself only after its grace.
    world.run_for(Duration::from_secs(6)).unwrap();
    assert_eq!(world.holders(), [2]);
    set(&mut world, 2, &[]);
    assert_goes_to(&mut world, 1, &missing[0]);
    let failure = [of_service("web", Check::Ports, Fails)];
    set(&mut world, 1, &failure);
    assert_goes_to(&mut world, 2, &failure[0]);
}
