//! The verdict from what clients get.

pub(crate) mod saved;
