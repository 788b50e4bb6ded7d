//! The site's keep-alive clients, and the record of what they saw: busy browsers with a cookie, and idle clients.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use cygnet_lab::inside;
use cygnet_lab::pair::{BALANCERS, CLIENT, back_address};
use http::Method;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::clients::field;
use super::https::{self, Connection, Connector, ErrorStatus, Request, Version};
use super::lock;
use crate::chaos::config::{self, FIXED_PATH, ROUTED_PATH, UPLOAD_PATH};
use crate::chaos::history::{At, History, Time};
use crate::chaos::topology::{ASSETS, KEEP_ALIVE, Name, PORTAL, REACTION, SLACK, Service, machine_at};

/// The path of POST requests. The servers log their numbers.
pub(super) const ORDER_PATH: &str = "/order";
/// The busy browsers, each with the time after which a new visitor without a cookie replaces it.
const BROWSERS: [(Version, u64); 6] = [
    (Version::Http1, 70),
    (Version::Http1, 20),
    (Version::Http2, 50),
    (Version::Http2, 15),
    (Version::Http3, 60),
    (Version::Http3, 17),
];
/// The pause between requests. It is well below the second after which a leaving client counts as idle.
const THINK_TIME: Duration = Duration::from_millis(400);
/// A request outlasts the detection of a frozen server, and its retry.
const REQUEST_TIMEOUT: Duration = REACTION.saturating_add(SLACK);
/// The pause between idle clients. At any moment, one of each version has more than `DEPARTURE` left of its [`KEEP_ALIVE`].
const IDLE_ARRIVAL: Duration = Duration::from_secs(1);
/// The uploads that one client sends at once. Those that wait exceed the window of its connection.
const UPLOADS: usize = 8;
static UPLOAD: LazyLock<String> = LazyLock::new(|| "x".repeat(1 << 20));
const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 130, 0, 0);

/// The requests that a browser sends in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::chaos) enum Kind {
    /// A GET for the site's servers.
    Page,
    /// A POST for the site's servers.
    Order,
    /// A GET whose service depends on the variant.
    Routed,
    /// A GET to which a rule responds.
    Fixed,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Page, Self::Order, Self::Routed, Self::Fixed];

    fn request(self, id: u64, cookie: Option<String>) -> Request {
        let (method, path, body) = match self {
            Self::Page => (Method::GET, "/", ""),
            Self::Order => (Method::POST, ORDER_PATH, "item=1"),
            Self::Routed => (Method::GET, ROUTED_PATH, ""),
            Self::Fixed => (Method::GET, FIXED_PATH, ""),
        };
        Request { method, target: format!("{path}?id={id}"), cookie, body }
    }
}

/// A client's connection.
#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct Link {
    pub client: Ipv4Addr,
    /// The client's port, once it is connected.
    pub port: Option<u16>,
    pub version: Version,
    pub opened: Time,
    /// The node that carries it, once a server has named it.
    pub node: Option<Name>,
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, version, opened, node, .. } = *self;
        let node = node.unwrap_or("an unknown node");
        write!(f, "the {version:?} connection of {client} to {node} (opened at {})", At(opened))
    }
}

/// The server of a response, and what it has received.
#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct Origin {
    pub service: &'static Service,
    pub machine: Name,
    pub node: Name,
    pub id: u64,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct Response {
    /// The variant whose rules have handled the request.
    pub variant: Name,
    /// `None` if a rule has responded.
    pub origin: Option<Origin>,
    pub sets_cookie: bool,
}

impl Response {
    fn parse(response: &https::Response) -> Result<Self> {
        let body = &response.body;
        let origin = || {
            let (peer, own): (SocketAddr, SocketAddr) = field(body, "addr=").zip(field(body, "laddr="))?;
            Some(Origin {
                service: [&PORTAL, &ASSETS]
                    .into_iter()
                    .find(|service| service.server_port() == own.port())?,
                machine: machine_at(own.ip())?,
                node: BALANCERS.into_iter().find(|node| back_address(node) == peer.ip())?,
                id: field(body, "id=")?,
            })
        };
        let variant = config::variant_in(body).with_context(|| format!("unexpected response {body:?}"))?;
        Ok(Self { variant, origin: origin(), sets_cookie: response.cookie.is_some() })
    }
}

/// A request of a busy browser, with its result.
#[derive(Clone, Debug)]
pub(in crate::chaos) struct Exchange {
    pub id: u64,
    pub kind: Kind,
    pub link: Link,
    /// The machines that the request's cookie stands for.
    pub cookie: Vec<Name>,
    pub sent: Time,
    pub finished: Time,
    pub outcome: Result<Response, String>,
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, kind, link, cookie, .. } = self;
        write!(f, "request {id} ({kind:?}, cookie for {cookie:?}) at {} on {link}", At(self.sent))
    }
}

