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

#[test]
fn a_head_may_have_128_kib_and_many_cookies() {
    let mut scripted = Scripted::new();
    let ticket = "t".repeat(100 * 1024);
    let fields = [&wire::GET[..], &[("authorization", &*ticket)], &[("cookie", "a=b"); 300]].concat();
    scripted.send(&headers(1, END_STREAM, &fields));
    assert_eq!(scripted.accept().unwrap().1.lines().count(), 5);

    let frames =
        scripted.send(&headers(3, END_STREAM, &[&fields[..], &[("more", &ticket[..20_000])]].concat()));
    assert!(scripted.accept().is_none());
    assert!(frames.iter().any(|frame| (frame.kind, frame.stream) == (HEADERS, 3)), "431: {frames:?}");
}

#[test]
fn an_incomplete_head_is_reported_from_its_first_frame_to_its_last() {
    let mut scripted = Scripted::new();
    let head = headers(1, END_STREAM, &[&wire::GET[..], &[("long", &*"x".repeat(20_000))]].concat());
    let began = Time::ZERO + Duration::from_secs(1);
    scripted.now = began;
    scripted.send(&head[..100]);
    assert_eq!(scripted.server.incomplete_head(), Some((began, 16 * 1024)));
    scripted.now = began + Duration::from_secs(1);
    scripted.send(&head[100..head.len() - 1]);
    assert_eq!(scripted.server.incomplete_head(), Some((began, head.len() - 18)));

    let next = headers(3, END_STREAM, &wire::GET);
    scripted.send(&[&head[head.len() - 1..], &next[..10]].concat());
    assert_eq!(scripted.server.incomplete_head(), Some((scripted.now, next.len() - 9)));
    scripted.send(&next[10..]);
    assert_eq!(scripted.server.incomplete_head(), None);
}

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

#[test]
fn a_flood_of_pings_is_processed_only_as_fast_as_its_output_is_taken() {
    let mut scripted = Scripted::new();
    let mut output = Vec::new();
    scripted.server.receive(&frame(PING, 0, 0, &[0; 8]).repeat(15_000));
    assert_eq!(scripted.server.advance(&mut output, Time::ZERO), Progress::More);
    assert!(output.len() <= pipe::OUTPUT_MAX + 16 * 1024, "{}", output.len());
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
    assert_eq!(read_body(&mut request.stream), ("seven b".repeat(10_000), Ok(Body::More)));
}
