//! Derives the settings of a new node from the machine's network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use cygnet_netlink::network::kernel::{Address, Kernel, Snapshot};

use crate::Session;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::shared::network::address_check::is_in_network;

/// The port between the nodes, unless the operator names another.
pub(super) const CLUSTER_PORT: u16 = 7300;

pub(super) struct Network(Snapshot);

impl Network {
    pub(super) fn read(session: &Session<'_>) -> Result<Self, ApiError> {
        let snapshot = session.client.block_on(async { Kernel::connect()?.snapshot().await });
        let failed =
            |error| ApiError::new(ErrorCode::Error, format!("cannot read the interfaces: {error}"), "");
        snapshot.map(Self).map_err(failed)
    }

    /// The machine's addresses, without those that Cygnet has added.
    pub(super) fn own_addresses(&self) -> Vec<IpAddr> {
        self.lasting().map(|own| own.address).collect()
    }

    pub(super) fn has(&self, address: IpAddr) -> bool {
        self.0.addresses.iter().any(|own| own.address == address)
    }

    fn lasting(&self) -> impl Iterator<Item = &Address> {
        self.0.addresses.iter().filter(|own| own.global && !own.temporary && !own.ours)
    }

    /// The interface for a virtual address, and the machine's own address there.
    pub(super) fn beside(&self, vip: IpAddr, named: Option<&str>) -> Result<(String, IpAddr), ApiError> {
        let is_near = |own: &Address| is_in_network(vip, own);
        let all = self.lasting().filter_map(|own| Some((&self.0.link_at(own.interface)?.name, own)));
        let all: Vec<_> = all.collect();
        let fitting = all.iter().filter(|(interface, own)| named.map_or(is_near(own), |it| it == *interface));
        let best = fitting.min_by_key(|(_, own)| (!is_near(own), own.address.is_ipv4() != vip.is_ipv4()));
        if let Some((interface, own)) = best {
            return Ok(((*interface).clone(), own.address));
        }
        let shown: Vec<_> =
            all.iter().map(|(name, own)| format!("{}/{} on {name}", own.address, own.prefix)).collect();
        let (error, remedy) = match named {
            Some(name) => (format!("this machine has no address on {name}"), "correct --interface"),
            None => (format!("{vip} is in no network of this machine"), "correct it, or add --interface"),
        };
        Err(ApiError::new(
            ErrorCode::Refused,
            error,
            format!("{remedy}; the machine has {}", shown.join(", ")),
        ))
    }
}

/// This machine's address on the route to a member, with the member's port. Sends nothing.
pub(super) fn address_towards(member: SocketAddr) -> Result<SocketAddr, ApiError> {
    let any = if member.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let own = UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect(member).and_then(|()| socket.local_addr()));
    own.map(|own| SocketAddr::new(own.ip(), member.port())).map_err(|error| {
        ApiError::new(ErrorCode::Unreachable, format!("cannot reach {member}: {error}"), "see `ip route`")
    })
}
