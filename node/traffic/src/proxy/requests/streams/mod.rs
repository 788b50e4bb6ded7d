//! The requests of a client that multiplexes them over one connection.

pub(crate) mod request;
mod upload;
mod writer;
