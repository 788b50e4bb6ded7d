//! The translation of heads.

use super::wire::{END_STREAM, RST_STREAM, codes, headers};
use super::*;
use crate::http::grpc::write_grpc_error;

/// The text and the fault of a request with these fields, or `None` if its stream is reset.
fn translate(start: &[(&str, &str)], fields: &[(&str, &str)], flags: u8) -> Option<(String, Option<u16>)> {
    let mut scripted = Scripted::new();
    let frames = scripted.send(&headers(1, flags, &[start, fields].concat()));
    let request = scripted.accept();
    let is_refused = !codes(&frames, RST_STREAM).is_empty() || scripted.progress != Progress::Idle;
    assert_eq!(request.is_none(), is_refused, "{fields:?}");
    request.map(|(request, head)| (head, request.fault.map(|fault| fault.status)))
}

fn get(fields: &[(&str, &str)]) -> Option<(String, Option<u16>)> {
    translate(&wire::GET, fields, END_STREAM)
}

#[test]
fn a_request_gets_one_host_and_one_cookie_line() {
    let fields = [("cookie", "a=1"), ("accept", "*/*"), ("host", "H"), ("cookie", "b=2"), ("accept", "x/y")];
    let (head, fault) = get(&fields).unwrap();
    assert_eq!(head, "GET / HTTP/1.1\r\nhost: h\r\naccept: */*\r\naccept: x/y\r\ncookie: a=1; b=2\r\n\r\n");
    assert_eq!(fault, None);
    let (head, _) = translate(&wire::GET[..3], &[("host", "h")], END_STREAM).unwrap();
    assert_eq!(head, "GET / HTTP/1.1\r\nhost: h\r\n\r\n");
}

#[test]
fn a_request_states_where_its_body_ends() {
    let framing = |fields, flags| {
        translate(&wire::POST, fields, flags).unwrap().0.replace("POST / HTTP/1.1\r\nhost: h\r\n", "")
    };
    assert_eq!(framing(&[], 0), "transfer-encoding: chunked\r\n\r\n");
    assert_eq!(framing(&[("content-length", "5")], 0), "content-length: 5\r\n\r\n");
    assert_eq!(framing(&[], END_STREAM), "content-length: 0\r\n\r\n");
}

/// h2 0.2.3 and 0.4.5, nghttp2 1.49.
#[test]
fn faults_that_the_text_would_hide_are_reported() {
    for field in [("host", "other"), ("host", "h:80"), ("a", " b"), ("a", "b\t"), ("cookie", "a=1 ")] {
        assert_eq!(get(&[field]).unwrap().1, Some(400), "{field:?}");
    }
    let fault = |fields: &[(&str, &str)]| translate(fields, &[], END_STREAM).unwrap().1;
    let with_path = |method, path| {
        fault(&[(":method", method), (":scheme", "http"), (":authority", "h"), (":path", path)])
    };
    assert_eq!(
        [with_path("GET", "*"), with_path("GET", "?a"), with_path("OPTIONS", "*")],
        [Some(400), Some(400), None]
    );
    assert_eq!(with_path("GET", "http://h/"), Some(400));
    assert_eq!(fault(&[(":method", "CONNECT"), (":authority", "h:443")]), Some(501));
}

/// h2 0.3.7, 0.3.20, 0.4.7 and 0.4.20, nghttp2 1.23 and 1.45.
#[test]
fn fields_that_would_change_the_lines_or_the_framing_never_become_text() {
    for field in [
        ("a", "b\r\nc: d"),
        ("a", "b\nc"),
        ("a", "b\0"),
        ("a: b\r\nc", "d"),
        ("a:b", "c"),
        ("Upper", "c"),
        ("transfer-encoding", "chunked"),
        ("connection", "close"),
        ("upgrade", "websocket"),
        ("te", "gzip"),
        ("content-length", "5"),
        (":status", "100"),
        (":path", "/again"),
        (":protocol", "websocket"),
    ] {
        assert_eq!(get(&[field]), None, "{field:?}");
    }
    assert_eq!(translate(&wire::POST, &[("content-length", "1"), ("content-length", "2")], 0), None);
    assert_eq!(translate(&wire::GET[..2], &[("host", "h")], END_STREAM), None);
    for (at, value) in [
        (0, "GET / HTTP/1.1\r\nx:"),
        (2, "/ HTTP/1.1\r\nx: y"),
        (2, "/a b"),
        (2, "/a\tb"),
        (2, ""),
        (1, "http://"),
        (3, "h\r\nx: y"),
    ] {
        let mut start = wire::GET;
        start[at].1 = value;
        assert_eq!(translate(&start, &[], END_STREAM), None, "{value:?}");
    }
}

