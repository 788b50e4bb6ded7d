//! Tests of the holder's address handling, step by step.

mod properties;

use std::net::Ipv4Addr;

use cygnet_base::vip::Protocol;
use cygnet_netlink::wire::vrrp::{Advertisement, Auth, ChecksumForm, Version};

use super::*;

const OWN: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 5));
const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100));
const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 101));
const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 6));

fn settings(mode: Mode) -> VipSettings {
    VipSettings { mode, ..VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![VIP]) }
}

fn up() -> AdvertInterface {
    AdvertInterface { link: Link::Up, source: Some(OWN), socket_error: None }
}

const ABSENT: Presence = Presence { exact: false, marked: false, shorter: None };
const OURS: Presence = Presence { exact: true, marked: true, shorter: None };
const FOREIGN: Presence = Presence { exact: true, marked: false, shorter: None };

fn ms(count: u64) -> Time {
    Time(count * 1_000_000)
}

fn advert(priority: u8) -> Message {
    Message::Vrrp(Advertisement {
        version: Version::V3,
        vrid: 51,
        priority,
        interval_cs: 100,
        addresses: vec![VIP],
        auth: Auth::None,
        checksum: ChecksumForm::PseudoHeader,
    })
}

fn priority_of(advert: &Message) -> u8 {
    match advert {
        Message::Vrrp(advert) => advert.priority,
        Message::Carp(advert) => unreachable!("this election speaks VRRP: {advert:?}"),
    }
}

fn standby() -> Holder {
    let mut holder = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
    assert!(holder.set_interface(Time::ZERO, up()).is_empty());
    assert!(holder.presence_seen(Time::ZERO, &[ABSENT]).is_empty());
    holder.ready(Time::ZERO, true, "");
    assert_eq!(holder.role(), Role::Standby);
    holder
}

/// Active, with the time since when.
fn active() -> (Holder, Time) {
    let mut holder = standby();
    let due = holder.poll_timeout().expect("a timer");
    assert_eq!(brief(&holder.timeout(due)), ["add"]);
    assert_eq!(brief(&holder.added(due, VIP, Ok(true))), ["info", "announce", "advert 100"]);
    assert_eq!(holder.role(), Role::Active);
    (holder, due)
}

/// The actions in short, events by their severity.
fn brief(actions: &[Action]) -> Vec<String> {
    let word = |action: &Action| match action {
        Action::AddAddress(_) => "add".to_owned(),
        Action::RemoveAddress(_) => "remove".to_owned(),
        Action::Announce => "announce".to_owned(),
        Action::SendAdvert(advert) => format!("advert {}", priority_of(advert)),
        Action::Event { severity, .. } => format!("{severity:?}").to_lowercase(),
    };
    actions.iter().map(word).collect()
}

#[test]
fn a_holder_that_begins_to_watch_removes_its_address_then_resigns_and_can_rejoin() {
    let (mut holder, now) = active();
    assert_eq!(brief(&holder.set_mode(now, Mode::Watch)), ["remove", "info", "advert 0"]);
    assert!(holder.presence_seen(now, &[OURS]).is_empty(), "its own address is not another daemon's");
    holder.removed(now, VIP, Ok(true));
    assert_eq!((holder.role(), holder.poll_timeout()), (Role::Standby, None));
    holder.presence_seen(now, &[FOREIGN]);
    assert_eq!((holder.role(), holder.is_ours()), (Role::Active, false));
    assert_eq!(brief(&holder.set_mode(now, Mode::Hold)), ["info"], "the other daemon's address stays");
    assert_eq!(holder.role(), Role::Standby);
    assert_eq!(brief(&holder.timeout(holder.poll_timeout().expect("a timer"))), ["add"]);
}

#[test]
fn unready_node_stays_out_of_the_election_with_the_reason() {
    let mut holder = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
    assert!(holder.set_interface(Time::ZERO, up()).is_empty());
    assert_eq!(holder.role(), Role::Down);
    assert_eq!(holder.reason(), "not ready: starting");
    assert_eq!(holder.poll_timeout(), None);
    holder.ready(Time::ZERO, false, "service web has no listener");
    assert_eq!(holder.reason(), "not ready: service web has no listener");
    assert_eq!(brief(&holder.ready(ms(1), true, "")), ["info"]);
    assert_eq!(holder.role(), Role::Standby);
}

