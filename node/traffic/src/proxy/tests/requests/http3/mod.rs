//! Clients of HTTP/3. What all versions share is tested with the others, and moves between nodes in the lab.

mod uploads;

use std::net::UdpSocket;
use std::sync::Arc;

use cygnet_http3_client::{Connection, ConnectionError, Connector, Error, Request, Response, StreamId};

use super::super::LOOPBACK;
use super::mixed_streams::HOST;
use super::*;
use crate::plan::{Admin, Registry, SourceAddress};
use crate::proxy::quic::endpoint::RETRY_FROM;
use crate::proxy::{ConnectionFilter, InheritedSockets, QuicSettings, Settings, Workers};
use crate::tls::tests::pki::Pki;

struct Site {
    stand: Stand,
    origin: Origin,
    pki: Pki,
}

fn settings(workers: usize) -> Settings {
    let quic = QuicSettings { secret: Some([1; 32]), ..QuicSettings::default() };
    Settings { workers, quic, ..Settings::default() }
}

impl Site {
    fn new(settings: Settings) -> Self {
        let mut site =
            Self { stand: Stand::with_settings(settings, &[]), origin: Origin::new(), pki: Pki::new() };
        site.pki.store_together("own.pem", &site.pki.leaf(HOST));
        site.apply("http.http3 = true");
        site
    }

    fn apply(&mut self, keys: &str) {
        let rule = "rule = [{ path = '/fixed', respond = 200 }]";
        self.apply_with(self.origin.address(), &format!("http.pool_timeout = '0s'\n{rule}\n{keys}"));
    }

    fn apply_with(&mut self, server: SocketAddr, keys: &str) {
        let (listen, file) = (self.stand.listen, self.pki.path("own.pem"));
        let text = format!(
            "[[site]]\nnames = ['{HOST}']\nlisten = ['{listen}']\nservers = ['{server}']\ntls.certificate = {file:?}\n{keys}"
        );
        self.stand.config = cygnet_config::parse_cluster(&text, "c").unwrap();
        self.stand.apply();
    }

    fn start(&self) -> Connection {
        Connector::new().unwrap().start(LOOPBACK, self.stand.listen, HOST).unwrap()
    }

    /// A client that has had a response.
    fn connect(&self) -> Connection {
        let mut client = self.start().establish(LIMIT).unwrap();
        assert_eq!(fixed(&mut client).unwrap(), 200);
        client
    }

    /// Sends a request, and returns once the server has its head.
    fn begin(&self, client: &mut Connection, request: &Request<'_>) -> (StreamId, Peer, Message) {
        let id = client.send(request.encode()).unwrap();
        let mut server = meanwhile(client, || self.origin.accept());
        let head = meanwhile(client, || server.head());
        (id, server, head)
    }

    /// The workers of the next process.
    fn successor(&self, inherited: InheritedSockets) -> Workers {
        let Stand { config, clients, .. } = &self.stand;
        let plan = Registry::new(2)
            .plan(config, clients, &|_, _| Admin::Ready, &|_, _| Ok(SourceAddress::Fixed(LOOPBACK)));
        let next = Workers::start(Settings { inherited, ..settings(2) }, clients).unwrap();
        next.apply(&Arc::new(plan)).unwrap();
        next
    }
}

/// Runs the client during a call that blocks.
fn meanwhile<T: Send>(client: &mut Connection, call: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(call);
        while !thread.is_finished() {
            let _ = client.wait::<()>(Duration::from_millis(2), |_| None);
        }
        thread.join().unwrap()
    })
}

fn fixed(client: &mut Connection) -> Result<u16, Error> {
    client.exchange(&Request::get(HOST, "/fixed"), LIMIT).map(|response| response.status())
}

fn response(client: &mut Connection, id: StreamId) -> Result<Response, Error> {
    client.wait(LIMIT, |client| client.response(id))
}

fn end_of(client: &mut Connection) -> ConnectionError {
    match client.wait::<()>(LIMIT, |_| None) {
        Err(Error::Lost(error)) => error,
        other => panic!("{other:?}"),
    }
}

fn text(length: usize) -> String {
    (0..length / 8).map(|number| format!("{number:07x} ")).collect()
}

