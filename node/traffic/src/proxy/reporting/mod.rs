//! Reports clients to operators: their stage, the cause of their end, their failures, events and the access log.

pub(crate) mod access_log;
pub(crate) mod events;
pub(crate) mod failures;
pub(crate) mod lifecycle;
pub(crate) mod outcomes;
pub(crate) mod stage;
