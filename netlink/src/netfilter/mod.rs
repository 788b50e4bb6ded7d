//! Netfilter: its protocols (`nfnetlink`, `nft`, `nflog` and [`conntrack`]), and the rules that are built on them.
//!
//! - [`steer`] forwards the connections of a moving address.
//! - [`forward`] has the kernel forward connections to their servers.
//! - [`spread`] sends each packet to the node that has its connection.
//! - [`probes`] traces a packet through the host's firewalls and routing.
//! - [`transparent`] delivers the servers' responses to a transparent proxy.
//! - [`tunnel`] carries the packets of `steer` and `spread` where the network does not.

pub mod conntrack;
pub mod forward;
mod nflog;
mod nfnetlink;
mod nft;
pub mod probes;
pub mod spread;
pub mod steer;
pub mod transparent;
pub mod tunnel;
