//! HTTP/2 on either side. The peers are our own sessions and frames written by hand; the lab has other implementations.

mod clients;
mod pairs;
mod servers;
mod stages;
mod unread;
mod uploads;
mod versions;

use cygnet_base::time::Time;

use super::*;
use crate::http2::tests::served::{Receives, Served, Serving};
use crate::http2::tests::wire::{self, Frame};
use crate::http2::{Body, ClientSession, Error, Progress, Stream, Wakeups};

const CHUNKED_POST: &str = "POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n";
const GRPC_CALL: &str =
    "POST /s/m HTTP/1.1\r\nHost: h\r\nContent-Type: application/grpc\r\nTE: trailers\r\n\r\n";
const OK_HEAD: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";

/// A socket that the test polls.
fn polled(socket: TcpStream) -> TcpStream {
    socket.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    socket.set_nodelay(true).unwrap();
    socket
}

/// The bytes that have arrived; `None` after the end of the connection.
fn arrived(socket: &mut TcpStream) -> Option<Vec<u8>> {
    let mut bytes = vec![0; 256 * 1024];
    match uninterrupted(|| socket.read(&mut bytes)) {
        Ok(count) => (count > 0).then(|| bytes[..count].to_vec()),
        Err(error) => (error.kind() == ErrorKind::WouldBlock).then(Vec::new),
    }
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

trait Endpoint {
    /// Reads and writes once. Returns whether the connection is still open.
    fn pump(&mut self) -> bool;

    fn until<T>(&mut self, what: &str, mut found: impl FnMut(&mut Self) -> Option<T>) -> T {
        let mut result = None;
        wait_for(what, || {
            self.pump();
            result = found(self);
            result.is_some()
        });
        result.unwrap()
    }

    fn until_closed(&mut self) {
        wait_for("the end of the connection", || !self.pump());
    }

    /// The next `count` bytes of a body, or all of it with how it ends.
    fn body(&mut self, stream: &mut impl Receives, count: usize) -> (String, Result<Body, Error>) {
        let mut data = Vec::new();
        let next = self.until("a body", |_| {
            let next = stream.read_body(&mut data);
            stream.release();
            (next != Ok(Body::More) || data.len() >= count).then_some(next)
        });
        (text(data), next)
    }

    fn whole_body(&mut self, stream: &mut impl Receives) -> (String, Result<Body, Error>) {
        self.body(stream, usize::MAX)
    }
}

struct Client {
    socket: TcpStream,
    session: ClientSession,
}

impl Client {
    fn connect(stand: &Stand) -> Self {
        let socket = polled(TcpStream::connect(stand.listen).unwrap());
        Self { socket, session: ClientSession::new(&Wakeups::default()).unwrap() }
    }

    /// Only a POST has a body.
    fn request(&mut self, head: &str) -> Stream {
        let stream = self.session.send_request(head.as_bytes(), false, !head.starts_with("POST"), 0).unwrap();
        self.pump();
        stream
    }

    fn send(&mut self, stream: &mut Stream, data: &str, is_last: bool) {
        stream.send_data(data, is_last);
        self.pump();
    }

    fn head(&mut self, stream: &mut Stream) -> Result<Message, Error> {
        let mut head = Vec::new();
        self.until("a head", |_| {
            stream.read_head(&mut head).map(|is_read| is_read.then_some(())).transpose()
        })?;
        Ok(Message { head: text(head), body: String::new(), trailers: String::new() })
    }
}

impl Endpoint for Client {
    fn pump(&mut self) -> bool {
        let (input, mut output) = (arrived(&mut self.socket), Vec::new());
        self.session.receive(input.as_deref().unwrap_or_default());
        self.session.advance(&mut output, true);
        self.socket.write_all(&output).is_ok() && input.is_some()
    }
}

struct Server {
    socket: TcpStream,
    session: Serving,
}

impl Server {
    fn new(peer: Peer) -> Self {
        let session = Serving::new();
        session.get().receive(peer.0.buffer(), Time::ZERO);
        Self { socket: polled(peer.0.into_inner()), session }
    }

    fn accept(&mut self) -> (Served, String) {
        self.until("a request", |server| server.session.accept())
    }

    fn respond(&mut self, stream: &mut Served, body: &str) {
        stream.send_head(OK_HEAD, false).unwrap();
        stream.send_data(body, true);
        self.until("the response to be sent", |_| (stream.pending() == 0).then_some(()));
    }

    fn serve(&mut self, body: &str) -> String {
        let (mut stream, head) = self.accept();
        self.respond(&mut stream, body);
        head
    }
}

impl Endpoint for Server {
    fn pump(&mut self) -> bool {
        let input = arrived(&mut self.socket);
        let (output, progress) = self.session.turn(input.as_deref().unwrap_or_default(), Time::ZERO);
        let is_open = matches!(progress, Progress::Idle | Progress::More);
        self.socket.write_all(&output).is_ok() && input.is_some() && is_open
    }
}

/// A peer that sends frames written by hand, and collects those that it gets.
struct Raw {
    socket: TcpStream,
    input: Vec<u8>,
    frames: Vec<Frame>,
}

impl Raw {
    fn connect(stand: &Stand) -> Self {
        let mut raw = Self::new(TcpStream::connect(stand.listen).unwrap(), Vec::new());
        raw.send(&wire::preface());
        raw
    }

    /// A server that has got the head of the first request.
    fn accept(mut peer: Peer) -> Self {
        assert_eq!(peer.bytes(24), "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        let input = peer.0.buffer().to_vec();
        let mut raw = Self::new(peer.0.into_inner(), input);
        raw.send(&wire::frame(wire::SETTINGS, 0, 0, &[]));
        raw.take(wire::HEADERS);
        raw
    }

    fn new(socket: TcpStream, input: Vec<u8>) -> Self {
        Self { socket: polled(socket), input, frames: Vec::new() }
    }

    fn send(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).unwrap();
    }

    /// Waits for the next frame of a kind.
    fn take(&mut self, kind: u8) -> Frame {
        self.until("a frame", |raw| {
            let index = raw.frames.iter().position(|frame| frame.kind == kind)?;
            Some(raw.frames.remove(index))
        })
    }
}

impl Endpoint for Raw {
    fn pump(&mut self) -> bool {
        let input = arrived(&mut self.socket);
        self.input.extend(input.iter().flatten());
        self.frames.extend(wire::split(&mut self.input));
        input.is_some()
    }
}
