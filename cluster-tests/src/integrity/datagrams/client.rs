//! The clients.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::time::timeout;

use super::Settings;
use super::exchange::Exchange;

/// A request without a response is repeated after this time, which is shorter than the delay of a late response.
const AGAIN: Duration = Duration::from_millis(120);
/// No question takes longer, also on a busy machine and while servers die.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// A buffer that is larger than any datagram.
const BUFFER_LEN: usize = 1 << 16;
/// The number of finished clients that keep listening for stray datagrams.
const LISTENING: usize = 400;
/// All clients have this port, and their own addresses, so a late response cannot reach another client by chance.
const PORT: u16 = 20_000;

/// A client that has finished, or given up.
pub(super) struct Done {
    settings: Settings,
    flow: u64,
    socket: UdpSocket,
    pub(super) responses: u64,
    pub(super) bytes: u64,
    /// The longest wait for a response.
    pub(super) longest: Duration,
    pub(super) failure: Option<String>,
}

/// Sends all requests of a flow.
pub(super) async fn play(settings: Settings, flow: u64, front: SocketAddr) -> Result<Done> {
    let address = Ipv4Addr::from(u32::from(Ipv4Addr::new(127, 1, 0, 0)) + u32::try_from(flow)?);
    let socket = UdpSocket::bind((address, PORT)).with_context(|| format!("cannot bind {address}"))?;
    socket.connect(front)?;
    socket.set_nonblocking(true)?;
    let (longest, theirs) = (Duration::ZERO, socket.try_clone()?);
    let mut done = Done { settings, flow, socket: theirs, responses: 0, bytes: 0, longest, failure: None };
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    for number in 0..Exchange::count(settings, flow) {
        if let Err(failure) = query(Exchange::new(settings, flow, number), &socket, &mut done).await {
            done.failure = Some(failure);
            break;
        }
    }
    Ok(done)
}

/// Repeats one request until it gets a response.
async fn query(exchange: Exchange, socket: &tokio::net::UdpSocket, done: &mut Done) -> Result<(), String> {
    let (start, question) = (Instant::now(), exchange.question());
    let mut buffer = vec![0; BUFFER_LEN];
    while start.elapsed() < RESPONSE_TIMEOUT {
        // An error is an ICMP reply: the port is not open yet, or a buffer was full.
        let _ = socket.send(&question).await;
        let asked = Instant::now();
        while let Some(left) = AGAIN.checked_sub(asked.elapsed()) {
            let Ok(received) = timeout(left, socket.recv(&mut buffer)).await else { break };
            let Ok(length) = received else { continue };
            let number = done.compare(&buffer[..length])?;
            if number == exchange.number {
                done.longest = done.longest.max(start.elapsed());
                return Ok(());
            }
        }
    }
    Err(format!("no answer in {RESPONSE_TIMEOUT:?} to {exchange:?}"))
}

impl Done {
    /// Checks that a response is for this client, and correct. Returns the number of its request.
    fn compare(&mut self, datagram: &[u8]) -> Result<u32, String> {
        let of = Exchange::of(self.settings, datagram);
        let exchange =
            of.ok_or_else(|| format!("{} bytes of nobody for flow {}", datagram.len(), self.flow))?;
        if exchange.flow != self.flow {
            return Err(format!("STRAY: an answer for flow {} came to flow {}", exchange.flow, self.flow));
        }
        if exchange.response() != datagram {
            return Err(format!("{} bytes are wrong: {exchange:?}", datagram.len()));
        }
        self.responses += 1;
        self.bytes += datagram.len() as u64;
        Ok(exchange.number)
    }

    /// Describes a datagram that wrongly arrived after the flow had finished.
    fn listen(mut self) -> Option<String> {
        let mut buffer = vec![0; BUFFER_LEN];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            if let Err(failure) = self.compare(&buffer[..length]) {
                return Some(failure);
            }
        }
        None
    }
}

/// Finished clients that only listen.
#[derive(Default)]
pub(super) struct Finished(VecDeque<Done>);

impl Finished {
    /// Adds a finished client. Returns the stray datagram of the client that it evicts, if any.
    pub(super) fn push(&mut self, done: Done) -> Option<String> {
        self.0.push_back(done);
        let leaves = (self.0.len() > LISTENING).then(|| self.0.pop_front()).flatten();
        leaves.and_then(Done::listen)
    }

    /// The stray datagrams of all clients.
    pub(super) fn all(self) -> impl Iterator<Item = String> {
        self.0.into_iter().filter_map(Done::listen)
    }
}
