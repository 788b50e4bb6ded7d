//! The states of a client's streams and of its connection.

use cygnet_base::time::Time;

use super::wire::*;
use super::{Body, Error, OK, PREFACE, Progress, Reset, Scripted, Serving, read_body};

/// A field that enters the dynamic table, and a GET that refers to it.
const INSERTION: &[u8] = b"\x40\x01a\x01b";
const REFERENCE: &[u8] = b"\x82\x86\x84\xbe";
const WHOLE: u8 = END_HEADERS | END_STREAM;

/// h2 0.4.14, nghttp2 1.66.
#[test]
fn nothing_is_sent_on_a_stream_after_its_reset() {
    let mut scripted = Scripted::new();
    let streams = [1, 3].map(|id| scripted.open(id, 0));
    streams[1].with(|stream| stream.reset(Reset::Cancel));
    assert_eq!(scripted.send(&reset(1, CANCEL)), split(&mut reset(3, CANCEL)));
    for mut stream in streams {
        stream.send_head(b"HTTP/1.1 100 Continue\r\n", false).unwrap();
        stream.send_head(OK, false).unwrap();
        stream.send_data("late", true);
        stream.with(|stream| stream.reset(Reset::Internal));
    }
    assert_eq!(scripted.send(&reset(3, CANCEL)), []);
}

/// h2 0.3.14 and 0.4.8.
#[test]
fn an_unwanted_upload_is_stopped_without_an_error_after_the_response() {
    let mut scripted = Scripted::new();
    scripted.open(1, 0).send_head(OK, true).unwrap();
    assert_eq!(scripted.send(&[]), split(&mut [frame(HEADERS, WHOLE, 1, &[0x88]), reset(1, 0)].concat()));
}

/// h2 0.1.25, 0.4.12 and 0.4.21, nghttp2 1.15 and 1.69.
#[test]
fn frames_in_flight_for_any_number_of_reset_streams_only_update_the_table() {
    let mut scripted = Scripted::new();
    let ids = (1..3000).step_by(2);
    ids.clone().for_each(|id| drop(scripted.open(id, 0)));
    scripted.send(&[]);
    for id in ids {
        let late = [frame(DATA, 0, id, b"x"), window_update(id, 1), frame(HEADERS, WHOLE, id, INSERTION)];
        assert_eq!(scripted.send(&late.concat()), []);
    }
    scripted.send(&frame(HEADERS, WHOLE, 3001, REFERENCE));
    assert_eq!(scripted.accept().unwrap().1, "GET / HTTP/1.1\r\na: b\r\n\r\n");
}

/// nghttp2 1.69.
#[test]
fn a_malformed_request_updates_the_table() {
    let mut scripted = Scripted::new();
    let requests =
        [frame(HEADERS, WHOLE, 1, &[&[0x88], INSERTION].concat()), frame(HEADERS, WHOLE, 3, REFERENCE)];
    assert_eq!(scripted.send(&requests.concat()), split(&mut reset(1, PROTOCOL_ERROR)));
    assert_eq!(scripted.accept().unwrap().1, "GET / HTTP/1.1\r\na: b\r\n\r\n");
}

/// h2 0.1.25, 0.4.6, 0.4.7, 0.4.10, 0.4.16 and 0.4.21, nghttp2 1.40.
#[test]
fn each_end_of_a_request_wakes_its_owner_and_only_a_whole_body_is_complete() {
    let (rest, last, fatal) =
        (frame(DATA, 0, 1, b"b"), frame(DATA, END_STREAM, 1, b"b"), frame(DATA, 0, 0, b""));
    let trailer = |flags, name| [&rest[..], &headers(1, flags, &[(name, "1")])].concat();
    for (input, expected) in [
        (reset(1, 0), Err(Error::Closed)),
        (fatal.clone(), Err(Error::Closed)),
        (frame(DATA, END_STREAM, 1, b""), Err(Error::Closed)),
        (frame(DATA, END_STREAM, 1, b"bc"), Err(Error::Closed)),
        (headers(1, END_STREAM, &[("sum", "1")]), Err(Error::Closed)),
        (trailer(0, "sum"), Err(Error::Closed)),
        (trailer(END_STREAM, ":path"), Err(Error::Closed)),
        (trailer(END_STREAM, &"x".repeat(20_000)), Err(Error::Closed)),
        (trailer(END_STREAM, "sum"), Ok(Body::Trailers(b"sum: 1\r\n".to_vec()))),
        ([&last[..], &reset(1, CANCEL)].concat(), Ok(Body::End)),
        ([&last[..], &fatal].concat(), Ok(Body::End)),
    ] {
        let mut scripted = Scripted::new();
        let head = headers(1, 0, &[&POST[..], &[("content-length", "2")]].concat());
        scripted.send(&[head, frame(DATA, 0, 1, b"a")].concat());
        let (mut stream, _) = scripted.accept().unwrap();
        scripted.server.woken();
        scripted.send(&input);
        assert_eq!((scripted.server.woken(), read_body(&mut stream).1), (vec![stream.slot], expected));
        assert_eq!(scripted.progress != Progress::Idle, input.ends_with(&fatal));
    }
}

