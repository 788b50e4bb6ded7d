//! Failed rehearsals, holders that lack an address, conflicts, and new MACs.

use cygnet_netlink::wire::Mac;

use super::*;
use crate::vip::takeover::{Blocker, Shortfall, TakeoverView};

const OWN_MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);
const PEER_MAC: Mac = Mac([2, 0, 0, 0, 0, 2]);
const OTHER_MAC: Mac = Mac([2, 0, 0, 0, 0, 99]);

impl Bench {
    fn takeover(&self) -> TakeoverView {
        self.view().takeover
    }

    /// Feeds a rehearsal in which this address, or else a route, fails.
    fn fail_rehearsal(&mut self, address: Option<IpAddr>) {
        let blocker = Blocker { address, what: "no IPv6".to_owned(), remedy: String::new() };
        self.input(Input::Rehearsed(vec![(self.id(), vec![blocker])]));
    }

    /// Feeds the status of a peer that stands by.
    fn hear_standby(&mut self, shortfall: Shortfall) {
        let (name, source) = ("www".to_owned(), "192.0.2.2".to_owned());
        let shortfall = shortfall as u32;
        let router =
            RouterStatus { name, source, standby: true, priority: 90, shortfall, ..RouterStatus::default() };
        let macs = PEER_MAC.0.to_vec();
        let status = PeerStatus { ready: true, vips: vec![router], macs, ..PeerStatus::default() };
        self.input(Input::Cluster(vec![PeerNode { id: 2, name: "lb2".to_owned() }]));
        self.input(Input::PeerMessage { from: 2, message: Box::new(PeerMessage::status(status)) });
    }

    /// Feeds an interface on which the first address is probed.
    fn set_mac(&mut self, mac: Mac) {
        let adverts = holder::AdvertInterface { link: Link::Up, source: Some(OWN), socket_error: None };
        let interface =
            InterfaceState { adverts, mac, probed: [VIPS[0]].into(), ..InterfaceState::default() };
        self.input(Input::OwnMacs(vec![mac]));
        self.input(Input::Interface { router: self.id(), interface });
    }

    /// Runs while `responder` responds to each probe, as a proxy or not. Returns the number of probes.
    fn run_beside(&mut self, responder: Option<Mac>, is_proxy: bool, seconds: u64) -> usize {
        let mut probes = 0;
        for _ in 0..seconds * 10 {
            let before = self.orders.len();
            self.run(Duration::from_millis(100));
            let orders = self.orders[before..].to_vec();
            for order in orders {
                let Order::ProbeAddress { router, address, finds_proxies } = order else { continue };
                probes += 1;
                let Some(mac) = responder else { continue };
                self.input(Input::AddressResponse { router, address, mac });
                if is_proxy && finds_proxies {
                    self.input(Input::ProxyResponse(mac));
                }
            }
        }
        probes
    }

    /// Runs until the router is elected, and has the kernel refuse the second address.
    fn take_over_without_second(&mut self) {
        self.run(Duration::from_secs(5));
        self.added(VIPS[0], Ok(true));
        self.added(VIPS[1], Err("denied".to_owned()));
    }
}

/// A holder without peers whose announcements of the takeover are over.
fn probing_holder() -> Bench {
    let mut bench = Bench::new();
    bench.set_mac(OWN_MAC);
    assert_eq!(bench.run_beside(None, false, 3), 0, "a standby sends no probes");
    bench.run(Duration::from_secs(2));
    VIPS.into_iter().for_each(|address| bench.added(address, Ok(true)));
    bench.run(Duration::from_secs(2));
    bench.seen();
    bench
}

#[test]
fn the_last_node_holds_the_addresses_that_it_can_and_adds_the_others_when_the_rehearsal_passes() {
    let mut bench = Bench::new();
    bench.input(Input::Cluster(vec![PeerNode { id: 2, name: "lb2".to_owned() }]));
    bench.fail_rehearsal(Some(VIPS[1]));
    bench.take_over_without_second();
    assert_eq!(bench.seen(), ["add 192.0.2.100", "add 192.0.2.101", "announce", "advertise"]);
    bench.fail_rehearsal(Some(VIPS[1]));
    bench.run(Duration::from_secs(20));
    assert!(bench.seen().iter().all(|order| order == "advertise" || order == "announce"));
    assert_eq!((bench.role(), bench.takeover().unheld), (Role::Active, vec![VIPS[1]]));
    bench.input(Input::Rehearsed(vec![(bench.id(), Vec::new())]));
    bench.added(VIPS[1], Ok(true));
    assert_eq!(bench.seen(), ["add 192.0.2.101", "announce"]);
    assert!(bench.takeover().is_empty());
}

