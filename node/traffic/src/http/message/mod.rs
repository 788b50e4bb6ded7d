//! Single requests and responses, for services that balance by request.
//!
//! [`Filter`](super::Filter) passes the bytes of one connection through. Here each message is taken apart into a
//! head, plain data and trailers, and put together again for another connection, which may have another version of
//! HTTP. Both use the same parsers, and so refuse the same messages.

mod body;
mod checked;
pub mod cookie;
mod fields;
mod negotiate;
mod request;
mod response;

pub use body::{BodyDecoder, BodyLength, check_trailers, write_chunk, write_last_chunk};
pub use checked::CheckedHeaders;
pub use fields::{Field, fields, write_trailers};
pub use negotiate::{is_login_handshake, offers_connection_login};
pub use request::{ParsedRequest, RequestChanges, RequestFacts, RequestReader};
pub use response::{FileHeader, ParsedResponse, ResponseFacts, ResponseReader};

/// A piece of a message. A head is followed by any amount of data and one end; an interim head by another head.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    Head(ParsedResponse<'a>),
    /// Bytes of the body, without chunk framing.
    Data(&'a [u8]),
    /// The end, with the trailer's field lines.
    End(&'a [u8]),
}

#[cfg(test)]
mod tests;
