//! The timeouts of heads, bodies, responses and idle clients, and the operator's pages.

use cygnet_config::model::Redirect;

use super::*;

const SHORT: Duration = Duration::from_millis(200);

#[test]
fn a_head_that_trickles_or_stalls_gets_408_in_every_kind_of_http_service() {
    let kinds =
        [(Balance::Request, None), (Balance::Connection, None), (Balance::Connection, Some(Redirect::Https))];
    for (balance, redirect) in kinds {
        let (stand, [_origin]) = running(|http| {
            (http.balance, http.redirect, http.head_timeout) = (balance, redirect, Some(SHORT));
        });
        let begun = Instant::now();
        let mut clients = [(); 2].map(|()| stand.client("GET / HTTP/1.1\r\nX-Slow: "));
        let socket = clients[0].0.get_mut();
        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        wait_for("a response", || socket.write_all(b"x").is_err() || socket.peek(&mut [0]).is_ok());
        assert!(begun.elapsed() >= SHORT);
        socket.set_read_timeout(Some(LIMIT)).unwrap();
        assert_eq!(clients.each_mut().map(|client| client.message().status()), [408; 2], "{balance:?}");
    }
}

#[test]
fn the_head_timeout_spares_idle_clients_and_those_that_wait_for_a_response() {
    for balance in [Balance::Request, Balance::Connection] {
        let (stand, [origin]) =
            running(|http| (http.balance, http.head_timeout) = (balance, Some(SHORT * 3)));
        let mut client = stand.client(&format!("{GET}GET / HT"));
        let mut server = origin.accept();
        server.message();
        std::thread::sleep(SHORT * 5);
        client.send("TP/1.1\r\nHost: h\r\n\r\n\r\n");
        server.send(OK);
        server.serve(OK);
        assert_eq!([client.message().status(), client.message().status()], [200; 2]);
        std::thread::sleep(SHORT * 5);
        client.send(GET);
        server.serve(OK);
        assert_eq!(client.message().status(), 200, "{balance:?}");
    }
}

#[test]
fn silent_and_idle_clients_are_closed_without_a_response() {
    let (stand, [origin]) = running(|http| http.keep_alive = SHORT);
    stand.warm(&origin).0.expect_end();
    // An empty line gets past `TCP_DEFER_ACCEPT`.
    let (stand, [_origin]) = running(|http| http.head_timeout = Some(SHORT));
    stand.client("\r\n").expect_end();
}

#[test]
fn a_late_response_gives_504_without_a_retry_and_never_reaches_a_client() {
    let (stand, origins) = running::<2>(|http| http.response_timeout = Some(SHORT));
    let mut client = stand.client(GET);
    let (position, mut server) = accept_any(&origins);
    server.message();
    assert_eq!(client.message().status(), 504);
    server.expect_end();
    assert!(origins.iter().all(Origin::has_no_connection));
    let stats = stand.server_stats(position);
    assert_eq!((stats.responses, stats.blacklisted_ms), ([0, 0, 0, 0, 1], None));
}

#[test]
fn a_slow_response_on_a_reused_connection_is_not_limited_by_connect_timeout() {
    let (mut stand, [origin]) = balancer();
    (stand.service().connect_timeout, stand.http().response_timeout) = (SHORT * 2, Some(SAFE_TIMEOUT));
    stand.apply();
    let (mut client, _server) = stand.warm(&origin);
    let begun = Instant::now();
    client.send(GET);
    assert_eq!(client.message().status(), 504);
    assert!(begun.elapsed() >= SAFE_TIMEOUT && origin.has_no_connection());
}

#[test]
fn the_response_timeout_spares_uploads_streams_and_grpc() {
    let (stand, [origin]) = running(|http| http.response_timeout = Some(SAFE_TIMEOUT));
    let grpc = "POST / HTTP/1.1\r\nHost: h\r\nContent-Type: application/grpc+proto\r\n\r\n";
    let [mut upload, mut stream, mut call] = [&POST[..POST.len() - 1], GET, grpc].map(|request| {
        let (client, mut server) = (stand.client(request), origin.accept());
        server.head();
        server.send(if request == GET { &OK[..OK.len() - 1] } else { "" });
        (client, server)
    });
    std::thread::sleep(SAFE_TIMEOUT + SHORT * 2);
    upload.0.send("a");
    assert_eq!(upload.1.bytes(4), "data");
    for ((client, server), rest) in [(&mut upload, OK), (&mut stream, "k"), (&mut call, OK)] {
        server.send(rest);
        assert_eq!(client.message().body, "ok");
    }
}

#[test]
fn a_stalled_upload_gets_408_and_a_stalled_response_is_truncated() {
    let (mut stand, [origin]) = balancer();
    stand.service().idle_timeout = Some(SAFE_TIMEOUT);
    stand.apply();
    let (mut client, _server) = (stand.client(&POST[..POST.len() - 1]), origin.accept());
    assert_eq!(client.message().status(), 408);
    let (mut client, mut server) = (stand.client(GET), origin.accept());
    server.serve(&OK[..OK.len() - 1]);
    assert!(client.until_reset().ends_with("\r\n\r\no"));
}

#[test]
fn errors_have_the_operators_pages() {
    let folder = tempfile::tempdir().unwrap();
    let pages = [408, 502, 503, 504].map(|status| {
        let path = folder.path().join(format!("{status}.html"));
        std::fs::write(&path, format!("<h1>{status}</h1>")).unwrap();
        (status, path)
    });
    let (mut stand, [origin]) = running(|http| {
        (http.pages, http.head_timeout, http.response_timeout) =
            (pages.into(), Some(SAFE_TIMEOUT), Some(SAFE_TIMEOUT));
    });
    let expect_page = |client: &mut Peer, status: u16| {
        let response = client.message();
        assert_eq!((response.status(), &response.body), (status, &format!("<h1>{status}</h1>")));
        assert!(response.header("content-type").unwrap().starts_with("text/html"));
    };
    let mut slow = stand.client("GET");
    let mut client = stand.client(POST);
    origin.accept().message();
    expect_page(&mut client, 502);
    client.send(GET);
    expect_page(&mut client, 504);
    expect_page(&mut slow, 408);
    stand.drained.push("s0");
    stand.apply();
    client.send(&format!("HEAD / HTTP/1.1\r\nHost: h\r\n\r\n{GET}"));
    assert_eq!(client.head().header("content-length"), Some("12"));
    expect_page(&mut client, 503);
}

#[test]
fn a_connection_to_a_server_that_lasts_gets_keepalive_in_each_protocol() {
    let script = "http.balance = 'request'\nrule = [{ scripts = '/index.php', fallback = '/index.php', fastcgi.root = '/srv' }]";
    for keys in ["", "http.balance = 'request'", script] {
        let origin = Origin::new();
        let mut stand = Stand::with_workers(1, &[], None);
        let (listen, server) = (stand.listen, origin.address());
        let text =
            format!("[[service]]\nname = 'web'\nlisten = ['{listen}']\nservers = ['{server}']\n{keys}");
        stand.config = cygnet_config::parse_cluster(&text, "c").unwrap();
        stand.config.services[0].check = None;
        stand.apply();
        let _client = stand.client(GET);
        let accepted = origin.accept();
        let proxy = accepted.0.get_ref().peer_addr().unwrap();
        let timer = || crate::proxy::tests::socket_in_kernel(proxy, server).map(|[_, timer]| timer);
        wait_for(&format!("keepalive with {keys:?}"), || {
            timer().is_some_and(|timer| timer.starts_with("02:"))
        });
    }
}
