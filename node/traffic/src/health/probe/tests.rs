//! Checks of real servers, each of which makes one mistake, or none.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

mod real;

use cygnet_config::model::{HttpCheck, ProtocolCheck, ServerProtocol, TlsConnect};
use openssl::ssl::{SslAcceptor, SslMethod};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;
use crate::health::password::Password;
use crate::tls::tests::pki::Pki;

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Longer than a busy machine takes for something immediate.
const PATIENCE: Duration = Duration::from_secs(10);
const SHORT: Duration = Duration::from_millis(200);

fn target(address: SocketAddr, kind: CheckKind, limit: Duration) -> Target {
    let check = Check { timeout: limit, ..Check::new(kind) };
    Target::new(address.into(), Ok(SourceAddress::Fixed(HERE)), Arc::new(check))
}

fn http() -> CheckKind {
    CheckKind::Http(HttpCheck { path: "/health?full=1".into(), ..HttpCheck::default() })
}

fn talk(send: &str, expect: &str) -> SendExpect {
    SendExpect { send: send.into(), expect: expect.into() }
}

fn failed(outcome: Outcome) -> String {
    match outcome {
        Outcome::Failed(reason) => reason,
        other => panic!("{other:?}"),
    }
}

async fn listening() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((HERE, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A server for one connection: reads up to `until`, answers, and waits for the end. Returns what it has
/// read.
async fn serving(
    answer: impl Into<Vec<u8>>,
    until: &'static str,
) -> (SocketAddr, JoinHandle<(String, io::Result<usize>)>) {
    let (listener, address) = listening().await;
    let answer = answer.into();
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        while !String::from_utf8_lossy(&received).contains(until) {
            let count = stream.read(&mut buffer).await.unwrap();
            assert!(count > 0, "ended after {:?}", String::from_utf8_lossy(&received));
            received.extend_from_slice(&buffer[..count]);
        }
        // The other side may be gone before all is written.
        let _ = stream.write_all(&answer).await;
        (String::from_utf8_lossy(&received).into_owned(), stream.read(&mut buffer).await)
    });
    (address, served)
}

#[tokio::test]
async fn an_answer_with_an_expected_status_passes_and_the_connection_ends_in_order() {
    let (address, served) = serving("HTTP/1.1 204 No Content\r\n\r\n", "\r\n\r\n").await;
    let outcome = probe(&target(address, http(), PATIENCE)).await;
    assert!(matches!(outcome, Outcome::Passed(_)), "{outcome:?}");
    let (request, end) = served.await.unwrap();
    let expected = format!("GET /health?full=1 HTTP/1.1\r\nHost: {address}\r\n");
    assert!(request.starts_with(&expected) && request.contains("\r\nConnection: close\r\n"), "{request}");
    assert!(matches!(&end, Ok(0)), "{end:?}");
}

