//! The lowest layer, which knows nothing of the cluster: the process, its secrets, and the API's server.

pub mod age;
pub mod api;
pub(crate) mod beat;
pub mod costly;
pub mod exit;
pub mod http_client;
pub mod process;
pub mod secrets;
pub(crate) mod task;
pub mod version;
