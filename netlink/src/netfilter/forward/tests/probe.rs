//! Resets and probes, through the middleboxes that clients and servers are behind.

use std::io::ErrorKind;
use std::time::Duration;

use super::*;

/// Makes this namespace drop invalid packets, as a strict firewall does, or reset them, as a NAT router does.
fn middlebox(verdict: &str) {
    run("nft", "add table inet box");
    run("nft", "add chain inet box in { type filter hook input priority 0 ; }");
    run("nft", &format!("add rule inet box in meta l4proto tcp ct state invalid {verdict}"));
}

const FIREWALL: &str = "drop";
const NAT_ROUTER: &str = "reject with tcp reset";

fn clients(count: usize) -> Vec<TcpStream> {
    let mut streams: Vec<TcpStream> = (0..count).map(|number| connect([VIP, VIP6][number % 2])).collect();
    streams.iter_mut().for_each(|stream| _ = request(stream, 1));
    streams
}

#[track_caller]
fn assert_reset(mut stream: TcpStream) {
    assert_eq!(
        uninterrupted(|| stream.read(&mut [0])).map_err(|error| error.kind()),
        Err(ErrorKind::ConnectionReset)
    );
}

fn at_servers() -> usize {
    inside("s", || run("ss", "-Htn state established").lines().count())
}

#[test]
fn idle_clients_of_a_dead_server_are_reset_behind_a_firewall() {
    in_namespace(|| idle_clients_of_a_dead_server_are_reset(FIREWALL));
}

#[test]
fn idle_clients_of_a_dead_server_are_reset_behind_a_nat_router() {
    in_namespace(|| idle_clients_of_a_dead_server_are_reset(NAT_ROUTER));
}

fn idle_clients_of_a_dead_server_are_reset(verdict: &str) {
    lab();
    middlebox(verdict);
    let _forward = open("a", &services(&SERVERS));
    inside("a", || std::fs::write("/proc/sys/net/netfilter/nf_conntrack_tcp_loose", "0").expect("written"));
    let mut streams = clients(24);
    let servers: Vec<u8> = streams.iter_mut().map(|stream| request(stream, 1)).collect();
    inside("s", silence_the_first);
    let dead = addresses(&[SERVERS[0], SERVERS[2]]);
    let (lost, others): (Vec<_>, Vec<_>) =
        connections("a").into_iter().partition(|it| dead.contains(&it.server));
    assert!(!lost.is_empty() && !others.is_empty());
    assert_eq!(inside("a", || reset(&lost, || ()).expect("reset")), []);
    for (mut stream, server) in streams.into_iter().zip(servers) {
        if server == b'1' { assert_reset(stream) } else { assert_eq!(request(&mut stream, 2), server) }
    }
    assert!(!inside("a", listed).contains("cygnet_close"));
}

#[test]
fn a_reset_reaches_the_server_of_a_client_that_is_gone_and_reports_those_that_it_cannot_reach() {
    in_namespace(|| {
        lab();
        inside("s", || middlebox(FIREWALL));
        let _forward = open("a", &services(&SERVERS[..3]));
        let (_streams, all) = (clients(24), connections("a"));
        run("nft", "add table inet gone");
        run("nft", "add chain inet gone in { type filter hook input priority 0 ; }");
        run("nft", "add rule inet gone in meta l4proto tcp drop");
        inside("s", silence_the_first);
        let (living, dead): (Vec<_>, Vec<_>) = all.iter().partition(|it| it.server == addresses(&SERVERS)[1]);
        assert_eq!(inside("a", || reset(&all, || ()).expect("reset")), dead);
        assert_eq!((at_servers(), connections("a")), (all.len() - living.len(), Vec::new()));
    });
}

