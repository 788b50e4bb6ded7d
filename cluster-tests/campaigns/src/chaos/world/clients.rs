//! The clients, and the record of what they saw: new clients with one request, sticky clients, busy sessions, quiet ones,
//! and long UDP flows.

use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cygnet_lab::inside;
use cygnet_lab::pair::{BALANCERS, CLIENT, back_address};
use cygnet_lab::site::BEHIND_NAT;
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::datagrams::Datagrams;
use super::https::{self, Connector, Version};
use super::lock;
use super::servers::Socket;
use crate::chaos::history::{At, History, Time};
use crate::chaos::topology::{
    BANNABLE, BANNING, Name, PORTAL, PUBLIC, Protocol, SERVICES, SILENCE, STORE, Service, WIKI, is_bannable,
    machine_at,
};

/// The pause between the new clients of a service.
pub(in crate::chaos) const ARRIVAL: Duration = Duration::from_millis(250);
/// The same for the site, where each new client costs a full TLS handshake.
const TLS_ARRIVAL: Duration = Duration::from_millis(750);
/// The pause between the requests of a session or of a sticky client.
const THINK_TIME: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A session waits this long for a response, so it outlasts every fault.
const SESSION_TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between the new sessions of a service.
pub(in crate::chaos) const SESSION_ARRIVAL: Duration = Duration::from_secs(4);
/// Sessions last for these times in turn, so that young and old ones exist at every moment.
const LIFETIMES_S: [u64; 4] = [70, 30, 12, 6];
/// The lifetime of a session from [`BANNABLE`].
const BANNABLE_LIFETIME: Duration = Duration::from_secs(30);
/// The quiet sessions of each site. They are spread over [`SILENCE`], so that one has bulk data soon after any event.
const QUIET_SESSIONS: u32 = 4;
/// More than an unscaled TCP window.
const BULK: usize = 128 << 10;
/// The time from the bulk request of a quiet session until it gives up waiting for the server's message.
pub(in crate::chaos) const QUIET_TIMEOUT: Duration = SILENCE.saturating_add(Duration::from_secs(3));
/// With `spread`, each node is almost certain to get one of them.
const WAITING_CLIENTS: usize = 8;
/// The sticky clients of each service that has `sticky`.
const STICKY_CLIENTS: usize = 6;
/// Every other connection has a new address, counted from here.
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 129, 0, 0);

/// A server's response.
#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct Response {
    pub machine: Name,
    /// The source of the connection as the server sees it.
    pub peer: SocketAddr,
    /// The server's own port.
    pub port: u16,
    /// False if a database rejected the command.
    pub is_success: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::chaos) enum Sender {
    /// A client that has never connected before.
    New,
    /// A new client or a UDP flow from [`BANNABLE`].
    Bannable,
    /// A client that connects again and again from this address.
    Sticky(Ipv4Addr),
    /// A session that was opened at this time.
    Session(Time),
}

#[derive(Clone, Debug)]
pub(in crate::chaos) struct Request {
    pub service: &'static Service,
    /// The port to which the client has sent it.
    pub port: u16,
    pub sender: Sender,
    pub sent: Time,
    pub finished: Time,
    pub outcome: Result<Response, String>,
}

impl Request {
    /// The machine that served the request.
    pub(in crate::chaos) fn served_by(&self) -> Option<Name> {
        self.outcome.as_ref().ok().filter(|response| response.is_success).map(|response| response.machine)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::chaos) enum State {
    Open,
    /// The client has closed the session.
    Closed,
    /// The other side has reset or closed the session, or the server of a flow has seen another source.
    Broken(Time, String),
    TimedOut(Time),
}

/// A long connection or UDP flow that has had at least one response.
#[derive(Clone, Debug)]
pub(in crate::chaos) struct Session {
    pub service: &'static Service,
    /// The client's address as the nodes see it.
    pub client: SocketAddr,
    pub machine: Name,
    pub peer: SocketAddr,
    /// The server's own port.
    pub port: u16,
    pub opened: Time,
    /// When the first response arrived. The connection may be that young, if its SYN was repeated.
    pub established: Time,
    /// When the last request that got a response was sent.
    pub worked: Time,
    pub state: State,
    /// The client closes it instead of sending a request after this time.
    pub expires: Time,
    /// The session alternates between bulk data and a silence that the server ends.
    pub is_quiet: bool,
}

impl Session {
    /// A busy session that has had its first response, and never expires.
    pub(in crate::chaos) fn new(
        service: &'static Service,
        client: SocketAddr,
        first: Response,
        opened: Time,
    ) -> Self {
        let Response { machine, peer, port, .. } = first;
        let (worked, state, expires) = (opened, State::Open, Time::MAX);
        Self {
            service,
            client,
            machine,
            peer,
            port,
            opened,
            established: opened,
            worked,
            state,
            expires,
            is_quiet: false,
        }
    }

