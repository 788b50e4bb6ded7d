//! The part of a hook in the moves of its address, and `verify`.

use cygnet_ha::vip::Delivery;
use cygnet_ha::vip::ranking::{Comparison, RankedPeer};

use super::*;
use crate::features::hooks::core::assignments::Orders;
use crate::types::hooks::{AssignmentReport, Claim, Misassignment};

const HOOK: &str = "events = ['active']\nlatest_only = true\nverify = ['/find']";

impl Rig {
    fn orders(&mut self) -> Orders {
        self.with_inputs(|core, inputs, now| core.step_assignments("lb1", inputs, now))
    }

    /// Sets the report of lb2. Without a `state` it is that of a released version.
    fn hear_role(&mut self, role: Role, state: Option<AssignmentReport>) {
        let claim = Claim { steps: 2, open: role == Role::Active };
        let hooks = HooksReport {
            claims: Some(Claims { origin: 2, vips: [("v1".to_owned(), claim)].into() }),
            assignments: state.map(|state| [("v1".to_owned(), state)].into()),
            ..HooksReport::default()
        };
        let roles = [("v1".to_owned(), role)].into();
        let report = Some(Arc::new(NodeReport { roles, hooks: Some(hooks), ..NodeReport::default() }));
        self.peers =
            vec![PeerObservation { id: 2, name: "lb2".into(), has_link: true, report, ..Default::default() }];
    }

    /// Lets time pass in which all queries have this result and all runs succeed. Returns the number of runs.
    fn query_for(&mut self, seconds: u64, result: Result<&str, &str>) -> usize {
        let mut runs = 0;
        for _ in 0..seconds {
            runs += self.pass(1).len();
            let orders = self.orders();
            assert!(orders.returns.is_empty());
            for query in orders.queries {
                self.core.query_ended(&query, result.map(str::to_owned).map_err(str::to_owned), self.now);
            }
        }
        runs
    }

    fn state(&self) -> AssignmentReport {
        self.core.assignment_reports().remove("v1").unwrap_or_default()
    }
}

fn standby() -> Rig {
    let mut rig = Rig::alone(HOOK);
    rig.enter("v1", Role::Standby);
    rig.hear_role(Role::Active, Some(AssignmentReport::default()));
    rig
}

/// A node that has just taken the address from lb2.
fn new_holder(comparison: Comparison) -> Rig {
    let mut rig = standby();
    rig.query_for(1, Ok("lb2"));
    rig.hear_role(Role::Standby, Some(AssignmentReport::default()));
    rig.enter("v1", Role::Active);
    rig.vips[0].ranking.peers =
        vec![RankedPeer { node: "lb2".into(), comparison, why: None, no_path: None, has_tunnel: false }];
    rig
}

#[test]
fn the_former_holder_expects_clients_until_shortly_after_the_hook_has_succeeded() {
    let mut rig = standby();
    for (running, failed, seconds, expected) in [
        (true, false, 100, Delivery::Pending),
        (false, true, 100, Delivery::Failed),
        (false, false, 2, Delivery::Pending),
        (false, false, 2, Delivery::Elsewhere),
    ] {
        rig.hear_role(Role::Active, Some(AssignmentReport { running, failed, ..Default::default() }));
        rig.query_for(seconds, Ok("lb2"));
        assert_eq!(rig.orders().assignments["v1"].delivery, expected);
    }
}

#[test]
fn a_released_version_gets_the_whole_timeout_of_its_hook() {
    let mut rig = standby();
    rig.hear_role(Role::Active, None);
    for (role_age_ms, expected) in [(30_000, Delivery::Pending), (33_000, Delivery::Elsewhere)] {
        rig.vips[0].role_age_ms = role_age_ms;
        assert_eq!(rig.orders().assignments["v1"].delivery, expected);
    }
}

#[test]
fn a_failed_takeover_is_undone_and_counts_until_a_run_succeeds_on_the_same_node() {
    let mut rig = new_holder(Comparison::Equal);
    let run = rig.tick().remove(0);
    assert!(rig.orders().returns.is_empty());
    rig.fail(&run, None);
    assert_eq!(rig.orders().returns[0].to, "lb2");
    rig.enter("v1", Role::Standby);
    rig.hear_role(Role::Active, Some(AssignmentReport::default()));
    rig.query_for(200, Ok("lb2"));
    assert!(rig.orders().assignments["v1"].blocker.is_some());
    rig.enter("v1", Role::Active);
    rig.pass(1);
    assert_eq!(rig.orders().assignments["v1"].blocker, None);
}

#[test]
fn nothing_returns_to_a_worse_node_or_after_a_failed_repetition() {
    let mut assigned = new_holder(Comparison::Equal);
    assigned.pass(1);
    assigned.core.followers.repair("v1", assigned.now);
    for mut rig in [new_holder(Comparison::Worse), assigned] {
        let run = rig.tick().remove(0);
        rig.fail(&run, None);
        assert!(rig.orders().returns.is_empty());
    }
}

#[test]
fn three_failed_queries_block_a_standby_and_cause_nothing_on_the_holder() {
    let mut rig = standby();
    for (seconds, result, is_blocked) in
        [(5, Err("401"), false), (3, Err("401"), true), (61, Ok("lb2"), false)]
    {
        rig.query_for(seconds, result);
        assert_eq!(rig.orders().assignments["v1"].blocker.is_some(), is_blocked);
    }
    let mut rig = new_holder(Comparison::Equal);
    assert_eq!(rig.query_for(300, Err("429")), 1, "only the run of the takeover");
    assert_eq!(rig.state(), AssignmentReport { query_error: Some("429".into()), ..Default::default() });
}

#[test]
fn the_second_mismatch_causes_a_repair_and_useless_repairs_slow_down() {
    let mut rig = new_holder(Comparison::Equal);
    rig.pass(60);
    assert_eq!(rig.query_for(3, Ok("lb2")), 0);
    assert_eq!(rig.state().misassignment, None);
    assert_eq!(rig.query_for(3, Ok("lb2")), 1);
    assert!(rig.state().misassignment.is_some());
    assert!((10..16).contains(&rig.query_for(600, Ok("none"))));
    rig.query_for(61, Ok("lb1"));
    assert_eq!(rig.state().misassignment, None);
}

#[test]
fn the_finding_of_a_standby_causes_one_repair() {
    let mut rig = new_holder(Comparison::Equal);
    rig.pass(1);
    let misassignment = Some(Misassignment { assignee: "lb2".into(), holder: "lb1".into(), steps: 2 });
    rig.hear_role(Role::Standby, Some(AssignmentReport { misassignment, ..Default::default() }));
    assert_eq!(rig.query_for(30, Err("429")), 1);
}

#[test]
fn a_query_that_overlaps_a_run_proves_nothing() {
    let mut rig = new_holder(Comparison::Equal);
    for _ in 0..3 {
        rig.pass(60);
        let query = rig.orders().queries.remove(0);
        rig.core.followers.repair("v1", rig.now);
        rig.query_for(1, Ok("lb1"));
        rig.core.query_ended(&query, Ok("lb2".into()), rig.now);
    }
    assert_eq!(rig.state().misassignment, None);
}
