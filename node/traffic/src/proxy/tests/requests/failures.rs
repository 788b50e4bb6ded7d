//! The failures that are kept for `cygnet why`.

use super::*;

#[test]
fn a_response_that_is_cut_off_is_a_failure_despite_its_status() {
    let (stand, [origin]) = running(|_| {});
    let (mut client, mut server) = stand.warm(&origin);
    client.send(GET);
    server.serve("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npart");
    assert_eq!(client.head().status(), 200);
    drop(server);
    let failure = stand.only_failure();
    assert_eq!(failure.status, Some(200));
    assert!(
        failure.reason.starts_with("the response was cut off: ") && !failure.server.is_empty(),
        "{failure:?}"
    );
}

#[test]
fn a_malformed_request_is_a_failure() {
    let (stand, [_origin]) = running(|_| {});
    assert_eq!(stand.client("GET /?secret HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n").head().status(), 400);
    let failure = stand.only_failure();
    assert_eq!((failure.status, &*failure.cause), (Some(400), "invalid"));
    assert!(!format!("{failure:?}").contains("secret"), "{failure:?}");
}

#[test]
fn a_connection_that_is_relayed_keeps_the_status_of_its_server() {
    let (stand, [origin]) = running(|http| http.balance = Balance::Connection);
    let mut client = stand.client(GET);
    let mut server = origin.accept();
    server.serve("HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n");
    assert_eq!(client.head().status(), 500);
    assert_eq!(stand.only_failure().status, Some(500));
}

#[test]
fn a_tunnel_that_an_operator_closes_is_a_failure() {
    let (stand, [origin]) = running(|_| {});
    let mut client =
        stand.client("GET /chat HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n");
    let mut server = origin.accept();
    server.serve("HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n");
    assert_eq!(client.head().status(), 101);
    assert_eq!(stand.workers.close_matching(&crate::proxy::ConnectionFilter::default()), 1);
    let failure = stand.only_failure();
    assert!(failure.path == "/chat" && failure.reason.starts_with("a command"), "{failure:?}");
}
