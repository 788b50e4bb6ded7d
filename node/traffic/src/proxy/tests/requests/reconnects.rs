//! Clients of an address that has moved, of a process that ends, and of a service that is removed.

use super::*;

/// Sends requests until a response closes the connection.
fn until_closed(client: &mut Peer, server: &mut Peer) {
    wait_for("Connection: close", || {
        client.send(GET);
        server.serve(OK);
        client.message().closes()
    });
    client.expect_end();
}

#[test]
fn only_the_clients_of_a_moved_address_reconnect() {
    let (stand, [origin]) = running(|_| {});
    let (mut client, mut server) = stand.warm(&origin);
    stand.workers.set_moved(&[nobody().ip()]);
    std::thread::sleep(Duration::from_millis(250));
    client.send(GET);
    server.serve(OK);
    assert!(!client.message().closes());
    stand.workers.set_moved(&[stand.listen.ip()]);
    until_closed(&mut client, &mut server);
    stand.workers.set_moved(&[]);
    // The reply to a query shows that the worker has handled the command before it.
    assert!(stand.workers.connections(9).len() <= 1);
    let mut client = stand.client(GET);
    server.serve(OK);
    assert!(!client.message().closes(), "the address is back");
}

#[test]
fn a_client_of_a_moved_address_that_finds_no_server_does_not_wait_for_its_turn() {
    let (stand, [origin]) = running(|_| {});
    drop(origin);
    let mut clients: Vec<Peer> = (0..10).map(|_| stand.client(GET)).collect();
    assert!(clients.iter_mut().all(|client| !client.message().closes()));
    stand.workers.set_moved(&[stand.listen.ip()]);
    assert_eq!(stand.workers.connections(20).len(), 10);
    for client in &mut clients {
        client.send(GET);
        assert!(client.message().closes());
    }
}

#[test]
fn a_stop_ends_busy_and_idle_clients_and_lets_streams_and_tunnels_go_on() {
    let (stand, [origin]) = running(|_| {});
    let mut streams = [
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n"),
        ("GET / HTTP/1.1\r\nHost: h\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n", "HTTP/1.1 101 OK\r\n\r\n"),
    ]
    .map(|(request, response)| {
        let (mut client, mut server) = (stand.client(request), origin.accept());
        server.serve(response);
        client.head();
        (client, server)
    });
    let (mut idle, mut server) = stand.warm(&origin);
    let mut busy = stand.client(GET);
    server.serve(OK);
    busy.message();
    // The first deadline sets the pace, and the second leaves a slow machine enough time.
    stand.workers.stop_within(Duration::from_secs(4));
    until_closed(&mut busy, &mut server);
    stand.workers.stop_within(LIMIT);
    idle.expect_end();
    for (client, server) in &mut streams {
        server.send("late");
        assert_eq!(client.bytes(4), "late");
    }
    drop((streams, idle, busy));
    assert_eq!(stand.workers.stop(LIMIT).cut, 0);
}

#[test]
fn a_stop_does_not_wait_for_an_idle_client_to_close() {
    let (stand, [origin]) = running(|_| {});
    let (mut client, _server) = stand.warm(&origin);
    stand.workers.stop_within(Duration::from_secs(3));
    assert!(stand.workers.connections(9).len() <= 1);
    stand.workers.stop_within(LIMIT);
    assert!(client.rest().1.is_ok());
    assert_eq!(stand.workers.stop(Duration::ZERO).cut, 0);
}

#[test]
fn an_ntlm_handshake_is_finished_before_its_client_reconnects() {
    let (stand, [origin]) = running(|_| {});
    stand.workers.set_moved(&[stand.listen.ip()]);
    assert!(stand.workers.connections(9).is_empty());
    let login = "GET / HTTP/1.1\r\nHost: h\r\nAuthorization: NTLM TlRM\r\n\r\n";
    let mut client = stand.client(login);
    let mut server = origin.accept();
    server.serve("HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: NTLM TlRM\r\nContent-Length: 0\r\n\r\n");
    assert!(!client.message().closes());
    client.send(login);
    server.serve(OK);
    assert!(client.message().closes());
}

#[test]
fn a_client_of_a_service_that_no_longer_balances_requests_leaves_with_its_next_response() {
    let (mut stand, [origin]) = running(|_| {});
    let (mut client, mut pooled) = stand.warm(&origin);
    stand.http().balance = Balance::Connection;
    stand.apply();
    pooled.expect_end();
    client.send(GET);
    origin.accept().serve(OK);
    assert!(client.message().closes());
}
