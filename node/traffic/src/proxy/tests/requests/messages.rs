//! Heads, bodies, interim responses, pipelining and tunnels.

use cygnet_config::model::{Forwarded, TlsConnect, TlsListen};
use openssl::ssl::{SslAcceptor, SslFiletype, SslMethod};

use super::super::layers::{certificate, client};
use super::*;

const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
const UPGRADE: &str =
    "GET /ws HTTP/1.1\r\nHost: h\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n\r\n";
const SWITCHING: &str =
    "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n";

#[test]
fn headers_keep_their_case_and_hop_by_hop_headers_are_dropped() {
    let (stand, [origin]) = running(|http| http.forwarded = Forwarded::Replace);
    let mut client = stand.client(
        "GET /p/a%2Fb//q?x HTTP/1.1\r\nHost: h\r\nSOAPAction: a\r\nConnection: keep-alive, X-Hop\r\nx-hop: 1\r\n\
         Keep-Alive: 5\r\nTE: gzip, trailers\r\nX-Forwarded-For: 6.6.6.6\r\n\r\n",
    );
    let request = origin.accept().serve(
        "HTTP/1.0 200\nETag: x\nConnection: X-Own, keep-alive\nX-Own: 1\nKeep-Alive: timeout=9\nContent-Length: 0\n\n",
    );
    assert_eq!(
        request.head,
        "GET /p/a%2Fb//q?x HTTP/1.1\r\nHost: h\r\nSOAPAction: a\r\nTE: trailers\r\nX-Forwarded-Host: h\r\nX-Forwarded-Proto: http\r\n\
         X-Forwarded-For: 127.0.0.1\r\n"
    );
    assert_eq!(client.message().head, "HTTP/1.1 200 \r\nETag: x\r\nContent-Length: 0\r\n");
}

#[test]
fn a_head_of_120_kib_passes_and_a_longer_one_gets_431() {
    let (stand, [origin]) = running(|_| {});
    let with_ticket = |size| format!("GET / HTTP/1.1\r\nHost: h\r\nX-Ticket: {}\r\n\r\n", "k".repeat(size));
    let mut client = stand.client(&with_ticket(120 * 1024));
    assert_eq!(origin.accept().serve(OK).header("x-ticket").unwrap().len(), 120 * 1024);
    assert_eq!(client.message().status(), 200);
    client.send(&with_ticket(128 * 1024));
    assert_eq!(client.message().status(), 431);
    client.expect_end();
}

#[test]
fn an_ambiguous_request_reaches_no_server_and_is_refused_after_earlier_responses() {
    let (stand, [origin]) = running(|_| {});
    let both =
        "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n";
    let bad_chunk = "POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nxx\r\n";
    let (_, mut server) = stand.warm(&origin);
    for request in [both, bad_chunk] {
        let mut client = stand.client(&format!("{GET}{request}{GET}"));
        assert!(server.serve(OK).head.starts_with("GET"));
        assert_eq!(client.message().status(), 200);
        let refusal = client.message();
        assert!(refusal.status() == 400 && refusal.closes(), "{refusal:?}");
        client.expect_end();
    }
    assert_eq!((stand.server_stats(0).responses[1], stand.server_stats(0).connected), (3, 1));
}

#[test]
fn pipelined_requests_get_their_responses_in_order() {
    let (stand, [origin]) = running(|_| {});
    let requests: String =
        (0..50).map(|n| format!("PUT /{n} HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\n\r\n{n:02}")).collect();
    let mut client = stand.client(&requests);
    let mut server = origin.accept();
    for _ in 0..50 {
        let request = server.message();
        server.send(&format!("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", request.body));
    }
    (0..50).for_each(|n| assert_eq!(client.message().body, format!("{n:02}")));
}

#[test]
fn both_directions_stream_at_once_with_their_trailers() {
    let (stand, [origin]) = running(|_| {});
    let mut client = stand.client("POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n");
    let mut server = origin.accept();
    server.head();
    server.send(&format!("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n{CHUNKED}"));
    assert_eq!((client.head().header("link"), client.head().status()), (Some("</a>"), 200));
    for word in ["a", "b"] {
        client.send(&format!("1;x=y\r\n{word}\r\n"));
        assert_eq!(server.chunk(), word);
        server.send(&format!("1\r\n{word}\r\n"));
        assert_eq!(client.chunk(), word);
    }
    client.send("0\r\nX-Sum: 1\r\n\r\n");
    assert_eq!((server.chunk(), server.lines()), (String::new(), "X-Sum: 1\r\n".to_owned()));
    server.send("0\r\ngrpc-status: 0\r\n\r\n");
    assert_eq!((client.chunk(), client.lines()), (String::new(), "grpc-status: 0\r\n".to_owned()));
}

