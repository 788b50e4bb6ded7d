//! Clients of HTTP/2, with servers of HTTP/1.1.

use super::wire::{
    CANCEL, END_STREAM, ENHANCE_YOUR_CALM, GOAWAY, PING, RST_STREAM, codes, frame, headers, reset,
};
use super::*;

/// Far more than the buffers of two sockets and the proxy hold.
const FLOOD: usize = 256 * 1024 * 1024;

/// Writes `bytes` again and again, until the peer takes no more. Returns how much it took.
pub(super) fn fill(socket: &mut TcpStream, bytes: &[u8]) -> usize {
    socket.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    (0..FLOOD).step_by(bytes.len()).find(|_| socket.write_all(bytes).is_err()).unwrap_or(FLOOD)
}

#[test]
fn each_stream_gets_a_server_and_a_slow_one_holds_no_other_back() {
    let (stand, origins) = running::<2>(|_| {});
    let mut client = Client::connect(&stand);
    let mut slow = client.request("GET /slow HTTP/1.1\r\nHost: h\r\nCookie: a=1\r\nCookie: b=2\r\n\r\n");
    let (first, mut slow_server) = accept_any(&origins);
    let request = slow_server.message();
    assert!(request.head.starts_with("GET /slow HTTP/1.1\r\nhost: h\r\ncookie: a=1; b=2\r\n"), "{request:?}");

    let mut quick = client.request(GET);
    origins[1 - first]
        .accept()
        .serve("HTTP/1.1 200 OK\r\nConnection: close, X-Hop\r\nX-Hop: 1\r\nContent-Length: 2\r\n\r\nok");
    assert_eq!(client.head(&mut quick).unwrap().head, "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n");
    assert_eq!(client.whole_body(&mut quick), ("ok".into(), Ok(Body::End)));

    slow_server.send(
        "HTTP/1.1 103 Hints\r\n\r\nHTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nevent\r\n",
    );
    assert_eq!([(); 2].map(|()| client.head(&mut slow).unwrap().status()), [103, 200]);
    assert_eq!(client.body(&mut slow, 5), ("event".into(), Ok(Body::More)));
    slow_server.send("0\r\nSum: 1\r\n\r\n");
    assert_eq!(client.whole_body(&mut slow).1, Ok(Body::Trailers(b"sum: 1\r\n".to_vec())));
}

#[test]
fn a_preface_in_pieces_is_recognized_and_a_later_one_is_not() {
    let (stand, [origin]) = running(|_| {});
    let mut client = Raw::new(TcpStream::connect(stand.listen).unwrap(), Vec::new());
    for piece in [wire::preface(), headers(1, END_STREAM, &wire::GET)].concat().chunks(5) {
        client.send(piece);
        client.pump();
    }
    let mut server = origin.accept();
    server.serve(OK);
    assert_eq!(client.take(wire::DATA).payload, b"ok");

    let mut client = stand.client(GET);
    server.serve(OK);
    client.message();
    client.send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    assert_eq!(client.message().status(), 505);
}

#[test]
fn a_body_without_a_length_is_chunked_and_a_reset_one_gets_no_last_chunk() {
    let (stand, [origin]) = running(|_| {});
    stand.skip_probation();
    let mut client = Client::connect(&stand);
    let mut stream = client.request(CHUNKED_POST);
    stream.send_data("data", false);
    stream.send_trailers(b"Sum: 1\r\n").unwrap();
    client.pump();
    let mut server = origin.accept();
    let request = server.serve(OK);
    assert_eq!((&*request.body, &*request.trailers), ("data", "sum: 1\r\n"));
    assert_eq!(client.head(&mut stream).unwrap().status(), 200);

    let mut stream = client.request(CHUNKED_POST);
    client.send(&mut stream, "half", false);
    server.head();
    assert_eq!(server.chunk(), "half");
    drop(stream);
    client.pump();
    assert_eq!(server.until_reset(), "");
}

