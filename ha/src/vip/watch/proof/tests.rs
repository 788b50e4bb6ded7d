use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::auth::AuthMode;
use cygnet_base::vip::{Protocol, VipSettings};
use cygnet_netlink::wire::trailer::{Key, Stamp};
use cygnet_netlink::wire::vrrp::{Advertisement, Auth, ChecksumForm, Version};
use cygnet_netlink::wire::{Mac, ip};

use super::*;
use crate::vip::watch::{Observation, WatchEvent, WatchSettings, Watcher};

const A: [u8; 4] = [192, 0, 2, 1];
const B: [u8; 4] = [192, 0, 2, 2];
const GROUP: [u8; 4] = [224, 0, 0, 18];
/// The time of day at the origin.
const NOON: Duration = Duration::from_secs(1_764_331_200);

fn key(id: u8) -> Key {
    Key::new(id, &[id; 32]).unwrap()
}

fn auth(mode: AuthMode, freshness: Freshness) -> AuthSettings {
    AuthSettings { mode, freshness, keys: vec![key(1), key(2)], send: 1 }
}

fn settings(auth: Option<AuthSettings>) -> WatchSettings {
    let vip = VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![[192, 0, 2, 100].into()]);
    WatchSettings::of(&VipSettings { auth, ..vip })
}

fn watcher(mode: AuthMode, freshness: Freshness) -> Watcher {
    let mut watcher = Watcher::new(Vec::new(), vec![settings(Some(auth(mode, freshness)))]);
    watcher.timeout(Time::ZERO);
    watcher.clock(Time::ZERO, NOON);
    watcher
}

fn enforcing() -> Watcher {
    watcher(AuthMode::Enforce, Freshness::Time { window_s: 5 })
}

fn at(ms: u64) -> Time {
    Time::ZERO + Duration::from_millis(ms)
}

fn advert(priority: u8) -> Advertisement {
    Advertisement {
        version: Version::V3,
        vrid: 51,
        priority,
        interval_cs: 100,
        addresses: vec![[192, 0, 2, 100].into()],
        auth: Auth::None,
        checksum: ChecksumForm::PseudoHeader,
    }
}

fn packet(source: [u8; 4], payload: &[u8]) -> Vec<u8> {
    let (source, destination) = (source.into(), GROUP.into());
    let packet = ip::Packet { source, destination, hop_limit: 255, protocol: 112, payload };
    packet.emit(0xc0, &mut [0; 256]).unwrap().to_vec()
}

fn signed(source: [u8; 4], priority: u8, key: &Key, stamp: Stamp) -> Vec<u8> {
    packet(source, &advert(priority).emit_signed(source.into(), GROUP.into(), key, stamp).unwrap())
}

/// Signed under key 1, this long after noon by the sender's clock.
fn good(source: [u8; 4], ms: u64) -> Vec<u8> {
    signed(source, 150, &key(1), Stamp::at(NOON + Duration::from_millis(ms)))
}

fn unsigned(source: [u8; 4]) -> Vec<u8> {
    packet(source, &advert(150).emit(source.into(), GROUP.into()))
}

fn told(heard: &Observation) -> Vec<(&'static str, Severity)> {
    let anomaly = |event: &WatchEvent| {
        matches!(event, WatchEvent::Anomaly { .. }).then(|| (event.name(), event.severity()))
    };
    heard.events.iter().filter_map(anomaly).collect()
}

impl Watcher {
    fn takes(&mut self, ms: u64, packet: &[u8]) -> Observation {
        self.packet(at(ms), Mac([2, 0, 0, 0, 0, packet[15]]), packet)
    }

    fn refuses(&mut self, ms: u64, packet: &[u8]) -> Reason {
        let before = self.router(0).holder;
        let heard = self.takes(ms, packet);
        assert_eq!(heard.valid, None);
        assert_eq!(self.router(0).holder, before, "it has moved a timer");
        heard.discarded.unwrap()
    }
}

#[test]
fn fresh_signed_advert_is_accepted_under_each_key() {
    let mut watcher = enforcing();
    for (ms, id) in [(0, 1), (1000, 2), (2000, 1)] {
        let stamp = Stamp::at(NOON + Duration::from_millis(ms));
        let heard = watcher.takes(ms, &signed(A, 150, &key(id), stamp));
        assert!(heard.valid.is_some(), "{:?}", heard.discarded);
        assert_eq!(told(&heard), []);
        assert_eq!(watcher.router(0).holder.unwrap().heard, at(ms));
    }
}

