//! The rule for taking an address (docs/reference/failover.md), for each entry that a node's record of fitness can have.
//!
//! `fitness.rs` has an outdated node, and `takeover.rs` a failed rehearsal.

use std::time::Duration;

use cygnet_base::vip::Protocol;
use cygnet_ha::vip::ranking::fitness::CheckState::{
    FailedHereFirst, Fails, FailsEverywhere, FailsHere, Pending,
};
use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, CheckState, Subject};
use cygnet_sim::Options;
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

/// A pair whose preferred node 1 has returned with these results, while node 2 holds the address with its own.
fn returned(protocol: Protocol, own: &[CheckResult], of_holder: &[CheckResult]) -> World {
    let mut plan = Plan::calm(7, 2, false);
    plan.preempt = true;
    plan.protocol = protocol;
    plan.priorities = vec![150, 100];
    plan.interval = Duration::from_secs(1);
    let mut world = World::new(plan, Options { only: Some("fitness"), ..Options::default() });
    world.run_for(Duration::from_secs(10)).unwrap();
    world.stop(1, false);
    set(&mut world, 2, of_holder);
    world.run_for(Duration::from_secs(10)).unwrap();
    assert_eq!(world.holders(), [2]);
    world.start(1).unwrap();
    set(&mut world, 1, own);
    world
}

#[track_caller]
fn assert_stays_on(world: &mut World, holder: u64, case: &CheckResult) {
    for _ in 0..SETTLED.as_secs() * 2 {
        world.run_for(Duration::from_millis(500)).unwrap();
        assert_eq!(world.holders(), [holder], "{:?} while {case}", world.plan.protocol);
    }
}

#[track_caller]
fn assert_goes_to(world: &mut World, holder: u64, case: &CheckResult) {
    world.run_for(SETTLED).unwrap();
    assert_eq!(world.holders(), [holder], "{:?} after {case}", world.plan.protocol);
}

/// Each result for which a node waits.
fn waits() -> impl Iterator<Item = (Protocol, CheckResult)> {
    let first = [
        Check::Servers,
        Check::Program,
        Check::SiteTest,
        Check::Certificate,
        Check::Files,
        Check::Ports,
        Check::Connections,
    ];
    let all = first.map(|check| CheckResult::pending(Subject::Node, check)).into_iter().chain([
        CheckResult::pending(Subject::Address("www".to_owned()), Check::Path),
        of_service("web", Check::Servers, FailedHereFirst),
        of_service("web", Check::SiteTest, Pending),
        of_service("web", Check::SiteTest, FailsHere),
        of_service("web", Check::SiteTest, FailedHereFirst),
        of_service("web", Check::Uploads, Fails),
    ]);
    [Protocol::Vrrp3, Protocol::Carp].into_iter().cycle().zip(all)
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
