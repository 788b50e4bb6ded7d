//! A hook that follows the holder of an address.

use super::*;
use crate::types::hooks::Claim;

const HOOK: &str = "events = ['active', 'command']\nlatest_only = true";

fn claim(rig: &Rig) -> Claim {
    rig.core.report().unwrap().claims.vips["v1"]
}

#[test]
fn the_holder_runs_again_when_another_node_has_let_go_after_its_run() {
    let mut rig = Rig::alone(HOOK);
    let hear = |rig: &mut Rig, steps, open| {
        let claims = Claims { origin: 2, vips: [("v1".to_owned(), Claim { steps, open })].into() };
        rig.hear(true, Progress::default(), Some(claims));
        rig.pass(20).len()
    };
    rig.enter("v1", Role::Active);
    assert_eq!([hear(&mut rig, 0, false), hear(&mut rig, 2, true), hear(&mut rig, 2, false)], [1, 0, 1]);
}

#[test]
fn an_upgrade_costs_no_run() {
    let mut rig = Rig::alone(HOOK);
    rig.enter("v1", Role::Active);
    assert_eq!(rig.pass(5).len(), 1);
    let mut rig = rig.succeed(HOOK, Some(End::Retire));
    rig.set_role("v1", Role::Active);
    assert_eq!(rig.pass(20), []);
}

#[test]
fn a_test_and_the_late_run_of_a_renamed_hook_are_reported_to_the_holder() {
    let mut rig = Rig::alone(HOOK);
    rig.enter("v1", Role::Active);
    let late = rig.tick().remove(0);
    rig.enter("v1", Role::Standby);
    rig.config = config("cloud", HOOK);
    rig.pass(1);
    assert_eq!(claim(&rig), Claim { steps: 1, open: true });
    rig.core.ended(&late, Ok(()), rig.now);
    assert_eq!(claim(&rig), Claim { steps: 2, open: false });
    rig.core.tested("cloud", true, rig.now);
    assert_eq!(claim(&rig).steps, 3);
}

#[test]
fn a_silent_node_causes_repetitions_at_doubling_intervals_until_retry_for_is_over() {
    let mut rig = Rig::alone(&format!("{HOOK}\nretry_for = '60s'"));
    rig.peers.push(PeerObservation { id: 2, ..Default::default() });
    rig.enter("v1", Role::Active);
    let runs = [4, 2, 6, 10, 20, 200].map(|seconds| rig.pass(seconds));
    assert_eq!(runs.each_ref().map(Vec::len), [1, 1, 1, 1, 1, 0]);
    let repetitions: BTreeSet<_> = runs.iter().flatten().map(|run| run.repetition).collect();
    assert_eq!(repetitions.len(), 5, "none is a duplicate of another");
}

#[test]
fn an_address_waits_neither_for_other_events_nor_for_another_address() {
    let mut rig = Rig::alone(HOOK);
    rig.record(Severity::Info, "command", "command");
    rig.enter("v2", Role::Active);
    assert_eq!(kinds(&rig.tick()), ["command", "active"]);
    rig.enter("v1", Role::Active);
    assert_eq!(rig.tick()[0].event.subject, "vip v1");
}

#[test]
fn a_new_hook_runs_for_an_address_that_is_held_already() {
    let mut rig = Rig::alone(HOOK);
    rig.set_role("v1", Role::Active);
    assert_eq!(kinds(&rig.pass(10)), ["active"]);
}
