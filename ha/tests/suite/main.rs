//! External tests of elections, log and state: whole drivers in network namespaces, and arbitrary input.

mod link_any_bytes;
mod move_any_bytes;
mod state_any_bytes;
mod vip;
mod watch_any_bytes;