#[test]
fn a_router_outside_the_cluster_gets_one_chance_to_hold_all_addresses() {
    let mut bench = Bench::new();
    bench.take_over_without_second();
    assert_eq!(bench.role(), Role::Down);
    bench.removed(VIPS[0]);
    bench.take_over_without_second();
    assert_eq!((bench.role(), bench.takeover().unheld), (Role::Active, vec![VIPS[1]]));
}

#[test]
fn a_node_claims_nothing_without_an_address_or_after_a_surprise_in_a_planned_move() {
    let mut bench = Bench::new();
    bench.input(Input::Cluster(vec![PeerNode { id: 2, name: "lb2".to_owned() }]));
    bench.run(Duration::from_secs(5));
    VIPS.into_iter().for_each(|address| bench.added(address, Err("denied".to_owned())));
    assert_eq!(bench.seen(), ["add 192.0.2.100", "add 192.0.2.101"]);
    assert_eq!(bench.role(), Role::Down);

    for (is_predicted, role) in [(false, Role::Down), (true, Role::Active)] {
        let mut bench = Bench::new();
        bench.fail_rehearsal(is_predicted.then_some(VIPS[1]));
        bench.input(offer());
        bench.added(VIPS[0], Ok(true));
        bench.added(VIPS[1], Err("denied".to_owned()));
        assert_eq!(bench.role(), role);
    }
}

#[test]
fn a_node_yields_only_to_a_peer_that_lacks_less() {
    for (address, theirs, yields) in [
        (Some(VIPS[1]), Shortfall::Nothing, true),
        (Some(VIPS[1]), Shortfall::Routes, true),
        (Some(VIPS[1]), Shortfall::Addresses, false),
        (None, Shortfall::Nothing, true),
        (None, Shortfall::Routes, false),
    ] {
        let mut bench = Bench::new();
        bench.fail_rehearsal(address);
        bench.hear_standby(theirs);
        bench.run(Duration::from_millis(200));
        let holder = bench.core.routers()[0].holder();
        assert_eq!(holder.settings().priority < 90, yields, "{address:?} {theirs:?}");
        assert!(holder.declines_to_preempt());
    }
}

#[test]
fn a_conflict_lasts_while_the_machine_responds_and_moves_nothing() {
    let mut bench = probing_holder();
    assert!((9..=10).contains(&bench.run_beside(None, false, 50)));
    bench.run_beside(Some(OTHER_MAC), false, 9);
    for _ in 0..2 {
        let macs: Vec<_> = bench.takeover().conflicts.into_iter().map(|it| (it.mac, it.node)).collect();
        assert_eq!(macs, [(OTHER_MAC.to_string(), None)]);
        bench.run_beside(Some(OTHER_MAC), false, 10);
    }
    assert!(bench.seen().iter().all(|order| order == "advertise" || order == "announce"));
    bench.run_beside(None, false, 6);
    assert!(bench.takeover().is_empty());
    assert!(bench.seen().contains(&"announce".to_owned()), "clients may have the other MAC");
}

#[test]
fn own_and_shared_macs_proxies_and_single_claims_are_no_conflict() {
    for (mac, is_proxy) in [(OWN_MAC, false), (Mac([0, 0, 0x5e, 0, 1, 51]), false), (OTHER_MAC, true)] {
        let mut bench = probing_holder();
        assert!(bench.run_beside(Some(mac), is_proxy, 20) <= 6);
        assert!(bench.takeover().is_empty(), "{mac}");
    }
    let mut bench = probing_holder();
    (0..100)
        .for_each(|_| bench.input(Input::Claimed { router: bench.id(), address: VIPS[0], mac: OTHER_MAC }));
    bench.run_beside(None, false, 2);
    assert!(bench.takeover().is_empty());
}

#[test]
fn a_peer_that_responds_is_named() {
    let mut bench = probing_holder();
    bench.hear_standby(Shortfall::Nothing);
    bench.run_beside(Some(PEER_MAC), false, 10);
    let nodes: Vec<_> = bench.takeover().conflicts.into_iter().map(|it| it.node).collect();
    assert_eq!(nodes, [Some("lb2".to_owned())]);
}

#[test]
fn a_new_mac_is_announced_at_once_and_repeatedly() {
    let mut bench = probing_holder();
    bench.set_mac(OWN_MAC);
    assert!(bench.seen().is_empty());
    bench.set_mac(OTHER_MAC);
    assert_eq!(bench.seen(), ["announce"]);
    bench.run(Duration::from_secs(2));
    assert_eq!(bench.seen().iter().filter(|order| *order == "announce").count(), 2);
}
