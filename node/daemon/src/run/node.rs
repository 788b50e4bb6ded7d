//! Builds the features of a node, each with the handles that it needs, and lists their tasks and routes.

use std::sync::{Arc, Mutex};

use axum::Router;
use cygnet_ha::consensus::Security;
use cygnet_traffic::tls::KeptCertificates;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::layout::Layout;
use super::routes;
use super::standalone::{Directory, Reloader};
use super::start::Parts;
use crate::base::api;
use crate::base::costly;
use crate::features::acme::{self, Acme};
use crate::features::bans::enforcer::Enforcer;
use crate::features::bans::store::BanStore;
use crate::features::bans::{self, BanCommands};
use crate::features::certificates::expiry::ExpiryMonitor;
use crate::features::certificates::lifecycle::CertificatesInUse;
use crate::features::certificates::store::CertificateStore;
use crate::features::connections::{self, OpenConnections};
use crate::features::dns::{self, HostNames};
use crate::features::dsr::{self, DsrState};
use crate::features::forward::{self, ForwardState};
use crate::features::health::{self, Monitor, connect_test};
use crate::features::hooks::{self, Hooks};
use crate::features::http3::{self, flows::QuicFlows};
use crate::features::local_files::lifecycle::RuleFilesInUse;
use crate::features::node_mode::file::DrainFile;
use crate::features::probes::{self, Probes};
use crate::features::responses::{self, ResponseMonitor};
use crate::features::servers::drains::Drains;
use crate::features::servers::{self, Servers};
use crate::features::sessions::{self, Sessions};
use crate::features::transparent::Transparent;
use crate::features::verdict::{self, Verdicts};
use crate::features::{access, certificates, clients, cluster, events, machines, node_check, watch_mode};
use crate::operations::configuration::cluster_file::ClusterFile;
use crate::operations::configuration::{self, ConfigManager};
use crate::operations::drain::{self, NodeDrain};
use crate::operations::drill::{self, Drills};
use crate::operations::reconciler::{self, Reconciler};
use crate::operations::switchover::{self, Switchover, SwitchoverApi as _};
use crate::operations::upgrade::{self, UpgradeState, Upgrader};
use crate::reporting::alerts::Alerts;
use crate::reporting::load::{self, LoadHistory};
use crate::reporting::metrics::{self, Metrics};
use crate::reporting::page::{self, PortFacts};
use crate::reporting::stats::{self, Statistics};
use crate::reporting::status::collect::StatusCollector;
use crate::reporting::supervision::{self, Supervisor};
use crate::reporting::{dashboard, status, why};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::Features;
use crate::shared::network::NetworkState;
use crate::shared::peer::Peers;
use crate::shared::peer::comparison::TestKind;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::running::Running;
use crate::shared::{parsed, running};
use crate::types::http3::Http3Report;

/// All parts of a running node. Those with state are also in the upgrader's [`Features`].
pub(super) struct Node {
    pub(super) context: Arc<NodeContext>,
    pub(super) traffic: Option<Arc<Traffic>>,
    /// The node's certificate and key for connections to other nodes; `None` if they are unencrypted.
    security: Option<Arc<Security>>,
    kept: Arc<KeptCertificates>,
    /// True once the replicated log is up to date.
    caught_up: watch::Sender<bool>,
    alerts: Arc<Alerts>,
    acme: Arc<Acme>,
    /// Taken when the tasks start.
    acme_driver: Mutex<Option<acme::Driver>>,
    bans: Arc<BanCommands>,
    pub(super) cluster_file: Arc<ClusterFile>,
    configuration: Arc<ConfigManager>,
    connections: Arc<OpenConnections>,
    drain: Arc<NodeDrain>,
    drills: Arc<Drills>,
    dsr: Arc<DsrState>,
    expiry: Arc<ExpiryMonitor>,
    forward: Arc<ForwardState>,
    health: Arc<Monitor>,
    hooks: Arc<Hooks>,
    http3: watch::Sender<Http3Report>,
    layout: Layout,
    load: Arc<LoadHistory>,
    metrics: Arc<Metrics>,
    names: Arc<HostNames>,
    page: watch::Sender<PortFacts>,
    peers: Arc<Peers>,
    probes: Arc<Probes>,
    pub(super) reloader: Arc<Reloader>,
    responses: Arc<ResponseMonitor>,
    servers: Arc<Servers>,
    stats: Arc<Statistics>,
    status: Arc<StatusCollector>,
    supervisor: Arc<Supervisor>,
    switchover: Arc<Switchover>,
    transparent: Arc<Transparent>,
    unserved_vips: watch::Sender<Vec<String>>,
    pub(super) upgrader: Arc<Upgrader>,
}

