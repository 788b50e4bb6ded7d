//! Tests of the settings that change in a running election.

use super::*;

fn retuned(election: &mut Election, now: Time, new: Settings) -> Vec<Action> {
    let role = election.role();
    let actions = election.retune(now, ProtocolSettings::Vrrp(new));
    assert_eq!(election.role(), role, "{actions:?}");
    actions
}

/// The intervals in the adverts of the next turns of its timer, with the times in ms since `start`.
fn adverts(election: &mut Election, start: Time, count: usize) -> Vec<(u128, u16)> {
    let mut turn = || {
        let due = election.poll_timeout().expect("a timer");
        match &election.timeout(due)[..] {
            [Action::Send(Message::Vrrp(advert))] => (due.since(start).as_millis(), advert.interval_cs),
            other => panic!("{other:?}"),
        }
    };
    (0..count).map(|_| turn()).collect()
}

#[test]
fn preemption_change_sends_nothing_and_moves_no_timer() {
    let (mut election, start) = active(100);
    let due = election.poll_timeout();
    assert_eq!(retuned(&mut election, start, Settings { preempt: false, ..settings(100) }), []);
    assert_eq!(election.poll_timeout(), due);
    let mut follower = backup(100);
    follower.advert(ms(500), HIGH, &advert(150, 100).into());
    let due = follower.poll_timeout();
    assert_eq!(retuned(&mut follower, ms(900), Settings { preempt: false, ..settings(100) }), []);
    assert_eq!(follower.poll_timeout(), due);
}

#[test]
fn pending_preemption_follows_a_changed_setting() {
    let mut election = backup(150);
    for at in [500, 1500, 2500, 3300] {
        election.advert(ms(at), LOW, &advert(100, 100).into());
    }
    // The router would preempt 3.41 s after the start.
    retuned(&mut election, ms(3400), Settings { preempt: false, ..settings(150) });
    assert_eq!(election.timeout(ms(3500)), []);
    for at in (4300..20_000).step_by(1000) {
        election.advert(ms(at), LOW, &advert(100, 100).into());
        assert_eq!(election.timeout(ms(at + 900)), []);
    }
    retuned(&mut election, ms(20_000), settings(150));
    election.advert(ms(20_300), LOW, &advert(100, 100).into());
    let due = election.poll_timeout().expect("a timer");
    let from = LOW;
    let preempts = Action::BecomeActive(Reason::Preempts { from, priority: 100 });
    assert_eq!(election.timeout(due)[0], preempts);
}

#[test]
fn a_longer_delay_counts_for_a_backup_that_is_about_to_preempt() {
    let mut election = backup(150);
    election.advert(ms(3000), LOW, &advert(100, 100).into());
    let preempt_delay = Duration::from_secs(60);
    retuned(&mut election, ms(3100), Settings { preempt_delay, ..settings(150) });
    for at in (4000..62_000).step_by(1000) {
        election.advert(ms(at), LOW, &advert(100, 100).into());
        assert_eq!(election.timeout(ms(at + 900)), [], "at {at}");
    }
}

#[test]
fn a_backup_that_is_about_to_preempt_follows_when_its_own_priority_is_not_higher_any_more() {
    for (lowered, preempts) in [(99, false), (100, false), (101, true)] {
        let mut election = backup(150);
        for at in [1000, 2000, 3000] {
            election.advert(ms(at), LOW, &advert(100, 100).into());
        }
        // 3.41 s after the start it would preempt; with the lower priority some 0.2 s later.
        assert_eq!(election.set_priority(ms(3200), lowered), []);
        election.timeout(ms(3900));
        assert_eq!(election.role() == Role::Active, preempts, "{lowered}");
    }
}

#[test]
fn shorter_interval_is_advertised_and_used_at_once() {
    let (mut election, start) = active(100);
    let message = retuned(&mut election, start, Settings { interval_cs: 10, ..settings(100) });
    assert!(
        matches!(&message[..], [Action::Send(Message::Vrrp(advert))] if advert.interval_cs == 10),
        "{message:?}"
    );
    assert_eq!(adverts(&mut election, start, 3), [(100, 10), (200, 10), (300, 10)]);
}

#[test]
fn longer_interval_is_advertised_at_the_old_rate_to_survive_two_losses() {
    let (mut election, start) = active(100);
    let mut follower = backup(90);
    follower.advert(start, OWN, &advert(100, 100).into());
    let changed = start + Duration::from_millis(999);
    let message = retuned(&mut election, changed, Settings { interval_cs: 1000, ..settings(100) });
    assert!(
        matches!(&message[..], [Action::Send(Message::Vrrp(advert))] if advert.interval_cs == 1000),
        "{message:?}"
    );
    let told = adverts(&mut election, changed, 4);
    assert_eq!(told, [(1000, 1000), (2000, 1000), (12_000, 1000), (22_000, 1000)]);
    // The one that was sent at once and the next are lost.
    let third = changed + Duration::from_secs(2);
    assert!(follower.poll_timeout().is_some_and(|due| due > third));
    follower.advert(third, OWN, &advert(100, 1000).into());
    assert!(follower.poll_timeout().is_some_and(|due| due > third + Duration::from_secs(30)));
}

#[test]
fn version_three_backup_uses_the_received_interval_and_version_two_restarts_its_timer() {
    let mut three = backup(100);
    three.advert(ms(500), HIGH, &advert(150, 100).into());
    let due = three.poll_timeout();
    assert_eq!(retuned(&mut three, ms(1400), Settings { interval_cs: 10, ..settings(100) }), []);
    assert_eq!(three.poll_timeout(), due);
    let two = |interval_cs| Settings { version: Version::V2, interval_cs, ..settings(100) };
    let mut follower = new(two(1000));
    follower.start(Time::ZERO);
    follower.advert(ms(500), HIGH, &Advertisement { version: Version::V2, ..advert(150, 1000) }.into());
    // The 3.6 s would be long over if they counted from the last advert.
    assert_eq!(retuned(&mut follower, ms(9000), two(100)), []);
    assert_eq!(follower.poll_timeout(), Some(ms(9000) + Duration::from_nanos(3_609_375_000)));
    let reason = Reason::Silence { last: Some(HIGH), waited: Duration::from_nanos(3_609_375_000) };
    assert_eq!(
        follower.timeout(ms(9000) + Duration::from_nanos(3_609_375_000))[0],
        Action::BecomeActive(reason)
    );
}

#[test]
fn new_password_is_advertised_at_once() {
    let with = |auth| Settings { version: Version::V2, auth, ..settings(100) };
    let mut election = new(with(Auth::None));
    election.start(Time::ZERO);
    let due = election.poll_timeout().expect("a timer");
    election.timeout(due);
    let auth = Auth::Simple(*b"secret\0\0");
    let message = retuned(&mut election, due, with(auth));
    assert!(
        matches!(&message[..], [Action::Send(Message::Vrrp(advert))] if advert.auth == auth),
        "{message:?}"
    );
    assert_eq!(retuned(&mut election, due, with(auth)), [], "nothing has changed");
}

#[test]
fn retune_does_not_make_a_frozen_router_claim() {
    let (mut election, start) = active(100);
    election.frozen(start, Duration::from_secs(5));
    let due = election.poll_timeout();
    assert_eq!(retuned(&mut election, start, Settings { interval_cs: 1000, ..settings(100) }), []);
    assert_eq!(election.poll_timeout(), due);
}
