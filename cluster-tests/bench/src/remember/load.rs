//! Clients that come once, each from an address of its own.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cygnet_netlink::sockets::udp::{Inbox, Outbox};
use socket2::{Domain, Socket, Type};

use super::super::load::datagrams::DATAGRAM_BYTES;
use super::super::load::exchange::Exchange;
use super::super::load::fresh::{Closer, Fresh};
use super::super::load::{Done, Load, Until, limits};
use super::super::request::Request;
use super::super::sandbox::FRONT;
use super::super::workload::Workload;

/// A network of a million addresses, all on the loopback. The first is no host's.
pub(super) const NEW_CLIENTS: &str = "10.16.0.0/12";
const FIRST: Ipv4Addr = Ipv4Addr::new(10, 16, 0, 1);
/// The number of addresses in that network, less one.
const NEW_CLIENTS_MAX: u32 = (1 << 20) - 2;
/// Datagrams are sent at this pace, some at once; their echoes must not wait until the socket's buffer overflows.
const STEP: Duration = Duration::from_micros(250);
/// Echoes are waited for so long after the last datagram.
const LAST_ECHO: Duration = Duration::from_millis(250);

/// Addresses, each given once.
#[derive(Default)]
struct Addresses(AtomicU32);

impl Addresses {
    fn next(&self) -> Result<Ipv4Addr> {
        let number = self.0.fetch_add(1, Ordering::Relaxed);
        if number >= NEW_CLIENTS_MAX {
            bail!("more than {NEW_CLIENTS_MAX} clients");
        }
        Ok(Ipv4Addr::from(u32::from(FIRST) + number))
    }
}

/// Starts operations at a fixed rate, whether or not earlier ones have finished.
struct Pace {
    rate: u32,
    begun: AtomicU32,
    /// The time of the first operation.
    since: OnceLock<Instant>,
}

impl Pace {
    /// Waits until the next operation is due.
    fn wait(&self) {
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        let due = Duration::from_secs_f64(f64::from(number) / f64::from(self.rate));
        thread::sleep(due.saturating_sub(self.since.get_or_init(Instant::now).elapsed()));
    }
}

pub(super) fn open(workload: Workload, rate: u32) -> Result<Box<dyn Load>> {
    let addresses = Addresses::default();
    ensure!(rate > 0, "a rate is missing");
    if workload == Workload::UdpFlow {
        let socket = UdpSocket::bind("0.0.0.0:0").context("cannot bind")?;
        socket.set_nonblocking(true).context("cannot set non-blocking")?;
        return Ok(Box::new(Paced { socket, rate, addresses }));
    }
    let pace = Pace { rate, begun: AtomicU32::new(0), since: OnceLock::new() };
    let connect = move || {
        pace.wait();
        connect_from(addresses.next()?)
    };
    let exchange = Exchange::of(workload, &Request::bare(workload.document().path).closing());
    Ok(Box::new(Fresh::new(workload.together(), exchange, Closer::Server, connect)))
}

fn connect_from(address: Ipv4Addr) -> Result<TcpStream> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).context("socket")?;
    socket.bind(&SocketAddr::from((address, 0)).into()).context("cannot bind")?;
    let front: SocketAddr = FRONT.parse().context("an address")?;
    socket.connect(&front.into()).context("cannot connect")?;
    limits(socket.into())
}

/// Datagrams at a steady rate, whether or not they are echoed.
struct Paced {
    socket: UdpSocket,
    rate: u32,
    addresses: Addresses,
}

impl Paced {
    fn receive(&self, inbox: &mut Inbox) -> u64 {
        let mut echoes = 0;
        // The loop ends when the queue is empty, or at an ICMP error.
        while let Ok(count @ 1..) = inbox.receive(&self.socket) {
            echoes += count as u64;
        }
        echoes
    }
}

impl Load for Paced {
    fn run(&mut self, until: Until) -> Result<Done> {
        let Until::Time(end) = until else { bail!("a rate needs a time") };
        let front: SocketAddr = FRONT.parse().context("an address")?;
        let (mut outbox, mut inbox) = (Outbox::new(), Inbox::new());
        let (mut done, mut sent) = (Done::default(), 0);
        let started = Instant::now();
        while started.elapsed() < end {
            let due = (started.elapsed().as_secs_f64() * f64::from(self.rate)) as u64;
            while sent < due {
                let Some(room) = outbox.room() else {
                    outbox.flush(&self.socket);
                    continue;
                };
                room[..DATAGRAM_BYTES].fill(0);
                let from = SocketAddr::new(IpAddr::V4(self.addresses.next()?), 0);
                outbox.push(DATAGRAM_BYTES, None, front, Some(from));
                sent += 1;
            }
            outbox.flush(&self.socket);
            done.operations += self.receive(&mut inbox);
            thread::sleep(STEP);
        }
        done.elapsed_us = started.elapsed().as_micros() as u64;
        thread::sleep(LAST_ECHO);
        done.operations += self.receive(&mut inbox);
        done.lost = sent.saturating_sub(done.operations);
        Ok(done)
    }
}
