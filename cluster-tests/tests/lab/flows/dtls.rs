//! DTLS sessions, which their server knows only by their source.

use std::io::{self, Read, Write};
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::anyhow;
use cygnet_lab::identity::{Identity, Key};
use cygnet_lab::inside;
use cygnet_lab::pair::CLIENT;
use openssl::ssl::{Ssl, SslContext, SslFiletype, SslMethod, SslOptions, SslStream};

use super::*;

const MTU: u32 = 1200;

/// One end of a session.
struct Transport {
    socket: UdpSocket,
    /// A server takes the source of its first datagram.
    peer: Option<SocketAddr>,
    /// The number of datagrams from other sources, which are dropped.
    foreign: Arc<AtomicUsize>,
}

impl Read for Transport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let (length, source) = self.socket.recv_from(buffer)?;
            // The nodes test the server's port with empty datagrams.
            if length == 0 {
                continue;
            }
            if *self.peer.get_or_insert(source) == source {
                return Ok(length);
            }
            self.foreign.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Write for Transport {
    fn write(&mut self, datagram: &[u8]) -> io::Result<usize> {
        self.socket.send_to(datagram, self.peer.ok_or(io::ErrorKind::NotConnected)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn stream(identity: Option<&Identity>, transport: Transport) -> Result<SslStream<Transport>> {
    let mut context = SslContext::builder(SslMethod::dtls())?;
    context.set_options(SslOptions::NO_QUERY_MTU);
    if let Some(identity) = identity {
        context.set_certificate(&identity.certificate)?;
        context.set_private_key_file(&identity.key_file, SslFiletype::PEM)?;
    }
    let mut ssl = Ssl::new(&context.build())?;
    ssl.set_mtu(MTU)?;
    Ok(SslStream::new(ssl, transport)?)
}

/// Starts a server that echoes one session. Returns its count of datagrams from other sources.
fn start_server() -> Result<Arc<AtomicUsize>> {
    let identity = Identity::make(Key::Ecdsa, Path::new(enter::FILES))?;
    let foreign = Arc::default();
    let transport = Transport { socket: echo::listen(PORT)?, peer: None, foreign: Arc::clone(&foreign) };
    let mut session = stream(Some(&identity), transport)?;
    std::thread::spawn(move || -> Result<()> {
        session.accept()?;
        let mut record = [0; MTU as usize];
        loop {
            let length = session.ssl_read(&mut record)?;
            session.write_all(&record[..length])?;
        }
    });
    Ok(foreign)
}

fn connect(service: SocketAddr) -> Result<SslStream<Transport>> {
    let socket = inside::call(CLIENT, || Ok(echo::connect(service)?))?;
    socket.set_read_timeout(Some(LIMIT))?;
    let mut session = stream(None, Transport { socket, peer: Some(service), foreign: Arc::default() })?;
    session.connect().map_err(|error| anyhow!("the handshake has failed: {error}"))?;
    session.get_ref().socket.set_nonblocking(true)?;
    Ok(session)
}

fn session_survives(service: SocketAddr) -> Result<()> {
    let pair = network()?;
    let foreign = start_server()?;
    let all = start_nodes(pair, &cluster())?;
    let mut session = [connect(service)?];
    for event in EVENTS {
        let name = format!("DTLS to {}, {}", service.ip(), event.name());
        let ((), loss) = traffic::during(&mut session, &name, || event.run(&all))?;
        let foreign = foreign.load(Ordering::Relaxed);
        ensure!(foreign == 0, "{name}: the server has got {foreign} datagrams from a new source");
        loss.ensure_small()?;
    }
    Ok(())
}

#[test]
fn a_session_over_ipv4_survives_an_upgrade_and_two_switchovers() -> Result<()> {
    enter::lab(|| session_survives(SERVICE4))
}

#[test]
fn a_session_over_ipv6_survives_an_upgrade_and_two_switchovers() -> Result<()> {
    enter::lab(|| session_survives(SERVICE6))
}
