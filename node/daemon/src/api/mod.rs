//! The API: JSON over HTTP on a Unix socket. [`router()`] calls a [`NodeApi`]; [`bind`] and [`serve`] own the
//! socket.
//!
//! Everybody who may open the socket may change the cluster, unless the node file defines [`roles`]. Other
//! machines use [`serve_remote`], over TLS with certificates on both sides.

pub(crate) mod accounts;
pub(crate) mod audit;
mod browser;
pub(crate) mod node_api;
pub(crate) mod pool;
mod remote;
pub mod roles;
pub mod router;
mod socket;
#[cfg(test)]
mod tests;
pub mod types;

pub use node_api::NodeApi;

pub use pool::CONNECTION_TIME_MAX;
pub use remote::{REMOTE_CONNECTIONS_MAX, serve_remote};
pub use router::known_server;
pub use router::{BODY_BYTES_MAX, REQUEST_TIME_MAX, router};
pub use socket::{CONNECTIONS_MAX, admit, bind, serve};
