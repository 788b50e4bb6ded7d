//! HTTP/1 on both sides of an exchange. A connection carries one exchange at a time.

mod client;
mod server;
mod writer;

pub(in crate::proxy) use client::{Http1Client, Next};
pub(super) use server::Http1Server;
