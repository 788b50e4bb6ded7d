//! Builds the operations that involve several features, and lists their tasks and routes.

use std::sync::Arc;

use axum::Router;
use cygnet_traffic::proxy::InheritedSockets;
use tokio::sync::watch;

use super::features::FeatureHandles;
use crate::features::cluster;
use crate::features::node_mode::file::DrainFile;
use crate::operations::configuration::cluster_file::ClusterFile;
use crate::operations::configuration::{self, ConfigManager};
use crate::operations::drain::{self, NodeDrain};
use crate::operations::drill::{self, Drills};
use crate::operations::reconciler;
use crate::operations::switchover::{self, Switchover};
use crate::operations::upgrade::UpgradeState;
use crate::reporting::status::collect::StatusCollector;
use crate::shared::network::NetworkState;
use crate::shared::running::Running;
use crate::shared::tasks::Tasks;

/// The handles of the layer `operations/`, without the upgrader, which needs the whole node.
pub(super) struct Operations {
    cluster_file: Arc<ClusterFile>,
    pub(super) configuration: Arc<ConfigManager>,
    pub(super) drain: Arc<NodeDrain>,
    pub(super) drills: Arc<Drills>,
    pub(super) switchover: Arc<Switchover>,
}

impl Operations {
    pub(super) fn new(
        features: &FeatureHandles,
        status: &Arc<StatusCollector>,
        upgrade: &Arc<UpgradeState>,
        early: InheritedSockets,
    ) -> Self {
        let FeatureHandles { node, peers, servers, .. } = features;
        let switchover = Arc::new(Switchover {
            node: node.clone(),
            status: status.clone(),
            forward: servers.forward.clone(),
            upgrade: upgrade.clone(),
            peers: peers.clone(),
            probes: servers.probes.clone(),
            verdicts: servers.verdicts.clone(),
        });
        Self {
            cluster_file: status.cluster_file.clone(),
            configuration: Arc::new(ConfigManager {
                acme: features.acme.clone(),
                bases: status.cluster_file.bases.clone(),
                early,
                expiry: servers.expiry.clone(),
                node: node.clone(),
                traffic: features.traffic.clone(),
                kept: features.kept.clone(),
                names: features.names.clone(),
                forward: servers.forward.clone(),
                status: status.clone(),
                peers: peers.clone(),
                verdicts: servers.verdicts.clone(),
            }),
            drain: Arc::new(NodeDrain {
                node: node.clone(),
                traffic: features.traffic.clone(),
                file: Arc::new(DrainFile::open(node.files.clone())),
                switchover: switchover.clone(),
                connections: features.connections.clone(),
                upgrade: upgrade.clone(),
            }),
            drills: Arc::new(Drills::new(node.clone(), switchover.clone(), peers.clone(), upgrade.clone())),
            switchover,
        }
    }

    pub(super) fn routes(&self) -> impl IntoIterator<Item = Router> {
        [
            cluster::routes::routes(self.drain.node.clone(), self.drain.clone()),
            configuration::routes::routes(self.configuration.clone()),
            configuration::working_copies::routes::routes(self.configuration.bases.clone()),
            drain::routes::routes(self.drain.clone()),
            drill::routes::routes(self.drills.clone()),
            switchover::routes::routes(self.switchover.clone()),
        ]
    }

    pub(super) fn start_tasks(
        &self,
        tasks: &mut Tasks,
        features: &FeatureHandles,
        network: NetworkState,
        running: watch::Sender<Arc<Running>>,
    ) {
        let inputs = reconciler::Inputs {
            node: features.node.clone(),
            traffic: features.traffic.clone(),
            health: features.servers.health.clone(),
            names: features.names.clone(),
            agents: features.servers.agents.clone(),
            forward: features.servers.forward.clone(),
            drained: self.drain.file.subscribe(),
            caught_up: features.caught_up.subscribe(),
        };
        reconciler::start_tasks(tasks, inputs, network, running);
        configuration::start_tasks(tasks, self.cluster_file.clone());
        if let Some(traffic) = &features.traffic {
            drain::start_tasks(tasks, traffic.clone());
        }
    }
}
