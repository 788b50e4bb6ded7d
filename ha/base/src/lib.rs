//! Types that the replicated log, the elections, the configuration and the data path all use.
//!
//! This crate knows none of them, so the data path depends neither on Raft nor on the elections.

pub mod authority;
pub mod clock;
pub mod coverage;
pub mod events;
pub mod limits;
pub mod names;
pub mod release;
pub mod resolved;
pub mod secrets;
pub mod time;
pub mod vip;
