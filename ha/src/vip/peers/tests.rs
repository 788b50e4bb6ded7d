//! Tests of the peers' liveness, and of the choice of a successor.

use cygnet_base::vip::{Protocol, VipSettings};
use cygnet_netlink::wire::vrrp::{Advertisement, Auth, ChecksumForm, Version};

use super::message::RouterStatus;
use super::*;
use crate::vip::holder::{AdvertInterface, Link};
use crate::vip::ranking::{Faults, Standing, rank};

fn ms(count: u64) -> Time {
    Time(count * 1_000_000)
}

fn nodes(count: u64) -> Peers {
    let mut peers = Peers::default();
    let nodes: Vec<_> = (2..2 + count).map(|id| PeerNode { id, name: format!("lb{id}") }).collect();
    peers.set(&nodes);
    peers
}

fn source(id: u64) -> IpAddr {
    IpAddr::from([192, 0, 2, u8::try_from(id).expect("small")])
}

fn status(id: u64, standby: bool, priority: u32) -> PeerStatus {
    let (name, source) = ("www".into(), source(id).to_string());
    let vip = RouterStatus {
        name,
        source,
        standby,
        priority,
        second_source: format!("fe80::{id}"),
        ..RouterStatus::default()
    };
    let notice_hash = vec![u8::try_from(id).expect("small"); 32];
    PeerStatus { notice_hash, ready: true, reason: String::new(), vips: vec![vip], ..PeerStatus::default() }
}

#[test]
fn death_notice_counts_once_and_only_for_its_process() {
    let mut peers = nodes(1);
    assert_eq!(peers.on_death_notice(ms(0), &[2; 32]), None, "whose seal was never told");
    peers.receive(ms(0), 2, status(2, false, 150));
    assert_eq!(peers.on_death_notice(ms(1), &[9; 32]), None, "another secret");
    let holder_gone = Orphaned { vip: "www".into(), source: source(2), rival: None };
    assert_eq!(peers.on_death_notice(ms(1), &[2; 32]), Some((2, vec![holder_gone])));
    assert_eq!(peers.on_death_notice(ms(2), &[2; 32]), None, "a replay");
    // The next process has another hash, so the old notice does not apply to it.
    peers.receive(ms(3), 2, PeerStatus { notice_hash: vec![77; 32], ..status(2, false, 150) });
    assert_eq!(peers.on_death_notice(ms(4), &[2; 32]), None, "a replay");
    // A node without a guard has no hash, and no notice matches that.
    peers.receive(ms(5), 2, PeerStatus { notice_hash: Vec::new(), ..status(2, false, 150) });
    assert_eq!(peers.on_death_notice(ms(6), &[0; 32]), None);
}

#[test]
fn a_peer_that_watches_gets_connections_but_is_no_successor_or_rival() {
    let mut peers = nodes(2);
    let mut watching = status(2, true, 150);
    watching.vips[0].watches = true;
    peers.receive(ms(0), 2, watching.clone());
    assert!(peers.best_standby(ms(1), "www", None).is_err_and(|why| why.contains("only watches")));
    assert!(peers.has_watcher(ms(1), "www"));
    let keeps = Some(message::Keeps::default());
    peers.receive(ms(0), 2, PeerStatus { keeps: keeps.clone(), ..watching });
    peers.receive(ms(0), 3, PeerStatus { keeps, ..status(3, true, 100) });
    assert_eq!(peers.new_holder(ms(1), "www", None), Ok(3), "the standby takes over at once");
    assert_eq!(peers.new_holder(ms(1), "www", Some(source(2))), Ok(2));
    assert!(peers.new_holder(ms(1), "www", Some(source(9))).is_err(), "a router outside the cluster");
}

#[test]
fn restart_of_a_peer_is_detected() {
    let mut peers = nodes(2);
    let restarted = || PeerStatus { notice_hash: vec![77; 32], ..status(2, true, 100) };
    assert!(peers.receive(ms(0), 2, status(2, true, 100)));
    assert!(!peers.receive(ms(500), 2, status(2, true, 110)));
    assert!(peers.receive(ms(900), 2, restarted()));
    assert!(!peers.receive(ms(1_000), 2, restarted()));
    assert!(!peers.receive(ms(1_000), 9, restarted()), "a stranger");
}

#[test]
fn survivor_of_three_knows_its_better_rival() {
    let mut peers = nodes(3);
    peers.receive(ms(0), 2, status(2, false, 150));
    peers.receive(ms(0), 3, status(3, true, 90));
    peers.receive(ms(0), 4, status(4, true, 120));
    let (_, holder_gone) = peers.on_death_notice(ms(1), &[2; 32]).expect("known");
    assert_eq!(holder_gone[0].rival, Some((120, source(4))));
    // A peer with a stale status is no rival: it may be dead as well.
    peers.receive(ms(5_000), 2, status(2, false, 150));
    peers.receive(ms(5_000), 3, status(3, true, 90));
    let (_, holder_gone) = peers.on_death_notice(ms(5_001), &[2; 32]).expect("known");
    assert_eq!(holder_gone[0].rival, Some((90, source(3))));
}

