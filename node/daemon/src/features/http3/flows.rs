//! The QUIC connections of all processes of this node, for the moves and drains of the elections.

use std::net::IpAddr;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cygnet_ha::vip::driver::UnlistedConnections;
use cygnet_netlink::sockets::flows::Flow;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::features::old_processes::OldProcesses;
use crate::shared::context::Traffic;

/// A move waits for the list, so an old process that hangs must not delay it for long.
const OLD_PROCESS_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) struct QuicFlows {
    traffic: Weak<Traffic>,
    old: Weak<OldProcesses>,
    runtime: Handle,
    /// The connections of the earlier lists. They stand while a worker or a process does not reply.
    known: Mutex<Vec<Flow>>,
}

impl QuicFlows {
    pub(crate) fn new(traffic: &Arc<Traffic>, old: &Arc<OldProcesses>) -> Self {
        let (traffic, old) = (Arc::downgrade(traffic), Arc::downgrade(old));
        Self { traffic, old, runtime: Handle::current(), known: Mutex::default() }
    }

    /// `None` if the node has never served HTTP/3, or stops.
    fn traffic(&self) -> Option<Arc<Traffic>> {
        self.traffic.upgrade().filter(|traffic| traffic.workers.quic().routes().is_some())
    }

    /// `None` after the timeout.
    fn query_old<T, F>(&self, query: impl FnOnce(Arc<OldProcesses>) -> F) -> Option<T>
    where
        T: Default + Send + 'static,
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let Some(old) = self.old.upgrade().filter(|old| !old.is_empty()) else { return Some(T::default()) };
        let ((sender, reply), query) = (sync_channel(1), query(old));
        self.runtime.spawn(async move { sender.try_send(query.await).is_ok() });
        reply.recv_timeout(OLD_PROCESS_TIMEOUT).ok()?
    }
}

impl UnlistedConnections for QuicFlows {
    fn list(&self, addresses: &[IpAddr]) -> Vec<Flow> {
        let Some(traffic) = self.traffic() else { return Vec::new() };
        let (mut flows, is_complete) = traffic.workers.quic().list(addresses);
        let wanted = addresses.to_vec();
        let of_old = self.query_old(|old| async move { old.quic_flows(wanted).await });
        let is_complete = is_complete && of_old.is_some();
        flows.extend(of_old.into_iter().flatten());

        let mut known = self.known.lock();
        let before: Vec<Flow> = known.extract_if(.., |flow| addresses.contains(&flow.service.ip())).collect();
        if !is_complete {
            flows.extend(before);
            flows.sort();
            flows.dedup();
        }
        known.extend(&flows);
        flows
    }

    fn close(&self, flows: &[Flow]) -> usize {
        let Some(traffic) = self.traffic() else { return 0 };
        let wanted = flows.to_vec();
        let of_old = self.query_old(|old| async move { Some(old.close_quic_flows(&wanted).await) });
        traffic.workers.quic().close(flows) + of_old.unwrap_or(0)
    }
}
