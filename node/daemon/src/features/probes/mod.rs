//! Proves that clients reach each port through this node, whether it serves them now or stands by (docs/reference/path-tests.md).
//!
//! Each node judges itself. It requests probes from another node, traces them through its own kernel
//! (`cygnet_netlink::netfilter::probes`), and samples the packets of real clients. A port that is closed becomes an inability of its
//! services, which the verdict, the elections and the commands use like any other.
//!
//! | module | job |
//! |---|---|
//! | `core` | schedules the probes of all ports, and makes the report |
//! | `path` | decides whether one port is closed, and whether another node does better |
//! | `demand`, `relay`, `beacons` | judge real clients, the ways between the nodes of `spread`, and routed addresses |
//! | `takeover` | undoes a move to a node that serves worse than its probes have shown |
//! | `move_paths` | tests whether the network passes the packets of a move |
//! | `quic_ports` | tests the UDP ports of HTTP/3, which move no address |
//! | `survey`, `trace` | translate between the core and this host |
//! | `driver` | owns the sockets and the clock; all other modules are pure |
//!
//! Real clients count above any probe. A finding moves an address only if another node passes the same test, because a
//! false alarm must not cause an outage.

mod beacons;
pub mod core;
mod delivery;
mod demand;
mod driver;
mod move_paths;
mod path;
mod quic_ports;
mod relay;
pub mod status;
mod survey;
mod takeover;
pub mod target;
#[cfg(test)]
mod tests;
mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::time::Time;
use cygnet_config::model::{ClusterConfig, DataPath};
use cygnet_ha::vip::VipView;
use cygnet_ha::vip::ranking::fitness::Check;
use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_netlink::netfilter::probes::{IDS, Kind, Packet, Sender};
use cygnet_netlink::wire::Mac;
use cygnet_traffic::access::bans::BanList;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

use self::core::Core;
use move_paths::MovePaths;
pub use path::{Closed, SavedFailure};
use quic_ports::QuicPorts;
pub(crate) use survey::ports_of;
use survey::{PORTS_MAX, Way, listens_on};

use crate::shared::ability::{Inabilities, Inability};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::peer::Peers;
use crate::shared::tasks::Tasks;
use crate::types::obstacle::Obstacle;
use crate::types::probes::{Port, ProbePacket, ProbeReport, ProbeRequest, Purpose, ServedClients, Stage};

/// After this time, a planned move relies on the last periodic test of its path, and waits no longer for the tunnel.
const MOVE_TEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Probes {
    node: Arc<NodeContext>,
    traffic: Option<Arc<Traffic>>,
    peers: Arc<Peers>,
    state: Mutex<State>,
    closed: watch::Sender<Vec<Closed>>,
    /// See [`Core::awaited`]; `None` until the ports of the first configuration are known.
    awaited: watch::Sender<Option<BTreeSet<String>>>,
    /// Wakes the driver for `State::planned_moves`.
    wake: Notify,
    /// Owns the rules, which outlast the task that runs it.
    driver: tokio::sync::Mutex<Option<driver::Driver>>,
}

struct State {
    core: Core,
    move_paths: MovePaths,
    quic_ports: QuicPorts,
    /// The commands that wait for a test of those paths.
    planned_moves: Vec<oneshot::Sender<()>>,
    moves_tested: Option<Instant>,
    activity: Activity,
    ways: BTreeMap<Port, Way>,
    sender: Option<Sender>,
}

enum Activity {
    /// There is nothing to probe, or another process of this node is in charge.
    Idle,
    /// Probes do not run, for this reason.
    Off(String),
    /// `is_complete`: all ports are probed.
    Running { is_complete: bool },
}

impl Probes {
    pub(crate) fn new(node: Arc<NodeContext>, traffic: Option<Arc<Traffic>>, peers: Arc<Peers>) -> Self {
        let core = Core::new(node.inherited.of::<Self>().unwrap_or_default());
        let closed = watch::Sender::new(core.closed());
        let state = State {
            core,
            move_paths: MovePaths::default(),
            quic_ports: QuicPorts::default(),
            planned_moves: Vec::new(),
            moves_tested: None,
            activity: Activity::Idle,
            ways: BTreeMap::new(),
            sender: None,
        };
        Self {
            node,
            traffic,
            peers,
            state: Mutex::new(state),
            closed,
            awaited: watch::Sender::new(None),
            wake: Notify::new(),
            driver: tokio::sync::Mutex::default(),
        }
    }