    pub(in crate::chaos) fn at_server(&self) -> Socket {
        Socket { port: self.port, peer: self.peer }
    }

    /// The node whose proxy carries the session; none if the kernel forwards it.
    pub(in crate::chaos) fn proxy(&self) -> Option<Name> {
        BALANCERS.into_iter().find(|node| back_address(node) == self.peer.ip())
    }
}

impl std::fmt::Display for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { service, client, machine, .. } = self;
        let (path, opened) = (self.proxy().unwrap_or("the kernel"), At(self.opened));
        let (quiet, service) = (if self.is_quiet { "quiet " } else { "" }, service.name);
        let kind = if self.service.protocol == Protocol::Udp { "flow" } else { "session" };
        write!(f, "the {quiet}{service} {kind} of {client} to {machine} through {path} (opened at {opened})")
    }
}

/// Everything that the clients saw. Requests are in the order of their completion.
#[derive(Clone, Debug, Default)]
pub(in crate::chaos) struct Traffic {
    /// The end of the start-up.
    pub since: Time,
    pub requests: Vec<Request>,
    pub sessions: Vec<Session>,
    /// A UDP client has one for each source that a server has seen.
    pub flows: Vec<Session>,
}

impl Traffic {
    pub(in crate::chaos) fn sessions_and_flows(&self) -> impl Iterator<Item = &Session> {
        self.sessions.iter().chain(&self.flows)
    }
}

pub(in crate::chaos) struct Clients {
    runtime: Runtime,
    /// Runs the clients behind NAT.
    home: Runtime,
    shared: Arc<Shared>,
}

struct Shared {
    history: Arc<History>,
    traffic: Mutex<Traffic>,
    next_address: AtomicU32,
    next_bannable: AtomicU32,
}

impl Clients {
    /// Starts the new clients of all services and of the site.
    pub(super) fn start(history: Arc<History>, connector: Connector) -> Result<Self> {
        let shared = Shared {
            history,
            traffic: Mutex::default(),
            next_address: FIRST_CLIENT.to_bits().into(),
            next_bannable: BANNABLE.to_bits().into(),
        };
        let clients = Self {
            runtime: inside::runtime(CLIENT)?,
            home: inside::runtime(BEHIND_NAT.client)?,
            shared: Arc::new(shared),
        };
        for service in SERVICES {
            clients.runtime.spawn(Arc::clone(&clients.shared).arrive(service, Sender::New, ARRIVAL));
        }
        let shared = Arc::clone(&clients.shared);
        clients.runtime.spawn(async move {
            loop {
                tokio::spawn(Arc::clone(&shared).site_request(connector.clone()));
                sleep(TLS_ARRIVAL).await;
            }
        });
        Ok(clients)
    }

    /// Discards the requests of the start-up, and starts the other clients.
    pub(super) fn begin(&self) {
        *lock(&self.shared.traffic) = Traffic { since: self.shared.history.now(), ..Traffic::default() };
        let sticky = SERVICES.into_iter().filter(|service| service.is_sticky());
        for (host, service) in (1..).zip(sticky.flat_map(|service| [service; STICKY_CLIENTS])) {
            self.runtime.spawn(Arc::clone(&self.shared).come_back(service, Ipv4Addr::new(10, 128, 0, host)));
        }
        for service in SERVICES {
            self.runtime.spawn(Arc::clone(&self.shared).open_sessions(service));
            if BANNING.contains(&service) {
                self.runtime.spawn(Arc::clone(&self.shared).arrive(service, Sender::Bannable, THINK_TIME));
                self.runtime.spawn(Arc::clone(&self.shared).keep_bannable_session(service));
            }
        }
        for (runtime, nat) in [(&self.runtime, None), (&self.home, Some(BEHIND_NAT.router_address()))] {
            for number in 0..QUIET_SESSIONS {
                let shared = Arc::clone(&self.shared);
                runtime.spawn(async move {
                    let mut delay = SILENCE * number / QUIET_SESSIONS;
                    loop {
                        shared.quiet_session(nat, std::mem::take(&mut delay)).await;
                        sleep(THINK_TIME).await;
                    }
                });
            }
        }
        std::thread::sleep(THINK_TIME);
    }

