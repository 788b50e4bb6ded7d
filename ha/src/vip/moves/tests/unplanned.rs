//! Another program moves the address, and the nodes find out.

use super::*;
use crate::vip::shared::NewConnections;

/// The node that has the address.
type Owner = Option<usize>;

/// The first node has lost the address, and has so many connections.
fn lost(flows: u16, to: Owner) -> Pair {
    let mut pair = Pair::new(0);
    pair.to = [VecDeque::new(), VecDeque::new()];
    pair.live[0] = (0..flows).map(|number| flow(1000 + number)).collect();
    pair.active = [to == Some(0), to == Some(1)];
    let (old_holder, actions) = OldHolder::begin_unplanned(pair.now);
    pair.old_holder = Some(old_holder);
    assert_eq!(pair.wanted(0), MoveRules { loopback: true, ..MoveRules::default() }, "at once");
    pair.actions(actions);
    pair
}

/// Each node checks where the address is, as its driver does after every input.
fn look(pair: &mut Pair) {
    let (now, active) = (pair.now, pair.active);
    let actions =
        pair.old_holder.as_mut().map(|old_holder| old_holder.active(now, active[0])).unwrap_or_default();
    pair.actions(actions);
    let now = pair.now;
    let message = pair.new_holder.as_mut().and_then(|new_holder| new_holder.active(now, active[1]));
    pair.to[0].extend(message);
}

fn run(pair: &mut Pair, time: Duration) {
    let end = pair.now + time;
    while pair.now < end {
        (0..2).for_each(|to| pair.deliver(to));
        look(pair);
        pair.pass(Duration::from_millis(5));
    }
}

/// The second node holds back resets.
fn withheld(pair: &Pair, here: Duration) -> bool {
    withholds(true, pair.active[1].then_some(here), true, pair.new_holder.as_ref())
}

fn ends_with_the_last_connection(mut pair: Pair) {
    pair.live[0].clear();
    run(&mut pair, STALE_NEIGHBOUR_TIME + 2 * POLL_INTERVAL);
    pair.statuses();
    assert!(pair.event.len() == 1 && pair.event[0].starts_with("Ended {"), "{:?}", pair.event);
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

#[test]
fn new_holder_learns_all_flows_and_resumes_resets() {
    let mut pair = lost(2500, Some(1));
    assert!(withheld(&pair, Duration::ZERO));
    let mut late = false;
    for _ in 0..100 {
        run(&mut pair, Duration::from_millis(5));
        if pair.wanted(0).new_connections != NewConnections::Served && !std::mem::replace(&mut late, true) {
            // The old holder accepted this from a client that had not learnt of the new one.
            assert!(withheld(&pair, Duration::ZERO), "another list is to come");
            pair.live[0].insert(flow(9));
        }
    }
    assert_eq!(pair.forwarded, pair.live[0]);
    assert!(pair.event.is_empty() && !withheld(&pair, Duration::ZERO), "{:?}", pair.event);
    assert_eq!(
        pair.wanted(0),
        MoveRules {
            loopback: true,
            new_connections: NewConnections::ForwardedWithoutSynAck,
            redirect_local_clients: true,
            ..MoveRules::default()
        }
    );
    assert_eq!(pair.wanted(1), MoveRules { forward: true, ..MoveRules::default() });
    run(&mut pair, POLL_INTERVAL);
    assert_eq!(
        pair.wanted(0).new_connections,
        NewConnections::KnownForwarded,
        "if it comes back, new connections are not sent away"
    );
    ends_with_the_last_connection(pair);
}

#[test]
fn old_holder_serves_clients_until_the_new_holder_has_the_address() {
    let mut pair = lost(10, None);
    run(&mut pair, Duration::from_secs(4));
    assert_eq!(pair.wanted(0), MoveRules { loopback: true, ..MoveRules::default() }, "no one is sent away");
    assert_eq!(pair.wanted(1), MoveRules { forward: true, ..MoveRules::default() });
    pair.live[0].insert(flow(9));
    pair.active[1] = true;
    run(&mut pair, Duration::from_millis(200));
    assert_eq!(pair.forwarded, pair.live[0]);
    assert!(pair.old_holder.as_ref().is_some_and(OldHolder::keeps) && !withheld(&pair, Duration::ZERO));
    ends_with_the_last_connection(pair);
}

#[test]
fn an_address_that_comes_back_and_stays_leaves_all_as_it_was() {
    let mut pair = lost(10, None);
    run(&mut pair, Duration::from_millis(100));
    pair.active[0] = true;
    run(&mut pair, Duration::from_millis(100));
    assert_eq!(pair.forwarded, pair.live[0], "it may go again");
    run(&mut pair, TAKE_MAX);
    pair.statuses();
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
    assert_eq!((pair.live[0].len(), pair.event.len()), (10, 0), "{:?}", pair.event);
}

#[test]
fn transfer_without_a_new_holder_is_aborted_and_reported() {
    let mut pair = lost(10, None);
    run(&mut pair, TAKE_MAX + POLL_INTERVAL);
    pair.statuses();
    assert_eq!(
        pair.event,
        [r#"Lost(FlowCounts { connections: 10, udp: 0 }, "the other node had it not within 10000 ms")"#]
    );
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

#[test]
fn resets_are_suppressed_for_at_most_a_second_and_only_if_a_peer_could_list_connections() {
    let (second, before) = (Some(WITHHOLD_MAX), Some(WITHHOLD_MAX - Duration::from_millis(1)));
    assert!(withholds(false, None, true, None), "before it comes");
    assert!(withholds(true, before, true, None));
    assert!(!withholds(true, second, true, None));
    assert!(!withholds(false, Some(Duration::ZERO), true, None), "one that was here before this program");
    assert!(
        withholds(false, before, true, Some(&NewHolder::begin_unplanned(Time(1)))),
        "it is to learn them now"
    );
    assert!(!withholds(true, None, false, None) && !withholds(true, before, false, None));
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Network(Event),
    /// The other program has moved the address.
    Address(Owner),
}

fn change() -> impl Strategy<Value = Change> {
    let place = prop_oneof![Just(None), Just(Some(0)), Just(Some(1))];
    prop_oneof![
        12 => event().prop_map(Change::Network),
        1 => place.prop_map(Change::Address),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn any_external_moves_leave_no_rules(
        flows in 0..2000_u16,
        changes in prop::collection::vec(change(), 0..120),
        last in 0..2_usize,
    ) {
        let mut pair = lost(flows, None);
        for change in changes {
            match change {
                Change::Address(place) => pair.active = [place == Some(0), place == Some(1)],
                Change::Network(Event::Move) => {}
                Change::Network(event) => pair.happens(event),
            }
            look(&mut pair);
            prop_assert!(!pair.asked, "nobody asks for what another program moves");
        }
        pair.active = [last == 0, last == 1];
        for _ in 0..3 {
            look(&mut pair);
            pair.settles();
        }
        prop_assert_eq!(pair.wanted(0), MoveRules::default());
        prop_assert_eq!(pair.wanted(1), MoveRules::default());
    }
}
