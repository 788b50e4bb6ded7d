//! When a connection to a server is shared, and when it is closed.

use super::*;

#[test]
fn each_request_gets_a_server_and_clients_share_its_connection() {
    let (stand, origins) = running::<2>(|_| {});
    let mut client = stand.client(GET);
    let (first, mut one) = accept_any(&origins);
    one.serve(OK);
    client.message();
    client.send(GET);
    let mut other = origins[1 - first].accept();
    other.serve(OK);
    client.message();
    for server in [&mut one, &mut other] {
        let mut client = stand.client("GET / HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n");
        assert_eq!(server.serve(OK).header("connection"), None);
        assert!(client.message().closes());
        client.expect_end();
    }
    let counts = |n| (stand.server_stats(n).connected, stand.server_stats(n).connections);
    assert_eq!([counts(0), counts(1)], [(1, 0); 2], "an idle connection counts for nothing");
}

#[test]
fn an_idle_connection_is_closed_after_pool_timeout_or_before_the_servers_own() {
    let announcing = "HTTP/1.1 200 OK\r\nKeep-Alive: max=9, timeout=1\r\nContent-Length: 0\r\n\r\n";
    for (milliseconds, response) in [(200, OK), (0, OK), (60_000, announcing)] {
        let (stand, [origin]) = running(|http| http.pool_timeout = Duration::from_millis(milliseconds));
        let mut client = stand.client(GET);
        let mut server = origin.accept();
        server.serve(response);
        assert!(!client.message().closes());
        server.expect_end();
    }
}

#[test]
fn a_request_that_cannot_be_retried_avoids_a_connection_that_was_idle_for_a_second() {
    let (stand, [origin]) = running(|_| {});
    let (mut client, mut old) = stand.warm(&origin);
    client.send(GET);
    old.serve(OK);
    client.message();
    std::thread::sleep(Duration::from_millis(1050));
    client.send(POST);
    let mut new = origin.accept();
    assert_eq!(new.message().body, "data");
    old.expect_end();
}

/// Sends a POST that has to get a new connection, and returns that.
fn post_anew(client: &mut Peer, origin: &Origin) -> Peer {
    client.send(POST);
    let mut server = origin.accept();
    server.serve(OK);
    assert_eq!(client.message().status(), 200);
    server
}

/// Whether a POST gets this pooled connection. One that a stall of the machine has made too old gets the next request.
fn post_reuses(client: &mut Peer, server: &mut Peer, origin: &Origin) -> bool {
    client.send(POST);
    server.0.get_ref().set_nonblocking(true).unwrap();
    let mut new = None;
    wait_for("the request", || {
        new = origin.0.accept().ok();
        new.is_some() || server.0.get_ref().peek(&mut [0]).is_ok_and(|count| count > 0)
    });
    server.0.get_ref().set_nonblocking(false).unwrap();
    let is_reused = new.is_none();
    if let Some((stream, _)) = new {
        *server = Peer::new(stream);
    }
    server.serve(OK);
    assert_eq!(client.message().status(), 200);
    is_reused
}

#[test]
fn a_post_reuses_no_connection_of_a_server_that_closes_them_unannounced() {
    let (stand, [origin]) = running(|_| {});
    let (mut client, mut server) = stand.warm(&origin);
    client.send(GET);
    server.serve(OK);
    client.message();
    assert!((0..5).any(|_| post_reuses(&mut client, &mut server, &origin)));
    for _ in 0..3 {
        server.half_close();
        server.expect_end();
        let _closing_soon = post_anew(&mut client, &origin);
        server = post_anew(&mut client, &origin);
    }
}

#[test]
fn posts_alone_reuse_connections_once_one_has_stayed_open() {
    let (stand, [origin]) = running(|_| {});
    let mut client = stand.client("");
    let mut other = stand.client(POST);
    let mut on_probation = origin.accept();
    client.send(POST);
    let mut server = origin.accept();
    on_probation.serve(OK);
    other.message();
    server.serve(OK);
    client.message();
    wait_for("a reused connection", || post_reuses(&mut client, &mut server, &origin));
}

