//! Uploads that wait block no other request and no other client, and return their memory when they end.

use cygnet_http3_client::frame;

use super::super::mixed_streams::{self, Multiplexing, Outgoing, QUEUED, RUNNING, Servers};
use super::*;
use crate::http3::STREAM_WINDOW;
use crate::proxy::limits::DISCARD_TIMEOUT;

const DATA: u64 = 0;
const MIB: usize = 1024 * 1024;

fn encode(request: &Outgoing) -> bytes::Bytes {
    let Outgoing { path, cookie, body, has_length } = request;
    let length = body.len().to_string();
    let mut headers = vec![("cookie", cookie.as_str())];
    headers.extend(has_length.then_some(("content-length", length.as_str())));
    let method = if body.is_empty() { "GET" } else { "POST" };
    let mut frames = vec![Request { method, headers, ..Request::get(HOST, path) }.encode()];
    frames.extend(body.as_bytes().chunks(1000).map(|data| frame(DATA, data)));
    frames.concat().into()
}

impl Multiplexing for Connection {
    type Stream = StreamId;

    fn begin(&mut self, request: &Outgoing) -> StreamId {
        let bytes = encode(request);
        self.wait(LIMIT, |client| client.queue(bytes.clone()).map(Ok)).expect("a free stream")
    }

    fn status(&mut self, stream: StreamId) -> u16 {
        self.transmit();
        response(self, stream).unwrap().status()
    }

    fn cancel(&mut self, stream: StreamId) {
        Self::cancel(self, stream);
    }
}

/// A client that opens another connection after a GOAWAY, which it gets once its cancelled uploads have left much credit.
struct Reconnecting {
    server: SocketAddr,
    connections: Vec<Connection>,
}

impl Reconnecting {
    fn new(server: SocketAddr) -> Self {
        let mut client = Self { server, connections: Vec::new() };
        client.reconnect();
        client
    }

    fn reconnect(&mut self) {
        let connection = Connector::new().unwrap().start(LOOPBACK, self.server, HOST).unwrap();
        self.connections.push(connection.establish(LIMIT).unwrap());
    }

    /// Runs all connections until one of them meets a condition.
    fn wait<T>(
        &mut self,
        position: usize,
        mut condition: impl FnMut(&mut Connection) -> Option<Result<T, Error>>,
    ) -> T {
        let start = Instant::now();
        loop {
            for connection in &mut self.connections {
                // A former connection is closed after its last response.
                connection.step::<()>(|_| None);
            }
            match self.connections[position].wait(Duration::from_millis(1), &mut condition) {
                Err(Error::Timeout) if start.elapsed() < LIMIT => {}
                result => return result.unwrap(),
            }
        }
    }
}

impl Multiplexing for Reconnecting {
    type Stream = (usize, StreamId);

    fn begin(&mut self, request: &Outgoing) -> Self::Stream {
        let bytes = encode(request);
        loop {
            let newest = self.connections.len() - 1;
            let stream = self.wait(newest, |connection| match connection.go_away() {
                Some(_) => Some(Ok(None)),
                None => connection.queue(bytes.clone()).map(|stream| Ok(Some(stream))),
            });
            match stream {
                Some(stream) => {
                    self.connections[newest].transmit();
                    return (newest, stream);
                }
                None => self.reconnect(),
            }
        }
    }

    fn status(&mut self, (position, stream): Self::Stream) -> u16 {
        self.wait(position, |connection| connection.response(stream)).status()
    }

    fn cancel(&mut self, (position, stream): Self::Stream) {
        self.connections[position].cancel(stream);
    }
}

fn site(servers: SocketAddr, body_memory: Option<usize>) -> Site {
    let mut site = Site::new(Settings { body_memory, ..settings(1) });
    site.apply_with(servers, &format!("http.http3 = true\n{}", mixed_streams::keys(servers)));
    site
}

fn connect(site: &Site) -> Connection {
    site.start().establish(LIMIT).unwrap()
}

/// Begins uploads behind a request that occupies their server, and returns once they have sent all that they may.
fn enqueue(client: &mut Connection, count: usize, length: usize) -> Vec<StreamId> {
    let mut streams = vec![client.begin(&Outgoing::new(QUEUED, 0, true))];
    streams.extend((0..count).map(|_| client.begin(&Outgoing::new(QUEUED, length, true))));
    let is_full =
        |client: &Connection, id| client.pending(id) <= (length + 8000).saturating_sub(STREAM_WINDOW);
    client.wait(LIMIT, |client| streams.iter().all(|id| is_full(client, *id)).then_some(Ok(()))).unwrap();
    streams
}

fn run(client: &mut Connection, length: usize) -> u16 {
    let stream = client.begin(&Outgoing::new(RUNNING, length, true));
    client.status(stream)
}

#[test]
fn in_generated_mixes_no_waiting_stream_blocks_a_running_one() {
    mixed_streams::check(|servers| {
        let site = site(servers, None);
        let clients = [(); 2].map(|()| Reconnecting::new(site.stand.listen));
        (site, clients)
    });
}

