use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use proptest::prelude::*;

use crate::guard::lines::{self, BYE, GuardState};
use crate::guard::{
    DeathNotice, HELD_MAX, NOTICE_LEN, PEERS_MAX, RESIGNATION_MAX, RESIGNATIONS_MAX, Resignation,
    notice_hash_of,
};
use crate::wire::Mac;

fn told(text: &str) -> GuardState {
    let mut told = GuardState::default();
    told.receive(text.as_bytes());
    told
}

fn entry(interface: u32, address: &str) -> (u32, IpAddr) {
    (interface, address.parse().expect("an address"))
}

#[test]
fn lines_round_trip() {
    let (interface, address) = entry(u32::MAX, "ffff:ffff:ffff:ffff:ffff:ffff:ffff:fffe");
    let (other, v4) = entry(3, "192.0.2.100");
    let text = lines::parent(4711)
        + &lines::hold(interface, address)
        + &lines::hold(other, v4)
        + &lines::release(interface, address)
        + &lines::lease(Duration::from_millis(150));
    let heard = told(&text);
    assert_eq!(heard.parent, Some(4711));
    assert_eq!(heard.held, BTreeSet::from([(other, v4)]));
    assert_eq!((heard.lease, heard.leases), (Some(Duration::from_millis(150)), 1));
    assert!(!heard.bye && told(BYE).bye);
    assert_eq!(told(&lines::lease(Duration::ZERO)).lease, None, "no limit");
}

#[test]
fn malformed_line_is_skipped() {
    let long = "hold 1 10.0.0.1".to_owned() + &" ".repeat(5000);
    for nonsense in
        ["", "hold", "hold 1", "hold x 10.0.0.1", "hold 1 10.0.0.256", "hold -1 ::1", "adieu", &long]
    {
        let heard = told(&format!("{nonsense}\nhold 2 10.0.0.2\n"));
        assert_eq!(heard, told("hold 2 10.0.0.2\n"), "{nonsense:?}");
    }
}

#[test]
fn a_line_counts_only_when_it_has_ended() {
    assert!(!told("bye").bye);
    assert!(told("hold 1 10.0.0.1").held.is_empty(), "10.0.0.1 could become 10.0.0.17");
}

#[test]
fn held_addresses_are_bounded() {
    let many: String = (0..3000).map(|i| lines::hold(i, entry(0, "::1").1)).collect();
    assert_eq!(told(&many).held.len(), HELD_MAX);
}

#[test]
fn death_notice_line_round_trips_and_the_newest_wins() {
    let own: SocketAddr =
        "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:fffe%4294967295]:65535".parse().expect("an address");
    let (old, new) = (DeathNotice::new().expect("random"), DeathNotice::new().expect("random"));
    assert_ne!(old.notice_hash(), new.notice_hash());
    let many = [own; PEERS_MAX + 3];
    let text = lines::notice(&old, own, &[]) + &lines::notice(&new, own, &many);
    let heard = told(&text).notice.expect("a word");
    assert_eq!(
        (heard.notice.notice_hash(), heard.own, heard.peers.len()),
        (new.notice_hash(), own, PEERS_MAX)
    );
    assert_eq!(notice_hash_of(&new.datagram()), Some(new.notice_hash()));
    assert!(!format!("{new:?}").contains(&new.to_hex()), "it must not come into a log");
    for nonsense in ["word", "word 00 10.0.0.1:1", &format!("word {} 10.0.0.1", new.to_hex())] {
        assert_eq!(told(&format!("{nonsense}\n")).notice, None, "{nonsense}");
    }
}

#[test]
fn other_datagrams_are_not_death_notices() {
    let good = DeathNotice::new().expect("random").datagram();
    let mut other = good;
    other[0] ^= 1;
    assert_eq!(
        [
            notice_hash_of(&other),
            notice_hash_of(&good[1..]),
            notice_hash_of(&[]),
            notice_hash_of(&good[..good.len() - 1])
        ],
        [None; 4]
    );
    other = good;
    other[NOTICE_LEN - 1] ^= 1;
    assert_ne!(notice_hash_of(&other), notice_hash_of(&good));
}

#[test]
fn resignation_line_round_trips_and_can_be_withdrawn() {
    let one = Resignation {
        interface: "eth0.100".to_owned(),
        source: "fe80::1".parse().expect("an address"),
        destination: "ff02::12".parse().expect("an address"),
        payload: vec![0x31, 51, 0, 0xff],
        mac: None,
    };
    let mac = Some(Mac([0, 0, 0x5e, 0, 2, 51]));
    let other = Resignation { payload: vec![0; RESIGNATION_MAX], mac, ..one.clone() };
    let both = lines::resign(&one) + &lines::resign(&other);
    assert_eq!(told(&both).resignations, BTreeSet::from([one.clone(), other.clone()]));
    assert_eq!(told(&(both + &lines::unresign(&one))).resignations, BTreeSet::from([other]));
    for nonsense in [
        "eth0",
        "eth0 10.0.0.1 10.0.0.2",
        "eth0 10.0.0.1 10.0.0.2 ",
        "eth0 10.0.0.1 10.0.0.2 0",
        "eth0 x y 00",
        "eth0 10.0.0.1 10.0.0.2 00 00005e0001",
        "eth0 10.0.0.1 10.0.0.2 00 x",
    ] {
        assert!(told(&format!("resign {nonsense}\n")).resignations.is_empty(), "{nonsense}");
    }
    let many: String =
        (0..500_u16).map(|count| format!("resign eth0 10.0.0.1 10.0.0.2 {count:04x}\n")).collect();
    assert_eq!(told(&many).resignations.len(), RESIGNATIONS_MAX);
}

#[test]
fn links_are_registered_and_share_the_limit_with_addresses() {
    let one = "link cyg4-51-2\nlink cyg6-51-2\nunlink cyg6-51-2\nlink\nunlink\n";
    assert_eq!(told(one).links, BTreeSet::from(["cyg4-51-2".to_owned()]));
    let many: String =
        (0..2000_u16).map(|count| format!("hold {count} 10.0.0.1\nlink cyg4-51-{count}\n")).collect();
    let told = told(&many);
    assert_eq!(told.held.len() + told.links.len(), HELD_MAX);
}

fn line() -> impl Strategy<Value = String> {
    let held = (0..4_u32, prop::sample::select(vec!["10.0.0.1", "10.0.0.2", "fd00::1"]));
    prop_oneof![
        held.clone().prop_map(|(interface, address)| format!("hold {interface} {address}\n")),
        held.prop_map(|(interface, address)| format!("release {interface} {address}\n")),
        (0..3_u32).prop_map(|time| format!("lease {time}\n")),
        "[a-z0-9 .:]{0,100}\n",
        "(un)?resign eth0 10.0.0.1 10.0.0.[23] (00){0,2}[0-9a-g]{0,3}\n",
        "word [0-9a-f]{64} 10.0.0.1:7300( 10.0.0.2:7300){0,3}\n",
        Just(BYE.to_owned()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
        let mut heard = GuardState::default();
        heard.receive(&bytes);
        prop_assert!(heard.held.len() <= HELD_MAX);
    }

    #[test]
    fn the_pieces_in_which_lines_arrive_do_not_matter(
        lines in prop::collection::vec(line(), 0..20), size in 1..50_usize
    ) {
        let text = lines.concat();
        let mut pieces = GuardState::default();
        text.as_bytes().chunks(size).for_each(|piece| pieces.receive(piece));
        prop_assert_eq!(pieces, told(&text));
    }
}