#[test]
fn a_failed_request_is_kept_without_its_query_and_a_served_one_is_not() {
    let mut site = Site::new(settings(1));
    site.apply("http.http3 = true\npolicy = [{ path = '/other', max_body = '1KiB' }, { path = '/admin', deny = true }]");
    let mut client = site.connect();
    assert_eq!(client.exchange(&Request::get(HOST, "/admin/a?b"), LIMIT).unwrap().status(), 403);
    let failure = site.stand.only_failure();
    assert_eq!((&*failure.protocol, &*failure.path, failure.policy), ("HTTP/3", "/admin/a", Some(2)));
}

#[test]
fn bodies_beyond_all_windows_arrive_whole_in_both_directions() {
    let (site, data) = (Site::new(settings(1)), text(3 << 20));
    let mut client = site.connect();
    let (id, mut server, head) = site.begin(&mut client, &Request::post(HOST, "/a?b", data.as_bytes()));
    assert!(head.head.starts_with("POST /a?b HTTP/1.1\r\n"), "{head:?}");
    assert_eq!(head.header("x-forwarded-for"), Some("127.0.0.1"));
    assert_eq!(fixed(&mut client).unwrap(), 200, "an upload that waits blocks no other request");
    meanwhile(&mut client, || {
        assert!(server.bytes(data.len()) == data);
        server.send(
            "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n",
        );
        server.send(&format!("{:x}\r\n{data}\r\n0\r\nChecksum: 7\r\n\r\n", data.len()));
    });
    let response = response(&mut client, id).unwrap();
    assert_eq!(
        (response.status(), response.header("checksum"), response.header("transfer-encoding")),
        (201, Some("7"), None)
    );
    assert!(response.body == data.as_bytes());
}

#[test]
fn a_truncated_response_is_reset() {
    let site = Site::new(settings(1));
    let mut client = site.connect();
    let (id, mut server, _) = site.begin(&mut client, &Request::get(HOST, "/"));
    server.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n");
    client.wait(LIMIT, |client| (client.received(id) > 0).then_some(Ok(()))).unwrap();
    drop(server);
    assert!(matches!(response(&mut client, id), Err(Error::Reset(_))));
    assert_eq!(fixed(&mut client).unwrap(), 200);
}

#[test]
fn the_reset_of_a_truncated_response_waits_until_the_client_has_the_rest() {
    // The first ends within one packet, and the second beyond the congestion window.
    for data in [text(8), text(100_000)] {
        let site = Site::new(settings(1));
        let mut client = site.connect();
        let (id, mut server, _) = site.begin(&mut client, &Request::post(HOST, "/", b"once"));
        server.bytes(4);
        server.send(&format!("HTTP/1.1 200 OK\r\nContent-Length: 999999\r\n\r\n{data}"));
        drop(server);
        wait_for("the end of the request at its server", || site.stand.server_stats(0).connections == 0);
        // All packets so far are lost.
        while client.socket().recv(&mut [0; 2048]).is_ok() {}
        client.wait(LIMIT, |client| client.has_ended(id).then_some(Ok(()))).unwrap();
        assert!(client.received(id) > data.len(), "{} bytes", client.received(id));
        assert_eq!(client.head(id).unwrap().unwrap().status(), 200);
        assert!(matches!(response(&mut client, id), Err(Error::Reset(_))));
    }
}

#[test]
fn an_idle_connection_gets_goaway_before_its_close() {
    let mut site = Site::new(settings(1));
    site.apply("http.http3 = true\nhttp.keep_alive = '1s'");
    let mut client = site.connect();
    let error = end_of(&mut client);
    assert!(
        matches!(&error, ConnectionError::ApplicationClosed(close) if close.error_code.into_inner() == 0x100),
        "{error}"
    );
    assert_eq!(client.go_away(), Some(4), "the ID after that of the only request");
}

#[test]
fn a_site_that_requests_client_certificates_withdraws_its_announcement() {
    let mut site = Site::new(settings(1));
    let announcement = |site: &Site| {
        let response = site.connect().exchange(&Request::get(HOST, "/fixed"), LIMIT).unwrap();
        response.header("alt-svc").unwrap().to_owned()
    };
    assert_eq!(announcement(&site), "h3=\":443\"");
    site.apply(&format!(
        "http.http3 = true\ntls.client_required = false\ntls.client_authorities = {:?}",
        site.pki.path("own.pem")
    ));
    assert_eq!(announcement(&site), "clear");
}

