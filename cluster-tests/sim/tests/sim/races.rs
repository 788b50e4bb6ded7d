//! Seeds that play a rare race. A change of a core can change what a seed plays, so each must reach its coverage mark.

use cygnet_base::coverage;
use cygnet_base::time::Time;
use cygnet_ha::vip::moves::NewHolder;
use cygnet_ha::vip::peers::move_message::MoveMessage;
use cygnet_sim::{Options, Violation, run, spread};

fn assert_reached(only: Option<&'static str>, races: &[(u64, &str)]) {
    let mut failures = Vec::new();
    for &(seed, mark) in races {
        let run = run(seed, Options { only, ..Options::default() });
        if let Some(Violation(what)) = run.violation {
            failures.push(format!("seed {seed}: {what}"));
        } else if !run.marks.contains(mark) {
            failures.push(format!("seed {seed} does not reach {mark:?}; `make sim` lists one that does"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_recording_has_only_the_marks_that_it_has_reached() {
    coverage::mark("before");
    let ((), marks) = coverage::record(|| {
        coverage::mark_if("true", || true);
        coverage::mark_if("false", || false);
    });
    assert_eq!(marks, ["true"].into(), "marks need debug assertions");
    assert!(coverage::record(|| ()).1.is_empty());
}

#[test]
fn races_of_the_log_and_the_addresses() {
    let races = [
        (903_694, "log: a leader commits its own removal"),
        (1_408_075, "log: a leader resigns after a pause"),
        (2_503_162, "log: a node votes with an incomplete log of one voter"),
        (800_012, "vip: a timer of a move is due during a stop"),
        (2_205_635, "vip: a CARP holder yields without a demotion"),
        (1_203_025, "view: a link returns with the report of a former process"),
        (1_206_898, "probes: a firewall changes after a pass"),
        (7_200_193, "probes: a firewall changes after a pass"),
    ];
    assert_reached(None, &races);
}

#[test]
fn races_of_alerts() {
    let races = [
        (4_190_003, "alerts: a condition is interrupted before its alert"),
        (4_200_005, "alerts: the history contradicts the counter"),
        (4_200_015, "alerts: two nodes have counted apart"),
        (9_200_352, "alerts: two nodes have counted apart"),
        (4_190_097, "alerts: a condition is known only by its key"),
    ];
    assert_reached(None, &races);
}

#[test]
fn races_of_hooks() {
    let races = [
        (12_400_331, "hooks: a queue was stored out of order"),
        (903_451, "hooks: an event arrives before the first report of its process"),
        (4_200_000, "hooks: an event arrives before the first report of its process"),
        (4_200_024, "hooks: a commit precedes the stored events of its process"),
        (1_207_599, "hooks: a node returns from a crash with its old claims"),
        (1_407_217, "hooks: an upgrade cuts off the node that may have the turn"),
        (9_200_048, "hooks: a stopped node returns while an event waits"),
        (9_200_849, "hooks: a node runs a hook as its link returns"),
        (2_103_506, "hooks: a node stops with roles from before an upgrade"),
        (9_400_681, "hooks: an upgrade precedes the first role after a restart"),
    ];
    assert_reached(None, &races);
}

#[test]
fn races_of_the_primary() {
    let races = [
        (1_617_088, "primary: all connected nodes run another configuration"),
        (2_707_684, "primary: a server changes its name during an upgrade"),
    ];
    assert_reached(None, &races);
}

#[test]
fn races_of_certificates() {
    let races = [
        (4_000_020, "files: the state changes before a failed write is repeated"),
        (3_201_319, "acme: a merge drops an open order"),
        (4_000_022, "acme: a merge drops an open order"),
        (9_200_008, "acme: a node whose clock is ahead downloads"),
    ];
    assert_reached(None, &races);
}

#[test]
fn races_of_spread_addresses() {
    let races = [
        (500_100, "spread: nodes join at once with different walks"),
        (12_401_090, "spread: it is switched on while the rules are removed"),
        (12_500_025, "spread: a node with former owners waits for new ones"),
        (1_800_483, "spread: a paused holder has a successor"),
        (1_802_070, "spread: the owners change while a node leaves"),
        (902_500, "spread: a node with connections is on only some walks"),
        (1_204_670, "spread: it is switched off while a node is on no walk"),
        (1_209_020, "spread: a leaving node keeps its last owners"),
    ];
    assert_reached(Some(spread::NAME), &races);
}

#[test]
fn a_transfer_ends_at_an_abort_if_its_target_has_lost_the_address_again() {
    let now = Time::ZERO;
    for holds in [true, false] {
        let mut target = NewHolder::begin();
        target.active(now, true);
        target.active(now, holds);
        target.receive(now, MoveMessage::Abort, &[]);
        target.listed(now, Some(0));
        assert_eq!(target.is_over(), !holds);
    }
}
