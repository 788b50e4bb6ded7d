use proptest::prelude::*;

use super::*;
use crate::vip::election::{CLAIM_RESPONSE_SPACING, Preemption, ProtocolSettings};
use crate::vip::role::Role;

mod company;

const ADDRESS: IpAddr = four(100);
const LOW: IpAddr = four(1);
const OWN: IpAddr = four(5);
const HIGH: IpAddr = four(9);

const fn four(last: u8) -> IpAddr {
    IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, last))
}

fn settings(advskew: u8) -> Settings {
    Settings {
        vhid: 51,
        addresses: vec![ADDRESS],
        source: OWN,
        advbase: 1,
        advskew,
        preempt: true,
        preempt_delay: Duration::ZERO,
        password: "secret".into(),
        counter: 7,
    }
}

fn advert(demote: u8, advbase: u8, advskew: u8) -> Advertisement {
    Advertisement { vhid: 51, advskew, authlen: AUTHLEN, demote, advbase, counter: 1, hmac: [0; 20] }
}

fn new(settings: Settings) -> Election {
    Election::new(ProtocolSettings::Carp(settings))
}

fn inner(election: &Election) -> &Host {
    let ProtocolState::Carp(host) = &election.rules else { panic!("{election:?}") };
    host
}

fn ms(count: u64) -> Time {
    Time(count * 1_000_000)
}

fn backup(settings: Settings) -> Election {
    let mut election = new(settings);
    assert_eq!(election.start(Time::ZERO), [Action::BecomeStandby(Reason::Started)]);
    election
}

fn master(settings: Settings) -> (Election, Time) {
    let mut election = backup(settings);
    let due = election.poll_timeout().expect("a timer");
    election.timeout(due);
    assert_eq!(election.role(), Role::Active);
    (election, due)
}

fn sent(actions: &[Action]) -> Vec<(u8, u8)> {
    let ranks = actions.iter().filter_map(|action| match action {
        Action::Send(Message::Carp(advert)) => Some((advert.advbase, advert.advskew)),
        _ => None,
    });
    ranks.collect()
}

#[test]
fn a_backup_waits_three_times_its_own_advbase_and_its_own_skew() {
    let mut election = backup(settings(128));
    let due = ms(3_500);
    assert_eq!(election.poll_timeout(), Some(due));
    assert!(election.timeout(due - Duration::from_nanos(1)).is_empty());
    let actions = election.timeout(due);
    let silence = Reason::Silence { last: None, waited: Duration::from_millis(3_500) };
    assert_eq!(actions[0], Action::BecomeActive(silence));
    assert_eq!(sent(&actions), [(1, 128)]);
    assert_eq!(election.poll_timeout(), Some(due + Duration::from_millis(1_500)));
    let mut heard = backup(settings(128));
    heard.advert(ms(1_000), HIGH, &advert(0, 2, 0).into());
    heard.advert(ms(2_000), HIGH, &advert(0, 1, 0).into());
    assert_eq!(heard.poll_timeout(), Some(ms(5_500)), "the other's values do not count");
}

#[test]
fn adverts_are_signed_and_no_counter_is_used_twice() {
    let (mut election, mut now) = master(settings(0));
    let mut last = 8;
    for _ in 0..5 {
        now = election.poll_timeout().expect("a timer");
        let actions = election.timeout(now);
        let [Action::Send(Message::Carp(advert))] = &actions[..] else { panic!("{actions:?}") };
        assert!(advert.verify("secret", &[ADDRESS]) && !advert.verify("other", &[ADDRESS]));
        assert_eq!(advert.counter, last + 1);
        last = advert.counter;
    }
    let bow = election.stop("it is stopped");
    let [Action::BecomeDown(_), Action::Send(Message::Carp(advert))] = &bow[..] else { panic!("{bow:?}") };
    assert!(advert.is_resignation() && advert.verify("secret", &[ADDRESS]));
    assert_eq!((election.poll_timeout(), now > Time::ZERO), (None, true));
}

