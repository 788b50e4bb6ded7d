//! Runs the real HAProxy or nginx, and then the Cygnet that `cygnet config import` has made of its file, through one script.
//! A difference that the import's report has not announced fails the test.

#![allow(clippy::unwrap_used, reason = "a panic in a helper fails the test, as one in the test itself does")]

mod client;
mod comparison;
mod generated;
mod haproxy;
mod nginx;
mod script;
mod servers;