#[test]
fn successor_must_be_a_ready_standby_with_a_recent_status() {
    let mut peers = nodes(2);
    let why = |peers: &Peers, now, to| peers.best_standby(now, "www", to).expect_err("nobody");
    assert_eq!(why(&peers, ms(0), Some("lb2")), "lb2 has not reported yet");
    assert_eq!(why(&peers, ms(0), Some("lb9")), "lb9 is no other node of this cluster");
    assert_eq!(why(&nodes(0), ms(0), None), "there is no other node");
    peers.receive(ms(0), 2, status(2, true, 100));
    peers.receive(ms(0), 3, status(3, true, 120));
    assert_eq!(peers.best_standby(ms(0), "www", None), Ok(3));
    assert_eq!(peers.best_standby(ms(0), "www", Some("lb2")), Ok(2));
}

#[test]
fn unsuitable_successor_is_reported_with_the_reason() {
    let mut peers = nodes(1);
    let why = |peers: &Peers, now| peers.best_standby(now, "www", None).expect_err("nobody");
    peers.receive(
        ms(0),
        2,
        PeerStatus { ready: false, reason: "worker 1 hangs".into(), ..status(2, true, 100) },
    );
    assert_eq!(why(&peers, ms(1)), "lb2 cannot serve: worker 1 hangs");
    peers.receive(ms(0), 2, status(2, false, 100));
    assert_eq!(why(&peers, ms(1)), "lb2 does not stand by");
    peers.receive(ms(0), 2, PeerStatus { vips: Vec::new(), ..status(2, true, 100) });
    assert_eq!(why(&peers, ms(1)), "lb2 does not know www");
    peers.receive(ms(0), 2, status(2, true, 100));
    assert_eq!(peers.best_standby(ms(2_000), "www", None), Ok(2));
    let silent = why(&peers, ms(2_001));
    assert!(
        silent.starts_with("lb2 was last heard 2001 ms ago (if it is up, `cygnet node drain --force` "),
        "{silent}"
    );
    // An unknown node is ignored.
    peers.receive(ms(2_001), 7, status(7, true, 200));
    assert_eq!(peers.source(7, "www"), None);
    assert_eq!(peers.source(2, "www"), Some(source(2)));
    // A node that was removed and replaced under the same number is another one.
    peers.set(&[PeerNode { id: 2, name: "new".into() }]);
    assert_eq!(peers.source(2, "www"), None);
}

#[test]
fn new_holder_of_an_external_move_is_the_only_peer_or_the_advertising_one() {
    let keeps = Some(message::Keeps::default());
    let knows = |id| PeerStatus { keeps: keeps.clone(), ..status(id, true, 100) };
    let mut peers = nodes(2);
    assert!(!peers.could_list_connections(ms(0), "www"));
    assert!(peers.new_holder(ms(0), "www", Some(source(2))).is_err(), "not heard yet");
    peers.receive(ms(0), 2, knows(2));
    // A witness knows no virtual router.
    peers.receive(ms(0), 3, PeerStatus { vips: Vec::new(), ..knows(3) });
    assert_eq!(peers.new_holder(ms(1), "www", None), Ok(2));
    assert!(
        peers.could_list_connections(ms(1), "www") && !peers.could_list_connections(ms(2_001), "www"),
        "heard for long"
    );
    peers.receive(ms(1), 3, knows(3));
    assert_eq!(peers.new_holder(ms(1), "www", None), Ok(3), "a guess: the best standby");
    assert_eq!(peers.new_holder(ms(1), "www", Some(source(3))), Ok(3));
    // Kernels without nf_tables.
    let keeps = Some(message::Keeps { why_not: "no nf_tables".to_owned(), udp_flows: true });
    peers.receive(ms(1), 3, PeerStatus { keeps, ..knows(3) });
    assert_eq!(peers.new_holder(ms(1), "www", Some(source(3))), Err("lb3: no nf_tables".to_owned()));
    let why_not = "no nf_tables".to_owned();
    peers.receive(
        ms(1),
        2,
        PeerStatus { keeps: Some(message::Keeps { why_not, udp_flows: true }), ..knows(2) },
    );
    assert!(!peers.could_list_connections(ms(1), "www"));
}

#[test]
fn a_node_that_advertises_over_both_families_is_known_by_its_ipv4_source() {
    let mut peers = nodes(2);
    peers.receive(ms(0), 3, status(3, true, 100));
    let six: IpAddr = "fe80::3".parse().expect("an address");
    assert_eq!(peers.known_as("www", six), source(3));
    assert_eq!(peers.known_as("www", source(9)), source(9));
    assert_eq!(peers.known_as("mail", six), six, "another virtual router");
}

