//! Clients of HTTP/3.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use cygnet_http3_client::{self as http3, Connection, ConnectionError, Connector, StreamId};

use super::http2::PAGE_REQUESTS;
use super::ready::Ready;
use super::{Done, Idle, Load, RESPONSE_TIMEOUT, Until};
use crate::request::Request;
use crate::sandbox::FRONT;
use crate::workload::{Clients, Workload};

/// The timers of QUIC run at least this often.
const TICK: Duration = Duration::from_millis(5);
/// An idle client runs for this long, so that the proxy's last packets and its probes of the MTU are acknowledged.
const SETTLE_TIME: Duration = Duration::from_millis(3);

fn encode(request: &Request) -> Bytes {
    let headers: Vec<_> = request.fields().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    let headers = headers.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    http3::Request { headers, ..http3::Request::get(request.host, request.path) }.encode().into()
}

fn start(connector: &Connector) -> Result<Connection> {
    Ok(connector.start(Ipv4Addr::UNSPECIFIED.into(), FRONT.parse()?, cygnet_lab::identity::NAME)?)
}

/// The client sends a reserved transport parameter with a random ID (RFC 9000 section 18.1). nginx reads only 16 bits of an
/// ID, and so takes it for a known parameter once in some thousand handshakes.
fn has_refused_parameters(error: &http3::Error) -> bool {
    const TRANSPORT_PARAMETER_ERROR: u64 = 0x08;
    matches!(error, http3::Error::Lost(ConnectionError::ConnectionClosed(close))
        if u64::from(close.error_code) == TRANSPORT_PARAMETER_ERROR)
}

pub(super) struct Http3Load {
    connector: Connector,
    request: Bytes,
    /// The body of each response.
    content: Vec<u8>,
    streams: usize,
    /// Whether each request has a connection of its own.
    reconnects: bool,
    /// `None`: between two connections.
    clients: Vec<Option<Client>>,
    ready: Ready,
}

struct Client {
    connection: Connection,
    in_flight: Vec<(StreamId, Instant)>,
}

impl Http3Load {
    pub(super) fn new(workload: Workload, request: &Request) -> Result<Self> {
        let mut load = Self {
            connector: Connector::new()?,
            request: encode(request),
            content: workload.document().content(),
            streams: workload.streams().unwrap_or(1),
            reconnects: workload.clients() == Clients::Fresh,
            clients: Vec::new(),
            ready: Ready::new()?,
        };
        load.clients.resize_with(workload.together(), || None);
        Ok(load)
    }

    fn connect(&self, number: usize) -> Result<Client> {
        let connection = start(&self.connector)?;
        self.ready.add(connection.socket(), number)?;
        Ok(Client { connection, in_flight: Vec::new() })
    }

    /// Takes a client's responses, and begins new operations while `allowed` is above zero.
    fn serve(&mut self, number: usize, allowed: &mut u64, done: &mut Done) -> Result<()> {
        if self.clients[number].is_none() && *allowed > 0 {
            *allowed -= u64::from(self.reconnects);
            self.clients[number] = Some(self.connect(number)?);
        }
        let Some(Client { connection, in_flight }) = &mut self.clients[number] else { return Ok(()) };
        match connection.step(Connection::established) {
            None => return Ok(()),
            Some(Err(error)) if has_refused_parameters(&error) => {
                self.clients[number] = Some(self.connect(number)?);
                return Ok(());
            }
            Some(result) => result?,
        }
        let before = done.operations;
        for (id, sent) in std::mem::take(in_flight) {
            let Some(response) = connection.response(id).transpose()? else {
                ensure!(sent.elapsed() < RESPONSE_TIMEOUT, "no response");
                in_flight.push((id, sent));
                continue;
            };
            ensure!(response.status() == 200, "status {}", response.status());
            ensure!(response.body == self.content, "the body differs");
            done.operations += 1;
        }
        if self.reconnects && done.operations > before {
            self.clients[number] = None;
            return self.serve(number, allowed, done);
        }
        while in_flight.len() < self.streams && (self.reconnects || *allowed > 0) {
            // The proxy may not have raised its limit on streams yet.
            let Some(id) = connection.queue(self.request.clone()) else { break };
            in_flight.push((id, Instant::now()));
            *allowed -= u64::from(!self.reconnects);
        }
        connection.transmit();
        Ok(())
    }

    /// A handshake that was left for the next run would be done between the two, and count in neither.
    fn is_busy(&self) -> bool {
        self.clients.iter().flatten().any(|client| self.reconnects || !client.in_flight.is_empty())
    }
}

impl Load for Http3Load {
    fn run(&mut self, until: Until) -> Result<Done> {
        let start = Instant::now();
        let mut done = Done::default();
        let (mut allowed, time) = match until {
            Until::Time(time) => (u64::MAX, time),
            Until::Operations(count) => (count, Duration::MAX),
        };
        let (mut numbers, mut next_tick) = (Vec::new(), start);
        while allowed > 0 || self.is_busy() {
            self.ready.wait(TICK, &mut numbers)?;
            if Instant::now() >= next_tick {
                (numbers, next_tick) = ((0..self.clients.len()).collect(), Instant::now() + TICK);
            }
            if start.elapsed() >= time {
                allowed = 0;
            }
            for &number in &numbers {
                self.serve(number, &mut allowed, &mut done)?;
            }
        }
        Ok(Done { elapsed_us: start.elapsed().as_micros() as u64, ..done })
    }
}

/// Connections that have loaded a page, as those of browsers.
pub(in super::super) struct IdleClients {
    connections: Vec<Connection>,
    request: Bytes,
}

impl IdleClients {
    pub(in super::super) fn load_pages(count: usize, request: &Request) -> Result<Self> {
        let (connector, request) = (Connector::new()?, encode(request));
        let load_page = |_| {
            let mut connection = start(&connector)?.establish(RESPONSE_TIMEOUT)?;
            exchange(&mut connection, &request, PAGE_REQUESTS)?;
            connection.acknowledge();
            connection.wait::<()>(SETTLE_TIME, |_| None).ok();
            Ok(connection)
        };
        Ok(Self { connections: (0..count).map(load_page).collect::<Result<_>>()?, request })
    }
}

impl Idle for IdleClients {
    fn count(&self) -> usize {
        self.connections.len()
    }

    fn repeat(&mut self) -> Result<()> {
        self.connections.iter_mut().try_for_each(|connection| exchange(connection, &self.request, 1))
    }
}

/// Sends `count` requests at once, and waits for their responses.
fn exchange(connection: &mut Connection, request: &Bytes, count: usize) -> Result<()> {
    let ids: Vec<StreamId> = (0..count).map_while(|_| connection.queue(request.clone())).collect();
    ensure!(ids.len() == count, "the proxy permits only {} streams", ids.len());
    for id in ids {
        let status = connection.wait(RESPONSE_TIMEOUT, |connection| connection.response(id))?.status();
        ensure!(status == 200, "status {status}");
    }
    Ok(())
}