    fn bans(&self) -> Arc<BanList> {
        self.traffic.as_ref().map(|traffic| traffic.workers.bans()).unwrap_or_default()
    }

    /// Notifies of changes of the closed ports.
    pub(crate) fn changes(&self) -> watch::Receiver<Vec<Closed>> {
        self.closed.subscribe()
    }

    /// The addresses whose path test this node has yet to pass; `None`: all.
    pub(crate) fn awaited(&self) -> watch::Receiver<Option<BTreeSet<String>>> {
        self.awaited.subscribe()
    }

    /// Makes [`Self::awaited`] wait for new results.
    pub(crate) fn await_new_results(&self) {
        self.state.lock().core.expire();
        self.publish_awaited();
        self.wake.notify_one();
    }

    fn publish_awaited(&self) {
        let view = self.node.view();
        // The lock keeps two callers from publishing out of order.
        let state = self.state.lock();
        let awaited = Some(state.core.awaited(&view));
        self.awaited.send_if_modified(|known| std::mem::replace(known, awaited) != *known);
    }

    /// Tests the paths that a move would need now, and passes the result to the elections.
    pub(crate) async fn test_move_paths(&self) {
        // One command sends up to three requests.
        let is_fresh = self.state.lock().moves_tested.is_some_and(|at| at.elapsed() < MOVE_TEST_TIMEOUT / 4);
        if is_fresh || !matches!(self.state.lock().activity, Activity::Running { .. }) {
            return;
        }
        let (done, result) = oneshot::channel();
        self.state.lock().planned_moves.push(done);
        self.wake.notify_one();
        let prepared = async {
            let _ = result.await;
            self.wait_for_tunnel().await;
        };
        let _ = timeout(MOVE_TEST_TIMEOUT, prepared).await;
        self.state.lock().moves_tested = Some(Instant::now());
    }

    /// The nodes open their tunnel only once a path is found filtered. A move before that would reset its connections.
    async fn wait_for_tunnel(&self) {
        let Some(vips) = &self.node.vips else { return };
        let filtered = self.state.lock().move_paths.filtered();
        // `no_path` would not do: it is also empty until the elections have learned of the filter.
        let has_paths = |vip: &VipView| {
            !filtered.contains(&vip.name) || vip.ranking.peers.iter().all(|peer| peer.has_tunnel)
        };
        let _ = vips.views().wait_for(|views| views.iter().all(has_paths)).await;
    }

    /// Describes that a peer may not send from an address, according to [`Self::test_move_paths`].
    pub(crate) fn blocked_source(&self, vip: &str, node: &str) -> Option<String> {
        let id = self.node.view().balancers().find(|peer| peer.name == node)?.id;
        let address = self.state.lock().move_paths.blocked_source(vip, id)?;
        Some(format!(
            "the network drops what {node} sends from {address}; permit that address on its switch port"
        ))
    }

    /// Adds the services on closed ports, unless they have another inability.
    pub(crate) fn add_inabilities(&self, cluster: &ClusterConfig, inabilities: &mut Inabilities) {
        let closed = self.closed.borrow();
        for service in &cluster.services {
            let own = closed.iter().filter(|closed| listens_on(service, closed.at.port));
            if let Some(Closed { at, is_worse }) = own.min_by_key(|closed| !closed.is_worse) {
                let why = format!("{}; {}", status::describe(at, &self.node.config.name), status::remedy(at));
                inabilities
                    .entry(service.name.clone())
                    .or_insert(Inability { why: Obstacle::new(Check::Path, why), is_here: *is_worse });
            }
        }
    }

    /// Whether probes show that this node does not route the clients of a service that the kernel forwards.
    pub(crate) fn is_forwarding_unrouted(&self, cluster: &ClusterConfig) -> bool {
        let forwarded = || cluster.services.iter().filter(|service| service.data_path() == DataPath::Kernel);
        self.closed.borrow().iter().any(|Closed { at, .. }| {
            matches!(at.stage, Stage::Routing | Stage::RouteBack)
                && forwarded().any(|service| listens_on(service, at.port))
        })
    }

