//! `cygnet why`: explains the last move of each address, the history of each service's primary, and drained machines.

pub(crate) mod move_costs;
pub mod moves;
pub mod primaries;
pub(crate) mod routes;

use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_base::events::Event;
use cygnet_config::shortened;
use cygnet_ha::vip::ranking::RankingView;
use cygnet_ha::vip::ranking::fitness::CheckResult;
use serde::{Deserialize, Serialize};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::reporting::status::collect::StatusCollector;
use crate::reporting::status::verdict;
use crate::shared::tasks::Tasks;
use crate::types::facts::{Facts, MemberFacts};
use crate::types::findings::{Condition, subject};
use crate::types::machines::MachineFacts;

/// Explains everything, or only the address, service or machine with the name `which`. Each event comes with its node.
///
/// # Errors
/// No address, service or machine has that name.
pub fn explain(facts: Facts, events: Vec<(String, Event)>, which: Option<String>) -> ApiResult<Why> {
    let stories = moves::stories(&facts, which.as_deref());
    let is_meant = |machine: &MachineFacts| which.as_ref().is_none_or(|name| machine.has_name(name));
    let machines: Vec<_> = facts.machines.iter().filter(|machine| is_meant(machine)).cloned().collect();
    let exists = |name: &str| facts.services.iter().any(|service| service.name == name);
    let is_meant = |name: &str| exists(name) && which.as_deref().is_none_or(|which| which == name);
    let services = primaries::histories(events, is_meant, |node| moves::now_by(&facts, node));
    let conditions = which.as_deref().map_or_else(Vec::new, |name| conditions_of(&facts, name));
    let is_empty = stories.is_empty() && machines.is_empty() && services.is_empty() && conditions.is_empty();
    if let (Some(name), true) = (&which, is_empty) {
        if exists(name) {
            let error = format!("no change of roles is remembered for service {name}");
            let remedy = format!("see `cygnet server list --service {name}` and `cygnet events --cluster`");
            return Err(ApiError::new(ErrorCode::NotFound, error, remedy));
        }
        let names: Vec<&str> = facts.vips.iter().map(|vip| vip.name.as_str()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        let error = format!("no virtual address {}", shortened(name));
        return Err(ApiError::new(ErrorCode::NotFound, error, format!("there are: {names}")));
    }
    let waits = stories.iter().flat_map(|story| waits(&facts, &story.vip)).collect();
    let ranked = facts
        .vips
        .into_iter()
        .filter(|vip| !vip.ranking.is_empty() && stories.iter().any(|it| it.vip == vip.name));
    let rankings = ranked.map(|vip| (vip.name, vip.ranking)).collect();
    Ok(Why { node: facts.node, stories, rankings, waits, services, machines, conditions })
}

/// The checks for which the ready nodes wait before they take an address.
fn waits(facts: &Facts, vip: &str) -> Vec<Wait> {
    let wait = |member: &MemberFacts| {
        let report = member.current_report().filter(|report| report.ready)?;
        let result = match member.here {
            true => facts.vips.iter().find(|it| it.name == vip)?.ranking.wait.as_ref(),
            false => report.waits.get(vip),
        };
        Some(Wait { vip: vip.to_owned(), node: member.name.clone(), result: result?.clone() })
    };
    facts.members.iter().filter_map(wait).collect()
}

/// The check for which a standby waits before it takes an address from a working node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub vip: String,
    pub node: String,
    #[serde(flatten)]
    pub result: CheckResult,
}

/// The current problems of a service.
fn conditions_of(facts: &Facts, service: &str) -> Vec<Condition> {
    let ((mut conditions, _), subject) = (verdict::findings(facts).finish(), subject(service));
    conditions.retain(|condition| condition.subject == subject);
    conditions
}

/// `GET /v1/why?vip=NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Why {
    /// The node that responds.
    pub node: String,
    /// The last move of each virtual address.
    pub stories: Vec<moves::Story>,
    /// How that node compares with the others now, by address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rankings: BTreeMap<String, RankingView>,
    /// The checks for which standbys wait.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<Wait>,
    /// The history of primaries of each service with roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<primaries::ServiceHistory>,
    /// The machines that are drained in all services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineFacts>,
    /// The current problems of the service that was named.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// `GET /v1/why`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WhyQuery {
    /// The name of a virtual address, a service or a machine.
    pub vip: Option<String>,
}

pub(crate) fn start_tasks(tasks: &mut Tasks, status: Arc<StatusCollector>) {
    tasks.spawn(move_costs::record(tasks.node(), status));
}
