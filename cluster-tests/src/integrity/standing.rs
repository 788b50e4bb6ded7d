//! Connections and flows of datagrams that stay open during a fault or a move: some of each kind, and every byte
//! compared. Clients and servers are tasks of the test, with sockets in their nodes.
//!
//! Each side's bytes follow from the number of the connection, and at the end the counts of both sides are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::inside;

/// The pause between two pieces of a sender.
const PACE: Duration = Duration::from_millis(50);
/// The bytes of one piece, and of a datagram.
const PIECE: usize = 100;
/// The bytes of one piece of a bulk sender.
const BULK: usize = 64 << 10;
/// One connection in this many sends bulk data.
const BULK_EVERY: u32 = 50;
/// After the end of a test everything must have been sent within this time: a retransmission may wait for twice as
/// long as the fault lasted.
const FINISH_TIMEOUT: Duration = Duration::from_secs(8);
/// A client sends its SYN again after this time.
const SYN_TIMEOUT: Duration = Duration::from_secs(1);
/// An idle UDP client sends after this time. Conntrack forgets its flow after 30 s, and one datagram may be lost.
const UDP_KEEPALIVE: Duration = Duration::from_secs(12);
/// How many failures are listed.
const SHOWN: usize = 5;

/// The sides that send on a connection until the test ends. Then each side that has not closed sends one more piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Nothing.
    Idle,
    /// The client sends.
    Up,
    /// The server sends.
    Down,
    /// The server sends, and the client has closed its side.
    HalfClosed,
    /// Both send much.
    Bulk,
}

/// All kinds but the last, of which there are a few.
pub const KINDS: [Kind; 4] = [Kind::Idle, Kind::Up, Kind::Down, Kind::HalfClosed];

impl Kind {
    fn of(number: u32) -> Self {
        if number.is_multiple_of(BULK_EVERY) { Self::Bulk } else { KINDS[number as usize % KINDS.len()] }
    }

    fn sends(self, is_client: bool) -> Sends {
        match (self, is_client) {
            (Self::HalfClosed, true) => Sends::Nothing,
            (Self::Up | Self::Bulk, true) | (Self::Down | Self::HalfClosed | Self::Bulk, false) => {
                Sends::Always
            }
            _ => Sends::AtTheEnd,
        }
    }

