//! The order of address, announcement and advertisement, however long the kernel takes.

mod assignment;
mod rest;
mod takeover;
mod upgrade;

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::vip::{PeerNode, Protocol, VipSettings};
use cygnet_netlink::wire::Mac;

use super::*;
use crate::vip::holder::{self, Link};
use crate::vip::peers::message::{PeerMessage, PeerStatus, RouterStatus, Take};
use crate::vip::ranking::fitness::{Check, CheckResult, Subject};
use crate::vip::role::Role;
use crate::vip::router::resigns;

const VIPS: [IpAddr; 2] = [
    IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100)),
    IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 101)),
];
const OWN: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

/// A core with one virtual router, and its orders.
struct Bench {
    now: Time,
    core: VipCore,
    orders: Vec<Order>,
}

impl Bench {
    fn view(&self) -> VipView {
        self.core.view(self.now, &self.core.routers()[0], WireState::default(), Sent::default(), Vec::new())
    }

    /// A standby without any other router.
    fn new() -> Self {
        Self::of(VipCore::new(false, None, 7))
    }

    fn of(core: VipCore) -> Self {
        let mut bench = Self { now: Time::ZERO, core, orders: Vec::new() };
        let settings = VipSettings::new("www", "eth0", Protocol::Vrrp3, 51, VIPS.to_vec());
        bench.input(Input::Configure(vec![settings]));
        bench.input(Input::Ready(Readiness { ready: true, ..Readiness::default() }));
        bench.update_ground(Link::Up);
        bench
    }

    fn id(&self) -> RouterId {
        self.core.routers()[0].id()
    }

    fn role(&self) -> Role {
        self.core.routers()[0].holder().role()
    }

    fn input(&mut self, input: Input) {
        self.orders.extend(self.core.input(self.now, input));
    }

    fn update_ground(&mut self, link: Link) {
        let adverts = holder::AdvertInterface { link, source: Some(OWN), socket_error: None };
        self.input(Input::Interface {
            router: self.id(),
            interface: InterfaceState { adverts, ..InterfaceState::default() },
        });
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.core.poll_timeout().max(self.now).min(end);
            self.input(Input::Time);
        }
    }

    /// The orders for the wire and the kernel since the last call.
    fn seen(&mut self) -> Vec<String> {
        let message = |order| match order {
            Order::AddAddress { address, .. } => Some(format!("add {address}")),
            Order::RemoveAddress { address, .. } => Some(format!("remove {address}")),
            Order::Announce(_) => Some("announce".to_owned()),
            Order::SendAdvert { advert, .. } => {
                Some(if resigns(&advert) { "resign" } else { "advertise" }.to_owned())
            }
            _ => None,
        };
        std::mem::take(&mut self.orders).into_iter().filter_map(message).collect()
    }

    fn added(&mut self, address: IpAddr, result: Result<bool, String>) {
        self.input(Input::Added { router: self.id(), address, result });
    }

    fn removed(&mut self, address: IpAddr) {
        self.input(Input::Removed { router: self.id(), address, result: Ok(true) });
    }
}

#[test]
fn takeover_adds_announces_and_advertises_in_order_with_a_slow_kernel() {
    let mut bench = Bench::new();
    bench.run(Duration::from_secs(5));
    assert_eq!((bench.role(), bench.seen()), (Role::Active, vec!["add 192.0.2.100".to_owned()]));
    bench.run(Duration::from_secs(3));
    assert!(bench.seen().is_empty(), "nothing is claimed that is not there");
    bench.added(VIPS[0], Ok(true));
    assert_eq!(bench.seen(), ["add 192.0.2.101"]);
    bench.run(Duration::from_secs(3));
    assert!(bench.seen().is_empty(), "one of two is not enough");
    bench.added(VIPS[1], Ok(true));
    assert_eq!(bench.seen(), ["announce", "advertise"]);
}

#[test]
fn the_holder_repeats_its_announcement_with_growing_pauses_while_a_peer_is_silent() {
    let mut bench = holder_with_peer();
    let router = RouterStatus { name: "www".to_owned(), standby: true, ..RouterStatus::default() };
    let message = PeerMessage::status(PeerStatus { vips: vec![router], ..PeerStatus::default() });
    bench.input(Input::PeerMessage { from: 2, message: Box::new(message) });
    bench.run(Duration::from_secs(2));
    bench.seen();
    let announces = |_: &u64| {
        bench.run(Duration::from_secs(1));
        bench.seen().contains(&"announce".to_owned())
    };
    assert_eq!((3..50).filter(announces).collect::<Vec<_>>(), [4, 8, 16, 32]);
}

