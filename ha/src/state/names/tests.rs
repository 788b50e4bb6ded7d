use super::*;
use crate::state::{Command, Kind, PutConfig, State};

/// A response with the addresses `10.0.0.N`.
fn response(hosts: &[u8]) -> Vec<ResolvedAddress> {
    hosts.iter().map(|host| ResolvedAddress::from(IpAddr::from([10, 0, 0, *host]))).collect()
}

fn srv(host: u8, port: u16, priority: u16, weight: u16, target: &str) -> ResolvedAddress {
    ResolvedAddress { address: [10, 0, 0, host].into(), port, priority, weight, target: Some(target.into()) }
}

/// A name after these responses, without drains.
fn after(responses: &[&[u8]]) -> ResolvedAddresses {
    responses
        .iter()
        .fold(ResolvedAddresses::default(), |places, hosts| places.renewed(&response(hosts), |_| false))
}

/// The last byte of each number's address; 0 where the number is not in use.
fn hosts(places: &ResolvedAddresses) -> Vec<u8> {
    let host = |slot: &Slot| match slot.present().map(|place| place.address) {
        Some(IpAddr::V4(address)) => address.octets()[3],
        _ => 0,
    };
    places.numbered.iter().map(host).collect()
}

#[test]
fn an_address_keeps_its_number_and_a_new_one_takes_a_free_one() {
    assert_eq!(hosts(&after(&[&[1, 2, 3], &[3, 1]])), [1, 0, 3]);
    assert_eq!(hosts(&after(&[&[1, 2, 3], &[3, 1], &[1, 3, 8, 9]])), [1, 8, 3, 9]);
}

#[test]
fn an_address_that_returns_has_its_number_again() {
    assert_eq!(hosts(&after(&[&[1, 2, 3], &[1], &[1, 3]])), [1, 0, 3]);
}

#[test]
fn a_reserved_number_waits_for_its_address() {
    let is_drained = |number| number == 0;
    let replaced = after(&[&[1, 2]]).renewed(&response(&[2, 3]), is_drained);
    assert_eq!(hosts(&replaced), [0, 2, 3]);
    assert_eq!(hosts(&replaced.renewed(&response(&[1, 3, 4]), is_drained)), [1, 4, 3]);
    assert_eq!(hosts(&replaced.renewed(&response(&[2, 3, 4]), |_| false)), [4, 2, 3], "it is ready again");
}

#[test]
fn a_machine_keeps_its_number_whatever_changes_in_its_record() {
    let other = srv(2, 80, 1, 50, "b");
    let before = ResolvedAddresses::default().renewed(&[other.clone(), srv(3, 80, 1, 50, "c")], |_| false);
    for changed in
        [srv(3, 80, 1, 33, "c"), srv(3, 80, 0, 50, "c"), srv(3, 81, 1, 50, "c"), srv(3, 80, 1, 50, "x")]
    {
        let now = before.renewed(&[srv(1, 80, 1, 50, "c"), changed.clone(), other.clone()], |_| false);
        assert_eq!((hosts(&now), now.numbered[1].present()), (vec![2, 3, 1], Some(&changed)));
    }
}

#[test]
fn instances_on_one_machine_are_told_apart_by_their_ports() {
    let before =
        ResolvedAddresses::default().renewed(&[srv(1, 81, 1, 1, "a"), srv(1, 82, 1, 1, "a")], |_| false);
    let ports = |places: &ResolvedAddresses| {
        places.iter().map(|(number, place)| (number, place.port)).collect::<Vec<_>>()
    };
    let second = before.renewed(&[srv(1, 82, 1, 2, "a")], |_| false);
    assert_eq!(ports(&second), [(1, 82)]);
    assert_eq!(ports(&second.renewed(&[srv(1, 83, 1, 2, "a")], |number| number == 0)), [(1, 83)]);
}

