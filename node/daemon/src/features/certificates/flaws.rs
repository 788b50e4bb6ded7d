//! The flaws of the certificates, CAs and revocation lists in use, as of the last check.

use std::collections::BTreeMap;

use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, CheckState, Elsewhere, Subject, compare};
use cygnet_traffic::tls::{Flaw, FlawKind, Review};
use parking_lot::{Mutex, MutexGuard};

use crate::shared::view::{ClusterView, Peer};
use crate::types::certificates::CertificateFlaw;
use crate::types::findings::{Reason, note, subject};
use crate::types::obstacle::Obstacle;
use crate::types::report::Unable;

/// Maximum number of services in the report to the other nodes, and of characters for each. That is some 2 KiB.
const SERVICES_REPORTED: usize = 8;
const REASON_CHARS_MAX: usize = 200;

#[derive(Debug, Default)]
pub(crate) struct FlawMonitor(Mutex<Checked>);

#[derive(Debug, Default)]
struct Checked {
    /// The version of the configuration; `None` before the first check.
    version: Option<u64>,
    reviews: BTreeMap<String, Review>,
}

impl Checked {
    /// The services that lose all clients of a name, each with the reason. ACME reports its missing certificates itself.
    fn refused(&self) -> impl Iterator<Item = (&String, &Flaw)> {
        self.reviews.iter().filter_map(|(service, Review { flaws, .. })| {
            Some((service, flaws.iter().find(|flaw| refuses_all(flaw))?))
        })
    }
}

fn refuses_all(flaw: &Flaw) -> bool {
    matches!(flaw.kind, FlawKind::Refused | FlawKind::Expired)
}

impl FlawMonitor {
    pub(crate) fn update(&self, version: u64, reviews: BTreeMap<String, Review>) {
        *self.checked() = Checked { version: Some(version), reviews };
    }

    pub(crate) fn is_refused(&self, service: &str) -> bool {
        self.checked().reviews.get(service).is_some_and(|review| review.flaws.iter().any(refuses_all))
    }

    pub(crate) fn facts(&self) -> Vec<CertificateFlaw> {
        let mut facts = Vec::new();
        for (service, Review { flaws, .. }) in &self.checked().reviews {
            facts.extend(
                flaws.iter().map(|flaw| CertificateFlaw { service: service.clone(), flaw: flaw.clone() }),
            );
        }
        facts
    }

    /// The remarks that leave the verdict as it is.
    pub(crate) fn notes(&self) -> Vec<Reason> {
        let mut notes = Vec::new();
        for (service, review) in &self.checked().reviews {
            notes.extend(
                review
                    .notes
                    .iter()
                    .map(|(what, remedy)| note(format!("{}: {what}", subject(service)), remedy)),
            );
        }
        notes
    }

    /// The version of the configuration whose certificates were checked last.
    pub(crate) fn version(&self) -> Option<u64> {
        self.checked().version
    }

    /// The times at which CAs and revocation lists are about to expire, seconds since 1970.
    pub(crate) fn deadlines(&self) -> Vec<i64> {
        self.checked().reviews.values().flat_map(|review| &review.deadlines).copied().collect()
    }

    /// This node's part of the report; `None` until the certificates of the running `version` are checked.
    pub(crate) fn report(&self, version: u64) -> Option<Unable> {
        let checked = self.checked();
        let mut refused = checked.refused();
        let first = refused.by_ref().take(SERVICES_REPORTED);
        let shortened =
            |flaw: &Flaw| Obstacle::new(Check::Certificate, &flaw.what).truncated(REASON_CHARS_MAX);
        let services = first.map(|(service, flaw)| (service.clone(), shortened(flaw))).collect();
        let report = Unable { services, more: refused.count() };
        (checked.version == Some(version)).then_some(report)
    }

    /// The results for the services whose certificate clients refuse here. Each is compared with the other nodes,
    /// because a flaw that all nodes share must not hide another difference between them.
    pub(crate) fn results(&self, view: &ClusterView) -> Vec<CheckResult> {
        let checked = self.checked();
        let reports = view.balancers().filter_map(Peer::report);
        let comparable = reports.filter(|report| checked.version == Some(report.config_version));
        let others: Vec<&Unable> = comparable.filter_map(|it| it.refused_certificates.as_ref()).collect();
        let result = |(service, _): (&String, _)| CheckResult {
            subject: Subject::Service(service.clone()),
            check: Check::Certificate,
            state: compare(
                CheckState::Pending,
                Elsewhere::of(others.iter().map(|other| accepts(other, service))),
            ),
        };
        checked.refused().map(result).collect()
    }

    fn checked(&self) -> MutexGuard<'_, Checked> {
        self.0.lock()
    }
}

/// Whether a node's report shows that clients accept its certificates for a service.
pub(super) fn accepts(refused: &Unable, service: &str) -> bool {
    refused.more == 0 && !refused.services.contains_key(service)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cygnet_base::time::Time;

    use super::*;
    use crate::shared::view::{Observation, PeerObservation, ViewTracker};
    use crate::types::report::NodeReport;

    #[test]
    fn a_service_is_lost_only_beside_a_node_that_has_passed_the_same_check() {
        let monitor = FlawMonitor::default();
        let (file, what, remedy) = (String::new(), String::new(), String::new());
        let flaw = Flaw { kind: FlawKind::Refused, file, names: Vec::new(), what, remedy };
        monitor.update(7, [("web".to_owned(), Review { flaws: vec![flaw], ..Review::default() })].into());
        let state = |config_version, refused_certificates| {
            let report = NodeReport { config_version, refused_certificates, ..NodeReport::default() };
            let report = Some(Arc::new(report));
            let peers = vec![PeerObservation { id: 2, has_link: true, report, ..PeerObservation::default() }];
            let view =
                ViewTracker::default().update(Time::ZERO, Observation { peers, ..Observation::default() });
            monitor.results(&view)[0].state
        };
        assert_eq!(state(7, Some(Unable::default())), CheckState::FailsHere);
        assert_eq!(state(7, monitor.report(7)), CheckState::FailsEverywhere, "the same flaw");
        assert_eq!(state(7, None), CheckState::Pending, "it has not checked them yet");
        assert_eq!(state(6, Some(Unable::default())), CheckState::Pending, "another configuration");
        assert_eq!(monitor.report(8), None);
    }
}
