//! Sessions against each other in memory, and against the library's own blocking stream.

mod acme;
mod contexts;
mod flaws;
mod hello;
mod kept;
mod keys;
pub(crate) mod pki;
mod sessions;
mod staple;
mod tickets;
mod trust;

use std::path::PathBuf;
use std::sync::Arc;

use cygnet_config::model::{TlsConnect, TlsListen};

use super::{ClientContext, Handshake, ReadOutcome, Scratch, ServerContext, Session, TicketKeys, TlsError};

/// A session with buffers of its own, as if on another machine than its peer.
pub(crate) struct End {
    pub(crate) session: Session,
    scratch: Scratch,
}

impl End {
    fn new(session: Session) -> Self {
        Self { session, scratch: Scratch::new() }
    }

    fn give(&mut self, bytes: &[u8]) {
        self.scratch.space()[..bytes.len()].copy_from_slice(bytes);
        self.scratch.filled(bytes.len());
    }

    fn handshake(&mut self, bytes: &[u8]) -> Result<Handshake, TlsError> {
        self.give(bytes);
        self.session.handshake(&mut self.scratch)
    }

    /// The octets that the session wants to send.
    fn sent(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.scratch.output)
    }

    fn write(&mut self, plain: &[u8]) -> Vec<u8> {
        self.session.write(&mut self.scratch, plain).unwrap();
        self.sent()
    }

    /// The plain bytes of these octets from the wire, in pieces of `piece`.
    fn read(&mut self, bytes: &[u8], piece: usize) -> (Vec<u8>, Result<ReadOutcome, TlsError>) {
        self.give(bytes);
        let mut all = Vec::new();
        let mut plain = vec![0; piece];
        loop {
            match self.session.read(&mut self.scratch, &mut plain) {
                Ok(ReadOutcome::Bytes(length)) => all.extend_from_slice(&plain[..length]),
                end => return (all, end),
            }
        }
    }

    fn plain(&mut self, bytes: &[u8]) -> Vec<u8> {
        let (plain, end) = self.read(bytes, 65_536);
        assert_eq!(end, Ok(ReadOutcome::NeedsInput));
        plain
    }
}

fn server(listen: &TlsListen) -> ServerContext {
    server_with(listen, &Arc::new(TicketKeys::random().unwrap()))
}

fn server_with(listen: &TlsListen, keys: &Arc<TicketKeys>) -> ServerContext {
    let (context, problems) = ServerContext::new(listen, keys, &Arc::default()).unwrap();
    assert!(problems.is_empty(), "{problems:?}");
    context
}

fn client(authorities: PathBuf) -> ClientContext {
    ClientContext::new(&TlsConnect { authorities: Some(authorities), ..TlsConnect::default() }).unwrap()
}

/// The two sides, before the first byte.
fn ends(client: &ClientContext, server: &ServerContext, name: &str) -> (End, End) {
    let client = Session::connect(client, Some(name)).unwrap();
    (End::new(client), End::new(Session::accept(server).unwrap()))
}

/// The result of a handshake for the client, and for the server.
type Outcomes = (Result<(), TlsError>, Result<(), TlsError>);

/// Exchanges flights until both sides are done, or one fails; then the other gets its alert.
fn shake(client: &mut End, server: &mut End) -> Outcomes {
    let (mut there, mut here) = (Ok(Handshake::NeedsInput), Ok(Handshake::NeedsInput));
    let mut to_client = Vec::new();
    for _ in 0..10 {
        if here.is_ok() {
            here = client.handshake(&to_client);
        }
        let to_server = client.sent();
        if there.is_ok() {
            there = server.handshake(&to_server);
        }
        to_client = server.sent();
        let over = |side: &Result<Handshake, _>| !matches!(side, Ok(Handshake::NeedsInput));
        if over(&here) && over(&there) {
            break;
        }
    }
    // In TLS 1.3 the client is done before the server refuses it, and learns of that from the alert.
    if here.is_ok() && there.is_err() && !to_client.is_empty() {
        here = client.read(&to_client, 100).1.map(|_| Handshake::Done);
    }
    (here.map(|_| ()), there.map(|_| ()))
}

/// A handshake in which the client offers this ALPN protocol.
pub(crate) fn offering(
    client: &ClientContext,
    server: &ServerContext,
    name: &str,
    alpn: &[u8],
) -> ((End, End), Outcomes) {
    let client = Session::connect_offering(client, Some(name), Some(alpn)).unwrap();
    let mut ends = (End::new(client), End::new(Session::accept(server).unwrap()));
    let outcome = shake(&mut ends.0, &mut ends.1);
    (ends, outcome)
}

/// Two sessions after their handshake.
pub(crate) fn agreed(client: &ClientContext, server: &ServerContext, name: &str) -> (End, End) {
    let (mut client, mut server) = ends(client, server, name);
    assert_eq!(shake(&mut client, &mut server), (Ok(()), Ok(())));
    (client, server)
}

/// A server on a real stream: makes a handshake, and sends one octet. Returns whether the session was
/// resumed, or why there is none.
fn serve_one_octet(end: &mut End, mut stream: std::os::unix::net::UnixStream) -> Result<bool, TlsError> {
    use std::io::{Read, Write};
    loop {
        let length = stream.read(end.scratch.space()).unwrap();
        assert!(length > 0, "the client left in the handshake");
        end.scratch.filled(length);
        let outcome = end.session.handshake(&mut end.scratch);
        let out = end.sent();
        stream.write_all(&out).unwrap();
        if outcome? == Handshake::Done {
            let last = end.write(b"!");
            stream.write_all(&last).unwrap();
            return Ok(end.session.info().resumed);
        }
    }
}
