//! The part of a hook in the moves of its address, and `verify`.

use cygnet_ha::vip::Delivery;
use cygnet_ha::vip::ranking::{Comparison, RankedPeer};

use super::*;
use crate::features::hooks::core::assignments::Orders;
use crate::types::hooks::{AssignmentReport, Claim, Doubt, Misassignment};

const HOOK: &str = "events = ['active']\nlatest_only = true\nverify = ['/find']";
const UNVERIFIED: &str = "events = ['active']\nlatest_only = true";

impl Rig {
    fn orders(&mut self) -> Orders {
        let arrivals = self.arrivals.clone();
        self.with_inputs(|core, inputs, now| core.step_assignments("lb1", &arrivals, inputs, now))
    }

    /// Sets the report of lb2. Without a `state` it is one that was too long for its assignments.
    fn hear_role(&mut self, role: Role, state: Option<AssignmentReport>) {
        let claim = Claim { steps: 2, open: role == Role::Active };
        let hooks = HooksReport {
            claims: Claims { origin: 2, vips: [("v1".to_owned(), claim)].into() },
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

    /// Lets a client arrive each second. Returns the number of queries, which all name `assignee`.
    fn receive_clients(&mut self, seconds: u64, assignee: &str) -> usize {
        let mut queries = 0;
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.arrivals.insert("v1".to_owned(), self.now);
            for query in self.orders().queries {
                self.core.query_ended(&query, Ok(assignee.to_owned()), self.now);
                queries += 1;
            }
        }
        queries
    }

    /// Lets time pass in which all runs fail. Returns their number.
    fn fail_for(&mut self, seconds: u64, has_clients: bool) -> usize {
        let mut runs = 0;
        for _ in 0..seconds * 20 {
            for run in self.tick() {
                self.fail(&run, None);
                runs += 1;
            }
            if has_clients {
                self.arrivals.insert("v1".to_owned(), self.now);
            }
            self.orders();
        }
        runs
    }

    fn hear_of_clients_at_standby(&mut self) {
        self.hear_role(Role::Standby, Some(AssignmentReport { gets_clients: true, ..Default::default() }));
    }

    fn doubt(&mut self) -> Option<Doubt> {
        self.orders();
        self.state().doubt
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
    rig.vips[0].ranking.peers = vec![RankedPeer {
        node: "lb2".into(),
        comparison,
        why: None,
        no_path: None,
        has_tunnel: false,
        has_pending_check: false,
    }];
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
fn a_holder_that_reports_no_assignments_gets_the_whole_timeout_of_its_hook() {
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
fn a_takeover_without_clients_is_retried_frequently_for_ten_minutes() {
    for (has_clients, runs) in [(false, 14), (true, 6)] {
        let mut rig = Rig::alone(UNVERIFIED);
        rig.enter("v1", Role::Active);
        assert_eq!(rig.fail_for(60, has_clients), runs);
        rig.fail_for(550, has_clients);
        assert_eq!(rig.fail_for(120, has_clients), 2);
    }
}

#[test]
fn a_failure_undoes_the_move_also_with_multicast_and_without_verify() {
    for (hook, is_multicast) in [(UNVERIFIED, true), (UNVERIFIED, false), (HOOK, true)] {
        let mut rig = new_holder(Comparison::Equal);
        rig.config = config("h", hook);
        if is_multicast {
            Arc::make_mut(&mut rig.config).vips[0].peers.clear();
        }
        let run = rig.tick().remove(0);
        assert!(rig.state().running);
        rig.fail(&run, None);
        assert!(rig.is_failing());
        assert!(rig.state().failed);
        assert_eq!(rig.orders().returns.len(), 1);

        rig.enter("v1", Role::Standby);
        rig.hear_role(Role::Active, Some(AssignmentReport::default()));
        rig.tick();
        let blocker = rig.orders().assignments["v1"].blocker.clone();
        let names_key = blocker.map(|it| it.remedy.contains("latest_only"));
        assert_eq!(names_key, Some(hook == UNVERIFIED));
    }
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

#[test]
fn clients_that_reach_only_the_standby_cause_repairs_at_growing_intervals() {
    let mut rig = new_holder(Comparison::Equal);
    rig.config = config("h", UNVERIFIED);
    rig.query_for(10, Ok("lb1"));
    rig.hear_of_clients_at_standby();
    assert_eq!(rig.query_for(2, Ok("lb1")), 1);
    assert_eq!(rig.doubt(), Some(Doubt::ClientsAt("lb2".into())));
    assert_eq!(rig.query_for(600, Ok("lb1")), 6);
    rig.receive_clients(60, "lb1");
    assert_eq!((rig.doubt(), rig.pass(1).len()), (None, 0), "the standby routes them here");
}

#[test]
fn clients_that_begin_at_a_standby_or_cease_at_the_holder_cause_a_query() {
    let mut rig = standby();
    rig.query_for(5, Ok("lb2"));
    assert_eq!([1, 1, 30].map(|seconds| rig.receive_clients(seconds, "lb2")), [0, 1, 0]);
    assert!(rig.state().gets_clients);
    for (seconds, repairs) in [(2, 0), (10, 1)] {
        let mut rig = new_holder(Comparison::Equal);
        rig.query_for(1, Ok("lb1"));
        rig.receive_clients(seconds, "lb1");
        assert_eq!(rig.query_for(11, Ok("none")), repairs);
    }
}

#[test]
fn a_takeover_is_in_doubt_until_the_hook_succeeds_or_clients_arrive() {
    for (hook, doubt) in [(HOOK, Doubt::StillAt("lb2".into())), (UNVERIFIED, Doubt::Unconfirmed)] {
        let mut rig = new_holder(Comparison::Worse);
        rig.config = config("h", hook);
        let run = rig.tick().remove(0);
        assert_eq!(rig.doubt(), Some(doubt.clone()));
        rig.fail(&run, None);
        assert_eq!(rig.doubt(), Some(doubt));
        rig.receive_clients(1, "lb1");
        assert_eq!(rig.doubt(), None);
        rig.pass(10);
        assert_eq!(rig.doubt(), None);
    }
}

#[test]
fn while_all_hooks_fail_the_address_goes_where_the_clients_arrive() {
    let failed = AssignmentReport { failed: true, ..Default::default() };
    let mut rig = Rig::alone(UNVERIFIED);
    rig.enter("v1", Role::Standby);
    rig.hear_role(Role::Active, Some(failed.clone()));
    rig.query_for(1, Err("503"));
    rig.hear_role(Role::Standby, Some(AssignmentReport::default()));
    rig.enter("v1", Role::Active);
    rig.vips = new_holder(Comparison::Equal).vips;
    let run = rig.tick().remove(0);
    rig.fail(&run, None);
    assert!(rig.orders().returns.is_empty(), "it was never assigned to the former holder");
    rig.hear_of_clients_at_standby();
    assert_eq!(rig.orders().returns[0].to, "lb2");

    rig.enter("v1", Role::Standby);
    rig.hear_role(Role::Active, Some(failed));
    rig.tick();
    assert!(rig.orders().assignments["v1"].blocker.is_some());
    rig.receive_clients(2, "lb1");
    assert_eq!(rig.orders().assignments["v1"].blocker, None);
}

#[test]
fn only_the_holder_runs_the_hook_for_an_added_address_and_none_for_a_removed_one() {
    for (mut rig, runs) in [(new_holder(Comparison::Equal), 1), (standby(), 0)] {
        rig.pass(1);
        Arc::make_mut(&mut rig.config).vips[0].addresses.push([192, 0, 2, 9].into());
        assert_eq!(rig.pass(5).len(), runs);
        Arc::make_mut(&mut rig.config).vips[0].addresses.pop();
        assert_eq!(rig.pass(5), []);
    }
}

#[test]
fn a_hook_that_has_lost_its_address_by_a_rename_is_reported() {
    for (hook, expected) in [(UNVERIFIED, Some("new")), ("events = ['active']", None)] {
        let mut rig = Rig::alone(&format!("{hook}\nabout = ['vip v1']"));
        assert!(rig.core.report().unwrap().orphans.is_empty());
        Arc::make_mut(&mut rig.config).vips[0].name = "new".into();
        rig.tick();
        assert_eq!(rig.core.report().unwrap().orphans.get("h").map(String::as_str), expected);
    }
}