#[test]
fn large_bodies_pass_in_both_directions_over_tls_on_both_sides() {
    let (_folder, path) = certificate();
    let (mut stand, [origin]) = balancer();
    stand.service().tls = Some(TlsListen::new(path.clone()));
    let (name, authorities) = (Some("web.test".to_owned()), Some(path.clone()));
    stand.server(0).tls = Some(Box::new(TlsConnect { name, authorities, ..TlsConnect::default() }));
    stand.apply();
    stand.skip_probation();
    let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server()).unwrap();
    acceptor.set_certificate_chain_file(&path).unwrap();
    acceptor.set_private_key_file(&path, SslFiletype::PEM).unwrap();
    let sizes = [1, 70_000, 9_000_000, 0];
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut server =
                Peer(BufReader::new(acceptor.build().accept(origin.accept().0.into_inner()).unwrap()));
            for _ in sizes {
                let body = server.message().body;
                server.send(&format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()));
            }
        });
        let mut client = Peer(BufReader::new(client(stand.listen, "web.test")));
        let text: String = (0..1_300_000).map(|n| format!("{n:07}")).collect();
        for size in sizes {
            client.send(&format!(
                "PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: {size}\r\n\r\n{}",
                &text[..size]
            ));
            assert!(client.message().body == text[..size], "{size}");
        }
    });
    assert_eq!(stand.server_stats(0).connected, 1);
}

#[test]
fn a_client_that_does_not_read_slows_its_server_down() {
    let (stand, [origin]) = running(|_| {});
    let _client = stand.client(GET);
    let mut server = origin.accept();
    server.serve("HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n");
    server.0.get_ref().set_write_timeout(Some(Duration::from_millis(300))).unwrap();
    let block = vec![b'x'; 1 << 20];
    assert!((0..200).any(|_| server.0.get_mut().write_all(&block).is_err()));
    assert!(stand.workers.connections(1)[0].pending_down <= 300 * 1024);
}

