//! Keeps the listeners, the users and the certificate of the page as the configuration says, and accepts clients.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_config::model::{ClusterConfig, Page};
use cygnet_ha::vip::Role;
use cygnet_netlink::sockets::occupant;
use cygnet_netlink::sockets::stream::{self, Listening};
use cygnet_traffic::access::Permits;
use cygnet_traffic::access::acl::AccessList;
use cygnet_traffic::tls::ServerContext;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::connections::Connections;
use super::gate::Gate;
use super::{Handles, PortFacts, loopback};
use crate::features::certificates::page::PageCertificate;
use crate::types::findings::PAGE_SUBJECT;

/// How often files are checked for changes, and listeners that have failed are retried.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after each accepted connection, which bounds the work for handshakes.
const ACCEPT_PAUSE: Duration = Duration::from_millis(2);
const BACKLOG: i32 = 128;

pub(super) struct Port {
    handles: Handles,
    /// The configuration that `gate` and `clients` were made for.
    cluster: Arc<ClusterConfig>,
    gate: Option<Arc<Gate>>,
    clients: Option<AccessList>,
    certificate: Option<PageCertificate>,
    listeners: BTreeMap<SocketAddr, TcpListener>,
    /// The number of connections so far; the listeners take turns by it.
    accepted: usize,
    connections: Connections,
    /// The page that a standalone node serves while its file has none.
    loopback: Option<Page>,
    /// Reserves the port of `loopback` among the nodes of this machine.
    claim: Option<std::os::unix::net::UnixDatagram>,
}

impl Port {
    pub(super) fn new(handles: Handles) -> Self {
        let (cluster, gate, clients, certificate, listeners, accepted, connections) = Default::default();
        let config = &handles.node.config;
        let loopback = (config.standalone && handles.node.is_upgrade())
            .then(|| loopback::inherited(&handles.node.files))
            .flatten();
        Self {
            handles,
            cluster,
            gate,
            clients,
            certificate,
            listeners,
            accepted,
            connections,
            loopback,
            claim: None,
        }
    }

