//! Joins the layers of a node: their handles, their routes and their tasks.

use std::sync::Arc;

use axum::Router;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::features::FeatureHandles;
use super::layout::Layout;
use super::operations::Operations;
use super::peer_requests::PeerRequests;
use super::reporting::Reporting;
use super::routes;
use super::standalone::{Directory, Reloader};
use super::start::Parts;
use crate::base::api;
use crate::operations::backup::{self, Backups};
use crate::operations::configuration::cluster_file::ClusterFile;
use crate::operations::configuration::working_copies::Bases;
use crate::operations::upgrade::{self, UpgradeState, Upgrader};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::network::NetworkState;
use crate::shared::running::Running;
use crate::shared::tasks::Tasks;

/// All parts of a running node. Those with state are also in the upgrader's `features`.
pub(super) struct Node {
    pub(super) context: Arc<NodeContext>,
    pub(super) traffic: Option<Arc<Traffic>>,
    pub(super) reloader: Arc<Reloader>,
    pub(super) upgrader: Arc<Upgrader>,
    backups: Arc<Backups>,
    layout: Layout,
    features: Arc<FeatureHandles>,
    operations: Arc<Operations>,
    reporting: Reporting,
}

impl Node {
    pub(super) fn new(parts: Parts, upgrade: Arc<UpgradeState>, layout: Layout) -> Self {
        let sockets = parts.sockets.clone();
        let features = Arc::new(FeatureHandles::new(parts, &upgrade.old));
        let bases = Arc::new(Bases::new(features.node.clone(), features.peers.clone(), layout.own_files()));
        let cluster_file = Arc::new(ClusterFile::new(features.node.clone(), layout.source.clone(), bases));
        let reporting = Reporting::new(&features, cluster_file.clone());
        let operations = Arc::new(Operations::new(&features, &reporting.status, &upgrade, sockets));
        Self {
            context: features.node.clone(),
            traffic: features.traffic.clone(),
            reloader: Arc::new(Reloader {
                configuration: operations.configuration.clone(),
                file: cluster_file.clone(),
                page: reporting.page.subscribe(),
                reloading: tokio::sync::Mutex::default(),
            }),
            upgrader: Arc::new(Upgrader {
                node: features.node.clone(),
                traffic: features.traffic.clone(),
                features: features.with_state().with(&reporting.alerts).with(&reporting.stats),
                status: reporting.status.clone(),
                state: upgrade,
                expiry: features.servers.expiry.clone(),
                cluster_file,
            }),
            backups: Arc::new(Backups {
                node: features.node.clone(),
                peers: features.peers.clone(),
                node_file: std::path::absolute(&layout.node_file)
                    .unwrap_or_else(|_| layout.node_file.clone()),
                node_text: layout.node_text(),
                source: layout.own_files(),
            }),
            layout,
            features,
            operations,
            reporting,
        }
    }

    /// The directory of a node that is standalone, or has grown from one.
    pub(super) fn directory(&self) -> Option<&Directory> {
        self.layout.directory_of(&self.context.config)
    }

    /// The API, with the routes of all layers.
    pub(super) fn router(&self) -> Router {
        let upgrader = self.upgrader.clone();
        let mut all = vec![
            backup::routes(self.backups.clone()),
            routes::routes(routes::Handles {
                layout: self.layout.clone(),
                reloader: self.reloader.clone(),
                traffic: self.traffic.clone(),
                upgrade: self.upgrader.state.clone(),
            }),
            upgrade::routes::routes(self.context.events.clone(), move |request| {
                upgrade::upgrade(upgrader.clone(), request)
            }),
        ];
        all.extend(self.features.routes());
        all.extend(self.operations.routes());
        all.extend(self.reporting.routes());
        api::router(all)
    }

    /// Starts the tasks of all layers.
    pub(super) fn spawn_tasks(
        &self,
        network: NetworkState,
        running: watch::Sender<Arc<Running>>,
        reloads: Option<Signal>,
    ) -> JoinSet<()> {
        let mut tasks = Tasks::new(self.context.clone());
        let node = tasks.node();
        tasks.spawn(async move { node.beat.run().await });
        self.operations.start_tasks(&mut tasks, &self.features, network, running);
        let requests = Arc::new(PeerRequests {
            backups: self.backups.clone(),
            features: self.features.clone(),
            operations: self.operations.clone(),
            stats: self.reporting.stats.clone(),
        });
        tasks.spawn(requests.receive_messages());
        tasks.spawn_in_charge(self.context.files.clone().keep_retrying());
        if let Some(reloads) = reloads {
            tasks.spawn_in_charge(self.reloader.clone().run(reloads));
        }
        self.reporting.start_tasks(&mut tasks, &self.features, || self.router());
        self.features.start_tasks(&mut tasks, self.router());
        tasks.into_set()
    }
}
