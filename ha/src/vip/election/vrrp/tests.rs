//! The transitions one by one, then properties; whole elections are in `simulated`.

use proptest::prelude::*;

use super::*;
use crate::vip::election::{CLAIM_RESPONSE_SPACING, ProtocolSettings, STALL_MIN};

mod retuned;
mod simulated;

const ADDRESS: IpAddr = four(100);
const LOW: IpAddr = four(1);
const OWN: IpAddr = four(5);
const HIGH: IpAddr = four(9);

const fn four(last: u8) -> IpAddr {
    IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, last))
}

fn settings(priority: u8) -> Settings {
    Settings {
        version: Version::V3,
        vrid: 51,
        addresses: vec![ADDRESS],
        source: OWN,
        priority,
        interval_cs: 100,
        preempt: true,
        preempt_delay: Duration::ZERO,
        auth: Auth::None,
        checksum: None,
    }
}

fn advert(priority: u8, interval_cs: u16) -> Advertisement {
    Advertisement {
        version: Version::V3,
        vrid: 51,
        priority,
        interval_cs,
        addresses: vec![ADDRESS],
        auth: Auth::None,
        checksum: ChecksumForm::Message,
    }
}

fn new(settings: Settings) -> Election {
    Election::new(ProtocolSettings::Vrrp(settings))
}

fn router(election: &Election) -> &Router {
    let ProtocolState::Vrrp(router) = &election.rules else { panic!("{election:?}") };
    router
}

fn ms(count: u64) -> Time {
    Time(count * 1_000_000)
}

fn backup(priority: u8) -> Election {
    let mut election = new(settings(priority));
    assert_eq!(election.start(Time::ZERO), [Action::BecomeStandby(Reason::Started)]);
    election
}

/// A election that became Active by its Active_Down_Timer, and the time of that.
fn active(priority: u8) -> (Election, Time) {
    let mut election = backup(priority);
    let due = election.poll_timeout().expect("a backup has a timer");
    let actions = election.timeout(due);
    assert!(matches!(&actions[..], [Action::BecomeActive(_), Action::Send(_)]), "{actions:?}");
    (election, due)
}

fn sent(actions: &[Action]) -> Vec<u8> {
    let priority = |action: &Action| match action {
        Action::Send(Message::Vrrp(advert)) => Some(advert.priority),
        _ => None,
    };
    actions.iter().filter_map(priority).collect()
}

#[test]
fn at_start_the_owner_is_active_at_once_and_others_wait() {
    let mut owner = new(settings(255));
    let actions = owner.start(Time::ZERO);
    assert_eq!(actions[0], Action::BecomeActive(Reason::Owner));
    assert_eq!(sent(&actions), [255]);
    assert_eq!(owner.poll_timeout(), Some(ms(1000)));
    // 3 x 1 s + 156/256 s.
    assert_eq!(backup(100).poll_timeout(), Some(Time(3_609_375_000)));
    assert!(owner.start(ms(1)).is_empty(), "a second start changes nothing");
}

#[test]
fn version_two_counts_in_whole_seconds_and_its_skew_does_not_follow_the_interval() {
    let two = |interval_cs| new(Settings { version: Version::V2, interval_cs, ..settings(100) });
    // RFC 3768 section 6.1: (256 - 100) / 256 s, and three intervals.
    assert_eq!(two(500).skew(), Duration::from_nanos(609_375_000));
    assert_eq!(two(500).down_interval(), Duration::from_nanos(15_609_375_000));
    assert_eq!(router(&two(150)).settings.interval_cs, 100, "what the field cannot say");
    assert_eq!(router(&two(30_000)).settings.interval_cs, 25_500);
}

