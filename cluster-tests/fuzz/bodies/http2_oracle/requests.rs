//! Both servers get the same frames. They must object to the same ones, and read the same requests from the others.

use std::collections::BTreeMap;
use std::task::Poll;

use bytes::Bytes;
use cygnet_traffic::http::message::ParsedRequest;
use cygnet_traffic::http2::{Body, BufferPool, Progress, ServerSession};
use h2::RecvStream;
use h2::server::{Connection, SendResponse};
use http::uri::{Authority, PathAndQuery};
use tokio::io::DuplexStream;

use super::script::{self, GOAWAY, HEADERS, RST_STREAM, SETTINGS, Step};
use super::{Choices, Fields, Wire, context, fields_of_map, fields_of_text, poll, turn};

/// The preface with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[derive(Debug, Default, PartialEq)]
struct Message {
    /// The method, the target and the host.
    start: [Vec<u8>; 3],
    fields: Fields,
    data: Vec<u8>,
    /// Set at the end of the request.
    trailer: Option<Fields>,
}

impl Message {
    /// Joins the cookies, and leaves out the fields that the translation to HTTP/1.1 may add.
    fn new(start: [&[u8]; 3], mut fields: Fields) -> Self {
        fields.retain(|(name, value)| {
            !matches!(
                (&name[..], &value[..]),
                (b"host" | b"transfer-encoding", _) | (b"content-length", b"0")
            )
        });
        fields.dedup_by(|(name, value), (earlier, joined)| {
            let is_cookie = name == b"cookie" && earlier == b"cookie";
            if is_cookie {
                *joined = [joined, &b"; "[..], value].concat();
            }
            is_cookie
        });
        fields.iter_mut().for_each(|(_, value)| value.truncate(value.trim_ascii_end().len()));
        Self { start: start.map(Vec::from), fields, ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum HeadVerdict {
    Accepted,
    StreamError,
    ConnectionError,
}

fn verdict(mut output: &[u8]) -> HeadVerdict {
    let mut verdict = HeadVerdict::Accepted;
    while let [_, high, low, kind, ..] = *output {
        match kind {
            GOAWAY => return HeadVerdict::ConnectionError,
            RST_STREAM => verdict = HeadVerdict::StreamError,
            _ => {}
        }
        output = &output[9 + usize::from(u16::from_be_bytes([high, low]))..];
    }
    verdict
}

fn new_session() -> ServerSession {
    ServerSession::new(&BufferPool::default(), 100)
}

struct Ours {
    session: ServerSession,
    /// The open streams with their slots. A request that the proxy responds to with an error has no message.
    streams: BTreeMap<u32, (usize, Option<Message>)>,
}

impl Ours {
    fn step(&mut self, input: &[u8], piece: usize) -> HeadVerdict {
        let (output, mut head) = (turn(&mut self.session, input, piece).0, Vec::new());
        while let Some(request) = self.session.accept(&mut head) {
            let parsed = ParsedRequest::parse(&head).ok().filter(|_| request.fault.is_none());
            let message = parsed
                .map(|it| Message::new([it.method(), it.target(), it.host()], fields_of_text(it.lines())));
            self.streams
                .insert(self.session.stream(request.slot).expect("accepted").id(), (request.slot, message));
        }
        self.streams.retain(|_, (slot, message)| {
            let mut stream = self.session.stream(*slot).expect("not removed");
            if let Some(message) = message {
                message.trailer = match stream.read_body(&mut message.data) {
                    Ok(Body::End) => Some(Fields::new()),
                    Ok(Body::Trailers(lines)) => Some(fields_of_text(&lines)),
                    Ok(Body::More) | Err(_) => None,
                };
            }
            !stream.is_cancelled()
        });
        verdict(&output)
    }
}

struct Oracle {
    wire: Wire,
    connection: Connection<DuplexStream, Bytes>,
    streams: BTreeMap<u32, (RecvStream, SendResponse<Bytes>, Message)>,
}

impl Oracle {
    fn new() -> Self {
        let (mut wire, socket) = Wire::new();
        wire.write(PREFACE);
        let connection = poll(h2::server::handshake(socket)).expect("a preface").expect("a valid one");
        Self { wire, connection, streams: BTreeMap::new() }
    }

    fn step(&mut self, input: &[u8]) -> HeadVerdict {
        self.wire.write(input);
        while let Poll::Ready(Some(Ok((request, response)))) = self.connection.poll_accept(&mut context()) {
            let (head, body) = request.into_parts();
            let target = head.uri.path_and_query().map_or("", PathAndQuery::as_str);
            let host = head.headers.get("host").map_or(&b""[..], http::HeaderValue::as_bytes);
            let host = head.uri.authority().map_or(host, |authority| authority.as_str().as_bytes());
            let start = [head.method.as_str().as_bytes(), target.as_bytes(), host];
            let message = Message::new(start, fields_of_map(&head.headers));
            self.streams.insert(response.stream_id().into(), (body, response, message));
        }
        for (body, _, message) in self.streams.values_mut() {
            while let Some(Some(Ok(data))) = poll(body.data()) {
                message.data.extend(data);
            }
            if let Some(Ok(trailer)) = poll(body.trailers()) {
                message.trailer.get_or_insert(fields_of_map(&trailer.unwrap_or_default()));
            }
        }
        verdict(&self.wire.read())
    }
}

/// Whether our server may accept a step that `h2` objects to.
fn may_be_more_lenient(step: &Step, ours: &Ours) -> bool {
    match ours.streams.get(&step.stream) {
        // The request gets an error response instead of a reset.
        Some((_, None)) => true,
        // HTTP/1.1 lets these pass.
        Some((_, Some(Message { start: [_, target, host], .. }))) => {
            PathAndQuery::try_from(&target[..]).is_err() || Authority::try_from(&host[..]).is_err()
        }
        // An acknowledgement of no settings, and GOAWAY, need no reaction.
        None => step.kind == GOAWAY || step.kind == SETTINGS && step.bytes.len() == 9,
    }
}

/// Whether our server may object to a step that `h2` accepts.
fn may_be_stricter(step: &Step, oracle: &Oracle) -> bool {
    // `h2` takes any scheme, needs no path, ignores pseudo-headers in a trailer, and reads an empty length as 0.
    oracle.streams.get(&step.stream).is_some_and(|(.., message)| {
        step.has_odd_pseudo || message.fields.contains(&(b"content-length".into(), Vec::new()))
    })
}

/// The output, and the requests with their bodies, if all input arrives before the owner's turn.
fn read_all(input: &[u8], piece: usize) -> (Vec<u8>, Progress) {
    let (mut session, mut head) = (new_session(), Vec::new());
    let (mut seen, progress) = turn(&mut session, input, piece);
    while let Some(request) = session.accept(&mut head) {
        let end = session.stream(request.slot).expect("accepted").read_body(&mut head);
        seen.extend([&head, format!("{end:?}").as_bytes()].concat());
    }
    (seen, progress)
}

/// Returns the number of requests that both servers have read.
pub(crate) fn compare(bytes: &[u8]) -> usize {
    let mut choices = Choices(bytes);
    let piece = choices.below(40) + 1;
    let steps = script::draw(&mut choices);
    let input: Vec<u8> = PREFACE.iter().chain(steps.iter().flat_map(|step| &step.bytes)).copied().collect();
    let whole = read_all(&input, usize::MAX);
    assert!(whole == read_all(&input, 1) && whole == read_all(&input, piece));

    let (mut ours, mut oracle) = (Ours { session: new_session(), streams: BTreeMap::new() }, Oracle::new());
    ours.step(PREFACE, piece);
    let (mut highest, mut compared) = (0, 0);
    for (index, step) in steps.iter().enumerate() {
        let so_far = &steps[..=index];
        // Frames on a closed stream may be ignored or refused (RFC 9113 section 5.1).
        let is_closed = (1..=highest).contains(&step.stream) && !ours.streams.contains_key(&step.stream);
        let is_new = step.kind == HEADERS && step.stream > highest;
        highest = if is_new { step.stream } else { highest };
        let verdicts = [ours.step(&step.bytes, piece), oracle.step(&step.single_frame)];
        let agree = verdicts[0] == verdicts[1];
        match verdicts {
            _ if agree || is_closed => {}
            [HeadVerdict::Accepted, _] => {
                assert!(may_be_more_lenient(step, &ours), "{verdicts:?} {so_far:x?}");
            }
            [_, HeadVerdict::Accepted] => assert!(may_be_stricter(step, &oracle), "{verdicts:?} {so_far:x?}"),
            // Any stream error may end the connection (section 5.4.1).
            _ => {}
        }
        if verdicts.contains(&HeadVerdict::ConnectionError) || !(agree || is_closed) || step.kind == GOAWAY {
            break;
        }
        for (id, message) in
            ours.streams.iter().filter_map(|(id, (_, message))| Some((id, message.as_ref()?)))
        {
            assert_eq!(Some(message), oracle.streams.get(id).map(|(.., message)| message), "{so_far:x?}");
            compared += usize::from(is_new && *id == step.stream);
        }
    }
    compared
}
