//! A TCP connection that shows through which balancer it runs.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use cygnet_lab::inside;
use cygnet_lab::pair::back_address;
use cygnet_lab::peers::cygnet::LIMIT;

pub(crate) struct Session {
    stream: BufReader<TcpStream>,
    service: SocketAddr,
}

impl Session {
    /// Connects from `node`, and waits for a server's first response.
    pub(crate) fn open(node: &str, service: SocketAddr) -> Result<Self> {
        let stream = inside::call(node, || Ok(TcpStream::connect_timeout(&service, LIMIT)?))
            .with_context(|| format!("{node} cannot connect to {service}"))?;
        stream.set_read_timeout(Some(LIMIT))?;
        let mut session = Self { stream: BufReader::new(stream), service };
        session.source()?;
        Ok(session)
    }

    /// Sends a request, and returns the source that the server sees.
    fn source(&mut self) -> Result<SocketAddr> {
        let mut response = String::new();
        let sent = self.stream.get_mut().write_all(b"GET\n");
        sent.and_then(|()| self.stream.read_line(&mut response))
            .with_context(|| format!("a connection to {} is broken", self.service))?;
        let (_, source) =
            response.trim().split_once(' ').with_context(|| format!("{} has closed", self.service))?;
        Ok(source.parse()?)
    }

    pub(crate) fn ensure_through(&mut self, balancer: &str) -> Result<()> {
        let source = self.source()?;
        ensure!(
            source.ip() == back_address(balancer),
            "{} leads through {source}, not {balancer}",
            self.service
        );
        Ok(())
    }
}

/// Opens a session from `node` to each service.
pub(super) fn open_all(node: &str, services: &[SocketAddr]) -> Result<Vec<Session>> {
    services.iter().map(|service| Session::open(node, *service)).collect()
}

pub(super) fn ensure_all_through(sessions: &mut [Session], balancer: &str) -> Result<()> {
    sessions.iter_mut().try_for_each(|session| session.ensure_through(balancer))
}
