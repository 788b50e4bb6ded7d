//! Reads the addresses of a node from its kernel.
//!
//! Scenarios query each node many times a second. Through `ip` that costs as much as the balancers themselves.
//! The lab does not use Cygnet's own reader either, because it has to judge that one.

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
use rtnetlink::sys::{Socket, protocols::NETLINK_ROUTE};
use rustix::io::Errno;
use rustix::net::netdevice::index_to_name;

use crate::inside;

/// Linux gives loopback this index in each namespace.
const LOOPBACK: u32 = 1;

/// An address as a node's kernel knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldAddress {
    /// The interface.
    pub interface: String,
    /// The address.
    pub address: IpAddr,
}

/// An rtnetlink socket in a node. It keeps the node's namespace alive.
#[derive(Debug)]
pub(crate) struct Reader(Socket);

impl Reader {
    pub(crate) fn open(node: &str) -> Result<Self> {
        let runtime = inside::runtime(node)?;
        Ok(Self(runtime.block_on(runtime.spawn(async { Socket::new(NETLINK_ROUTE) }))??))
    }

    /// All addresses except those on loopback.
    pub(crate) fn read(&self) -> Result<Vec<HeldAddress>> {
        let mut held = Vec::new();
        for message in self.dump()?.iter().filter(|message| message.header.index != LOOPBACK) {
            // The links of a lab have no peer addresses, so this is the node's own.
            let address = message.attributes.iter().find_map(|attribute| match attribute {
                AddressAttribute::Address(address) => Some(*address),
                _ => None,
            });
            let interface = match index_to_name(&self.0, message.header.index) {
                // The link has gone since the dump, and its addresses with it.
                Err(Errno::NODEV) => continue,
                name => name?,
            };
            held.extend(address.map(|address| HeldAddress { interface, address }));
        }
        Ok(held)
    }

    fn dump(&self) -> Result<Vec<AddressMessage>> {
        let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetAddress(AddressMessage::default()));
        request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
        request.finalize();
        let mut bytes = vec![0; request.buffer_len()];
        request.serialize(&mut bytes);
        self.0.send(&bytes, 0)?;
        let mut all = Vec::new();
        loop {
            let (datagram, _) = self.0.recv_from_full()?;
            let mut rest = &datagram[..];
            while !rest.is_empty() {
                let response = NetlinkMessage::deserialize(rest).context("a bad list of addresses")?;
                rest = rest.get((response.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
                match response.payload {
                    NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(one)) => all.push(one),
                    NetlinkPayload::Done(_) => return Ok(all),
                    other => bail!("the kernel lists no addresses: {other:?}"),
                }
            }
        }
    }
}
