//! Servers whose daemon has stopped, so that the kernel of their host rejects datagrams.

use cygnet_config::model::{Algorithm, ClientRate, Quirks};

use super::*;
use crate::availability::ServerFailure;

/// A server at an address where no other test opens sockets, so that its port stays closed when it is gone.
fn mortal() -> UdpSocket {
    peer_at("127.0.0.99:0")
}

impl Stand {
    /// Sends a datagram that the first server refuses.
    fn be_refused(&mut self, client: &UdpSocket) {
        let failed = |stand: &Self| stand.of_server(0, |shard| shard.failed.get());
        let (before, start) = (failed(self), Instant::now());
        client.send_to(b"?", self.listen).expect("sent");
        while failed(self) == before {
            assert!(start.elapsed() < DEADLINE, "nobody noticed");
            self.turn();
        }
    }

    fn is_excluded(&self, server: usize) -> bool {
        self.service().standing(server, self.now).is_excluded()
    }
}

#[test]
fn a_refused_datagram_ends_the_flow_and_an_only_server_is_tried_again() {
    let (server, client) = (mortal(), peer());
    let gone = address(&server);
    let mut stand = Stand::new(&[gone], 16);
    drop(server);
    stand.be_refused(&client);
    assert_eq!((stand.udp.len(), stand.service().servers[0].state.connections()), (0, 0));
    assert!(is_silent(&client));
    let server = peer_at(&gone.to_string());
    stand.say(&client, b"2", &server);
}

#[test]
fn a_server_that_refuses_a_new_flow_is_blacklisted_and_another_one_gets_the_datagram() {
    for algorithm in [Algorithm::LeastConnections, Algorithm::Priority, Algorithm::RoundRobin] {
        let (gone, there) = (mortal(), peer());
        let mut stand = Stand::new(&[address(&gone), address(&there)], 16);
        let service = &mut stand.config.services[0];
        service.algorithm = algorithm;
        service.servers[1].priority = service.servers[0].priority + 1;
        stand.apply();
        drop(gone);
        for n in 0..5 {
            stand.ask(&peer(), &[n], &there);
        }
        assert_eq!(stand.of_server(0, |shard| shard.failed.get()), 1, "{algorithm:?}");
    }
}

#[test]
fn a_refusal_blacklists_except_with_pens_rules() {
    for (quirks, is_answered) in [(Quirks::default(), true), (Quirks::default(), false), (Quirks::PEN, false)]
    {
        let (server, client) = (mortal(), peer());
        let mut stand = Stand::new(&[address(&server)], 16);
        stand.config.services[0].quirks = quirks;
        stand.apply();
        if is_answered {
            stand.ask(&client, b"1", &server);
        } else {
            stand.say(&client, b"1", &server);
        }
        drop(server);
        stand.be_refused(&client);
        assert_eq!(stand.is_excluded(0), quirks == Quirks::default(), "{quirks:?}");
    }
}

#[test]
fn the_flows_of_a_slot_of_pen_follow_it_to_its_new_address() {
    let (before, after, client) = (peer(), peer(), peer());
    let mut stand = Stand::new(&[address(&before)], 16);
    stand.config.services[0].quirks = Quirks::PEN;
    stand.apply();
    stand.say(&client, b"1", &before);
    stand.config.services[0].servers[0].address = address(&after).into();
    stand.apply();
    stand.say(&client, b"2", &after);
}

#[test]
fn a_client_is_not_remembered_anew_for_a_flow_that_was_refused() {
    const LATER: u32 = 1_000;
    for is_there in [true, false] {
        let (server, client) = (mortal(), peer());
        let mut stand = Stand::new(&[address(&server)], 16);
        stand.config.services[0].sticky = Some(Duration::from_secs(3_600));
        stand.apply();
        stand.say(&client, b"1", &server);
        stand.udp.unix = UNIX + LATER;
        if is_there {
            stand.udp.close(stand.listen, stand.now);
        } else {
            drop(server);
            stand.be_refused(&client);
        }
        let known = stand.clients.lookup(stand.service().id, LOOPBACK).expect("remembered");
        assert_eq!(known.seen, if is_there { UNIX + LATER } else { UNIX });
    }
}

#[test]
fn a_sticky_client_outlasts_a_restart_and_leaves_a_server_that_keeps_refusing() {
    let (own, other, client) = (mortal(), peer(), peer());
    let own_address = address(&own);
    let mut stand = Stand::new(&[own_address, address(&other)], 16);
    stand.config.services[0].sticky = Some(Duration::from_secs(60));
    stand.apply();
    stand.ask(&client, b"1", &own);
    drop(own);
    (0..3).for_each(|_| stand.be_refused(&client));
    let own = peer_at(&own_address.to_string());
    stand.ask(&client, b"2", &own);
    assert!(!stand.is_excluded(0), "a response ends the blacklisting");

    drop(own);
    (0..2).for_each(|_| stand.be_refused(&client));
    stand.pass(stand.config.services[0].connect_retry);
    stand.say(&client, b"3", &other);
    stand.pass(stand.config.services[0].blacklist / 2);
    assert!(stand.is_excluded(0));
}

