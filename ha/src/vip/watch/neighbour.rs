//! Tracks the hosts that claim a virtual address by ARP or neighbour advertisement.
//!
//! A host that holds the address without advertising (a daemon that was killed and left it behind, a second daemon, a
//! machine that was given the same address) cannot be detected otherwise. The tracked MAC is the one in the packet's
//! payload, which every host on the link caches.
//!
//! A claim is explained if its MAC is that of a router that advertises now, or the virtual MAC of the router. Any
//! other claim is suspect, until the holder either changes (then it was the announcement of the new one) or
//! advertises again (then two hosts have the address). Where the speakers advertise from virtual MACs but announce
//! real ones, as ucarp does, the first claim of a holder that has settled explains its own MAC, and another one is
//! suspect until that MAC is seen again.

use std::net::IpAddr;

use cygnet_base::time::Time;
use cygnet_netlink::wire::{Error, Mac, arp, ip, ndp};

/// Maximum MACs remembered for one virtual router; the least recently seen is evicted.
pub const CLAIMANTS_MAX: usize = 8;

/// A host that claims the address by ARP or NDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claimant {
    /// The claimed MAC.
    pub mac: Mac,
    /// The time of the last claim.
    pub heard: Time,
    /// The number of claims.
    pub count: u64,
}

/// Parses the claimed address and MAC. `bytes` begin with the ARP or the IPv6 header.
///
/// # Errors
/// Why a host would ignore the packet.
pub(crate) fn claim(source_mac: Mac, bytes: &[u8]) -> Result<(IpAddr, Mac), Error> {
    if ip::version(bytes) != Some(6) {
        let packet = arp::Packet::parse(bytes)?;
        return Ok((packet.sender_ip.into(), packet.sender_mac));
    }
    let advertisement = ndp::Advertisement::parse(&ip::parse(bytes)?)?;
    Ok((IpAddr::V6(advertisement.target), advertisement.mac.unwrap_or(source_mac)))
}

/// Whether a MAC is one of those that VRRP and CARP use for all nodes of a virtual router (IANA's block 00:00:5e:00).
#[must_use]
pub fn is_virtual(mac: Mac) -> bool {
    mac.0[..4] == [0x00, 0x00, 0x5e, 0x00]
}

/// The ARP and NDP claims to one virtual router's addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct Neighbours {
    /// The holder's MAC from its announcements, if its advertisements do not show it.
    settled: Option<Mac>,
    doubted: Option<Mac>,
}

impl Neighbours {
    /// Handles a new holder, which explains the pending claim.
    pub(super) fn holder_changed(&mut self) {
        *self = Self::default();
    }

    /// Clears the suspect claim, which has found another explanation.
    pub(super) fn explained(&mut self) {
        self.doubted = None;
    }

    /// Handles a claim from a MAC that sends no advertisements. `by_adverts`: the advertisements show the holder's
    /// real MAC. Returns a MAC that is now known to compete with the holder's.
    pub(super) fn claimed(&mut self, mac: Mac, by_adverts: bool, has_settled: bool) -> Option<Mac> {
        if by_adverts {
            self.doubted = Some(mac);
            return None;
        }
        if !has_settled {
            return None;
        }
        let settled = *self.settled.get_or_insert(mac);
        if settled == mac {
            return self.doubted.take();
        }
        self.doubted = Some(mac);
        None
    }

    /// Handles another advert of the holder. Returns a MAC that claims the address beside it.
    pub(super) fn holder_advertised(&mut self) -> Option<Mac> {
        if self.settled.is_some() { None } else { self.doubted.take() }
    }
}

/// Notes that a MAC has claimed the address.
pub(super) fn note(answers: &mut Vec<Claimant>, now: Time, mac: Mac) {
    if let Some(known) = answers.iter_mut().find(|known| known.mac == mac) {
        (known.heard, known.count) = (now, known.count.saturating_add(1));
        return;
    }
    if answers.len() == CLAIMANTS_MAX {
        let oldest = answers.iter().enumerate().min_by_key(|(_, known)| known.heard).map(|(at, _)| at);
        answers.swap_remove(oldest.unwrap_or(0));
    }
    answers.push(Claimant { mac, heard: now, count: 1 });
}
