//! Queries to an old process about its connections: their format, and the side that serves them.
//!
//! The socket of the hand-over passes from one process to the next, and a message that one of them had read in part
//! would leave it out of step. So each new process attaches a socket of its own. A request is one line of JSON, and so
//! is its response. The two sides may be of different versions: add fields and requests, and change none.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::milliseconds;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_traffic::access::bans::{BanList, NetworkSet};
use cygnet_traffic::failures::{Failure, FailureFilter};
use cygnet_traffic::http3::steering::Routes;
use cygnet_traffic::plan::{Admitted, Identities};
use cygnet_traffic::proxy::{ConnectionFilter, OpenConnection, Sweep};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use super::admissions::{self, Admissions};
use super::names::ServiceNames;
use crate::shared::context::Traffic;
use crate::types::counts::Upstream;
use crate::types::tally::Tally;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Count the connections of each server.
    Count,
    /// List at most `limit` connections.
    List { filter: Filter, limit: usize },
    /// Reset connections for an operator.
    End(Filter),
    /// End the sessions of these servers, by the names that the old process has for them.
    CloseServers(Vec<Upstream>),
    /// Report the growth of the counters since their last reading.
    Growth,
    /// End the sessions whose clients are gone.
    Sweep(Sweep),
    /// Select servers by these admissions from now on.
    Admit(Vec<Admissions>),
    /// These are the current services, to which later admissions and counts refer.
    Services(Identities),
    /// Refuse these clients, and end their connections and requests.
    Ban { banned: Vec<String>, exempt: Vec<String> },
    /// Describe what has admitted each connection and request, by the current names of the services.
    Clients,
    /// Reset the connections with these ids of [`Response::Clients`].
    Disconnect(Vec<u64>),
    /// Send the packets of QUIC by these routes from now on.
    QuicRoutes(Routes),
    /// List the QUIC connections to these addresses.
    QuicFlows(Vec<IpAddr>),
    /// Close these QUIC connections, which are sorted.
    CloseQuic(Vec<Addresses>),
    /// List the failures that match these fields of a [`FailureFilter`].
    Failures { client: Option<String>, service: Option<String>, listen: Vec<String> },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Response {
    Counts(Vec<Count>),
    Connections(Vec<Connection>),
    Ended(usize),
    Growth(Tally),
    /// `None`: a worker has not replied.
    Flows(Option<Vec<Addresses>>),
    /// `None`: a worker has not replied.
    Clients(Option<Vec<(u64, Admitted)>>),
    /// `None`: a worker has not replied.
    Failures(Option<Vec<Failure>>),
    Begun,
    /// The request is malformed, or of a later version.
    Unsupported,
}

/// A [`Flow`] on the wire: the addresses of the client and of the service.
pub(crate) type Addresses = (SocketAddr, SocketAddr);

pub(super) fn to_addresses(flows: &[Flow]) -> Vec<Addresses> {
    flows.iter().map(|flow| (flow.client, flow.service)).collect()
}

pub(super) fn to_flows(addresses: &[Addresses]) -> Vec<Flow> {
    addresses.iter().map(|&(client, service)| Flow::connection(client, service)).collect()
}

/// The connections of one server.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Count {
    pub(crate) upstream: Upstream,
    /// The name that the service has now.
    pub(crate) current_service: Option<String>,
    pub(crate) connections: u64,
}

/// [`ConnectionFilter`] on the wire.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Filter {
    id: Option<u64>,
    client: Option<String>,
    service: Option<String>,
    server: Option<String>,
}

impl Filter {
    pub(crate) fn new(which: &ConnectionFilter) -> Self {
        let ConnectionFilter { id, client, service, server } = which.clone();
        Self { id, client: client.map(|network| network.to_string()), service, server }
    }

    fn which(self) -> Option<ConnectionFilter> {
        let Self { id, client, service, server } = self;
        Some(ConnectionFilter {
            id,
            client: client.map(|network| network.parse()).transpose().ok()?,
            service,
            server,
        })
    }
}

/// [`OpenConnection`] on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Connection {
    id: Option<u64>,
    client: SocketAddr,
    front: Option<SocketAddr>,
    service: String,
    server: Option<String>,
    age_ms: u64,
    idle_ms: u64,
    from_client: u64,
    to_client: u64,
}

impl Connection {
    fn new(open: &OpenConnection) -> Self {
        Self {
            id: open.id,
            client: open.client,
            front: open.front,
            service: open.service.to_string(),
            server: open.server.as_deref().map(str::to_owned),
            age_ms: milliseconds(open.age),
            idle_ms: milliseconds(open.idle),
            from_client: open.from_client,
            to_client: open.to_client,
        }
    }

