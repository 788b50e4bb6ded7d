//! HTTP/2 (RFC 9113) without sockets, towards clients and servers. The frames are those of the `h2` crate, whose types
//! stay inside this module. `docs/reference/http2.md` states the limits.
//!
//! ```text
//!           bytes                    HTTP/1.1 heads, data, trailers                    bytes
//! client <---------> ServerSession <--- Stream ---> request <--- Stream ---> ClientSession <---------> server
//! ```
//!
//! Heads enter and leave as HTTP/1.1 text (heads.rs). So one parser checks the requests of both versions against
//! smuggling, and the rules see no difference.
//!
//! `h2` is written for an async runtime, but spawns no task and sets no timer. Here it reads and writes memory
//! (pipe.rs), and its wakers only note a token in the worker's [`Wakeups`]. A [`Stream`] works without access to its
//! session, so a request owns one as it would own a socket.

mod client;
mod error;
mod frames;
mod grpc;
mod heads;
mod link;
mod pipe;
mod receiver;
mod server;
mod stream;
mod wakeups;

pub use client::ClientSession;
pub use error::{Error, Reset};
pub use grpc::{GRPC_TRUNCATED, write_grpc_error};
pub use heads::Malformed;
pub use link::Progress;
pub use receiver::Body;
pub use server::{Request, ServerSession};
pub use stream::Stream;
pub use wakeups::Wakeups;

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
