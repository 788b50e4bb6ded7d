//! The servers. Each machine is one thread, which listens on the ports of all services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Context, Result};
use cygnet_lab::inside;
use cygnet_lab::pair::{BALANCERS, SERVERS, back_address};
use openssl::ssl::{Ssl, SslContext, SslFiletype, SslMethod};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio_openssl::SslStream;

use super::services::{Service, Tls};
use super::wire::{
    DOWNLOAD, HEALTH, PING, SHORT, SLOW, Stream, UPGRADE, UPGRADE_HEADERS, WRONG_APPLICATION, read_head,
};

/// The name of a server's node.
pub(super) type Machine = &'static str;

pub(super) const FIRST: Machine = SERVERS[0].0;
pub(super) const SECOND: Machine = SERVERS[1].0;
/// The machine that is in no service at first.
pub(super) const SPARE: Machine = "new1";
/// Where a server on a balancer's own node responds to the check of the virtual address.
pub(super) const TRACKED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8999);

/// The address of a machine's server. On a balancer's node, it serves only that balancer.
pub(super) fn server_address(machine: Machine) -> IpAddr {
    if BALANCERS.contains(&machine) { TRACKED.ip() } else { back_address(machine) }
}

/// The harm that an event has done to the machines, for which no balancer is to blame.
#[derive(Debug, Default)]
pub(super) struct Harm {
    /// The sessions of these machines may be reset.
    pub interrupted: BTreeSet<Machine>,
    /// The sessions of these machines may hang.
    pub silent: BTreeSet<Machine>,
    /// The sticky clients of these machines may move.
    pub down: BTreeSet<Machine>,
}

pub(super) struct Servers {
    /// A frozen thread waits for its sender to be dropped, which must happen before its runtime is.
    frozen: BTreeMap<Machine, SyncSender<()>>,
    running: BTreeMap<Machine, Runtime>,
    wrong_applications: Vec<Runtime>,
    services: Vec<Service>,
    tls: SslContext,
    closes_reused: Arc<AtomicBool>,
    is_broken: Arc<AtomicBool>,
    pub harm: Harm,
}

impl Servers {
    pub(super) fn new(services: &[Service], certificate: &Path) -> Result<Self> {
        let mut tls = SslContext::builder(SslMethod::tls_server())?;
        tls.set_certificate_chain_file(certificate)?;
        tls.set_private_key_file(certificate, SslFiletype::PEM)?;
        Ok(Self {
            frozen: BTreeMap::new(),
            running: BTreeMap::new(),
            wrong_applications: Vec::new(),
            services: services.to_vec(),
            tls: tls.build(),
            closes_reused: Arc::default(),
            is_broken: Arc::default(),
            harm: Harm::default(),
        })
    }

    pub(super) fn start(&mut self, machine: Machine) -> Result<()> {
        let runtime = self.spawn(machine, machine)?;
        self.running.insert(machine, runtime);
        Ok(())
    }

    /// Starts another application on the address and ports of a stopped server. It passes all health checks.
    pub(super) fn start_wrong_application(&mut self, machine: Machine) -> Result<()> {
        let runtime = self.spawn(machine, WRONG_APPLICATION)?;
        self.wrong_applications.push(runtime);
        Ok(())
    }

    fn spawn(&self, machine: Machine, name: &'static str) -> Result<Runtime> {
        let runtime = inside::runtime(machine)?;
        let server = Server {
            name,
            tls: self.tls.clone(),
            closes_reused: Arc::clone(&self.closes_reused),
            is_broken: Arc::clone(&self.is_broken),
        };
        runtime.block_on(runtime.spawn(server.listen(machine, self.services.clone())))??;
        Ok(runtime)
    }

    /// Stops a server for so long that its clients need another one. Its kernel refuses them.
    pub(super) fn stop(&mut self, machine: Machine) {
        self.running.remove(machine);
        self.harm.interrupted.insert(machine);
        self.harm.down.insert(machine);
    }

    /// Stops servers for a pause that their clients can wait out.
    pub(super) fn restart(&mut self, machines: &[Machine], pause: Duration) -> Result<()> {
        self.running.retain(|machine, _| !machines.contains(machine));
        self.harm.interrupted.extend(machines);
        std::thread::sleep(pause);
        machines.iter().try_for_each(|machine| self.start(machine))
    }