/// h2 0.1.1 and 0.3.19.
#[test]
fn a_stream_stops_counting_when_it_closes_and_only_once() {
    let mut scripted = Scripted::unacknowledged();
    let mut streams: Vec<_> = (1..200).step_by(2).map(|id| scripted.open(id, END_STREAM)).collect();
    streams[1].send_head(OK, true).unwrap();
    let resets = [1, 1, 3].map(|id| reset(id, CANCEL));
    let requests = [201, 203, 205].map(|id| headers(id, END_STREAM, &GET));
    let frames = scripted.send(&[resets.concat(), requests.concat()].concat());
    assert_eq!(frames[1..], split(&mut reset(205, REFUSED_STREAM)));
}

/// nghttp2 1.14.
#[test]
fn a_request_cannot_go_on_after_its_end() {
    for more in [frame(DATA, 0, 1, b"x"), headers(1, END_STREAM, &GET)] {
        let mut scripted = Scripted::new();
        let mut stream = scripted.open(1, END_STREAM);
        assert_eq!(scripted.send(&more), split(&mut reset(1, STREAM_CLOSED)));
        assert_eq!(read_body(&mut stream).0, "");
    }
}

/// h2 0.1.14, 0.3.8, 0.3.10, 0.4.15 and 0.4.20, nghttp2 1.32 and 1.42.
#[test]
fn a_connection_error_sends_one_goaway_and_ends_all_processing() {
    let unfinished = |next: Vec<u8>| [frame(HEADERS, 0, 5, b""), next].concat();
    let violations = [
        frame(DATA, 0, 5, b"idle"),
        reset(5, CANCEL),
        window_update(2, 1),
        window_update(0, 0),
        headers(0, 0, &GET),
        headers(1, 0, &GET),
        headers(4, 0, &GET),
        frame(PRIORITY, 0, 5, &[0, 0, 0, 5, 0]),
        frame(PUSH_PROMISE, END_HEADERS, 0, &[0; 4]),
        frame(GOAWAY, 0, 3, &[0; 8]),
        frame(DATA, PADDED, 3, &[2, 0]),
        frame(CONTINUATION, END_HEADERS, 3, b""),
        unfinished(frame(CONTINUATION, END_HEADERS, 3, b"")),
        unfinished(frame(0xff, 0, 5, b"")),
        setting(2, 2),
        setting(5, 100),
    ];
    let sizes = [(PING, 0, 7), (GOAWAY, 0, 7), (SETTINGS, 0, 7), (RST_STREAM, 3, 5), (DATA, 3, 16_385)];
    let sizes = sizes.map(|(kind, id, length)| (frame(kind, 0, id, &vec![0; length]), FRAME_SIZE_ERROR));
    for (input, code) in violations.map(|input| (input, PROTOCOL_ERROR)).into_iter().chain(sizes) {
        let mut scripted = Scripted::new();
        let _stream = scripted.open(3, 0);
        let frames = scripted.send(&[&input[..], &headers(7, END_STREAM, &GET)].concat());
        assert_eq!((frames.len(), codes(&frames, GOAWAY)), (1, vec![code]), "{input:?}");
        scripted.server.get().close();
        assert!(scripted.send(&frame(PING, 0, 0, &[0; 8])).is_empty() && scripted.accept().is_none());
        assert_eq!(scripted.progress, Progress::Failed(Error::Protocol(code)));
    }
}

