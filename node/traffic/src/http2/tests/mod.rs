//! The two roles against each other, and each against frames written by hand.
//!
//! Versions above a test name releases of `h2` and nghttp2 that mended a fault of its kind.

mod heads;
mod limits;
pub(crate) mod served;
mod states;
mod streams;
mod windows;
pub(crate) mod wire;

use cygnet_base::time::Time;

use self::served::{Receives, Served, Serving};
use self::wire::Frame;

use super::*;

const CLIENT: u64 = 2;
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

fn read_body(stream: &mut impl Receives) -> (String, Result<Body, Error>) {
    let mut data = Vec::new();
    let next = stream.read_body(&mut data);
    (text(&data), next)
}

/// A client and a server, joined in memory.
struct Pair {
    wakeups: Wakeups,
    client: ClientSession,
    server: Serving,
}

impl Pair {
    fn new() -> Self {
        let wakeups = Wakeups::default();
        let client = ClientSession::new(&wakeups).unwrap();
        client.start(CLIENT);
        let mut pair = Self { server: Serving::new(), client, wakeups };
        pair.settle();
        pair
    }

    /// Carries bytes both ways until none are left, and returns the state of the server.
    fn settle(&mut self) -> Progress {
        loop {
            let mut up = Vec::new();
            let client = self.client.advance(&mut up, true);
            let (down, server) = self.server.turn(&up, Time::ZERO);
            self.client.receive(&down);
            if up.is_empty() && down.is_empty() && client != Progress::More && server != Progress::More {
                return server;
            }
        }
    }

    /// Sends a request. Returns its stream at the client and at the server, and the head that the server got.
    fn open(&mut self, head: &str) -> (Stream, Served, String) {
        let is_last = !head.starts_with("POST");
        let client = self.client.send_request(head.as_bytes(), false, is_last, CLIENT_STREAM).unwrap();
        self.settle();
        let (server, head) = self.server.accept().unwrap();
        assert_eq!(server.fault, None);
        (client, server, head)
    }
}

/// A server whose client is the test.
struct Scripted {
    server: Serving,
    now: Time,
    progress: Progress,
}

impl Scripted {
    fn new() -> Self {
        let mut scripted = Self::unacknowledged();
        scripted.send(&wire::frame(wire::SETTINGS, wire::ACK, 0, &[]));
        scripted
    }

    /// The client has not seen the server's settings yet.
    fn unacknowledged() -> Self {
        let mut scripted = Self { server: Serving::new(), now: Time::ZERO, progress: Progress::Idle };
        scripted.send(&wire::preface());
        scripted
    }

    /// Passes the bytes of one read, and returns the frames that the server sends.
    fn send(&mut self, bytes: &[u8]) -> Vec<Frame> {
        let mut output;
        (output, self.progress) = self.server.turn(bytes, self.now);
        wire::split(&mut output)
    }

    fn accept(&self) -> Option<(Served, String)> {
        self.server.accept()
    }

    /// Sends and accepts the head of a POST.
    fn open(&mut self, id: u32, flags: u8) -> Served {
        self.send(&wire::headers(id, flags, &wire::POST));
        std::iter::from_fn(|| self.accept()).last().unwrap().0
    }

    /// Opens a stream, and passes it a whole response of this length.
    fn download(&mut self, id: u32, length: usize) -> Served {
        let mut stream = self.open(id, wire::END_STREAM);
        stream.send_head(OK, false).unwrap();
        stream.send_data(vec![0; length], true);
        stream
    }
}

#[test]
fn the_preface_is_recognized_in_pieces() {
    assert!(starts_with_preface(b"", &wire::preface()) && starts_with_preface(b"PRI * HT", b"TP/2.0\r\n"));
    assert!(!starts_with_preface(b"", b"PRI * HT") && !starts_with_preface(b"GET ", &wire::preface()));
}