#[test]
fn badly_signed_advert_is_discarded_with_its_reason() {
    let mut watcher = enforcing();
    watcher.takes(0, &good(A, 0));
    assert_eq!(watcher.refuses(100, &unsigned(A)), Reason::AuthMissing);
    let stamp = Stamp::at(NOON + Duration::from_millis(200));
    assert_eq!(watcher.refuses(200, &signed(A, 150, &key(3), stamp)), Reason::AuthUnknownKey { id: 3 });
    let other = Key::new(1, &[9; 32]).unwrap();
    assert_eq!(watcher.refuses(300, &signed(A, 150, &other, stamp)), Reason::AuthHmac { id: 1 });
    let mut reserved = good(A, 200);
    let bit = reserved.len() - 25;
    reserved[bit] = 1;
    assert_eq!(watcher.refuses(400, &reserved), Reason::AuthMalformed);
    // Another source, in the IP header and in the checksum of the message: what is signed is bound to A.
    let mut stolen = good(A, 500);
    stolen[15] = 2;
    let own = packet(B, &advert(150).emit(B.into(), GROUP.into()));
    stolen[..own.len()][10..12].copy_from_slice(&own[10..12]);
    stolen[26..28].copy_from_slice(&own[26..28]);
    let rest = stolen[20..].to_vec();
    assert_eq!(watcher.refuses(500, &packet(B, &rest)), Reason::AuthHmac { id: 1 });
    let counted: Vec<&str> = watcher.router(0).discarded.keys().copied().collect();
    assert_eq!(counted, ["auth-hmac", "auth-malformed", "auth-missing", "auth-unknown-key"]);
}

#[test]
fn recent_and_old_replays_are_discarded() {
    let mut watcher = enforcing();
    let first = good(A, 0);
    watcher.takes(0, &first);
    assert_eq!(watcher.refuses(1, &first), Reason::AuthReplay);
    watcher.takes(1000, &good(A, 1000));
    assert_eq!(watcher.refuses(1100, &first), Reason::AuthReplay);
    watcher.takes(59_000, &good(A, 59_000));
    assert_eq!(watcher.refuses(60_000, &first), Reason::AuthReplay);
    assert_eq!(watcher.router(0).discarded["auth-replay"], 3);
}

#[test]
fn wrong_clock_raises_an_alert_with_its_remedy() {
    for (sent, received, ahead_s) in [(0, 6000, -6), (9000, 1000, 8)] {
        let mut watcher = enforcing();
        let heard = watcher.takes(received, &good(A, sent));
        assert_eq!(heard.discarded, Some(Reason::AuthClock { ahead_s, window_s: 5 }));
        assert_eq!(told(&heard), [("auth-clock", Severity::Alert)]);
        let alert = heard.events.iter().find(|event| event.name() == "auth-clock");
        let text = alert.unwrap().to_string();
        let side = if ahead_s < 0 { "6 s behind" } else { "8 s ahead of" };
        assert!(text.contains(side) && text.contains("NTP"), "{text}");
        assert_eq!(watcher.refuses(received, &good(A, sent)), Reason::AuthReplay);
    }
}

#[test]
fn clock_drift_is_reported_before_it_exceeds_the_window() {
    let mut watcher = enforcing();
    assert_eq!(told(&watcher.takes(2000, &good(A, 0))), []);
    let heard = watcher.takes(6000, &good(A, 3000));
    assert!(heard.valid.is_some());
    assert_eq!(told(&heard), [("clock-drift", Severity::Warning)]);
}

#[test]
fn corrected_clock_is_accepted_at_once() {
    let mut watcher = enforcing();
    // Four seconds ahead, then more than the window; then right.
    assert!(watcher.takes(0, &good(A, 4000)).valid.is_some());
    let refused = watcher.takes(10_000, &good(A, 20_000)).discarded;
    assert_eq!(refused, Some(Reason::AuthClock { ahead_s: 10, window_s: 5 }));
    assert!(watcher.takes(11_000, &good(A, 11_000)).valid.is_some());
    // Our own, set back: what was accepted under the wrong one does not stand in the way.
    watcher.clock(at(12_000), NOON - Duration::from_secs(3600));
    let stamp = Stamp::at(NOON - Duration::from_secs(3600));
    assert!(watcher.takes(12_000, &signed(A, 150, &key(1), stamp)).valid.is_some());
}

#[test]
fn wrong_clock_of_a_peer_with_known_time_alerts_but_is_accepted() {
    let mut watcher = enforcing();
    watcher.clock_of(A.into(), -3_600_400);
    let hour = Duration::from_secs(3600);
    let behind = |ms| signed(A, 150, &key(1), Stamp::at(NOON + Duration::from_millis(ms) - hour));
    let heard = watcher.takes(1000, &behind(1000));
    assert!(heard.valid.is_some(), "{:?}", heard.discarded);
    assert_eq!(told(&heard), [("clock-drift", Severity::Alert)]);
    assert!(
        heard.events.iter().any(|event| event.to_string().contains("3600 s behind")),
        "{:?}",
        heard.events
    );
    // A recording is one still, and so is another sender's clock.
    assert_eq!(watcher.refuses(1500, &behind(1000)), Reason::AuthReplay);
    let other = signed(B, 150, &key(1), Stamp::at(NOON - hour));
    assert_eq!(watcher.refuses(1600, &other), Reason::AuthClock { ahead_s: -3601, window_s: 5 });
    // After its clock is corrected, the peer is accepted before it has reported that.
    assert!(watcher.takes(2000, &good(A, 2000)).valid.is_some());
}

