//! Beside ucarp, a BSD, and a third host.

use std::collections::VecDeque;

use cygnet_base::vip::{Protocol, VipSettings};
use cygnet_netlink::wire::{Mac, ip};

use super::*;
use crate::vip::watch::{WatchSettings, Watcher};

fn adverts(actions: &[Action]) -> Vec<Advertisement> {
    let sent = actions.iter().filter_map(|action| match action {
        Action::Send(Message::Carp(advert)) => Some(*advert),
        _ => None,
    });
    sent.collect()
}

/// Delivers the adverts to all hosts, then the adverts that they cause, and runs the timers for a second. Returns the
/// number of adverts.
fn spread(hosts: &mut [Election], mut now: Time, from: usize, message: &[Action]) -> usize {
    let (end, mut count) = (now + Duration::from_secs(1), 0);
    let mut message: VecDeque<_> = adverts(message).into_iter().map(|advert| (from, advert)).collect();
    loop {
        while let Some((from, advert)) = message.pop_front() {
            count += 1;
            let source = inner(&hosts[from]).settings.source;
            for (at, host) in hosts.iter_mut().enumerate().filter(|(at, _)| *at != from) {
                let answers = adverts(&host.advert(now, source, &advert.into()));
                message.extend(answers.into_iter().map(|advert| (at, advert)));
            }
        }
        let next = (0..hosts.len()).min_by_key(|at| hosts[*at].poll_timeout()).expect("a host");
        now = hosts[next].poll_timeout().expect("a timer");
        if now > end {
            return count;
        }
        message.extend(adverts(&hosts[next].timeout(now)).into_iter().map(|advert| (next, advert)));
    }
}

/// ucarp, like FreeBSD, continues from the last counter that it received.
#[test]
fn returning_ucarp_is_not_taken_for_a_replay() {
    let vip = VipSettings::new("www", "eth0", Protocol::Carp, 51, vec![ADDRESS]);
    let watched = WatchSettings { password: Some("secret".into()), ..WatchSettings::of(&vip) };
    let mut watcher = Watcher::new(vec![OWN], vec![watched]);
    let mut election = backup(settings(154));
    let mut now = Time::ZERO;
    let mut ucarp = 0;
    for term in [60, 10, 5] {
        // ucarp is away; our last advert is the first that it receives.
        for _ in 0..3 {
            now = election.poll_timeout().expect("a timer");
            ucarp = adverts(&election.timeout(now))[0].counter;
        }
        for _ in 0..term {
            now = now + Duration::from_secs(1);
            let mut message = Advertisement { counter: ucarp + 1, ..advert(0, 1, 0) };
            message.sign("secret", &[ADDRESS]).expect("a signature");
            let payload = &message.emit();
            let (destination, hop_limit, protocol) = ([224, 0, 0, 18].into(), 255, 112);
            let packet = ip::Packet { source: LOW, destination, hop_limit, protocol, payload };
            let heard = watcher.packet(now, Mac([2; 6]), packet.emit(0, &mut [0; 256]).expect("it fits"));
            assert_eq!(heard.discarded, None, "in its term of {term} adverts");
            let answers = adverts(&election.advert(now, LOW, &message.into()));
            ucarp = answers.last().map_or(message.counter, |answer| answer.counter);
        }
        assert_eq!(election.role(), Role::Standby);
    }
}

#[test]
fn counter_follows_received_ones_only_forwards_and_wraps() {
    let next = |own: u64, heard: u64| {
        let mut election = backup(Settings { counter: own, ..settings(100) });
        election.advert(ms(10), LOW, &Advertisement { counter: heard, ..advert(0, 1, 0) }.into());
        let due = election.poll_timeout().expect("a timer");
        adverts(&election.timeout(due))[0].counter
    };
    assert_eq!([next(7, 900), next(900, 7)], [901, 901]);
    assert_eq!([next(u64::MAX - 1, 5), next(5, u64::MAX - 1)], [6, 6]);
    assert_eq!(next(7, u64::MAX / 4), u64::MAX / 4 + 1);
}

#[test]
fn backup_with_a_live_master_ignores_worse_hosts_and_foreign_bow_outs() {
    for theirs in [advert(0, 255, 255), advert(0, 1, 200), advert(0, 4, 0), advert(1, 1, 0)] {
        let mut election = backup(settings(100));
        election.advert(ms(1_000), LOW, &advert(0, 1, 0).into());
        let due = election.poll_timeout();
        assert_eq!(election.advert(ms(1_001), HIGH, &theirs.into()), [], "{theirs:?}");
        assert_eq!(election.poll_timeout(), due);
        // The Master is silent.
        election.advert(ms(2_500), HIGH, &theirs.into());
        assert_eq!(election.role(), Role::Active, "{theirs:?}");
    }
}

