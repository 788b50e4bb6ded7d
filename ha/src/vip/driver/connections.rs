//! Lists and closes the connections of virtual addresses, for moves and drains.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use cygnet_netlink::netfilter::steer::FLOWS_MAX;
use cygnet_netlink::sockets::flows::{self, Flow};

/// The connections that the kernel cannot list: those of QUIC have no socket of their own. Both calls may block briefly.
pub trait UnlistedConnections: Send + Sync {
    /// The connections to these addresses.
    fn list(&self, addresses: &[IpAddr]) -> Vec<Flow>;

    /// Closes those of the sorted `flows` that it has, and returns their number.
    fn close(&self, flows: &[Flow]) -> usize;
}

/// The connections of the kernel, and those of a source that is added later. Clones share that source.
#[derive(Clone, Default)]
pub struct Connections(Arc<OnceLock<Box<dyn UnlistedConnections>>>);

impl Connections {
    /// Adds the source. Only the first call counts.
    pub fn include(&self, source: impl UnlistedConnections + 'static) {
        self.0.get_or_init(|| Box::new(source));
    }

    /// The sorted connections of these addresses, and the number beyond the limit of a list.
    pub(super) fn list(&self, addresses: &[IpAddr]) -> Result<(Vec<Flow>, usize), String> {
        let (mut all, beyond) = flows::of(addresses, FLOWS_MAX).map_err(|error| error.to_string())?;
        let mut unlisted = self.0.get().map(|source| source.list(addresses)).unwrap_or_default();
        // A move needs the flows of TCP, and only counts the others. So these never make a list too long.
        unlisted.truncate(FLOWS_MAX - all.len());
        all.append(&mut unlisted);
        all.sort();
        all.dedup();
        Ok((all, beyond))
    }

    /// Closes the sorted `flows`, and returns how many there were.
    pub(super) fn close(&self, flows: &[Flow]) -> Result<usize, String> {
        let unlisted = self.0.get().map_or(0, |source| source.close(flows));
        flows::close(flows).map(|closed| closed + unlisted).map_err(|error| error.to_string())
    }
}