/// A connection that was left idle after one response.
#[derive(Clone, Copy, Debug)]
pub(in crate::chaos) struct Idle {
    pub link: Link,
    /// The expiry of the certificate that it was presented.
    pub not_after: Time,
    pub since: Time,
    /// When it was closed, or when its client gave up waiting for that.
    pub until: Time,
}

/// Everything that the browsers saw, in the order of completion.
#[derive(Clone, Debug, Default)]
pub(in crate::chaos) struct Browsing {
    pub exchanges: Vec<Exchange>,
    pub idle: Vec<Idle>,
}

pub(in crate::chaos) struct Browsers {
    runtime: Runtime,
    connector: Connector,
    shared: Arc<Shared>,
}

struct Shared {
    history: Arc<History>,
    browsing: Mutex<Browsing>,
    /// The time of the last [`Browsers::leave`] for each machine.
    left: Mutex<BTreeMap<Name, Time>>,
    next_address: AtomicU32,
    next_id: AtomicU64,
}

impl Browsers {
    pub(super) fn new(history: Arc<History>, connector: Connector) -> Result<Self> {
        let shared = Shared {
            history,
            browsing: Mutex::default(),
            left: Mutex::default(),
            next_address: FIRST_CLIENT.to_bits().into(),
            next_id: AtomicU64::new(1),
        };
        Ok(Self { runtime: inside::runtime(CLIENT)?, connector, shared: Arc::new(shared) })
    }

    pub(super) fn begin(&self) {
        let connector = self.connector.clone();
        for (version, seconds) in BROWSERS {
            let (shared, connector) = (Arc::clone(&self.shared), connector.clone());
            self.runtime.spawn(async move {
                loop {
                    Visitor::new(&shared, &connector, version).browse(Duration::from_secs(seconds)).await;
                }
            });
        }
        let shared = Arc::clone(&self.shared);
        self.runtime.spawn(async move {
            let versions = [Version::Http1, Version::Http2, Version::Http3].into_iter();
            for version in versions.cycle() {
                tokio::spawn(Arc::clone(&shared).idle(connector.clone(), version));
                sleep(IDLE_ARRIVAL).await;
            }
        });
    }

    pub(in crate::chaos) fn browsing(&self) -> Browsing {
        lock(&self.shared.browsing).clone()
    }

    /// Sends [`UPLOADS`] on one HTTP/2 connection, and waits for their responses.
    pub(in crate::chaos) fn upload(&self) -> Result<()> {
        let connector = self.connector.clone();
        let client = self.shared.new_link(Version::Http2).client;
        let request = Request { method: Method::POST, body: UPLOAD.as_str(), ..Request::get(UPLOAD_PATH) };
        let uploads = async move {
            let (mut connection, mut in_flight) =
                (connector.connect(client, Version::Http2).await?, Vec::new());
            for _ in 0..UPLOADS {
                in_flight.push(connection.send(&request).await?);
            }
            for upload in in_flight {
                connection.receive(upload).await?;
            }
            anyhow::Ok(())
        };
        self.runtime.block_on(self.runtime.spawn(before(Instant::now() + 2 * REQUEST_TIMEOUT, uploads)))?
    }

    /// Replaces the visitors whose cookie stands for `machine`.
    pub(in crate::chaos) fn leave(&self, machine: Name) {
        lock(&self.shared.left).insert(machine, self.shared.history.now());
    }
}

impl Shared {
    fn new_link(&self, version: Version) -> Link {
        let client = Ipv4Addr::from_bits(self.next_address.fetch_add(1, Ordering::Relaxed));
        Link { client, port: None, version, opened: self.history.now(), node: None }
    }

    fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    async fn idle(self: Arc<Self>, connector: Connector, version: Version) {
        let mut link = self.new_link(version);
        let open = async {
            let mut connection = connector.connect(link.client, version).await?;
            let response = connection.exchange(&Kind::Page.request(self.new_id(), None)).await?;
            anyhow::Ok((connection, Response::parse(&response)?))
        };
        let Ok(Ok((mut connection, response))) = timeout(REQUEST_TIMEOUT, open).await else { return };
        link.node = response.origin.map(|origin| origin.node);
        let (since, not_after) = (self.history.now(), self.history.time_of(connection.not_after));
        let _ = timeout(KEEP_ALIVE + 2 * SLACK, connection.closed()).await;
        lock(&self.browsing).idle.push(Idle { link, not_after, since, until: self.history.now() });
    }
}

/// A cookie, with the machine of each service whose response has contributed to it.
#[derive(Clone, Default)]
struct Jar {
    cookie: Option<String>,
    machines: BTreeMap<Name, Name>,
}

/// A busy browser. Unlike a real one it repeats no failed request, so that each failure is seen.
struct Visitor<'a> {
    shared: &'a Shared,
    connector: &'a Connector,
    link: Link,
    connection: Option<Connection>,
    jar: Jar,
    queue: VecDeque<(u64, Kind)>,
}