/// h2 0.2.3 and 0.4.14, nghttp2 1.32.
#[test]
fn priorities_extensions_and_a_goaway_of_the_client_change_nothing() {
    let mut scripted = Scripted::new();
    let stream = scripted.open(1, 0);
    let input =
        [frame(PRIORITY, 0, 99, &[0; 5]), frame(0xa, 0xff, 1, b""), frame(0x10, 0, 0, b"x"), go_away(0)];
    assert_eq!(scripted.send(&input.concat()), []);
    assert!(!stream.is_cancelled() && !scripted.open(3, 0).is_cancelled());
}

/// h2 0.1.10, nghttp2 0.7.4.
#[test]
fn a_connection_begins_with_the_preface_and_settings() {
    let progress = |input: &[u8]| Serving::new().turn(input, Time::ZERO).1;
    assert_eq!(progress(&PREFACE[..20]), Progress::Idle);
    for input in [[PREFACE, &frame(SETTINGS, ACK, 0, b"")], [PREFACE, &headers(1, 0, &GET)], [b"PO", b""]] {
        assert_eq!(progress(&input.concat()), Progress::Failed(Error::Protocol(PROTOCOL_ERROR)));
    }
}

/// h2 0.1.5, 0.4.5 and 0.4.14, nghttp2 1.15 and 1.30.
#[test]
fn streams_after_the_last_goaway_are_ignored_and_a_reset_of_the_last_open_one_closes() {
    let mut scripted = Scripted::new();
    let _stream = scripted.open(1, 0);
    scripted.server.get().go_away(scripted.now);
    let ping = scripted.send(&frame(PING, ACK, 0, &[0; 8])).pop().unwrap();
    assert_eq!(scripted.send(&frame(PING, ACK, 0, &ping.payload)), split(&mut go_away(1)));
    let late = [headers(3, 0, &POST), frame(DATA, 0, 3, b"x"), frame(PING, 0, 0, &[1; 8])];
    assert_eq!(scripted.send(&late.concat()), split(&mut frame(PING, ACK, 0, &[1; 8])));
    assert!(scripted.accept().is_none() && scripted.progress == Progress::Idle);
    scripted.send(&reset(1, CANCEL));
    assert_eq!(scripted.progress, Progress::Closed);
}

/// h2 0.1.3 and 0.3.12, nghttp2 1.4.
#[test]
fn a_header_block_and_its_frames_may_be_split_at_any_byte() {
    let value = "v".repeat(130);
    let block = &headers(1, 0, &[&GET[..], &[("long", &*value)]].concat())[9..];
    for at in 0..=block.len() {
        let first = frame(HEADERS, PADDED | END_STREAM, 1, &[&[1], &block[..at], &[0]].concat());
        let input =
            [first, frame(CONTINUATION, 0, 1, b""), frame(CONTINUATION, END_HEADERS, 1, &block[at..])];
        let mut scripted = Scripted::new();
        input.concat().chunks(at + 1).for_each(|piece| assert_eq!(scripted.send(piece), []));
        assert_eq!(
            scripted.accept().unwrap().1,
            format!("GET / HTTP/1.1\r\nhost: h\r\nlong: {value}\r\n\r\n")
        );
    }
}

#[test]
fn a_client_that_ignores_goaway_keeps_its_open_streams_and_gets_no_more() {
    let mut scripted = Scripted::new();
    scripted.server.get().go_away(scripted.now);
    scripted.now = scripted.now + std::time::Duration::from_secs(2);
    let in_flight = scripted.open(1, END_STREAM);
    scripted.server.get().go_away(scripted.now);
    scripted.now = scripted.now + std::time::Duration::from_secs(1);
    assert_eq!(scripted.send(&headers(3, END_STREAM, &GET)), split(&mut go_away(1)));
    assert!(scripted.accept().is_none() && !in_flight.is_cancelled());
    scripted.send(&reset(1, CANCEL));
    assert_eq!(scripted.progress, Progress::Closed);
}
