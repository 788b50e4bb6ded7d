//! Tests of the check for unsupported settings. The driver at work is tested in `tests/suite/vip.rs`, in network
//! namespaces.

use cygnet_base::vip::auth::{AuthMode, AuthSettings, Freshness};
use cygnet_netlink::wire::trailer::Key;

use super::*;

fn settings() -> VipSettings {
    VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![IpAddr::from([192, 0, 2, 100])])
}

#[test]
fn unsupported_settings_are_refused_with_a_remedy() {
    let own = VipSettings { virtual_mac: true, priority: 255, ..settings() };
    let alone = VipSettings { virtual_mac: true, interface: "lo".into(), ..settings() };
    for (case, hint) in [(own, "use 1 to 254"), (alone, "name an Ethernet interface")] {
        let why = supported(&case).expect_err("it cannot be held");
        assert!(why.contains(hint), "{why}");
        assert_eq!(supported(&VipSettings { mode: Mode::Watch, ..case }), Ok(()));
    }
    let carp = VipSettings { protocol: Protocol::Carp, password: Some("secret".into()), ..settings() };
    assert_eq!(supported(&carp), Ok(()));
}

#[test]
fn address_count_is_limited_by_the_mtu() {
    let with = |count: u16, is_ipv4: bool| {
        let address = |number: u16| match is_ipv4 {
            true => IpAddr::from([10, 0, (number >> 8) as u8, number as u8]),
            false => IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, number]),
        };
        // The interface does not exist, so Ethernet's MTU applies.
        VipSettings {
            interface: "not-there".into(),
            addresses: (1..=count).map(address).collect(),
            ..settings()
        }
    };
    assert_eq!(supported(&with(255, true)), Ok(()));
    assert_eq!(supported(&VipSettings { protocol: Protocol::Vrrp2, ..with(255, true) }), Ok(()));
    // 40 bytes of IPv6, 8 of VRRP, and 90 x 16.
    assert_eq!(supported(&with(90, false)), Ok(()));
    let why = supported(&with(91, false)).expect_err("too long");
    assert!(why.contains("on not-there carries 90 (MTU 1500)"), "{why}");
}

#[test]
fn missing_signing_key_is_refused_in_hold_and_watch_mode() {
    let keys = vec![Key::new(1, &[1; 32]).expect("a key")];
    let good = AuthSettings { mode: AuthMode::Enforce, freshness: Freshness::Monotonic, keys, send: 1 };
    for mode in [Mode::Hold, Mode::Watch] {
        let with = |auth| supported(&VipSettings { mode, auth: Some(auth), ..settings() });
        assert_eq!(with(good.clone()), Ok(()));
        assert_eq!(with(AuthSettings { send: 3, ..good.clone() }), Err("there is no key 3".to_owned()));
    }
}

fn router(name: &str, address: [u8; 4], id: u8) -> VipSettings {
    VipSettings::new(name, "eth0", Protocol::Vrrp3, id, vec![IpAddr::from(address)])
}

#[test]
fn conflicting_routers_are_refused() {
    let www = router("www", [192, 0, 2, 100], 51);
    let reason = |other: &VipSettings| conflict(other, &www).unwrap_or_default();
    assert!(reason(&router("www", [192, 0, 2, 101], 52)).contains("of this name"));
    assert!(
        reason(&router("mail", [192, 0, 2, 100], 52)).contains("`www` has the address 192.0.2.100 on eth0")
    );
    assert!(reason(&router("mail", [192, 0, 2, 101], 51)).contains("`www` has the identifier 51 on eth0"));
    let version_2 = VipSettings { protocol: Protocol::Vrrp2, ..router("mail", [192, 0, 2, 101], 51) };
    assert!(reason(&version_2).contains("identifier 51"), "the versions share their numbers");
}

#[test]
fn routers_without_a_conflict_are_accepted() {
    let www = router("www", [192, 0, 2, 100], 51);
    let mail = router("mail", [192, 0, 2, 101], 52);
    assert_eq!(conflict(&mail, &www), None);
    let elsewhere = VipSettings { name: "inner".into(), interface: "eth1".into(), ..www.clone() };
    assert_eq!(conflict(&elsewhere, &www), None);
    let v6 = VipSettings {
        name: "six".into(),
        addresses: vec![IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 5, 1])],
        ..www.clone()
    };
    assert_eq!(conflict(&v6, &www), None);
    let both = [v6.addresses.clone(), vec![IpAddr::from([192, 0, 2, 101])]].concat();
    let both = VipSettings { name: "both".into(), addresses: both, ..www.clone() };
    assert!(conflict(&both, &www).is_some_and(|why| why.contains("identifier 51")), "they share IPv4");
}
