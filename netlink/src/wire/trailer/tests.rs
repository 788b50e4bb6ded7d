use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::wire::vrrp::{Advertisement, Auth, ChecksumForm, Version, signed};

const A: [u8; 4] = [192, 0, 2, 1];
const GROUP: [u8; 4] = [224, 0, 0, 18];
const KEY_64: &[u8; 64] = b"a key of sixty-four bytes, as long as a block of SHA-256 will be";

fn key(id: u8) -> Key {
    let secret: Vec<u8> = (0..32).collect();
    Key::new(id, &secret).unwrap()
}

fn hex(text: &str) -> [u8; LENGTH] {
    std::array::from_fn(|i| u8::from_str_radix(&text[2 * i..2 * i + 2], 16).unwrap())
}

fn v3(addresses: &[&str]) -> Advertisement {
    Advertisement {
        version: Version::V3,
        vrid: 51,
        priority: 150,
        interval_cs: 10,
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        auth: Auth::None,
        checksum: ChecksumForm::PseudoHeader,
    }
}

fn v2() -> Advertisement {
    let (version, auth) = (Version::V2, Auth::Simple(*b"s3cret12"));
    let checksum = ChecksumForm::Message;
    Advertisement { version, auth, interval_cs: 100, checksum, ..v3(&["192.0.2.100", "192.0.2.101"]) }
}

fn v6() -> Advertisement {
    Advertisement { priority: 100, interval_cs: 100, ..v3(&["fe80::5:1", "2001:db8::100"]) }
}

/// Test vectors: advertisement, source, destination, key, stamp, trailer. Computed with Python's hmac module,
/// following keepalived's source.
fn cases() -> [(Advertisement, IpAddr, IpAddr, Key, Stamp, [u8; LENGTH]); 3] {
    let (a, group) = (A.into(), GROUP.into());
    let (b6, group6) = ("fe80::ff:fe00:2".parse().unwrap(), "ff02::12".parse().unwrap());
    let long = Key::new(255, KEY_64).unwrap();
    let hmacs = [
        "01010000692980008000000384b76fdab886bb425c69c69ce2d3512a",
        "01ff00006929800000000000d4ecb330affe900af54933dae7e92826",
        "01070000fffffffffffffffff9f5f954a36a2aa309bf4d8fbe8bfb23",
    ]
    .map(hex);
    [
        (v3(&["192.0.2.100"]), a, group, key(1), Stamp(0x6929_8000_8000_0003), hmacs[0]),
        (v2(), a, group, long, Stamp(0x6929_8000_0000_0000), hmacs[1]),
        (v6(), b6, group6, key(7), Stamp(u64::MAX), hmacs[2]),
    ]
}

#[test]
fn a_signed_advertisement_is_the_message_and_the_trailer_of_an_independent_hmac() {
    for (advertisement, source, destination, key, stamp, expected) in cases() {
        let bytes = advertisement.emit_signed(source, destination, &key, stamp).unwrap();
        let (message, trailer) = signed(&bytes, source);
        assert_eq!(trailer, Some(&expected));
        assert_eq!(Trailer::parse(&expected).map(|trailer| trailer.emit()), Some(expected));
        let trailer = Trailer::parse(&expected).unwrap();
        assert_eq!((trailer.key, trailer.stamp), (key.id(), stamp));
        assert!(trailer.verify(&key, source, message));
        assert_eq!(Advertisement::parse(&bytes, source, destination), Ok(advertisement));
    }
}

#[test]
fn the_checksum_covers_the_message_alone_over_ipv4_and_all_of_it_over_ipv6() {
    let [(v3, a, group, key, stamp, _), _, (v6, b6, group6, ..)] = cases();
    let plain = v3.emit(a, group);
    assert_eq!(v3.emit_signed(a, group, &key, stamp).unwrap()[..plain.len()], plain);
    let bytes =
        v6.emit_signed(b6, group6, &Key::new(7, &(0..32).collect::<Vec<_>>()).unwrap(), Stamp(u64::MAX));
    assert_eq!(bytes.unwrap()[CHECKSUM], [0x6c, 0x7c]);
}

