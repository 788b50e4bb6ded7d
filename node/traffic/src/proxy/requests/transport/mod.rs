//! The server's side of an exchange, with one implementation for each protocol.

pub(super) mod http1;
pub(super) mod http2;