#[test]
fn busy_connections_are_reset_at_both_ends() {
    in_namespace(|| {
        lab();
        let _forward = open("a", &services(&SERVERS));
        let pump = |mut stream: TcpStream| {
            std::thread::spawn(move || {
                loop {
                    stream.write_all(&[1; 100]).and_then(|()| stream.read_exact(&mut [0; 200]))?;
                }
            })
        };
        let pumps: Vec<std::thread::JoinHandle<std::io::Result<()>>> =
            clients(4).into_iter().map(pump).collect();
        let all = connections("a");
        assert_eq!(inside("a", || reset(&all, || ()).expect("reset")), []);
        for pump in pumps {
            assert_eq!(
                pump.join().expect("ended").map_err(|error| error.kind()),
                Err(ErrorKind::ConnectionReset)
            );
        }
        until(|| at_servers() == 0);
    });
}

#[test]
fn later_segments_to_a_rejected_server_are_reset_and_a_saved_copy_of_that_rule_does_not_stay() {
    in_namespace(|| {
        lab();
        let _forward = open("a", &services(&SERVERS[..1]));
        let mut stream = connect(VIP);
        let mut rejector = inside("a", || Rejector::open().expect("opened"));
        let rejected = Rejected::from([(ranges(&[VIP])[0], ranges(&SERVERS[..1]).into_iter().collect())]);
        inside("a", || rejector.set(&rejected).expect("set"));
        stream.write_all(b"?").expect("written");
        assert_reset(stream);
        inside("a", || {
            let saved = listed();
            rejector.set(&Rejected::new()).expect("removed");
            load_again(&saved);
            rejector.set(&Rejected::new()).expect("repaired");
            assert!(!listed().contains("cygnet_reset"));
        });
    });
}

#[test]
fn only_forgotten_connections_are_deleted_behind_a_firewall() {
    in_namespace(|| only_forgotten_connections_are_deleted(FIREWALL));
}

#[test]
fn only_forgotten_connections_are_deleted_behind_a_nat_router() {
    in_namespace(|| only_forgotten_connections_are_deleted(NAT_ROUTER));
}

fn only_forgotten_connections_are_deleted(verdict: &str) {
    lab();
    middlebox(verdict);
    inside("s", || middlebox(verdict));
    let _forwards = ["a", "b"].map(|host| open(host, &services(&SERVERS)));
    let mut streams = clients(8);
    let copied = copy_connections();
    for (number, stream) in streams.drain(..4).enumerate() {
        let linger = (number < 2).then_some(Duration::ZERO);
        socket2::SockRef::from(&stream).set_linger(linger).expect("set");
    }
    until(|| connections("a").len() == 4);
    take_over();
    until(|| inside("b", || delete_dead(&copied).is_ok()) && connections("b").len() == 4);
    assert_eq!(connections("b"), connections("a"));
    streams.iter_mut().for_each(|stream| _ = request(stream, 2));
    assert_eq!(at_servers(), 4);
}

#[test]
fn a_copy_replaces_the_closed_connection_that_had_its_source_port() {
    in_namespace(|| {
        lab();
        let _forward = open("a", &services(&SERVERS));
        let (streams, closed) = (clients(1), connections("a")[0]);
        drop(streams);
        until(|| inside("a", || table().entries(conntrack::Entry::is_closed).expect("listed").len()) == 1);
        let copy = conntrack::Connection { client: addresses(&["192.0.2.77:1"])[0], ..closed };
        assert_eq!(
            inside("a", || table().insert(&[copy], &conntrack::Timeouts::read()).expect("inserted")),
            []
        );
        assert_eq!(connections("a"), [copy]);
    });
}

#[test]
fn a_copy_follows_the_sequence_numbers_of_a_burst() {
    in_namespace(|| {
        lab();
        let _forwards = ["a", "b"].map(|host| open(host, &services(&SERVERS)));
        let mut streams = clients(2);
        copy_connections();
        take_over();
        for stream in &mut streams {
            request(stream, 1);
            stream
                .write_all(&[1; 30_000])
                .and_then(|()| stream.read_exact(&mut vec![0; 60_000]))
                .expect("echoed");
        }
        let timeouts = inside("b", conntrack::Timeouts::read);
        let is_short = |entry: &conntrack::Entry| entry.timeout <= timeouts.stalled;
        until(|| inside("b", || table().entries(is_short).expect("listed")).is_empty());
    });
}