    /// Runs until the sender of `stop` is dropped, and the requests in progress have their responses.
    pub(super) async fn run(mut self, mut stop: oneshot::Receiver<()>) {
        let (mut running, mut held) = (self.handles.node.running.clone(), self.held_addresses());
        let mut tick = interval(REFRESH_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = &mut stop => break,
                Ok(()) = running.changed() => self.update(),
                _ = tick.tick() => {
                    self.update();
                    // A browser that stayed after a move would keep the move, and so an upgrade, waiting.
                    if std::mem::replace(&mut held, self.held_addresses()) != held {
                        self.connections.close_all();
                    }
                }
                accepted = self.accept() => {
                    if let Ok((stream, from)) = accepted {
                        self.admit(stream, from);
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
        self.listeners.clear();
        self.connections.finish().await;
    }

    fn held_addresses(&self) -> Vec<bool> {
        self.handles.node.vip_views().iter().map(|vip| vip.role == Role::Active).collect()
    }

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let count = self.listeners.len();
        poll_fn(|context| {
            let in_turn = self.listeners.values().cycle().skip(self.accepted % count.max(1)).take(count);
            in_turn
                .map(|listener| listener.poll_accept(context))
                .find(Poll::is_ready)
                .unwrap_or(Poll::Pending)
        })
        .await
    }

    fn admit(&mut self, stream: TcpStream, from: SocketAddr) {
        self.accepted = self.accepted.wrapping_add(1);
        let is_permitted = self.clients.as_ref().is_none_or(|list| list.permits(from.ip()));
        let ssl = self.certificate.as_ref().map(|it| &it.context).map(ServerContext::default_ssl).transpose();
        if let (true, Some(gate), Ok(ssl)) = (is_permitted, &self.gate, ssl) {
            self.connections.serve(stream, from.ip(), ssl, Arc::clone(gate));
        }
    }

    /// Applies the running configuration, and publishes the result.
    fn update(&mut self) {
        let running = Arc::clone(&self.handles.node.running.borrow());
        let before = std::mem::replace(&mut self.cluster, Arc::clone(&running.configured));
        let cluster = &running.configured;
        if !Arc::ptr_eq(&before, cluster) && (&before.page, &before.acls) != (&cluster.page, &cluster.acls) {
            // No connection may outlast the password or the access list that has admitted it.
            self.connections.close_all();
            (self.gate, self.clients) = (None, None);
        }
        let config = &self.handles.node.config;
        if cluster.page.is_some() {
            (self.loopback, self.claim) = (None, None);
        } else if config.standalone && self.loopback.is_none() {
            (self.loopback, self.claim) = loopback::choose(cluster, &self.handles.node.files).unzip();
        }
        let page = cluster.page.clone().or_else(|| self.loopback.clone());
        // While the node watches, the port belongs to the proxy that it will replace.
        let problem = match page.as_ref().filter(|_| running.listens) {
            Some(page) => self.prepare(page).map(|problem| self.listen(&page.listen).or(problem)),
            None => {
                self.connections.close_all();
                self.certificate = None;
                Ok(self.listen(&[]))
            }
        };
        let problem = problem.unwrap_or_else(|why| {
            self.listeners.clear();
            Some(format!("it does not listen: {why}"))
        });
        let certificate = self.certificate.as_ref().and_then(PageCertificate::facts);
        let scheme = if self.certificate.is_some() { "https" } else { "http" };
        let urls = Some(self.listeners.keys().map(|address| format!("{scheme}://{address}/")).collect());
        self.handles.facts.send_replace(PortFacts { problem, certificate, urls });
    }

    /// Loads everything that clients need. Returns a problem despite which the page can be served.
    fn prepare(&mut self, page: &Page) -> Result<Option<String>, String> {
        let Handles { node, traffic, kept, api, .. } = &self.handles;
        if self.gate.is_none() {
            let list = self.cluster.acls.iter().find(|acl| page.clients.as_ref() == Some(&acl.name));
            self.clients = list.map(|list| AccessList::new(list, traffic.registry.countries().as_ref()));
            let gate = Gate::new(page, api.clone(), node.events.clone())?;
            self.gate = Some(Arc::new(if self.loopback.is_some() { gate.for_localhost() } else { gate }));
        }
        let Some(settings) = &page.tls else {
            self.certificate = None;
            return Ok(None);
        };
        if self.certificate.as_ref().is_none_or(|certificate| certificate.settings != *settings) {
            // The former settings do not stay in use, because they may demand less of a client's certificate.
            let loaded = PageCertificate::load(settings, self.certificate.take().as_ref(), kept);
            self.certificate = Some(loaded.map_err(|error| error.to_string())?);
        }
        Ok(self.certificate.as_mut().and_then(PageCertificate::refresh))
    }

    /// Opens and closes listeners. Returns the first failure.
    fn listen(&mut self, addresses: &[SocketAddr]) -> Option<String> {
        self.listeners.retain(|address, _| addresses.contains(address));
        let mut problem = None;
        for &address in addresses {
            let Entry::Vacant(entry) = self.listeners.entry(address) else { continue };
            // The socket shares its port with that of the process before an upgrade, so the port is never closed.
            let socket =
                stream::listen(address, Listening { backlog: Some(BACKLOG), ..Listening::default() });
            match socket.and_then(|socket| TcpListener::from_std(socket.into())) {
                Ok(listener) => {
                    entry.insert(listener);
                    self.handles.node.events.record(
                        Severity::Info,
                        PAGE_SUBJECT,
                        format!("the status page listens on {address}"),
                        "",
                    );
                }
                Err(error) => {
                    problem.get_or_insert_with(|| {
                        format!(
                            "it cannot listen on {address}: {}",
                            occupant::explain(&error, address, false)
                        )
                    });
                }
            }
        }
        problem
    }
}
