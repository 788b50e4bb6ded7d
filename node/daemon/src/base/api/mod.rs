//! The API server: JSON over HTTP, on a Unix socket and over TLS. The routes belong to the features.
//!
//! A request passes these steps:
//!
//! 1. `socket` or `remote` identifies the caller, by its Unix credentials or its client certificate. `pool` limits the
//!    connections.
//! 2. `roles` checks the caller's permission. Without roles in the node file, the mode of the socket decides alone.
//! 3. `release` refuses a command of a distant release. `costly` takes heavy requests off the control threads, and limits those of readers.
//! 4. The feature's handler runs within [`respond`], which adds the timeout and the JSON envelope. A request that
//!    changes something uses [`command`] instead, so that `audit` records it.
//!
//! To add a route, write it in `routes.rs` of its feature, and describe it in docs/reference/api.md. A new feature adds its
//! router to `run/`.

pub(crate) mod accounts;
pub(crate) mod audit;
pub(crate) mod browser;
mod costly;
pub(crate) mod handler;
pub(crate) mod listen;
pub(crate) mod pool;
mod release;
mod remote;
pub mod roles;
mod socket;
#[cfg(test)]
mod tests;
pub mod types;

pub use audit::{AuditEntry, Command, command};
pub use handler::{ApiResult, BODY_BYTES_MAX, Body, Params, REQUEST_TIME_MAX, params, respond, router};
pub use pool::CONNECTION_TIME_MAX;
pub use release::RELEASE_HEADER;
pub use remote::{REMOTE_CONNECTIONS_MAX, serve_remote};
pub use socket::{CONNECTIONS_MAX, ShortPath, admit, bind, is_listening, serve};
