//! System calls and netlink messages that all other layers need.

pub(crate) mod dump;
pub(crate) mod sys;
