//! Reads a whole cluster file: runs the parsers of its tables, and the validation across them.

pub(crate) mod cluster;
mod rule_servers;