impl Node {
    pub(super) fn new(parts: Parts, upgrade: Arc<UpgradeState>, layout: Layout) -> Self {
        let Parts { node, traffic, security, kept, health, overlay, bans, sockets, moved } = parts;
        let is_upgrade = node.is_upgrade();
        let (node, old) = (Arc::new(node), upgrade.old.clone());
        let (health, forward) = (Arc::new(health), Arc::new(ForwardState::new(is_upgrade)));
        let (dsr, expiry) = (Arc::<DsrState>::default(), Arc::<ExpiryMonitor>::default());
        let (conditions, page) = (watch::Sender::default(), watch::Sender::default());
        let (transparent, unserved_vips) = (Arc::<Transparent>::default(), watch::Sender::default());
        let http3 = watch::Sender::default();
        traffic.iter().for_each(|traffic| moved.include(QuicFlows::new(traffic, &old)));
        let cluster_file = Arc::new(ClusterFile::new(node.clone(), layout.source.clone()));
        let peers = Arc::new(Peers::new(node.clone()));
        let probes = Arc::new(Probes::new(node.clone(), traffic.clone(), peers.clone()));
        let verdicts = Arc::new(Verdicts::new(node.clone(), traffic.clone()));
        let names = Arc::new(HostNames::new(node.clone()));
        let hooks = Arc::new(Hooks::new(node.clone(), kept.clone()));
        certificates::local::restore(&node, &kept.local);
        let (acme_driver, acme) = acme::Driver::new(node.clone(), kept.clone());
        let acme = Arc::new(acme);
        let ban_store = Arc::new(BanStore::new(node.clone(), bans));
        let enforcer = traffic.clone().map(|traffic| {
            Enforcer::start(
                node.clone(),
                traffic,
                ban_store.clone(),
                dsr.clone(),
                forward.clone(),
                old.clone(),
            )
        });
        let connections = Arc::new(OpenConnections {
            node: node.clone(),
            traffic: traffic.clone(),
            forward: forward.clone(),
            old: old.clone(),
            peers: peers.clone(),
            has_served_before: node.replicated.borrow().version() > 0,
        });
        let servers = Arc::new(Servers {
            unassignable: Arc::default(),
            drains: Arc::new(Drains::new(node.clone(), peers.clone(), overlay)),
            node: node.clone(),
            traffic: traffic.clone(),
            health: health.clone(),
            forward: forward.clone(),
            dsr: dsr.clone(),
            probes: probes.clone(),
            verdicts: verdicts.clone(),
            expiry: expiry.clone(),
            old: old.clone(),
        });
        let responses = Arc::new(ResponseMonitor::new(traffic.clone(), peers.clone()));
        let status = Arc::new(StatusCollector {
            node: node.clone(),
            traffic: traffic.clone(),
            servers: servers.clone(),
            health: health.clone(),
            bans: ban_store.clone(),
            rates: Arc::new(clients::rates::SharedRates::new()),
            local_files: Arc::default(),
            expiry: expiry.clone(),
            acme: acme.clone(),
            names: names.clone(),
            hooks: hooks.clone(),
            forward: forward.clone(),
            connections: connections.clone(),
            responses: responses.clone(),
            old,
            cluster_file: cluster_file.clone(),
            page: page.subscribe(),
            unserved_vips: unserved_vips.subscribe(),
            http3: http3.subscribe(),
            last_survey: Mutex::default(),
            focus: Mutex::default(),
            conditions: conditions.subscribe(),
        });
        let switchover = Arc::new(Switchover {
            node: node.clone(),
            status: status.clone(),
            forward: forward.clone(),
            upgrade: upgrade.clone(),
            peers: peers.clone(),
            probes: probes.clone(),
            verdicts: verdicts.clone(),
        });
        let stats = Arc::new(Statistics::new(stats::Sources {
            node: node.clone(),
            servers: servers.clone(),
            status: status.clone(),
            acme: acme.clone(),
            peers: peers.clone(),
        }));
        let alerts = Arc::new(Alerts::new(node.clone(), conditions));
        let mut features = Features::default()
            .with(&node)
            .with(&node.files)
            .with(&health)
            .with(&hooks)
            .with(&alerts)
            .with(&acme)
            .with(&dsr)
            .with(&probes)
            .with(&verdicts)
            .with(&names)
            .with(&transparent)
            .with(&stats);
        if let Some(traffic) = traffic.clone() {
            let (node, health, state) = (node.clone(), health.clone(), forward.clone());
            features = features.with(&Arc::new(CertificatesInUse(Arc::clone(&traffic))));
            features = features.with(&Arc::new(RuleFilesInUse(Arc::clone(&traffic))));
            features = features.with(&Arc::new(forward::Handles { node, traffic, health, state }));
        }
        let configuration = Arc::new(ConfigManager {
            acme: acme.clone(),
            node: node.clone(),
            traffic: traffic.clone(),
            kept: kept.clone(),
            names: names.clone(),
            forward: forward.clone(),
            status: status.clone(),
            peers: peers.clone(),
            verdicts: verdicts.clone(),
        });
        Self {
            reloader: Arc::new(Reloader {
                configuration: configuration.clone(),
                file: cluster_file.clone(),
                page: page.subscribe(),
                early: sockets,
                reloading: tokio::sync::Mutex::default(),
            }),
            drain: Arc::new(NodeDrain {
                node: node.clone(),
                file: Arc::new(DrainFile::open(node.files.clone())),
                switchover: switchover.clone(),
                connections: connections.clone(),
                upgrade: upgrade.clone(),
            }),
            bans: Arc::new(BanCommands {
                node: node.clone(),
                peers: peers.clone(),
                store: ban_store,
                verdicts: verdicts.clone(),
                enforcer,
            }),
            drills: Arc::new(Drills::new(node.clone(), switchover.clone(), peers.clone(), upgrade.clone())),
            load: Arc::new(LoadHistory {
                node: node.clone(),
                traffic: traffic.clone(),
                servers: servers.clone(),
                recorder: Mutex::default(),
            }),
            metrics: Arc::new(Metrics {
                status: status.clone(),
                servers: servers.clone(),
                hooks: hooks.clone(),
                responses: responses.clone(),
                traffic: traffic.clone(),
            }),
            supervisor: Arc::new(Supervisor {
                node: node.clone(),
                status: status.clone(),
                stats: stats.clone(),
                latest: watch::Sender::default(),
            }),
            upgrader: Arc::new(Upgrader {
                node: node.clone(),
                traffic: traffic.clone(),
                features,
                status: status.clone(),
                state: upgrade,
                expiry: expiry.clone(),
                cluster_file: cluster_file.clone(),
            }),
            context: node,
            // After an upgrade, the old process has followed the log until now.
            caught_up: watch::Sender::new(is_upgrade),
            acme_driver: Mutex::new(Some(acme_driver)),
            acme,
            cluster_file,
            configuration,
            layout,
            traffic,
            security,
            kept,
            alerts,
            connections,
            dsr,
            expiry,
            forward,
            health,
            hooks,
            http3,
            names,
            page,
            peers,
            probes,
            responses,
            servers,
            stats,
            status,
            switchover,
            transparent,
            unserved_vips,
        }
    }