#[test]
fn a_sticky_client_keeps_a_drained_server_until_that_stops_and_loses_no_datagram() {
    let (own, other, client) = (mortal(), peer(), peer());
    let mut stand = Stand::new(&[address(&own), address(&other)], 16);
    stand.config.services[0].sticky = Some(Duration::from_secs(60));
    stand.apply();
    stand.ask(&client, b"1", &own);
    stand.drained = Some(stand.config.services[0].servers[0].name.clone());
    stand.apply();
    stand.ask(&client, b"2", &own);
    drop(own);
    stand.ask(&client, b"3", &other);
}

#[test]
fn a_flow_with_responses_outlasts_a_restart_and_leaves_a_stopped_server() {
    let (own, other, client) = (mortal(), peer(), peer());
    let own_address = address(&own);
    let mut stand = Stand::new(&[own_address, address(&other)], 16);
    stand.ask(&client, b"1", &own);
    drop(own);
    (0..3).for_each(|_| stand.be_refused(&client));
    let own = peer_at(&own_address.to_string());
    stand.ask(&client, b"2", &own);
    assert_eq!(stand.figure(|shard| shard.accepted.get()), 1, "it keeps its socket");

    drop(own);
    stand.be_refused(&client);
    stand.pass(Duration::from_secs(2));
    stand.ask(&client, b"3", &other);
}

#[test]
fn a_one_way_flow_loses_and_repeats_no_datagram_and_returns_with_its_server() {
    let (own, other, client) = (mortal(), peer(), peer());
    let own_address = address(&own);
    let mut stand = Stand::new(&[own_address, address(&other)], 16);
    stand.say(&client, b"1", &own);
    drop(own);
    stand.say(&client, b"2", &other);
    let own = peer_at(&own_address.to_string());
    stand.say(&client, b"3", &other);
    stand.service().report(0, Evidence::Works, stand.now);
    stand.say(&client, b"4", &own);
}

#[test]
fn a_rolling_restart_loses_no_datagram_although_both_servers_are_blacklisted() {
    let (first, second) = (mortal(), mortal());
    let first_address = address(&first);
    let mut stand = Stand::new(&[first_address, address(&second)], 16);
    drop(first);
    stand.say(&peer(), b"1", &second);
    let first = peer_at(&first_address.to_string());
    drop(second);
    for n in 0..4 {
        stand.say(&peer(), &[n], &first);
    }
    assert!(stand.is_excluded(0) && stand.is_excluded(1));
}

#[test]
fn a_datagram_that_all_servers_refuse_is_given_up() {
    let gone = [mortal(), mortal()].map(|server| address(&server));
    let mut stand = Stand::new(&gone, 16);
    stand.config.services[0].blacklist = Duration::ZERO;
    stand.apply();
    stand.be_refused(&peer());
    for _ in 0..20 {
        stand.turn();
    }
    assert_eq!((stand.udp.len(), stand.figure(|shard| shard.accepted.get())), (0, 2));
}

#[test]
fn a_retry_does_not_count_against_the_rate_of_its_client() {
    let there = peer();
    let gone = address(&mortal());
    let mut stand = Stand::new(&[gone, address(&there)], 16);
    stand.config.services[0].client_rate =
        Some(ClientRate { connections: 1, within: Duration::from_secs(60) });
    stand.apply();
    stand.ask(&peer(), b"1", &there);
    assert!(stand.is_excluded(0));
}

#[test]
fn a_flow_leaves_a_server_only_when_that_keeps_failing() {
    let (own, other, client) = (peer(), peer(), peer());
    let mut stand = Stand::new(&[address(&own), address(&other)], 16);
    stand.ask(&client, b"1", &own);
    let service = stand.service();
    for expected in [&own, &other] {
        stand.pass(service.settings.connect_retry);
        service.report(0, Evidence::Failed(ServerFailure::Refused), stand.now);
        stand.say(&client, b"2", expected);
    }
}

#[test]
fn a_flow_that_has_waited_itself_leaves_a_failed_server_at_once_unless_it_is_sticky() {
    for sticky in [None, Some(Duration::from_secs(60))] {
        let (own, other, client) = (peer(), peer(), peer());
        let mut stand = Stand::new(&[address(&own), address(&other)], 16);
        stand.config.services[0].sticky = sticky;
        stand.apply();
        stand.ask(&client, b"1", &own);
        stand.say(&client, b"2", &own);
        stand.pass(stand.config.services[0].connect_retry);
        let service = stand.service();
        service.report(0, Evidence::Failed(ServerFailure::Silent), stand.now);
        stand.say(&client, b"3", if sticky.is_some() { &own } else { &other });
    }
}

#[test]
fn the_entry_of_an_open_flow_ages_only_under_the_rules_of_pen() {
    for (quirks, expected) in [(Quirks::default(), UNIX + 50), (Quirks::PEN, UNIX)] {
        let (server, client) = (peer(), peer());
        let mut stand = Stand::new(&[address(&server)], 16);
        stand.config.services[0].sticky = Some(Duration::from_secs(60));
        stand.config.services[0].quirks = quirks;
        stand.apply();
        stand.say(&client, b"1", &server);
        stand.udp.tick(stand.now, UNIX + 50);
        assert_eq!(stand.clients.lookup(stand.service().id, LOOPBACK).unwrap().seen, expected);
    }
}