    pub(in crate::chaos) fn traffic(&self) -> Traffic {
        lock(&self.shared.traffic).clone()
    }

    /// Opens connections through the proxy of `node` whose clients send nothing more, and returns those that work.
    pub(in crate::chaos) fn open_waiting(&self, node: Name) -> Vec<std::net::TcpStream> {
        let opening: Vec<_> = (0..WAITING_CLIENTS)
            .map(|_| self.runtime.spawn(Connection::open(&WIKI, WIKI.port, self.shared.new_address())))
            .collect();
        let opened = opening.into_iter().filter_map(|task| self.runtime.block_on(task).ok()?.ok());
        let through_node = opened.filter(|(_, first)| first.peer.ip() == back_address(node));
        through_node.filter_map(|(connection, _)| connection.stream.into_inner().into_std().ok()).collect()
    }

    /// Makes the clients close these sessions and flows instead of sending their next request.
    pub(in crate::chaos) fn close(&self, which: impl Fn(&Session) -> bool) {
        let Traffic { sessions, flows, .. } = &mut *lock(&self.shared.traffic);
        for session in sessions.iter_mut().chain(flows).filter(|session| which(session)) {
            session.expires = Time::ZERO;
        }
    }
}

impl Shared {
    fn new_address(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.next_address.fetch_add(1, Ordering::Relaxed))
    }

    fn bannable_address(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.next_bannable.fetch_add(1, Ordering::Relaxed))
    }

    /// Starts new clients for ever, at each port in turn.
    async fn arrive(self: Arc<Self>, service: &'static Service, sender: Sender, pause: Duration) {
        for port in service.ports().cycle() {
            tokio::spawn(Arc::clone(&self).request(service, port, sender));
            sleep(pause).await;
        }
    }

    /// Runs a sticky client, which uses each port in turn.
    async fn come_back(self: Arc<Self>, service: &'static Service, address: Ipv4Addr) {
        for port in service.ports().cycle() {
            Arc::clone(&self).request(service, port, Sender::Sticky(address)).await;
            sleep(THINK_TIME).await;
        }
    }

    /// Starts sessions or flows for ever: one of each lifetime at once, and then one after the other.
    async fn open_sessions(self: Arc<Self>, service: &'static Service) {
        // Each port gets each lifetime.
        let plan = service.ports().cycle().flat_map(|port| LIFETIMES_S.map(|seconds| (port, seconds)));
        for (number, (port, seconds)) in plan.enumerate() {
            let lifetime = Duration::from_secs(seconds);
            tokio::spawn(Arc::clone(&self).stay(service, port, self.new_address(), lifetime));
            if number + 1 >= LIFETIMES_S.len() {
                sleep(SESSION_ARRIVAL).await;
            }
        }
    }

    /// Has one session or flow from [`BANNABLE`] whenever that is possible, for the next ban to end.
    async fn keep_bannable_session(self: Arc<Self>, service: &'static Service) {
        for port in service.ports().cycle() {
            Arc::clone(&self).stay(service, port, self.bannable_address(), BANNABLE_LIFETIME).await;
            sleep(THINK_TIME).await;
        }
    }

    async fn stay(self: Arc<Self>, service: &'static Service, port: u16, from: Ipv4Addr, lifetime: Duration) {
        match service.protocol {
            Protocol::Udp => self.flow(service, port, from, lifetime).await,
            _ => self.session(service, port, from, lifetime).await,
        }
    }

    fn record(
        &self,
        service: &'static Service,
        port: u16,
        sender: Sender,
        sent: Time,
        outcome: Result<Response>,
    ) {
        let (finished, outcome) = (self.history.now(), outcome.map_err(|error| format!("{error:#}")));
        lock(&self.traffic).requests.push(Request { service, port, sender, sent, finished, outcome });
    }

    async fn request(self: Arc<Self>, service: &'static Service, port: u16, sender: Sender) {
        let address = match sender {
            Sender::Sticky(address) => address,
            Sender::Bannable => self.bannable_address(),
            Sender::New | Sender::Session(_) => self.new_address(),
        };
        let sent = self.history.now();
        let outcome = match service.protocol {
            Protocol::Udp => open_flow(port, address).await.map(|(_, response)| response),
            _ => Connection::open(service, port, address).await.map(|(_, response)| response),
        };
        self.record(service, port, sender, sent, outcome);
    }

    async fn site_request(self: Arc<Self>, connector: Connector) {
        let sent = self.history.now();
        let exchange = async {
            let mut connection = connector.connect(self.new_address(), Version::Http1).await?;
            parse_response(&connection.exchange(&https::Request::get("/")).await?.body, true)
        };
        let outcome = timeout(REQUEST_TIMEOUT, exchange).await.context("timeout").and_then(|outcome| outcome);
        self.record(&PORTAL, PORTAL.port, Sender::New, sent, outcome);
    }

    async fn session(&self, service: &'static Service, port: u16, from: Ipv4Addr, lifetime: Duration) {
        let opened = self.history.now();
        let Ok((mut connection, first)) = Connection::open(service, port, from).await else { return };
        let session = Session::new(service, connection.client, first, opened);
        let index = self.add(Session { expires: opened + lifetime, ..session });
        let end = loop {
            sleep(THINK_TIME).await;
            let sent = self.history.now();
            if sent > lock(&self.traffic).sessions[index].expires {
                break State::Closed;
            }
            match timeout(SESSION_TIMEOUT, connection.exchange()).await {
                Ok(Ok(response)) => self.record(service, port, Sender::Session(opened), sent, Ok(response)),
                Ok(Err(error)) => break State::Broken(self.history.now(), format!("{error:#}")),
                Err(_) => break State::TimedOut(self.history.now()),
            }
            lock(&self.traffic).sessions[index].worked = sent;
        };
        self.end(index, end);
    }

    /// Runs a UDP client that sends from one port all the time. It notices no end of its flow, but its server does.
    async fn flow(&self, service: &'static Service, port: u16, from: Ipv4Addr, lifetime: Duration) {
        let opened = self.history.now();
        let Ok((socket, first)) = open_flow(port, from).await else { return };
        // A flow that begins anew may get its former source port, so only the responses show the effect of a ban.
        let sender = if is_bannable(from.into()) { Sender::Bannable } else { Sender::Session(opened) };
        let mut index = {
            let flow = Session::new(service, socket.client, first, opened);
            let flows = &mut lock(&self.traffic).flows;
            flows.push(Session { established: self.history.now(), expires: opened + lifetime, ..flow });
            flows.len() - 1
        };
        loop {
            sleep(THINK_TIME).await;
            let sent = self.history.now();
            if sent > lock(&self.traffic).flows[index].expires {
                break;
            }
            if let Ok(Ok(response)) = timeout(THINK_TIME, socket.exchange()).await {
                self.record(service, port, sender, sent, Ok(response));
                index = self.follow_flow(index, sent, response);
            }
        }
        lock(&self.traffic).flows[index].state = State::Closed;
    }

    /// Records a response to the client of a flow. Returns the index of that flow, or of the one that has replaced it.
    fn follow_flow(&self, index: usize, sent: Time, response: Response) -> usize {
        let now = self.history.now();
        let flows = &mut lock(&self.traffic).flows;
        let flow = &mut flows[index];
        if (flow.machine, flow.peer) == (response.machine, response.peer) {
            flow.worked = sent;
            return index;
        }
        let change = format!("{} sees {} instead of {}", response.machine, response.peer, flow.peer);
        self.history.log(format_args!("{flow}: {change}"));
        flow.state = State::Broken(now, change);
        let next = Session::new(flow.service, flow.client, response, sent);
        let next = Session { established: now, expires: flow.expires, ..next };
        flows.push(next);
        flows.len() - 1
    }

    /// Runs a quiet session of [`STORE`] until it fails. `nat` is the public address of the client's router, if it has one.
    async fn quiet_session(&self, nat: Option<Ipv4Addr>, delay: Duration) {
        let opened = self.history.now();
        let from = if nat.is_some() { Ipv4Addr::UNSPECIFIED } else { self.new_address() };
        let Ok((mut connection, first)) = Connection::open(&STORE, STORE.port, from).await else { return };
        // The router keeps the port, because it has only one client.
        let client = (nat.unwrap_or(from), connection.client.port()).into();
        let index = self.add(Session { is_quiet: true, ..Session::new(&STORE, client, first, opened) });
        sleep(delay).await;
        let end = loop {
            match timeout(QUIET_TIMEOUT, connection.bulk_then_silence()).await {
                Ok(Ok(Wakeup::Timeout)) => lock(&self.traffic).sessions[index].worked = self.history.now(),
                Ok(Ok(Wakeup::Demoted)) => {
                    lock(&self.traffic).sessions[index].worked = self.history.now();
                    break State::Closed;
                }
                Ok(Err(error)) => break State::Broken(self.history.now(), format!("{error:#}")),
                Err(_) => break State::TimedOut(self.history.now()),
            }
        };
        self.end(index, end);
    }

    /// Records a new session, and returns its index.
    fn add(&self, session: Session) -> usize {
        let sessions = &mut lock(&self.traffic).sessions;
        sessions.push(Session { established: self.history.now(), ..session });
        sessions.len() - 1
    }

    fn end(&self, index: usize, end: State) {
        let session = &mut lock(&self.traffic).sessions[index];
        if end != State::Closed {
            self.history.log(format_args!("{session}: {end:?}"));
        }
        session.state = end;
    }
}

