//! Selects the services that a periodic evaluation of a large configuration describes in full. Pure.
//!
//! No verdict is kept: each evaluation finds its suspects anew. It also takes some of the other services in turn, so a
//! problem that makes no service a suspect is found late, but is not missed. Commands and metrics evaluate all services.

use std::collections::HashSet;
use std::sync::Arc;

use cygnet_config::model::ClusterConfig;
use cygnet_config::size::SMALL_SERVICES_MAX;

use crate::types::facts::Facts;
use crate::types::findings::Condition;

#[derive(Default)]
pub(crate) struct Focus {
    /// The position of the service whose turn is next.
    next: usize,
    /// The services that had a condition in the last evaluation. Leaving one out would end its condition.
    affected: Vec<Arc<str>>,
}

impl Focus {
    /// The services to describe beside this node's suspects.
    pub(super) fn select(&mut self, cluster: &ClusterConfig, facts: &Facts) -> HashSet<Arc<str>> {
        if self.next >= cluster.services.len() {
            self.next = 0;
        }
        let in_turn =
            cluster.services[self.next..].iter().take(SMALL_SERVICES_MAX).map(|it| it.name.as_str());
        self.next += SMALL_SERVICES_MAX;
        in_turn.chain(mentioned(facts)).map(Arc::from).chain(self.affected.iter().cloned()).collect()
    }

    pub(super) fn record(&mut self, conditions: &[Condition]) {
        self.affected = conditions.iter().filter_map(|it| it.about().service()).map(Arc::from).collect();
    }
}

/// The services that the verdict looks up because other facts name them.
fn mentioned(facts: &Facts) -> Vec<&str> {
    let mut names: Vec<&String> = facts.certificate_flaws.iter().map(|it| &it.service).collect();
    names.extend(facts.faults.alarms.iter().map(|it| &it.service));
    for report in facts.members.iter().filter(|it| !it.here).filter_map(|it| it.report.as_ref()) {
        names.extend(report.certificates.keys());
        names.extend(
            report.unable.iter().chain(&report.refused_certificates).flat_map(|it| it.services.keys()),
        );
    }
    names.into_iter().map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reporting::status::Status;
    use crate::tests::fake::facts;
    use crate::types::report::Unable;

    #[test]
    fn every_service_has_its_turn_and_stays_while_it_has_a_condition_or_a_peer_names_it() {
        let site = |n| format!("[[site]]\nnames = ['s{n}.example.org']\nservers = ['10.1.0.1:80']\n");
        let cluster =
            cygnet_config::parse_cluster(&(0..600).map(site).collect::<Vec<_>>().concat(), "c").unwrap();
        let mut facts = facts();
        facts.services[0].name.clone_from(&cluster.services[1].name);
        facts.services[0].unable = Some("broken".into());
        let mut focus = Focus::default();
        focus.record(&Status::of(facts.clone()).conditions);
        let services = [(cluster.services[2].name.clone(), "broken".into())].into();
        facts.members[1].report.as_mut().unwrap().unable = Some(Unable { services, more: 0 });
        let mut seen = HashSet::new();
        for _ in 0..3 {
            let selected = focus.select(&cluster, &facts);
            assert!(selected.len() < 300);
            assert!(cluster.services[1..3].iter().all(|it| selected.contains(&*it.name)));
            seen.extend(selected);
        }
        assert!(cluster.services.iter().all(|it| seen.contains(&*it.name)));
    }
}
