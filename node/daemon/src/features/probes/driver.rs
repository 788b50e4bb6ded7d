//! Runs the probes: keeps the rules in the kernel, requests each round from another node, and feeds the core.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::clock::unix_ms;
use cygnet_base::events::{EventLog, Severity};
use cygnet_base::vip::Mode;
use cygnet_config::all_servers;
use cygnet_config::model::{ClusterConfig, DataPath};
use cygnet_ha::vip::Delivery;
use cygnet_ha::vip::driver::MoveRequest;
use cygnet_ha::vip::ranking::{Comparison, MOVE_EVENT};
use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_netlink::netfilter::forward::RulesetChanges;
use cygnet_netlink::netfilter::probes::{
    IDS, Monitor, Observation, Point, Ruleset, Sender, Sign, Watched, has_policy_routing,
};
use cygnet_netlink::network::source::{RouteError, resolve_route};
use cygnet_netlink::process::privilege::Privilege;
use cygnet_traffic::access::bans::BanList;
use futures_util::FutureExt;
use tokio::task::block_in_place;
use tokio::time::{sleep_until, timeout};

use super::move_paths::MovePaths;
use super::survey::{Host, Ports};
use super::target::{ProbeFate, Round, Test};
use super::{Activity, Closed, Probes, State, endpoint, status, trace};
use crate::base::costly::aside_if;
use crate::shared::network::NetworkState;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::peer::random_id;
use crate::shared::running::Running;
use crate::types::findings::VIP;
use crate::types::probes::{Port, ProbePacket, ProbeRequest, ServedClients, Stage, UnfollowedMove};

