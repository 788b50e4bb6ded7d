//! Plain bodies of known length, which are spliced.

use super::*;

/// No piece of it could stand for another.
fn body(length: usize) -> String {
    let mut body: String = (0..=length / 100).map(|number| format!("{number:>100}")).collect();
    body.truncate(length);
    body
}

fn response(length: usize, body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}")
}

#[test]
fn bodies_around_each_limit_arrive_whole_and_leave_both_connections_usable() {
    let (stand, [origin]) = running(|_| {});
    let (mut client, mut server) = stand.warm(&origin);
    let head = response(10_000, "").len();
    for length in [16, 32, 100, 272].into_iter().flat_map(|kib| kib * 1024 - head - 1..=kib * 1024 - head + 1)
    {
        let body = body(length);
        client.send(GET);
        std::thread::scope(|scope| {
            scope.spawn(|| server.serve(&response(length, &body)));
            assert!(client.message().body == body, "{length}");
        });
    }
}

#[test]
fn the_rest_that_a_slow_client_has_not_taken_reaches_no_other() {
    let (stand, [origin]) = running(|_| {});
    let long = body(20_000_000);
    let (mut slow, mut first) = (stand.client(GET), origin.accept());
    let (mut quick, mut second) = (stand.client(GET), origin.accept());
    std::thread::scope(|scope| {
        scope.spawn(|| first.serve(&response(long.len(), &long)));
        slow.head();
        scope.spawn(|| second.serve(&response(long.len() - 1, &long[1..])));
        assert!(quick.message().body == long[1..]);
        assert!(slow.bytes(long.len()) == long);
    });
}

#[test]
fn bytes_beyond_the_length_reach_no_client_and_end_the_connection_of_the_server() {
    let (stand, [origin]) = running(|_| {});
    let (mut client, mut server) = (stand.client(GET), origin.accept());
    server.serve(&response(40_000, &(body(40_000) + &response(5, "stray"))));
    assert_eq!(client.message().body, body(40_000));
    server.expect_end();
    client.send(GET);
    origin.accept().serve(OK);
    assert_eq!(client.message().body, "ok");
}

#[test]
fn a_server_that_closes_or_resets_within_the_body_truncates_it_visibly() {
    let (stand, [origin]) = running(|_| {});
    for end in [drop, Peer::reset] {
        let (mut client, mut server) = (stand.client(GET), origin.accept());
        server.serve(&response(1_000_000, &body(40_000)));
        client.head();
        assert_eq!(client.bytes(40_000), body(40_000));
        end(server);
        assert_eq!(client.until_reset(), "");
    }
}

fn upload(length: usize, body: &str) -> String {
    format!("PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n{body}")
}

#[test]
fn uploads_arrive_whole_and_end_where_the_next_request_begins() {
    let (stand, [origin]) = running(|_| {});
    stand.skip_probation();
    let (mut client, mut server) = stand.warm(&origin);
    // The last is more than the buffers of four sockets take, so the server's is full at some time.
    for length in [65_536, 65_537, 81_920, 1 << 20, 30_000_000] {
        let body = body(length);
        std::thread::scope(|scope| {
            scope.spawn(|| client.send(&(upload(length, &body) + GET)));
            assert!(server.serve(OK).body == body, "{length}");
            assert!(server.serve(OK).head.starts_with("GET / "));
        });
        assert_eq!([client.message().status(), client.message().status()], [200, 200]);
    }
}

#[test]
fn a_client_that_leaves_within_an_upload_resets_its_server() {
    let (stand, [origin]) = running(|_| {});
    let body = body(500_000);
    let mut client = stand.client(&upload(1_000_000, ""));
    let mut server = origin.accept();
    server.head();
    std::thread::scope(|scope| {
        scope.spawn(|| client.send(&body));
        assert!(server.bytes(body.len()) == body);
    });
    drop(client);
    assert_eq!(server.until_reset(), "");
}