#[test]
fn a_worse_master_is_replaced_at_once_with_preempt_and_followed_without() {
    let worse = advert(0, 1, 200);
    let mut election = backup(settings(100));
    let actions = election.advert(ms(10), HIGH, &worse.into());
    assert!(
        matches!(actions[0], Action::BecomeActive(Reason::PreemptsRank { from: HIGH, .. })),
        "{actions:?}"
    );
    let mut modest = backup(Settings { preempt: false, ..settings(100) });
    assert!(modest.advert(ms(10), HIGH, &worse.into()).is_empty());
    assert_eq!(modest.poll_timeout(), Some(ms(10) + modest.down_interval()));
    // One that demotes itself, as OpenBSD does, wants to be replaced.
    assert_eq!(modest.advert(ms(20), HIGH, &advert(1, 1, 0).into()).len(), 2);
    assert_eq!(modest.role(), Role::Active);
}

#[test]
fn a_backup_follows_a_worse_host_for_its_delay_and_the_grace_but_not_one_that_demotes_itself() {
    let with_delay = Settings { preempt_delay: Duration::from_secs(4), ..settings(100) };
    let mut election = backup(with_delay.clone());
    election.set_grace(Duration::from_secs(6));
    for second in 1..=10 {
        assert!(election.advert(ms(second * 1000), HIGH, &advert(0, 1, 200).into()).is_empty());
    }
    assert_eq!(election.advert(ms(11_000), HIGH, &advert(0, 1, 200).into()).len(), 2);
    assert_eq!(election.role(), Role::Active);
    let mut election = backup(with_delay);
    assert_eq!(election.advert(ms(1000), HIGH, &advert(1, 1, 0).into()).len(), 2);
}

#[test]
fn a_demoted_host_is_replaced_by_any_backup_that_does_not_stop() {
    for (preemption, role) in [(Preemption::Deferred, Role::Active), (Preemption::Never, Role::Standby)] {
        for stands_back in [false, true] {
            let mut election = Election { stands_back, ..backup(settings(100)) };
            election.limit_preemption(preemption);
            election.advert(ms(10), HIGH, &advert(1, 1, 0).into());
            assert_eq!(election.role(), role, "{preemption:?}, stands back: {stands_back}");
        }
    }
}

#[test]
fn a_backup_that_was_away_or_frozen_follows_a_worse_host_for_the_whole_delay_again() {
    let preempt_delay = Duration::from_secs(60);
    let worse = advert(0, 1, 200);
    let mut election = backup(Settings { preempt_delay, ..settings(100) });
    election.advert(ms(1_000), HIGH, &worse.into());
    election.stop("its link is away");
    election.start(ms(100_000));
    for second in 101..161 {
        assert_eq!(election.advert(ms(second * 1_000), HIGH, &worse.into()), [], "it preempts at {second} s");
    }
    election.frozen(ms(190_000), Duration::from_secs(29));
    for second in 191..251 {
        assert_eq!(election.advert(ms(second * 1_000), HIGH, &worse.into()), [], "it preempts at {second} s");
    }
    election.advert(ms(251_000), HIGH, &worse.into());
    assert_eq!(election.role(), Role::Active);
}

#[test]
fn backup_does_not_wait_after_a_bow_out_or_for_a_too_slow_host() {
    let mut election = backup(Settings { preempt: false, ..settings(100) });
    let actions = election.advert(ms(10), LOW, &advert(0, 255, 255).into());
    assert_eq!(actions[0], Action::BecomeActive(Reason::Resigned(LOW)));
    let mut election = backup(Settings { preempt: false, ..settings(100) });
    assert!(election.advert(ms(10), LOW, &advert(0, 3, 0).into()).is_empty());
    let actions = election.advert(ms(20), LOW, &advert(0, 4, 0).into());
    assert!(matches!(actions[0], Action::BecomeActive(Reason::TooSlow { from: LOW, .. })), "{actions:?}");
}

#[test]
fn a_master_gives_way_to_a_better_one_and_between_equals_to_the_lower_address() {
    for (source, heard, gives_way) in [
        (HIGH, advert(0, 1, 99), true),
        (HIGH, advert(0, 1, 100), false),
        (LOW, advert(0, 1, 100), true),
        (LOW, advert(0, 1, 101), false),
        (LOW, advert(1, 1, 0), false),
        (LOW, advert(0, 2, 0), false),
    ] {
        let (mut election, now) = master(settings(100));
        let actions = election.advert(now + Duration::from_millis(50), source, &heard.into());
        assert_eq!(election.role() == Role::Standby, gives_way, "{heard:?}");
        // The loser's final advert comes after the address is gone; the winner announces.
        match gives_way {
            true => assert!(matches!(actions[..], [Action::BecomeStandby(_), Action::Send(_)])),
            false => assert!(matches!(actions[..], [Action::Announce, Action::Send(_)])),
        }
    }
}