#[test]
fn versions_ignore_each_other_and_version_two_keeps_its_own_interval() {
    let auth = Auth::Simple(*b"secret\0\0");
    let mut two = new(Settings { version: Version::V2, auth, ..settings(100) });
    two.start(Time::ZERO);
    let due = two.poll_timeout();
    assert!(two.advert(ms(500), HIGH, &advert(200, 100).into()).is_empty());
    assert_eq!(two.poll_timeout(), due, "version 3 restarts no timer of version 2");
    let heard = Advertisement { version: Version::V2, ..advert(200, 300) };
    two.advert(ms(500), HIGH, &heard.clone().into());
    assert_eq!(two.poll_timeout(), Some(Time(500_000_000 + 3_609_375_000)), "3 s are the other's business");
    let actions = two.timeout(two.poll_timeout().expect("a timer"));
    let [Action::BecomeActive(_), Action::Send(Message::Vrrp(sent))] = &actions[..] else {
        panic!("{actions:?}")
    };
    assert_eq!((sent.version, sent.auth), (Version::V2, auth));
}

#[test]
fn ipv6_tie_goes_to_the_higher_link_local_address_and_ipv4_is_ignored() {
    let six = |last: u16| IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, last]);
    let addresses = vec![IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100])];
    let mut election = new(Settings { source: six(5), addresses: addresses.clone(), ..settings(100) });
    election.start(Time::ZERO);
    let due = election.poll_timeout().expect("a timer");
    let message = election.timeout(due);
    let [Action::BecomeActive(_), Action::Send(Message::Vrrp(sent))] = &message[..] else {
        panic!("{message:?}")
    };
    assert_eq!(sent.addresses, addresses);
    let rival = Advertisement { addresses, ..advert(100, 100) };
    assert!(
        election.advert(due, HIGH, &rival.clone().into()).is_empty(),
        "another family is another virtual router"
    );
    election.advert(due, six(4), &rival.clone().into());
    assert_eq!(election.role(), Role::Active);
    let actions = election.advert(due, six(6), &rival.clone().into());
    assert_eq!(actions[0], Action::BecomeStandby(Reason::HigherAddress(six(6))));
}

#[test]
fn configured_checksum_form_overrides_the_received_one() {
    let fixed = Some(ChecksumForm::PseudoHeader);
    let mut election = new(Settings { checksum: fixed, ..settings(100) });
    election.start(Time::ZERO);
    election.advert(ms(1), HIGH, &advert(200, 100).into());
    let actions = election.timeout(election.poll_timeout().expect("a timer"));
    assert!(
        matches!(&actions[1], Action::Send(Message::Vrrp(sent)) if Some(sent.checksum) == fixed),
        "{actions:?}"
    );
}

#[test]
fn a_backup_takes_over_when_its_timer_fires_and_not_before() {
    let mut election = backup(100);
    let due = election.poll_timeout().expect("a timer");
    assert!(election.timeout(due - Duration::from_nanos(1)).is_empty());
    let actions = election.timeout(due);
    let waited = Duration::from_nanos(3_609_375_000);
    assert_eq!(actions[0], Action::BecomeActive(Reason::Silence { last: None, waited }));
    assert_eq!(sent(&actions), [100]);
    assert_eq!(election.poll_timeout(), Some(due + Duration::from_secs(1)));
}

#[test]
fn a_backup_adopts_the_interval_of_the_active_router() {
    let mut election = backup(100);
    assert!(election.advert(ms(500), LOW, &advert(150, 5).into()).is_empty());
    // 3 x 50 ms + 156/256 x 50 ms = 180.46875 ms.
    assert_eq!(election.poll_timeout(), Some(ms(500) + Duration::from_nanos(180_468_750)));
    let due = election.poll_timeout().expect("a timer");
    let actions = election.timeout(due);
    let reason = Reason::Silence { last: Some(LOW), waited: Duration::from_nanos(180_468_750) };
    assert_eq!(actions[0], Action::BecomeActive(reason));
    let Action::Send(Message::Vrrp(own)) = &actions[1] else { panic!("{actions:?}") };
    assert_eq!(own.interval_cs, 100, "as Active it advertises its own interval");
}

#[test]
fn advertised_interval_of_zero_is_ignored() {
    let mut election = backup(100);
    election.advert(ms(0), LOW, &advert(150, 0).into());
    assert_eq!(election.poll_timeout(), Some(Time(3_609_375_000)));
}