    /// A client of the last seconds to which this node has no route.
    pub(crate) fn unrouted_client(&self) -> Option<IpAddr> {
        self.state.lock().core.unrouted_client()
    }

    /// When a new client has last arrived at this node, by the name of the address.
    pub(crate) fn last_arrivals(&self) -> BTreeMap<String, Time> {
        self.state.lock().core.last_arrivals()
    }

    /// This node's part of its report.
    pub(crate) fn report(&self) -> Option<ProbeReport> {
        let state = self.state.lock();
        let is_complete = match &state.activity {
            Activity::Idle => return None,
            Activity::Off(why) => {
                return Some(ProbeReport { unverified: Some(why.clone()), ..ProbeReport::default() });
            }
            Activity::Running { is_complete } => *is_complete,
        };
        let mut report =
            ProbeReport { closed_quic: state.quic_ports.closed(), ..state.core.report(self.node.now()) };
        if !is_complete {
            report.unverified_ports.clear();
        }
        if !is_complete && report.verified_ms.take().is_some() {
            report.unverified = Some(format!("only the first {PORTS_MAX} ports are probed"));
        }
        Some(report)
    }

    /// Sends the probes that another node has requested, as far as they are for ports that this node probes too.
    /// Returns the known clients of those ports, or of all if the request has no probes.
    pub(crate) fn send(&self, request: &ProbeRequest) -> Vec<ServedClients> {
        let mut state = self.state.lock();
        let State { core, ways, sender, .. } = &mut *state;
        let packets = || request.packets.iter().take(usize::from(IDS));
        for wanted in packets() {
            let (Some(way), Some(sender)) = (ways.get(&wanted.port), sender.as_mut()) else { continue };
            let link = if wanted.tunnel { way.tunnel.as_ref() } else { Some(&way.link) };
            if let Some((link, packet)) = link.zip(complete(request.token, wanted, way))
                && let Err(error) = sender.send(link, Mac(wanted.mac), &packet)
            {
                tracing::debug!(%error, interface = %link.name, "cannot send a probe");
            }
        }
        if request.packets.is_empty() {
            return core.served(ways.keys().copied());
        }
        core.served(packets().map(|packet| packet.port).collect::<BTreeSet<_>>())
    }
}

impl Lifecycle for Probes {
    const NAME: &'static str = "probes";
    type UpgradeData = Vec<SavedFailure>;

    fn upgrade_data(&self) -> Vec<SavedFailure> {
        self.state.lock().core.save()
    }

    async fn close(self: Arc<Self>, _: End) {
        driver::close(&self).await;
    }
}

/// Adds this node's address to a requested probe; `None` if it has none on that link.
fn complete(token: u64, wanted: &ProbePacket, way: &Way) -> Option<Packet> {
    let ProbePacket { id, port, purpose, client, route_as, deliver_as, length, .. } = *wanted;
    // A node with a smaller MTU has no fault.
    let length = length.min(way.full_length());
    let (transport, mut destination) = endpoint(port);
    let client = client.or(way.own)?;
    let (kind, source) = match purpose {
        Purpose::Proxied => (Kind::Proxied, way.own?),
        Purpose::Forwarded => (Kind::Forwarded, way.own?),
        Purpose::Walk => (Kind::Walk, way.own?),
        Purpose::Hop if wanted.is_established => (Kind::Segment, client),
        Purpose::Hop | Purpose::Direct => (Kind::Hop, client),
    };
    if purpose == Purpose::Direct {
        destination.set_ip(deliver_as);
    }
    Some(Packet { token, id, kind, transport, source, destination, client, route_as, deliver_as, length })
}

fn endpoint(port: Port) -> (Transport, SocketAddr) {
    (if port.udp { Transport::Udp } else { Transport::Tcp }, port.address)
}

pub(crate) fn start_tasks(tasks: &mut Tasks, probes: Arc<Probes>) {
    tasks.spawn_in_charge(driver::run(probes));
}