#[test]
fn the_address_is_announced_at_once_twice_more_and_then_every_minute() {
    let (mut holder, start) = active();
    let mut announced = Vec::new();
    while let Some(due) = holder.poll_timeout().filter(|due| due.since(start) < Duration::from_secs(150)) {
        let actions = brief(&holder.timeout(due));
        if actions.contains(&"announce".to_owned()) {
            announced.push(due.since(start).as_millis());
        }
    }
    assert_eq!(announced, [100, 1_100, 61_100, 121_100]);
}

#[test]
fn a_shorter_announce_interval_applies_at_once() {
    let (mut holder, start) = active();
    let mut announced = Vec::new();
    while let Some(due) = holder.poll_timeout().filter(|due| due.since(start) < Duration::from_secs(20)) {
        if brief(&holder.timeout(due)).contains(&"announce".to_owned()) {
            announced.push(due.since(start).as_millis());
        }
        if due.since(start) == Duration::from_secs(5) {
            holder.retune(
                due,
                &VipSettings { announce_interval: Duration::from_secs(6), ..settings(Mode::Hold) },
            );
        }
    }
    assert_eq!(announced, [100, 1_100, 11_000, 17_000]);
}

#[test]
fn unadvertised_addresses_come_and_go_while_the_others_stay() {
    let (mut holder, now) = active();
    let more = VipSettings { unadvertised: vec![OTHER], ..settings(Mode::Hold) };
    assert!(holder.settings().can_change_to(&more));
    assert_eq!(holder.retune(now, &more)[1..], [Action::AddAddress(OTHER)]);
    assert_eq!(holder.added(now, OTHER, Ok(true)), [Action::Announce]);
    let Some(Message::Vrrp(advert)) = holder.resignation() else { panic!("no resignation") };
    assert_eq!(advert.addresses, [VIP]);
    assert_eq!(holder.retune(now, &settings(Mode::Hold))[1..], [Action::RemoveAddress(OTHER)]);
    assert_eq!(brief(&holder.removed(now, OTHER, Err("busy".into()))), ["alert"]);
    assert!(holder.timeout(now + RETRY_FIRST).contains(&Action::RemoveAddress(OTHER)));
    assert_eq!(holder.removed(now + RETRY_FIRST, OTHER, Ok(true)), []);
    assert_eq!(holder.presence_seen(now + RETRY_FIRST, &[OURS]), []);
    assert!(holder.is_present() && holder.holds(VIP) && !holder.holds(OTHER));
}

#[test]
fn an_added_address_is_advertised_once_the_kernel_has_it() {
    let (mut holder, now) = active();
    let more = VipSettings { addresses: vec![OTHER, VIP], ..settings(Mode::Hold) };
    assert!(holder.settings().can_change_to(&more));
    assert_eq!(holder.retune(now, &more)[1..], [Action::AddAddress(OTHER)]);
    let actions = holder.added(now, OTHER, Ok(true));
    let [Action::Announce, Action::SendAdvert(Message::Vrrp(advert))] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!(advert.addresses, [OTHER, VIP]);
}

#[test]
fn an_added_address_that_the_kernel_refuses_does_not_cost_the_others() {
    let (mut holder, now) = active();
    holder.retune(now, &VipSettings { addresses: vec![VIP, OTHER], ..settings(Mode::Hold) });
    assert!(!holder.added(now, OTHER, Err("no room".into())).contains(&Action::RemoveAddress(VIP)));
    assert_eq!(holder.role(), Role::Active);
    assert_eq!(holder.blocker().and_then(|blocker| blocker.address), Some(OTHER));
}

#[test]
fn an_address_that_leaves_the_settings_while_it_is_added_is_removed() {
    let (mut holder, now) = active();
    holder.retune(now, &VipSettings { unadvertised: vec![OTHER], ..settings(Mode::Hold) });
    assert_eq!(brief(&holder.retune(now, &settings(Mode::Hold))), ["info"]);
    assert_eq!(holder.added(now, OTHER, Ok(true)), [Action::RemoveAddress(OTHER), Action::Announce]);
}

#[test]
fn a_tracked_link_that_is_down_keeps_the_holder_out_of_the_election() {
    let (mut holder, now) = active();
    holder.set_other_links(vec![("eth1".to_owned(), Link::Down)]);
    assert_eq!(brief(&holder.set_interface(now, up())), ["remove", "warning", "advert 0"]);
    assert_eq!((holder.role(), holder.reason()), (Role::Down, "eth1 is down or has no carrier"));
    holder.set_other_links(vec![("eth1".to_owned(), Link::Up)]);
    holder.set_interface(now, up());
    assert_eq!(holder.role(), Role::Standby);
}

