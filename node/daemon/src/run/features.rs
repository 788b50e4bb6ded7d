//! Builds the features, each with the handles that it needs, and lists their tasks and routes.

use std::sync::Arc;

use axum::Router;
use cygnet_ha::consensus::Security;
use cygnet_ha::state::Bans;
use cygnet_traffic::tls::KeptCertificates;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::start::Parts;
use crate::features::acme::{self, Acme};
use crate::features::agents::{self, Agents};
use crate::features::bans::enforcer::Enforcer;
use crate::features::bans::store::BanStore;
use crate::features::bans::{self, BanCommands};
use crate::features::certificates::lifecycle::CertificatesInUse;
use crate::features::certificates::store::CertificateStore;
use crate::features::clients::rates::SharedRates;
use crate::features::connections::{self, OpenConnections};
use crate::features::dns::{self, HostNames};
use crate::features::failures::{self, Failures};
use crate::features::forward::{self, ForwardState};
use crate::features::hooks::{self, Hooks};
use crate::features::http3::{self, flows::QuicFlows};
use crate::features::local_files::LocalFiles;
use crate::features::local_files::lifecycle::RuleFilesInUse;
use crate::features::old_processes::OldProcesses;
use crate::features::probes::{self, Probes};
use crate::features::responses::{self, ResponseMonitor};
use crate::features::servers::drains::Drains;
use crate::features::servers::fitness::resources::Shortages;
use crate::features::servers::{self, Servers};
use crate::features::sessions::{self, Sessions};
use crate::features::transparent::{self, Transparent};
use crate::features::udp_flows::ProxiedFlows;
use crate::features::verdict::{self, Verdicts};
use crate::features::{
    access, certificates, clients, cluster, dsr, events, health, machines, node_check, watch_mode,
};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle;
use crate::shared::peer::Peers;
use crate::shared::tasks::Tasks;
use crate::types::http3::Http3Report;

/// The handles of the layer `features/`.
pub(super) struct FeatureHandles {
    pub(super) node: Arc<NodeContext>,
    pub(super) traffic: Option<Arc<Traffic>>,
    /// The node's certificate and key for connections to other nodes; `None` if they are unencrypted.
    security: Option<Arc<Security>>,
    pub(super) kept: Arc<KeptCertificates>,
    pub(super) peers: Arc<Peers>,
    /// True once the replicated log is up to date.
    pub(super) caught_up: watch::Sender<bool>,
    pub(super) acme: Arc<Acme>,
    /// Taken when the tasks start.
    acme_driver: Mutex<Option<acme::Driver>>,
    pub(super) bans: Arc<BanCommands>,
    pub(super) connections: Arc<OpenConnections>,
    pub(super) failures: Arc<Failures>,
    pub(super) hooks: Arc<Hooks>,
    pub(super) http3: watch::Sender<Http3Report>,
    pub(super) local_files: Arc<LocalFiles>,
    pub(super) names: Arc<HostNames>,
    pub(super) rates: Arc<SharedRates>,
    pub(super) responses: Arc<ResponseMonitor>,
    /// It also has the handles of the features that judge or reach servers.
    pub(super) servers: Arc<Servers>,
    transparent: Arc<Transparent>,
    pub(super) unserved_vips: watch::Sender<Vec<String>>,
}

impl FeatureHandles {
    pub(super) fn new(parts: Parts, old: &Arc<OldProcesses>) -> Self {
        let Parts { node, traffic, security, kept, health, overlay, bans, moved, .. } = parts;
        let node = Arc::new(node);
        if let Some(traffic) = &traffic {
            moved.include(QuicFlows::new(traffic, old), ProxiedFlows::new(traffic));
        }
        let peers = Arc::new(Peers::new(node.clone()));
        let servers = Arc::new(Servers {
            node: node.clone(),
            traffic: traffic.clone(),
            health: Arc::new(health),
            agents: Arc::new(Agents::restore(&node)),
            forward: Arc::new(ForwardState::new(node.is_upgrade())),
            dsr: Arc::default(),
            probes: Arc::new(Probes::new(node.clone(), traffic.clone(), peers.clone())),
            verdicts: Arc::new(Verdicts::new(node.clone(), traffic.clone())),
            expiry: Arc::default(),
            unassignable: Arc::default(),
            shortages: Shortages::default(),
            drains: Arc::new(Drains::new(node.clone(), peers.clone(), overlay)),
            old: old.clone(),
        });
        let has_served_before = node.replicated.borrow().version() > 0;
        certificates::local::restore(&node, &kept.local);
        let (acme_driver, acme) = acme::Driver::new(node.clone(), kept.clone());
        let bans = Arc::new(ban_commands(&servers, peers.clone(), bans));
        Self {
            // After an upgrade, the old process has followed the log until now.
            caught_up: watch::Sender::new(node.is_upgrade()),
            acme: Arc::new(acme),
            acme_driver: Mutex::new(Some(acme_driver)),
            bans: bans.clone(),
            connections: Arc::new(OpenConnections {
                node: node.clone(),
                traffic: traffic.clone(),
                forward: servers.forward.clone(),
                old: old.clone(),
                peers: peers.clone(),
                has_served_before,
            }),
            failures: Arc::new(Failures {
                node: node.clone(),
                traffic: traffic.clone(),
                old: old.clone(),
                peers: peers.clone(),
                bans,
            }),
            hooks: Arc::new(Hooks::new(node.clone(), kept.clone())),
            http3: watch::Sender::default(),
            local_files: Arc::default(),
            names: Arc::new(HostNames::new(node.clone())),
            rates: Arc::new(SharedRates::new()),
            responses: Arc::new(ResponseMonitor::new(traffic.clone(), peers.clone())),
            transparent: Arc::default(),
            unserved_vips: watch::Sender::default(),
            node,
            traffic,
            security,
            kept,
            peers,
            servers,
        }
    }

