//! Neither conntrack's state nor an invented translation ends a connection.

use std::net::{Shutdown, TcpListener};
use std::time::{Duration, Instant};

use super::*;

/// `closes_first`: 0 for the client, 1 for the server.
fn only_the_other_fin_ends_a_connection(closes_first: usize) {
    lab();
    let server = "192.0.2.11:8081";
    let listener = inside("s", || TcpListener::bind(server).expect("a listener"));
    let mut services = services(&[server]);
    services.iter_mut().for_each(|service| service.servers = addresses(&[server]));
    let _forward = open("a", &services);
    let ends = [connect(VIP), listener.accept().expect("a client").0];
    let (first, mut second) = (&ends[closes_first], &ends[1 - closes_first]);
    let on_second = |rules: &str| match closes_first {
        0 => inside("s", || run("nft", rules)),
        _ => run("nft", rules),
    };
    on_second("add table ip loss ; add chain ip loss c { type filter hook input priority 0 ; }");
    on_second("add rule ip loss c tcp flags & fin == fin counter drop");
    first.shutdown(Shutdown::Write).expect("shut down");
    until(|| !on_second("list table ip loss").contains("packets 0 "));
    on_second("delete table ip loss");
    assert_eq!(uninterrupted(|| second.read(&mut [0])).expect("the FIN"), 0);
    let entry = || inside("a", || table().entries(|_| true).expect("listed")[0]);
    let state = || inside("a", || run("cat", "/proc/net/nf_conntrack"));
    second.write_all(b"more").expect("written");
    until(|| state().contains("TIME_WAIT"));
    assert!(entry().is_open() && !entry().is_closed(), "{:?}", entry());

    let closed = Event::Closed { connection: entry().connection, reset: false };
    let remaining = || {
        let mut events = vec![closed];
        inside("a", || table().revoke_false_ends(&mut events, &conntrack::Timeouts::read())).expect("read");
        events
    };
    assert_eq!(remaining(), []);
    assert!(state().contains("CLOSE_WAIT"), "{}", state());
    second.shutdown(Shutdown::Write).expect("shut down");
    until(|| entry().is_closed());
    assert_eq!(remaining(), [closed]);
}

#[test]
fn a_repeated_fin_of_the_client_ends_no_connection() {
    in_namespace(|| only_the_other_fin_ends_a_connection(0));
}

#[test]
fn a_repeated_fin_of_the_server_ends_no_connection() {
    in_namespace(|| only_the_other_fin_ends_a_connection(1));
}

/// Moves two connections to a node that lacks their entries, and would send them to other servers.
fn take_over_without_copies(timeout: Duration) -> ([TcpStream; 2], Vec<conntrack::Connection>, [Forward; 2]) {
    lab();
    let [first, second] = [[SERVERS[0], SERVERS[2]], [SERVERS[1], SERVERS[3]]].map(|it| services(&it));
    let mut forwards = [open("a", &first), open("b", &second)];
    forwards[1].set_copy_timeout(timeout);
    inside("b", || forwards[1].repair().expect("installed"));
    let mut streams = [VIP, VIP6].map(connect);
    assert_eq!(streams.each_mut().map(|stream| request(stream, 1)), [b'1'; 2]);
    let entries = connections("a");
    take_over();
    (streams, entries, forwards)
}

#[test]
fn a_segment_without_an_entry_waits_for_the_copy() {
    in_namespace(|| {
        let (mut streams, entries, _forwards) = take_over_without_copies(Duration::from_secs(60));
        streams.iter_mut().for_each(|stream| stream.write_all(&[2]).expect("written"));
        until(|| {
            let waiting = |family| run("nft", &format!("list set {family} {TABLE} unknown_waiting"));
            inside("b", || ["ip", "ip6"].map(waiting).iter().all(|set| set.contains("elements")))
        });
        assert_eq!(request(&mut connect(VIP), 1), b'2', "a new connection does not wait");
        assert_eq!(inside("b", || table().insert(&entries, &conntrack::Timeouts::read())).expect("sent"), []);
        for mut stream in streams {
            let mut response = [0; 2];
            assert_eq!(stream.read_exact(&mut response).map_err(|error| error.kind()), Ok(()));
            assert_eq!(response, [b'1', 2]);
        }
    });
}

#[test]
fn a_connection_whose_copy_never_comes_is_reset_after_the_timeout() {
    const TIMEOUT: Duration = Duration::from_millis(500);
    in_namespace(|| {
        let (mut streams, _, _forwards) = take_over_without_copies(TIMEOUT);
        let start = Instant::now();
        streams.iter_mut().for_each(|stream| stream.write_all(&[2]).expect("written"));
        for mut stream in streams {
            let error = uninterrupted(|| stream.read(&mut [0])).map_err(|error| error.kind());
            assert_eq!(error, Err(std::io::ErrorKind::ConnectionReset));
        }
        assert!(start.elapsed() > TIMEOUT / 2, "{:?}", start.elapsed());
    });
}