#[test]
fn a_backup_ignores_a_lower_priority_when_it_preempts() {
    let mut election = backup(100);
    let before = election.poll_timeout();
    assert!(election.advert(ms(3000), HIGH, &advert(99, 5).into()).is_empty());
    assert_eq!(election.poll_timeout(), before);
    let actions = election.timeout(before.expect("a timer"));
    assert_eq!(actions[0], Action::BecomeActive(Reason::Preempts { from: HIGH, priority: 99 }));
}

#[test]
fn a_backup_that_does_not_preempt_follows_a_lower_priority_unless_it_is_the_owner() {
    let mut election = new(Settings { preempt: false, ..settings(100) });
    election.start(Time::ZERO);
    election.advert(ms(3000), LOW, &advert(1, 100).into());
    assert_eq!(election.poll_timeout(), Some(ms(3000) + Duration::from_nanos(3_609_375_000)));
    election.set_priority(ms(3000), 255);
    let before = election.poll_timeout();
    election.advert(ms(3001), LOW, &advert(1, 100).into());
    assert_eq!(election.poll_timeout(), before, "priority 255 preempts always");
}

#[test]
fn a_backup_follows_a_lower_priority_for_its_delay_and_the_grace_and_then_preempts_it() {
    let preempt_delay = Duration::from_secs(4);
    let mut election = new(Settings { preempt_delay, ..settings(100) });
    election.set_grace(Duration::from_secs(6));
    election.start(Time::ZERO);
    for second in 1..=10 {
        election.advert(ms(second * 1000), LOW, &advert(50, 100).into());
        assert_eq!(election.poll_timeout(), Some(ms(second * 1000) + election.down_interval()));
    }
    // A better router restarts the delay.
    election.advert(ms(10_500), HIGH, &advert(150, 100).into());
    for second in 11..=20 {
        election.advert(ms(second * 1000), LOW, &advert(50, 100).into());
    }
    let followed = ms(20_000) + election.down_interval();
    assert_eq!(election.poll_timeout(), Some(followed));
    election.advert(ms(21_000), LOW, &advert(50, 100).into());
    assert_eq!(election.poll_timeout(), Some(followed), "the delay is over: its timer runs out");
    let actions = election.timeout(followed);
    assert_eq!(actions[0], Action::BecomeActive(Reason::Preempts { from: LOW, priority: 50 }));
    // Silence is not waited for any longer than without a delay.
    let mut election = new(Settings { preempt_delay, ..settings(100) });
    election.start(Time::ZERO);
    election.advert(ms(1000), LOW, &advert(50, 100).into());
    let due = election.poll_timeout().expect("a timer");
    assert_eq!(due, ms(1000) + election.down_interval());
    assert!(matches!(election.timeout(due)[0], Action::BecomeActive(Reason::Silence { .. })));
}

#[test]
fn a_backup_that_was_away_or_frozen_follows_a_lower_priority_for_the_whole_delay_again() {
    let preempt_delay = Duration::from_secs(60);
    let lower = advert(50, 100);
    let mut election = new(Settings { preempt_delay, ..settings(100) });
    election.start(Time::ZERO);
    election.advert(ms(1_000), LOW, &lower.clone().into());
    let follows_anew = |election: &mut Election, second: u64| {
        for second in second..second + 60 {
            election.advert(ms(second * 1_000), LOW, &lower.clone().into());
            let followed = Some(ms(second * 1_000) + election.down_interval());
            assert_eq!(election.poll_timeout(), followed, "it preempts at {second} s");
        }
        let due = election.poll_timeout();
        election.advert(ms((second + 60) * 1_000), LOW, &lower.clone().into());
        assert_eq!(election.poll_timeout(), due, "the delay is over");
    };
    election.stop("its link is away");
    election.start(ms(100_000));
    follows_anew(&mut election, 101);
    election.frozen(ms(200_000), Duration::from_secs(30));
    follows_anew(&mut election, 201);
}

