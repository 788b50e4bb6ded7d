//! The changes of a node or a cluster that involve several features.

pub mod backup;
pub mod configuration;
pub mod drain;
pub mod drill;
pub mod joining;
pub mod reconciler;
pub mod switchover;
pub mod upgrade;
