//! The drivers of HTTP/2: they move the bytes of [`crate::http2`] sessions, and join its streams to exchanges.
//!
//! | file | job |
//! |---|---|
//! | client.rs | the stage of a client's connection: input, output, timeouts, GOAWAY |
//! | request.rs, upload.rs, writer.rs | one of its streams, as the client's side of an exchange |
//! | sessions.rs | the connections to servers |
//! | server.rs | one of their streams, as the server's side of an exchange |
//!
//! Streams only queue frames and wake their session. The worker handles the wake-ups at the end of its turn, so the
//! frames of many streams share one TLS record and one `send`. Only a client's output of 64 KiB or more is sent earlier.

mod client;
mod request;
mod server;
mod sessions;
mod upload;
mod writer;

pub(in crate::proxy) use self::client::Http2Client;
pub(super) use self::server::Http2Server;
pub(in crate::proxy) use self::sessions::Sessions;