    /// The directory of a node that is standalone, or has grown from one.
    pub(super) fn directory(&self) -> Option<&Directory> {
        self.layout.directory_of(&self.context.config)
    }

    /// The API, with the routes of all features.
    pub(super) fn router(&self) -> Router {
        let (node, upgrader) = (&self.context, self.upgrader.clone());
        api::router([
            access::routes::routes(node.config.clone(), self.security.clone()),
            certificates::routes::routes(Arc::new(CertificateStore {
                node: node.clone(),
                kept: self.kept.clone(),
                acme: self.acme.clone(),
            })),
            acme::routes::routes(self.acme.clone()),
            bans::routes::routes(self.bans.clone()),
            clients::routes::routes(self.traffic.as_ref().map(|traffic| traffic.clients.clone())),
            cluster::routes::routes(node.clone(), self.drain.clone()),
            configuration::routes::routes(self.configuration.clone()),
            connections::routes::routes(self.connections.clone()),
            dashboard::routes(),
            drain::routes::routes(self.drain.clone()),
            drill::routes::routes(self.drills.clone()),
            events::routes::routes(node.clone()),
            hooks::routes::routes(self.hooks.clone()),
            load::routes::routes(self.load.clone()),
            machines::routes::routes(self.servers.clone(), self.connections.clone()),
            self.metrics.clone().routes(),
            responses::routes::routes(self.responses.clone()),
            routes::routes(routes::Handles {
                layout: self.layout.clone(),
                reloader: self.reloader.clone(),
                traffic: self.traffic.clone(),
                upgrade: self.upgrader.state.clone(),
            }),
            servers::routes::routes(self.servers.clone()),
            stats::routes::routes(self.stats.clone()),
            status::routes::routes(self.status.clone()),
            supervision::routes(self.supervisor.clone()),
            switchover::routes::routes(self.switchover.clone()),
            upgrade::routes::routes(node.events.clone(), move |request| {
                upgrade::upgrade(upgrader.clone(), request)
            }),
            why::routes::routes(self.status.clone()),
        ])
    }

