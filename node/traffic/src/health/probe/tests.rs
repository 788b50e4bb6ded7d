//! Checks against local servers that each have one fault, or none.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

mod real;

use cygnet_config::model::{HttpCheck, HttpVersion, ProtocolCheck, ServerProtocol, TlsConnect};
use openssl::ssl::{SslAcceptor, SslMethod};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;
use crate::health::password::Password;
use crate::tls::tests::pki::Pki;

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Longer than a busy machine takes for something immediate.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A timeout that a test waits out. A stall of the machine must not trigger it in an earlier step of the check.
const SAFE_TIMEOUT: Duration = Duration::from_secs(1);
const SHORT: Duration = Duration::from_millis(200);

fn target(address: SocketAddr, kind: CheckKind, limit: Duration) -> Target {
    let check = Check { timeout: limit, ..Check::new(kind) };
    Target::new(address.into(), Ok(SourceAddress::Fixed(HERE)), Arc::new(check))
}

fn http() -> CheckKind {
    CheckKind::Http(HttpCheck { path: "/health?full=1".into(), ..HttpCheck::default() })
}

fn send_expect(send: &str, expect: &str) -> SendExpect {
    SendExpect { send: send.into(), expect: expect.into() }
}

fn failed(outcome: CheckOutcome) -> String {
    match outcome {
        CheckOutcome::Failed(reason) | CheckOutcome::Refused(reason) => reason,
        other => panic!("{other:?}"),
    }
}

async fn listening() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((HERE, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A server for one connection: reads up to `until`, responds, and waits for the close. Returns the bytes that it has
/// read.
async fn serving(
    response: impl Into<Vec<u8>>,
    until: &'static str,
) -> (SocketAddr, JoinHandle<(String, io::Result<usize>)>) {
    let (listener, address) = listening().await;
    let response = response.into();
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        while !String::from_utf8_lossy(&received).contains(until) {
            let count = stream.read(&mut buffer).await.unwrap();
            assert!(count > 0, "ended after {:?}", String::from_utf8_lossy(&received));
            received.extend_from_slice(&buffer[..count]);
        }
        // The other side may be gone before all is written.
        let _ = stream.write_all(&response).await;
        (String::from_utf8_lossy(&received).into_owned(), stream.read(&mut buffer).await)
    });
    (address, served)
}

#[tokio::test]
async fn an_expected_status_passes_and_the_connection_closes_cleanly() {
    let (address, served) = serving("HTTP/1.1 204 No Content\r\n\r\n", "\r\n\r\n").await;
    let outcome = probe(&target(address, http(), TEST_TIMEOUT)).await;
    assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
    let (request, end) = served.await.unwrap();
    let expected = format!("GET /health?full=1 HTTP/1.1\r\nHost: {address}\r\n");
    assert!(request.starts_with(&expected) && request.contains("\r\nConnection: close\r\n"), "{request}");
    assert!(matches!(&end, Ok(0)), "{end:?}");
}

#[tokio::test]
async fn the_name_of_the_site_is_the_default_host() {
    let of_site = HttpCheck { site_host: Some("site.test".into()), ..HttpCheck::default() };
    let written = HttpCheck { host: Some("a.test".into()), ..of_site.clone() };
    let bare = HttpCheck { default_headers: false, ..of_site.clone() };
    for (check, expected) in [(of_site, Some("site.test")), (written, Some("a.test")), (bare, None)] {
        let (address, served) = serving("HTTP/1.0 204 No Content\r\n\r\n", "\r\n\r\n").await;
        probe(&target(address, CheckKind::Http(check), TEST_TIMEOUT)).await;
        let (request, _) = served.await.unwrap();
        assert_eq!(request.lines().find_map(|line| line.strip_prefix("Host: ")), expected);
    }
}

#[tokio::test]
async fn without_default_headers_a_request_has_only_the_given_ones() {
    let bare = HttpCheck { version: HttpVersion::Http10, default_headers: false, ..HttpCheck::default() };
    let named = HttpCheck {
        version: HttpVersion::Http11,
        host: Some("a.test".into()),
        headers: vec!["User-Agent: probe".into()],
        ..bare.clone()
    };
    for (check, expected) in [
        (bare, "GET / HTTP/1.0\r\n\r\n"),
        (named, "GET / HTTP/1.1\r\nHost: a.test\r\nUser-Agent: probe\r\nConnection: close\r\n\r\n"),
    ] {
        let (address, served) = serving("HTTP/1.0 204 No Content\r\n\r\n", "\r\n\r\n").await;
        let outcome = probe(&target(address, CheckKind::Http(check), TEST_TIMEOUT)).await;
        assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
        assert_eq!(served.await.unwrap().0, expected);
    }
}

