//! The API: JSON over HTTP on a Unix socket. [`router()`] calls a [`NodeApi`]; [`bind`] and [`serve`] own the
//! socket.
//!
//! Everybody who may open the socket may change the cluster, unless the node file defines [`roles`]. Other
//! machines use [`serve_remote`], over TLS with certificates on both sides.

mod api;
mod audit;
mod certificates;
mod configuration;
pub mod connections;
pub mod counts;
mod drain;
pub(crate) mod drill;
pub mod guard;
pub mod health;
pub mod hooks;
pub mod learnt;
pub mod load;
pub mod machines;
mod metrics;
mod page;
pub mod periods;
mod pool;
mod remote;
pub mod roles;
mod router;
mod socket;
pub mod status;
mod switchover;
pub mod trial;
pub mod types;
pub mod why;

#[cfg(test)]
pub(crate) mod tests;

pub use api::NodeApi;

pub use configuration::{nodes, not_too_much, objections};
pub use metrics::serve_metrics;
pub use pool::CONNECTION_TIME_MAX;
pub use remote::{REMOTE_CONNECTIONS_MAX, serve_remote};
pub use router::known_server;
pub use router::{BODY_BYTES_MAX, REQUEST_TIME_MAX, router};
pub use socket::{CONNECTIONS_MAX, admit, bind, serve};
