//! `cygnet status`: the state of the cluster as one node sees it, with a verdict.
//!
//! 1. `collect` gathers the [`Facts`] from the features, and sends a `NodeReport` to the other nodes twice a second.
//!    Reports bypass the replicated log, so they need no quorum.
//! 2. `verdict` derives the conditions from that data. A feature adds its own in its `status.rs`. This step is pure.
//! 3. The worst condition is the [`Verdict`]. Metrics and alerts use the same conditions.
//!    `agreement` adds that of a connected node, if it is worse.
//! 4. `incidents` groups the conditions by their cause, for the status page. `causes` selects the lines of the short status.

pub(crate) mod agreement;
mod causes;
pub(crate) mod collect;
mod focus;
mod incidents;
mod listeners;
pub(crate) mod local;
pub(crate) mod repairs;
pub(crate) mod routes;
pub(crate) mod services;
mod summary;
mod takeover;
#[cfg(test)]
mod tests;
pub(crate) mod verdict;
mod vips;

use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_ha::vip::VipView;
use serde::{Deserialize, Serialize};

pub use incidents::Incident;
pub use summary::spread_role;

use crate::shared::tasks::Tasks;
use crate::types::facts::Facts;
use crate::types::findings::{Condition, Reason, Verdict};

/// `GET /v1/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The worst of the conditions.
    pub verdict: Verdict,
    /// The first line for people, without the verdict: `active=lb1 standby=lb2(ready) quorum=2/2 config=v41 in sync`.
    pub summary: String,
    /// Why the verdict is not OK, the worst first.
    pub reasons: Vec<Reason>,
    /// The machine-readable form of `reasons`: one entry for each kind and subject. One reason may cover many entries.
    #[serde(default)]
    pub conditions: Vec<Condition>,
    /// The conditions, grouped by their cause; the worst first.
    #[serde(default)]
    pub incidents: Vec<Incident>,
    /// The data on which the verdict is based.
    #[serde(flatten)]
    pub facts: Facts,
}

impl Status {
    /// Computes the verdict from the status data, and from the verdicts of the connected nodes.
    #[must_use]
    pub fn of(facts: Facts) -> Self {
        let (mut conditions, mut reasons) = verdict::findings(&facts).finish();
        let own = conditions.first().map_or(Verdict::Ok, |worst| worst.reason.verdict);
        if let Some(worse) = agreement::worse_elsewhere(&facts, own) {
            conditions.retain(|it| it.kind != worse.kind || it.subject != worse.subject);
            reasons.insert(0, worse.reason.clone());
            conditions.insert(0, worse);
        }
        Self::new(facts, conditions, reasons)
    }

    /// The same without the verdicts of other nodes.
    pub(crate) fn first_hand(facts: Facts) -> Self {
        let (conditions, reasons) = verdict::findings(&facts).finish();
        Self::new(facts, conditions, reasons)
    }

    fn new(facts: Facts, conditions: Vec<Condition>, reasons: Vec<Reason>) -> Self {
        let verdict = conditions.first().map_or(Verdict::Ok, |worst| worst.reason.verdict);
        let incidents = incidents::group(&facts, &conditions);
        let summary = summary::summary(&facts) + &summary::extent(&facts, &conditions);
        Self { verdict, summary, reasons, conditions, incidents, facts }
    }

    /// The worst verdict of each service that is not `OK`, by its conditions and its incidents.
    #[must_use]
    pub fn service_verdicts(&self) -> ServiceVerdicts<'_> {
        let own = self.conditions.iter().filter_map(|it| Some((it.about().service()?, it.reason.verdict)));
        let affected = self.incidents.iter().flat_map(|it| {
            let down = it.services_down.iter().map(|name| (name.as_str(), Verdict::Down));
            down.chain(it.services_degraded.iter().map(|name| (name.as_str(), Verdict::Degraded)))
        });
        own.chain(affected).collect()
    }

    /// Lists the services that each node cannot serve, with the reason. Shown after a change.
    #[must_use]
    pub fn unable(&self) -> Vec<String> {
        self.unable_by_service().into_iter().map(|(_, line)| line).collect()
    }

    /// The same lines, each after the name of its service.
    #[must_use]
    pub fn unable_by_service(&self) -> Vec<(String, String)> {
        services::unable(&self.facts)
    }
}

/// The worst verdict of each service, by its name.
#[derive(Debug, Default)]
pub struct ServiceVerdicts<'s>(BTreeMap<&'s str, Verdict>);

impl<'s> ServiceVerdicts<'s> {
    /// The verdict for a service's row: the worst of its own, and of those of the services behind its rules.
    #[must_use]
    pub fn of(&self, service: &str, leads_to: &[String]) -> Verdict {
        let names = leads_to.iter().map(String::as_str).chain([service]);
        names.filter_map(|name| self.0.get(name).copied()).fold(Verdict::Ok, Verdict::max)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'s str, Verdict)> {
        self.0.iter().map(|(name, verdict)| (*name, *verdict))
    }
}

impl<'s> FromIterator<(&'s str, Verdict)> for ServiceVerdicts<'s> {
    fn from_iter<I: IntoIterator<Item = (&'s str, Verdict)>>(verdicts: I) -> Self {
        let mut worst = BTreeMap::new();
        for (service, verdict) in verdicts.into_iter().filter(|(_, verdict)| *verdict > Verdict::Ok) {
            let known = worst.entry(service).or_insert(verdict);
            *known = verdict.max(*known);
        }
        Self(worst)
    }
}

/// `GET /v1/vips`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vips {
    /// The virtual addresses from the view of this node.
    pub vips: Vec<VipView>,
}

pub(crate) fn start_tasks(tasks: &mut Tasks, status: Arc<collect::StatusCollector>) {
    tasks.spawn(status.publish_reports());
}