#[test]
fn peers_with_known_time_stay_accepted_after_our_clock_steps() {
    let mut watcher = enforcing();
    watcher.clock_of(A.into(), 0);
    assert!(watcher.takes(0, &good(A, 0)).valid.is_some());
    watcher.clock(at(50), NOON + Duration::from_secs(86_400));
    assert!(watcher.takes(50, &good(A, 50)).valid.is_some());
    assert_eq!(watcher.refuses(60, &good(B, 60)), Reason::AuthClock { ahead_s: -86_400, window_s: 5 });
    watcher.clock(at(100), NOON + Duration::from_millis(100));
    assert!(watcher.takes(100, &good(A, 100)).valid.is_some());
}

#[test]
fn monotonic_freshness_ignores_clocks_and_rejects_replays() {
    let mut watcher = watcher(AuthMode::Enforce, Freshness::Monotonic);
    assert!(watcher.takes(0, &good(A, 1_000_000)).valid.is_some());
    assert!(watcher.takes(1000, &good(A, 1_001_000)).valid.is_some());
    assert_eq!(watcher.refuses(2000, &good(A, 1_000_000)), Reason::AuthReplay);
    assert!(watcher.takes(3000, &good(B, 0)).valid.is_some(), "each sender has its own order");
}

#[test]
fn migration_modes_accept_all_adverts_and_report_what_enforce_would_discard() {
    for mode in [AuthMode::Permissive, AuthMode::ReceiveOnly] {
        let mut watcher = watcher(mode, Freshness::Time { window_s: 5 });
        let other = Key::new(1, &[9; 32]).unwrap();
        let stamp = Stamp::at(NOON + Duration::from_secs(2));
        let cases = [
            (unsigned(A), "auth-missing", Severity::Info),
            (signed(A, 150, &other, stamp), "auth-hmac", Severity::Warning),
            (signed(A, 150, &key(3), stamp), "auth-unknown-key", Severity::Warning),
            (good(A, 90_000), "auth-clock", Severity::Warning),
        ];
        for (index, (packet, name, severity)) in cases.into_iter().enumerate() {
            let ms = index as u64 * 1000;
            let heard = watcher.takes(ms, &packet);
            assert!(heard.valid.is_some());
            assert_eq!(told(&heard), [(name, severity)]);
            assert_eq!(watcher.router(0).holder.unwrap().heard, at(ms));
            assert!(
                watcher.router(0).anomalies.iter().any(|(known, tally)| known == name && tally.count == 1)
            );
        }
        assert!(watcher.router(0).discarded.is_empty());
    }
}

#[test]
fn signatures_are_ignored_without_keys() {
    let mut watcher = Watcher::new(Vec::new(), vec![settings(None)]);
    let heard = watcher.takes(0, &good(A, 0));
    assert!(heard.valid.is_some());
    assert_eq!(told(&heard), []);
}

#[test]
fn key_change_keeps_the_holder_and_the_replay_state() {
    let mut watcher = enforcing();
    let first = good(A, 0);
    watcher.takes(0, &first);
    let keys = vec![key(2)];
    let new = AuthSettings { keys, send: 2, ..auth(AuthMode::Enforce, Freshness::Time { window_s: 5 }) };
    watcher.configure(Vec::new(), vec![settings(Some(new))]);
    assert_eq!(watcher.router(0).holder.unwrap().heard, at(0));
    assert_eq!(watcher.refuses(100, &first), Reason::AuthUnknownKey { id: 1 });
    // Other addresses make another router, but a replay is one all the same.
    let other = WatchSettings {
        addresses: vec![[192, 0, 2, 101].into()],
        ..settings(Some(auth(AuthMode::Enforce, Freshness::Time { window_s: 5 })))
    };
    watcher.configure(Vec::new(), vec![other]);
    assert_eq!(watcher.router(0).holder, None);
    assert_eq!(watcher.refuses(200, &first), Reason::AuthReplay);
}

#[test]
fn senders_are_bounded_and_forged_ones_are_not_stored() {
    let mut watcher = enforcing();
    let first = good(A, 0);
    watcher.takes(0, &first);
    let forger = Key::new(1, &[9; 32]).unwrap();
    for last in 10..60 {
        let source = [192, 0, 2, last];
        let stamp = Stamp::at(NOON + Duration::from_millis(last.into()));
        watcher.takes(u64::from(last), &signed(source, 1, &forger, stamp));
    }
    assert_eq!(watcher.refuses(100, &first), Reason::AuthReplay);
    for last in 0..40 {
        let stamp = Stamp::at(NOON + Duration::from_millis(100));
        watcher.takes(200, &signed([192, 0, 2, 100 + last], 1, &key(1), stamp));
    }
    assert_eq!(watcher.routers[0].proofs.marks.len(), SIGNED_SENDERS_MAX);
}

#[test]
fn debug_output_hides_secrets() {
    let text = format!("{:?}", settings(Some(auth(AuthMode::Enforce, Freshness::Monotonic))));
    assert!(text.contains("keys: [Key(1), Key(2)]"), "{text}");
}
