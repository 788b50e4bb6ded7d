//! The interface to the kernel: bytes and system calls, no policy. `cygnet-ha` decides which node is active.
//!
//! This is the only crate of the workspace with `unsafe`; each block says why it is sound.
//!
//! The layers, the lowest first. Each imports only those before it.
//!
//! | layer | content |
//! |---|---|
//! | [`wire`] | packets and capture files, without I/O |
//! | `base` | system calls and netlink messages |
//! | [`tls`] | bindings to the TLS library |
//! | [`process`] | users, limits, scheduling, the log and atomic writes |
//! | [`sockets`] | stream, datagram and raw sockets |
//! | [`network`] | links, addresses and routes |
//! | [`netfilter`] | nf_tables rules and connection tracking |
//! | [`guard`] | the process that removes the addresses of a dead node |

mod base;
pub mod guard;
pub mod netfilter;
pub mod network;
pub mod process;
pub mod sockets;
#[cfg(test)]
mod testns;
pub mod tls;
pub mod wire;
