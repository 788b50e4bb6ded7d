//! A client and a server that a test drives in the same way, whichever version of HTTP each speaks.

use std::path::PathBuf;

use cygnet_config::parse_cluster;
use serde_json::Value;
use tempfile::TempDir;

use super::super::visibility::logged;
use super::*;

/// A site with a log and one server, and the versions on its two sides.
pub(super) struct Pair {
    pub(super) stand: Stand,
    pub(super) origin: Origin,
    /// The server of the service `sso`, which exists if the keys name it.
    pub(super) sso: Origin,
    pub(super) is_client_http2: bool,
    pub(super) is_server_http2: bool,
    log: (TempDir, PathBuf),
}

/// Runs `situation` for all four pairs at once. `keys` are further ones of the site.
pub(super) fn for_each_pair(keys: &str, situation: impl Fn(&Pair) + Sync) {
    std::thread::scope(|scope| {
        for (client, server) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let situation = &situation;
            let thread = std::thread::Builder::new().name(format!("HTTP/{client} to HTTP/{server}"));
            thread
                .spawn_scoped(scope, move || situation(&Pair::new(keys, client == 2, server == 2)))
                .unwrap();
        }
    });
}

impl Pair {
    pub(super) fn new(keys: &str, is_client_http2: bool, is_server_http2: bool) -> Self {
        let ((mut stand, [origin, sso]), folder) = (balancer(), tempfile::tempdir().unwrap());
        let file = folder.path().join("log");
        let mut text = format!(
            "[[site]]\nnames = ['h']\nlisten = ['{}']\ntls = false\nlog = {file:?}\n{keys}\n\
             server = [{{ name = 's', address = '{}', http2 = {is_server_http2} }}]",
            stand.listen,
            origin.address()
        );
        if keys.contains("'sso'") {
            text += &format!(
                "\n[[service]]\nname = 'sso'\nservers = ['{}']\nhttp.balance = 'request'",
                sso.address()
            );
        }
        stand.config = parse_cluster(&text, "cluster.toml").unwrap();
        stand.apply();
        Self { stand, origin, sso, is_client_http2, is_server_http2, log: (folder, file) }
    }

    /// A new client that has sent this head. Only a POST has a body.
    pub(super) fn request(&self, head: &str) -> Party {
        if self.is_client_http2 {
            let mut client = Client::connect(&self.stand);
            let stream = client.request(head);
            Party::Client(client, stream)
        } else {
            Party::Http1(self.stand.client(head))
        }
    }

    /// The server's end of a new connection, and the head of its first request in lower case.
    pub(super) fn accept(&self) -> (Party, String) {
        let mut peer = self.origin.accept();
        if self.is_server_http2 {
            let mut server = Server::new(peer);
            let (stream, head) = server.accept();
            (Party::Server(server, stream), head.to_lowercase())
        } else {
            let head = peer.head().head.to_lowercase();
            (Party::Http1(peer), head)
        }
    }

    pub(super) fn logged(&self, count: usize) -> Vec<Value> {
        logged(&self.log.1, count)
    }

    /// Waits until no request counts against the server's `max`.
    pub(super) fn expect_free_server(&self) {
        wait_for("a free server", || self.stand.server_stats(0).connections == 0);
    }
}

/// One end of one request. All bodies are of unknown length.
pub(super) enum Party {
    Http1(Peer),
    Client(Client, Stream),
    Server(Server, Served),
}

impl Party {
    fn pump(&mut self) {
        match self {
            Self::Http1(_) => {}
            Self::Client(client, _) => _ = client.pump(),
            Self::Server(server, _) => _ = server.pump(),
        }
    }

    /// Sends the head of a response with further header `lines`.
    pub(super) fn respond(&mut self, status: u16, lines: &str) {
        let framing = if status < 200 { "" } else { "Transfer-Encoding: chunked\r\n" };
        let head = format!("HTTP/1.1 {status} X\r\n{lines}{framing}\r\n");
        match self {
            Self::Http1(peer) => peer.send(&head),
            Self::Client(..) => panic!("a client sends no response"),
            Self::Server(_, stream) => stream.send_head(head.as_bytes(), false).unwrap(),
        }
        self.pump();
    }

    pub(super) fn send(&mut self, data: &str) {
        match self {
            Self::Http1(peer) => peer.send(&format!("{:x}\r\n{data}\r\n", data.len())),
            Self::Client(_, stream) => stream.send_data(data, false),
            Self::Server(_, stream) => stream.send_data(data, false),
        }
        self.pump();
    }

    pub(super) fn end(&mut self, trailers: &str) {
        match self {
            Self::Http1(peer) => peer.send(&format!("0\r\n{trailers}\r\n")),
            Self::Client(_, stream) => stream.send_trailers(trailers.as_bytes()).unwrap(),
            Self::Server(_, stream) => stream.send_end(trailers.as_bytes()),
        }
        self.pump();
    }

    /// The next head of the response.
    pub(super) fn head(&mut self) -> Message {
        match self {
            Self::Http1(peer) => peer.head(),
            Self::Client(client, stream) => client.head(stream).unwrap(),
            Self::Server(..) => panic!("a server gets no response"),
        }
    }

    /// The next piece of the body.
    pub(super) fn data(&mut self) -> String {
        match self {
            Self::Http1(peer) => peer.chunk(),
            Self::Client(client, stream) => client.body(stream, 1).0,
            Self::Server(server, stream) => server.body(stream, 1).0,
        }
    }

    /// The rest of a complete body, and its trailer in lower case.
    pub(super) fn rest(&mut self) -> (String, String) {
        let (data, end) = match self {
            Self::Http1(peer) => {
                let data =
                    std::iter::repeat_with(|| peer.chunk()).take_while(|data| !data.is_empty()).collect();
                return (data, peer.lines().to_lowercase());
            }
            Self::Client(client, stream) => client.whole_body(stream),
            Self::Server(server, stream) => server.whole_body(stream),
        };
        match end.unwrap() {
            Body::Trailers(lines) => (data, text(lines)),
            Body::More | Body::End => (data, String::new()),
        }
    }

    /// Waits until the proxy has given the request up, without completing a message.
    pub(super) fn expect_abort(&mut self) {
        match self {
            Self::Http1(peer) => peer.expect_end(),
            Self::Client(client, stream) => client.until("a reset", |_| stream.is_cancelled().then_some(())),
            Self::Server(server, stream) => server.until("a reset", |_| stream.is_cancelled().then_some(())),
        }
    }

    /// Closes the connection as a program does that ends: with a FIN, because it has read its input.
    pub(super) fn close(mut self) {
        self.pump();
    }
}