#[test]
fn only_a_browser_is_sent_to_tcp_and_only_for_a_login_that_may_need_one_connection() {
    let site = Site::new(settings(1));
    let mut client = site.connect();
    for (is_browser, offer, status) in [
        (true, "NTLM", 421),
        (true, "Negotiate", 421),
        (true, "Basic realm=x\r\nWWW-Authenticate: ntlm", 421),
        (true, "Basic realm=x", 401),
        (false, "Negotiate", 401),
    ] {
        let headers = Vec::from_iter(is_browser.then_some(("sec-fetch-mode", "navigate")));
        let (id, mut server, _) = site.begin(&mut client, &Request { headers, ..Request::get(HOST, "/") });
        server.send(&format!(
            "HTTP/1.1 401 X\r\nWWW-Authenticate: {offer}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        ));
        assert_eq!(response(&mut client, id).unwrap().status(), status, "{offer}");
    }
}

#[test]
fn a_message_of_ntlm_is_sent_to_http1_before_a_server_sees_it() {
    const VERSION_FALLBACK: u64 = 0x110;
    let site = Site::new(settings(1));
    let headers = vec![("authorization", "NTLM TlRMTVNTUAABAAAA")];
    let result = site.connect().exchange(&Request { headers, ..Request::get(HOST, "/") }, LIMIT);
    assert!(matches!(result, Err(Error::Reset(VERSION_FALLBACK))), "{result:?}");
    assert!(site.origin.has_no_connection());
}

#[test]
fn a_client_that_reads_nothing_stops_its_server_soon() {
    let (site, piece) = (Site::new(settings(1)), text(1 << 20));
    let mut client = site.connect();
    client.reads = false;
    let (_, mut server, _) = site.begin(&mut client, &Request::get(HOST, "/"));
    server.send("HTTP/1.1 200 OK\r\n\r\n");
    let socket = server.0.get_mut();
    socket.set_write_timeout(Some(Duration::from_millis(300))).unwrap();
    let written =
        meanwhile(&mut client, || (0..64).take_while(|_| socket.write_all(piece.as_bytes()).is_ok()).count());
    // Most of that is in the kernel.
    assert!(written < 24, "{written} MiB");
}

#[test]
fn a_new_port_keeps_the_connection_whichever_worker_gets_its_packets() {
    let site = Site::new(settings(4));
    let mut client = site.connect();
    for _ in 0..8 {
        client.rebind(UdpSocket::bind("127.0.0.1:0").unwrap()).unwrap();
        assert_eq!(fixed(&mut client).unwrap(), 200);
    }
    assert_eq!(site.stand.stats().accepted, 1);
}

#[test]
fn a_new_address_gets_its_response_but_no_further_request() {
    let site = Site::new(settings(2));
    let mut client = site.connect();
    let (id, mut server, _) = site.begin(&mut client, &Request::get(HOST, "/"));
    client.rebind(UdpSocket::bind("127.0.0.2:0").unwrap()).unwrap();
    assert!(matches!(fixed(&mut client), Err(Error::NotProcessed)));
    server.send(OK);
    assert_eq!(response(&mut client, id).unwrap().body, b"ok");
}

#[test]
fn unproven_addresses_get_at_most_three_times_their_bytes_and_then_only_retry() {
    const RETRY: u8 = 0xf0;
    let site = Site::new(settings(1));
    let first_datagram = |client: &Connection| {
        let mut datagram = [0; 2048];
        wait_for("a datagram", || client.socket().peek(&mut datagram).is_ok());
        datagram[0] & 0xf0
    };
    let silent: Vec<_> = (0..RETRY_FROM)
        .map(|_| site.start())
        .inspect(|client| assert_ne!(first_datagram(client), RETRY))
        .collect();
    let late = site.start();
    assert_eq!(first_datagram(&late), RETRY);
    assert_eq!(fixed(&mut late.establish(LIMIT).unwrap()).unwrap(), 200);
    assert_eq!(site.stand.stats().accepted, 1);
    // The server repeats its flight after a second.
    std::thread::sleep(Duration::from_millis(1200));
    let received: usize = std::iter::from_fn(|| silent[0].socket().recv(&mut [0; 2048]).ok()).sum();
    assert!(received <= 3 * 1200, "{received} bytes");
}

#[test]
fn clients_beyond_the_limit_are_refused() {
    let mut limited = settings(1);
    limited.quic.connections_max = Some(1);
    let site = Site::new(limited);
    let first = site.connect();
    assert!(matches!(site.start().establish(LIMIT), Err(Error::Lost(ConnectionError::ConnectionClosed(_)))));
    drop(first);
    wait_for("room", || site.start().establish(LIMIT).is_ok());
}

#[test]
fn a_violation_closes_the_connection_with_its_code() {
    let site = Site::new(settings(1));
    let mut client = site.connect();
    client.send_unidirectional(&[0, 4, 0]);
    let error = end_of(&mut client);
    assert!(
        matches!(&error, ConnectionError::ApplicationClosed(close) if close.error_code.into_inner() == 0x103),
        "{error}"
    );
}

#[test]
fn commands_and_bans_reach_the_connections() {
    let site = Site::new(settings(2));
    let (workers, all) = (&site.stand.workers, ConnectionFilter::default());
    let mut client = site.connect();
    let address = client.socket().local_addr().unwrap();
    assert_eq!(workers.list(&all, 10).iter().map(|open| open.client).collect::<Vec<_>>(), [address]);
    wait_for("the list of a move", || {
        workers.quic().list(&[site.stand.listen.ip()]).0.iter().any(|flow| flow.client == address)
    });
    assert_eq!(workers.close_matching(&all), 1);
    end_of(&mut client);

    let mut client = site.connect();
    site.stand.ban("127.0.0.1/32");
    end_of(&mut client);
    assert!(site.start().establish(LIMIT).is_err());
}

#[test]
fn removing_the_key_finishes_the_requests_and_then_frees_the_port() {
    let mut site = Site::new(settings(2));
    let mut client = site.connect();
    let (id, mut server, _) = site.begin(&mut client, &Request::get(HOST, "/"));
    site.apply("");
    client.wait(LIMIT, |client| client.go_away().map(Ok)).unwrap();
    server.send(OK);
    assert_eq!(response(&mut client, id).unwrap().body, b"ok");
    drop(client);
    wait_for("the port", || UdpSocket::bind(site.stand.listen).is_ok());
}

#[test]
fn the_old_workers_of_an_upgrade_finish_their_requests_and_get_no_new_client() {
    let (site, data) = (Site::new(settings(2)), text(1 << 20));
    let mut client = site.connect();
    let (id, mut server, _) = site.begin(&mut client, &Request::get(HOST, "/"));
    let (old, next) = (&site.stand.workers, site.successor(site.stand.workers.sockets().unwrap()));
    old.quic().leave_ports(true);
    std::thread::scope(|scope| {
        let stopped = scope.spawn(|| old.stop(LIMIT));
        client.wait(LIMIT, |client| client.go_away().map(Ok)).unwrap();
        let _others: Vec<_> = (0..4).map(|_| site.connect()).collect();
        assert_eq!(next.stats().services[0].accepted, 4);
        meanwhile(&mut client, || {
            server.send(&format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{data}", data.len()));
        });
        assert!(response(&mut client, id).unwrap().body == data.as_bytes());
        drop(client);
        assert_eq!(stopped.join().unwrap().cut, 0);
    });
}

#[test]
fn the_clients_of_a_process_that_is_gone_are_reset_at_once() {
    let site = Site::new(settings(2));
    let mut client = site.connect();
    let _next = site.successor(site.stand.workers.sockets().unwrap());
    site.stand.workers.stop(Duration::ZERO);
    // The close is lost, as if the process had crashed.
    while client.socket().recv(&mut [0; 2048]).is_ok() {}
    assert!(matches!(fixed(&mut client), Err(Error::Lost(ConnectionError::Reset))));
}

#[test]
fn firefox_is_sent_to_tcp_request_by_request() {
    let mut site = Site::new(settings(1));
    let mut client = site.start().establish(LIMIT).unwrap();
    let headers =
        vec![("user-agent", "Mozilla/5.0 (X11; Linux x86_64; rv:153.0) Gecko/20100101 Firefox/153.0")];
    let (id, mut server, _) = site.begin(&mut client, &Request { headers, ..Request::get(HOST, "/") });
    site.apply("");
    wait_for("status 421", || fixed(&mut client).unwrap() == 421);
    assert_eq!(client.go_away(), None);
    server.send(OK);
    assert_eq!(response(&mut client, id).unwrap().body, b"ok");
    end_of(&mut client);
}