#[test]
fn a_resignation_leaves_a_backup_its_skew_time_only() {
    let mut election = backup(100);
    election.advert(ms(100), LOW, &advert(150, 10).into());
    assert!(election.advert(ms(200), LOW, &advert(0, 10).into()).is_empty());
    // 156/256 of the Active router's 100 ms.
    let due = ms(200) + Duration::from_nanos(60_937_500);
    assert_eq!(election.poll_timeout(), Some(due));
    assert_eq!(election.timeout(due)[0], Action::BecomeActive(Reason::Resigned(LOW)));
}

#[test]
fn an_active_router_advertises_steadily_and_resigns_when_it_stops() {
    let (mut election, start) = active(100);
    let late = Duration::from_millis(7);
    for n in 1..=3u32 {
        let due = start + Duration::from_secs(1) * n;
        assert_eq!(election.poll_timeout(), Some(due), "lateness does not add up");
        assert_eq!(sent(&election.timeout(due + late)), [100]);
    }
    let actions = election.stop("the operator's wish");
    assert_eq!(actions[0], Action::BecomeDown(Reason::Withdrawn("the operator's wish".into())));
    assert_eq!(sent(&actions), [0]);
    assert_eq!(election.poll_timeout(), None);
}

#[test]
fn backup_stops_without_an_advert() {
    let actions = backup(100).stop("x");
    assert_eq!(actions, [Action::BecomeDown(Reason::Withdrawn("x".into()))]);
    assert!(new(settings(100)).stop("x").is_empty());
}

#[test]
fn lower_claim_triggers_an_announcement_and_an_advert() {
    let (mut election, start) = active(100);
    let before = election.poll_timeout();
    let actions = election.advert(start + Duration::from_millis(100), HIGH, &advert(99, 100).into());
    assert_eq!(actions[0], Action::Announce);
    assert_eq!(sent(&actions), [100]);
    assert_eq!(election.role(), Role::Active);
    assert_eq!(election.poll_timeout(), before, "its Adver_Timer runs on");
}

#[test]
fn resignation_triggers_an_advert_and_restarts_the_timer_of_an_active_router() {
    let (mut election, start) = active(100);
    let now = start + Duration::from_millis(100);
    let actions = election.advert(now, HIGH, &advert(0, 100).into());
    assert_eq!(actions[0], Action::Announce);
    assert_eq!(sent(&actions), [100]);
    assert_eq!(election.poll_timeout(), Some(now + Duration::from_secs(1)));
}

#[test]
fn claim_flood_gets_one_response_in_ten_milliseconds_including_the_last() {
    let (mut election, start) = active(100);
    let mut answers = 0;
    for step in 0..1000u32 {
        let now = start + Duration::from_micros(100) * step;
        answers += sent(&election.advert(now, LOW, &advert(99, 100).into())).len();
        answers += sent(&election.timeout(now)).len();
    }
    assert_eq!(answers, 10, "in 100 ms");
    let end = start + Duration::from_millis(100);
    assert_eq!(election.poll_timeout(), Some(end));
    assert_eq!(election.timeout(end)[0], Action::Announce);
    assert_eq!(election.poll_timeout(), Some(start + Duration::from_secs(1)));
}

#[test]
fn an_active_router_gives_way_to_a_higher_priority_and_repeats_its_claim() {
    let (mut election, start) = active(100);
    let now = start + Duration::from_millis(100);
    let actions = election.advert(now, LOW, &advert(101, 5).into());
    assert_eq!(actions[0], Action::BecomeStandby(Reason::Higher { to: LOW, priority: 101 }));
    assert_eq!(sent(&actions), [100]);
    assert_eq!(election.poll_timeout(), Some(now + Duration::from_nanos(180_468_750)));
}

#[test]
fn between_equal_priorities_the_higher_address_wins() {
    let (mut election, start) = active(100);
    let answered = election.advert(start, LOW, &advert(100, 100).into());
    assert_eq!(sent(&answered), [100]);
    assert_eq!(election.role(), Role::Active);
    let own = election.advert(start + Duration::from_millis(50), OWN, &advert(100, 100).into());
    assert_eq!(sent(&own), [100], "a copy of our own address does not win");
    let actions = election.advert(start + Duration::from_millis(100), HIGH, &advert(100, 100).into());
    assert_eq!(actions[0], Action::BecomeStandby(Reason::HigherAddress(HIGH)));
}

