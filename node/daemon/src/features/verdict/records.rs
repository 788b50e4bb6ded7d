//! The records of all services that have had a client or a test, on this node or another one. They follow the plan.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_traffic::health::site_test::TestRequest;
use cygnet_traffic::plan::{Plan, ServicePlan, client_id};

use super::evidence::PeerVotes;
use super::record::Record;
use super::saved::{Saved, SavedService};
use super::site_test::SiteTest;
use crate::types::verdict::ServiceVotes;

/// Maximum number of sites that are tested after a start or a change. Any other one is tested when it has a client.
pub(super) const TESTED_SITES_MAX: usize = 32;
/// Maximum number of services whose votes an upgrade passes on. Its message has a limit.
const UPGRADE_SERVICES_MAX: usize = 16;
/// Maximum number of services in the state file, where each takes up to 3 kB.
const SAVED_SERVICES_MAX: usize = 2000;

#[derive(Default)]
pub(super) struct Records {
    by_name: BTreeMap<String, Record>,
    peers: PeerVotes,
    /// The plan that the records are about; `None` until the state file has been read.
    plan: Option<Arc<Plan>>,
}

impl Records {
    pub(super) fn inherit(by_name: BTreeMap<String, Record>) -> Self {
        Self { by_name, ..Self::default() }
    }

    /// Begins with the first plan.
    pub(super) fn restore(&mut self, saved: &Saved, plan: Arc<Plan>, now: Time) {
        for (name, record) in &mut self.by_name {
            plan.service(name).into_iter().for_each(|service| record.follow(service, now));
        }
        for (name, saved) in saved {
            plan.service(name).into_iter().for_each(|service| self.of(service).restore(saved));
        }
        self.follow(plan, now);
    }

    /// Carries the records over to a new plan, and has the changed sites tested.
    pub(super) fn follow(&mut self, plan: Arc<Plan>, now: Time) {
        let before = self.plan.replace(Arc::clone(&plan)).unwrap_or_default();
        if Arc::ptr_eq(&before, &plan) {
            return;
        }
        for (name, record) in std::mem::take(&mut self.by_name) {
            let renamed = before.service(&name).and_then(|former| plan.version_of(former));
            if let Some(service) = renamed.or(plan.service(&name)) {
                self.by_name.insert(service.name.to_string(), record);
            }
        }
        self.peers.retain(|name| plan.service(name).is_some());
        let is_same = |service: &Arc<ServicePlan>| {
            before.version_of(service).is_some_and(|it| Arc::ptr_eq(it, service))
        };
        let mut sites = Vec::new();
        for service in plan.services.iter().filter(|service| !is_same(service)) {
            if let Some(record) = self.by_name.get_mut(&*service.name) {
                record.follow(service, now);
            }
            sites.extend(TestRequest::of(service).map(|_| service));
        }
        for site in self.most_used(sites) {
            self.of(site).test.iter_mut().for_each(SiteTest::want_now);
        }
    }

    /// At most [`TESTED_SITES_MAX`] of these sites: first those that fail here, then those with the most regulars.
    fn most_used<'p>(&self, mut sites: Vec<&'p Arc<ServicePlan>>) -> Vec<&'p Arc<ServicePlan>> {
        sites.sort_by_cached_key(|site| {
            let record = self.by_name.get(&*site.name);
            Reverse(record.map(|it| (it.has_local_failure(), it.judge.regulars.iter().len(), it.last_client)))
        });
        sites.truncate(TESTED_SITES_MAX);
        sites
    }

    /// The most used of the sites whose test must pass.
    pub(super) fn expected_sites<'p>(&self, plan: &'p Plan) -> Vec<&'p Arc<ServicePlan>> {
        let expected =
            self.by_name.iter().filter(|(_, record)| record.test.as_ref().is_some_and(SiteTest::must_pass));
        self.most_used(expected.filter_map(|(name, _)| plan.service(name)).collect())
    }

    /// The plan that the records are about.
    pub(super) fn plan(&self) -> Arc<Plan> {
        self.plan.clone().unwrap_or_default()
    }

    /// Creates the record if there is none.
    pub(super) fn of(&mut self, service: &ServicePlan) -> &mut Record {
        self.by_name.entry(service.name.to_string()).or_insert_with(|| Record::new(service))
    }

    pub(super) fn get(&self, service: &str) -> Option<&Record> {
        self.by_name.get(service)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Record)> {
        self.by_name.iter()
    }

    /// Takes the votes of another node. Its regulars stay regulars after a move.
    pub(super) fn receive(&mut self, node: &str, votes: ServiceVotes, now: Time) {
        let plan = self.plan();
        let Some(service) = plan.service(&votes.service) else { return };
        for voter in votes.voters.iter().filter(|voter| voter.is_regular) {
            self.of(service).judge.regulars.insert(client_id(voter.client));
        }
        self.peers.insert(node, votes, now);
    }

    /// The votes of a service through all nodes.
    pub(super) fn joined_votes(&self, service: &ServicePlan, now: Time) -> ServiceVotes {
        let own = self.get(&service.name).map_or_else(
            || ServiceVotes { service: service.name.to_string(), ..ServiceVotes::default() },
            |record| record.votes(service, now),
        );
        self.peers.join(own, now)
    }

    /// `None` before the state file has been read, which must then stay as it is.
    pub(super) fn save(&self) -> Option<Saved> {
        self.plan.as_ref()?;
        let all = self.by_name.iter().map(|(name, record)| (name.clone(), record.save()));
        Some(all.filter(|(_, saved)| *saved != SavedService::default()).take(SAVED_SERVICES_MAX).collect())
    }

    /// The records of the worst services, and then of those with the latest clients.
    pub(super) fn upgrade_data(&self) -> BTreeMap<String, Record> {
        let mut all = Vec::from_iter(&self.by_name);
        all.sort_by_key(|(_, it)| Reverse((it.has_local_failure(), it.judge.level(), it.last_client)));
        all.into_iter()
            .take(UPGRADE_SERVICES_MAX)
            .map(|(name, record)| (name.clone(), record.upgrade_data()))
            .collect()
    }
}