    /// The features with state that a restart or an upgrade must not lose.
    pub(super) fn with_state(&self) -> lifecycle::Features {
        let features = lifecycle::Features::default()
            .with(&self.node)
            .with(&self.node.files)
            .with(&self.servers.health)
            .with(&self.servers.agents)
            .with(&self.hooks)
            .with(&self.acme)
            .with(&self.servers.dsr)
            .with(&self.servers.probes)
            .with(&self.servers.verdicts)
            .with(&self.names)
            .with(&self.transparent);
        let Some(traffic) = &self.traffic else { return features };
        features
            .with(&Arc::new(CertificatesInUse(traffic.clone())))
            .with(&Arc::new(RuleFilesInUse(traffic.clone())))
            .with(&Arc::new(self.forward_handles(traffic)))
    }

    pub(super) fn routes(&self) -> impl IntoIterator<Item = Router> {
        [
            access::routes::routes(self.node.config.clone(), self.security.clone()),
            acme::routes::routes(self.acme.clone()),
            bans::routes::routes(self.bans.clone()),
            certificates::routes::routes(Arc::new(CertificateStore {
                node: self.node.clone(),
                kept: self.kept.clone(),
                acme: self.acme.clone(),
            })),
            clients::routes::routes(self.traffic.as_ref().map(|traffic| traffic.clients.clone())),
            connections::routes::routes(self.connections.clone()),
            events::routes::routes(self.node.clone()),
            failures::routes::routes(self.failures.clone()),
            hooks::routes::routes(self.hooks.clone()),
            machines::routes::routes(self.servers.clone(), self.connections.clone()),
            responses::routes::routes(self.responses.clone()),
            servers::routes::routes(self.servers.clone()),
        ]
    }

    /// `api` has the routes of the whole node.
    pub(super) fn start_tasks(&self, tasks: &mut Tasks, api: Router) {
        cluster::start_tasks(tasks, self.caught_up.clone());
        access::start_tasks(tasks, self.security.clone(), api);
        let acme_driver = self.acme_driver.lock().take();
        if let Some(driver) = acme_driver {
            acme::start_tasks(tasks, driver);
        }
        // A witness runs none of the rest.
        let Some(traffic) = &self.traffic else { return };
        let Self { kept, peers, servers, .. } = self;
        let Servers { health, probes, expiry, old, .. } = &**servers;
        let sessions = Arc::new(Sessions { traffic: traffic.clone(), old: old.clone() });
        let lookup = Arc::new(dns::Cache::new(self.node.clone()));
        health::start_tasks(tasks, health.clone(), kept.clone(), sessions.clone(), lookup);
        agents::start_tasks(tasks, servers.agents.clone(), traffic.clone());
        http3::start_tasks(tasks, traffic.clone(), old.clone(), self.http3.clone());
        dsr::start_tasks(tasks, traffic.clone(), servers.dsr.clone());
        forward::start_tasks(tasks, self.forward_handles(traffic), probes.clone());
        certificates::start_tasks(
            tasks,
            traffic.clone(),
            kept.clone(),
            expiry.clone(),
            self.local_files.clone(),
        );
        responses::start_tasks(tasks, self.responses.clone());
        verdict::start_tasks(tasks, self.verdict_handles());
        probes::start_tasks(tasks, probes.clone());
        servers::start_tasks(tasks, servers, peers.clone());
        bans::start_tasks(tasks, &self.bans);
        transparent::start_tasks(tasks, self.transparent.clone());
        watch_mode::start_tasks(tasks, self.unserved_vips.clone());
        node_check::start_tasks(tasks, kept.clone(), servers.unassignable.clone());
        dns::start_tasks(tasks, &self.names, health);
        hooks::start_tasks(tasks, self.hooks.clone(), probes.clone(), self.caught_up.subscribe());
        sessions::start_tasks(tasks, sessions.clone());
        machines::start_tasks(tasks, self.connections.clone(), sessions);
        clients::start_tasks(tasks, traffic, self.rates.clone());
    }

    fn forward_handles(&self, traffic: &Arc<Traffic>) -> forward::Handles {
        forward::Handles {
            node: self.node.clone(),
            traffic: traffic.clone(),
            health: self.servers.health.clone(),
            state: self.servers.forward.clone(),
        }
    }

    fn verdict_handles(&self) -> verdict::Handles {
        verdict::Handles {
            verdicts: self.servers.verdicts.clone(),
            health: self.servers.health.clone(),
            expiry: self.servers.expiry.clone(),
            peers: self.peers.clone(),
        }
    }
}

fn ban_commands(servers: &Servers, peers: Arc<Peers>, committed: watch::Receiver<Arc<Bans>>) -> BanCommands {
    let Servers { node, traffic, dsr, forward, old, verdicts, .. } = servers;
    let store = Arc::new(BanStore::new(node.clone(), committed));
    let enforcer = traffic.clone().map(|traffic| {
        Enforcer::start(node.clone(), traffic, store.clone(), dsr.clone(), forward.clone(), old.clone())
    });
    BanCommands { node: node.clone(), peers, store, verdicts: verdicts.clone(), enforcer }
}
