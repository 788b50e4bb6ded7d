//! HTTP/2 (RFC 9113) without sockets. `docs/reference/http2.md` states the limits that clients can meet.
//!
//! ```text
//!           bytes                       HTTP/1.1 heads, data, trailers                       bytes
//! client <---------> ServerSession <--- ServerStream ---> request <--- Stream ---> ClientSession <---------> server
//! ```
//!
//! Towards clients the frames are our own (server/), and towards servers those of the `h2` crate (client/). Heads enter
//! and leave as HTTP/1.1 text. So one parser checks the requests of both versions against smuggling, and the rules see no
//! difference.
//!
//! `h2` and its types took a third of a request's time. Our session parses in the worker's buffer, and borrows its
//! other buffers, so an idle client has none. `h2` runs over memory buffers, and is the oracle of a differential
//! fuzzer. Only the windows of streams close, never that of the connection, so a request that waits blocks no other.
//! One atomic counter bounds the bodies of all workers, and the growth of their windows.

mod body;
mod client;
mod error;
pub(crate) mod floods;
mod frame;
pub(crate) mod head;
pub(crate) mod hpack;
mod server;
mod wakeups;

pub use client::{ClientSession, Stream};
pub use error::Error;
pub use server::{BufferPool, KEPT_WHEN_IDLE, Request, ServerSession, ServerStream};
pub use wakeups::Wakeups;

pub use crate::http::stream::{Body, Reset};

/// The state of a session after it has advanced. In each of them, the output has to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// All input is processed, and nothing more can be sent.
    Idle,
    /// Work is left. Advance again once the output is sent.
    More,
    /// The connection has ended with GOAWAY.
    Closed,
    Failed(Error),
}

/// The output of a session after which further data has to wait, bytes.
const OUTPUT_MAX: usize = 128 * 1024;

/// The framing lines for a message that has no length in HTTP/2.
const CHUNKED: &[u8] = b"transfer-encoding: chunked\r\n";
const EMPTY: &[u8] = b"content-length: 0\r\n";

/// The protocol's name in ALPN.
pub const ALPN: &[u8] = b"h2";

/// The most concurrent streams of a connection to a server.
const STREAMS_MAX: u32 = 100;

/// The first bytes of a client (RFC 9113 section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Whether a client's first line is that of the preface. The line is `earlier`, followed by the start of `input`.
#[must_use]
pub fn starts_with_preface(earlier: &[u8], input: &[u8]) -> bool {
    let line = &PREFACE[..b"PRI * HTTP/2.0\r\n".len()];
    line.strip_prefix(earlier).is_some_and(|rest| input.starts_with(rest))
}

#[cfg(test)]
pub(crate) mod tests;
