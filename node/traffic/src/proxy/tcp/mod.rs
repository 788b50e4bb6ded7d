//! The clients of TCP and Unix sockets.
//!
//! Each is a `Connection` (connection.rs), which passes through these stages. Each stage is a type that owns its data:
//!
//! | stage | job |
//! |---|---|
//! | handshake.rs | PROXY protocol header, routing by server name, TLS with the client |
//! | connecting.rs | waits for an `Upstream`: selection, queue, connect, retries, TLS with the server |
//! | relay/ | moves bytes both ways: copied, spliced, or through TLS and the HTTP filter |
//! | http1/, http2/ | drive an exchange for each request, where a service balances by request |
//! | local_response.rs | responds without a server |
//! | closing.rs | lets the client receive the last bytes before its socket is closed |

pub(crate) mod client;
mod closing;
mod connecting;
pub(crate) mod connection;
mod handshake;
mod head_deadline;
mod http1;
mod http2;
mod local_response;
mod metered_filter;
mod relay;
pub(crate) mod sweep;