#[tokio::test]
async fn a_server_that_writes_after_the_verdict_is_not_reset() {
    let head = |status| format!("HTTP/1.1 {status} X\r\nContent-Length: 2\r\n\r\n");
    for (kind, first) in
        [(http(), head(200)), (http(), head(503)), (CheckKind::Tcp(talk("?", "2")), "220".into())]
    {
        let (listener, address) = listening().await;
        let checked = tokio::spawn(async move { probe(&target(address, kind, PATIENCE)).await });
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
    assert!(matches!(checked.await.unwrap(), Outcome::Passed(_)));
}

#[tokio::test]
async fn another_status_fails_with_both_in_the_reason() {
    let (address, _served) = serving("HTTP/1.1 503 Busy\r\n\r\n", "\r\n\r\n").await;
    let outcome = probe(&target(address, http(), PATIENCE)).await;
    assert_eq!(failed(outcome), "HTTP 503 instead of 200-399");
}

#[tokio::test]
async fn a_closed_port_is_refused_and_a_silent_server_is_not_waited_for() {
    let (listener, address) = listening().await;
    let silent = probe(&target(address, http(), SHORT)).await;
    assert_eq!(failed(silent), "no answer within 200ms");
    let connects = probe(&target(address, CheckKind::Tcp(SendExpect::default()), PATIENCE)).await;
    assert!(matches!(connects, Outcome::Passed(_)), "{connects:?}");
    drop(listener);
    // Bound, so that no other program gets the port, but not listening.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind((HERE, 0).into()).unwrap();
    let refused = probe(&target(closed.local_addr().unwrap(), http(), PATIENCE)).await;
    assert_eq!(failed(refused), "connection refused");
}

#[tokio::test]
async fn a_server_that_is_asked_nothing_never_hears_of_it() {
    let (listener, address) = listening().await;
    let asked = target(address, CheckKind::Tcp(SendExpect::default()), PATIENCE);
    let asked = Target { proxy_protocol: true, ..asked };
    let mut late = 0;
    for _ in 0..300 {
        match probe(&asked).await {
            // Slow probes are counted: after a stall of 200 ms, the kernel's delayed ACK completes the handshake.
            Outcome::Passed(took) => late += usize::from(took > SHORT / 2),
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
async fn half_an_answer_is_none_whether_the_server_goes_or_stays() {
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
    let gone = failed(probe(&target(address, http(), PATIENCE)).await);
    assert_eq!(gone, "the connection ended before the response headers were complete");
    let (address, _served) = serving("HTTP/1.1 200 OK\r\nContent-Le", "\r\n\r\n").await;
    assert_eq!(failed(probe(&target(address, http(), SHORT)).await), "no answer within 200ms");
}

#[tokio::test]
async fn a_head_without_end_is_read_up_to_its_bound_only() {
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
    let reason = failed(probe(&target(address, http(), PATIENCE)).await);
    assert!(reason.contains("too long"), "{reason}");
    // Our bound, and what fits into the two sockets' buffers.
    assert!(served.await.unwrap() < 16 << 20);
}

#[tokio::test]
async fn a_banner_must_begin_as_expected() {
    let (address, served) = serving("+PONG\r\nmore", "PING\r\n").await;
    let outcome = probe(&target(address, CheckKind::Tcp(talk("PING\r\n", "+PONG")), PATIENCE)).await;
    assert!(matches!(outcome, Outcome::Passed(_)), "{outcome:?}");
    assert_eq!(served.await.unwrap().0, "PING\r\n");
    let (address, _served) = serving("-LOADING", "PING\r\n").await;
    let outcome = probe(&target(address, CheckKind::Tcp(talk("PING\r\n", "+PONG")), PATIENCE)).await;
    assert_eq!(failed(outcome), "answered \"-LOAD\" instead of \"+PONG\"");
}

#[tokio::test]
async fn a_conversation_goes_on_step_by_step_and_its_failure_names_the_step() {
    // Answers each line with the next of these, in two pieces, and what follows the last with the end.
    let serve = async |answers: &'static [&'static str]| {
        let (listener, address) = listening().await;
        let served = tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = tokio::io::BufReader::new(stream);
            let mut received = String::new();
            for answer in answers {
                let (first, rest) = answer.split_at(answer.len() / 2);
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
    let steps = vec![talk("EHLO a\r\n", "250 "), talk("QUIT\r\n", "221")];
    let run_check = async |address, limit| {
        let target = target(address, CheckKind::Tcp(talk("", "220")), limit);
        let check = Arc::new(Check { steps: steps.clone(), ..(*target.check).clone() });
        probe(&Target { check, ..target }).await
    };
    let (address, served) = serve(&["220 mx\r\n", "250-mx\r\n250 OK\r\n", "221 bye\r\n"]).await;
    let outcome = run_check(address, PATIENCE).await;
    assert!(matches!(outcome, Outcome::Passed(_)), "{outcome:?}");
    assert_eq!(served.await.unwrap(), "EHLO a\r\nQUIT\r\n");
    let (address, _served) = serve(&["220 mx\r\n", "250 OK\r\n"]).await;
    assert_eq!(failed(run_check(address, PATIENCE).await), "the connection ended without \"221\" in step 2");
    let (address, _served) = serve(&["220 mx\r\n", "550 no\r\n"]).await;
    assert_eq!(failed(run_check(address, SHORT).await), "no \"250 \" in step 1 within 200ms");
    let (address, _served) = serve(&["421 no\r\n"]).await;
    assert_eq!(failed(run_check(address, PATIENCE).await), "answered \"421\" instead of \"220\"");
}

#[tokio::test]
async fn a_server_that_is_slow_to_hang_up_is_well_at_once_and_hears_a_goodbye() {
    let mut shortest = Duration::MAX;
    // A busy machine may delay some of them.
    for _ in 0..5 {
        let (listener, address) = listening().await;
        let asked = CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Pop3));
        let checked = tokio::spawn(async move { probe(&target(address, asked, PATIENCE)).await });
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.write_all(b"+OK\r\n").await.unwrap();
        let Outcome::Passed(took) = checked.await.unwrap() else { panic!("it has answered") };
        shortest = shortest.min(took);
        let mut received = [0; 6];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"QUIT\r\n");
    }
    assert!(shortest < CLOSE_TIMEOUT, "{shortest:?}");
}

#[tokio::test]
async fn a_server_that_answers_too_late_fails_and_hears_a_goodbye_all_the_same() {
    let (listener, address) = listening().await;
    let asked = CheckKind::Protocol(ProtocolCheck::new(ServerProtocol::Pop3));
    let outcome = probe(&target(address, asked, SHORT)).await;
    assert_eq!(failed(outcome), "no answer within 200ms");
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.write_all(b"+OK\r\n").await.unwrap();
    let mut received = [0; 6];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(&received, b"QUIT\r\n");
}

/// RabbitMQ writes a line about each client that says anything.
#[tokio::test]
async fn a_broker_of_amqp_hears_nothing_and_has_to_hang_up() {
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
        let outcome = probe(&asked(address, PATIENCE)).await;
        assert!(matches!(outcome, Outcome::Passed(_)), "{outcome:?}");
        assert_eq!(served.await.unwrap().unwrap(), 0, "an end without a word");
    }
    let (address, _served) = serving("220 mx ESMTP\r\n", "").await;
    let reason = failed(probe(&asked(address, PATIENCE)).await);
    assert_eq!(reason, "answered \"220 mx ESMTP\", which is not AMQP");
    let (_hangs, address) = listening().await;
    assert_eq!(failed(probe(&asked(address, SHORT)).await), "no answer within 200ms");
}

#[tokio::test]
async fn a_server_that_wants_to_know_its_clients_is_told_that_none_comes_with_the_check() {
    const HEADER: &str = "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
    for (kind, until, answer, asked) in [
        (CheckKind::Tcp(talk("", "220 mx")), HEADER, "220 mx ready\r\n", ""),
        (http(), "close\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\n", "GET /health"),
    ] {
        let (address, served) = serving(answer, until).await;
        let outcome = probe(&Target { proxy_protocol: true, ..target(address, kind, PATIENCE) }).await;
        assert!(matches!(outcome, Outcome::Passed(_)), "{outcome:?}");
        let received = served.await.unwrap().0;
        assert!(received.strip_prefix(HEADER).is_some_and(|after| after.starts_with(asked)), "{received:?}");
    }
}

#[tokio::test]
async fn a_datagram_must_be_answered_as_expected() {
    let server = UdpSocket::bind((HERE, 0)).await.unwrap();
    let address = server.local_addr().unwrap();
    let run_check = |expect| target(address, CheckKind::Udp(talk("ping", expect)), PATIENCE);
    let echo = tokio::spawn(async move {
        let mut buffer = [0; 100];
        for _ in 0..3 {
            let (count, peer) = server.recv_from(&mut buffer).await.unwrap();
            assert!(peer.ip() == HERE && &buffer[..count] == b"ping");
            server.send_to(b"pong!", peer).await.unwrap();
        }
    });
    assert!(matches!(probe(&run_check("pong")).await, Outcome::Passed(_)));
    assert!(matches!(probe(&run_check("")).await, Outcome::Passed(_)), "any answer");
    assert_eq!(failed(probe(&run_check("ok")).await), "answered \"po\" instead of \"ok\"");
    echo.await.unwrap();
    assert_eq!(failed(probe(&run_check("pong")).await), "connection refused", "the kernel says so by ICMP");
    let silent = UdpSocket::bind((HERE, 0)).await.unwrap();
    let address = silent.local_addr().unwrap();
    let outcome = probe(&target(address, CheckKind::Udp(talk("ping", "")), SHORT)).await;
    assert_eq!(failed(outcome), "no answer within 200ms");
}

#[tokio::test]
async fn what_this_node_cannot_do_is_not_the_servers_fault() {
    let (_listener, address) = listening().await;
    let foreign = Ok(SourceAddress::Fixed(IpAddr::from([192, 0, 2, 1])));
    let asked = Target { start: foreign, ..target(address, http(), PATIENCE) };
    assert!(matches!(probe(&asked).await, Outcome::Skipped(_)));
    let nowhere = Target { start: Err("no source address".into()), ..target(address, http(), PATIENCE) };
    assert_eq!(failed(probe(&nowhere).await), "no source address");
}

/// A TLS server with a certificate of `pki` that answers every request with 200.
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
async fn over_tls_the_certificate_must_be_the_one_that_connections_want() {
    let (pki, stranger) = (Pki::new(), Pki::new());
    let address = tls_server(&pki).await;
    let run_check = |kind, name: &str, authorities: &Pki| {
        let (name, authorities) = (Some(name.to_owned()), Some(authorities.path("root.pem")));
        let context = ClientContext::new(&TlsConnect { name, authorities, ..TlsConnect::default() }).unwrap();
        Target { tls: Some(Ok(context)), ..target(address, kind, PATIENCE) }
    };
    let good = run_check(http(), "server.test", &pki);
    assert_eq!(http::authority(&good), "server.test");
    let outcome = probe(&good).await;
    assert!(matches!(outcome, Outcome::Passed(_)), "{outcome:?}");
    let handshake = probe(&run_check(CheckKind::Tls(SendExpect::default()), "server.test", &pki)).await;
    assert!(matches!(handshake, Outcome::Passed(_)), "{handshake:?}");
    let unknown = failed(probe(&run_check(http(), "server.test", &stranger)).await);
    assert!(unknown.starts_with("TLS: the peer's certificate: "), "{unknown}");
    let misnamed = failed(probe(&run_check(http(), "other.test", &pki)).await);
    assert!(misnamed.to_lowercase().contains("hostname mismatch"), "{misnamed}");
    let (plain, _served) = serving("not TLS at all\r\n", "").await;
    let plain = Target { address: plain.into(), ..run_check(http(), "server.test", &pki) };
    assert!(failed(probe(&plain).await).starts_with("TLS: the peer does not speak TLS"));
    let (_silent, address) = listening().await;
    let silent = run_check(http(), "server.test", &pki);
    let check = Arc::new(Check { timeout: SHORT, ..(*silent.check).clone() });
    let silent = Target { address: address.into(), check, ..silent };
    assert_eq!(failed(probe(&silent).await), "no TLS handshake within 200ms");
}

#[tokio::test]
async fn a_web_server_gets_the_password() {
    let kind = CheckKind::Http(HttpCheck { user: Some("cygnet".into()), ..HttpCheck::default() });
    let password = || Some(Password::of_file(b"s3cret").unwrap());
    let (address, served) = serving("HTTP/1.1 200 OK\r\n\r\n", "\r\n\r\n").await;
    let outcome = probe(&Target { password: password(), ..target(address, kind, PATIENCE) }).await;
    assert!(matches!(outcome, Outcome::Passed(_)), "{outcome:?}");
    let request = served.await.unwrap().0;
    assert!(request.contains("\r\nAuthorization: Basic Y3lnbmV0OnMzY3JldA==\r\n"), "{request}");
}
