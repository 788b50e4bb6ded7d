//! The protocol between an old and a new process of a node: its messages, their channel, and a pure machine for each side.

pub mod channel;
pub mod message;
pub mod predecessor_machine;
pub mod successor_machine;