#[test]
fn foreign_claim_triggers_an_advert_and_new_announcements() {
    let (mut holder, start) = active();
    let now = start + Duration::from_secs(30);
    // The adverts of 30 s.
    for second in 1..=30 {
        holder.timeout(start + Duration::from_secs(second));
    }
    assert_eq!(brief(&holder.advert(now, PEER, &advert(50))), ["announce", "advert 100"]);
    assert_eq!(holder.poll_timeout(), Some(now + ANNOUNCE_AGAIN[0]));
}

#[test]
fn address_is_removed_before_the_final_advert_to_a_better_router() {
    let (mut holder, start) = active();
    let actions = holder.advert(start, PEER, &advert(150));
    // The peer has announced the address: requests in flight may finish, and the final advert comes after that.
    assert_eq!(brief(&actions), ["info"]);
    assert_eq!((holder.role(), holder.is_ours(), holder.lingers()), (Role::Standby, true, true));
    assert_eq!(holder.poll_timeout(), Some(start + LINGER_MAX));
    assert_eq!(brief(&holder.timeout(start + LINGER_MAX)), ["remove"]);
    assert_eq!(brief(&holder.removed(start, VIP, Ok(true))), ["advert 100"]);
    assert_eq!((holder.role(), holder.is_ours(), holder.lingers()), (Role::Standby, false, false));
    assert_eq!(holder.reason(), "192.0.2.6 advertised the higher priority 150");
}

#[test]
fn final_advert_does_not_wait_for_an_address_that_is_already_removed() {
    let (mut holder, start) = active();
    holder.advert(start, PEER, &advert(150));
    assert!(holder.presence_seen(start, &[ABSENT]).is_empty());
    assert_eq!(brief(&holder.timeout(start + LINGER_MAX)), ["advert 100"]);
}

#[test]
fn a_stop_removes_the_address_and_then_resigns() {
    let (mut holder, start) = active();
    assert_eq!(brief(&holder.stop(start, "bye")), ["remove", "info", "advert 0"]);
    assert_eq!((holder.role(), holder.reason()), (Role::Down, "bye"));
    holder.removed(start, VIP, Ok(true));
    assert_eq!(holder.poll_timeout(), None);
    assert!(holder.ready(start, true, "").is_empty(), "stopped for good");
}

#[test]
fn link_loss_removes_the_address_and_link_return_rejoins_the_election() {
    let (mut holder, start) = active();
    let down = AdvertInterface { link: Link::Down, ..up() };
    assert_eq!(brief(&holder.set_interface(start, down)), ["remove", "warning", "advert 0"]);
    assert_eq!((holder.role(), holder.reason()), (Role::Down, "eth0 is down or has no carrier"));
    holder.removed(start, VIP, Ok(true));
    assert_eq!(brief(&holder.set_interface(start, up())), ["info"]);
    assert_eq!(holder.role(), Role::Standby);
}

#[test]
fn vanished_interface_needs_no_address_removal() {
    let (mut holder, start) = active();
    let gone = AdvertInterface { link: Link::Missing, source: None, socket_error: None };
    assert_eq!(brief(&holder.set_interface(start, gone)), ["warning", "advert 0"]);
    assert!(!holder.is_ours());
    assert_eq!(holder.reason(), "there is no interface eth0");
}

#[test]
fn address_is_removed_from_a_renamed_interface() {
    let (mut holder, start) = active();
    let renamed = AdvertInterface { link: Link::Renamed, source: None, socket_error: None };
    assert_eq!(brief(&holder.set_interface(start, renamed)), ["remove", "warning", "advert 0"]);
    assert_eq!((holder.role(), holder.reason()), (Role::Down, "eth0 has another name now"));
}

#[test]
fn deleted_address_is_restored_with_an_event_at_a_limited_rate() {
    let (mut holder, start) = active();
    assert_eq!(brief(&holder.presence_seen(start, &[ABSENT])), ["warning", "add"]);
    assert_eq!(brief(&holder.added(start, VIP, Ok(true))), ["announce"]);
    let again = start + Duration::from_millis(10);
    assert!(holder.presence_seen(again, &[ABSENT]).is_empty(), "within the pause");
    let due = start + READD_SPACING;
    let mut seen = Vec::new();
    while let Some(next) = holder.poll_timeout().filter(|next| *next <= due) {
        seen.extend(brief(&holder.timeout(next)));
        if seen.last().is_some_and(|last| last == "add") {
            seen.extend(brief(&holder.added(next, VIP, Ok(true))));
        }
    }
    assert_eq!(seen.iter().filter(|word| *word == "add").count(), 1, "{seen:?}");
}