#[test]
fn the_last_free_stream_serves_any_number_of_requests_beside_full_windows() {
    let servers = Servers::start();
    let site = site(servers.address, None);
    let mut client = connect(&site);
    let streams = servers.holding(|| {
        let streams = enqueue(&mut client, 14, STREAM_WINDOW + 100_000);
        (0..100).for_each(|_| assert_eq!(run(&mut client, 0), 200));
        assert_eq!(run(&mut client, 3 * MIB), 200);
        streams
    });
    streams.into_iter().for_each(|stream| assert_eq!(client.status(stream), 200));
}

#[test]
fn finished_uploads_leave_their_memory_to_other_clients() {
    let servers = Servers::start();
    // Half of it is for windows, which is enough for one client at a time.
    let site = site(servers.address, Some(16 * MIB));
    let mut clients = [(); 4].map(|()| connect(&site));
    for client in &mut clients {
        let streams = servers.holding(|| enqueue(client, 6, 1_000_000));
        streams.into_iter().for_each(|stream| assert_eq!(client.status(stream), 200));
        assert_eq!(client.go_away(), None);
    }
}

#[test]
fn a_client_that_cancels_many_uploads_reconnects_and_so_returns_their_memory() {
    let servers = Servers::start();
    let site = site(servers.address, Some(16 * MIB));
    for _ in 0..2 {
        let mut client = connect(&site);
        servers.holding(|| {
            enqueue(&mut client, 6, 2 * MIB).into_iter().for_each(|stream| client.cancel(stream));
        });
        client.wait(LIMIT, |client| client.go_away().map(Ok)).unwrap();
        end_of(&mut client);
    }
}

#[test]
fn without_memory_a_waiting_upload_is_refused_only_beside_another_upload() {
    let servers = Servers::start();
    let site = site(servers.address, Some(0));
    let [mut modest, mut greedy] = [(); 2].map(|()| connect(&site));
    let upload = Outgoing::new(QUEUED, MIB, true);
    let kept = servers.holding(|| {
        let first = modest.begin(&Outgoing::new(QUEUED, 0, true));
        assert_eq!(run(&mut modest, 0), 200, "by now the first request has the only server");
        let kept = [first, modest.begin(&upload)];
        meanwhile(&mut modest, || {
            // The first leaves room for the head of the second, which then fills the window.
            let blocking = [50_000, MIB].map(|length| greedy.begin(&Outgoing::new(QUEUED, length, true)));
            let refusal = greedy.wait(LIMIT, |client| blocking.iter().find_map(|id| client.response(*id)));
            assert_eq!(refusal.unwrap().status(), 503);
        });
        kept
    });
    drop(greedy);
    assert_eq!(kept.map(|stream| modest.status(stream)), [200; 2]);
}

#[test]
fn an_upload_that_ends_soon_after_its_early_response_keeps_the_connection() {
    let site = Site::new(settings(1));
    let mut client = site.connect();
    let body = vec![0; 4 * MIB];
    for (length, status) in [(1, 200), (140_000, 431)] {
        let padding = "x".repeat(length);
        let request =
            Request { headers: vec![("padding", &padding)], ..Request::post(HOST, "/fixed", &body) };
        let upload = client.send(request.encode()).unwrap();
        client.wait(LIMIT, |client| (client.pending(upload) == 0).then_some(Ok(()))).unwrap();
        assert_eq!(client.status(upload), status);
        assert_eq!(fixed(&mut client).unwrap(), 200);
        assert_eq!(client.go_away(), None);
    }
}

/// Chromium reads the response only then, and would repeat a request that is stopped.
#[test]
fn an_upload_goes_on_after_its_early_response_for_as_long_as_it_flows() {
    let site = Site::new(settings(1));
    let mut client = site.connect();
    let upload = client.send(Request::post(HOST, "/fixed", &vec![0; 64 * MIB]).encode()).unwrap();
    client.wait(LIMIT, |client| client.has_ended(upload).then_some(Ok(()))).unwrap();
    let until = Instant::now() + DISCARD_TIMEOUT + Duration::from_secs(2);
    while Instant::now() < until {
        let before = client.pending(upload);
        client.wait(LIMIT, |client| (client.pending(upload) < before).then_some(Ok(()))).unwrap();
        std::thread::sleep(Duration::from_secs(1));
    }
    assert_eq!(fixed(&mut client).unwrap(), 200);
    assert_eq!((client.status(upload), client.go_away()), (200, None));
}

/// Chromium would wait for as long as the connection is open.
#[test]
fn an_upload_that_is_stopped_ends_the_connection_after_its_other_requests() {
    let site = Site::new(settings(1));
    let mut client = site.connect();
    let (other, mut server, _) = site.begin(&mut client, &Request::get(HOST, "/"));
    let upload = client.send(Request::post(HOST, "/fixed", &vec![0; 16 * MIB]).encode()).unwrap();
    client.wait(LIMIT, |client| client.has_ended(upload).then_some(Ok(()))).unwrap();
    assert!(client.pending(upload) > 0);
    std::thread::sleep(DISCARD_TIMEOUT + Duration::from_secs(2));
    client.wait(LIMIT, |client| client.go_away().map(Ok)).unwrap();
    assert_eq!(client.status(upload), 200);
    server.send(OK);
    assert_eq!(client.status(other), 200);
    let error = end_of(&mut client);
    assert!(
        matches!(&error, ConnectionError::ApplicationClosed(close) if close.error_code.into_inner() == 0x100),
        "{error}"
    );
}
