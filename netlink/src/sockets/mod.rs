//! Sockets.
//!
//! - The data path: [`stream`] for TCP and Unix sockets, [`udp`] for datagrams, [`frames`] for whole Ethernet frames.
//! - Virtual addresses: [`capture`] receives VRRP and CARP, [`advert`] and [`announce`] send.
//! - All sockets of the host: [`flows`] lists and closes connections, [`occupant`] names the program that has a port.

pub mod advert;
pub mod announce;
pub mod capture;
pub mod flows;
pub mod frames;
pub mod occupant;
pub mod stream;
pub mod udp;
