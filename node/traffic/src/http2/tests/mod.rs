//! The two roles against each other, and each against frames written by hand.

mod heads;
mod limits;
mod streams;
pub(crate) mod wire;

use cygnet_ha::time::Time;

use self::wire::Frame;
use super::*;

const SERVER: u64 = 1;
const CLIENT: u64 = 2;
/// The token of the first stream at each end.
const SERVER_STREAM: u64 = 10;
const CLIENT_STREAM: u64 = 20;

const GET: &str = "GET / HTTP/1.1\r\nHost: h\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n";
const OK: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn woken(wakeups: &Wakeups) -> Vec<u64> {
    let mut tokens = Vec::new();
    wakeups.take(&mut tokens);
    tokens
}

fn read_head(stream: &mut Stream) -> Result<Option<String>, Error> {
    let mut head = Vec::new();
    Ok(stream.read_head(&mut head)?.then(|| text(&head)))
}

fn read_body(stream: &mut Stream) -> (String, Result<Body, Error>) {
    let mut data = Vec::new();
    let next = stream.read_body(&mut data);
    (text(&data), next)
}

/// A client and a server, joined in memory.
struct Pair {
    wakeups: Wakeups,
    client: ClientSession,
    server: ServerSession,
}

impl Pair {
    fn new() -> Self {
        let wakeups = Wakeups::default();
        let client = ClientSession::new(&wakeups).unwrap();
        client.start(CLIENT);
        let mut pair = Self { server: ServerSession::new(&wakeups, SERVER, STREAMS_MAX), client, wakeups };
        pair.settle();
        pair
    }

    /// Carries bytes both ways until none are left, and returns the state of the server.
    fn settle(&mut self) -> Progress {
        loop {
            let (mut up, mut down) = (Vec::new(), Vec::new());
            let client = self.client.advance(&mut up, true);
            self.server.receive(&up);
            let server = self.server.advance(&mut down, Time::ZERO);
            self.client.receive(&down);
            if up.is_empty() && down.is_empty() && client != Progress::More && server != Progress::More {
                return server;
            }
        }
    }

    /// Sends a request. Returns its stream at the client and at the server, and the head that the server got.
    fn open(&mut self, head: &str) -> (Stream, Stream, String) {
        let is_last = !head.starts_with("POST");
        let client = self.client.send_request(head.as_bytes(), false, is_last, CLIENT_STREAM).unwrap();
        self.settle();
        let mut head = Vec::new();
        let request = self.server.accept(&mut head).unwrap();
        assert_eq!(request.malformed, None);
        request.stream.set_token(SERVER_STREAM);
        (client, request.stream, text(&head))
    }
}

/// A server whose client is the test.
struct Scripted {
    server: ServerSession,
    now: Time,
    progress: Progress,
}

impl Scripted {
    fn new() -> Self {
        let server = ServerSession::new(&Wakeups::default(), SERVER, STREAMS_MAX);
        let mut scripted = Self { server, now: Time::ZERO, progress: Progress::Idle };
        scripted.send(&wire::preface());
        scripted.send(&wire::frame(wire::SETTINGS, wire::ACK, 0, &[]));
        scripted
    }

    /// Passes the bytes of one read, and returns the frames that the server sends.
    fn send(&mut self, bytes: &[u8]) -> Vec<Frame> {
        let mut output = Vec::new();
        self.server.receive(bytes);
        self.progress = self.server.advance(&mut output, self.now);
        wire::split(&mut output)
    }

    fn accept(&mut self) -> Option<(Request, String)> {
        let mut head = Vec::new();
        self.server.accept(&mut head).map(|request| (request, text(&head)))
    }
}

#[test]
fn the_preface_is_recognized_in_pieces() {
    assert!(starts_with_preface(b"", &wire::preface()) && starts_with_preface(b"PRI * HT", b"TP/2.0\r\n"));
    assert!(!starts_with_preface(b"", b"PRI * HT") && !starts_with_preface(b"GET ", &wire::preface()));
}