/// Sends the first datagram of a flow.
async fn open_flow(port: u16, from: Ipv4Addr) -> Result<(Datagrams, Response)> {
    let socket = Datagrams::open(from, port).await?;
    let response = timeout(REQUEST_TIMEOUT, socket.exchange()).await.context("timeout")??;
    Ok((socket, response))
}

/// The reason why Redis has ended a silence.
enum Wakeup {
    Timeout,
    /// The server has become a replica, and closes the connection.
    Demoted,
}

struct Connection {
    stream: BufReader<TcpStream>,
    client: SocketAddr,
    protocol: Protocol,
}

impl Connection {
    /// Connects, and sends the first request.
    async fn open(service: &Service, port: u16, from: Ipv4Addr) -> Result<(Self, Response)> {
        let open = async {
            let socket = TcpSocket::new_v4()?;
            socket.bind((from, 0).into())?;
            let stream = socket.connect((PUBLIC.address, port).into()).await?;
            let client = stream.local_addr()?;
            let mut connection = Self { stream: BufReader::new(stream), client, protocol: service.protocol };
            let response = connection.exchange().await?;
            Ok((connection, response))
        };
        timeout(REQUEST_TIMEOUT, open).await.context("timeout")?
    }

    async fn exchange(&mut self) -> Result<Response> {
        match self.protocol {
            Protocol::Redis | Protocol::RedisReplica => {
                let command = if self.protocol == Protocol::Redis { "INCR" } else { "STRLEN" };
                self.stream.write_all(format!("{command} writes\r\nCLIENT INFO\r\n").as_bytes()).await?;
                let result = self.line().await?;
                let _length = self.line().await.with_context(|| result.trim().to_owned())?;
                let info = self.line().await?;
                let _end = self.line().await?;
                parse_response(&info, result.starts_with(':'))
            }
            Protocol::Https | Protocol::Udp => bail!("this connection is plain TCP"),
            Protocol::Http => {
                self.stream.write_all(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n").await?;
                let status = self.line().await?;
                ensure!(status.starts_with("HTTP/1.1 200"), "{}", status.trim());
                while self.line().await? != "\r\n" {}
                parse_response(&self.line().await?, true)
            }
        }
    }

    /// Fetches bulk data from Redis, and then blocks on an empty list until the server's timeout of [`SILENCE`].
    async fn bulk_then_silence(&mut self) -> Result<Wakeup> {
        self.stream.write_all(format!("EVAL \"return string.rep('x', {BULK})\" 0\r\n").as_bytes()).await?;
        // The client delays its ACKs, as it does in a session of requests and responses.
        SockRef::from(self.stream.get_ref()).set_tcp_quickack(false)?;
        let length = self.line().await?;
        ensure!(length == format!("${BULK}\r\n"), "unexpected response {length:?}");
        self.stream.read_exact(&mut vec![0; BULK + 2]).await?;
        self.stream.write_all(format!("BLPOP empty {}\r\n", SILENCE.as_secs()).as_bytes()).await?;
        match self.line().await?.as_str() {
            "*-1\r\n" => Ok(Wakeup::Timeout),
            error if error.starts_with("-UNBLOCKED") => Ok(Wakeup::Demoted),
            other => bail!("unexpected response {other:?}"),
        }
    }

    async fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line).await? == 0 {
            bail!("closed by the peer");
        }
        Ok(line)
    }
}

/// The value of the word that begins with `key`.
pub(super) fn field<T: FromStr>(line: &str, key: &str) -> Option<T> {
    line.split_whitespace().find_map(|word| word.strip_prefix(key)?.parse().ok())
}

/// Parses the two ends of the connection as the server reports them.
pub(super) fn parse_response(line: &str, is_success: bool) -> Result<Response> {
    let ends: Option<(SocketAddr, SocketAddr)> = field(line, "addr=").zip(field(line, "laddr="));
    let response = ends.and_then(|(peer, own)| {
        Some(Response { machine: machine_at(own.ip())?, peer, port: own.port(), is_success })
    });
    response.with_context(|| format!("unexpected response {line:?}"))
}