#[test]
fn restored_address_is_announced_only_after_it_is_added() {
    let (mut holder, start) = active();
    holder.presence_seen(start, &[ABSENT]);
    holder.added(start, VIP, Ok(true));
    holder.presence_seen(start + Duration::from_millis(10), &[ABSENT]);
    // The announcement that is repeated is due as well.
    let late = start + READD_SPACING + ANNOUNCE_AGAIN[0];
    let message = brief(&holder.timeout(late));
    assert!(message.contains(&"add".to_owned()) && !message.contains(&"announce".to_owned()), "{message:?}");
    assert_eq!(brief(&holder.added(late, VIP, Ok(true))), ["announce"]);
}

#[test]
fn failed_add_claims_nothing_and_retries_with_backoff() {
    let mut holder = standby();
    let (mut failures, mut pauses) = (0, Vec::new());
    let mut failed_at = None;
    while failures < 9 {
        let due = holder.poll_timeout().expect("it never gives up");
        let actions = holder.timeout(due);
        if holder.role() == Role::Standby
            && let Some(before) = failed_at.take()
        {
            pauses.push(due.since(before).as_millis());
        }
        if brief(&actions).contains(&"add".to_owned()) {
            let answer = brief(&holder.added(due, VIP, Err("not permitted".into())));
            assert!(
                !answer.iter().any(|word| word.starts_with("advert") || word == "announce"),
                "{answer:?}"
            );
            assert_eq!(answer.contains(&"alert".to_owned()), failures == 0, "one alert for one cause");
            assert_eq!(holder.role(), Role::Down);
            (failures, failed_at) = (failures + 1, Some(due));
        }
    }
    assert_eq!(pauses, [100, 200, 400, 800, 1_600, 3_200, 6_400, 10_000]);
    assert!(!holder.is_ours());
}

/// Settings with a second address, and a holder that has just been elected.
fn elected_with_two() -> (Holder, Time, Vec<Action>) {
    let settings = VipSettings { addresses: vec![VIP, OTHER], ..settings(Mode::Hold) };
    let mut holder = Holder::new(Time::ZERO, settings, 7);
    holder.set_interface(Time::ZERO, up());
    holder.presence_seen(Time::ZERO, &[ABSENT, ABSENT]);
    holder.ready(Time::ZERO, true, "");
    let due = holder.poll_timeout().expect("a timer");
    let actions = holder.timeout(due);
    (holder, due, actions)
}

#[test]
fn several_addresses_are_claimed_when_all_are_there_and_go_together() {
    let (mut holder, due, actions) = elected_with_two();
    assert_eq!(actions, [Action::AddAddress(VIP), Action::AddAddress(OTHER)]);
    assert!(holder.added(due, VIP, Ok(true)).is_empty(), "the other is not there yet");
    let actions = holder.added(due, OTHER, Ok(true));
    assert_eq!(brief(&actions), ["info", "announce", "advert 100"]);
    let Some(Action::SendAdvert(Message::Vrrp(advert))) = actions.last() else { panic!("{actions:?}") };
    assert_eq!(advert.addresses, [VIP, OTHER]);
    // One address is deleted by hand, and only that one is restored.
    let actions = holder.presence_seen(due, &[OURS, ABSENT]);
    assert_eq!(actions.last(), Some(&Action::AddAddress(OTHER)));
    assert_eq!(brief(&holder.added(due, OTHER, Ok(true))), ["announce"]);
    let actions = holder.stop(due, "bye");
    assert_eq!(actions[..2], [Action::RemoveAddress(VIP), Action::RemoveAddress(OTHER)]);
    assert_eq!(brief(&actions), ["remove", "remove", "info", "advert 0"]);
}

#[test]
fn one_of_several_that_cannot_be_added_gives_up_all_without_a_claim() {
    let (mut holder, due, _) = elected_with_two();
    let actions = holder.added(due, VIP, Err("not permitted".into()));
    assert_eq!(brief(&actions), ["alert", "warning"]);
    assert_eq!(holder.role(), Role::Down);
    // The other address was already being added.
    assert_eq!(holder.added(due, OTHER, Ok(true)), [Action::RemoveAddress(OTHER)]);
    holder.removed(due, OTHER, Ok(true));
    assert!(!holder.is_ours());
}