    const fn piece(self) -> usize {
        if matches!(self, Self::Bulk) { BULK } else { PIECE }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sends {
    Nothing,
    AtTheEnd,
    Always,
}

/// The record of one connection: how many bytes each side has sent, and received.
#[derive(Clone, Debug, Default)]
struct Course {
    sent: [Option<u64>; 2],
    received: [Option<u64>; 2],
    failure: Option<String>,
    is_tcp: bool,
    /// The client's own port, if it has repeated its SYN.
    slow_port: Option<u16>,
    /// The server, and the clients that servers saw.
    servers: BTreeSet<String>,
    seen: BTreeSet<SocketAddr>,
}

#[derive(Debug, Default)]
struct Courses {
    all: Mutex<BTreeMap<u32, Course>>,
    /// The longest times, in microseconds, without anything from a side that sends all the time, and by which a task was late.
    silence: AtomicU64,
    late: AtomicU64,
}

impl Courses {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u32, Course>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, number: u32, change: impl FnOnce(&mut Course)) {
        change(self.all().entry(number).or_default());
    }

    fn silent(&self, since: Instant) {
        self.silence.fetch_max(micros(since.elapsed()), Ordering::Relaxed);
    }

    fn fail(&self, number: u32, what: String) {
        self.note(number, |course| {
            course.failure.get_or_insert(what);
        });
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Servers and clients of a test.
#[derive(Debug)]
pub struct Standing {
    courses: Arc<Courses>,
    ends: watch::Sender<bool>,
    runtimes: BTreeMap<String, Runtime>,
    servers: BTreeMap<String, Vec<JoinHandle<()>>>,
    clients: Vec<JoinHandle<()>>,
    next: u32,
    /// The first connection that began while there were two active balancers.
    split: Option<u32>,
    /// The servers that a balancer has found silent during the split.
    silent: BTreeSet<String>,
}

impl Default for Standing {
    fn default() -> Self {
        Self {
            courses: Arc::default(),
            ends: watch::Sender::new(false),
            runtimes: BTreeMap::new(),
            servers: BTreeMap::new(),
            clients: Vec::new(),
            next: 0,
            split: None,
            silent: BTreeSet::new(),
        }
    }
}

impl Standing {
    fn runtime(&mut self, node: &str) -> Result<&Runtime> {
        if !self.runtimes.contains_key(node) {
            self.runtimes.insert(node.to_owned(), inside::runtime(node)?);
        }
        self.runtimes.get(node).context("it was just made")
    }

    /// Starts a server in `node` for connections and datagrams at each address.
    ///
    /// # Errors
    /// If the server cannot listen.
    pub fn serve(&mut self, node: &str, port: u16) -> Result<()> {
        self.serve_at(node, &["0.0.0.0".parse()?, "::".parse()?], port)
    }

    /// Like `serve`, at these addresses, which are also the source of the responses.
    ///
    /// # Errors
    /// The same.
    pub fn serve_at(&mut self, node: &str, addresses: &[IpAddr], port: u16) -> Result<()> {
        let (courses, ends) = (Arc::clone(&self.courses), self.ends.subscribe());
        let name = node.to_owned();
        let runtime = self.runtime(node)?;
        let mut tasks = Vec::new();
        for address in addresses {
            let address = SocketAddr::new(*address, port);
            let (listener, socket) = runtime.block_on(runtime.spawn(listen(address)))??;
            let shared = (Arc::clone(&courses), ends.clone(), name.clone());
            tasks.push(runtime.spawn(accept(listener, shared.clone())));
            tasks.push(runtime.spawn(datagram_server(socket, shared)));
        }
        self.servers.insert(node.to_owned(), tasks);
        Ok(())
    }

    /// Connects `count` clients of all kinds from `node` to `service`, by TCP and as many by UDP.
    ///
    /// # Errors
    /// If one has no connection.
    pub fn connect(&mut self, node: &str, service: SocketAddr, count: u32) -> Result<()> {
        self.connect_with_flows(node, service, count, count)
    }

    /// Like `connect`, with another number of UDP clients.
    ///
    /// # Errors
    /// The same.
    pub fn connect_with_flows(
        &mut self,
        node: &str,
        service: SocketAddr,
        count: u32,
        flows: u32,
    ) -> Result<()> {
        let total = count + flows;
        let (courses, ends, first) = (Arc::clone(&self.courses), self.ends.subscribe(), self.next);
        self.next += total;
        let runtime = self.runtime(node)?;
        runtime.spawn(watch_lateness(Arc::clone(&courses), ends.clone()));
        let (mut made, mut clients) = (Vec::new(), Vec::new());
        for number in first..first + count {
            let shared = (Arc::clone(&courses), ends.clone());
            made.push((number, runtime.spawn(connect(service, number, Arc::clone(&courses))), shared));
        }
        for (number, connected, (courses, ends)) in made {
            let stream = runtime.block_on(connected)?.with_context(|| format!("connection {number}"))?;
            clients.push(runtime.spawn(both(stream, number, true, courses, ends)));
        }
        for number in first + count..first + total {
            clients.push(runtime.spawn(datagram_client(service, number, Arc::clone(&courses), ends.clone())));
        }
        self.clients.extend(clients);
        // Each flow must be established before the fault.
        let start = std::time::Instant::now();
        loop {
            let known =
                self.courses.all().range(first..).filter(|(_, course)| !course.servers.is_empty()).count();
            // In a split, a retransmission can reach the other balancer, and then gets through only after the split.
            if known >= total as usize || (self.split.is_some() && start.elapsed() > SYN_TIMEOUT) {
                return Ok(());
            }
            ensure!(start.elapsed() < FINISH_TIMEOUT, "{known} of {total} clients have reached a server");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// The longest gap so far in the data of a side that sends all the time, and the clients' own longest delay.
    #[must_use]
    pub fn silence(&self) -> (Duration, Duration) {
        let of = |value: &AtomicU64| Duration::from_micros(value.load(Ordering::Relaxed));
        (of(&self.courses.silence), of(&self.courses.late))
    }

    /// Records that two balancers now serve without knowing of each other. A flow of datagrams that begins now may
    /// pass both: its server sees two ports, and a third where the two have collided on a balancer.
    pub fn splits(&mut self) {
        self.split = Some(self.next);
    }

    /// Records that a balancer of the split has found a server silent. The flows that began in the split may have left it.
    pub fn fell_silent(&mut self, server: &str) {
        self.silent.insert(server.to_owned());
    }

    /// How many clients each server has.
    #[must_use]
    pub fn by_server(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for server in self.courses.all().values().flat_map(|course| &course.servers) {
            *counts.entry(server.clone()).or_default() += 1;
        }
        counts
    }

    /// The addresses of clients, as servers saw them.
    #[must_use]
    pub fn seen(&self) -> BTreeSet<IpAddr> {
        self.courses.all().values().flat_map(|course| &course.seen).map(SocketAddr::ip).collect()
    }

    /// How many clients that were connected to this server have not noticed yet that it is gone.
    #[must_use]
    pub fn unaware_of(&self, server: &str) -> usize {
        let all = self.courses.all();
        let unaware =
            |course: &&Course| course.is_tcp && course.servers.contains(server) && course.failure.is_none();
        all.values().filter(unaware).count()
    }

    /// Ends the test: all sides send their remaining data, and everything is compared.
    ///
    /// # Errors
    /// Connections were lost, or their bytes were wrong: the text names the first ones.
    pub fn finish(self) -> Result<usize> {
        self.finish_without("")
    }

    /// Like `finish`, but ignores the connections of a server that has died.
    ///
    /// # Errors
    /// Connections were lost, or their bytes were wrong: the text names the first ones.
    pub fn finish_without(self, dead: &str) -> Result<usize> {
        self.ends.send_replace(true);
        let (clients, total, split) = (self.clients, self.next as usize, self.split.unwrap_or(self.next));
        let runtime = self.runtimes.values().next().context("nobody has connected")?;
        let all = async move {
            for client in clients {
                client.await?;
            }
            anyhow::Ok(())
        };
        runtime.block_on(async { timeout(FINISH_TIMEOUT + FINISH_TIMEOUT, all).await })??;
        // The servers receive the last data a moment later.
        let start = std::time::Instant::now();
        let is_open =
            |course: &Course| course.is_tcp && course.fault(1).is_some() && course.failure.is_none();
        while self.courses.all().values().any(is_open) && start.elapsed() < FINISH_TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
        }
        let failed: Vec<String> = self
            .courses
            .all()
            .iter()
            .filter(|(_, course)| !course.servers.contains(dead))
            .filter(|(number, course)| **number < split || !course.may_have_two_ports())
            .filter(|(number, course)| **number < split || !course.has_left(&self.silent))
            .filter_map(|(number, course)| {
                let ports = if *number >= split && !course.is_tcp { 3 } else { 1 };
                Some(format!("{number} {:?}: {}", Kind::of(*number), course.fault(ports)?))
            })
            .collect();
        if !failed.is_empty() {
            crate::repeat::forbid("connections were lost or wrong");
        }
        let shown: Vec<_> = failed.iter().take(SHOWN).collect();
        ensure!(failed.is_empty(), "{} of {total} were lost or wrong: {shown:#?}", failed.len());
        Ok(total)
    }
}

impl Course {
    /// Whether its SYN may have passed both balancers of a split, while its own source port was taken. Each of them then
    /// chooses another at random, which docs/develop/rare-cases.md lists.
    fn may_have_two_ports(&self) -> bool {
        self.slow_port.is_some_and(|port| self.seen.iter().all(|seen| seen.port() != port))
    }

    /// Whether it is a flow of datagrams that works, and whose servers all were `silent`, except at most one.
    fn has_left(&self, silent: &BTreeSet<String>) -> bool {
        let has_moved = self.servers.len() > 1 && self.servers.difference(silent).count() <= 1;
        has_moved && !self.is_tcp && self.failure.is_none()
    }

    /// Describes the connection's failure, if any. Its server may have seen `ports` different ports.
    fn fault(&self, ports: usize) -> Option<String> {
        if let Some(failure) = &self.failure {
            return Some(format!("{failure}; it was at {:?} as {:?}", self.servers, self.seen));
        }
        if self.servers.len() != 1 || self.seen.len() > ports {
            return Some(format!("it came to {:?} as {:?}", self.servers, self.seen));
        }
        let lost = self.sent[0] != self.received[1] || self.sent[1] != self.received[0];
        lost.then(|| format!("sent {:?}, received {:?}", self.sent, self.received))
    }
}

/// Records the scheduling delay of the clients' tasks, which is part of their silences.
async fn watch_lateness(courses: Arc<Courses>, ends: watch::Receiver<bool>) {
    const EVERY: Duration = Duration::from_millis(10);
    while !*ends.borrow() {
        let asleep = Instant::now();
        sleep(EVERY).await;
        courses.late.fetch_max(micros(asleep.elapsed().saturating_sub(EVERY)), Ordering::Relaxed);
    }
}

type Shared = (Arc<Courses>, watch::Receiver<bool>, String);

async fn listen(address: SocketAddr) -> Result<(TcpListener, UdpSocket)> {
    let listener = socket2::Socket::new(socket2::Domain::for_address(address), socket2::Type::STREAM, None)?;
    let socket = socket2::Socket::new(socket2::Domain::for_address(address), socket2::Type::DGRAM, None)?;
    for socket in [&listener, &socket] {
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into()).with_context(|| address.to_string())?;
    }
    listener.listen(1024)?;
    Ok((TcpListener::from_std(listener.into())?, UdpSocket::from_std(socket.into())?))
}

async fn accept(listener: TcpListener, (courses, ends, name): Shared) {
    // The connections end with this task, as they do when a server dies.
    let mut connections = tokio::task::JoinSet::new();
    while let Ok((mut stream, peer)) = listener.accept().await {
        let (courses, ends, name) = (Arc::clone(&courses), ends.clone(), name.clone());
        connections.spawn(async move {
            let Ok(number) = stream.read_u32().await else { return };
            courses.note(number, |course| {
                course.is_tcp = true;
                course.servers.insert(name);
                course.seen.insert(peer);
            });
            both(stream, number, false, courses, ends).await;
        });
    }
}

async fn connect(service: SocketAddr, number: u32, courses: Arc<Courses>) -> io::Result<TcpStream> {
    let start = Instant::now();
    let mut stream = timeout(FINISH_TIMEOUT, TcpStream::connect(service)).await??;
    let slow_port = (start.elapsed() >= SYN_TIMEOUT).then_some(stream.local_addr()?.port());
    courses.note(number, |course| course.slow_port = slow_port);
    stream.set_nodelay(true)?;
    stream.write_u32(number).await?;
    Ok(stream)
}

/// Runs one side of a connection, until both have sent everything.
async fn both(
    stream: TcpStream,
    number: u32,
    is_client: bool,
    courses: Arc<Courses>,
    ends: watch::Receiver<bool>,
) {
    let (read, write) = stream.into_split();
    let side = usize::from(!is_client);
    let kind = Kind::of(number);
    let who = if is_client { "client" } else { "server" };
    // Each direction reports its failure at once, while the other may still wait.
    let note = |what: &str, outcome: &io::Result<u64>| {
        if let Err(error) = outcome {
            courses.fail(number, format!("{what}, {who}: {error}"));
        }
    };
    let sent = async {
        let sent = send(write, number, side, ends.clone()).await;
        note("sending", &sent);
        sent
    };
    let received = async {
        let watches = (kind.sends(!is_client) == Sends::Always).then_some(&*courses);
        let received = receive(read, number, 1 - side, ends.clone(), watches).await;
        note("receiving", &received);
        received
    };
    let (sent, received) = tokio::join!(sent, received);
    courses.note(number, |course| (course.sent[side], course.received[side]) = (sent.ok(), received.ok()));
}

/// Bytes without repetition, followed by their beginning again.
static PATTERN: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    let mut bytes: Vec<u8> = (0..PATTERN_BYTES).map(|_| next()).collect();
    bytes.extend_from_within(..BULK);
    bytes
});
/// A prime.
const PATTERN_BYTES: u64 = 1_048_573;

/// The bytes of a direction from offset `at` on, at most [`BULK`].
fn bytes(number: u32, side: usize, at: u64, count: usize) -> &'static [u8] {
    let from = (at + (2 * u64::from(number) + side as u64) * 7919) % PATTERN_BYTES;
    &PATTERN[from as usize..][..count]
}