#[tokio::test]
async fn a_server_that_writes_after_the_verdict_is_not_reset() {
    let head = |status| format!("HTTP/1.1 {status} X\r\nContent-Length: 2\r\n\r\n");
    for (kind, first) in
        [(http(), head(200)), (http(), head(503)), (CheckKind::Tcp(send_expect("?", "2")), "220".into())]
    {
        let (listener, address) = listening().await;
        let checked = tokio::spawn(async move { probe(&target(address, kind, TEST_TIMEOUT)).await });
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(first.as_bytes()).await.unwrap();
        checked.await.unwrap();
        for byte in b"ok" {
            stream.write_all(&[*byte]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        stream.read_to_end(&mut Vec::new()).await.unwrap();
        assert!(stream.take_error().unwrap().is_none());
    }
}

#[tokio::test]
async fn a_greeting_that_has_begun_is_awaited_beyond_the_timeout() {
    let (listener, address) = listening().await;
    let limit = Duration::from_secs(1);
    let asked = target(address, CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Smtp)), limit);
    let checked =
        tokio::spawn(async move { probe(&Target { proxy_protocol: true, proxy_v1: true, ..asked }).await });
    let (mut stream, peer) = listener.accept().await.unwrap();
    stream.write_all(b"220-mx\r\n").await.unwrap();
    tokio::time::sleep(limit + SHORT).await;
    stream.write_all(b"220 mx\r\n").await.unwrap();
    let expected =
        format!("PROXY TCP4 {HERE} {HERE} {} {}\r\nEHLO [{HERE}]\r\n", peer.port(), address.port());
    let mut received = vec![0; expected.len()];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&received), expected);
    stream.write_all(b"250 mx\r\n").await.unwrap();
    assert!(matches!(checked.await.unwrap(), CheckOutcome::Passed(_)));
}

#[tokio::test]
async fn an_unexpected_status_fails_and_the_reason_has_both_statuses() {
    let (address, _served) = serving("HTTP/1.1 503 Busy\r\n\r\n", "\r\n\r\n").await;
    let outcome = probe(&target(address, http(), TEST_TIMEOUT)).await;
    assert_eq!(failed(outcome), "HTTP 503 instead of 200-399");
}

#[tokio::test]
async fn a_closed_port_fails_and_a_silent_server_times_out() {
    let (listener, address) = listening().await;
    let silent = probe(&target(address, http(), SAFE_TIMEOUT)).await;
    assert_eq!(failed(silent), "no answer within 1s");
    let connects = probe(&target(address, CheckKind::Tcp(SendExpect::default()), TEST_TIMEOUT)).await;
    assert!(matches!(connects, CheckOutcome::Passed(_)), "{connects:?}");
    drop(listener);
    // Bound, so that no other program gets the port, but not listening.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind((HERE, 0).into()).unwrap();
    let refused = probe(&target(closed.local_addr().unwrap(), http(), TEST_TIMEOUT)).await;
    assert_eq!(refused, CheckOutcome::Refused("connection refused".to_owned()));
}

#[tokio::test]
async fn a_plain_tcp_check_is_invisible_to_the_application() {
    let (listener, address) = listening().await;
    let asked = target(address, CheckKind::Tcp(SendExpect::default()), TEST_TIMEOUT);
    let asked = Target { proxy_protocol: true, ..asked };
    let mut late = 0;
    for _ in 0..300 {
        match probe(&asked).await {
            // Slow probes are counted: after a stall of 200 ms, the kernel's delayed ACK completes the handshake.
            CheckOutcome::Passed(took) => late += usize::from(took > SHORT / 2),
            other => panic!("{other:?}"),
        }
    }
    // An earlier connection would be accepted first.
    let seen = TcpStream::connect(address).await.unwrap();
    let mut received = 0;
    while listener.accept().await.unwrap().1 != seen.local_addr().unwrap() {
        received += 1;
    }
    assert!(received <= late, "{received} of 300 checks were heard of");
}