#[test]
fn new_priority_is_advertised_at_once_and_updates_the_skew() {
    let (mut election, start) = active(200);
    assert_eq!(sent(&election.set_priority(start, 50)), [50]);
    assert!(election.set_priority(start, 50).is_empty());
    let mut waiting = backup(100);
    waiting.set_priority(ms(100), 200);
    assert_eq!(waiting.poll_timeout(), Some(Time(3_218_750_000)), "3 s + 56/256 s since the start");
}

#[test]
fn an_active_router_that_was_frozen_listens_for_one_interval_before_it_claims_anything() {
    let (mut election, start) = active(100);
    let due = start + Duration::from_secs(1);
    let mut in_time = election.clone();
    assert_eq!(sent(&in_time.timeout(due + Duration::from_nanos(3_609_375_000))), [100], "late, not frozen");

    let woke = due + Duration::from_nanos(3_609_375_001);
    assert!(election.timeout(woke).is_empty());
    assert_eq!(election.poll_timeout(), Some(woke + Duration::from_secs(1)));
    let mut alone = election.clone();
    let actions = alone.timeout(woke + Duration::from_secs(1));
    assert_eq!(actions[0], Action::Announce, "nobody took over: it goes on, and says so to the hosts");
    assert_eq!(sent(&actions), [100]);
    assert_eq!(alone.role(), Role::Active);
    assert_eq!(sent(&alone.timeout(woke + Duration::from_secs(2))), [100]);

    let actions = election.advert(woke + Duration::from_millis(500), LOW, &advert(50, 100).into());
    let late = Duration::from_nanos(3_609_375_001);
    assert_eq!(
        actions[0],
        Action::BecomeStandby(Reason::Stalled { late }),
        "somebody took over, whoever it is"
    );
    assert_eq!(sent(&actions), [0]);
}

#[test]
fn scheduling_delay_does_not_count_as_a_freeze() {
    let mut election = new(Settings { interval_cs: 1, ..settings(100) });
    election.start(Time::ZERO);
    let start = election.poll_timeout().expect("a timer");
    election.timeout(start);
    let late = election.poll_timeout().expect("a timer") + STALL_MIN;
    assert_eq!(sent(&election.clone().timeout(late)), [100]);
    let answer = election.clone().advert(late, LOW, &advert(50, 1).into());
    assert_eq!(sent(&answer), [100], "who took over hastily gives it back at once");
    assert!(election.timeout(late + Duration::from_nanos(1)).is_empty(), "frozen");
}

#[test]
fn frozen_router_does_not_advertise_a_new_priority_while_it_listens() {
    let (mut election, start) = active(100);
    election.frozen(start, Duration::from_secs(9));
    assert!(election.set_priority(start, 120).is_empty());
    assert_eq!(election.listens(), Some(Duration::from_secs(9)));
    assert_eq!(sent(&election.timeout(start + Duration::from_secs(1))), [120]);
    assert_eq!(election.listens(), None);
}

#[test]
fn a_resignation_in_the_queue_does_not_end_the_term_of_a_router_that_was_frozen() {
    let (mut election, start) = active(100);
    let actions = election.advert(start + Duration::from_secs(60), LOW, &advert(0, 100).into());
    assert_eq!(election.role(), Role::Active, "{actions:?}");
}

#[test]
fn a_frozen_active_router_gives_way_also_if_an_advert_is_read_before_the_timer() {
    let (mut election, start) = active(100);
    let actions = election.advert(start + Duration::from_secs(60), LOW, &advert(50, 100).into());
    assert!(matches!(actions[0], Action::BecomeStandby(Reason::Stalled { .. })), "{actions:?}");
    assert_eq!(election.role(), Role::Standby);
}