async fn send(
    mut write: OwnedWriteHalf,
    number: u32,
    side: usize,
    mut ends: watch::Receiver<bool>,
) -> io::Result<u64> {
    let (sends, length) = (Kind::of(number).sends(side == 0), Kind::of(number).piece());
    let mut at = 0;
    loop {
        let last = *ends.borrow() || sends == Sends::Nothing;
        if sends == Sends::Always || (last && sends == Sends::AtTheEnd) {
            write.write_all(bytes(number, side, at, length)).await?;
            at += length as u64;
        }
        if last {
            break;
        }
        let _ = timeout(PACE, ends.wait_for(|ends| *ends)).await;
    }
    write.shutdown().await?;
    // Dropping the write half must not send a FIN.
    write.forget();
    Ok(at)
}

async fn receive(
    mut read: OwnedReadHalf,
    number: u32,
    side: usize,
    mut ends: watch::Receiver<bool>,
    watches: Option<&Courses>,
) -> io::Result<u64> {
    let (mut at, mut buffer) = (0, vec![0; Kind::of(number).piece().max(4096)]);
    let mut heard = Instant::now();
    loop {
        let late = async {
            let _ = ends.wait_for(|ends| *ends).await;
            sleep(FINISH_TIMEOUT).await;
        };
        let count = tokio::select! {
            count = read.read(&mut buffer) => count?,
            () = late => return Err(io::ErrorKind::TimedOut.into()),
        };
        if count == 0 {
            return Ok(at);
        }
        if buffer[..count] != *bytes(number, side, at, count) {
            return Err(io::Error::other(format!("bytes {at} to {} are wrong", at + count as u64)));
        }
        at += count as u64;
        if let Some(courses) = watches {
            courses.silent(heard);
            heard = Instant::now();
        }
    }
}