#[test]
fn ambiguous_requests_are_refused_as_in_http1_and_the_connection_stays() {
    let (stand, [origin]) = running(|_| {});
    let mut client = Client::connect(&stand);
    let many: String = (0..128).map(|n| format!("X-{n}: 1\r\n")).collect();
    for (head, status) in [
        ("GET / HTTP/1.1\r\nHost: h\r\nTransfer_Encoding: chunked\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nHost: a,b\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\n\r\n", 400),
        ("head / HTTP/1.1\r\nHost: h\r\n\r\n", 400),
        ("HEAD /\u{e4} HTTP/1.1\r\nHost: h\r\n\r\n", 400),
        (&format!("GET / HTTP/1.1\r\nHost: h\r\n{many}\r\n"), 431),
    ] {
        let mut stream = client.request(head);
        assert_eq!(client.head(&mut stream).unwrap().status(), status, "{head}");
        assert_eq!(client.whole_body(&mut stream).1, Ok(Body::End), "{head}");
    }
    let mut raw = Raw::connect(&stand);
    raw.send(&headers(1, END_STREAM, &[&wire::GET[..], &[("host", "other")]].concat()));
    assert_eq!(raw.take(wire::DATA).payload, b"Host differs from :authority\n");
    assert!(origin.has_no_connection());

    let mut stream = client.request(CHUNKED_POST);
    let mut server = origin.accept();
    server.head();
    stream.send_trailers(b"X-Forwarded-For: 6.6.6.6\r\n").unwrap();
    assert_eq!(client.head(&mut stream).unwrap().status(), 400);
    assert_eq!(server.until_reset(), "");
}

#[test]
fn a_truncated_response_ends_with_a_reset_after_its_data() {
    let (stand, [origin]) = running(|_| {});
    let mut client = Client::connect(&stand);
    for rest in ["Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n", "Content-Length: 8\r\n\r\nhalf"] {
        let mut stream = client.request(GET);
        origin.accept().serve(&format!("HTTP/1.1 200 OK\r\n{rest}"));
        assert_eq!(client.head(&mut stream).unwrap().status(), 200);
        assert_eq!(client.whole_body(&mut stream), ("half".into(), Err(Error::Remote(2))));
    }
}

/// nghttp2 refuses such lengths.
#[test]
fn a_response_loses_the_lengths_that_only_http1_tolerates() {
    let (stand, [origin]) = running(|_| {});
    let mut client = Client::connect(&stand);
    for (response, lengths) in [
        ("200 OK\r\nContent-Length: 1\r\nContent-Length: 1", 1),
        ("200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked", 0),
        ("204 No Content\r\nContent-Length: 0", 0),
        ("103 Early Hints\r\nContent-Length: 0", 0),
    ] {
        let mut stream = client.request(GET);
        origin.accept().serve(&format!("HTTP/1.1 {response}\r\nConnection: close\r\n\r\n"));
        assert_eq!(client.head(&mut stream).unwrap().head.matches("content-length").count(), lengths);
    }
}

#[test]
fn ntlm_is_sent_back_to_http1_before_a_server_sees_it() {
    let (stand, [origin]) = running(|_| {});
    let mut client = Client::connect(&stand);
    for scheme in ["NTLM", "Negotiate"] {
        let mut stream = client.request(&format!(
            "GET / HTTP/1.1\r\nHost: h\r\nAuthorization: {scheme} TlRMTVNTUAABAAAA\r\n\r\n"
        ));
        assert_eq!(client.head(&mut stream).err(), Some(Error::Http11Required));
    }
    assert!(origin.has_no_connection());
}

#[test]
fn a_client_without_a_window_stops_the_server_and_then_loses_only_that_stream() {
    let (mut stand, [origin]) = balancer();
    stand.service().idle_timeout = Some(Duration::from_secs(2));
    stand.apply();
    let mut client = Client::connect(&stand);
    let mut stream = client.request(GET);
    let mut server = origin.accept();
    server.serve("HTTP/1.1 200 OK\r\n\r\n");
    assert!(fill(server.0.get_mut(), &[b'x'; 64 * 1024]) < FLOOD);
    client.until("the reset", |_| stream.is_cancelled().then_some(()));
    client.head(&mut stream).unwrap();
    let (data, end) = client.whole_body(&mut stream);
    assert!(data.len() <= 64 * 1024 && end == Err(Error::Remote(CANCEL)), "{} {end:?}", data.len());

    let mut stream = client.request(GET);
    origin.accept().serve(OK);
    assert_eq!(client.head(&mut stream).unwrap().status(), 200);
}

