//! Deletes UDP flows that are older than the rules of their service.
//!
//! The kernel decides with a flow's first datagram whether to translate it, and each further one prolongs that decision. A client that
//! keeps sending from one port (syslog, SIP, a VPN) would never reach a server if it began before the service did, while the proxy had
//! it, or while the rules were missing. So its entry is deleted, and its next datagram is a first one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Service;
use super::endpoint::{Endpoint, overlaps};
use crate::netfilter::conntrack::{Table, Transport};
use crate::wire::PortRange;

/// The times of the sweeps after an installation, the latest first. The proxy's responses create new entries while it
/// still listens.
const SWEEPS: [Duration; 3] = [Duration::from_secs(5), Duration::from_millis(1500), Duration::ZERO];

#[derive(Debug, Default)]
pub(super) struct StaleFlows {
    /// The addresses of the UDP services.
    listen: BTreeSet<Endpoint>,
    due: Vec<Instant>,
}

impl StaleFlows {
    /// Schedules sweeps for the services that are new, or for all if the rules had been missing (`restored`).
    pub(super) fn installed(&mut self, services: &[Service], restored: bool) {
        let udp =
            services.iter().filter(|service| service.transport == Transport::Udp && service.direct.is_none());
        let listen: BTreeSet<Endpoint> =
            udp.flat_map(|service| &service.listen).map(|range| (Transport::Udp, *range)).collect();
        if listen.iter().any(|at| restored || !self.listen.contains(at)) {
            self.due = SWEEPS.map(|after| Instant::now() + after).into();
        }
        self.listen = listen;
    }

    /// Deletes the untranslated flows if a sweep is due.
    pub(super) fn sweep(&mut self) {
        let is_service = |address| overlaps(&self.listen, (Transport::Udp, PortRange::from(address)));
        if self.due.pop_if(|due| *due <= Instant::now()).is_some()
            && let Err(error) = Table::open().and_then(|table| table.delete_untranslated_flows(is_service))
        {
            tracing::warn!(%error, "flows of datagrams that are older than their service do not reach a server");
        }
    }
}
