//! Local hooks, stops, `Retry-After`, and full queues.

use super::*;

const LOCAL: &str = "events = ['active', 'standby', 'down']\nlocal = true";

#[test]
fn a_local_hook_of_a_watching_node_gets_the_end_of_its_own_role_and_none_of_the_other_daemon() {
    let mut rig = Rig::alone(LOCAL);
    rig.enter("v1", Role::Active);
    assert_eq!(kinds(&rig.pass(1)), ["active"]);
    rig.watches = true;
    for role in [Role::Standby, Role::Active, Role::Standby, Role::Active, Role::Down] {
        rig.enter("v1", role);
    }
    assert_eq!(kinds(&rig.pass(1)), ["standby"]);
    rig.watches = false;
    rig.enter("v1", Role::Active);
    assert_eq!(kinds(&rig.pass(1)), ["active"]);
}

#[test]
fn a_local_hook_ends_the_role_from_before_a_crash_also_if_the_node_now_watches() {
    let crashed = |has_released: bool| {
        let mut rig = Rig::alone(LOCAL);
        rig.enter("v1", Role::Active);
        rig.enter("v2", Role::Standby);
        assert_eq!(kinds(&rig.pass(1)), ["active", "standby"]);
        if has_released {
            rig.enter("v1", Role::Standby);
            assert_eq!(kinds(&rig.tick()), ["standby"], "and the crash ends this run");
        }
        rig.succeed(LOCAL, None).succeed(LOCAL, None)
    };
    for has_released in [false, true] {
        let mut rig = crashed(has_released);
        rig.watches = true;
        rig.enter("v1", Role::Standby);
        rig.enter("v2", Role::Standby);
        let runs = rig.pass(1);
        assert_eq!((kinds(&runs), runs[0].event.subject.as_str()), (vec!["standby"], "vip v1"));
    }
    let mut rig = crashed(false);
    rig.enter("v1", Role::Active);
    assert_eq!(kinds(&rig.pass(1)), ["active"], "the first role after a start is always new");
}

#[test]
fn a_local_hook_gets_a_role_that_has_no_event() {
    let down_after_an_upgrade = || {
        let mut rig = Rig::alone(LOCAL);
        rig.enter("v1", Role::Active);
        rig.enter("v2", Role::Standby);
        rig.pass(1);
        let mut rig = rig.succeed(LOCAL, None).succeed(LOCAL, Some(End::Retire));
        rig.set_role("v1", Role::Down);
        rig.set_role("v2", Role::Down);
        assert_eq!(rig.pass(2), [], "the event may still come");
        rig
    };
    let runs = down_after_an_upgrade().pass(10);
    assert_eq!(kinds(&runs), ["down", "down"]);
    assert_ne!(runs[0].id(), runs[1].id());

    let mut stopped = down_after_an_upgrade();
    stopped.stop();
    assert_eq!(kinds(&stopped.tick()), ["down"]);

    let mut watching = down_after_an_upgrade();
    watching.watches = true;
    assert_eq!(kinds(&watching.pass(10)), ["standby"]);
}

#[test]
fn a_local_hook_gets_each_own_role_in_order_and_none_of_another_node() {
    let mut rig = Rig::alone(LOCAL);
    rig.agree("vip v1", "down");
    for role in [Role::Standby, Role::Active, Role::Standby] {
        rig.enter("v1", role);
    }
    assert_eq!(kinds(&rig.pass(10)), ["standby", "active", "standby"]);
    rig.set_role("v2", Role::Standby);
    let mut upgraded = rig.succeed(LOCAL, Some(End::Retire));
    upgraded.enter("v1", Role::Standby);
    upgraded.enter("v2", Role::Standby);
    assert_eq!(upgraded.pass(10), [], "an upgrade changes no role");
    upgraded.enter("v1", Role::Active);
    assert_eq!(kinds(&upgraded.tick()), ["active"]);
    let mut restarted = upgraded.succeed(LOCAL, None);
    restarted.enter("v1", Role::Standby);
    assert_eq!(kinds(&restarted.pass(10)), ["standby"], "the role before the crash is over");
}

#[test]
fn a_local_hook_is_not_retried_for_a_role_that_is_over() {
    for changes_while_running in [false, true] {
        let mut rig = Rig::alone(LOCAL);
        rig.enter("v1", Role::Active);
        let run = rig.tick().remove(0);
        if changes_while_running {
            rig.enter("v1", Role::Standby);
            assert_eq!(rig.tick(), [], "one at a time");
            rig.fail(&run, None);
        } else {
            rig.fail(&run, None);
            rig.enter("v1", Role::Standby);
        }
        assert_eq!(kinds(&rig.pass(10)), ["standby"]);
    }
}