/// The peer offers the address in a move that keeps no connections.
fn offer() -> Input {
    let take = Take { vip: "www".to_owned(), source: "192.0.2.2".to_owned(), term: Some(4), move_id: None };
    Input::PeerMessage { from: 2, message: Box::new(PeerMessage::take(take)) }
}

/// A holder with one peer, which has sent no status yet.
fn holder_with_peer() -> Bench {
    let mut bench = Bench::new();
    bench.run(Duration::from_secs(5));
    VIPS.into_iter().for_each(|address| bench.added(address, Ok(true)));
    bench.input(Input::Cluster(vec![PeerNode { id: 2, name: "lb2".to_owned() }]));
    bench.seen();
    bench
}

#[test]
fn a_request_to_move_joins_the_move_that_the_node_has_begun_itself() {
    let mut bench = holder_with_peer();
    let router =
        RouterStatus { name: "www".to_owned(), standby: true, priority: 90, ..RouterStatus::default() };
    let status = PeerStatus { ready: true, vips: vec![router], ..PeerStatus::default() };
    bench.input(Input::PeerMessage { from: 2, message: Box::new(PeerMessage::status(status)) });
    bench.core.planner().begin(bench.now, &MoveRequest::default(), None);
    assert!(bench.core.node.planned_moves.has_move("www"));
    let mut reply = |to: Option<&str>, dry_run| {
        let what = MoveRequest { to: to.map(str::to_owned), dry_run, ..MoveRequest::default() };
        bench.input(Input::Move { ticket: 1, request: what });
        bench.run(Duration::from_secs(if dry_run { 0 } else { 10 }));
        let reply = bench.orders.drain(..).rev().find_map(|order| match order {
            Order::Reply { reply, .. } => Some(reply),
            _ => None,
        });
        reply.unwrap()
    };
    assert_eq!(reply(Some("lb3"), true).refused, [NotMoved::unknown("www", "it is being moved already")]);
    assert_eq!(reply(None, true).moved[0].to, "lb2");
    assert!(reply(None, false).refused[0].why.starts_with("lb2 did not take it"), "the result of that move");
}

#[test]
fn a_holder_that_resumes_takes_the_clients_back_at_the_first_advert_of_its_standby() {
    let mut bench = holder_with_peer();
    let source = IpAddr::from([192, 0, 1, 2]);
    let router = RouterStatus {
        name: "www".to_owned(),
        source: source.to_string(),
        standby: true,
        ..RouterStatus::default()
    };
    let message = PeerMessage::status(PeerStatus { vips: vec![router], ..PeerStatus::default() });
    bench.run(Duration::from_secs(40));
    bench.input(Input::PeerMessage { from: 2, message: Box::new(message) });
    let own = bench.orders.iter().find_map(|order| match order {
        Order::SendAdvert { advert, .. } => Some(advert.clone()),
        _ => None,
    });
    bench.seen();
    bench.now = bench.now + Duration::from_secs(3);
    bench.input(Input::Advert { router: bench.id(), source, message: own.expect("an advert") });
    assert_eq!(bench.seen(), ["announce", "advertise"]);
}

#[test]
fn a_holder_that_has_never_heard_its_peer_repeats_its_announcement() {
    let mut bench = holder_with_peer();
    // The announcements of the takeover itself.
    bench.run(Duration::from_secs(2));
    bench.seen();
    let announces = |_: &u64| {
        bench.run(Duration::from_secs(1));
        bench.seen().contains(&"announce".to_owned())
    };
    assert_eq!((3..50).filter(announces).collect::<Vec<_>>(), [4, 8, 16, 32]);
}

#[test]
fn the_holder_announces_after_each_term_of_a_peer_however_short() {
    let mut bench = holder_with_peer();
    let mut announces = |active: bool, takeovers: u32| {
        let router = RouterStatus { name: "www".to_owned(), active, takeovers, ..RouterStatus::default() };
        let message = PeerMessage::status(PeerStatus { vips: vec![router], ..PeerStatus::default() });
        bench.input(Input::PeerMessage { from: 2, message: Box::new(message) });
        bench.run(Duration::from_millis(100));
        bench.seen().contains(&"announce".to_owned())
    };
    assert!(announces(false, 0), "what came before the first status is unknown");
    assert!(!announces(false, 0));
    assert!(announces(false, 1), "a term between two statuses");
    assert!(!announces(true, 2), "the election decides");
    assert!(announces(false, 2), "a term has ended");
    assert!(!announces(false, 2));
}

