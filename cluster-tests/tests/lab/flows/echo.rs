//! A UDP server that records the source of each flow, and its clients.
//!
//! A request begins with the number of its flow. The response is the request itself.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::inside;
use cygnet_lab::pair::{CLIENT, back_address};
use cygnet_lab::peers::cygnet::LIMIT;
use socket2::SockRef;

pub(crate) const SERVER_NODE: &str = "backend1";
const DATAGRAM_MAX: usize = 65_535;
/// The size of an ordinary request.
const SMALL: usize = 16;
/// A server that is late on a busy machine must lose nothing.
const RECEIVE_BUFFER: usize = 4 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of requests that are outstanding at once. They fit into any socket's buffer.
const WINDOW: usize = 100;
/// A flow may alternate between two sources. Further changes would only lengthen the message.
const SOURCES_MAX: usize = 8;

/// Numbers the flows, and the requests of all flows.
static NEXT_NUMBER: AtomicU32 = AtomicU32::new(0);

fn next_number() -> u32 {
    NEXT_NUMBER.fetch_add(1, Ordering::Relaxed)
}

/// Opens a server's socket on [`SERVER_NODE`].
pub(super) fn listen(port: u16) -> Result<UdpSocket> {
    let socket = inside::call(SERVER_NODE, || Ok(UdpSocket::bind((back_address(SERVER_NODE), port))?))?;
    SockRef::from(&socket).set_recv_buffer_size(RECEIVE_BUFFER)?;
    Ok(socket)
}

/// The sources of each flow, with a new entry for each change.
type Sources = BTreeMap<u32, Vec<SocketAddr>>;

/// Runs until the lab ends.
#[derive(Clone, Default)]
pub(crate) struct Server {
    sources: Arc<Mutex<Sources>>,
}

impl Server {
    pub(crate) fn start(ports: &[u16]) -> Result<Self> {
        let server = Self::default();
        for port in ports {
            let socket = listen(*port)?;
            let server = server.clone();
            std::thread::spawn(move || server.serve(&socket));
        }
        Ok(server)
    }

    fn serve(&self, socket: &UdpSocket) -> io::Result<()> {
        let mut buffer = vec![0; DATAGRAM_MAX];
        loop {
            let (length, source) = socket.recv_from(&mut buffer)?;
            let request = &buffer[..length];
            // The nodes test the port with empty datagrams.
            if let Some(flow) = request.first_chunk() {
                self.record(u32::from_be_bytes(*flow), source);
                socket.send_to(request, source)?;
            }
        }
    }

