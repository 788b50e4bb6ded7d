//! The interface to the kernel: bytes and system calls, no policy. `cygnet-ha` decides which node is active.
//!
//! This is the only crate of the workspace with `unsafe`; each block says why it is sound.
//!
//! - Packets: [`wire`] parses and writes them, [`capture`] receives VRRP and CARP, [`advert`] and
//!   [`announce`] send, [`frames`] forwards whole Ethernet frames, [`pcap`] reads recorded ones.
//! - Network configuration: [`kernel`] watches and changes links, addresses and routes; [`routes`] keeps those of
//!   virtual addresses; [`rehearsal`] predicts whether it accepts them; [`source`] chooses source addresses;
//!   [`virtual_mac`] creates the link for the MAC of a virtual router; [`steer`] forwards
//!   connections of a moving address; [`flows`] lists and closes them.
//! - Services without a proxy: [`forward`] has the kernel forward connections to their servers; [`conntrack`] lists
//!   them, and reports their events.
//! - One address on all nodes: [`spread`] sends each packet to the node that has its connection.
//! - The path of clients: [`probes`] traces a packet through the host's firewalls and routing.
//! - The death of a node: [`guard`] removes its addresses; [`descriptors`] has the kernel close its sockets
//!   in the right order.
//! - Data path: [`socket`] for TCP and Unix sockets, [`udp`] for datagrams, [`ssl`] and [`resumption`] for
//!   functions of the TLS library that the `openssl` crate lacks.
//! - Messages: [`occupant`] names the program that has a port, [`privilege`] a capability that is missing.
//! - The process: [`process`] for daemons, [`account`] for users, [`limits`] and [`scheduling`];
//!   [`output`] writes the log without blocking, [`journal`] adds priorities; [`succession`] hands over to a new
//!   process.

pub mod account;
pub mod advert;
pub mod announce;
pub mod capture;
pub mod conntrack;
pub mod descriptors;
mod dump;
pub mod flows;
pub mod forward;
pub mod frames;
pub mod guard;
pub mod heap;
pub mod journal;
pub mod kernel;
pub mod limits;
mod netfilter;
mod nflog;
mod nft;
pub mod occupant;
pub mod output;
pub mod pcap;
pub mod privilege;
pub mod probes;
pub mod process;
pub mod rehearsal;
pub mod resumption;
pub mod routes;
pub mod scheduling;
pub mod socket;
pub mod source;
pub mod spread;
pub mod ssl;
pub mod steer;
pub mod succession;
mod sys;
#[cfg(test)]
mod testns;
pub mod udp;
pub mod virtual_mac;
pub mod wire;