#[test]
fn a_client_that_keeps_reading_slowly_outlasts_the_timeout_of_a_stall() {
    let (mut stand, [origin]) = balancer();
    stand.service().idle_timeout = Some(Duration::from_secs(2));
    stand.apply();
    let mut client = Client::connect(&stand);
    let mut stream = client.request(GET);
    let mut server = origin.accept();
    server.serve("HTTP/1.1 200 OK\r\n\r\n");
    std::thread::spawn(move || while server.0.get_mut().write_all(&[b'x'; 16 * 1024]).is_ok() {});
    client.head(&mut stream).unwrap();
    for _ in 0..20 {
        let (_, end) = client.body(&mut stream, 64 * 1024);
        assert!(end.is_ok(), "{end:?}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn an_upload_gets_a_window_only_for_bytes_that_a_server_has_taken() {
    const LENGTH: usize = 1024 * 1024;
    let (mut stand, [origin]) = balancer();
    (stand.server(0).max, stand.service().queue) = (1, 9);
    stand.apply();
    stand.skip_probation();
    let (_first, mut server) = (stand.client(GET), origin.accept());
    let mut client = Client::connect(&stand);
    let mut stream =
        client.request(&format!("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: {LENGTH}\r\n\r\n"));
    stream.send_data(vec![b'x'; LENGTH], true);
    client.until("a full window", |_| (stream.pending() <= LENGTH - 256 * 1024).then_some(()));
    (0..100).for_each(|_| assert!(client.pump()));
    assert_eq!(stream.pending(), LENGTH - 256 * 1024, "the request waits in the queue");

    server.serve(OK);
    let server = std::thread::spawn(move || server.serve(OK).body.len());
    assert_eq!(client.head(&mut stream).unwrap().status(), 200);
    assert_eq!(server.join().unwrap(), LENGTH);
}

#[test]
fn long_heads_of_many_streams_count_against_the_budget_and_short_ones_still_pass() {
    // Each of 128 workers has a share of 1 MiB.
    let origin = Origin::new();
    let mut stand = Stand::with_workers(128, &[origin.address()], None);
    stand.service().http = Some(Http { balance: Balance::Request, ..Http::default() });
    stand.apply();
    let mut client = Client::connect(&stand);
    let long =
        format!("GET / HTTP/1.1\r\nHost: h\r\n{}\r\n", format!("A: {}\r\n", "a".repeat(1000)).repeat(30));
    let mut streams: Vec<_> = (0..50).map(|_| client.request(&long)).collect();
    // The share has room for 41 of them, however many arrive in one read.
    for stream in &mut streams[41..] {
        assert_eq!(client.head(stream).unwrap().status(), 503);
    }
    let mut short = client.request(GET);
    let mut servers = Vec::new();
    while servers.last_mut().is_none_or(|server: &mut Peer| server.head().head.len() > 1000) {
        servers.push(origin.accept());
    }
    assert!(servers.len() > 30, "{}", servers.len());
    servers.last_mut().unwrap().send(OK);
    assert_eq!(client.head(&mut short).unwrap().status(), 200);
}

#[test]
fn a_flood_of_cancelled_requests_reaches_no_server_and_ends_its_connection() {
    let (stand, [origin]) = running(|_| {});
    let mut client = Raw::connect(&stand);
    let mut ids = (1..).step_by(2);
    wait_for("ENHANCE_YOUR_CALM", || {
        let batch =
            ids.by_ref().take(50).flat_map(|id| [headers(id, END_STREAM, &wire::GET), reset(id, CANCEL)]);
        client.send(&batch.flatten().chain(frame(PING, 0, 0, &[0; 8])).collect::<Vec<_>>());
        client.until("the batch to be read", |client| {
            let is_flooded = codes(&client.frames, GOAWAY).contains(&ENHANCE_YOUR_CALM);
            let pong = client.frames.iter().position(|frame| (frame.kind, frame.flags) == (PING, wire::ACK));
            (is_flooded || pong.map(|at| client.frames.remove(at)).is_some()).then_some(is_flooded)
        })
    });
    assert!(ids.next().unwrap() > 2 * 1200 && origin.has_no_connection());
    assert_eq!(codes(&client.frames, GOAWAY), [0, ENHANCE_YOUR_CALM]);
    client.until_closed();
    assert_eq!(stand.events_with("excessive load"), 1);
}

#[test]
fn a_client_that_reads_no_responses_to_its_pings_is_not_read_and_then_closed() {
    let (mut stand, [origin]) = balancer();
    stand.service().idle_timeout = Some(Duration::from_secs(2));
    stand.apply();
    let mut client = Raw::connect(&stand);
    socket2::SockRef::from(&client.socket).set_send_buffer_size(16 * 1024).unwrap();
    assert!(fill(&mut client.socket, &frame(PING, 0, 0, &[0; 8]).repeat(4096)) < FLOOD);
    stand.warm(&origin);
    // The last write may have taken the socket's error.
    wait_for("a reset", || client.socket.peer_addr().is_err());
}

#[test]
fn pings_keep_no_idle_connection_and_a_head_has_a_deadline() {
    let (stand, [origin]) = running(|http| {
        http.keep_alive = SAFE_TIMEOUT;
        http.head_timeout = Some(Duration::from_secs(2));
    });
    let mut client = Raw::connect(&stand);
    client.send(&headers(1, END_STREAM, &wire::GET));
    let mut server = origin.accept();
    server.serve(OK);
    client.until("GOAWAY", |client| {
        client.send(&frame(PING, 0, 0, &[0; 8]));
        client.frames.iter().find(|frame| frame.kind == GOAWAY).cloned()
    });

    let mut client = Raw::connect(&stand);
    client
        .send(&[&headers(1, END_STREAM, &wire::GET)[..], &headers(3, END_STREAM, &wire::GET)[..12]].concat());
    server.message();
    client.until_closed();
    assert_eq!((codes(&client.frames, GOAWAY), codes(&client.frames, RST_STREAM)), (vec![0], vec![]));
    assert_eq!(stand.events_with(crate::http::HEAD_TIMEOUT.reason), 1);
}

#[test]
fn a_move_and_a_stop_send_goaway_and_let_open_streams_finish() {
    for is_move in [true, false] {
        let (stand, [origin]) = running(|_| {});
        let mut client = Client::connect(&stand);
        let mut stream = client.request(GET);
        let mut server = origin.accept();
        server.serve("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n");
        client.head(&mut stream).unwrap();
        if is_move {
            stand.workers.set_moved(&[stand.listen.ip()]);
        } else {
            stand.workers.stop_within(LIMIT);
        }
        client.until("GOAWAY", |client| (!client.session.has_room()).then_some(()));
        server.send("late");
        assert_eq!(client.whole_body(&mut stream), ("late".into(), Ok(Body::End)));
        client.until_closed();
    }
}

#[test]
fn a_goaway_waits_for_the_end_of_a_short_request() {
    let (stand, [origin]) = running(|_| {});
    let mut client = Client::connect(&stand);
    let mut stream = client.request(GET);
    let mut server = origin.accept();
    stand.workers.set_moved(&[stand.listen.ip()]);
    std::thread::sleep(Duration::from_millis(300));
    server.serve("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n");
    client.head(&mut stream).unwrap();
    assert!(client.session.has_room());
    server.send("last");
    assert_eq!(client.whole_body(&mut stream), ("last".into(), Ok(Body::End)));
    client.until_closed();
}

#[test]
fn a_new_configuration_applies_to_the_next_stream_and_cuts_none() {
    let (mut stand, [old]) = running(|_| {});
    let mut client = Client::connect(&stand);
    let mut open = client.request(GET);
    let (mut server, new) = (old.accept(), Origin::new());
    stand.server(0).address = cygnet_config::model::Endpoint::Inet(new.address());
    stand.apply();
    let mut next = client.request(GET);
    new.accept().serve(OK);
    server.serve(OK);
    assert_eq!([&mut next, &mut open].map(|stream| client.head(stream).unwrap().status()), [200, 200]);
}

#[test]
fn a_client_that_has_to_reconnect_cannot_avoid_goaway_by_cancelling_its_requests() {
    let (mut stand, [origin]) = running(|_| {});
    let mut client = Raw::connect(&stand);
    client.take(wire::SETTINGS);
    stand.config.services.clear();
    stand.apply();
    client.send(&headers(1, END_STREAM, &wire::GET));
    let _server = origin.accept();
    client.send(&reset(1, CANCEL));
    assert_eq!(client.take(GOAWAY).code(), 0);
}
