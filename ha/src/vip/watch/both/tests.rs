use std::time::Duration;

use cygnet_base::vip::{Protocol, VipSettings};
use cygnet_netlink::wire::{Mac, carp, ip};

use super::*;
use crate::vip::watch::{Observation, Reason};

/// The virtual MAC, from which all BSD hosts send.
const MAC: Mac = Mac([0, 0, 0x5e, 0, 1, 51]);
const A: [&str; 2] = ["192.0.2.1", "fe80::1"];
const B: [&str; 2] = ["192.0.2.2", "fe80::2"];

fn address(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn watcher() -> Watcher {
    let addresses = vec![address("2001:db8::100"), address("192.0.2.100")];
    let vip = VipSettings::new("www", "eth0", Protocol::Carp, 51, addresses);
    let settings = WatchSettings { password: Some("secret".into()), ..WatchSettings::of(&vip) };
    let mut watcher = Watcher::new(Vec::new(), vec![settings]);
    watcher.timeout(Time::ZERO);
    watcher
}

fn at(ms: u64) -> Time {
    Time::ZERO + Duration::from_millis(ms)
}

impl Watcher {
    fn hear_carp_over(&mut self, ms: u64, source: &str, advskew: u8, counter: u64) -> Observation {
        let (vhid, authlen, demote, advbase, hmac) = (51, carp::AUTHLEN, 0, 1, [0; 20]);
        let mut advert = carp::Advertisement { vhid, advskew, authlen, demote, advbase, counter, hmac };
        let addresses = [address("192.0.2.100"), address("2001:db8::100")];
        advert.sign("secret", &addresses).expect("SHA-1");
        let source = address(source);
        let destination = address(if source.is_ipv4() { "224.0.0.18" } else { "ff02::12" });
        let payload = &advert.emit();
        let packet = ip::Packet { source, destination, hop_limit: 255, protocol: 112, payload };
        let bytes = packet.emit(0xc0, &mut [0; 256]).expect("it fits").to_vec();
        self.packet(at(ms), MAC, &bytes)
    }

    fn holds(&self) -> Option<IpAddr> {
        self.router(0).holder.map(|holder| holder.source)
    }
}

#[test]
fn dual_stack_host_is_one_holder_and_reported_once() {
    let mut watcher = watcher();
    let mut told = Vec::new();
    for second in 0..3 {
        for (source, counter) in A.into_iter().zip([1, 2]) {
            let heard = watcher.hear_carp_over(second * 1000, source, 0, second * 2 + counter);
            assert_eq!((heard.discarded, heard.valid.map(|valid| valid.router)), (None, Some(0)));
            told.extend(heard.events);
        }
    }
    assert!(matches!(told[..], [WatchEvent::Appeared { .. }]), "{told:?}");
    assert_eq!((watcher.holds(), watcher.router(0).valid), (Some(address(A[0])), 6));
    // Another takes over, and dies.
    told = B.iter().flat_map(|source| watcher.hear_carp_over(3000, source, 0, 100).events).collect();
    assert!(matches!(told[..], [WatchEvent::SecondHolder { .. }]), "{told:?}");
    told = watcher.timeout(at(30_000));
    let gone = told.iter().filter(|event| matches!(event, WatchEvent::TimedOut { .. })).count();
    assert_eq!((gone, watcher.holds()), (1, None), "{told:?}");
}

#[test]
fn holder_that_advertises_over_ipv6_alone_is_detected() {
    let mut watcher = watcher();
    for second in 0..10 {
        assert_eq!(watcher.hear_carp_over(second * 1000, A[1], 0, second).discarded, None);
    }
    assert_eq!(watcher.get(0).and_then(|view| view.holder).map(|holder| holder.source), Some(address(A[1])));
}

#[test]
fn counter_continued_from_the_other_family_is_accepted_and_an_old_one_is_not() {
    let mut watcher = watcher();
    // FreeBSD after a split: A has counted on by itself, and now goes on from B's counter.
    for counter in [11, 13, 15] {
        watcher.hear_carp_over(counter * 100, A[0], 0, counter);
    }
    watcher.hear_carp_over(1600, B[1], 100, 12);
    assert_eq!(watcher.hear_carp_over(1700, A[0], 0, 13).discarded, None);
    assert_eq!(watcher.hear_carp_over(1800, A[0], 0, 11).discarded, Some(Reason::Replay));
}