    fn record(&self, flow: u32, source: SocketAddr) {
        let mut all = self.lock();
        let sources = all.entry(flow).or_default();
        if sources.last() != Some(&source) && sources.len() < SOURCES_MAX {
            sources.push(source);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Sources> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sources(&self, flow: &Flow) -> Vec<SocketAddr> {
        self.lock().get(&flow.number).cloned().unwrap_or_default()
    }

    pub(super) fn has_begun_on(&self, flow: &Flow, node: &str) -> bool {
        self.sources(flow).first().is_some_and(|source| source.ip() == back_address(node))
    }

    /// Checks that each flow works, and has had one source for each of `nodes`, in that order.
    pub(crate) fn ensure_sources(&self, flows: &[Flow], nodes: &[&str]) -> Result<()> {
        let exchanged = exchange(flows);
        let expected: Vec<_> = nodes.iter().map(|node| back_address(node)).collect();
        let wrong: Vec<_> = flows
            .iter()
            .map(|flow| (flow.service, self.sources(flow)))
            .filter(|(_, sources)| !sources.iter().map(SocketAddr::ip).eq(expected.iter().copied()))
            .collect();
        ensure!(
            wrong.is_empty(),
            "{} of {} flows have other sources than those of {nodes:?}; the first: {:?}; requests: {exchanged:?}",
            wrong.len(),
            flows.len(),
            wrong[0]
        );
        exchanged
    }

    /// Checks that each flow works, and has had one source on `to` after its sources on `from`. It may have had several
    /// there, because a flow that is closed can start again before its datagrams take their new path.
    pub(super) fn ensure_restarted(&self, flows: &[Flow], from: &str, to: &str) -> Result<()> {
        exchange(flows)?;
        for flow in flows {
            let sources = self.sources(flow);
            let later = sources.iter().map(SocketAddr::ip).skip_while(|ip| *ip == back_address(from));
            ensure!(
                later.eq([back_address(to)]),
                "a flow to {} has had the sources {sources:?}",
                flow.service
            );
        }
        Ok(())
    }

    /// Sends in each flow until its responses come through `node`. Returns how long that took.
    pub(super) fn wait_until_through(&self, flows: &[Flow], node: &str) -> Result<Duration> {
        let began = Instant::now();
        let mut waiting: Vec<&Flow> = flows.iter().collect();
        while let Some(first) = waiting.first() {
            let sources = self.sources(first);
            ensure!(began.elapsed() < LIMIT, "{} flows do not reach {node}: {sources:?}", waiting.len());
            // A port may be unreachable meanwhile.
            let requests: Vec<_> = waiting.iter().map(|flow| flow.send_request().ok()).collect();
            std::thread::sleep(RETRY_INTERVAL);
            let mut requests = requests.into_iter();
            waiting.retain(|flow| {
                let request = requests.next().flatten();
                let works =
                    request.is_some_and(|request| flow.receive(&request, RETRY_INTERVAL / 10).is_ok());
                !works || self.sources(flow).last().map(SocketAddr::ip) != Some(back_address(node))
            });
        }
        Ok(began.elapsed())
    }
}

/// A client's connected socket.
pub(crate) struct Flow {
    socket: UdpSocket,
    service: SocketAddr,
    number: u32,
    /// The size of each request and response.
    size: usize,
}

impl Flow {
    /// Opens `count` flows to each service.
    pub(crate) fn open(services: &[SocketAddr], count: usize) -> Result<Vec<Self>> {
        Self::open_with_size(services, count, SMALL)
    }

    pub(super) fn open_with_size(services: &[SocketAddr], count: usize, size: usize) -> Result<Vec<Self>> {
        let flows: Vec<Self> = inside::call(CLIENT, || {
            let each = services.iter().cycle().take(count * services.len());
            each.map(|&service| Ok(Self { socket: connect(service)?, service, number: next_number(), size }))
                .collect()
        })?;
        // A move does not keep a flow that has had only one request.
        exchange(&flows)?;
        exchange(&flows)?;
        Ok(flows)
    }

    pub(super) fn is_ipv4(&self) -> bool {
        self.service.is_ipv4()
    }

    pub(super) fn try_clone(&self) -> Result<Self> {
        Ok(Self { socket: self.socket.try_clone()?, ..*self })
    }

    pub(super) fn set_nonblocking(&self, is_nonblocking: bool) -> io::Result<()> {
        self.socket.set_nonblocking(is_nonblocking)
    }

    fn send_request(&self) -> io::Result<Vec<u8>> {
        let mut request = self.number.to_be_bytes().to_vec();
        request.extend(next_number().to_be_bytes().into_iter().cycle().take(self.size - request.len()));
        self.socket.send(&request)?;
        Ok(request)
    }

    /// Waits for the response to `request`, and skips late responses to earlier ones.
    fn receive(&self, request: &[u8], timeout: Duration) -> io::Result<()> {
        self.socket.set_read_timeout(Some(timeout))?;
        let mut response = vec![0; self.size + 1];
        loop {
            let length = self.socket.recv(&mut response)?;
            if response[..length] == *request {
                return Ok(());
            }
        }
    }
}

impl Write for Flow {
    fn write(&mut self, payload: &[u8]) -> io::Result<usize> {
        self.socket.send(&[&self.number.to_be_bytes(), payload].concat())?;
        Ok(payload.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Flow {
    fn read(&mut self, payload: &mut [u8]) -> io::Result<usize> {
        let mut response = [0; SMALL];
        let length = self.socket.recv(&mut response)?;
        response.get(size_of_val(&self.number)..length).unwrap_or_default().read(payload)
    }
}

/// Opens a client's socket in the node of the calling thread.
pub(super) fn connect(service: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(if service.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(service)?;
    Ok(socket)
}

/// Sends one request in each flow, without retries.
fn exchange(flows: &[Flow]) -> Result<()> {
    for window in flows.chunks(WINDOW) {
        let requests = window.iter().map(Flow::send_request).collect::<io::Result<Vec<_>>>()?;
        for (flow, request) in window.iter().zip(requests) {
            flow.receive(&request, RESPONSE_TIMEOUT)
                .with_context(|| format!("no response of {} bytes from {}", flow.size, flow.service))?;
        }
    }
    Ok(())
}
