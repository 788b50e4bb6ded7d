//! Sends responses both directly and through the other node of a move, while it is unknown which of the two the
//! network permits to use the address.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use super::part::Part;
use super::{Neighbour, Steer, filter};
use crate::netfilter::nft::objects::{POSTROUTING, new_chain, new_rule};
use crate::netfilter::nft::rule::Is;
use crate::netfilter::nft::{Batch, End, Family, Verdict};

/// Before source NAT: a connection that the kernel forwards does not depend on the other node.
const PRIORITY: i32 = 0;
/// NFT_META_OIF.
const OUTPUT_INTERFACE: u32 = 5;

impl Steer {
    /// The addresses whose responses are mirrored, each with the other node.
    #[must_use]
    pub fn mirrored(&self) -> &BTreeMap<IpAddr, Neighbour> {
        &self.mirrored
    }

    /// Mirrors the responses from exactly these addresses. The neighbours must be in the tunnel.
    ///
    /// # Errors
    /// The kernel's. [`Steer::mirrored`] then has the part that is in effect.
    pub fn mirror(&mut self, wanted: BTreeMap<IpAddr, Neighbour>) -> io::Result<()> {
        let ended = self.mirrored.keys().copied().filter(|address| !wanted.contains_key(address));
        for address in Vec::from_iter(ended) {
            self.remove(Part::Mirror, address)?;
            self.mirrored.remove(&address);
        }
        for (address, peer) in wanted {
            if self.mirrored.get(&address) != Some(&peer) {
                self.install(Part::Mirror, address, move |batch| write_chain(batch, address, peer))?;
                self.mirrored.insert(address, peer);
            }
        }
        Ok(())
    }
}

/// The kernel never duplicates a duplicate, so the responses that this node relays do not return to their sender.
fn write_chain(batch: &mut Batch, address: IpAddr, peer: Neighbour) {
    let family = Family::from(address);
    let name = Part::Mirror.name(address);
    new_chain(batch, family, &name, Some(filter(POSTROUTING, PRIORITY)));
    new_rule(batch, family, &name, |it| _ = it.leaves_over_loopback().verdict(Verdict::Accept));
    new_rule(batch, family, &name, |it| {
        it.meta(OUTPUT_INTERFACE).compare(Is::Equal, &peer.interface.to_ne_bytes());
        it.address(End::Source, address).copy_to_destination().verdict(Verdict::Accept);
    });
    new_rule(batch, family, &name, |it| {
        it.address(End::Source, address).copy_to(peer.address, peer.interface);
    });
}
