//! UDP flows in a planned move.

use super::*;
use crate::vip::shared::UdpTraffic;

fn udp(port: u16) -> Flow {
    Flow::udp(flow(port).client, flow(port).service)
}

fn policy() -> DrainPolicy {
    DrainPolicy { has_udp_service: true, ..DrainPolicy::default() }
}

/// Moves one connection and two flows, of which one has the connection's ports. `prepare` runs before the second list.
fn moved_with_flows(policy: DrainPolicy, prepare: impl FnOnce(&mut OldHolder)) -> Pair {
    let mut pair = Pair::new(1);
    pair.live[0].extend([udp(1000), udp(1001)]);
    pair.old_holder.as_mut().expect("it begins").set_drain_policy(policy);
    prepare(pair.old_holder.as_mut().expect("it begins"));
    while !pair.asked {
        assert!(!pair.wanted(0).forward_new_udp, "a flow that begins now is in the next list");
        pair.pass(Duration::from_millis(5));
        (0..2).for_each(|to| pair.deliver(to));
    }
    pair.active = [false, true];
    let now = pair.now;
    pair.new_holder.as_mut().expect("it is prepared").active(now, true);
    pair.give(|old_holder, now| old_holder.active(now, false));
    pair
}

fn old_holder(pair: &Pair) -> &OldHolder {
    pair.old_holder.as_ref().expect("it has a side")
}

#[test]
fn flows_stay_on_the_old_holder_also_through_its_upgrade_and_new_ones_are_forwarded() {
    let mut pair = moved_with_flows(policy(), |_| {});
    let counts = FlowCounts { connections: 1, udp: 2 };
    assert_eq!(pair.forwarded, pair.live[0]);
    assert_eq!(old_holder(&pair).counts_at_move(), counts);
    assert_eq!(pair.new_holder.as_ref().and_then(NewHolder::forwarded_counts), Some(counts));
    (0..5).for_each(|_| look(&mut pair));

    let saved = old_holder(&pair).save(pair.now).expect("it has moved");
    pair.old_holder = Some(OldHolder::restore(pair.now, saved, policy()));
    look(&mut pair);
    assert!(pair.wanted(0).forward_new_udp);
    assert_eq!(pair.forwarded, pair.live[0]);
    assert_eq!(old_holder(&pair).udp_age_min(pair.now), Some(6 * POLL_INTERVAL));
}

#[test]
fn at_the_deadline_a_flow_is_closed_only_after_the_new_holder_serves_its_client() {
    let mut pair = moved_with_flows(DrainPolicy { deadline: Some(POLL_INTERVAL), ..policy() }, |_| {});
    look(&mut pair);
    assert!(pair.forwarded.iter().all(|flow| !flow.is_udp()), "{:?}", pair.forwarded);
    assert_eq!(pair.live[0], BTreeSet::from([udp(1000), udp(1001)]));
    (0..5).for_each(|_| look(&mut pair));
    assert_eq!(pair.live[0], BTreeSet::new());
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

#[test]
fn flows_that_start_again_are_counted_but_not_forwarded() {
    let pair = moved_with_flows(policy(), |old_holder| assert_eq!(old_holder.restart_udp_flows(), []));
    assert_eq!(pair.forwarded, BTreeSet::from([flow(1000)]));
    assert_eq!(old_holder(&pair).counts_at_move(), FlowCounts { connections: 1, udp: 2 });
    assert!(!pair.wanted(0).forward_new_udp);
}

#[test]
fn a_later_stop_gives_the_flows_to_the_new_holder_at_once() {
    let mut pair = moved_with_flows(policy(), |_| {});
    pair.give(|old_holder, _| old_holder.restart_udp_flows());
    pair.deliver(1);
    assert_eq!(pair.forwarded, BTreeSet::from([flow(1000)]));
}

#[test]
fn an_unplanned_move_lists_no_flows() {
    let (old_holder, _) = OldHolder::begin_unplanned(Time::ZERO);
    assert_eq!(old_holder.udp_age_min(Time::ZERO), None);
}

#[test]
fn when_the_address_is_back_its_flows_go_on_and_the_move_ends_without_them() {
    let mut pair = moved_with_flows(policy(), |_| {});
    pair.live[0].remove(&flow(1000));
    pair.active = [true, false];
    pair.give(|old_holder, now| old_holder.active(now, true));
    (0..4).for_each(|_| look(&mut pair));
    assert_eq!(pair.live[0], BTreeSet::from([udp(1000), udp(1001)]));
    assert_eq!((pair.wanted(0), pair.wanted(1)), (MoveRules::default(), MoveRules::default()));
}

/// One poll. Both flows have had a datagram, and `first` is what the proxy has seen of the first one.
fn poll_leases(pair: &mut Pair, number: u32, first: UdpTraffic) {
    let second = UdpTraffic { requests: number, refused_response: None };
    pair.give(|old_holder, _| old_holder.forwarded(&[udp(1000), udp(1001)]));
    pair.give(|old_holder, _| old_holder.renew_leases(&[(udp(1000), first), (udp(1001), second)].into()));
    look(pair);
}

#[test]
fn a_lease_ends_only_for_the_flow_whose_datagrams_or_responses_keep_failing() {
    let lost_requests = |_| UdpTraffic { requests: 0, refused_response: None };
    let refused_responses = |number| UdpTraffic { requests: number, refused_response: Some(number) };
    let failures: [fn(u32) -> UdpTraffic; 2] = [lost_requests, refused_responses];
    for failure in failures {
        let mut pair = moved_with_flows(policy(), |_| {});
        (1..=2).for_each(|number| poll_leases(&mut pair, number, failure(number)));
        assert!(pair.forwarded.contains(&udp(1000)));
        poll_leases(&mut pair, 3, failure(3));
        assert_eq!(pair.forwarded, BTreeSet::from([flow(1000), udp(1001)]));
        assert_eq!((&pair.live[0], &pair.event[..]), (&pair.forwarded, &["LeasesEnded(1)".to_owned()][..]));
    }
}

#[test]
fn single_losses_and_one_refused_response_end_no_lease() {
    let mut pair = moved_with_flows(policy(), |_| {});
    for number in 1..20 {
        poll_leases(&mut pair, number, UdpTraffic { requests: number / 3, refused_response: Some(1) });
    }
    assert_eq!((pair.forwarded.len(), pair.event.len()), (3, 0));
}
