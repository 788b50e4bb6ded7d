//! Traffic: which clients a service permits, which server each gets, and the bytes between them.
//!
//! Each module uses only those before it:
//!
//! | module | |
//! |---|---|
//! | [`text_map`], [`challenges`], [`tls`] | tables of paths and of ACME tokens; TLS as a state machine: bytes in, bytes out |
//! | [`hash`], [`access`], [`clients`] | access lists, countries and passwords; sticky clients and their rates |
//! | [`ending`], [`outcome`] | how a connection or request ends, and what its client has got |
//! | [`failures`] | the last failures of each client |
//! | [`http`] | HTTP/1 as a state machine, and the rules for requests |
//! | [`http2`] | HTTP/2 as a state machine, with heads in the form of HTTP/1.1 |
//! | [`http3`] | the same for HTTP/3, and the steering of its packets between workers and nodes |
//! | [`observer`] | the trait by which Pen's front end observes connections |
//! | [`availability`] | the state machine of a server's failures |
//! | [`plan`] | the configuration, compiled for this node and swapped as a whole |
//! | [`balance`] | choosing a server |
//! | [`log`] | a line for each connection or request |
//! | [`proxy`] | listeners, workers, moving bytes |
//! | [`health`] | health checks of the servers |

#![allow(
    missing_docs,
    reason = "only Cygnet's own crates link this one: a name that says it all needs no comment"
)]

pub mod access;
pub mod availability;
pub mod balance;
pub mod challenges;
pub mod clients;
pub mod ending;
pub mod failures;
pub mod file_digests;
pub mod hash;
pub mod health;
pub mod http;
pub mod http2;
pub mod http3;
mod local_arc;
pub mod log;
pub mod observer;
pub mod outcome;
pub mod plan;
pub mod proxy;
pub mod text_map;
pub mod tls;
