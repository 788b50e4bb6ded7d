//! Requests on connections that stay open.

use std::net::TcpStream;

use anyhow::Result;
use openssl::ssl::SslStream;

use super::exchange::Exchange;
use super::{Budget, Done, Idle, Load, Until, Wire, connect, in_threads};
use crate::sandbox::FRONT;
use crate::tls::Client;
use crate::workload::Handshake;

/// Connections in groups, with a thread each. Every connection has had its first response, so only requests are
/// measured.
pub(crate) struct Kept<S> {
    groups: Vec<Vec<S>>,
    exchange: Exchange,
}

impl Kept<TcpStream> {
    /// Opens `count` plain connections to the proxy, in one group.
    pub(crate) fn plain(count: usize, exchange: Exchange) -> Result<Self> {
        Self::open(count, 1, exchange, || connect(FRONT))
    }
}

impl Kept<SslStream<TcpStream>> {
    /// Opens `count` TLS connections to the proxy, in so many groups.
    pub(crate) fn tls(count: usize, groups: usize, exchange: Exchange) -> Result<Self> {
        let client = Client::new(Handshake::Full13)?;
        Self::open(count, groups, exchange, || client.connect(connect(FRONT)?))
    }
}

impl<S: Wire> Kept<S> {
    pub(super) fn open(
        count: usize,
        groups: usize,
        exchange: Exchange,
        connect: impl Fn() -> Result<S> + Sync,
    ) -> Result<Self> {
        let groups = in_threads(0..groups, |_| {
            let mut group = (0..count.div_ceil(groups)).map(|_| connect()).collect::<Result<Vec<_>>>()?;
            turn(&mut group, &exchange)?;
            Ok(group)
        })?;
        Ok(Self { groups, exchange })
    }
}

/// Sends a request on every connection, and then reads all responses.
fn turn(group: &mut [impl Wire], exchange: &Exchange) -> Result<()> {
    group.iter_mut().try_for_each(|stream| exchange.send(stream))?;
    group.iter_mut().try_for_each(|stream| exchange.receive(stream))
}

impl<S: Wire> Idle for Kept<S> {
    fn count(&self) -> usize {
        self.groups.iter().map(Vec::len).sum()
    }

    fn repeat(&mut self) -> Result<()> {
        self.groups.iter_mut().try_for_each(|group| turn(group, &self.exchange))
    }
}

impl<S: Wire> Load for Kept<S> {
    fn run(&mut self, until: Until) -> Result<Done> {
        let budget = Budget::new(until);
        let counts = in_threads(&mut self.groups, |group| {
            let mut operations = 0;
            while budget.take(group.len() as u64) {
                turn(group, &self.exchange)?;
                operations += group.len() as u64;
            }
            Ok(operations)
        })?;
        Ok(budget.done(counts.into_iter().sum()))
    }
}
