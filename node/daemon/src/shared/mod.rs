//! The state that all features read: the replicated and the running configuration, the host's network, and the view of
//! the cluster. `context` has the handles to it.

pub mod ability;
pub mod context;
pub(crate) mod deferred;
pub mod drained_machines;
pub mod lifecycle;
pub mod meter;
pub mod network;
pub mod observer;
pub mod parsed;
pub mod peer;
pub mod replica;
pub mod running;
pub mod saved_file;
pub mod state_files;
pub mod sync_groups;
pub(crate) mod tasks;
pub mod upgrade_protocol;
pub mod view;
