//! Balancing by request. Each test plays the clients and the servers itself, step by step.

mod admission;
mod affinity;
mod buffered_responses;
mod fail2ban;
mod failures;
mod files;
mod http2;
mod http3;
mod large_bodies;
mod limits;
mod messages;
mod mixed_streams;
mod passwords;
mod pool;
mod reconnects;
mod retries;
mod reviews;
mod server_names;
mod timeouts;
mod visibility;

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use cygnet_config::model::{Balance, Http};

use super::{SAFE_TIMEOUT, Stand, nobody, uninterrupted};
use crate::failures::{Failure, FailureFilter};

const LIMIT: Duration = Duration::from_secs(20);
const GET: &str = "GET / HTTP/1.1\r\nHost: h\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\n\r\ndata";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + LIMIT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// A service that balances by request, not applied yet. One worker, so that all clients share one pool.
fn balancer<const N: usize>() -> (Stand, [Origin; N]) {
    let origins = std::array::from_fn(|_| Origin::new());
    let mut stand = Stand::with_workers(1, &origins.each_ref().map(Origin::address), None);
    // Long enough for a slow machine.
    let pool_timeout = Duration::from_secs(60);
    stand.service().http = Some(Http { balance: Balance::Request, pool_timeout, ..Http::default() });
    (stand, origins)
}

fn running<const N: usize>(change: impl FnOnce(&mut Http)) -> (Stand, [Origin; N]) {
    let (mut stand, origins) = balancer();
    change(stand.http());
    stand.apply();
    (stand, origins)
}

impl Stand {
    fn http(&mut self) -> &mut Http {
        self.service().http.as_mut().unwrap()
    }

    /// Lets requests that cannot be retried reuse connections from the start.
    fn skip_probation(&self) {
        let plan = self.workers.plan();
        plan.services[0].servers.iter().for_each(|server| server.state.set_keeps_connections(true));
    }

    /// Waits for a failure, and checks that there is no other.
    fn only_failure(&self) -> Failure {
        let all = || self.workers.failures(&FailureFilter::default()).0;
        wait_for("a failure", || !all().is_empty());
        let [failure] = all().try_into().unwrap();
        failure
    }

    /// A new client that has sent `request`.
    fn client(&self, request: &str) -> Peer {
        let mut client = Peer::new(TcpStream::connect(self.listen).unwrap());
        client.send(request);
        client
    }

    /// A client and a server's connection that have completed one request.
    fn warm(&self, origin: &Origin) -> (Peer, Peer) {
        let mut client = self.client(GET);
        let mut server = origin.accept();
        server.serve(OK);
        assert_eq!(client.message().status(), 200);
        (client, server)
    }
}

/// A server's listener.
struct Origin(TcpListener);

impl Origin {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    fn accept(&self) -> Peer {
        accept_any(std::slice::from_ref(self)).1
    }

    fn has_no_connection(&self) -> bool {
        self.0.accept().is_err()
    }
}

/// The next connection to any of the servers, with that server's position.
fn accept_any(origins: &[Origin]) -> (usize, Peer) {
    let mut accepted = None;
    wait_for("a connection to a server", || {
        accepted = origins.iter().enumerate().find_map(|(n, origin)| Some((n, origin.0.accept().ok()?.0)));
        accepted.is_some()
    });
    accepted.map(|(n, stream)| (n, Peer::new(stream))).unwrap()
}

/// One end of a connection, which parses HTTP without the code under test.
struct Peer<S = TcpStream>(BufReader<S>);

#[derive(Debug)]
struct Message {
    head: String,
    body: String,
    trailers: String,
}

impl Message {
    fn status(&self) -> u16 {
        self.head[9..12].parse().unwrap()
    }

    fn header(&self, name: &str) -> Option<&str> {
        let fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.filter(|(given, _)| given.eq_ignore_ascii_case(name)).map(|(_, value)| value).next()
    }

    fn closes(&self) -> bool {
        self.header("connection") == Some("close")
    }
}

impl Peer {
    fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(BufReader::new(stream))
    }

    fn half_close(&self) {
        self.0.get_ref().shutdown(Shutdown::Write).unwrap();
    }

    fn reset(self) {
        socket2::SockRef::from(self.0.get_ref()).set_linger(Some(Duration::ZERO)).unwrap();
    }
}

impl<S: Read + Write> Peer<S> {
    fn send(&mut self, bytes: &str) {
        self.0.get_mut().write_all(bytes.as_bytes()).unwrap();
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(self.0.read_line(&mut line).unwrap() > 0, "the connection has ended");
        line
    }

    /// The lines up to the empty one.
    fn lines(&mut self) -> String {
        std::iter::repeat_with(|| self.line()).take_while(|line| line != "\r\n").collect()
    }

    fn bytes(&mut self, count: usize) -> String {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).unwrap();
        String::from_utf8(bytes).unwrap()
    }

    fn head(&mut self) -> Message {
        Message { head: self.lines(), body: String::new(), trailers: String::new() }
    }

    /// The data of the next chunk; empty for the last one.
    fn chunk(&mut self) -> String {
        let size = usize::from_str_radix(self.line().trim_end(), 16).unwrap();
        let data = self.bytes(size);
        assert!(size == 0 || self.line() == "\r\n");
        data
    }

    /// A message whose head states its framing.
    fn message(&mut self) -> Message {
        let mut message = self.head();
        if message.header("transfer-encoding").is_some() {
            message.body =
                std::iter::repeat_with(|| self.chunk()).take_while(|data| !data.is_empty()).collect();
            message.trailers = self.lines();
        } else if let Some(length) = message.header("content-length") {
            message.body = self.bytes(length.parse().unwrap());
        }
        message
    }

    /// Reads a request, and responds to it.
    fn serve(&mut self, response: &str) -> Message {
        let request = self.message();
        self.send(response);
        request
    }

    /// The remaining bytes, and how the connection has ended.
    fn rest(&mut self) -> (String, io::Result<usize>) {
        let mut bytes = Vec::new();
        let end = self.0.read_to_end(&mut bytes);
        (String::from_utf8(bytes).unwrap(), end)
    }

    /// Waits for the end of the connection, by a close or a reset, with no more data before it.
    #[track_caller]
    fn expect_end(&mut self) {
        let (rest, end) = self.rest();
        assert!(
            rest.is_empty() && !end.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
            "still open: {rest:?}"
        );
    }

    /// The bytes before a reset.
    #[track_caller]
    fn until_reset(&mut self) -> String {
        let (rest, end) = self.rest();
        assert_eq!(end.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset), "after {rest:?}");
        rest
    }
}