#[test]
fn a_frozen_backup_waits_once_more() {
    let mut election = backup(100);
    let actions = election.timeout(ms(60_000));
    assert!(matches!(&actions[..], [Action::BecomeStandby(Reason::Stalled { .. })]), "{actions:?}");
    assert_eq!(election.poll_timeout(), Some(ms(60_000) + Duration::from_nanos(3_609_375_000)));
}

#[test]
fn stalled_backup_listens_one_more_interval_before_it_takes_over() {
    let waiting = backup(100);
    let due = waiting.poll_timeout().expect("a timer");
    let in_time = waiting.clone().timeout(due + Duration::from_millis(500));
    assert_eq!(sent(&in_time), [100], "no later than half an interval");
    let late = due + Duration::from_millis(501);
    let (mut alone, mut now) = (waiting.clone(), late);
    for _ in 0..EXTRA_INTERVALS_MAX {
        assert!(alone.timeout(now).is_empty());
        assert_eq!(alone.poll_timeout(), Some(now + Duration::from_secs(1)));
        now = now + Duration::from_millis(1501);
    }
    assert_eq!(sent(&alone.timeout(now)), [100], "a host that is always late takes over all the same");
    let mut beside = waiting;
    assert!(beside.timeout(late).is_empty());
    beside.advert(late, HIGH, &advert(200, 100).into());
    assert_eq!(beside.poll_timeout(), Some(late + Duration::from_nanos(3_609_375_000)), "it was not dead");
}

#[test]
fn stall_extends_the_timer_only_if_it_ends_near_the_deadline() {
    let due = backup(100).poll_timeout().expect("a timer");
    let mut early = backup(100);
    assert!(early.kept_waiting(ms(2000)));
    assert_eq!(early.poll_timeout(), Some(due), "it has listened for an interval since");
    let mut shortly_before = backup(100);
    assert!(shortly_before.kept_waiting(ms(3600)));
    assert_eq!(shortly_before.poll_timeout(), Some(ms(4600)));
    shortly_before.advert(ms(3700), HIGH, &advert(0, 100).into());
    assert!(!shortly_before.kept_waiting(ms(3800)), "who has resigned is not waited for");
}

#[test]
fn adverts_of_other_routers_and_versions_change_nothing() {
    let (mut election, start) = active(100);
    let other = Advertisement { vrid: 52, ..advert(200, 1) };
    assert!(election.advert(start, HIGH, &other.clone().into()).is_empty());
    let old = Advertisement { version: Version::V2, ..advert(200, 100) };
    assert!(election.advert(start, HIGH, &old.clone().into()).is_empty());
    assert_eq!(election.role(), Role::Active);
}

#[test]
fn adverts_use_the_received_checksum_form() {
    let (mut election, start) = active(100);
    let form = |actions: &[Action]| match actions.last() {
        Some(Action::Send(Message::Vrrp(advert))) => advert.checksum,
        other => panic!("{other:?}"),
    };
    assert_eq!(form(&election.clone().stop("x")), ChecksumForm::PseudoHeader);
    election.advert(start, LOW, &advert(50, 100).into());
    assert_eq!(form(&election.stop("x")), ChecksumForm::Message);
}

#[derive(Clone, Debug)]
enum Input {
    Start,
    Stop,
    Advert { source: u8, priority: u8, interval_cs: u16 },
    Timeout,
    Priority(u8),
    Retune { preempt: bool, interval_cs: u16 },
}

fn input() -> impl Strategy<Value = Input> {
    prop_oneof![
        2 => Just(Input::Start),
        1 => Just(Input::Stop),
        6 => (1u8..10, any::<u8>(), 0u16..=4095).prop_map(|(source, priority, interval_cs)| {
            Input::Advert { source, priority, interval_cs }
        }),
        6 => Just(Input::Timeout),
        1 => (1u8..=255).prop_map(Input::Priority),
        1 => (any::<bool>(), 1u16..=4095)
            .prop_map(|(preempt, interval_cs)| Input::Retune { preempt, interval_cs }),
    ]
}

/// The RFC's arithmetic in whole centiseconds.
fn rfc_skew_cs(priority: u8, interval_cs: u16) -> u64 {
    (256 - u64::from(priority)) * u64::from(interval_cs) / 256
}