#[test]
fn a_standby_would_preempt_unless_it_has_handed_the_address_over_on_purpose() {
    let mut peers = nodes(2);
    assert!(!peers.would_preempt(ms(0), 2, "www"));
    peers.receive(ms(0), 2, status(2, true, 150));
    assert!(peers.would_preempt(ms(0), 2, "www"));
    let mut moved = status(2, true, 150);
    moved.vips[0].stands_back = true;
    peers.receive(ms(1), 2, moved);
    assert!(!peers.would_preempt(ms(1), 2, "www"));
}

/// The status of a node that cannot serve, and was configured with `base`.
fn limited(id: u64, priority: u32, base: u32) -> PeerStatus {
    let mut status = status(id, false, priority);
    status.vips[0].base = base;
    status
}

/// A standby that has stood by since the start, with this priority.
fn standby_of(priority: u8, preempt: bool) -> Holder {
    let address = IpAddr::from([192, 0, 2, 100]);
    let settings = VipSettings {
        priority,
        preempt,
        ..VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, vec![address])
    };
    let mut holder = Holder::new(ms(0), settings, 7);
    holder.ready(ms(0), true, "");
    holder.set_interface(
        ms(0),
        AdvertInterface { link: Link::Up, source: Some(source(1)), socket_error: None },
    );
    assert_eq!(holder.role(), Role::Standby);
    holder
}

fn advert(priority: u8) -> Message {
    Message::Vrrp(Advertisement {
        version: Version::V3,
        vrid: 51,
        priority,
        interval_cs: 100,
        addresses: vec![IpAddr::from([192, 0, 2, 100])],
        auth: Auth::None,
        checksum: ChecksumForm::PseudoHeader,
    })
}

#[test]
fn unfit_holder_without_cluster_link_is_replaced_even_without_preemption() {
    let mut peers = nodes(1);
    peers.receive(ms(0), 2, limited(2, 9, 150));
    let relieves = |peers: &Peers, now, holder: &Holder, priority| {
        peers.relieves(ms(now), holder, (&Ranking::default(), 100), source(2), &advert(priority)).is_some()
    };
    for preempt in [true, false] {
        let holder = standby_of(100, preempt);
        assert!(relieves(&peers, 6_000, &holder, 9));
        assert!(!relieves(&peers, 4_900, &holder, 9), "it does not know yet what it can serve");
        assert!(!relieves(&peers, 6_000, &holder, 90), "a usual priority says nothing");
        assert!(!relieves(&peers, 6_000, &standby_of(9, preempt), 9), "as unable");
        assert!(relieves(&peers, 6_000, &standby_of(9, preempt), 8), "less unable");
        let stranger = peers.relieves(ms(6_000), &holder, (&Ranking::default(), 100), source(9), &advert(9));
        assert_eq!(stranger, None, "it may have this priority by its configuration");
        // The peer has sent no status since this node started, so its source is unknown.
        assert!(
            nodes(1)
                .relieves(ms(6_000), &holder, (&Ranking::default(), 100), source(2), &advert(9))
                .is_some()
        );
    }
    peers.receive(ms(6_000), 2, limited(2, 9, 150));
    assert!(!relieves(&peers, 6_500, &standby_of(100, false), 9), "it hands over by itself");
}

#[test]
fn better_of_two_standbys_replaces_an_unfit_holder_if_equally_fit() {
    let mut peers = nodes(2);
    peers.receive(ms(0), 2, status(2, false, 150));
    peers.receive(ms(6_000), 3, status(3, true, 120));
    let relieves = |peers: &Peers, priority| {
        let faults = Faults { lost: peers.status(3).unwrap().lost.len(), ..Faults::default() };
        let ranking = rank(Standing::default(), vec![(3, Standing { faults, priority: 120 })]);
        peers.relieves(ms(6_100), &standby_of(priority, true), (&ranking, 90), source(2), &advert(9))
    };
    assert_eq!(relieves(&peers, 100), None);
    let reason = Some(Reason::Relieves { from: source(2), priority: 9 });
    assert_eq!(relieves(&peers, 130), reason);
    peers.receive(ms(6_000), 3, PeerStatus { lost: vec!["web".into()], ..status(3, true, 120) });
    assert_eq!(relieves(&peers, 100), reason);
}

#[test]
fn contact_reflects_the_status_of_the_peers() {
    let mut peers = nodes(2);
    assert!(Peers::default().contact(ms(0), 100, false).is_partial, "there may be routers that are no nodes");
    peers.receive(ms(0), 2, limited(2, 9, 80));
    peers.receive(ms(0), 3, status(3, true, 120));
    let contact = peers.contact(ms(2_000), 100, false);
    assert_eq!(contact, Contact { is_partial: false, is_cut_off: false, lowest: 80 });
    assert!(peers.contact(ms(2_001), 100, false).is_partial, "one is silent");
    let cut_off = peers.contact(ms(100), 100, true);
    assert_eq!(cut_off, Contact { is_partial: true, is_cut_off: true, lowest: 80 });
}