#[test]
fn a_holder_that_must_prepare_delays_its_announcement_once_in_each_conflict() {
    let mut bench = Bench::new();
    bench.run(Duration::from_secs(5));
    VIPS.into_iter().for_each(|address| bench.added(address, Ok(true)));
    let own = bench.orders.iter().find_map(|order| match order {
        Order::SendAdvert { advert, .. } => Some(advert.clone()),
        _ => None,
    });
    // The same priority from a lower address loses.
    let (message, source) = (own.expect("an advert"), IpAddr::from([192, 0, 1, 2]));
    let hear_rival = |bench: &mut Bench, after: u64| {
        bench.run(Duration::from_secs(after));
        bench.seen();
        bench.input(Input::Advert { router: bench.id(), source, message: message.clone() });
        (bench.seen().join(" "), bench.view().split_ends)
    };
    assert_eq!(hear_rival(&mut bench, 10), ("announce advertise".to_owned(), 0));
    bench.input(Input::Ready(Readiness { ready: true, delays_reclaim: true, ..Readiness::default() }));
    assert_eq!(hear_rival(&mut bench, 10), ("advertise".to_owned(), 1));
    bench.run(Duration::from_millis(299));
    assert!(!bench.seen().contains(&"announce".to_owned()));
    bench.run(Duration::from_millis(1));
    assert!(bench.seen().contains(&"announce".to_owned()));
    assert_eq!(hear_rival(&mut bench, 2), ("announce advertise".to_owned(), 1));
    assert_eq!(hear_rival(&mut bench, 10), ("advertise".to_owned(), 2));
}

#[test]
fn a_node_that_yields_or_has_just_joined_counts_the_end_of_the_split_once() {
    let in_doubt = || {
        let mut bench = Bench::new();
        bench.input(Input::Ready(Readiness { ready: true, delays_reclaim: true, ..Readiness::default() }));
        bench
    };
    let mut bench = in_doubt();
    bench.run(Duration::from_secs(5));
    VIPS.into_iter().for_each(|address| bench.added(address, Ok(true)));
    let own = bench.orders.iter().find_map(|order| match order {
        Order::SendAdvert { advert, .. } => Some(advert.clone()),
        _ => None,
    });
    // The same priority from a higher address wins.
    let (message, source) = (own.expect("an advert"), IpAddr::from([192, 0, 3, 2]));
    for mut bench in [bench, in_doubt()] {
        for _ in 0..2 {
            bench.input(Input::Advert { router: bench.id(), source, message: message.clone() });
            let router = &bench.core.routers()[0];
            assert_eq!((router.holder().role(), bench.view().split_ends), (Role::Standby, 1));
        }
    }
}

#[test]
fn the_status_of_a_silent_peer_ends_a_split_without_an_advert() {
    let mut bench = holder_with_peer();
    bench.input(Input::Ready(Readiness { ready: true, delays_reclaim: true, ..Readiness::default() }));
    bench.run(Duration::from_secs(40));
    bench.seen();
    let announces = |_: &u32| {
        let router = RouterStatus { name: "www".to_owned(), ..RouterStatus::default() };
        let message = PeerMessage::status(PeerStatus { vips: vec![router], ..PeerStatus::default() });
        bench.input(Input::PeerMessage { from: 2, message: Box::new(message) });
        bench.run(Duration::from_millis(100));
        bench.seen().contains(&"announce".to_owned())
    };
    assert_eq!((1..6).filter(announces).collect::<Vec<_>>(), [3]);
    assert_eq!(bench.view().split_ends, 1);
}

#[test]
fn an_arp_claim_raises_an_alert_unless_a_split_explains_it() {
    for (is_split, is_alert) in [(false, true), (true, false)] {
        let mut bench = holder_with_peer();
        for turn in 0..10 {
            if turn == 0 || !is_split {
                let router = RouterStatus { name: "www".to_owned(), ..RouterStatus::default() };
                let message = PeerMessage::status(PeerStatus { vips: vec![router], ..PeerStatus::default() });
                bench.input(Input::PeerMessage { from: 2, message: Box::new(message) });
            }
            if turn == 5 {
                let mac = Mac([2, 0, 0, 0, 0, 2]);
                bench.input(Input::Claimed { router: bench.id(), address: VIPS[0], mac });
            }
            bench.run(Duration::from_millis(500));
        }
        let is_report = |order: &Order| matches!(order, Order::Event { kind: "other-answers", .. });
        assert_eq!(bench.orders.iter().any(is_report), is_alert);
    }
}