    /// Starts the tasks of all features. None of them ends by itself.
    pub(super) fn spawn_tasks(
        self: &Arc<Self>,
        network: NetworkState,
        running: watch::Sender<Arc<Running>>,
        reloads: Option<Signal>,
    ) -> JoinSet<()> {
        let node = || self.context.clone();
        let inputs = reconciler::Inputs {
            node: node(),
            traffic: self.traffic.clone(),
            health: self.health.clone(),
            names: self.names.clone(),
            forward: self.forward.clone(),
            drained: self.drain.file.subscribe(),
            caught_up: self.caught_up.subscribe(),
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(Reconciler::new(inputs, network, running).run());
        tasks.spawn(self.status.clone().publish_reports());
        tasks.spawn(self.cluster_file.clone().watch());
        if let Some(reloads) = reloads {
            tasks.spawn(self.when_in_charge(self.reloader.clone().run(reloads)));
        }
        tasks.spawn(self.clone().receive_messages());
        tasks.spawn(why::move_costs::record(node(), self.status.clone()));
        tasks.spawn(reconciler::last_run::record(node()));
        tasks.spawn(self.when_in_charge(configuration::shared_files::copies::maintain(node())));
        tasks.spawn(self.when_in_charge(self.context.files.clone().keep_retrying()));
        tasks.spawn(cluster::former::run(node()));
        tasks.spawn(cluster::catch_up::wait(node(), self.caught_up.clone()));
        tasks.spawn(access::serve(node(), self.security.clone(), self.router()));
        tasks.spawn(metrics::serve(node(), self.metrics.clone().routes()));
        tasks.spawn(self.when_in_charge(self.stats.clone().record()));
        if let Some(driver) = self.acme_driver.lock().ok().and_then(|mut driver| driver.take()) {
            tasks.spawn(driver.run());
        }
        let Some(traffic) = &self.traffic else { return tasks };

        let sessions = Arc::new(Sessions { traffic: traffic.clone(), old: self.upgrader.state.old.clone() });
        tasks.spawn(health::watch(
            node(),
            self.health.clone(),
            traffic.clone(),
            self.kept.clone(),
            sessions.clone(),
            Arc::new(dns::Cache::new(node())),
        ));
        tasks.spawn(self.when_in_charge(self.alerts.clone().announce(
            self.status.clone(),
            self.health.changes(),
            self.caught_up.subscribe(),
        )));
        tasks.spawn(http3::run(node(), traffic.clone(), self.upgrader.state.old.clone(), self.http3.clone()));
        tasks.spawn(dsr::serve(node(), traffic.clone(), self.dsr.clone()));
        let (health, state) = (self.health.clone(), self.forward.clone());
        let handles = forward::Handles { node: node(), traffic: traffic.clone(), health, state };
        tasks.spawn(self.when_in_charge(forward::ruleset::run(handles.clone())));
        tasks.spawn(self.when_in_charge(forward::sync::run(handles.clone())));
        tasks.spawn(self.when_in_charge(forward::sessions::run(handles.clone())));
        tasks.spawn(self.when_in_charge(forward::failures::tcp::run(handles.clone())));
        tasks.spawn(self.when_in_charge(forward::keepalive::run(handles.clone())));
        tasks.spawn(self.when_in_charge(forward::readiness::run(handles, self.probes.clone())));
        tasks.spawn(certificates::reload::watch(
            node(),
            traffic.clone(),
            self.kept.clone(),
            self.expiry.clone(),
            self.status.local_files.clone(),
        ));
        tasks.spawn(page::serve(page::Handles {
            node: node(),
            traffic: traffic.clone(),
            kept: self.kept.clone(),
            api: self.router(),
            facts: self.page.clone(),
        }));
        tasks.spawn(self.load.clone().record());
        tasks.spawn(self.responses.clone().record());
        tasks.spawn(self.when_in_charge(verdict::run(verdict::Handles {
            verdicts: self.servers.verdicts.clone(),
            health: self.health.clone(),
            expiry: self.expiry.clone(),
            peers: self.peers.clone(),
        })));
        tasks.spawn(self.when_in_charge(probes::driver::run(self.probes.clone())));
        tasks.spawn(servers::losses::report(self.servers.clone(), self.peers.clone()));
        tasks.spawn(self.when_in_charge(self.servers.drains.clone().commit_pending()));
        tasks.spawn(self.when_in_charge(self.bans.store.clone().commit_pending()));
        if let Some(enforcer) = self.bans.enforcer.clone() {
            tasks.spawn(self.when_in_charge(enforcer.run()));
        }
        tasks.spawn(self.when_in_charge(self.transparent.clone().run(node())));
        tasks.spawn(watch_mode::run(node(), self.unserved_vips.clone()));
        tasks.spawn(node_check::run(node(), self.kept.clone(), self.servers.unassignable.clone()));
        tasks.spawn(connect_test::run(self.health.clone()));
        tasks.spawn(dns::watch(self.names.clone(), self.health.clone()));
        tasks.spawn(dns::other_family::watch(self.names.clone(), self.health.clone()));
        tasks.spawn(self.when_in_charge(hooks::driver::run(
            self.hooks.clone(),
            self.probes.clone(),
            self.caught_up.subscribe(),
        )));
        tasks.spawn(hooks::lifecycle::store(self.hooks.clone()));
        tasks.spawn(sessions::close_bypassed(node(), sessions.clone()));
        tasks.spawn(sessions::lost_clients::sweep(node(), sessions.clone()));
        tasks.spawn(machines::close_sessions(node(), traffic.clone(), sessions.clone()));
        tasks.spawn(machines::close_former_sessions(self.connections.clone(), sessions));
        tasks.spawn(drain::reconnect::after_moves(node(), traffic.clone()));
        tasks.spawn(clients::rates::count_remote_clients(node(), traffic.clone(), self.status.rates.clone()));
        tasks.spawn(clients::expiry::remove_expired(node(), traffic.clone()));
        tasks.spawn(clients::sticky::share_clients(traffic.clients.clone(), self.context.log.clone()));
        tasks
    }

    /// Delays a task that only one process of the node may run until an upgrade has ended.
    fn when_in_charge<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let node = self.context.clone();
        async move {
            node.in_charge().await;
            task.await;
        }
    }