#[test]
fn dual_stack_bow_out_takes_effect_at_once() {
    let sources = [LOW, "fe80::1".parse().expect("an address")];
    let addresses = vec![ADDRESS, "2001:db8::100".parse().expect("an address")];
    let mut election = backup(Settings { addresses, ..settings(100) });
    for source in sources {
        election.advert(ms(1_000), source, &advert(0, 1, 0).into());
    }
    for source in sources {
        election.advert(ms(1_500), source, &advert(0, 255, 255).into());
    }
    assert_eq!(election.role(), Role::Active);
}

/// FreeBSD and OpenBSD: a Master becomes a Backup when it receives an equal's advert, whatever its address.
#[test]
fn final_advert_of_an_equal_loser_does_not_displace_a_bsd_master() {
    for advskew in [0, 100, ADVSKEW_MAX] {
        let (mut election, now) = master(settings(advskew));
        let actions = election.advert(now, LOW, &advert(0, 1, advskew).into());
        assert_eq!(actions[0], Action::BecomeStandby(Reason::LowerAddress(LOW)));
        let [last] = adverts(&actions)[..] else { panic!("{actions:?}") };
        assert!((last.advbase, last.advskew) > (1, advskew) && !last.is_resignation(), "{last:?}");
    }
}

#[test]
fn when_two_of_three_equals_are_master_the_lowest_address_stays_and_the_third_takes_no_part() {
    let host = |last| Settings { source: four(last), ..settings(100) };
    let (lowest, now) = master(host(1));
    let mut third = backup(host(3));
    third.advert(now, four(2), &advert(0, 1, 100).into());
    let mut hosts = [lowest, master(host(2)).0, third];
    let due = hosts[0].poll_timeout().expect("a timer");
    let message = hosts[0].timeout(due);
    let settle = |hosts: &mut [Election], from, message: &[Action]| {
        let count = spread(hosts, due, from, message);
        let roles: Vec<Role> = hosts.iter().map(Election::role).collect();
        assert_eq!(roles, [Role::Active, Role::Standby, Role::Standby], "after {count} adverts");
        assert!(count < 10, "they take it from each other: {count} adverts in a second");
    };
    settle(&mut hosts, 0, &message);
    // A host that has just started receives another's final advert first.
    hosts[2] = backup(host(3));
    let last = inner(&hosts[1]).advertisement(1, 101, 99).expect("a signature");
    settle(&mut hosts, 1, &[Action::Send(last)]);
}

/// ucarp compares addresses in the byte order of the machine: 10.9.1.5 is the lower one beside 10.9.0.9.
#[test]
fn an_equal_that_does_not_give_way_keeps_the_address_after_two_intervals() {
    let (mut election, start) = master(settings(0));
    for second in 0..2 {
        let now = start + Duration::from_secs(second);
        election.timeout(now);
        assert_eq!(election.advert(now, HIGH, &advert(0, 1, 0).into())[0], Action::Announce, "{second} s");
    }
    let actions = election.advert(start + Duration::from_secs(2), HIGH, &advert(0, 1, 0).into());
    assert_eq!(actions[0], Action::BecomeStandby(Reason::Insists(HIGH)));
    assert_eq!(sent(&actions), [(1, 1)], "worse than what it said: the other one stays");
    assert!(Reason::Insists(HIGH).to_string().contains("different advskews"));
    // Two claims a minute apart are two splits that healed.
    let (mut election, mut now) = master(settings(0));
    for _ in 0..5 {
        election.advert(now, HIGH, &advert(0, 1, 0).into());
        (0..60).for_each(|_| {
            now = now + Duration::from_secs(1);
            election.timeout(now);
        });
    }
    assert_eq!(election.role(), Role::Active);
}

#[test]
fn two_equals_that_both_give_way_leave_a_gap_of_at_most_one_and_a_half_intervals() {
    let (mut election, now) = master(settings(0));
    election.advert(now, LOW, &advert(0, 1, 0).into());
    assert_eq!(
        (election.role(), election.poll_timeout()),
        (Role::Standby, Some(now + Duration::from_millis(1_500)))
    );
    // The other host is there after all, so the usual timeout applies.
    let heard = now + Duration::from_secs(1);
    election.advert(heard, LOW, &advert(0, 1, 0).into());
    assert_eq!(election.poll_timeout(), Some(heard + Duration::from_secs(3)));
    // A host that has given way to a better one does not hurry.
    let (mut election, now) = master(settings(100));
    election.advert(now, LOW, &advert(0, 1, 0).into());
    assert!(election.poll_timeout() > Some(now + Duration::from_secs(3)));
}