impl<'a> Visitor<'a> {
    fn new(shared: &'a Shared, connector: &'a Connector, version: Version) -> Self {
        let link = shared.new_link(version);
        Self { shared, connector, link, connection: None, jar: Jar::default(), queue: VecDeque::new() }
    }

    async fn browse(mut self, lifetime: Duration) {
        let Shared { history, left, .. } = self.shared;
        let start = history.now();
        let has_left = |machine| lock(left).get(machine).is_some_and(|time| *time > start);
        while history.now() < start + lifetime && !self.jar.machines.values().copied().any(has_left) {
            if self.queue.is_empty() {
                self.queue.extend(Kind::ALL.map(|kind| (self.shared.new_id(), kind)));
            }
            let count = if self.link.version == Version::Http1 { 1 } else { self.queue.len() };
            let batch: Vec<_> = self.queue.drain(..count).collect();
            self.run(&batch).await;
            match &mut self.connection {
                Some(connection) => connection.pause(THINK_TIME).await,
                None => sleep(THINK_TIME).await,
            }
            self.connection.take_if(|connection| !connection.is_reusable);
        }
    }

    /// Sends the requests at once, and records their results.
    async fn run(&mut self, batch: &[(u64, Kind)]) {
        let (history, jar) = (&self.shared.history, self.jar.clone());
        let sent = history.now();
        let results = self.exchange(batch).await;
        let is_broken = |result: &Result<_>| result.as_ref().is_err_and(|error| !error.is::<ErrorStatus>());
        self.connection.take_if(|connection| !connection.is_reusable || results.iter().any(is_broken));
        for (&(id, kind), result) in batch.iter().zip(results) {
            if result.as_ref().is_err_and(https::was_not_processed) {
                self.queue.push_back((id, kind));
                continue;
            }
            let outcome = result.and_then(|raw| self.accept(raw, &jar)).map_err(|error| format!("{error:#}"));
            let cookie = jar.machines.values().copied().collect();
            let exchange =
                Exchange { id, kind, link: self.link, cookie, sent, finished: history.now(), outcome };
            if let Err(error) = &exchange.outcome {
                history.log(format_args!("{exchange}: {error}"));
            }
            lock(&self.shared.browsing).exchanges.push(exchange);
        }
    }

    async fn exchange(&mut self, batch: &[(u64, Kind)]) -> Vec<Result<https::Response>> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => {
                self.link = Link { opened: self.shared.history.now(), port: None, node: None, ..self.link };
                match before(deadline, self.connector.connect(self.link.client, self.link.version)).await {
                    Ok(connection) => {
                        self.link.port = Some(connection.port);
                        self.connection.insert(connection)
                    }
                    Err(error) => return batch.iter().map(|_| Err(anyhow!("connect: {error:#}"))).collect(),
                }
            }
        };
        let (mut in_flight, mut results) = (Vec::new(), Vec::new());
        for &(id, kind) in batch {
            in_flight
                .push(before(deadline, connection.send(&kind.request(id, self.jar.cookie.clone()))).await);
        }
        for request in in_flight {
            results.push(before(deadline, async { connection.receive(request?).await }).await);
        }
        results
    }

    /// Takes the node and the cookie from the response to a request that had the cookie of `sent`.
    fn accept(&mut self, raw: https::Response, sent: &Jar) -> Result<Response> {
        let response = Response::parse(&raw)?;
        if let Some(origin) = response.origin {
            self.link.node = Some(origin.node);
            if raw.cookie.is_some() {
                // The new value derives from the one that was sent, and replaces that of a concurrent response.
                self.jar = Jar { cookie: raw.cookie, ..sent.clone() };
                self.jar.machines.insert(origin.service.name, origin.machine);
            }
        }
        Ok(response)
    }
}

async fn before<T>(deadline: Instant, work: impl Future<Output = Result<T>>) -> Result<T> {
    timeout_at(deadline, work).await.context("timeout")?
}

#[cfg(test)]
impl Exchange {
    /// A request on an old connection to lb1 with a cookie for web1, which has failed at 50 s.
    pub(in crate::chaos) fn failed(kind: Kind) -> Self {
        let (opened, sent) = (Time::from_secs(10), Time::from_secs(50));
        let link = Link {
            client: FIRST_CLIENT,
            port: None,
            version: Version::Http1,
            opened,
            node: Some(BALANCERS[0]),
        };
        Self {
            id: 1,
            kind,
            link,
            cookie: vec!["web1"],
            sent,
            finished: sent,
            outcome: Err("reset".to_owned()),
        }
    }

    /// The same request, served by `machine` under the rules of `variant`.
    pub(in crate::chaos) fn served(kind: Kind, variant: Name, machine: Name) -> Self {
        let service = if PORTAL.machines.contains(&machine) { &PORTAL } else { &ASSETS };
        let origin = Some(Origin { service, machine, node: BALANCERS[0], id: 1 });
        Self { outcome: Ok(Response { variant, origin, sets_cookie: false }), ..Self::failed(kind) }
    }
}
