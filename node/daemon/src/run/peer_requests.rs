//! Passes the requests of other nodes to the features and operations that serve them.

use std::sync::Arc;

use cygnet_config::model::ClusterConfig;
use cygnet_ha::consensus::limits::MESSAGE_QUEUE_MAX;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::features::FeatureHandles;
use super::operations::Operations;
use crate::base::costly;
use crate::features::health::{self, connect_test};
use crate::features::{connections, verdict};
use crate::operations::backup::Backups;
use crate::operations::configuration;
use crate::operations::switchover;
use crate::reporting::stats::Statistics;
use crate::shared::peer::comparison::TestKind;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::{parsed, peer, running};

pub(super) struct PeerRequests {
    pub(super) backups: Arc<Backups>,
    pub(super) features: Arc<FeatureHandles>,
    pub(super) operations: Arc<Operations>,
    pub(super) stats: Arc<Statistics>,
}

impl PeerRequests {
    /// Passes the messages of other nodes to the features or to the elections.
    pub(super) async fn receive_messages(self: Arc<Self>) {
        let FeatureHandles { node, peers, .. } = &*self.features;
        let Some((mut messages, links)) = node.log.election_messages().zip(node.log.link_runtime()) else {
            return std::future::pending().await;
        };
        let (for_features, mut requests) = mpsc::channel(MESSAGE_QUEUE_MAX);
        let vips = node.vips.clone();
        let sort = async move {
            while let Some((from, message)) = messages.recv().await {
                if peer::is_request_or_response(&message) {
                    // A full queue drops the message, and its request times out.
                    let _ = for_features.try_send((from, message));
                } else if let Some(vips) = &vips {
                    vips.receive(from, message);
                }
            }
        };
        // On the thread of the links, so that a message of the elections neither wakes this one nor waits for it.
        let mut sorting = JoinSet::new();
        sorting.spawn_on(sort, &links);
        while let Some((from, message)) = requests.recv().await {
            peers.receive(from, &message, |request| self.clone().serve(request));
        }
    }

    /// Runs the tests of these names for another node, and returns the names that pass.
    async fn run_tests(&self, kind: TestKind, mut names: Vec<String>) -> Vec<String> {
        let servers = &self.features.servers;
        match kind {
            TestKind::Connect => {
                let unreachable = connect_test::unreachable(&servers.health, names.clone()).await;
                names.retain(|name| !unreachable.contains(name));
                names
            }
            TestKind::Program => health::local::passing(&servers.health, names).await,
            TestKind::Site => verdict::tester::passing(&servers.verdicts, names).await,
        }
    }

    async fn serve(self: Arc<Self>, request: PeerRequest) -> Result<PeerResponse, String> {
        let FeatureHandles { bans, connections, failures, hooks, responses, servers, .. } = &*self.features;
        let Operations { configuration, drain, drills, switchover, .. } = &*self.operations;
        let response = match request {
            PeerRequest::StartProbe { drill, leg, vantage, targets } => {
                Ok(PeerResponse::Probed(drills.probe(drill, leg, vantage, &targets).await))
            }
            PeerRequest::StopProbe { drill } => {
                drills.stop_probe(drill);
                Ok(PeerResponse::ProbeStopped)
            }
            PeerRequest::SendProbes(request) => Ok(PeerResponse::ProbesSent(servers.probes.send(&request))),
            PeerRequest::SwitchOver(request) => {
                // A drill must get its addresses back.
                switchover
                    .carry_out(request, switchover::PendingChecks::Ignore)
                    .await
                    .map(PeerResponse::SwitchedOver)
            }
            PeerRequest::RelayedSwitchOver(relayed) => {
                Ok(PeerResponse::RelayedSwitchOver(switchover::relay::serve(&**switchover, relayed).await))
            }
            PeerRequest::Report => Ok(PeerResponse::Report(Box::new(switchover.status.report()))),
            PeerRequest::VerifyAssignments(vips) => {
                Ok(PeerResponse::AssignmentsVerified(hooks.verify_before_move(&vips).await))
            }
            PeerRequest::Connections(query) => {
                connections::routes::here(&**connections, &query).await.map(PeerResponse::Connections)
            }
            PeerRequest::Counts(query) => {
                Ok(PeerResponse::Counts(connections.count_here(&query).await.shortened()))
            }
            PeerRequest::EndConnections(request) => connections::routes::end_here(&**connections, &request)
                .await
                .map(PeerResponse::ConnectionsEnded),
            PeerRequest::RunTests { kind, names } => {
                Ok(PeerResponse::TestsPassed(self.run_tests(kind, names).await))
            }
            PeerRequest::Votes(query) => {
                Ok(PeerResponse::Votes(verdict::exchange::serve(&servers.verdicts, query).await))
            }
            PeerRequest::NodeFile => {
                Ok(PeerResponse::NodeFile(self.backups.node_text.clone().ok_or("it has no node file")?))
            }
            PeerRequest::Failures(query) => {
                failures.here(&query).await.map(|report| PeerResponse::Failures(Box::new(report)))
            }
            PeerRequest::CheckDrain => Ok(PeerResponse::DrainObjection(drain.objection().await)),
            PeerRequest::PendingDrain(drain) => {
                servers.drains.receive(drain).await.map(|()| PeerResponse::DrainApplied)
            }
            PeerRequest::EnforceBans(pending) => {
                bans.serve_peer(pending).await.map(PeerResponse::BansEnforced)
            }
            PeerRequest::Responses => Ok(PeerResponse::Responses(responses.recent_here())),
            PeerRequest::Stats => return self.stats.read_for_peer(None).await.map(PeerResponse::Stats),
            PeerRequest::StatsFrom(first) => {
                return self.stats.read_for_peer(Some(&first)).await.map(PeerResponse::Stats);
            }
            PeerRequest::History(service) => {
                self.stats.own_points(service.as_deref()).await.map(PeerResponse::History)
            }
            PeerRequest::TryChecks(text) => {
                let new = costly::aside(|| running::check(&self.features.node.config, &text))?.cluster;
                return self.try_change(new).await;
            }
            PeerRequest::TryChecksOf(digest) => {
                let new = parsed::known(&digest).ok_or("it has checked another file meanwhile")?;
                return self.try_change(new).await;
            }
            PeerRequest::StoreBases(records) => {
                costly::aside(|| configuration.bases.store(records));
                Ok(PeerResponse::BasesStored)
            }
            PeerRequest::ReloadFiles => {
                Ok(PeerResponse::FilesReloaded(configuration::file_reload::here(configuration).await))
            }
            PeerRequest::ReviewVips(text) => {
                return crate::compat::review_network(configuration, &text)
                    .await
                    .map(PeerResponse::VipWarnings);
            }
        };
        response.map_err(|error| error.to_string())
    }

    async fn try_change(&self, new: Arc<ClusterConfig>) -> Result<PeerResponse, String> {
        let trial = configuration::change::on_nodes::here(&self.operations.configuration, new).await;
        Ok(PeerResponse::Trial(trial.ok_or("it carries no traffic")?))
    }
}