/// The timer that the RFC demands of a Backup after an advert; `None` if it must not change.
fn expected_timer_cs(
    own: u8,
    preempt: bool,
    (adopted_cs, own_cs): (u16, u16),
    heard: &Advertisement,
) -> Option<u64> {
    let told = if heard.interval_cs == 0 { own_cs } else { heard.interval_cs };
    match heard.priority {
        0 => Some(rfc_skew_cs(own, adopted_cs)),
        lower if (preempt || own == 255) && lower < own => None,
        _ => Some(3 * u64::from(told) + rfc_skew_cs(own, told)),
    }
}

proptest! {
    /// Each role has one announcement that leads to it, whatever comes in; time never wakes it without need; and the
    /// timers of a Backup are the RFC's to the centisecond.
    #[test]
    fn any_sequence_keeps_one_role_and_the_rfcs_timers(
        own in 1u8..=255,
        preempt: bool,
        inputs in prop::collection::vec((0u64..6_000, input()), 1..60),
    ) {
        let mut election = new(Settings { preempt, ..settings(own) });
        let (mut now, mut role) = (Time::ZERO, Role::Down);
        for (wait_ms, input) in inputs {
            now = now + Duration::from_millis(wait_ms);
            let before = election.clone();
            let stalled = before.poll_timeout()
                .is_some_and(|due| now.since(due) > before.down_interval().max(STALL_MIN));
            let actions = match &input {
                Input::Start => election.start(now),
                Input::Stop => election.stop("test"),
                Input::Timeout => election.timeout(now),
                Input::Priority(priority) => election.set_priority(now, *priority),
                Input::Retune { preempt, interval_cs } => {
                    let new = Settings { preempt: *preempt, interval_cs: *interval_cs, ..settings(own) };
                    let actions = election.retune(now, ProtocolSettings::Vrrp(new));
                    prop_assert!(stalled || election.role() == before.role(), "{:?}", actions);
                    actions
                }
                Input::Advert { source, priority, interval_cs } => {
                    let source = four(*source);
                    let heard = advert(*priority, *interval_cs);
                    let actions = election.advert(now, source, &heard.clone().into());
                    if before.role() == Role::Standby && !stalled {
                        let adopted_cs = (router(&before).active_interval.as_millis() / 10) as u16;
                        let (own, preempt) = (router(&before).settings.priority, router(&before).settings.preempt);
                        let own_cs = router(&before).settings.interval_cs;
                        match expected_timer_cs(own, preempt, (adopted_cs, own_cs), &heard) {
                            None => prop_assert_eq!(election.poll_timeout(), before.poll_timeout()),
                            Some(cs) => {
                                let runs = election.poll_timeout().expect("a timer").since(now);
                                prop_assert_eq!((runs.as_millis() / 10) as u64, cs);
                            }
                        }
                        prop_assert!(actions.is_empty());
                    }
                    actions
                }
            };
            let mut changes = 0;
            for action in &actions {
                let next = match action {
                    Action::BecomeActive(_) => Role::Active,
                    Action::BecomeStandby(_) => Role::Standby,
                    Action::BecomeDown(_) => Role::Down,
                    Action::Announce => { prop_assert_eq!(role, Role::Active); continue }
                    Action::Send(_) => { prop_assert!(role == Role::Active || before.role() == Role::Active); continue }
                };
                changes += 1;
                role = next;
            }
            prop_assert!(changes <= 1, "{:?}", actions);
            prop_assert_eq!(role, election.role());
            prop_assert_eq!(election.poll_timeout().is_none(), role == Role::Down);
            if matches!(input, Input::Timeout) && before.poll_timeout().is_none_or(|due| now < due) {
                prop_assert!(actions.is_empty());
                prop_assert_eq!(election.poll_timeout(), before.poll_timeout());
            }
            if matches!(input, Input::Timeout) {
                prop_assert!(election.poll_timeout().is_none_or(|due| due > now), "the driver would spin");
            }
        }
    }
}
