//! The clients of HTTP/3.
//!
//! ```text
//! sockets --> Network --the own packets--> Endpoint --> Connection --> requests
//!                '--> other workers, other nodes
//! ```
//!
//! A connection has no socket of its own. Its packets and its requests only wake it, and it sends at the end of the
//! turn, so the frames of many streams share packets, and the packets of many clients a system call.

pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod endpoint;
mod neighbours;
pub(crate) mod network;
pub(crate) mod ports;
pub(crate) mod stack;
mod stream;
