//! The limits against floods.

use std::time::Duration;

use super::wire::{
    CANCEL, CONTINUATION, DATA, END_STREAM, ENHANCE_YOUR_CALM, GOAWAY, HEADERS, PING, REFUSED_STREAM,
    RST_STREAM, codes, frame, headers, reset,
};
use super::*;

const FLOODED: Progress = Progress::Failed(Error::Protocol(ENHANCE_YOUR_CALM));

fn ids() -> impl Iterator<Item = u32> {
    (1..).step_by(2)
}

/// Opens a stream, and cancels it in a later read. Returns the codes of the server's GOAWAY frames.
fn open_and_cancel(scripted: &mut Scripted, id: u32) -> Vec<u32> {
    let mut frames = scripted.send(&headers(id, END_STREAM, &wire::GET));
    let request = scripted.accept();
    frames.extend(scripted.send(&reset(id, CANCEL)));
    drop(request);
    frames.extend(scripted.send(&[]));
    codes(&frames, GOAWAY)
}

#[test]
fn the_stream_after_the_hundredth_is_refused() {
    let mut scripted = Scripted::new();
    let requests: Vec<u8> = ids().take(101).flat_map(|id| headers(id, END_STREAM, &wire::GET)).collect();
    assert_eq!(codes(&scripted.send(&requests), RST_STREAM), [REFUSED_STREAM]);
    assert_eq!(std::iter::from_fn(|| scripted.accept()).count(), 100);
}

/// h2 0.4.6.
#[test]
fn a_head_may_have_128_kib_and_many_cookies() {
    let mut scripted = Scripted::new();
    let ticket = "t".repeat(100 * 1024);
    let fields = [&wire::GET[..], &[("authorization", &*ticket)], &[("cookie", "a=b"); 300]].concat();
    scripted.send(&headers(1, END_STREAM, &fields));
    assert_eq!(scripted.accept().unwrap().1.lines().count(), 5);

    scripted.send(&headers(3, END_STREAM, &[&fields[..], &[("more", &ticket[..20_000])]].concat()));
    assert_eq!(scripted.accept().unwrap().0.fault.unwrap().status, 431);
}

#[test]
fn an_incomplete_head_is_reported_from_its_first_frame_to_its_last() {
    let mut scripted = Scripted::new();
    let head = headers(1, END_STREAM, &[&wire::GET[..], &[("long", &*"x".repeat(20_000))]].concat());
    let began = Time::ZERO + Duration::from_secs(1);
    scripted.now = began;
    scripted.send(&head[..100]);
    assert_eq!(scripted.server.get().incomplete_head(), Some((began, 16 * 1024)));
    scripted.now = began + Duration::from_secs(1);
    scripted.send(&head[100..head.len() - 1]);
    assert_eq!(scripted.server.get().incomplete_head(), Some((began, head.len() - 18)));

    let next = headers(3, END_STREAM, &wire::GET);
    scripted.send(&[&head[head.len() - 1..], &next[..10]].concat());
    assert_eq!(scripted.server.get().incomplete_head(), Some((scripted.now, next.len() - 9)));
    scripted.send(&next[10..]);
    assert_eq!(scripted.server.get().incomplete_head(), None);
}

/// h2 0.4.4 and 0.4.16, nghttp2 1.61.
#[test]
fn endless_continuations_and_empty_data_end_the_connection() {
    for (first, next) in [
        (frame(HEADERS, 0, 1, &[]), frame(CONTINUATION, 0, 1, &[])),
        (headers(1, 0, &wire::POST), frame(DATA, 0, 1, &[])),
    ] {
        let mut scripted = Scripted::new();
        let frames = scripted.send(&[first, next.repeat(200)].concat());
        assert_eq!((codes(&frames, GOAWAY), scripted.progress), (vec![ENHANCE_YOUR_CALM], FLOODED));
    }
}

#[test]
fn requests_that_are_cancelled_within_their_read_are_never_accepted() {
    let mut scripted = Scripted::new();
    let cancelled = ids().take(100).flat_map(|id| [headers(id, END_STREAM, &wire::GET), reset(id, CANCEL)]);
    scripted.send(&cancelled.flatten().collect::<Vec<_>>());
    assert!(scripted.accept().is_none());
    assert_eq!(scripted.progress, Progress::Idle, "browsers do this when the user leaves a page");
}

/// h2 0.3.17, nghttp2 1.57.
#[test]
fn a_flood_of_cancellations_gets_a_goaway_and_then_loses_its_connection() {
    let mut scripted = Scripted::new();
    let go_aways: Vec<_> = (1..=1201)
        .zip(ids())
        .map(|(count, id)| (count, open_and_cancel(&mut scripted, id)))
        .filter(|(_, codes)| !codes.is_empty())
        .collect();
    assert_eq!(go_aways, [(1001, vec![0]), (1201, vec![ENHANCE_YOUR_CALM])]);
    assert_eq!(scripted.progress, FLOODED);
}

#[test]
fn thirty_three_cancellations_a_second_are_tolerated() {
    let mut scripted = Scripted::new();
    for (count, id) in ids().take(2000).enumerate() {
        if count >= 1000 {
            scripted.now = scripted.now + Duration::from_secs(1) / 33;
        }
        assert!(open_and_cancel(&mut scripted, id).is_empty(), "{count}");
    }
}

