//! HTTP/3 (RFC 9114) without sockets. `docs/web/http3.md` states the limits.
//!
//! ```text
//!         packets               bytes of streams               HTTP/1.1 heads, data, trailers
//! client <-------> quinn-proto <----------------> Session <--- Stream ---> request
//! ```
//!
//! As in HTTP/2, heads enter and leave as HTTP/1.1 text. `steering/` leads each packet to the worker that has its connection.

mod control;
mod error;
mod frame;
mod output;
pub mod qpack;
mod request;
mod session;
pub mod steering;
mod stream;
mod window;

pub use control::UniReader;
pub use error::Error;
pub use request::{Head, RequestReader};
pub(crate) use session::{Accepted, Ending, Session};
pub(crate) use stream::Stream;

/// The window of each stream of a client, bytes. `quinn-proto` cannot change it later.
pub(crate) const STREAM_WINDOW: usize = 1024 * 1024;
/// The window of a connection, bytes. Its uploads get extra credit (`window.rs`).
pub(crate) const CONNECTION_WINDOW: usize = 64 * 1024;
/// The most unidirectional streams of a client. It needs three, and may add some that are ignored.
pub(crate) const CLIENT_STREAMS_MAX: u32 = 8;
