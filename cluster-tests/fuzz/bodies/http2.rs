//! Any bytes through the translation between HTTP/2 and HTTP/1.1. No field may add a line to the text, and a request that
//! the parser accepts must mean the same after another hop.

use cygnet_base::time::Time;
use cygnet_traffic::http::message::{BodyLength, ParsedRequest};
use cygnet_traffic::http2::{BufferPool, ClientSession, Progress, Request, ServerSession, Wakeups};
use percent_encoding::percent_decode;

/// The preface with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The requests in a client's bytes, with their heads as text.
fn accept(bytes: &[u8]) -> (ServerSession, Vec<(Request, Vec<u8>)>) {
    let (mut server, mut requests) = (ServerSession::new(&BufferPool::default(), 100), Vec::new());
    server.receive(bytes, Time::ZERO);
    loop {
        server.receive(b"", Time::ZERO);
        let progress = server.advance();
        let mut head = Vec::new();
        while let Some(request) = server.accept(&mut head) {
            requests.push((request, head.clone()));
        }
        if progress != Progress::More {
            return (server, requests);
        }
    }
}

/// The head that a server of HTTP/2 gets for this text.
fn forward(head: &[u8], is_last: bool) -> Option<Vec<u8>> {
    let (mut client, mut bytes) = (ClientSession::new(&Wakeups::default()).ok()?, Vec::new());
    let _stream = client.send_request(head, true, is_last, 0).ok()?;
    while client.advance(&mut bytes, true) == Progress::More {}
    accept(&bytes).1.pop().map(|(_, head)| head)
}

fn sorted_lines(head: &[u8]) -> Vec<&[u8]> {
    // An empty last cookie leaves a space at the end, which is no part of the value.
    let mut lines: Vec<_> = head.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end).collect();
    lines.sort_unstable();
    lines.dedup();
    lines
}

/// Sends the fields as one request. Returns whether it would be passed on.
pub fn request(fields: &[(&[u8], &[u8])], has_body: bool) -> bool {
    let mut block = Vec::new();
    for (name, value) in fields.iter().take(50) {
        block.push(0);
        for string in [name, value] {
            let string = &string[..string.len().min(126)];
            block.push(string.len() as u8);
            block.extend_from_slice(string);
        }
    }
    let header = [1, if has_body { 4 } else { 5 }, 0, 0, 0, 1];
    let (_, mut requests) =
        accept(&[PREFACE, &(block.len() as u32).to_be_bytes()[1..], &header, &block].concat());
    let Some((request, head)) = requests.pop() else { return false };

    let count = |wanted: u8| head.iter().filter(|byte| **byte == wanted).count();
    let regular = fields.iter().filter(|(name, _)| !name.starts_with(b":")).count();
    // The request line, the host, the framing and the empty line.
    assert!(count(b'\n') <= regular + 4 && count(b'\r') == count(b'\n') && count(0) == 0, "{head:?}");
    assert_eq!(head.windows(4).position(|bytes| bytes == b"\r\n\r\n"), Some(head.len() - 4));

    let (None, Ok(parsed)) = (request.fault, ParsedRequest::parse(&head)) else { return false };
    let has_length = fields.iter().take(50).any(|(name, _)| *name == b"content-length");
    match parsed.facts.body {
        BodyLength::None => assert!(!has_body || has_length),
        BodyLength::Known(_) => assert!(has_body && has_length),
        BodyLength::Unknown => assert!(has_body && !has_length),
    }
    if let Some(again) = forward(&head, !has_body) {
        let again = ParsedRequest::parse(&again);
        let meaning = |request: ParsedRequest<'_>| {
            (
                request.method().to_vec(),
                percent_decode(request.target()).collect::<Vec<_>>(),
                request.facts.body,
            )
        };
        if !parsed.host().is_empty() {
            assert_eq!(again.map(meaning), Ok(meaning(parsed)));
            let lines = sorted_lines(&head);
            assert!(
                again.is_ok_and(|again| sorted_lines(again.lines()).iter().all(|line| lines.contains(line)))
            );
        }
    }
    true
}

/// The entry point: the bytes as fields that 0xff separates, as frames, and as the text of heads and trailers.
pub fn http2(bytes: &[u8]) {
    let mut strings = bytes.split(|byte| *byte == 0xff);
    let mut fields = Vec::new();
    for name in [":method", ":scheme", ":path", ":authority"] {
        fields.extend(strings.next().filter(|value| !value.is_empty()).map(|value| (name.as_bytes(), value)));
    }
    fields.extend(std::iter::from_fn(|| strings.next().zip(strings.next())));
    request(&fields, bytes.len().is_multiple_of(2));

    accept(&[PREFACE, bytes].concat());

    forward(bytes, true);
    let get = b"\0\0\x03\x01\x05\0\0\0\x01\x82\x86\x84";
    let (mut server, requests) = accept(&[PREFACE, get].concat());
    if let Some(mut stream) = server.stream(requests[0].0.slot) {
        let _ = stream.send_head(bytes, false);
        stream.send_end(bytes);
    }
}