#[test]
fn a_target_takes_its_number_to_a_new_address_unless_it_is_reserved() {
    let before =
        ResolvedAddresses::default().renewed(&[srv(1, 80, 1, 1, "a"), srv(2, 80, 1, 1, "b")], |_| false);
    let moved = [srv(8, 80, 1, 1, "b"), srv(9, 80, 1, 1, "a")];
    assert_eq!(hosts(&before.renewed(&moved, |_| false)), [9, 8]);
    assert_eq!(hosts(&before.renewed(&moved, |number| number == 0)), [0, 8, 9]);
}

#[test]
fn first_address_stays_while_it_resolves() {
    assert_eq!(after(&[&[1, 2]]).first(), response(&[1]).first());
    assert_eq!(after(&[&[1, 2], &[2], &[1, 2]]).first(), response(&[2]).first(), "nothing moves back");
}

#[test]
fn hints_need_no_newer_node_and_do_not_change_the_servers() {
    let places =
        ResolvedAddresses::default().renewed(&[srv(1, 80, 1, 1, "a"), srv(2, 80, 1, 1, "b")], |_| false);
    let places = places.renewed(&[srv(2, 80, 1, 1, "b")], |_| false);
    let mut set = SetNames::new([("_a._tcp.example", &places)]);
    for wire in &mut set.answers[0].places {
        (wire.former, wire.target) = Default::default();
    }
    let without = set.answers[0].places().unwrap();
    assert_eq!(
        *without.numbered,
        [Slot::Empty, Slot::Present(ResolvedAddress { target: None, ..srv(2, 80, 1, 1, "") })]
    );
}

fn named(text: &str, names: &[&str]) -> Kind {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    Kind::PutConfig(PutConfig { text: text.to_owned(), names, ..PutConfig::default() })
}

fn apply(state: &mut State, kind: Kind) {
    state.apply(state.index() + 1, &Command::new(kind)).unwrap();
}

#[test]
fn resolved_addresses_survive_a_snapshot() {
    let mut state = State::default();
    let record = ResolvedAddress { address: Ipv6Addr::LOCALHOST.into(), ..srv(0, 5432, 1, 7, "db1.example") };
    let gap = after(&[&[1, 2], &[2]]);
    let found = [
        ("a.example", &gap),
        ("b.example", &ResolvedAddresses::default().renewed(std::slice::from_ref(&record), |_| false)),
    ];
    apply(&mut state, Kind::SetNames(SetNames::new(found)));
    assert_eq!(state.names().get("a.example"), Some(&gap));
    let restored = State::restore(&state.snapshot()).unwrap();
    assert_eq!(restored, state);
    assert_eq!(restored.names().get("b.example").unwrap().first(), Some(&record));
}

#[test]
fn resolution_without_an_address_changes_nothing() {
    let mut state = State::default();
    let good = after(&[&[1]]);
    apply(&mut state, Kind::SetNames(SetNames::new([("a.example", &good)])));
    apply(&mut state, Kind::SetNames(SetNames::new([("a.example", &ResolvedAddresses::default())])));
    let odd = WireResolvedAddress { address: vec![1, 2, 3], ..WireResolvedAddress::default() };
    let odd = NameResolution { name: "a.example".into(), places: vec![odd], first: 0 };
    apply(&mut state, Kind::SetNames(SetNames { answers: vec![odd] }));
    assert_eq!(state.names().get("a.example"), Some(&good));
}

#[test]
fn unused_names_are_evicted_beyond_the_limit() {
    let mut state = State::default();
    apply(&mut state, named("a", &["n0.example"]));
    let good = after(&[&[1]]);
    let all: Vec<String> = (0..=NAMES_KEPT).map(|number| format!("n{number}.example")).collect();
    for some in all.chunks(BATCH_NAMES_MAX) {
        apply(&mut state, Kind::SetNames(SetNames::new(some.iter().map(|name| (name.as_str(), &good)))));
    }
    assert_eq!(state.names().known.len(), 2, "the needed one, and the one that came last");
    assert!(state.names().get("n0.example").is_some());
}