#[tokio::test]
async fn an_incomplete_response_fails_on_close_and_on_timeout() {
    let (listener, address) = listening().await;
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Le").await.unwrap();
            stream.shutdown().await.unwrap();
            // Reads until the other side has closed, so that unread bytes cause no reset.
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    let gone = failed(probe(&target(address, http(), TEST_TIMEOUT)).await);
    assert_eq!(gone, "the connection ended before the response headers were complete");
    let (address, _served) = serving("HTTP/1.1 200 OK\r\nContent-Le", "\r\n\r\n").await;
    assert_eq!(failed(probe(&target(address, http(), SAFE_TIMEOUT)).await), "no answer within 1s");
}

#[tokio::test]
async fn an_endless_head_is_read_only_up_to_the_limit() {
    let (listener, address) = listening().await;
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut written = 0_usize;
        let line = format!("X: {}\r\n", "x".repeat(1000));
        stream.write_all(b"HTTP/1.1 200 OK\r\n").await.unwrap();
        while stream.write_all(line.as_bytes()).await.is_ok() {
            written += line.len();
        }
        written
    });
    let reason = failed(probe(&target(address, http(), TEST_TIMEOUT)).await);
    assert!(reason.contains("too long"), "{reason}");
    // Our bound, and what fits into the two sockets' buffers.
    assert!(served.await.unwrap() < 16 << 20);
}

#[tokio::test]
async fn a_banner_must_begin_as_expected() {
    let (address, served) = serving("+PONG\r\nmore", "PING\r\n").await;
    let outcome =
        probe(&target(address, CheckKind::Tcp(send_expect("PING\r\n", "+PONG")), TEST_TIMEOUT)).await;
    assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
    assert_eq!(served.await.unwrap().0, "PING\r\n");
    let (address, _served) = serving("-LOADING", "PING\r\n").await;
    let outcome =
        probe(&target(address, CheckKind::Tcp(send_expect("PING\r\n", "+PONG")), TEST_TIMEOUT)).await;
    assert_eq!(failed(outcome), "answered \"-LOAD\" instead of \"+PONG\"");
}

#[tokio::test]
async fn steps_run_in_order_and_a_failure_names_the_step() {
    // Responds to each line with the next of these, in two pieces, and closes after the last one.
    let serve = async |responses: &'static [&'static str]| {
        let (listener, address) = listening().await;
        let served = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = tokio::io::BufReader::new(stream);
            let mut received = String::new();
            for response in responses {
                let (first, rest) = response.split_at(response.len() / 2);
                stream.write_all(first.as_bytes()).await.unwrap();
                tokio::task::yield_now().await;
                stream.write_all(rest.as_bytes()).await.unwrap();
                if tokio::io::AsyncBufReadExt::read_line(&mut stream, &mut received).await.unwrap() == 0 {
                    break;
                }
            }
            received
        });
        (address, served)
    };
    let steps = vec![send_expect("EHLO a\r\n", "250 "), send_expect("QUIT\r\n", "221")];
    let run_check = async |address, limit| {
        let target = target(address, CheckKind::Tcp(send_expect("", "220")), limit);
        let check = Arc::new(Check { steps: steps.clone(), ..(*target.check).clone() });
        probe(&Target { check, ..target }).await
    };
    let (address, served) = serve(&["220 mx\r\n", "250-mx\r\n250 OK\r\n", "221 bye\r\n"]).await;
    let outcome = run_check(address, TEST_TIMEOUT).await;
    assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
    assert_eq!(served.await.unwrap(), "EHLO a\r\nQUIT\r\n");
    let (address, _served) = serve(&["220 mx\r\n", "250 OK\r\n"]).await;
    assert_eq!(
        failed(run_check(address, TEST_TIMEOUT).await),
        "the connection ended without \"221\" in step 2"
    );
    let (address, _served) = serve(&["220 mx\r\n", "550 no\r\n"]).await;
    assert_eq!(failed(run_check(address, SAFE_TIMEOUT).await), "no \"250 \" in step 1 within 1s");
    let (address, _served) = serve(&["421 no\r\n"]).await;
    assert_eq!(failed(run_check(address, TEST_TIMEOUT).await), "answered \"421\" instead of \"220\"");
}

#[tokio::test]
async fn a_server_that_is_slow_to_close_passes_at_once_and_gets_a_goodbye() {
    let mut shortest = Duration::MAX;
    // A busy machine may delay some of them.
    for _ in 0..5 {
        let (listener, address) = listening().await;
        let asked = CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Pop3));
        let checked = tokio::spawn(async move { probe(&target(address, asked, TEST_TIMEOUT)).await });
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"+OK\r\n").await.unwrap();
        let CheckOutcome::Passed(took) = checked.await.unwrap() else { panic!("it has answered") };
        shortest = shortest.min(took);
        let mut received = [0; 6];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"QUIT\r\n");
    }
    assert!(shortest < CLOSE_TIMEOUT, "{shortest:?}");
}

