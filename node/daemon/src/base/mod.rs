//! The lowest layer, which knows nothing of the cluster: the process, its files and secrets, and the API's server.

pub mod age;
pub mod api;
pub mod costly;
pub mod exit;
pub mod http_client;
pub mod process;
pub mod secrets;
pub mod state_file;
pub mod version;
