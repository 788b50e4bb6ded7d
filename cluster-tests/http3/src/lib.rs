//! A client of HTTP/3 for tests, campaigns and benchmarks.
//!
//! It has no thread or task of its own: a connection runs only while its owner waits on it, so a test can also play a client
//! that hangs. It repeats no request, and never falls back to TCP.

#![allow(missing_docs, reason = "the names of most items say it all")]

mod connection;
mod message;
#[path = "../../../node/traffic/src/http3/qpack/table.rs"]
mod table;
mod tls;

use std::{fmt, io};

pub use quinn_proto::{ConnectionError, StreamId};

pub use self::connection::Connection;
pub use self::message::{Request, Response, frame};
pub use self::tls::Connector;

#[derive(Debug)]
pub enum Error {
    Io(io::Error),
    Lost(ConnectionError),
    /// The server has reset the stream with this code.
    Reset(u64),
    /// The server has rejected the request, or has sent GOAWAY before. So it may be repeated on another connection.
    NotProcessed,
    /// The response is no valid HTTP/3.
    Malformed,
    Timeout,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Lost(error) => error.fmt(f),
            Self::Reset(code) => write!(f, "the stream was reset with code {code:#x}"),
            Self::NotProcessed => f.write_str("the request was not processed"),
            Self::Malformed => f.write_str("the response is malformed"),
            Self::Timeout => f.write_str("timeout"),
        }
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}
