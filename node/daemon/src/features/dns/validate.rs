//! Validates the addresses that DNS returns for a host name. An invalid result changes nothing: the servers keep their
//! addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use cygnet_base::resolved::ResolvedAddress;
use cygnet_config::model::PortRange;

/// This node's own addresses, to which no host name may lead.
#[derive(Clone, Debug, Default)]
pub struct OwnAddresses {
    /// The virtual addresses.
    pub virtual_addresses: BTreeSet<IpAddr>,
    /// The addresses on which services listen.
    pub listeners: BTreeSet<PortRange>,
}

/// Checks the addresses of a name. `is_own`: they are from this node's `/etc/hosts`. `ports`: the ports of the name's
/// servers.
///
/// # Errors
/// The reason why the addresses cannot be used.
pub(super) fn validate(
    resolved: &[ResolvedAddress],
    is_own: bool,
    ports: &[u16],
    known: &OwnAddresses,
) -> Result<(), String> {
    if resolved.is_empty() {
        return Err("it has no addresses".to_owned());
    }
    for entry in resolved {
        let address = entry.address.to_canonical();
        if let Some(kind) = unusable_kind(address, is_own) {
            return Err(format!("{address} is {kind}"));
        }
        if known.virtual_addresses.contains(&address) {
            return Err(format!("{address} is virtual: the balancer would connect to itself"));
        }
        let ports = if entry.port == 0 { ports } else { &[entry.port] };
        if ports.is_empty() {
            return Err(format!("the SRV record for {address} says port 0"));
        }
        let listener = ports.iter().map(|port| SocketAddr::new(address, *port));
        if let Some(own) =
            listener.into_iter().find(|at| known.listeners.iter().any(|range| range.contains(*at)))
        {
            return Err(format!("a service listens on {own}: the balancer would connect to itself"));
        }
    }
    Ok(())
}

/// Names the kind of an address that no server can have.
fn unusable_kind(address: IpAddr, is_own: bool) -> Option<&'static str> {
    // Debian gives the host's own name 127.0.1.1, which is another machine on each node.
    let is_common = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].contains(&address);
    match address {
        _ if address.is_unspecified() => Some("the unspecified address"),
        _ if address.is_multicast() => Some("a multicast address"),
        _ if address.is_loopback() && !(is_own && is_common) => Some("a loopback address, each node itself"),
        IpAddr::V4(Ipv4Addr::BROADCAST) => Some("the broadcast address"),
        IpAddr::V4(v4) if v4.octets()[0] == 0 => Some("an address of no network"),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Some("valid on one link only"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(addresses: &[&str], is_own: bool) -> Result<(), String> {
        let known = OwnAddresses {
            virtual_addresses: ["10.0.0.100".parse().unwrap()].into(),
            listeners: ["10.0.0.1:80".parse().unwrap()].into(),
        };
        let resolved: Vec<ResolvedAddress> = addresses
            .iter()
            .map(|address| ResolvedAddress::from(address.parse::<IpAddr>().unwrap()))
            .collect();
        validate(&resolved, is_own, &[80], &known)
    }

    #[test]
    fn a_response_with_an_implausible_address_is_rejected() {
        assert_eq!(judged(&["10.0.0.7", "fd00::7"], false), Ok(()));
        for address in [
            "0.0.0.0",
            "0.1.2.3",
            "::",
            "127.0.0.1",
            "::1",
            "224.0.0.1",
            "255.255.255.255",
            "fe80::1",
            "10.0.0.100",
            "::ffff:10.0.0.100",
            "10.0.0.1",
        ] {
            assert!(judged(&["10.0.0.7", address], false).is_err(), "{address}");
        }
        assert_eq!(judged(&[], false), Err("it has no addresses".to_owned()));
    }

    #[test]
    fn the_hosts_file_may_map_to_loopback_except_debians_host_entry() {
        assert_eq!(judged(&["127.0.0.1"], true), Ok(()));
        assert!(judged(&["127.0.1.1"], true).is_err());
    }
}
