//! Builds the status and its readers, and lists their tasks and routes.

use std::sync::Arc;

use axum::Router;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::features::FeatureHandles;
use crate::operations::configuration::cluster_file::ClusterFile;
use crate::reporting::alerts::{self, Alerts};
use crate::reporting::load::{self, LoadHistory};
use crate::reporting::metrics::{self, Metrics};
use crate::reporting::page::{self, PortFacts};
use crate::reporting::stats::{self, Statistics};
use crate::reporting::status::collect::StatusCollector;
use crate::reporting::supervision::{self, Supervisor};
use crate::reporting::{dashboard, status, why};
use crate::shared::tasks::Tasks;

/// The handles of the layer `reporting/`.
pub(super) struct Reporting {
    pub(super) alerts: Arc<Alerts>,
    load: Arc<LoadHistory>,
    metrics: Arc<Metrics>,
    pub(super) page: watch::Sender<PortFacts>,
    pub(super) stats: Arc<Statistics>,
    pub(super) status: Arc<StatusCollector>,
    supervisor: Arc<Supervisor>,
}

impl Reporting {
    pub(super) fn new(features: &FeatureHandles, cluster_file: Arc<ClusterFile>) -> Self {
        let FeatureHandles { node, traffic, servers, acme, hooks, responses, .. } = features;
        let conditions = watch::Sender::default();
        let page = watch::Sender::default();
        let status = Arc::new(StatusCollector {
            node: node.clone(),
            traffic: traffic.clone(),
            servers: servers.clone(),
            health: servers.health.clone(),
            bans: features.bans.store.clone(),
            rates: features.rates.clone(),
            local_files: features.local_files.clone(),
            expiry: servers.expiry.clone(),
            acme: acme.clone(),
            names: features.names.clone(),
            hooks: hooks.clone(),
            forward: servers.forward.clone(),
            connections: features.connections.clone(),
            old: servers.old.clone(),
            cluster_file,
            page: page.subscribe(),
            unserved_vips: features.unserved_vips.subscribe(),
            http3: features.http3.subscribe(),
            last_survey: Mutex::default(),
            focus: Mutex::default(),
            conditions: conditions.subscribe(),
        });
        let stats = Arc::new(Statistics::new(stats::Sources {
            node: node.clone(),
            servers: servers.clone(),
            status: status.clone(),
            acme: acme.clone(),
            peers: features.peers.clone(),
        }));
        Self {
            alerts: Arc::new(Alerts::new(node.clone(), conditions)),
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
            page,
            stats,
            status,
        }
    }

    pub(super) fn routes(&self) -> impl IntoIterator<Item = Router> {
        [
            dashboard::routes(),
            load::routes::routes(self.load.clone()),
            self.metrics.clone().routes(),
            stats::routes::routes(self.stats.clone()),
            status::routes::routes(self.status.clone()),
            supervision::routes(self.supervisor.clone()),
            why::routes::routes(self.status.clone()),
        ]
    }

    /// `api` builds the routes of the whole node.
    pub(super) fn start_tasks(
        &self,
        tasks: &mut Tasks,
        features: &FeatureHandles,
        api: impl FnOnce() -> Router,
    ) {
        status::start_tasks(tasks, self.status.clone());
        why::start_tasks(tasks, self.status.clone());
        metrics::start_tasks(tasks, self.metrics.clone());
        stats::start_tasks(tasks, self.stats.clone());
        // A witness runs none of the rest.
        let Some(traffic) = &features.traffic else { return };
        alerts::start_tasks(tasks, self.alerts.clone(), self.status.clone(), features.caught_up.subscribe());
        load::start_tasks(tasks, self.load.clone());
        let handles = page::Handles {
            node: features.node.clone(),
            traffic: traffic.clone(),
            kept: features.kept.clone(),
            api: api(),
            facts: self.page.clone(),
        };
        page::start_tasks(tasks, handles);
    }
}