/// A UDP server. It responds to each datagram, and keeps sending to the clients that only listen.
async fn datagram_server(socket: UdpSocket, (courses, ends, name): Shared) {
    let (socket, mut bytes) = (Arc::new(socket), [0; 2048]);
    let mut pushes = tokio::task::JoinSet::new();
    while let Ok((count, peer)) = socket.recv_from(&mut bytes).await {
        let Some(number) = bytes[..count].first_chunk().map(|number| u32::from_be_bytes(*number)) else {
            continue;
        };
        let mut is_new = false;
        courses.note(number, |course| {
            course.servers.insert(name.clone());
            is_new = course.seen.insert(peer);
        });
        let response = datagram(number, 1);
        // The client repeats its request if the response is lost.
        let _ = socket.send_to(&response, peer).await;
        if is_new && Kind::of(number).sends(false) == Sends::Always {
            let (socket, ends) = (Arc::clone(&socket), ends.clone());
            pushes.spawn(async move {
                // Long enough for the client to see that the server still sends.
                let mut left = FINISH_TIMEOUT.as_millis() / PACE.as_millis();
                while left > 0 {
                    let _ = socket.send_to(&response, peer).await;
                    sleep(PACE).await;
                    left -= u128::from(*ends.borrow());
                }
            });
        }
    }
}

