//! The process itself.
//!
//! - Its identity: [`daemon`] detaches it and drops privileges, [`account`] looks up users, [`privilege`] names a missing
//!   capability.
//! - Its resources: [`limits`], [`scheduling`] and [`heap`]. [`alarm`] wakes its threads.
//! - Its log: [`output`] writes without blocking, [`journal`] adds priorities.
//! - Its end: [`succession`] hands over to a new process, [`descriptors`] has the kernel close sockets in the right order.

pub mod account;
pub mod alarm;
pub mod atomic_file;
pub mod daemon;
pub mod descriptors;
pub mod heap;
pub mod journal;
pub mod limits;
pub mod output;
pub mod privilege;
pub mod scheduling;
pub mod succession;
