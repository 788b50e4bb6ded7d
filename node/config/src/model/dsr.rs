//! The settings of `[service.dsr]`.

use std::fmt;
use std::net::Ipv4Addr;

/// Direct server return: request frames are forwarded to the servers, which respond directly to the clients (docs/reference/pen-compatibility.md).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Direct {
    /// The service address. Every server has it without announcing it by ARP, and no node has it on an interface.
    pub address: Ipv4Addr,
    /// The service port; `None` for all ports.
    pub port: Option<u16>,
    /// The node and interface that reply to ARP requests for the address.
    pub binding: DsrBinding,
    /// The access list of unused addresses on which a tarpit runs.
    pub tarpit: Option<String>,
}

/// Selects the node and interface that serve a DSR address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DsrBinding {
    /// The holder of this virtual address, on the interface of that address.
    Vip(String),
    /// A standalone node, on this interface.
    Interface(String),
}

impl fmt::Display for Direct {
    /// `192.0.2.80:53`, or the address alone for all ports.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => write!(out, "{}:{port}", self.address),
            None => self.address.fmt(out),
        }
    }
}