    /// Passes the messages of other nodes to the features or to the elections.
    async fn receive_messages(self: Arc<Self>) {
        let Some(mut messages) = self.context.log.election_messages() else {
            return std::future::pending().await;
        };
        while let Some((from, message)) = messages.recv().await {
            let is_request = self.peers.receive(from, &message, |request| self.clone().serve_peer(request));
            if let Some(vips) = self.context.vips.as_ref().filter(|_| !is_request) {
                vips.receive(from, message);
            }
        }
    }

    /// Runs the tests of these names for another node, and returns the names that pass.
    async fn run_tests(&self, kind: TestKind, mut names: Vec<String>) -> Vec<String> {
        match kind {
            TestKind::Connect => {
                let unreachable = connect_test::unreachable(&self.health, names.clone()).await;
                names.retain(|name| !unreachable.contains(name));
                names
            }
            TestKind::Program => health::local::passing(&self.health, names).await,
            TestKind::Site => verdict::tester::passing(&self.servers.verdicts, names).await,
        }
    }

    async fn serve_peer(self: Arc<Self>, request: PeerRequest) -> Result<PeerResponse, String> {
        let response = match request {
            PeerRequest::StartProbe { drill, leg, vantage, targets } => {
                Ok(PeerResponse::Probed(self.drills.probe(drill, leg, vantage, &targets).await))
            }
            PeerRequest::StopProbe { drill } => {
                self.drills.stop_probe(drill);
                Ok(PeerResponse::ProbeStopped)
            }
            PeerRequest::SendProbes(request) => Ok(PeerResponse::ProbesSent(self.probes.send(&request))),
            PeerRequest::SwitchOver(request) => {
                self.switchover.switch_over(request).await.map(PeerResponse::SwitchedOver)
            }
            PeerRequest::RelayedSwitchOver(relayed) => Ok(PeerResponse::RelayedSwitchOver(
                switchover::relay::serve(&*self.switchover, relayed).await,
            )),
            PeerRequest::VerifyAssignments(vips) => {
                Ok(PeerResponse::AssignmentsVerified(self.hooks.verify_before_move(&vips).await))
            }
            PeerRequest::Connections(query) => {
                connections::routes::here(&*self.connections, &query).await.map(PeerResponse::Connections)
            }
            PeerRequest::Counts(query) => Ok(PeerResponse::Counts(self.connections.count_here(&query).await)),
            PeerRequest::EndConnections(request) => {
                connections::routes::end_here(&*self.connections, &request)
                    .await
                    .map(PeerResponse::ConnectionsEnded)
            }
            PeerRequest::TestServices(services) => {
                Ok(PeerResponse::Unreachable(connect_test::unreachable(&self.health, services).await))
            }
            PeerRequest::SendControls(_) => Ok(PeerResponse::ControlResults([])),
            PeerRequest::AdoptBaselines(_) => Ok(PeerResponse::BaselinesAdopted),
            PeerRequest::ControlTests => Ok(PeerResponse::ControlTests([])),
            PeerRequest::CheckPrograms(vips) => {
                Ok(PeerResponse::TestsPassed(self.run_tests(TestKind::Program, vips).await))
            }
            PeerRequest::RunTests { kind, names } => {
                Ok(PeerResponse::TestsPassed(self.run_tests(kind, names).await))
            }
            PeerRequest::Votes(query) => {
                Ok(PeerResponse::Votes(verdict::exchange::serve(&self.servers.verdicts, query).await))
            }
            PeerRequest::CheckDrain => Ok(PeerResponse::DrainObjection(self.drain.objection())),
            PeerRequest::PendingDrain(drain) => {
                self.servers.drains.receive(drain).await.map(|()| PeerResponse::DrainApplied)
            }
            PeerRequest::EnforceBans(pending) => {
                self.bans.serve_peer(pending).await.map(PeerResponse::BansEnforced)
            }
            PeerRequest::Responses => Ok(PeerResponse::Responses(self.responses.recent_here())),
            PeerRequest::Stats => return self.stats.read_for_peer(None).await.map(PeerResponse::Stats),
            PeerRequest::StatsFrom(first) => {
                return self.stats.read_for_peer(Some(&first)).await.map(PeerResponse::Stats);
            }
            PeerRequest::History(service) => {
                self.stats.own_points(service.as_deref()).await.map(PeerResponse::History)
            }
            PeerRequest::TryChecks(text) => {
                let new = costly::aside(|| running::check(&self.context.config, &text))?.cluster;
                return configuration::trial::here(&self.configuration, new).await.map(PeerResponse::Trial);
            }
            PeerRequest::ReviewVips(text) => {
                let new = costly::aside(|| parsed::peek(&text)).ok_or("it cannot parse the configuration")?;
                return configuration::vip_review::here(&self.configuration, new)
                    .await
                    .map(PeerResponse::VipWarnings);
            }
            PeerRequest::TryChecksOf(digest) => {
                let new = parsed::known(&digest).ok_or("it has checked another file meanwhile")?;
                return configuration::trial::here(&self.configuration, new).await.map(PeerResponse::Trial);
            }
        };
        response.map_err(|error| error.to_string())
    }
}