    pub(crate) fn into_open(self, pid: u32) -> OpenConnection {
        OpenConnection {
            id: self.id,
            client: self.client,
            front: self.front,
            service: self.service.into(),
            server: self.server.map(Arc::from),
            age: Duration::from_millis(self.age_ms),
            idle: Duration::from_millis(self.idle_ms),
            from_client: self.from_client,
            to_client: self.to_client,
            by_kernel: false,
            process: Some(pid),
        }
    }
}

/// One end of the socket for queries.
pub(crate) struct Link(BufReader<UnixStream>);

impl Link {
    pub(crate) fn new(socket: std::os::unix::net::UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self(BufReader::new(UnixStream::from_std(socket)?)))
    }

    /// Sends a request and waits for its response. Must not be cancelled while the link stays in use.
    pub(crate) async fn call(&mut self, request: &Request) -> io::Result<Response> {
        self.send(request).await?;
        Ok(serde_json::from_str(&self.receive().await?)?)
    }

    async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.0.write_all(&line).await
    }

    async fn receive(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.0.read_line(&mut line).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(line),
        }
    }
}

/// Serves queries until the other process closes the socket. `names` stays locked until a response is sent.
pub(crate) async fn serve(
    traffic: Option<Arc<Traffic>>,
    socket: OwnedFd,
    names: Arc<Mutex<ServiceNames>>,
) -> io::Result<()> {
    let mut link = Link::new(socket.into())?;
    loop {
        let request = serde_json::from_str(&link.receive().await?).ok();
        let mut names = Arc::clone(&names).lock_owned().await;
        let respond =
            move |traffic: &Traffic| (request.and_then(|it| respond(traffic, &mut names, it)), names);
        let (response, _names) = Traffic::blocking(traffic.as_ref(), respond).await.unzip();
        link.send(&response.flatten().unwrap_or(Response::Unsupported)).await?;
    }
}

fn respond(traffic: &Traffic, names: &mut ServiceNames, request: Request) -> Option<Response> {
    let workers = &traffic.workers;
    let servers = || {
        let in_use = traffic.registry.servers_in_use().into_iter();
        in_use.map(|(service, server, address, state)| (Upstream::new(&service, &server, &address), state))
    };
    Some(match request {
        Request::Count => {
            let counts = servers().map(|(upstream, state)| {
                let current_service = names.current(&upstream.service).map(str::to_owned);
                Count { upstream, current_service, connections: state.connections().into() }
            });
            Response::Counts(counts.collect())
        }
        Request::List { filter, limit } => {
            Response::Connections(workers.list(&filter.which()?, limit).iter().map(Connection::new).collect())
        }
        Request::Growth => Response::Growth(traffic.meter.growth(&workers.plan())),
        Request::Sweep(sweep) => {
            workers.sweep(sweep);
            Response::Begun
        }
        Request::Admit(all) => {
            if admissions::apply(&all, &workers.plan(), names) {
                workers.hurry_reconnects();
            }
            Response::Begun
        }
        Request::Services(identities) => {
            names.follow(identities);
            Response::Begun
        }
        Request::Ban { banned, exempt } => {
            let bans = BanList::new(network_set(&banned), network_set(&exempt));
            workers.set_bans(&Arc::new(bans), true).ok()?;
            Response::Begun
        }
        Request::Clients => {
            let mut clients = workers.admitted();
            for (_, admitted) in clients.iter_mut().flatten() {
                admitted.rename(|former| names.current(former).map(str::to_owned));
            }
            Response::Clients(clients)
        }
        // An old process accepts no clients, so no other connection has got one of these ids.
        Request::Disconnect(ids) => Response::Ended(ids.into_iter().filter(|id| workers.close(*id)).count()),
        Request::QuicRoutes(routes) => {
            workers.quic().set_routes(routes);
            Response::Begun
        }
        Request::QuicFlows(addresses) => {
            let (flows, is_complete) = workers.quic().list(&addresses);
            Response::Flows(is_complete.then(|| to_addresses(&flows)))
        }
        Request::CloseQuic(flows) => Response::Ended(workers.quic().close(&to_flows(&flows))),
        Request::Failures { client, service, listen } => {
            let client = client.map(|network| network.parse()).transpose().ok()?;
            let (failures, is_complete) = workers.failures(&FailureFilter { client, service, listen });
            Response::Failures(is_complete.then_some(failures))
        }
        Request::End(filter) => Response::Ended(workers.close_matching(&filter.which()?)),
        Request::CloseServers(upstreams) => {
            let meant = servers().filter(|(upstream, _)| upstreams.contains(upstream));
            Response::Ended(meant.map(|(_, state)| workers.close_server(&state)).sum())
        }
    })
}

fn network_set(networks: &[String]) -> NetworkSet {
    networks.iter().filter_map(|network| network.parse().ok()).collect()
}