fn datagram(number: u32, side: usize) -> Vec<u8> {
    [&number.to_be_bytes(), bytes(number, side, 4, PIECE - 4)].concat()
}

/// A UDP client. At the end the server must still respond to it, or still send on its own.
async fn datagram_client(
    service: SocketAddr,
    number: u32,
    courses: Arc<Courses>,
    ends: watch::Receiver<bool>,
) {
    if let Err(error) = flow(service, number, &courses, ends).await {
        courses.fail(number, format!("datagrams: {error}"));
    }
}

async fn flow(
    service: SocketAddr,
    number: u32,
    courses: &Courses,
    ends: watch::Receiver<bool>,
) -> io::Result<()> {
    let any: IpAddr = if service.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
    socket.connect(service).await?;
    let listens = Kind::of(number).sends(false) == Sends::Always;
    hear(&socket, number, true).await?;
    let asks = Kind::of(number) == Kind::Up;
    let (mut last, mut sent) = (Instant::now(), Instant::now());
    while !*ends.borrow() {
        if asks || (!listens && sent.elapsed() >= UDP_KEEPALIVE) {
            // A balancer that is away may refuse for a moment.
            let _ = socket.send(&datagram(number, 0)).await;
            sent = Instant::now();
        }
        if heard(&socket, number, PACE).await? && (asks || listens) {
            courses.silent(last);
            last = Instant::now();
        }
    }
    // Datagrams from before the end do not show that the server is still there.
    while heard(&socket, number, Duration::from_millis(1)).await? {}
    hear(&socket, number, !listens).await
}

/// Waits for a datagram, and requests one if `asks`.
async fn hear(socket: &UdpSocket, number: u32, asks: bool) -> io::Result<()> {
    let start = Instant::now();
    while start.elapsed() < FINISH_TIMEOUT {
        if asks {
            let _ = socket.send(&datagram(number, 0)).await;
        }
        if heard(socket, number, PACE).await? {
            return Ok(());
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Whether a datagram comes within this time. It must be the right one.
async fn heard(socket: &UdpSocket, number: u32, within: Duration) -> io::Result<bool> {
    let mut bytes = [0; 2048];
    match timeout(within, socket.recv(&mut bytes)).await {
        Ok(Ok(count)) if bytes[..count] != datagram(number, 1) => {
            Err(io::Error::other("the answer is another one's"))
        }
        Ok(Ok(_)) => Ok(true),
        Ok(Err(_)) | Err(_) => Ok(false),
    }
}