#[tokio::test]
async fn a_late_response_fails_and_the_server_still_gets_a_goodbye() {
    let (listener, address) = listening().await;
    let asked = CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Pop3));
    let outcome = probe(&target(address, asked, SAFE_TIMEOUT)).await;
    assert_eq!(failed(outcome), "no answer within 1s");
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.write_all(b"+OK\r\n").await.unwrap();
    let mut received = [0; 6];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"QUIT\r\n");
}

/// RabbitMQ logs each client that sends anything.
#[tokio::test]
async fn an_amqp_check_sends_nothing_and_waits_for_the_broker_to_close() {
    let asked = |address, limit| {
        target(address, CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Amqp)), limit)
    };
    for resets in [false, true] {
        let (listener, address) = listening().await;
        let served = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let received = stream.read(&mut [0; 16]).await;
            if resets {
                SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            }
            received
        });
        let outcome = probe(&asked(address, TEST_TIMEOUT)).await;
        assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
        assert_eq!(served.await.unwrap().unwrap(), 0, "an end without a word");
    }
    let (address, _served) = serving("220 mx ESMTP\r\n", "").await;
    let reason = failed(probe(&asked(address, TEST_TIMEOUT)).await);
    assert_eq!(reason, "answered \"220 mx ESMTP\", which is not AMQP");
    let (_hangs, address) = listening().await;
    assert_eq!(failed(probe(&asked(address, SAFE_TIMEOUT)).await), "no answer within 1s");
}

#[tokio::test]
async fn a_check_sends_a_proxy_header_without_a_client() {
    const HEADER: &str = "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
    for (kind, until, response, asked) in [
        (CheckKind::Tcp(send_expect("", "220 mx")), HEADER, "220 mx ready\r\n", ""),
        (http(), "close\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\n", "GET /health"),
    ] {
        let (address, served) = serving(response, until).await;
        let outcome = probe(&Target { proxy_protocol: true, ..target(address, kind, TEST_TIMEOUT) }).await;
        assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
        let received = served.await.unwrap().0;
        assert!(received.strip_prefix(HEADER).is_some_and(|after| after.starts_with(asked)), "{received:?}");
    }
}

#[tokio::test]
async fn a_udp_check_needs_the_expected_response() {
    let server = UdpSocket::bind((HERE, 0)).await.unwrap();
    let address = server.local_addr().unwrap();
    let run_check = |expect| target(address, CheckKind::Udp(send_expect("ping", expect)), TEST_TIMEOUT);
    let echo = tokio::spawn(async move {
        let mut buffer = [0; 100];
        for _ in 0..3 {
            let (count, peer) = server.recv_from(&mut buffer).await.unwrap();
            assert!(peer.ip() == HERE && &buffer[..count] == b"ping");
            server.send_to(b"pong!", peer).await.unwrap();
        }
    });
    assert!(matches!(probe(&run_check("pong")).await, CheckOutcome::Passed(_)));
    assert!(matches!(probe(&run_check("")).await, CheckOutcome::Passed(_)), "any answer");
    assert_eq!(failed(probe(&run_check("ok")).await), "answered \"po\" instead of \"ok\"");
    echo.await.unwrap();
    assert_eq!(failed(probe(&run_check("pong")).await), "connection refused", "the kernel says so by ICMP");
    let silent = UdpSocket::bind((HERE, 0)).await.unwrap();
    let address = silent.local_addr().unwrap();
    let outcome = probe(&target(address, CheckKind::Udp(send_expect("ping", "")), SAFE_TIMEOUT)).await;
    assert_eq!(failed(outcome), "no answer within 1s");
}

#[tokio::test]
async fn a_local_error_is_not_a_server_failure() {
    let (_listener, address) = listening().await;
    let foreign = Ok(SourceAddress::Fixed(IpAddr::from([192, 0, 2, 1])));
    let asked = Target { start: foreign, ..target(address, http(), TEST_TIMEOUT) };
    assert!(matches!(probe(&asked).await, CheckOutcome::Skipped(_)));
    let nowhere = Target { start: Err("no source address".into()), ..target(address, http(), TEST_TIMEOUT) };
    assert_eq!(failed(probe(&nowhere).await), "no source address");
}