#[test]
fn a_holder_that_has_ceded_an_address_does_not_remove_it() {
    let (mut holder, due, _) = elected_with_two();
    holder.added(due, VIP, Ok(true));
    holder.added(due, OTHER, Ok(true));
    holder.cede(&[VIP]);
    assert_eq!((holder.holds(VIP), holder.holds(OTHER)), (false, true));
    assert_eq!(holder.stop(due, "bye")[0], Action::RemoveAddress(OTHER));
}

#[test]
fn an_active_node_that_cannot_add_the_address_again_resigns() {
    let (mut holder, start) = active();
    holder.presence_seen(start, &[ABSENT]);
    let answer = holder.added(start, VIP, Err("not permitted".into()));
    assert!(brief(&answer).contains(&"advert 0".to_owned()), "{answer:?}");
    assert_eq!(holder.role(), Role::Down);
}

#[test]
fn failed_removal_is_reported_once_and_retried() {
    let (mut holder, start) = active();
    holder.stop(start, "bye");
    assert_eq!(brief(&holder.removed(start, VIP, Err("busy".into()))), ["alert"]);
    assert!(holder.is_ours(), "the guard must still know of it");
    for wait in [100, 200] {
        let due = holder.poll_timeout().expect("a retry");
        assert_eq!(brief(&holder.timeout(due)), ["remove"], "after {wait} ms");
        assert!(holder.removed(due, VIP, Err("busy".into())).is_empty());
    }
    let due = holder.poll_timeout().expect("a retry");
    assert_eq!(due.since(start), Duration::from_millis(100 + 200 + 400));
    holder.timeout(due);
    holder.removed(due, VIP, Ok(true));
    assert_eq!((holder.is_ours(), holder.poll_timeout()), (false, None));
}

#[test]
fn own_stale_address_is_removed_and_a_foreign_one_is_left_alone() {
    let mut holder = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
    holder.set_interface(Time::ZERO, up());
    assert_eq!(brief(&holder.presence_seen(Time::ZERO, &[OURS])), ["warning", "remove"]);
    holder.removed(Time::ZERO, VIP, Ok(true));
    let stray = |prefix, interface: &str| Stray { address: VIP, prefix, interface: interface.into() };
    let all = vec![stray(32, "eth0"), stray(24, "eth1")];
    assert_eq!(brief(&holder.found(all.clone())), ["warning", "warning"]);
    assert!(holder.found(all.clone()).is_empty(), "told once");
    assert!(holder.presence_seen(Time::ZERO, &[FOREIGN]).is_empty());
    assert_eq!(holder.strays(), all);
    assert!(!brief(&holder.stop(ms(1), "bye")).contains(&"remove".to_owned()));
}

#[test]
fn active_node_reports_stray_addresses_except_for_the_owner() {
    let (mut holder, start) = active();
    let stray = |prefix| Stray { address: VIP, prefix, interface: "eth0".into() };
    assert!(holder.found(vec![stray(32)]).is_empty(), "adopted: it goes with the role");
    let told = holder.found(vec![stray(32), stray(24)]);
    let [Action::Event { why, .. }] = told.as_slice() else { panic!("{told:?}") };
    assert!(why.contains("stays when the address moves") && why.ends_with("/24 dev eth0"), "{why}");
    assert_eq!(holder.strays(), [stray(24)]);
    holder.stop(start, "bye");
    let owner = VipSettings { priority: 255, ..settings(Mode::Hold) };
    let mut owner = Holder::new(Time::ZERO, owner, 7);
    assert!(owner.found(vec![stray(24)]).is_empty() && owner.strays().is_empty());
}

#[test]
fn foreign_address_is_adopted_when_active_and_removed_with_the_role() {
    let mut holder = standby();
    holder.presence_seen(ms(1), &[FOREIGN]);
    let due = holder.poll_timeout().expect("a timer");
    assert_eq!(brief(&holder.timeout(due)), ["add"]);
    assert_eq!(brief(&holder.added(due, VIP, Ok(false))), ["info", "info", "announce", "advert 100"]);
    assert_eq!(brief(&holder.stop(due, "bye")), ["remove", "info", "advert 0"]);
}

#[test]
fn an_address_with_a_shorter_prefix_is_never_touched() {
    let mut holder = standby();
    holder.presence_seen(ms(1), &[Presence { shorter: Some(24), ..ABSENT }]);
    let due = holder.poll_timeout().expect("a timer");
    assert_eq!(brief(&holder.timeout(due)), ["info", "announce", "advert 100"]);
    assert_eq!(brief(&holder.stop(due, "bye")), ["info", "advert 0"]);
}