#[test]
fn a_request_to_a_server_loses_the_fields_of_its_connection() {
    let head = "GET http://h:8/a?b HTTP/1.1\r\nHost: h:8\r\nConnection: keep-alive, X-Hop\r\nKeep-Alive: 5\r\n\
                X-Hop: 1\r\nTE: gzip, Trailers\r\nUpgrade: x\r\nProxy-Connection: x\r\nSOAPAction:  a \r\n\r\n";
    let (.., head) = Pair::new().open(head);
    let mut lines: Vec<_> = head.lines().collect();
    lines[1..].sort_unstable();
    assert_eq!(lines, ["GET /a?b HTTP/1.1", "", "host: h:8", "soapaction: a", "te: trailers"]);
    assert_eq!(Pair::new().open("GET /a HTTP/1.0\r\n\r\n").2, "GET /a HTTP/1.1\r\n\r\n");
    assert_eq!(
        Pair::new().open("OPTIONS * HTTP/1.1\r\nHost: h\r\n\r\n").2,
        "OPTIONS * HTTP/1.1\r\nhost: h\r\n\r\n"
    );
}

#[test]
fn a_response_states_where_its_body_ends() {
    for (request, sent, is_last, got) in [
        (GET, "200 Fine\r\nConnection: close", false, "200 OK\r\ntransfer-encoding: chunked"),
        (GET, "200 OK\r\nContent-Length: 5", false, "200 OK\r\ncontent-length: 5"),
        (GET, "200 OK\r\nContent-Length: 0", false, "200 OK\r\ntransfer-encoding: chunked"),
        (GET, "299", true, "299 \r\ncontent-length: 0"),
        (GET, "204 No Content", true, "204 No Content"),
        (GET, "304 Not Modified\r\nContent-Length: 5", true, "304 Not Modified\r\ncontent-length: 5"),
        ("HEAD / HTTP/1.1\r\nHost: h\r\n\r\n", "200 OK", true, "200 OK"),
    ] {
        let mut pair = Pair::new();
        let (mut client, mut server, _) = pair.open(request);
        server.send_head(format!("HTTP/1.1 {sent}\r\n\r\n").as_bytes(), is_last).unwrap();
        pair.settle();
        assert_eq!(read_head(&mut client), Ok(Some(format!("HTTP/1.1 {got}\r\n\r\n"))));
    }
}

/// h2 0.1.19, 0.1.21 and 0.3.5.
#[test]
fn the_head_of_a_response_may_end_anywhere_in_any_of_its_frames() {
    let mut pair = Pair::new();
    for length in (16_360..16_390).chain([50_000]) {
        let (mut client, mut server, _) = pair.open(GET);
        let head = format!("HTTP/1.1 204 No Content\r\na: {}\r\na: b\r\n\r\n", "x".repeat(length));
        server.send_head(head.as_bytes(), true).unwrap();
        pair.settle();
        assert_eq!((read_head(&mut client), client.has_body()), (Ok(Some(head)), false));
    }
}

#[test]
fn messages_without_a_form_in_http2_are_refused() {
    let mut pair = Pair::new();
    let (_client, mut server, _) = pair.open(GET);
    assert_eq!(server.send_head(b"HTTP/1.1 101 Switching\r\n\r\n", false), Err(Error::Untranslatable));
    let connect = pair.client.send_request(b"CONNECT h:1 HTTP/1.1\r\n\r\n", false, true, 0);
    assert_eq!(connect.err(), Some(Error::Untranslatable));
}

#[test]
fn grpc_errors_have_a_code_and_an_encoded_message() {
    let mut head = Vec::new();
    write_grpc_error(503, "100% bus\u{ff}\r\nx: y\n", &mut head);
    assert!(text(&head).ends_with("grpc-status: 14\r\ngrpc-message: 100%25 bus%C3%BF%0D%0Ax: y\r\n\r\n"));
}
