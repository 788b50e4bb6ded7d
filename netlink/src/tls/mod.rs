//! Functions of the TLS library that the `openssl` crate lacks, or has only as `unsafe`.

pub mod resumption;
pub mod ssl;
