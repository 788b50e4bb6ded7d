//! Links, addresses and routes (rtnetlink).
//!
//! [`kernel`] watches and changes them. [`routes`] keeps the routes of virtual addresses, and [`virtual_mac`] the link for
//! the MAC of a virtual router. [`rehearsal`] predicts whether the kernel accepts an address. [`source`] chooses source
//! addresses. [`neighbour`] tests whether a host on the link is alive. [`local_clients`] routes this host's programs to an
//! address that has moved away.

pub mod kernel;
pub mod local_clients;
pub mod neighbour;
pub(crate) mod policy;
pub mod rehearsal;
pub mod routes;
pub mod source;
pub mod virtual_mac;