#[test]
fn demoted_host_advertises_at_once_and_gives_way_to_any_other() {
    let demotions = |actions: &[Action]| -> Vec<u8> {
        let sent = actions.iter().filter_map(|action| match action {
            Action::Send(Message::Carp(advert)) => Some(advert.demote),
            _ => None,
        });
        sent.collect()
    };
    let (mut election, now) = master(settings(0));
    assert_eq!(demotions(&election.demote(now, true)), [1]);
    assert_eq!(election.demote(now, true), []);
    let mut recovered = election.clone();
    // A host with the highest advskew that is not demoted.
    let actions = election.advert(now, HIGH, &advert(0, 1, 254).into());
    assert!(matches!(actions[0], Action::BecomeStandby(Reason::Better { to: HIGH, .. })), "{actions:?}");
    assert_eq!(
        election.advert(now + Duration::from_secs(1), HIGH, &advert(0, 1, 254).into()),
        [],
        "nor preempts"
    );
    assert_eq!(demotions(&recovered.demote(now, false)), [0]);
    recovered.advert(now, HIGH, &advert(0, 1, 254).into());
    assert_eq!(recovered.role(), Role::Active);
}

#[test]
fn dual_stack_vhid_is_one_election_over_both_families() {
    let (six, host): (IpAddr, IpAddr) =
        ("2001:db8::100".parse().expect("an address"), "fe80::9".parse().expect("an address"));
    let both = Settings { addresses: vec![ADDRESS, six], ..settings(128) };
    let mut election = backup(both.clone());
    election.advert(ms(1_000), HIGH, &advert(0, 1, 0).into());
    election.advert(ms(2_000), host, &advert(0, 1, 0).into());
    assert_eq!(election.poll_timeout(), Some(ms(5_500)), "IPv4 may be silent");
    election.advert(ms(3_000), HIGH, &advert(0, 1, 0).into());
    assert_eq!(election.poll_timeout(), Some(ms(6_500)), "so may IPv6");
    let actions = election.timeout(ms(6_500));
    let signed = actions.iter().find_map(|action| match action {
        Action::Send(Message::Carp(advert)) => Some(advert.verify("secret", &[six, ADDRESS])),
        _ => None,
    });
    assert_eq!(signed, Some(true));
    // Between equals IPv4 decides: a host that advertises over IPv6 alone gets a response.
    assert!(matches!(election.advert(ms(6_600), host, &advert(0, 1, 128).into())[..], [Action::Announce, _]));
    election.advert(ms(6_600), LOW, &advert(0, 1, 128).into());
    assert_eq!(election.role(), Role::Standby);
    let mut four_only = backup(settings(128));
    four_only.advert(ms(2_000), host, &advert(0, 1, 0).into());
    assert_eq!(four_only.poll_timeout(), Some(ms(3_500)));
}

#[test]
fn claim_flood_gets_rate_limited_responses_including_the_last() {
    let (mut election, now) = master(settings(100));
    let claim = advert(0, 1, 200);
    assert_eq!(election.advert(now, HIGH, &claim.into()).len(), 2);
    for _ in 0..100 {
        assert!(election.advert(now, HIGH, &claim.into()).is_empty());
    }
    let due = election.poll_timeout().expect("an answer is owed");
    assert_eq!(due, now + CLAIM_RESPONSE_SPACING);
    assert!(matches!(election.timeout(due)[..], [Action::Announce, Action::Send(_)]));
}

