//! Adopts the rules that the old process of an upgrade has left, so that no packet meets a gap.

use std::io;
use std::net::IpAddr;

use super::Steer;
use super::part::Part;
use super::upkeep::Installed;
use crate::netfilter::tunnel::Tunnel;

/// The parts that a virtual address can have.
const PARTS: [Part; 7] =
    [Part::Keep, Part::Hand, Part::Still, Part::Reset, Part::Upstream, Part::Mirror, Part::Quiet];

impl Steer {
    /// Connects to the kernel, and adopts the rules of the moves of the `kept` addresses, and the tunnel if it is open.
    /// The rules of the `others` are deleted. The caller must then write the adopted rules again, so that
    /// [`Steer::restore`] knows them.
    ///
    /// # Errors
    /// The kernel's.
    pub fn inherit(kept: &[IpAddr], others: &[IpAddr], tunnel: Option<&Tunnel>) -> io::Result<Self> {
        let mut steer = Self::connect()?;
        steer.handles = steer.kernel.list_handles()?;
        for &address in kept.iter().chain(others) {
            for part in PARTS {
                steer.adopt(part, address)?;
            }
        }
        match tunnel {
            Some(ends) if steer.adopt(Part::Members, ends.own.address)? => drop(steer.keep_tunnel(tunnel)?),
            _ => super::tunnel::close()?,
        }
        for &address in kept {
            steer.allow_resets(address)?;
            steer.remove(Part::Mirror, address)?;
            let flows = steer.members(address, &Part::Keep.name(address))?;
            if let Some(installed) = steer.parts.get_mut(&(Part::Keep, address)) {
                installed.flows.extend(flows);
            }
        }
        for &address in others {
            steer.respond_through(address, None)?;
            PARTS.into_iter().try_for_each(|part| steer.remove(part, address))?;
        }
        steer.kernel.delete(steer.handles.keys().copied().filter(|family| !steer.has_any(*family, None)))?;
        Ok(steer)
    }

    /// Records a part if the kernel has it.
    fn adopt(&mut self, part: Part, address: IpAddr) -> io::Result<bool> {
        let family = part.family(address);
        let exists =
            self.handles.contains_key(&family) && self.kernel.has_chain(family, &part.name(address))?;
        if exists {
            self.parts.insert((part, address), Installed::inherited());
        }
        Ok(exists)
    }
}
