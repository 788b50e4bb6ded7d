//! The tests that each node with traffic runs for itself: its ports, routes and certificates, and the servers as it
//! reaches them.

use std::sync::Arc;
use std::time::Duration;

use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::ClusterConfig;
use cygnet_config::shared_files::with_copies;
use cygnet_traffic::plan::certificate_findings;

use super::{Change, Origin};
use crate::base::task;
use crate::compat;
use crate::operations::configuration::{ConfigManager, network_review, ports, trial};
use crate::shared::parsed;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::configuration::Trial;
use crate::types::connections::{Gap, SilentNode};

/// The time that another node gets beyond that of its trial, to read its files and routes.
const PEER_MARGIN: Duration = Duration::from_secs(4);
/// A longer text may not fit into a request. The other nodes have it from their preflight.
pub(crate) const TEXT_SENT_MAX: usize = 256 * 1024;
/// Maximum number of findings of a node beside those of its trial, so that they fit into a response.
const FINDINGS_MAX: usize = 64;

/// The findings of all nodes. Each has passed the preflight, or was not reached.
pub(super) async fn everywhere(manager: &ConfigManager, change: &Change) -> Vec<Finding> {
    let Change { config, old, new, .. } = change;
    if change.origin == Origin::FirstStart {
        // Nothing works yet that could get worse, and the servers may start later.
        return of_machine(manager, Arc::clone(old), Arc::clone(new)).await;
    }
    let request = match config.text.len() > TEXT_SENT_MAX {
        true => PeerRequest::TryChecksOf(parsed::digest(&config.text)),
        false => PeerRequest::TryChecks(config.text.clone()),
    };
    let body = |done| if let PeerResponse::Trial(trial) = done { Some(trial) } else { None };
    let others = manager.peers.broadcast(None, request, trial::TIMEOUT + PEER_MARGIN, body);
    let (own, others) = tokio::join!(here(manager, Arc::clone(new)), others);
    let mut trials = Vec::from_iter(own);
    let mut findings = Vec::new();
    for response in others {
        match response {
            Ok(response) => trials.push(response.body),
            // The preflight names such a node.
            Err(SilentNode { gap: Gap::Disconnected, .. }) => {}
            Err(SilentNode { node, why, .. }) => findings.push(not_tested(&node, &why)),
        }
    }
    for trial in &mut trials {
        let of_machine = match trial.of_machine.take() {
            Some(findings) => findings,
            None => compat::review_network_of(manager, &trial.node, &config.text).await,
        };
        for finding in of_machine {
            if !findings.contains(&finding) {
                findings.push(finding);
            }
        }
    }
    findings.extend(trial::findings::merge(trials));
    findings
}

/// Tests the change from the committed version to `new` on this node; `None` if it carries no traffic.
pub(crate) async fn here(manager: &ConfigManager, new: Arc<ClusterConfig>) -> Option<Trial> {
    manager.traffic.as_ref()?;
    let node = manager.node.config.name.clone();
    let text = manager.node.replicated.borrow().text();
    let old = parsed::peek(&text).unwrap_or_default();
    let (mut of_machine, of_servers) =
        tokio::join!(of_machine(manager, Arc::clone(&old), Arc::clone(&new)), trial::run(manager, old, new));
    of_machine.extend(of_servers.as_ref().err().map(|why| not_tested(&node, why)));
    Some(Trial { node, of_servers: of_servers.unwrap_or_default(), of_machine: Some(of_machine) })
}

/// The findings about this node's ports, routes and certificates.
pub(crate) async fn of_machine(
    manager: &ConfigManager,
    old: Arc<ClusterConfig>,
    new: Arc<ClusterConfig>,
) -> Vec<Finding> {
    let own = manager.clone();
    let tested = task::spawn_blocking(move || {
        let node = &own.node.config;
        let running = Arc::clone(&own.node.running.borrow());
        let mut findings = network_review::findings(&own, &old, &new)
            .unwrap_or_else(|why| vec![not_tested(&node.name, &why)]);
        // A node that coexists opens no ports.
        if node.standalone || running.listens {
            findings.extend(ports::findings(
                node,
                &new,
                &[&old, &running.configured],
                &own.early.tcp_addresses(),
            ));
        }
        let [old, new] = [old, new].map(|cluster| with_copies(cluster, &node.state_dir));
        findings.extend(certificate_findings(&new, &old, &own.kept));
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.kind));
        findings.truncate(FINDINGS_MAX);
        findings
    });
    tested.await.unwrap_or_else(|error| vec![not_tested(&manager.node.config.name, &error.to_string())])
}

pub(crate) fn not_tested(node: &str, why: &str) -> Finding {
    Finding::general(Cause::NotTested, format!("not all tests have run on {node}: {why}"), "").on(node)
}