    /// Blocks a server until it is thawed. Its kernel still accepts connections.
    pub(super) fn freeze(&mut self, machine: Machine) -> Result<()> {
        let (sender, receiver) = sync_channel(0);
        self.running.get(machine).context("the server does not run")?.spawn(async move { receiver.recv() });
        self.frozen.insert(machine, sender);
        self.harm.interrupted.insert(machine);
        self.harm.silent.insert(machine);
        self.harm.down.insert(machine);
        Ok(())
    }

    pub(super) fn thaw(&mut self, machine: Machine) {
        self.frozen.remove(machine);
    }

    /// Makes all servers respond to all pages with 403. Health checks and open sessions still work.
    pub(super) fn deploy_broken_release(&self) {
        self.is_broken.store(true, Ordering::Relaxed);
    }

    /// Makes all servers close a pooled connection when its next request arrives, as if it had just timed out.
    pub(super) fn close_reused_connections(&self) {
        self.closes_reused.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_working(&self, machine: Machine) -> bool {
        self.running.contains_key(machine) && !self.frozen.contains_key(machine)
    }
}

#[derive(Clone)]
struct Server {
    /// The name in its responses.
    name: &'static str,
    tls: SslContext,
    closes_reused: Arc<AtomicBool>,
    is_broken: Arc<AtomicBool>,
}

impl Server {
    async fn listen(self, machine: Machine, services: Vec<Service>) -> Result<()> {
        if BALANCERS.contains(&machine) {
            tokio::spawn(self.clone().accept(TcpListener::bind(TRACKED).await?, Tls::Off));
        }
        for service in services {
            let address = SocketAddr::new(server_address(machine), service.port());
            if service.is_udp() {
                tokio::spawn(self.clone().echo(UdpSocket::bind(address).await?));
            } else {
                tokio::spawn(self.clone().accept(TcpListener::bind(address).await?, service.kind.tls));
            }
        }
        Ok(())
    }

    async fn echo(self, socket: UdpSocket) -> Result<()> {
        let mut buffer = [0; 64];
        loop {
            let (length, client) = socket.recv_from(&mut buffer).await?;
            let suffix = format!("{} {client}", self.name);
            socket.send_to(&[&buffer[..length], suffix.as_bytes()].concat(), client).await?;
        }
    }

    async fn accept(self, listener: TcpListener, tls: Tls) -> Result<()> {
        loop {
            let (stream, _) = listener.accept().await?;
            tokio::spawn(self.clone().serve(stream, tls));
        }
    }

    async fn serve(self, stream: TcpStream, tls: Tls) -> Result<()> {
        stream.set_nodelay(true)?;
        if tls != Tls::PassedThrough {
            return self.respond(stream).await;
        }
        let mut stream = SslStream::new(Ssl::new(&self.tls)?, stream)?;
        Pin::new(&mut stream).accept().await?;
        self.respond(stream).await
    }

    async fn send_download(&self, mut stream: impl Stream) -> Result<()> {
        let head = format!("HTTP/1.1 200 OK\r\nmachine: {}\r\ntransfer-encoding: chunked\r\n\r\n", self.name);
        stream.write_all(head.as_bytes()).await?;
        loop {
            stream.write_all(b"4\r\ndata\r\n").await?;
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    async fn respond(&self, mut stream: impl Stream) -> Result<()> {
        let mut is_reused = false;
        loop {
            let request = read_head(&mut stream).await?;
            if is_reused && request.starts_with(SHORT) && self.closes_reused.load(Ordering::Relaxed) {
                return Ok(());
            }
            let is_page = !request.starts_with(HEALTH) && !request.starts_with(PING);
            if is_page && self.is_broken.load(Ordering::Relaxed) {
                stream.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n").await?;
                continue;
            }
            if request.starts_with(DOWNLOAD) {
                return self.send_download(stream).await;
            }
            if request.starts_with(SLOW) {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            let (status, headers) = match request.starts_with(UPGRADE) {
                true => ("101 Switching Protocols", UPGRADE_HEADERS),
                false => ("200 OK", "content-length: 0\r\n"),
            };
            let response = format!("HTTP/1.1 {status}\r\nmachine: {}\r\n{headers}\r\n", self.name);
            stream.write_all(response.as_bytes()).await?;
            // A health check waits for the server to close.
            if request.starts_with(HEALTH) {
                return Ok(stream.shutdown().await?);
            }
            is_reused = true;
        }
    }
}