/// nghttp2 1.40.
#[test]
fn a_flood_of_pings_is_processed_only_as_fast_as_its_output_is_taken() {
    let mut scripted = Scripted::new();
    let (mut output, progress) = scripted.server.turn(&frame(PING, 0, 0, &[0; 8]).repeat(15_000), Time::ZERO);
    assert_eq!(progress, Progress::More);
    assert!(output.len() <= OUTPUT_MAX + 16 * 1024, "{}", output.len());
    let first = wire::split(&mut output).len();
    assert_eq!((first + scripted.send(&[]).len(), scripted.progress), (15_000, Progress::Idle));
}

#[test]
fn many_small_messages_to_a_slow_reader_are_no_flood() {
    let mut scripted = Scripted::new();
    scripted.send(&[headers(1, 0, &wire::POST), frame(DATA, 0, 1, b"seven b").repeat(10_000)].concat());
    let (mut request, _) = scripted.accept().unwrap();
    while scripted.progress == Progress::More {
        scripted.send(&[]);
    }
    assert_eq!(scripted.progress, Progress::Idle);
    assert_eq!(read_body(&mut request), ("seven b".repeat(10_000), Ok(Body::More)));
}

/// h2 0.4.2 and 0.4.20, nghttp2 1.67.
#[test]
fn resets_that_the_client_provokes_count_like_its_own() {
    let provocations: [fn(u32) -> Vec<u8>; 4] = [
        |id| headers(id, END_STREAM, &wire::GET[1..]),
        |id| headers(id, END_STREAM, &wire::GET),
        |id| [headers(id, END_STREAM, &wire::GET), wire::window_update(id, 0)].concat(),
        |id| [headers(id, END_STREAM, &wire::GET), frame(DATA, 0, id, b"x")].concat(),
    ];
    for provoke in provocations {
        let (mut scripted, mut open) = (Scripted::new(), Vec::new());
        for id in ids().take(1301) {
            scripted.send(&provoke(id));
            open.extend(std::iter::from_fn(|| scripted.accept()));
        }
        assert_eq!(scripted.progress, FLOODED);
    }
}

/// h2 0.4.17 and 0.4.21.
#[test]
fn empty_frames_after_data_and_at_the_end_are_no_flood() {
    let mut scripted = Scripted::new();
    for id in ids().take(600) {
        let _stream = scripted.open(id, 0);
        if id < 600 {
            scripted.send(&[frame(DATA, 0, id, b"x"), frame(DATA, 0, id, b"")].concat());
        } else {
            scripted.send(&frame(DATA, END_STREAM, id, b""));
        }
    }
    assert_eq!(scripted.progress, Progress::Idle);
}

/// h2 0.3.1 and 0.4.15.
#[test]
fn references_to_a_long_field_expand_a_few_heads_at_a_time_and_only_so_far() {
    let request = |id, rest: &[u8]| frame(HEADERS, 5, id, &[b"\x82\x86\x84", rest].concat());
    let mut scripted = Scripted::new();
    // A value of 127 + 30 * 128 bytes enters the table.
    scripted.send(&request(1, &[&b"\x40\x01a\x7f\x80\x1e"[..], &[b'v'; 3967]].concat()));
    scripted.send(&ids().skip(1).take(90).flat_map(|id| request(id, &[0xbe; 30])).collect::<Vec<_>>());
    let mut batches = Vec::new();
    while let count @ 1.. = std::iter::from_fn(|| scripted.accept()).count() {
        batches.push(count);
        scripted.send(&[]);
    }
    assert!(batches.iter().sum::<usize>() == 91 && batches.iter().all(|count| *count <= 4), "{batches:?}");
    scripted.send(&request(1001, &[0xbe; 16_000]));
    assert_eq!(scripted.progress, FLOODED);
}

/// nghttp2 1.41.
#[test]
fn of_thousands_of_settings_in_a_frame_only_the_last_visits_the_streams() {
    let mut scripted = Scripted::new();
    let _stream = scripted.open(1, 0);
    scripted.send(&wire::window_update(1, 1));
    // The first of each pair would make the window overflow.
    let settings = frame(wire::SETTINGS, 0, 0, &b"\0\x04\x7f\xff\xff\xff\0\x04\0\0\0\0".repeat(1000));
    let mut acknowledgements = frame(wire::SETTINGS, wire::ACK, 0, b"").repeat(2);
    assert_eq!(scripted.send(&settings.repeat(2)), wire::split(&mut acknowledgements));
}

#[test]
fn interim_responses_do_not_pile_up_for_a_client_that_reads_nothing() {
    let mut scripted = Scripted::new();
    let mut stream = scripted.open(1, END_STREAM);
    let hints = format!("HTTP/1.1 103 Early Hints\r\nLink: {}\r\n", "x".repeat(10_000));
    (0..1000).for_each(|_| stream.send_head(hints.as_bytes(), false).unwrap());
    stream.send_head(OK, true).unwrap();
    let frames = scripted.send(&[]);
    assert!(frames.len() < 110 && frames.last().unwrap().payload == [0x88]);
}