#[test]
fn frozen_master_listens_and_gives_way_to_any_claim() {
    let (mut election, now) = master(settings(0));
    let late = now + Duration::from_secs(60);
    assert!(election.timeout(late).is_empty());
    assert!(election.listens().is_some());
    let mut alone = election.clone();
    let actions = election.advert(late, HIGH, &advert(0, 1, 250).into());
    assert!(matches!(actions[..], [Action::BecomeStandby(Reason::Stalled { .. }), Action::Send(_)]));
    assert_eq!(sent(&actions), [(255, 255)]);
    let actions = alone.timeout(alone.poll_timeout().expect("a timer"));
    assert!(matches!(actions[..], [Action::Announce, Action::Send(_)]), "nobody took over: {actions:?}");
}

#[test]
fn priority_maps_to_advskew_in_the_same_order() {
    assert_eq!([255, 254, 150, 100, 1, 0].map(advskew_of), [0, 0, 104, 154, 253, 254]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// For any two hosts and ranks: some minutes later exactly one is master, the better one if it preempts.
    #[test]
    fn of_two_hosts_exactly_one_is_master_in_the_end(
        skews in any::<[u8; 2]>(), bases in [1u8..4, 1u8..4], preempt: bool, starts in [0u64..9_000, 0u64..9_000],
    ) {
        let make = |n: usize| {
            let (advskew, advbase) = (skews[n], bases[n]);
            new(Settings { source: four(n as u8 + 1), advbase, preempt, ..settings(advskew) })
        };
        let mut hosts = [make(0), make(1)];
        let mut masters = 0;
        for step in 0..12_000u64 {
            let now = ms(step * 10);
            for n in 0..2 {
                let mut message = if step * 10 >= starts[n] { hosts[n].start(now) } else { Vec::new() };
                message.extend(hosts[n].timeout(now));
                for _ in 0..8 {
                    let heard: Vec<Advertisement> = message.iter().filter_map(|action| match action {
                        Action::Send(Message::Carp(advert)) => Some(*advert),
                        _ => None,
                    }).collect();
                    // Responses to responses die out; the two send in turn.
                    message = heard.iter().flat_map(|advert| {
                        hosts[1 - n].advert(now, four(n as u8 + 1), &(*advert).into())
                    }).collect();
                    let back: Vec<Advertisement> = message.iter().filter_map(|action| match action {
                        Action::Send(Message::Carp(advert)) => Some(*advert),
                        _ => None,
                    }).collect();
                    message = back.iter().flat_map(|advert| hosts[n].advert(now, four(2 - n as u8), &(*advert).into())).collect();
                }
            }
            if step > 6_000 {
                masters = hosts.iter().filter(|host| host.role() == Role::Active).count();
                prop_assert_eq!(masters, 1, "at {:?}", now);
            }
        }
        prop_assert_eq!(masters, 1);
        let slow = bases[0].max(bases[1]) > 3 * bases[0].min(bases[1]);
        if preempt && !slow {
            let rank = |n: usize| (bases[n], skews[n].min(254));
            // Of two equals, the first master stays master.
            if rank(0) != rank(1) {
                let best = usize::from(rank(1) < rank(0));
                prop_assert_eq!(hosts[best].role(), Role::Active);
            }
        }
    }
}

#[test]
fn preemption_and_password_change_in_place_and_a_worse_master_is_left_alone_from_then_on() {
    let (mut election, start) = master(settings(0));
    assert_eq!(
        election.retune(start, ProtocolSettings::Carp(Settings { preempt: false, ..settings(0) })),
        []
    );
    let message = election.retune(
        start,
        ProtocolSettings::Carp(Settings { preempt: false, password: "other".into(), ..settings(0) }),
    );
    let [Action::Send(Message::Carp(signed))] = &message[..] else { panic!("{message:?}") };
    assert!(signed.verify("other", &[ADDRESS]) && !signed.verify("secret", &[ADDRESS]));
    assert_eq!(election.role(), Role::Active);
    // A member of a group that would preempt, and waits for consent.
    let mut waiting = backup(settings(0));
    waiting.require_consent(true);
    waiting.advert(ms(500), LOW, &advert(0, 1, 100).into());
    assert!(waiting.takeover_request().is_some());
    assert_eq!(
        waiting.retune(ms(600), ProtocolSettings::Carp(Settings { preempt: false, ..settings(0) })),
        []
    );
    assert_eq!(waiting.takeover_request(), None);
    assert_eq!(waiting.poll_timeout(), Some(ms(600) + waiting.down_interval()));
}