#[test]
fn the_server_decides_on_100_continue() {
    let (stand, [origin]) = running(|_| {});
    stand.skip_probation();
    let expecting = "POST / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n";
    let mut client = stand.client(expecting);
    let mut server = origin.accept();
    assert_eq!(server.head().header("expect"), Some("100-continue"));
    server.send("HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(client.head().status(), 100);
    client.send("data");
    assert_eq!(server.bytes(4), "data");
    server.send(OK);
    assert!(!client.message().closes());
    client.send(expecting);
    server.head();
    server.send("HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
    let response = client.message();
    assert!(response.status() == 403 && response.closes(), "the client's next bytes are ambiguous");
    client.expect_end();
    server.expect_end();
}

#[test]
fn an_http10_client_is_served_over_http11() {
    let (stand, [origin]) = running(|_| {});
    let mut client = stand.client("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
    let mut server = origin.accept();
    assert_eq!(server.serve(OK).head, format!("GET / HTTP/1.1\r\nHost: {}\r\n", stand.listen));
    assert_eq!(client.message().header("connection"), Some("keep-alive"));
    client.send("GET http://h?q HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
    let request = server.serve(&format!("HTTP/1.1 103 Early Hints\r\n\r\n{CHUNKED}2\r\nok\r\n0\r\n\r\n"));
    assert_eq!(request.head, "GET /?q HTTP/1.1\r\nHost: h\r\n");
    let (response, end) = client.rest();
    assert_eq!((response.as_str(), end.is_ok()), ("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nok", true));
}

#[test]
fn responses_without_a_body_or_a_length_keep_the_client_connected() {
    let (stand, [origin]) = running(|_| {});
    let mut client = stand.client("HEAD / HTTP/1.1\r\nHost: h\r\n\r\n");
    let mut server = origin.accept();
    server.serve("HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n");
    assert_eq!(client.head().header("content-length"), Some("99"));
    client.send(GET);
    server.serve("HTTP/1.1 200 OK\r\n\r\nuntil the end");
    drop(server);
    let response = client.message();
    assert!(response.body == "until the end" && !response.closes(), "{response:?}");
}

#[test]
fn a_truncated_response_never_looks_complete() {
    let (stand, [origin]) = running(|_| {});
    let chunked = format!("{CHUNKED}4\r\nhalf\r\n");
    for (request, response, last_bytes) in [
        (GET, chunked.as_str(), "4\r\nhalf\r\n"),
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nhalf", "\r\n\r\nhalf"),
        ("GET / HTTP/1.0\r\n\r\n", chunked.as_str(), "\r\n\r\nhalf"),
    ] {
        let mut client = stand.client(request);
        origin.accept().serve(response);
        let received = client.until_reset();
        assert!(received.ends_with(last_bytes), "{received:?}");
    }
    assert_eq!(stand.server_stats(0).responses, [0, 3, 0, 0, 3], "each is also an error of the server");
}

#[test]
fn a_half_closed_client_gets_its_response_and_a_reset_one_frees_its_server() {
    let (stand, [origin]) = running(|_| {});
    let mut client = stand.client(GET);
    client.half_close();
    let mut server = origin.accept();
    server.message();
    server.expect_end();
    server.send(OK);
    assert_eq!(client.message().body, "ok");
    client.expect_end();
    let client = stand.client(GET);
    let mut server = origin.accept();
    server.message();
    client.reset();
    server.expect_end();
    wait_for("the request to end", || stand.server_stats(0).connections == 0);
}

#[test]
fn an_upload_that_its_client_abandons_is_reset_and_never_completed() {
    let (stand, [origin]) = running(|_| {});
    let client =
        stand.client("POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n");
    let mut server = origin.accept();
    server.head();
    assert_eq!(server.chunk(), "half");
    drop(client);
    assert_eq!(server.until_reset(), "");
}

#[test]
fn an_accepted_upgrade_becomes_a_tunnel_and_a_declined_one_stays_http() {
    let (stand, [origin]) = running(|_| {});
    let mut client = stand.client(UPGRADE);
    let mut server = origin.accept();
    server.serve(OK);
    assert_eq!(client.message().status(), 200);
    client.send(&format!("{UPGRADE}early"));
    let request = server.serve(&format!("{SWITCHING}hello"));
    assert_eq!(
        (request.header("upgrade"), request.header("connection")),
        (Some("websocket"), Some("Upgrade"))
    );
    assert_eq!(format!("{}\r\n", client.head().head), SWITCHING);
    assert_eq!((client.bytes(5), server.bytes(5)), ("hello".to_owned(), "early".to_owned()));
    client.send("not HTTP\r\n");
    assert_eq!(server.line(), "not HTTP\r\n");
    assert_eq!((stand.server_stats(0).connections, stand.server_stats(0).responses), (1, [1, 1, 0, 0, 0]));
    drop(server);
    client.expect_end();
}

#[test]
fn a_request_whose_upgrade_is_removed_opens_no_tunnel() {
    use cygnet_config::model::{Change, HeaderEdit};

    let removal = HeaderEdit { name: "Upgrade".to_owned(), change: Change::Remove, errors: true };
    let (stand, [origin]) = running(|http| http.request_headers = vec![removal]);
    let mut client = stand.client(UPGRADE);
    let mut server = origin.accept();
    let request = server.serve(OK);
    assert_eq!((request.header("upgrade"), request.header("connection")), (None, None));
    assert_eq!(client.message().status(), 200);
    client.send(UPGRADE);
    server.serve(SWITCHING);
    assert_eq!(client.message().status(), 502);
}

#[test]
fn an_invalid_response_gives_502_without_a_retry() {
    let (stand, [origin]) = running(|_| {});
    let mut client = stand.client("");
    for response in ["SSH-2.0\r\n", SWITCHING, "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n"]
    {
        client.send(GET);
        let mut server = origin.accept();
        server.serve(response);
        assert_eq!(client.message().status(), 502, "{response}");
        server.expect_end();
    }
    assert!(origin.has_no_connection());
}

#[test]
fn balancing_by_connection_removes_forged_forwarding_headers_too() {
    let (stand, [origin]) =
        running(|http| (http.balance, http.forwarded) = (Balance::Connection, Forwarded::Replace));
    let _client =
        stand.client("GET / HTTP/1.1\r\nHost: h\r\nX_Real_IP: forged\r\nX-Forwarded-Host: forged\r\n\r\n");
    assert!(!origin.accept().head().head.contains("forged"));
}