#[test]
fn in_watch_mode_the_role_is_what_the_kernel_shows_and_nothing_is_touched() {
    let mut holder = Holder::new(Time::ZERO, settings(Mode::Watch), 7);
    let no_source = AdvertInterface { link: Link::Up, source: None, socket_error: Some("x".into()) };
    assert!(holder.set_interface(Time::ZERO, no_source).is_empty(), "the address may be here already");
    assert_eq!(brief(&holder.presence_seen(Time::ZERO, &[ABSENT])), ["info"]);
    assert_eq!(holder.role(), Role::Standby);
    holder.ready(ms(1), true, "");
    assert_eq!(brief(&holder.presence_seen(ms(2), &[FOREIGN])), ["info"]);
    assert_eq!((holder.role(), holder.since()), (Role::Active, ms(2)));
    assert!(holder.advert(ms(3), PEER, &advert(0)).is_empty());
    assert_eq!(brief(&holder.ready(ms(3), false, "no listener")), ["warning"]);
    assert_eq!(brief(&holder.presence_seen(ms(4), &[ABSENT])), ["info"]);
    assert_eq!(
        brief(&holder.set_interface(ms(5), AdvertInterface { link: Link::Down, ..up() })),
        ["warning"]
    );
    assert_eq!(holder.reason(), "eth0 is down or has no carrier");
    assert_eq!(holder.poll_timeout(), None);
}

#[test]
fn a_holder_that_was_frozen_drops_the_address_when_it_finds_that_another_has_taken_over() {
    let (mut holder, start) = active();
    let woke = start + Duration::from_secs(60);
    assert!(!brief(&holder.timeout(woke)).contains(&"remove".to_owned()), "nobody has claimed it yet");
    let actions = holder.advert(woke, PEER, &advert(50));
    assert_eq!(brief(&actions), ["remove", "warning", "advert 0"]);
    assert_eq!(holder.role(), Role::Standby);
}

#[test]
fn a_lone_holder_whose_address_went_while_it_was_frozen_listens_and_adds_it_again_first() {
    let (mut holder, start) = active();
    let woke = start + Duration::from_secs(60);
    assert!(holder.frozen(woke, Duration::from_secs(60)).is_empty());
    assert!(holder.presence_seen(woke, &[ABSENT]).is_empty(), "perhaps another has it now");
    let mut seen = Vec::new();
    while let Some(due) = holder.poll_timeout().filter(|due| due.since(woke) <= Duration::from_secs(1)) {
        let actions = holder.timeout(due);
        if let Some(Action::Event { what, why, .. }) = actions.first() {
            assert_eq!(what, "192.0.2.100 was gone from eth0");
            assert!(why.contains("did not run for 60000 ms") && !why.contains("another program"), "{why}");
        }
        seen.extend(brief(&actions));
        if seen.last().is_some_and(|last| last == "add") {
            seen.extend(brief(&holder.added(due, VIP, Ok(true))));
        }
    }
    let first = |what: &str| seen.iter().position(|word| word == what);
    assert!(first("announce") > first("add"), "{seen:?}: it is not there yet");
    seen.retain(|word| word != "announce");
    assert_eq!(seen, ["warning", "add", "advert 100"]);
    assert_eq!((holder.role(), holder.is_present()), (Role::Active, true));
}

#[test]
fn frozen_holder_leaves_a_removed_address_to_a_claimant() {
    let (mut holder, start) = active();
    let woke = start + Duration::from_secs(60);
    holder.frozen(woke, Duration::from_secs(60));
    holder.presence_seen(woke, &[ABSENT]);
    let actions = brief(&holder.advert(woke, PEER, &advert(50)));
    assert!(!actions.iter().any(|action| action == "add" || action == "announce"), "{actions:?}");
    assert_eq!(holder.role(), Role::Standby);
}