#[test]
fn a_node_that_stops_runs_its_own_event_although_an_older_one_of_another_node_waits() {
    let mut rig = Rig::alone("events = ['down']");
    rig.hear_idle_peer();
    rig.agree("vip v2", "down");
    rig.enter("v1", Role::Down);
    assert_eq!(rig.pass(5), [], "in order");
    rig.stop();
    assert!(!rig.core.has_finished(rig.now));
    let runs = rig.pass(2);
    assert_eq!((runs.len(), runs[0].node), (1, 1));
    assert!(rig.core.has_finished(rig.now));
    assert!(!rig.progress().covers(1), "the other node's event is not done");
}

#[test]
fn the_last_report_of_a_stopped_node_covers_events_that_are_agreed_on_later() {
    for (sequence, expected) in [(1, 0), (0, 1)] {
        let mut rig = Rig::alone("events = ['down']");
        rig.hear(false, Progress { sequence, ..rig.idle_progress() }, None);
        rig.agree("vip v1", "down");
        assert_eq!(rig.pass(10).len(), expected);
    }
}

#[test]
fn a_stop_waits_for_one_more_attempt_of_a_hook_that_fails() {
    for (hook, attempts) in
        [("events = ['standby', 'down']", &["standby"][..]), (LOCAL, &["standby", "down"])]
    {
        let mut rig = Rig::alone(hook);
        rig.enter("v2", Role::Standby);
        let run = rig.tick().remove(0);
        rig.fail(&run, None);
        rig.enter("v1", Role::Down);
        rig.stop();
        let mut runs = Vec::new();
        while !rig.core.has_finished(rig.now) {
            let run = rig.tick().remove(0);
            rig.fail(&run, None);
            runs.push(run);
        }
        assert_eq!(kinds(&runs), attempts);
    }
}

#[test]
fn retry_after_holds_back_later_events_too_and_a_failure_lasts_until_a_success() {
    let mut rig = Rig::alone("events = ['alert']\nretry_for = '10s'");
    rig.record(Severity::Alert, "service a", "no-server");
    let run = rig.tick().remove(0);
    rig.fail(&run, Some(Duration::from_secs(60)));
    assert_eq!(rig.pass(30), []);
    assert!(rig.is_failing(), "although the event was given up");
    rig.record(Severity::Alert, "service b", "no-server");
    assert_eq!(rig.pass(29), []);
    assert_eq!(rig.pass(2).len(), 1);
    assert!(!rig.is_failing());
}

#[test]
fn no_alert_and_no_all_clear_is_lost_when_all_services_fail_at_once() {
    let mut rig = Rig::alone("events = ['no-server', 'server-down']");
    for (severity, kind) in [(Severity::Alert, "no-server"), (Severity::Info, "no-server-cleared")] {
        for subject in (0..250).map(|number| format!("service s{number}")) {
            rig.record(severity, &subject, kind);
            (0..4).for_each(|_| rig.record(Severity::Warning, &subject, "server-down"));
        }
    }
    let runs = rig.pass(60);
    let count = |kind| kinds(&runs).iter().filter(|one| **one == kind).count();
    assert_eq!(["no-server", "no-server-cleared", "server-down"].map(count), [250, 250, queue::WAITING_MAX]);
}

#[test]
fn a_stop_gives_its_second_half_to_the_last_role_of_a_local_hook() {
    let mut rig = Rig::alone(LOCAL);
    rig.enter("v1", Role::Active);
    let slow = rig.tick().remove(0);
    rig.enter("v1", Role::Standby);
    rig.enter("v1", Role::Down);
    rig.stop();
    assert_eq!(rig.pass(4), []);
    rig.pass(1);
    assert_eq!(rig.step(), [Action::Cancel { hook: "h".to_owned(), subject: "vip v1".to_owned() }]);
    rig.fail(&slow, None);
    assert_eq!(kinds(&rig.tick()), ["down"]);
    assert_eq!(rig.step(), [], "that run is not cancelled");
}

#[test]
fn a_stop_ends_with_down_although_roles_from_before_an_upgrade_wait() {
    let mut old = Rig::alone(LOCAL);
    old.enter("v1", Role::Active);
    old.enter("v1", Role::Standby);
    old.tick();
    let mut rig = Rig::new(2, LOCAL, old.core.save(Some(End::Retire)).unwrap(), true);
    let slow = rig.tick().remove(0);
    rig.enter("v1", Role::Down);
    rig.stop();
    rig.pass(6);
    rig.fail(&slow, None);
    assert_eq!(kinds(&rig.tick()), ["down"]);
}