#[test]
fn a_post_does_not_wait_behind_an_idle_connection_at_a_server_with_one_worker() {
    let (stand, [origin]) = running(|http| http.pool_timeout = Duration::from_secs(600));
    let mut client = stand.client("");
    let mut server = post_anew(&mut client, &origin);
    for _ in 0..3 {
        client.send(POST);
        server.expect_end();
        server = origin.accept();
        server.serve(OK);
        assert_eq!(client.message().status(), 200);
    }
}

#[test]
fn after_a_server_error_a_connection_serves_only_requests_that_can_be_retried() {
    let failure = OK.replace("200 OK", "500 Failed");
    let (stand, [origin]) = running(|_| {});
    let (mut client, mut server) = stand.warm(&origin);
    for _ in 0..2 {
        client.send(GET);
        server.serve(&failure);
        assert_eq!(client.message().status(), 500);
    }
    client.send(POST);
    origin.accept().serve(OK);
    assert_eq!(client.message().status(), 200);
    server.expect_end();
}

#[test]
fn a_post_avoids_a_connection_on_which_a_body_was_refused() {
    let (stand, [origin]) = running(|_| {});
    stand.skip_probation();
    let mut client = stand.client(POST);
    let mut server = origin.accept();
    server.serve(&OK.replace("200 OK", "401 Unauthorized"));
    assert_eq!(client.message().status(), 401);
    post_anew(&mut client, &origin);
    server.expect_end();
}

#[test]
fn an_unclean_connection_is_not_shared() {
    let upload = "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\nhalf";
    let with_length = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n";
    let (stand, [origin]) = running(|_| {});
    for (request, response) in [
        (GET, format!("{OK}{OK}")),
        (GET, OK.replace("OK\r\n", "OK\r\nConnection: close\r\n")),
        (GET, OK.replace("1.1", "1.0")),
        (GET, with_length.to_owned()),
        (upload, OK.to_owned()),
    ] {
        let mut client = stand.client(request);
        let mut server = origin.accept();
        server.head();
        server.bytes(if request == upload { 4 } else { 0 });
        server.send(&response);
        assert_eq!(client.message().status(), 200);
        server.expect_end();
    }
}

#[test]
fn a_byte_or_a_close_on_an_idle_connection_ends_it_and_blacklists_no_server() {
    let (stand, [origin]) = running(|_| {});
    let (_, mut server) = stand.warm(&origin);
    server.send("HTTP/1.1 408 Request Timeout\r\n\r\n");
    server.expect_end();
    let (_, mut server) = stand.warm(&origin);
    server.half_close();
    server.expect_end();
    stand.warm(&origin);
    assert_eq!((stand.server_stats(0).failed, stand.server_stats(0).blacklisted_ms), (0, None));
}

#[test]
fn a_connection_with_a_proxy_header_serves_only_its_own_client() {
    let (mut stand, [origin]) = balancer();
    (stand.server(0).proxy_protocol, stand.server(0).proxy_version) =
        (true, cygnet_config::model::ProxyVersion::V1);
    stand.apply();
    let mut pairs = [(); 2].map(|()| {
        let mut client = stand.client(GET);
        let mut server = origin.accept();
        let port = client.0.get_ref().local_addr().unwrap().port();
        assert!(server.line().contains(&format!(" {port} ")));
        server.serve(OK);
        client.message();
        (client, server)
    });
    for (client, server) in &mut pairs {
        client.send(GET);
        server.serve(OK);
        assert_eq!(client.message().status(), 200);
    }
    for (client, mut server) in pairs {
        drop(client);
        server.expect_end();
    }
}

#[test]
fn a_new_plan_keeps_the_pool_unless_it_changes_the_server() {
    let (mut stand, [origin]) = running(|_| {});
    let (mut client, mut server) = stand.warm(&origin);
    stand.server(0).weight = 7;
    stand.apply();
    client.send(GET);
    server.message();
    // As after a change in DNS, with a request in flight.
    let moved = Origin::new();
    stand.server(0).address = moved.address().into();
    stand.apply();
    let (_, mut idle) = stand.warm(&moved);
    server.send(OK);
    assert!(!client.message().closes());
    server.expect_end();
    client.send(GET);
    idle.serve(OK);
    client.message();
    stand.drained.push("s0");
    stand.apply();
    idle.expect_end();
    client.send(GET);
    assert_eq!(client.message().status(), 503);
}
