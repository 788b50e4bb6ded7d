//! The parts of QUIC that all connections of a worker share.

use std::io;
use std::time::Duration;

use super::connection::Transport;
use super::endpoint::Endpoint;
use super::network::{Network, Receivers};
use crate::proxy::worker_local::WorkerLocal;

pub(crate) struct Quic {
    pub(crate) receivers: Receivers,
    pub(crate) network: Network,
    pub(crate) endpoint: Endpoint,
}

impl Quic {
    pub(crate) fn open(local: &WorkerLocal) -> io::Result<Box<Self>> {
        let (network, endpoint) = (Network::new(local)?, Endpoint::new(local)?);
        Ok(Box::new(Self { receivers: Receivers::open(local)?, network, endpoint }))
    }

    pub(crate) fn transport(&mut self) -> Transport<'_> {
        Transport { endpoint: &mut self.endpoint, network: &mut self.network }
    }

    /// The time until the next deadline of a connection.
    pub(crate) fn timeout(&self, local: &WorkerLocal) -> Option<Duration> {
        let clock = local.worker.clock;
        self.endpoint
            .next_deadline()
            .map(|deadline| deadline.saturating_duration_since(clock.instant(clock.now())))
    }
}