const INTERVAL: Duration = Duration::from_secs(1);
/// Reading a large ruleset is slow, so the pause after it is this many times its duration, up to a limit.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The pause after the kernel has refused something.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The wait for the notification of a change that this task has just made.
const POLL_TIME: Duration = Duration::from_millis(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The probes may take a slower network than the response to their request.
const FLIGHT_TIME: Duration = Duration::from_millis(100);
/// How long a process that ends waits for probes whose request has no response yet; within `CLOSE_TIMEOUT`.
const LINGER_TIME: Duration = Duration::from_millis(500);

/// The points that each probe has passed, by its id.
type Traces = BTreeMap<u16, Vec<(Point, SocketAddr)>>;

/// Probes until this future is dropped. The rules stay until [`close`].
pub(crate) async fn run(probes: Arc<Probes>) {
    let mut changes = probes.node.running.clone();
    let (mut cluster, mut ports) = (Arc::<ClusterConfig>::default(), Arc::<Ports>::default());
    let mut driver = probes.driver.lock().await;
    loop {
        let running = Arc::clone(&changes.borrow_and_update());
        if !Arc::ptr_eq(&cluster, &running.cluster) {
            (cluster, ports) = (Arc::clone(&running.cluster), Arc::new(Ports::of(&running.cluster)));
        }
        let pause = if ports.all.is_empty() {
            block_in_place(|| drop(driver.take()));
            deactivate(&probes, ports.has_disabled.then(|| "probes are switched off".to_owned()));
            Duration::MAX
        } else {
            turn(&probes, &mut driver, &running, &ports).await.unwrap_or_else(|why| {
                deactivate(&probes, Some(format!("probes cannot run: {why}")));
                RETRY_INTERVAL
            })
        };
        publish(&probes);
        if running.version > 0 {
            probes.publish_awaited();
        }
        // Other changes of `Running` must not raise the rate of probes.
        let reconfigured = changes.wait_for(|running| !Arc::ptr_eq(&cluster, &running.cluster));
        let has_ended = tokio::select! {
            result = reconfigured => result.is_err(),
            () = probes.node.beat.until(probes.node.now() + pause), if pause < Duration::MAX => false,
            () = probes.wake.notified() => false,
        };
        if has_ended {
            return std::future::pending().await;
        }
    }
}

/// Removes the rules once the last probes have arrived, which would otherwise reach a listener or a server.
pub(super) async fn close(probes: &Probes) {
    let Some(driver) = probes.driver.lock().await.take() else { return };
    sleep_until(driver.in_flight_until.into()).await;
    block_in_place(|| drop(driver));
}

fn deactivate(probes: &Probes, why: Option<String>) {
    let mut state = probes.state.lock();
    state.core.configure(Vec::new());
    state.move_paths = MovePaths::default();
    state.quic_ports.configure(Vec::new());
    state.planned_moves.clear();
    probes.node.vips.iter().for_each(|vips| vips.set_filtered(&BTreeSet::new()));
    state.ways.clear();
    state.activity = why.map_or(Activity::Idle, Activity::Off);
}

/// Passes the closed ports on, and records the first that has closed or opened for `cygnet why`.
fn publish(probes: &Probes) {
    let closed = probes.state.lock().core.closed();
    let before = probes.closed.borrow().clone();
    if closed == before {
        return;
    }
    let first_new = |all: &[Closed], known: &[Closed]| {
        all.iter().map(|it| &it.at).find(|at| known.iter().all(|known| known.at.port != at.port)).cloned()
    };
    let (events, node) = (&probes.node.events, &probes.node.config.name);
    if let Some(at) = first_new(&closed, &before) {
        let (subject, what) = (format!("{VIP}{}", at.vip), status::describe(&at, node));
        let evidence = match at.stage {
            Stage::Handshake => "real clients have stalled",
            _ => "probes with the addresses of recent clients stop there",
        };
        let why = format!("{evidence}; {}", status::remedy(&at));
        events.record_kind(Severity::Info, &subject, "path-closed", what, why);
    }
    if let Some(at) = first_new(&before, &closed) {
        let (subject, what) = (format!("{VIP}{}", at.vip), format!("{} is no longer found closed", at.port));
        events.record_kind(Severity::Info, &subject, "path-open", what, "");
    }
    probes.closed.send_replace(closed);
}

/// One turn of the driver, which is opened if necessary. Returns the pause until the next one.
async fn turn(
    probes: &Probes,
    driver: &mut Option<Driver>,
    running: &Running,
    ports: &Arc<Ports>,
) -> Result<Duration, String> {
    let driver = match driver {
        Some(driver) => driver,
        None => driver.insert(Driver::open(probes).await?),
    };
    let has_network_changed = driver.network.stale().now_or_never().is_some();
    if has_network_changed {
        driver.network.refresh().await;
    }
    let has_ruleset_changed = matches!(driver.firewall_changes.changed().now_or_never(), Some(Ok(())));
    if has_ruleset_changed || has_network_changed {
        driver.is_synchronized = false;
        probes.state.lock().core.on_host_changed();
        probes.state.lock().quic_ports.on_host_changed();
    }
    let start = Instant::now();
    if driver.is_synchronized && Arc::ptr_eq(&driver.ports, ports) {
        // Legacy iptables sends no notifications.
        driver.firewall.refresh_legacy();
    } else {
        block_in_place(|| driver.synchronize(&running.cluster, ports))?;
    }
    aside_if(running.size().is_large(), || driver.configure(probes, running));
    let pause = (start.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX);
    driver.receive(probes);
    let bans = probes.bans();
    probes.state.lock().core.forget_clients(|client| bans.refuses(client));
    driver.test_move_paths(probes).await;
    driver.test_quic_ports(probes).await;
    if let Some(round) = plan(probes, &bans)
        && let Some((outcomes, served)) = driver.run_round(probes, &round).await
    {
        let (now, view) = (probes.node.now(), probes.node.view());
        let mut state = probes.state.lock();
        state.core.finish(now, &round, &outcomes, served);
        state.core.update(now, &view);
    }
    undo_move(probes).await;
    Ok(pause)
}

/// Hands an address back to the node that its clients still reach.
async fn undo_move(probes: &Probes) {
    let (Some(vips), views) = (&probes.node.vips, probes.node.vip_views()) else { return };
    let can_return = |UnfollowedMove { vip, from, .. }: &UnfollowedMove| {
        let view = views.iter().find(|view| view.name == *vip && view.mode == Mode::Hold);
        view.and_then(|view| view.ranking.comparison(from)).is_some_and(|it| it != Comparison::Worse)
    };
    let Some(UnfollowedMove { vip, from, .. }) =
        probes.state.lock().core.take_undo(probes.node.now(), can_return)
    else {
        return;
    };
    let what = format!("the address returns to {from}, because no client has followed it");
    let why = status::unfollowed_remedy(&probes.node.config.name);
    probes.node.events.record_kind(Severity::Warning, &format!("{VIP}{vip}"), MOVE_EVENT, what, why);
    vips.move_addresses(MoveRequest::own(vec![vip], from)).await;
}

/// Sends the beacons that are due, and returns the next round.
fn plan(probes: &Probes, bans: &BanList) -> Option<Round> {
    let (now, view) = (probes.node.now(), probes.node.view());
    let mut state = probes.state.lock();
    let State { core, ways, .. } = &mut *state;
    core.update(now, &view);
    for port in core.take_beacons(now, &view) {
        if let Some((way, own)) = ways.get(&port).and_then(|way| Some((way, way.own?)))
            && let Err(error) = Sender::send_beacon(&way.link, own, endpoint(port))
        {
            tracing::debug!(%error, %port, "cannot send a beacon");
        }
    }
    let mut round = core.plan(now, &view)?;
    // The address next to a client's may be banned, and so may the one that another node wants tested.
    round.probes.retain(|probe| !probe.test.borrowed_address().is_some_and(|address| bans.refuses(address)));
    Some(round)
}

pub(super) struct Driver {
    monitor: Monitor,
    ports: Arc<Ports>,
    network: NetworkState,
    firewall: Ruleset,
    firewall_changes: RulesetChanges,
    /// A lookup without the virtual address as its source then proves nothing.
    has_policy_routing: bool,
    /// The kernel has the rules for `ports`, and has reported no change since its own were read.
    is_synchronized: bool,
    last_id: u16,
    in_flight_until: Instant,
}

impl Driver {
    async fn open(probes: &Probes) -> Result<Self, String> {
        let monitor = Monitor::open(random_id()).map_err(|error| Privilege::NetAdmin.explain(&error))?;
        if probes.state.lock().sender.is_none() {
            let sender = Sender::open().map_err(|error| Privilege::NetRaw.explain(&error))?;
            probes.state.lock().sender = Some(sender);
        }
        // The reconciler reports the same failures of the kernel.
        let mut network = NetworkState::open(EventLog::default()).map_err(|error| format!("{error:#}"))?;
        network.refresh().await;
        let firewall_changes = RulesetChanges::open().map_err(|error| Privilege::NetAdmin.explain(&error))?;
        let (firewall, in_flight_until) = (Ruleset::default(), Instant::now());
        Ok(Self {
            monitor,
            ports: Arc::default(),
            network,
            firewall,
            firewall_changes,
            has_policy_routing: true,
            is_synchronized: false,
            last_id: 0,
            in_flight_until,
        })
    }

    /// Brings our rules up to date, and reads those of the firewall and the routing. Waits for the kernel.
    fn synchronize(&mut self, cluster: &ClusterConfig, ports: &Arc<Ports>) -> Result<(), String> {
        self.ports = Arc::clone(ports);
        self.is_synchronized = false;
        let is_forwarded = |service: usize| {
            cluster.services.get(service).is_some_and(|it| it.data_path() == DataPath::Kernel)
        };
        let is_spread = |vip: usize| cluster.vips.get(vip).is_some_and(|vip| vip.spread.is_some());
        let forwarded = ports.all.iter().filter(|(_, (_, service))| is_forwarded(*service));
        let watched = Watched {
            ports: ports.all.keys().copied().map(endpoint).collect(),
            ranges: ports.ranges.iter().map(|(first, range)| (endpoint(*first).0, *range)).collect(),
            forwarded: forwarded.map(|(port, _)| endpoint(*port)).collect(),
            has_walk: ports.all.values().any(|(vip, _)| is_spread(*vip)),
        };
        self.monitor.watch(&watched).map_err(|error| Privilege::NetAdmin.explain(&error))?;
        let firewall = self.firewall.refresh();
        if let Err(error) = &firewall {
            tracing::debug!(%error, "cannot read the firewall's rules");
        }
        let policy_routing = has_policy_routing();
        self.is_synchronized = firewall.is_ok() && policy_routing.is_ok();
        self.has_policy_routing = policy_routing.unwrap_or(true);
        Ok(())
    }

    /// Brings the core's targets up to date.
    fn configure(&self, probes: &Probes, running: &Running) {
        let ports = &self.ports;
        let views = probes.node.vip_views();
        let host = Host {
            running,
            views: &views,
            network: self.network.snapshot(),
            firewall: &self.firewall,
            has_policy_routing: self.has_policy_routing,
        };
        let (mut targets, ways) = host.survey(ports);
        for target in &mut targets {
            target.awaits_hook = match probes.node.vips.as_ref().and_then(|vips| vips.delivery(&target.vip)) {
                Some(Delivery::Pending) => true,
                Some(Delivery::Failed) => target.keeps_address,
                Some(Delivery::Here | Delivery::Elsewhere) | None => false,
            };
        }
        let mut state = probes.state.lock();
        let State { core, move_paths, quic_ports, .. } = &mut *state;
        quic_ports.configure(targets.extract_if(.., |target| ports.quic.contains(&target.port)).collect());
        move_paths.configure(&targets, |port| core.client_of(port));
        core.configure(targets);
        (state.ways, state.activity) = (ways, Activity::Running { is_complete: !ports.is_cut });
    }

    /// Passes the samples of clients to the core, and returns the traces of probes; `None` if some are missing.
    fn receive(&self, probes: &Probes) -> Option<Traces> {
        let (now, unix_ms, view) = (probes.node.now(), unix_ms(), probes.node.view());
        // Health checks and drills come from the members, which a firewall may trust more than clients.
        let is_member = |address: IpAddr| {
            let mut reports =
                view.peers.iter().filter_map(|peer| peer.last_report.as_ref()?.addresses.as_ref());
            reports.any(|addresses| addresses.contains(&address))
        };
        let (mut traces, mut is_complete) = (Traces::new(), true);
        let observations = self.monitor.receive();
        let mut state = probes.state.lock();
        for observation in observations {
            match observation {
                Observation::Probe { id, point, destination } => {
                    traces.entry(id).or_default().push((point, destination));
                }
                Observation::Client { sign, port: (transport, address), client, interface } => {
                    let port = Port { address, udp: transport == Transport::Udp };
                    let Some(port) = self.ports.of_sample(port, client) else { continue };
                    let counts = match (sign, state.ways.get(&port)) {
                        (Sign::Beacon, _) => true,
                        _ if is_member(client) => false,
                        // A probe can stand for a client only on that client's interface.
                        (Sign::Data | Sign::Arrival, Some(way)) => way.link.index == interface,
                        (Sign::Admitted, Some(way)) => {
                            way.tunnel.as_ref().is_none_or(|it| it.index == interface)
                        }
                        _ => true,
                    };
                    if counts {
                        state.core.observe(now, unix_ms, port, sign, client);
                    }
                    if counts && sign == Sign::Request && !self.has_policy_routing {
                        // A route that rejects the client is a ban, not a fault.
                        let has_route = !matches!(resolve_route(client), Err(RouteError::NoRoute));
                        state.core.on_route_lookup(now, port, client, has_route);
                    }
                }
                Observation::Overflow => is_complete = false,
            }
        }
        is_complete.then_some(traces)
    }

    async fn test_move_paths(&mut self, probes: &Probes) {
        let (Some(vips), view) = (&probes.node.vips, probes.node.view()) else { return };
        // Dropping these senders wakes the waiting commands.
        let planned_moves = std::mem::take(&mut probes.state.lock().planned_moves);
        if !planned_moves.is_empty() {
            probes.state.lock().move_paths.retest(&view);
        }
        let next_round = || {
            let State { core, move_paths, .. } = &mut *probes.state.lock();
            move_paths.plan(probes.node.now(), &view, |port| core.client_of(port))
        };
        while let Some(round) = next_round() {
            let result = self.run_round(probes, &round).await;
            if round.probes.iter().any(|probe| matches!(probe.test, Test::Source { .. })) {
                // A switch may have learned the address on the sender's port.
                vips.announce();
            }
            let Some((outcomes, _)) = result else { break };
            probes.state.lock().move_paths.finish(probes.node.now(), &round, &outcomes);
        }
        let filtered = probes.state.lock().move_paths.filtered();
        vips.set_filtered(&filtered);
    }

    async fn test_quic_ports(&mut self, probes: &Probes) {
        let (now, view) = (probes.node.now(), probes.node.view());
        let round = {
            let State { core, quic_ports, .. } = &*probes.state.lock();
            quic_ports.plan(now, &view, |port| core.client_of(port))
        };
        if let Some(round) = round
            && let Some((outcomes, _)) = self.run_round(probes, &round).await
        {
            probes.state.lock().quic_ports.finish(now, &round, &outcomes);
        }
    }

    /// Returns the outcomes, and the clients that the sender knows. A round that cannot be completed is planned again.
    async fn run_round(
        &mut self,
        probes: &Probes,
        round: &Round,
    ) -> Option<(Vec<ProbeFate>, Vec<ServedClients>)> {
        let (packets, interfaces) = self.packets(probes, round)?;
        self.watch_ingress(&interfaces);
        let request = ProbeRequest { token: self.monitor.token(), packets: packets.clone() };
        self.in_flight_until = Instant::now() + LINGER_TIME;
        let response =
            probes.peers.request(round.sender, PeerRequest::SendProbes(request), REQUEST_TIMEOUT).await;
        self.in_flight_until = Instant::now() + FLIGHT_TIME;
        sleep_until(self.in_flight_until.into()).await;
        let traces = self.receive(probes);
        if !interfaces.is_empty() {
            self.watch_ingress(&BTreeSet::new());
            // These changes must not cause the next round. Another program's may be among them.
            let _ = timeout(POLL_TIME, self.firewall_changes.changed()).await;
            self.is_synchronized = false;
        }
        let (Ok(PeerResponse::ProbesSent(served)), Some(traces)) = (response, traces) else { return None };
        let lacks_route =
            |client| matches!(resolve_route(client), Err(RouteError::NoRoute | RouteError::Rejected));
        let running = Arc::clone(&probes.node.running.borrow());
        let is_server = |address: SocketAddr| {
            let mut servers = running.cluster.services.iter().flat_map(all_servers);
            servers.any(|server| server.ports_for(address.into()) == Some(address.into()))
        };
        let outcome = |packet: &ProbePacket| {
            let points = traces.get(&packet.id).map(Vec::as_slice).unwrap_or_default();
            trace::outcome(packet, points, lacks_route, is_server)
        };
        Some((packets.iter().map(outcome).collect(), served))
    }

    /// The packets of a round, and the interfaces from which they must be traced.
    fn packets(&mut self, probes: &Probes, round: &Round) -> Option<(Vec<ProbePacket>, BTreeSet<String>)> {
        let (state, mut packets, mut interfaces) = (probes.state.lock(), Vec::new(), BTreeSet::new());
        for probe in &round.probes {
            let way = state.ways.get(&probe.port)?;
            self.last_id = (self.last_id + 1) % IDS;
            packets.push(way.packet(self.last_id, probe));
            interfaces.extend(probe.needs_ingress.then(|| way.entrance().name.clone()));
        }
        Some((packets, interfaces))
    }

    fn watch_ingress(&mut self, interfaces: &BTreeSet<String>) {
        if let Err(error) = block_in_place(|| self.monitor.watch_ingress(interfaces)) {
            tracing::debug!(%error, "cannot trace probes at the ingress");
        }
    }
}
