//! Banned clients behind a trusted proxy.

use super::*;
use crate::failures::FailureFilter;
use crate::outcome::Outcome;

const KEYS: &str = "http.trusted_proxies = '127.0.0.0/8'";
const BANNED: &str = "X-Forwarded-For: 192.0.2.7";
const OTHER: &str = "X-Forwarded-For: 192.0.2.8";

#[test]
fn a_ban_refuses_new_requests_and_ends_those_in_flight() {
    for_each_pair(KEYS, |pair| {
        let mut client = pair.request(&head("GET /", BANNED));
        let (mut server, _) = pair.accept();
        server.respond(200, "");
        server.send("first");
        assert_eq!(client.head().status(), 200);
        assert_eq!(client.data(), "first");
        pair.stand.ban("192.0.2.7/32");
        client.expect_abort();
        server.expect_abort();
        assert_eq!(pair.request(&head("GET /", BANNED)).head().status(), 403);
        let lines = pair.logged(2);
        let refused = lines.iter().find(|line| line["status"] == 403).unwrap();
        assert_eq!(refused["cause"], Outcome::Denied.cause(), "{lines:?}");
        let filter = FailureFilter { client: "192.0.2.7/32".parse().ok(), ..FailureFilter::default() };
        let (failures, _) = pair.stand.workers.failures(&filter);
        let reasons: Vec<_> = failures.iter().map(|failure| failure.reason.as_str()).collect();
        assert!(
            reasons.contains(&"the client is banned"),
            "the proxy's client has the failure: {failures:?}"
        );
    });
}

#[test]
fn other_requests_on_the_connection_of_the_proxy_go_on() {
    let pair = Pair::new(KEYS, true, false);
    let mut proxy = Client::connect(&pair.stand);
    let mut banned = proxy.request(&head("GET /", BANNED));
    let _waiting = pair.accept();
    let mut other = proxy.request(&head("GET /", OTHER));
    let (mut server, _) = pair.accept();
    pair.stand.ban("192.0.2.7/32");
    assert_eq!(proxy.head(&mut banned).unwrap().status(), 403);
    server.respond(200, "");
    assert_eq!(proxy.head(&mut other).unwrap().status(), 200);
}

#[test]
fn a_ban_ends_a_tunnel() {
    let pair = Pair::new(KEYS, false, false);
    let upgrade = "Connection: Upgrade|Upgrade: websocket";
    let [(mut banned, _server), (mut other, mut server)] = [BANNED, OTHER].map(|origin| {
        let mut client = pair.stand.client(&head("GET /", &format!("{origin}|{upgrade}")));
        let mut server = pair.origin.accept();
        server.serve("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n");
        assert_eq!(client.head().status(), 101);
        (client, server)
    });
    pair.stand.ban("192.0.2.7/32");
    banned.until_reset();
    server.send("open\r\n");
    assert_eq!(other.line(), "open\r\n");
}
