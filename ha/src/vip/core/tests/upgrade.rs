//! Moves that outlast an upgrade.

use cygnet_base::vip::DrainPolicy;
use cygnet_netlink::sockets::flows::Flow;

use super::*;
use crate::vip::core::{MoveRules, NewConnections};
use crate::vip::moves::{OldHolder, OldHolderAction};

/// A source a minute after its move, in the form that later versions must read.
const SOURCE: &str = r#"{"outcome": {"moved": {"age": {"secs": 60, "nanos": 0}}}, "is_external": false,
    "hands_over": true, "flows": [["192.0.2.10:5000", "192.0.2.100:80"]], "moved": 3, "closed": 0, "is_overdue": false}"#;

/// The new process of a former holder. It is not ready, so that it does not take the address.
fn successor() -> Bench {
    let text = format!(
        r#"[{{"addresses": ["192.0.2.100", "192.0.2.101"], "has_loopback": true, "source": {{"id": 9, "peer": 2,
        "age": {{"secs": 60, "nanos": 0}}, "neighbour": ["192.0.2.2", [2, 0, 0, 0, 0, 2]], "hops": [],
        "is_tunnelled": false, "state": {SOURCE}}}}}]"#
    );
    let saved: Vec<SavedMove> = serde_json::from_str(&text).unwrap();
    let mut bench = Bench::of(VipCore::new(true, Some(BTreeSet::new()), 7));
    bench.input(Input::Ready(Readiness::default()));
    bench.input(Input::InheritMoves(saved.clone()));
    bench.input(Input::PredecessorEnded);
    bench.input(Input::Cluster(vec![PeerNode { id: 2, name: "lb2".to_owned() }]));
    assert_eq!(bench.core.save_moves(bench.now), saved);
    bench
}

fn receive_status(bench: &mut Bench, is_upgrading: bool) {
    let status = PeerStatus { moves: vec![9], is_upgrading, ..PeerStatus::default() };
    bench.input(Input::PeerMessage { from: 2, message: Box::new(PeerMessage::status(status)) });
}

fn rules_within(bench: &mut Bench, seconds: u64) -> Option<MoveRules> {
    bench.run(Duration::from_secs(seconds));
    bench.orders.drain(..).find_map(|order| match order {
        Order::Rules { change: RuleChange::Update(rules), .. } => Some(rules.wanted),
        _ => None,
    })
}

#[test]
fn inherited_rules_are_rewritten_when_the_peer_reports_and_removed_if_it_does_not() {
    let mut bench = successor();
    assert_eq!(rules_within(&mut bench, 4), None);
    receive_status(&mut bench, false);
    assert_eq!(
        rules_within(&mut bench, 1),
        Some(MoveRules {
            loopback: true,
            new_connections: NewConnections::ForwardedWithoutSynAck,
            redirect_local_clients: true,
            ..MoveRules::default()
        })
    );
    assert_eq!(rules_within(&mut successor(), 6), Some(MoveRules::default()));
}

#[test]
fn only_an_upgrade_excuses_a_silent_peer_and_not_for_ever() {
    for (is_upgrading, seconds, kept) in [(false, 10, 0), (true, 20, 1), (true, 31, 0)] {
        let mut bench = successor();
        receive_status(&mut bench, is_upgrading);
        bench.run(Duration::from_secs(seconds));
        assert_eq!(bench.core.remaining_connections(bench.now, 9).len(), kept, "after {seconds} s");
    }
}

#[test]
fn the_deadline_counts_from_the_move_and_not_from_the_upgrade() {
    let policy = DrainPolicy { deadline: Some(Duration::from_secs(62)), ..DrainPolicy::default() };
    let mut source = OldHolder::restore(Time::ZERO, serde_json::from_str(SOURCE).unwrap(), policy);
    let flows: Vec<Flow> = source.left().unwrap().flows.to_vec();
    for (seconds, closes) in [(1, false), (2, true)] {
        let now = Time::ZERO + Duration::from_secs(seconds);
        source.timeout(now);
        let actions = source.listed(now, Ok(flows.clone()));
        assert_eq!(actions.contains(&OldHolderAction::Close(flows.clone())), closes);
    }
}
