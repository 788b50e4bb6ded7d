//! What a running node or process of 0.5.0 needs from this one. Emptied after each release.
//!
//! 0.5.0 takes a missing field for a sign of an even older program, and then does less. So these are sent, but never read.

use std::sync::Arc;
use std::time::Duration;

use cygnet_config::finding::{Cause, Finding};
use serde::{Deserialize, Serialize};

use crate::base::costly::aside;
use crate::operations::configuration::ConfigManager;
use crate::operations::configuration::change::on_nodes;
use crate::shared::parsed;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::report::NodeReport;

/// The number of 0.5.0.
const RELEASE_0_5: u32 = 19;

/// The release of a program that names only its version, as 0.5.0 and those before it do.
#[must_use]
pub fn release_of(version: &str) -> u32 {
    let is_before = ["0.1.", "0.2.", "0.3.", "0.4."].iter().any(|start| version.starts_with(start));
    if is_before { RELEASE_0_5 - 1 } else { RELEASE_0_5 }
}

/// Whether a report has a fault with this text. That is how 0.5.0 says what [`NodeReport::lacks_daemon`] does.
pub(crate) fn names_fault(report: &NodeReport, what: &str) -> bool {
    report.conditions.iter().flat_map(|all| &all.local).any(|condition| condition.reason.what.contains(what))
}

/// How many services the refusal of an upgrade names. It must fit into one message.
const UNDECIDED_SHOWN: usize = 20;

/// Refuses to take over from 0.5.0 until the running configuration `text` decides on the defaults that have changed.
pub(crate) fn check_defaults(running_release: u32, text: &str) -> Result<(), String> {
    if running_release > RELEASE_0_5 {
        return Ok(());
    }
    let Some(cluster) = aside(|| parsed::peek(text)) else { return Ok(()) };
    let mut lines = aside(|| cygnet_config::compat::undecided_defaults(text, &cluster));
    if lines.is_empty() {
        return Ok(());
    }
    if lines.len() > UNDECIDED_SHOWN {
        let more = lines.split_off(UNDECIDED_SHOWN).len();
        lines.push(format!("and {more} more"));
    }
    Err(format!(
        "defaults have changed\n{}\nthen run `cygnet config apply`, and repeat the upgrade",
        lines.join("\n")
    ))
}

/// The value of `request_level` in a node's report.
pub(crate) const REQUEST_LEVEL: u64 = 8;

/// The value of `knows_refusals` in a node's report about ACME. An unused part of the report stays empty.
pub(crate) const fn knows_refusals(revision: u64) -> bool {
    revision > 0
}

/// The further fields of an upgrade's message `here`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HereFields {
    level: u32,
}

impl Default for HereFields {
    fn default() -> Self {
        Self { level: 3 }
    }
}

/// The further fields of an upgrade's message `state`, and of an old process that is passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProcessFields {
    level: u32,
    feature_level: u32,
    queries: bool,
}

impl Default for ProcessFields {
    fn default() -> Self {
        Self { level: 1, feature_level: RELEASE_0_5, queries: true }
    }
}

/// Longer than a node waits for its kernel.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(3);

/// The findings about the ports and routes of a node whose trial lacks them. Its sentences have no kind, and most are harm.
pub(crate) async fn review_network_of(manager: &ConfigManager, node: &str, text: &str) -> Vec<Finding> {
    let unchecked = |why: &str| vec![on_nodes::not_tested(node, why)];
    if text.len() > on_nodes::TEXT_SENT_MAX {
        return unchecked("the configuration is too large");
    }
    let body = |done| if let PeerResponse::VipWarnings(warnings) = done { Some(warnings) } else { None };
    let request = PeerRequest::ReviewVips(text.to_owned());
    match manager.peers.broadcast(Some(node), request, REVIEW_TIMEOUT, body).await.pop() {
        Some(Ok(response)) => {
            response.body.into_iter().map(|what| Finding::general(Cause::Other, what, "").on(node)).collect()
        }
        Some(Err(silent)) => unchecked(&silent.why),
        None => Vec::new(),
    }
}

/// The response to such a node's own request.
pub(crate) async fn review_network(manager: &ConfigManager, text: &str) -> Result<Vec<String>, String> {
    let new = aside(|| parsed::peek(text)).ok_or("it cannot parse the configuration")?;
    let old = Arc::clone(&manager.node.running.borrow().configured);
    let findings = on_nodes::of_machine(manager, old, new).await;
    Ok(findings.iter().filter(|finding| finding.node.is_some()).map(Finding::to_string).collect())
}

/// Whether each member knows the request that stores bases. One of 0.5.0 would not respond.
pub(crate) fn all_store_bases(log: &cygnet_ha::consensus::Handle) -> bool {
    log.older_members().is_empty()
}

/// The members that keep no failures of clients. One of 0.5.0 would not respond to the request for them.
pub(crate) fn members_without_failures(log: &cygnet_ha::consensus::Handle) -> Vec<String> {
    log.older_members()
}

/// The response to `GET /v1/config/sources`, without which a command of 0.5.0 would not name its sources to this node.
pub(crate) fn source_bases(by_path: &std::collections::BTreeMap<String, String>) -> serde_json::Value {
    serde_json::json!({ "bases": by_path })
}

#[cfg(test)]
mod tests {
    use serde_json::{json, to_value};

    use super::*;
    use crate::shared::upgrade_protocol::message::{Message, Program};

    #[test]
    fn a_program_without_a_release_is_known_by_its_version() {
        let releases = ["0.1.0", "0.4.0+251f8fd1", "0.5.0+3d69b17d"].map(release_of);
        assert_eq!(releases, [18, 18, 19]);
    }

    #[test]
    fn only_an_upgrade_from_the_previous_release_waits_for_a_decision() {
        let text = "[[service]]\nname = 'web'\nlisten = ['192.0.2.1:80']\nservers = ['10.1.0.11:80']\n[service.http]\n";
        let refusal = check_defaults(RELEASE_0_5, text).unwrap_err();
        assert!(refusal.contains("service web: ") && refusal.contains("forwarded = \"keep\""), "{refusal}");
        assert_eq!(check_defaults(RELEASE_0_5, &format!("{text}forwarded = 'keep'")), Ok(()));
        assert_eq!(check_defaults(RELEASE_0_5 + 1, text), Ok(()));
    }

    #[test]
    fn the_messages_of_an_upgrade_have_the_fields_that_the_previous_release_reads() {
        let here = to_value(Message::here(Program::default())).unwrap();
        assert_eq!(here["here"]["level"], 3);
        let state = &to_value(Message::State(Box::default())).unwrap()["state"];
        let read = ["level", "feature_level", "queries", "udp_flows"].map(|field| state[field].clone());
        assert_eq!(read, [json!(1), json!(19), json!(true), json!(0)]);
    }
}