#[test]
fn a_takeover_during_an_upgrade_is_reported_and_an_inherited_role_is_not() {
    for (held, is_reported) in [(BTreeSet::new(), true), (BTreeSet::from(["www".to_owned()]), false)] {
        let mut bench = Bench::of(VipCore::new(false, Some(held), 7));
        bench.run(Duration::from_secs(5));
        VIPS.into_iter().for_each(|address| bench.added(address, Ok(true)));
        let is_active = |order: &Order| matches!(order, Order::Event { kind: "active", .. });
        assert_eq!((bench.role(), bench.orders.iter().any(is_active)), (Role::Active, is_reported));
    }
}

#[test]
fn a_standby_does_not_preempt_until_its_upgrade_is_complete() {
    let mut bench = Bench::of(VipCore::new(false, Some(BTreeSet::new()), 7));
    let declines = |bench: &Bench| bench.core.routers()[0].holder().declines_to_preempt();
    assert!(declines(&bench));
    bench.input(Input::PredecessorEnded);
    assert!(!declines(&bench));
}

#[test]
fn stop_removes_and_then_resigns_with_a_slow_kernel() {
    let mut bench = Bench::new();
    bench.run(Duration::from_secs(5));
    VIPS.into_iter().for_each(|address| bench.added(address, Ok(true)));
    bench.seen();
    bench.input(Input::Ready(Readiness { reason: "no listener".to_owned(), ..Readiness::default() }));
    bench.run(Duration::from_secs(3));
    assert_eq!(bench.seen(), ["remove 192.0.2.100"]);
    bench.removed(VIPS[0]);
    bench.run(Duration::from_secs(3));
    assert_eq!(bench.seen(), ["remove 192.0.2.101"]);
    bench.removed(VIPS[1]);
    assert_eq!(bench.seen(), ["resign"]);
}

#[test]
fn an_address_that_comes_too_late_is_not_announced_but_removed() {
    let mut bench = Bench::new();
    bench.run(Duration::from_secs(5));
    assert_eq!(bench.seen(), ["add 192.0.2.100"]);
    bench.input(Input::Ready(Readiness { reason: "no listener".to_owned(), ..Readiness::default() }));
    bench.added(VIPS[0], Ok(true));
    assert_eq!(bench.seen(), ["remove 192.0.2.100"]);
    bench.removed(VIPS[0]);
    assert!(bench.seen().is_empty(), "what was not claimed is not resigned from");
    let router = &bench.core.routers()[0];
    assert!(router.is_idle() && !router.holder().is_ours());
}

#[test]
fn an_address_that_could_not_be_added_is_not_lost_when_it_is_tried_again() {
    let mut bench = Bench::new();
    bench.run(Duration::from_secs(5));
    bench.added(VIPS[0], Err("no room".to_owned()));
    assert_eq!(bench.role(), Role::Down);
    bench.run(Duration::from_secs(2));
    assert_eq!(bench.role(), Role::Standby);
    let told = |what: &str| {
        let is_it = |order: &&Order| matches!(order, Order::Event { what: told, .. } if told.contains(what));
        bench.orders.iter().filter(is_it).count()
    };
    assert_eq!((told("cannot add"), told("connections break")), (1, 0));
}

#[test]
fn node_without_rules_yet_refuses_a_planned_move_but_replaces_a_dead_node() {
    let mut bench = Bench::new();
    bench.input(Input::Fitness(Fitness::new(&[CheckResult::pending(Subject::Node, Check::Rules)])));
    bench.input(offer());
    let refuses = |order: &Order| match order {
        Order::SendMessage { to: Some(2), message } => {
            message.refused.as_ref().is_some_and(|it| it.why.contains("no rules"))
        }
        _ => false,
    };
    assert!(bench.orders.iter().any(refuses), "{:?}", bench.orders);
    bench.input(Input::Fitness(Fitness::default()));
    bench.input(offer());
    assert_eq!(bench.role(), Role::Standby, "a refused term is void");
    let mut willing = Bench::new();
    willing.input(offer());
    assert_eq!(willing.role(), Role::Active);
    bench.run(Duration::from_secs(5));
    assert_eq!(bench.role(), Role::Active, "nobody else is there");
}

#[test]
fn a_node_without_its_link_names_that_check() {
    let mut bench = Bench::new();
    assert_eq!(bench.view().ranking.wait, None);
    bench.update_ground(Link::Down);
    assert_eq!(bench.view().ranking.wait.map(|wait| wait.check), Some(Check::Link));
}
