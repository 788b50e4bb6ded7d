//! The address lists of two routers with one number, compared.
//!
//! A list that differs does not keep an advertisement out of the election: RFC 9568 section 7.1 lets the receiver
//! compare them, and does not have it discard anything; keepalived has gone by that since 2.3.3, for version 2 as
//! well. A router that discards it takes the sender for dead, and both hold their common addresses. That is so while
//! an address is added to one router after the other.
//!
//! Where the two have nothing in common they do not compete: another pair uses the same number, and if its
//! advertisements counted, this pair's addresses would have no holder.

use std::net::{IpAddr, Ipv6Addr};

use cygnet_netlink::wire::Message;

/// The addresses that only one side lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) foreign: Vec<IpAddr>,
    pub(super) missing: Vec<IpAddr>,
}

impl Difference {
    /// How the list of a message differs from ours. CARP adverts carry no list.
    pub(super) fn of(message: &Message, ours: &[IpAddr]) -> Self {
        let Message::Vrrp(advert) = message else { return Self::default() };
        let only = |here: &[IpAddr], there: &[IpAddr]| {
            here.iter().filter(|address| !contains(there, **address)).copied().collect()
        };
        Self { foreign: only(&advert.addresses, ours), missing: only(ours, &advert.addresses) }
    }

    pub(super) fn is_none(&self) -> bool {
        self.foreign.is_empty() && self.missing.is_empty()
    }
}

/// Whether the two lists have an address in common.
pub(super) fn overlap(heard: &[IpAddr], ours: &[IpAddr]) -> bool {
    heard.iter().any(|address| contains(ours, *address))
}

fn contains(list: &[IpAddr], address: IpAddr) -> bool {
    list.iter().any(|known| plain(*known) == plain(address))
}

/// The BSDs keep the number of the interface in the second word of a link-local address, and FreeBSD 15 sends it along. On the wire
/// there is nothing but zeros (RFC 4291 section 2.5.6).
fn plain(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(address) if address.is_unicast_link_local() => {
            let [first, _, rest @ ..] = address.segments();
            let [a, b, c, d, e, f] = rest;
            Ipv6Addr::new(first, 0, a, b, c, d, e, f).into()
        }
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(list: &[&str]) -> Vec<IpAddr> {
        list.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn embedded_interface_index_in_a_link_local_address_is_ignored() {
        let ours = all(&["fe80::100", "2001:db8::100"]);
        assert!(all(&["fe80:2::100", "2001:db8::100"]).iter().all(|heard| contains(&ours, *heard)));
        assert!(!overlap(&all(&["fe80:2::101", "2001:db8:2::100"]), &ours));
        assert!(overlap(&all(&["fe80:2::101", "2001:db8::100"]), &ours));
    }
}
