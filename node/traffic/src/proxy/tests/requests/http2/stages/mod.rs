//! The optional stages of a request, for all four pairs of versions.

mod authentication;
mod bans;
mod buffering;
mod compression;
mod edits;
mod file_headers;
mod files;
mod listings;
mod ntlm;
mod policies;
mod restrictions;

use super::pairs::{Pair, Party, for_each_pair};
use super::*;

/// A head with further header lines, separated by `|`.
fn head(line: &str, headers: &str) -> String {
    let headers: String = headers.split_terminator('|').flat_map(|header| [header, "\r\n"]).collect();
    format!("{line} HTTP/1.1\r\nHost: h\r\n{headers}\r\n")
}

/// Text in which no two blocks are alike.
fn numbers(length: usize) -> String {
    (0..).flat_map(|number| format!("{number} ").into_bytes()).take(length).map(char::from).collect()
}

/// The next piece of a body of unknown length; empty at its end.
fn piece(party: &mut Party) -> Vec<u8> {
    let mut data = Vec::new();
    let mut read = |stream: &mut dyn Receives| {
        let next = stream.read_body(&mut data).unwrap();
        stream.release();
        (next != Body::More || !data.is_empty()).then_some(())
    };
    match party {
        Party::Http1(peer) => {
            data = vec![0; usize::from_str_radix(peer.line().trim_end(), 16).unwrap()];
            peer.0.read_exact(&mut data).unwrap();
            assert_eq!(peer.line(), "\r\n");
        }
        Party::Client(client, stream) => client.until("data", |_| read(stream)),
        Party::Server(server, stream) => server.until("data", |_| read(stream)),
    }
    data
}

/// A body with a `Content-Length`.
fn sized_body(party: &mut Party, length: usize) -> String {
    if let Party::Http1(peer) = party { peer.bytes(length) } else { party.rest().0 }
}

/// The response to a request that needs no server, or whose server has responded.
fn response(client: &mut Party) -> Message {
    let head = client.head();
    let body = head.header("content-length").map(|length| sized_body(client, length.parse().unwrap()));
    Message { body: body.unwrap_or_default(), ..head }
}

/// Passes a request over a new connection. Returns the heads that the server and the client get, in lower case.
fn heads(pair: &Pair, request: &str, status: u16, headers: &str) -> (String, String) {
    let mut client = pair.request(request);
    let (mut server, received) = pair.accept();
    if let Party::Server(server, _) = &mut server {
        server.session.get().go_away(Time::ZERO);
    }
    let lines: String = headers.split_terminator('|').flat_map(|header| [header, "\r\n"]).collect();
    server.respond(status, &format!("{lines}Connection: close\r\n"));
    (received, client.head().head.to_lowercase())
}

/// Each text between `|` must be in the head, or with a leading `!` must not.
#[track_caller]
fn expect(head: &str, texts: &str) {
    for text in texts.split('|') {
        let is_there = head.to_lowercase().contains(text.trim_start_matches('!'));
        assert_eq!(is_there, !text.starts_with('!'), "{text} in {head}");
    }
}
