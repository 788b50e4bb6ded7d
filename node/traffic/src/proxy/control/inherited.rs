//! Listening sockets that one process of this node hands to the next. Their queues go with them: no client in
//! one is lost, because no socket is closed on the way. A standalone node also puts those here that it opens before its workers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use cygnet_config::model::{Endpoint, Transport};
use parking_lot::{Mutex, MutexGuard};

use crate::plan::ListenAt;

/// By address: one socket per worker, but a single one for a Unix socket.
#[derive(Clone, Debug, Default)]
pub struct InheritedSockets(Arc<Mutex<BTreeMap<ListenAt, Vec<OwnedFd>>>>);

impl InheritedSockets {
    fn sockets(&self) -> MutexGuard<'_, BTreeMap<ListenAt, Vec<OwnedFd>>> {
        self.0.lock()
    }

    pub fn add(&self, at: ListenAt, socket: OwnedFd) {
        let mut all = self.sockets();
        let of_address = all.entry(at.clone()).or_default();
        // All workers listen on the same Unix socket.
        if of_address.is_empty() || matches!(at.endpoint, Endpoint::Inet(_)) {
            of_address.push(socket);
        }
    }

    /// The addresses of the TCP sockets that no worker has taken yet.
    #[must_use]
    pub fn tcp_addresses(&self) -> Vec<SocketAddr> {
        self.sockets()
            .keys()
            .filter(|at| at.transport == Transport::Tcp)
            .filter_map(|at| at.endpoint.inet())
            .collect()
    }

    /// Takes the sockets of an address out.
    #[must_use]
    pub fn take(&self, at: &ListenAt) -> Vec<OwnedFd> {
        self.sockets().remove(at).unwrap_or_default()
    }

    /// Takes all remaining sockets out.
    #[must_use]
    pub fn take_all(&self) -> Vec<(ListenAt, OwnedFd)> {
        let all = std::mem::take(&mut *self.sockets());
        all.into_iter().flat_map(|(at, of_it)| of_it.into_iter().map(move |one| (at.clone(), one))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_worker_inherits_its_own_tcp_socket_and_all_share_a_unix_socket() {
        let null = || OwnedFd::from(std::fs::File::open("/dev/null").unwrap());
        let sockets = InheritedSockets::default();
        let tcp = ListenAt::tcp("192.0.2.1:80".parse().unwrap());
        let unix = ListenAt { endpoint: Endpoint::Unix("/run/web".into()), ..tcp.clone() };
        for at in [&tcp, &tcp, &unix, &unix] {
            sockets.add(at.clone(), null());
        }
        assert_eq!((sockets.take(&tcp).len(), sockets.take(&tcp).len()), (2, 0));
        assert_eq!(sockets.take_all().len(), 1);
        assert!(sockets.take(&unix).is_empty());
    }
}