/// A TLS server with a certificate of `pki` that responds to every request with 200.
async fn tls_server(pki: &Pki) -> SocketAddr {
    let mut acceptor = SslAcceptor::mozilla_intermediate(SslMethod::tls()).unwrap();
    let listen = pki.listen("server.test");
    acceptor.set_certificate_chain_file(pki.path("default.crt")).unwrap();
    acceptor.set_private_key_file(listen.key.as_ref().unwrap(), openssl::ssl::SslFiletype::PEM).unwrap();
    let acceptor = acceptor.build();
    let (listener, address) = listening().await;
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = SslStream::new(Ssl::new(acceptor.context()).unwrap(), stream).unwrap();
            if Pin::new(&mut stream).accept().await.is_err() {
                continue;
            }
            let mut buffer = [0; 1024];
            let _ = stream.read(&mut buffer).await;
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
            let _ = stream.read(&mut buffer).await;
        }
    });
    address
}

#[tokio::test]
async fn the_host_of_a_check_is_the_server_name_only_with_name_from_host() {
    let pki = Pki::new();
    let address = tls_server(&pki).await;
    // The certificate has the address too.
    for (name_from_host, host, passes) in
        [(true, "server.test", true), (true, "other.test", false), (false, "other.test", true)]
    {
        let connect =
            TlsConnect { name_from_host, authorities: Some(pki.path("root.pem")), ..TlsConnect::default() };
        let CheckKind::Http(mut check) = http() else { unreachable!() };
        check.host = Some(host.to_owned());
        let tls = Some(Ok(ClientContext::new(&connect).unwrap()));
        let outcome = probe(&Target { tls, ..target(address, CheckKind::Http(check), TEST_TIMEOUT) }).await;
        assert_eq!(matches!(outcome, CheckOutcome::Passed(_)), passes, "{outcome:?}");
    }
}

#[tokio::test]
async fn a_tls_check_verifies_the_certificate_like_client_connections() {
    let (pki, stranger) = (Pki::new(), Pki::new());
    let address = tls_server(&pki).await;
    let run_check = |kind, name: &str, authorities: &Pki| {
        let (name, authorities) = (Some(name.to_owned()), Some(authorities.path("root.pem")));
        let context = ClientContext::new(&TlsConnect { name, authorities, ..TlsConnect::default() }).unwrap();
        Target { tls: Some(Ok(context)), ..target(address, kind, TEST_TIMEOUT) }
    };
    let good = run_check(http(), "server.test", &pki);
    assert_eq!(http::authority(&good), "server.test");
    let outcome = probe(&good).await;
    assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
    let handshake = probe(&run_check(CheckKind::Tls(SendExpect::default()), "server.test", &pki)).await;
    assert!(matches!(handshake, CheckOutcome::Passed(_)), "{handshake:?}");
    let unknown = failed(probe(&run_check(http(), "server.test", &stranger)).await);
    assert!(unknown.starts_with("TLS: the peer's certificate: "), "{unknown}");
    let misnamed = failed(probe(&run_check(http(), "other.test", &pki)).await);
    assert!(misnamed.to_lowercase().contains("hostname mismatch"), "{misnamed}");
    let (plain, _served) = serving("not TLS at all\r\n", "").await;
    let plain = Target { address: plain.into(), ..run_check(http(), "server.test", &pki) };
    assert!(failed(probe(&plain).await).starts_with("TLS: the peer does not speak TLS"));
    let (_silent, address) = listening().await;
    let silent = run_check(http(), "server.test", &pki);
    let check = Arc::new(Check { timeout: SAFE_TIMEOUT, ..(*silent.check).clone() });
    let silent = Target { address: address.into(), check, ..silent };
    assert_eq!(failed(probe(&silent).await), "no TLS handshake within 1s");
}

#[tokio::test]
async fn an_http_check_sends_the_password() {
    let kind = CheckKind::Http(HttpCheck { user: Some("cygnet".into()), ..HttpCheck::default() });
    let password = || Some(Password::of_file(b"s3cret").unwrap());
    let (address, served) = serving("HTTP/1.1 200 OK\r\n\r\n", "\r\n\r\n").await;
    let outcome = probe(&Target { password: password(), ..target(address, kind, TEST_TIMEOUT) }).await;
    assert!(matches!(outcome, CheckOutcome::Passed(_)), "{outcome:?}");
    let request = served.await.unwrap().0;
    assert!(request.contains("\r\nAuthorization: Basic Y3lnbmV0OnMzY3JldA==\r\n"), "{request}");
}
