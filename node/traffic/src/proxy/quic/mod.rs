//! The clients of HTTP/3.
//!
//! ```text
//! sockets --> Network --the own packets--> Endpoint --> Connection --> requests
//!                '--> other workers, other nodes
//! ```
//!
//! A connection has no socket of its own. Its packets and its requests only wake it, and it sends at the end of the
//! turn, so the frames of many streams share packets, and the packets of many clients a system call.
//!
//! The frames are our own, on `quinn-proto`. That library has no I/O, so it runs in the workers' loops, though it
//! allocates for each request. The TLS library makes the handshake, so certificates and tickets exist once. A
//! connection ID is one block of AES that names a node, a process and a worker. Whoever receives a packet passes it to
//! that owner, or resets the client if the owner is gone. So upgrades, moves and `spread` are one case, and need
//! neither eBPF nor a table of connections.

pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod endpoint;
mod neighbours;
pub(crate) mod network;
pub(crate) mod ports;
pub(crate) mod stack;
mod stream;