#[test]
fn another_key_source_message_or_trailer_does_not_pass() {
    for (advertisement, source, destination, key, stamp, expected) in cases() {
        let bytes = advertisement.emit(source, destination);
        let trailer = Trailer::parse(&expected).unwrap();
        assert!(trailer.verify(&key, source, &bytes));
        let other = Key::new(key.id(), &[7; 32]).unwrap();
        assert!(!trailer.verify(&other, source, &bytes));
        let other_id = Key::new((key.id() - 1) | 0x10, key.secret()).unwrap();
        assert!(!trailer.verify(&other_id, source, &bytes));
        assert!(!trailer.verify(&key, [192, 0, 2, 2].into(), &bytes));
        let later = Trailer { stamp: stamp.next(), ..trailer };
        assert!(!later.verify(&key, source, &bytes));
        for at in (0..bytes.len()).filter(|at| !CHECKSUM.contains(at)) {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert!(!trailer.verify(&key, source, &changed), "byte {at}");
        }
        // Senders over IPv6 leave the checksum to the kernel.
        let mut summed = bytes;
        summed[CHECKSUM].fill(0x77);
        assert!(trailer.verify(&key, source, &summed));
    }
}

#[test]
fn another_type_and_reserved_bits_are_refused() {
    let (.., good) = cases()[0].clone();
    for (at, value) in [(field::TYPE, 2), (2, 1), (3, 0x80)] {
        let mut bad = good;
        bad[at] = value;
        assert_eq!(Trailer::parse(&bad), None);
    }
}

#[test]
fn a_key_has_an_identifier_and_32_to_64_bytes() {
    assert_eq!(Key::new(0, &[1; 32]), Err(KeyError::Id));
    assert_eq!(Key::new(1, &[1; 31]), Err(KeyError::Length(31)));
    assert_eq!(Key::new(1, &[1; 65]), Err(KeyError::Length(65)));
    assert_eq!(KeyError::Length(31).to_string(), "the key has 31 bytes, not 32 to 64");
    assert_ne!(Key::new(1, &[1; 32]), Key::new(1, &[1; 33]));
    assert_ne!(Key::new(1, &[1; 32]), Key::new(2, &[1; 32]));
    assert_eq!(Key::new(1, &[1; 32]), Key::new(1, &[1; 32]));
}

#[test]
fn a_key_is_never_shown() {
    assert_eq!(format!("{:?}", Key::new(3, KEY_64)), "Ok(Key(3))");
}

#[test]
fn stamps_are_seconds_a_fraction_and_a_counter() {
    let utc = Duration::new(0x6929_8000, 500_000_000);
    assert_eq!(Stamp::at(utc), Stamp(0x6929_8000_8000_0000));
    assert_eq!(Stamp::at(utc).next(), Stamp(0x6929_8000_8000_0001));
    assert_eq!(Stamp::at(utc).ahead_s(utc), 0);
    assert_eq!(Stamp::at(utc + Duration::from_secs(9)).ahead_s(utc), 9);
    assert_eq!(Stamp::at(utc).ahead_s(utc + Duration::from_secs(9)), -9);
}

#[test]
fn stamps_stay_in_order_where_the_seconds_wrap() {
    let last = Duration::new(u64::from(u32::MAX), 999_999_999);
    let first = last + Duration::from_nanos(1);
    assert_eq!(Stamp::at(first), Stamp(0));
    assert!(Stamp::at(first).is_after(Stamp::at(last)));
    assert!(!Stamp::at(last).is_after(Stamp::at(first)));
    assert!(!Stamp::at(last).is_after(Stamp::at(last)));
    assert_eq!(Stamp::at(first).ahead_s(last), 1);
}

proptest! {
    #[test]
    fn one_flipped_bit_of_a_trailer_never_passes(
        stamp: u64,
        secret in vec(any::<u8>(), KEY_BYTES_MIN..=KEY_BYTES_MAX),
        bit in 0..LENGTH * 8,
    ) {
        let key = Key::new(9, &secret).unwrap();
        let message = v3(&["192.0.2.100"]).emit(A.into(), GROUP.into());
        let mut bytes = Trailer::sign(&key, Stamp(stamp), A.into(), &message).unwrap().emit();
        let good = Trailer::parse(&bytes).unwrap();
        prop_assert!(good.verify(&key, A.into(), &message));
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(Trailer::parse(&bytes).is_none_or(|bad| !bad.verify(&key, A.into(), &message)));
    }
}