#[test]
fn move_goes_only_to_the_successor_and_is_not_preempted() {
    let (mut holder, start) = active();
    holder.set_new_holder(Some(PEER)).expect("active");
    let other = IpAddr::from([192, 0, 2, 7]);
    assert_eq!(brief(&holder.advert(start, other, &advert(50))), ["announce", "advert 100"], "a worse one");
    let actions = holder.advert(start + Duration::from_millis(20), PEER, &advert(50));
    assert_eq!(brief(&actions), ["info"], "no claim of ours: the heir would give way to it");
    assert_eq!((holder.role(), holder.reason()), (Role::Standby, "handed over to 192.0.2.6"));
    // The holder keeps the address for a while, and does not preempt its worse successor.
    let until = start + Duration::from_millis(20) + LINGER_MAX;
    assert_eq!(brief(&holder.timeout(until)), ["remove"]);
    holder.removed(until, VIP, Ok(true));
    for second in 1..10 {
        let now = start + Duration::from_secs(second);
        assert!(holder.timeout(now).is_empty() && holder.advert(now, PEER, &advert(50)).is_empty());
    }
    assert_eq!((holder.role(), holder.stands_back()), (Role::Standby, true));
    // The heir falls silent: as always.
    let due = holder.poll_timeout().expect("a timer");
    assert_eq!(brief(&holder.timeout(due)), ["add"]);
    assert!(!holder.stands_back());
}

#[test]
fn holder_keeps_the_address_if_the_move_gets_no_response() {
    let (mut holder, start) = active();
    holder.set_new_holder(Some(PEER)).expect("active");
    holder.set_new_holder(None).expect("active");
    assert_eq!(brief(&holder.advert(start, PEER, &advert(50))), ["announce", "advert 100"]);
    let mut waits = standby();
    assert_eq!(waits.set_new_holder(Some(PEER)), Err("this node does not hold it".to_owned()));
}

#[test]
fn standby_takes_over_on_request_even_from_a_better_router() {
    let mut holder = standby();
    holder.advert(ms(10), PEER, &advert(200));
    assert_eq!(brief(&holder.take(ms(20), PEER).expect("it stands by")), ["add"]);
    assert_eq!(brief(&holder.added(ms(20), VIP, Ok(true))), ["info", "announce", "advert 100"]);
    assert_eq!(holder.take(ms(30), PEER), Err("this node holds it already".to_owned()));
    let mut down = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
    assert_eq!(down.take(ms(30), PEER), Err("starting".to_owned()));
}

#[test]
fn best_follower_takes_over_at_once_after_a_death_notice() {
    let died = |holder: &mut Holder, source, at_once| {
        brief(&holder.holder_gone(ms(20), source, at_once, Reason::Died(source)))
    };
    let mut holder = standby();
    holder.advert(ms(10), PEER, &advert(200));
    let other = IpAddr::from([192, 0, 2, 7]);
    assert!(died(&mut holder, other, true).is_empty(), "it follows another");
    assert_eq!(died(&mut holder, PEER, true), ["add"]);
    assert!(holder.reason().contains("has died"), "{}", holder.reason());
    // A better standby exists, so this one waits as after a resignation.
    let mut second = standby();
    second.advert(ms(10), PEER, &advert(200));
    assert!(died(&mut second, PEER, false).is_empty());
    let skew = Duration::from_secs(1) * 156 / 256;
    assert_eq!(second.poll_timeout(), Some(ms(20) + skew));
    // A node that was frozen does not know how old the notice is.
    let mut frozen = standby();
    frozen.advert(ms(10), PEER, &advert(200));
    let late = brief(&frozen.holder_gone(ms(60_000), PEER, true, Reason::Died(PEER)));
    assert_eq!((late, frozen.role()), (vec!["warning".to_owned()], Role::Standby));
}

#[test]
fn resignation_exists_only_while_all_addresses_are_held() {
    let (mut holder, start) = active();
    assert_eq!(holder.resignation().map(|advert| priority_of(&advert)), Some(0));
    let now = start + Duration::from_millis(10);
    holder.frozen(now, Duration::from_secs(5));
    assert_eq!(holder.resignation(), None, "another may have taken over meanwhile");
    let (mut holder, start) = active();
    holder.advert(start, PEER, &advert(150));
    assert_eq!((holder.role(), holder.resignation()), (Role::Standby, None));
    let mut taking = standby();
    taking.timeout(taking.poll_timeout().expect("a timer"));
    assert_eq!(taking.resignation(), None, "the address is not there yet");
    // An owner's address is its own, and stays when the process is killed.
    let owner = VipSettings { priority: 255, ..settings(Mode::Hold) };
    let mut owner = Holder::new(Time::ZERO, owner, 7);
    owner.set_interface(Time::ZERO, up());
    owner.presence_seen(Time::ZERO, &[Presence { shorter: Some(24), ..ABSENT }]);
    owner.ready(Time::ZERO, true, "");
    assert_eq!((owner.role(), owner.resignation()), (Role::Active, None));
}

