//! Long runs in the [lab](cygnet_lab): [`chaos`], the failure [`matrix`], the [comparison](matrix::compare) with peers,
//! and wrong [`settings`].
//!
//! The campaigns have a crate of their own so that `make demo` and `make test` need not compile them. Their servers and
//! probes are subcommands of `cygnet-lab`, which must be built into the same folder.

pub mod chaos;
#[cfg(test)]
mod manual;
pub mod matrix;
pub mod settings;
mod starvation;