#[test]
fn a_process_that_succeeds_another_begins_as_active_once_it_can_serve_and_removes_nothing() {
    let mut holder = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
    holder.inherit();
    assert!(holder.set_interface(Time::ZERO, up()).is_empty());
    assert!(holder.presence_seen(Time::ZERO, &[OURS]).is_empty(), "it is no leftover");
    assert_eq!((holder.role(), holder.is_inheriting()), (Role::Down, true));
    assert_eq!(brief(&holder.ready(ms(5), true, "")), ["add"]);
    assert_eq!(brief(&holder.added(ms(5), VIP, Ok(false))), ["info", "info", "announce", "advert 100"]);
    assert_eq!((holder.role(), holder.is_ours(), holder.is_inheriting()), (Role::Active, true, false));
    assert!(holder.reason().contains("the process before this one"), "{}", holder.reason());
    // From here on the successor is an ordinary holder.
    assert_eq!(brief(&holder.advert(ms(6), PEER, &advert(150))), ["info"]);
    assert_eq!(brief(&holder.timeout(ms(6) + LINGER_MAX)), ["remove"]);
}

#[test]
fn addresses_of_a_predecessor_that_dies_early_are_removed_as_stale() {
    let mut holder = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
    holder.inherit();
    holder.set_interface(Time::ZERO, up());
    holder.presence_seen(Time::ZERO, &[OURS]);
    holder.end_upgrade();
    assert_eq!(brief(&holder.presence_seen(ms(1), &[OURS])), ["warning", "remove"]);
    assert!(holder.removed(ms(1), VIP, Ok(true)).is_empty());
    assert_eq!(brief(&holder.ready(ms(1), true, "")), ["info"]);
    assert_eq!(holder.role(), Role::Standby);
    let mut watcher = Holder::new(Time::ZERO, settings(Mode::Watch), 7);
    watcher.inherit();
    assert!(!watcher.is_inheriting(), "another daemon holds it");
}

#[test]
fn an_address_that_the_predecessor_takes_during_an_upgrade_is_not_removed() {
    let mut holder = Holder::new(Time::ZERO, settings(Mode::Hold), 7);
    holder.begin_upgrade();
    holder.set_interface(Time::ZERO, up());
    holder.ready(Time::ZERO, true, "");
    assert_eq!(holder.role(), Role::Standby);
    assert!(holder.presence_seen(ms(1), &[OURS]).is_empty());
    holder.end_upgrade();
    assert_eq!(brief(&holder.presence_seen(ms(2), &[OURS])), ["warning", "remove"]);
}

#[test]
fn retune_keeps_the_role_and_accepts_only_runtime_settings() {
    let (mut holder, now) = active();
    let since = holder.since();
    let new = VipSettings {
        preempt: false,
        preempt_delay: Duration::from_secs(5),
        interval: Duration::from_millis(500),
        peers: vec![PEER],
        min_ttl: 64,
        ..settings(Mode::Hold)
    };
    assert!(holder.settings().can_change_to(&new));
    let actions = holder.retune(now, &new);
    let [Action::Event { severity: Severity::Info, what, .. }, Action::SendAdvert(_)] = &actions[..] else {
        panic!("{actions:?}");
    };
    assert_eq!(what, "the election continues with another preempt, preempt_delay, interval, peers, min_ttl");
    assert_eq!((holder.role(), holder.since(), holder.is_ours()), (Role::Active, since, true));
    assert_eq!(holder.settings(), &new);
    assert_eq!(holder.retune(now, &new), [], "nothing has changed");
    for other in [
        VipSettings { interface: "eth1".into(), ..new.clone() },
        VipSettings { id: 52, ..new.clone() },
        VipSettings { protocol: Protocol::Vrrp2, ..new.clone() },
        VipSettings { addresses: vec![OTHER], ..new.clone() },
    ] {
        assert!(!holder.settings().can_change_to(&other), "{other:?}");
    }
    let carp =
        VipSettings { password: Some("secret".into()), protocol: Protocol::Carp, ..settings(Mode::Hold) };
    let holder = Holder::new(Time::ZERO, carp.clone(), 7);
    assert!(holder.settings().can_change_to(&VipSettings {
        password: Some("other".into()),
        preempt: false,
        ..carp.clone()
    }));
    assert!(
        !holder.settings().can_change_to(&VipSettings { interval: Duration::from_secs(2), ..carp }),
        "it is a rank"
    );
}
