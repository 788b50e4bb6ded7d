//! The verdict from what clients get (docs/reference/verdict.md).
//!
//! ```text
//! workers, kernel --samples--> sampler --> service, judge --> alarms --> conditions, alerts, --auto
//!                                 |             ^      |
//!                  failing client |             |      +----> votes --> exchange <--> other nodes
//!                                 v             |                |
//!   other nodes <--compare-->  tester -----> site_test           +--> evidence: status, page, drill, warnings
//!                                               |
//!                                               +--> fails only here --> the ranking moves the address
//! ```
//!
//! | module | job |
//! |---|---|
//! | `judge` | the rule |
//! | `regulars` | the clients whose failures count most |
//! | `service` | applies the rule to a service and its servers |
//! | `served` | whether servers that fail their health checks still serve clients |
//! | `site_test` | when a site is tested, and what the results mean |
//! | `record`, `records` | the state of one service, and of all |
//! | `sampler`, `tester`, `exchange`, `saved` | the drivers: workers, tests, other nodes, the disk |
//! | `evidence` | the recent clients through all nodes |
//! | `status`, `remedy` | the conditions and their texts |
//!
//! Votes only report. Nothing that a client sends is repeated or stored, and no vote moves an address.

mod evidence;
pub(crate) mod exchange;
pub mod judge;
mod record;
mod records;
pub mod regulars;
mod remedy;
pub(crate) mod sampler;
mod saved;
mod served;
pub mod service;
pub mod site_test;
pub(crate) mod status;
pub(crate) mod tester;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cygnet_base::clock::unix_ms;
use cygnet_base::time::{Time, milliseconds};
use cygnet_config::model::DataPath;
use cygnet_ha::vip::ranking::fitness::{Check, CheckState};
use cygnet_traffic::health::site_test::TestRequest;
use cygnet_traffic::plan::{Plan, ServicePlan};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::judge::is_quarter;
use self::record::Record;
use self::records::Records;

use crate::features::certificates::expiry::ExpiryMonitor;
use crate::features::health::Monitor;
use crate::shared::ability::{Inabilities, Inability};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::peer::Peers;
use crate::shared::tasks::Tasks;
use crate::types::obstacle::Obstacle;
use crate::types::verdict::{Alarm, Evidence, Level, Voter};

/// Maximum number of warnings about one change.
const LOCKOUTS_SHOWN: usize = 8;

pub(crate) struct Verdicts {
    node: Arc<NodeContext>,
    traffic: Option<Arc<Traffic>>,
    records: Mutex<Records>,
    /// The records' time at the start of this process. It continues that of the old process of an upgrade.
    origin: Time,
    /// The sites whose test has not passed.
    results: watch::Sender<BTreeMap<String, SiteResult>>,
    /// Notifies of each reading of the workers.
    sampled: watch::Sender<()>,
    is_awaited: AtomicBool,
}

/// The test of a site that has not passed on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SiteResult {
    pub(crate) state: CheckState,
    /// Describes the failure, if another node has passed the test since it began.
    local_failure: Option<String>,
}

/// The features that the sampler and the tester read.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) verdicts: Arc<Verdicts>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) expiry: Arc<ExpiryMonitor>,
    pub(crate) peers: Arc<Peers>,
}

pub(crate) fn start_tasks(tasks: &mut Tasks, handles: Handles) {
    tasks.spawn_in_charge(run(handles));
}

/// Runs until it is dropped.
async fn run(handles: Handles) {
    let Handles { verdicts, peers, .. } = &handles;
    let saved = saved::load(Arc::clone(&verdicts.node.files)).await;
    // A node applies an empty plan before its first configuration.
    let _ = verdicts.node.running.clone().wait_for(|running| running.version > 0).await;
    verdicts.records.lock().restore(&saved, verdicts.plan(), verdicts.now());
    tokio::join!(
        sampler::run(&handles),
        tester::run(&handles),
        exchange::run(verdicts, peers),
        saved::keep_current(verdicts, saved)
    );
}

impl Verdicts {
    pub(crate) fn new(node: Arc<NodeContext>, traffic: Option<Arc<Traffic>>) -> Self {
        let UpgradeData { now, records, only_here } = node.inherited.of::<Self>().unwrap_or_default();
        // The new process of an upgrade may preempt like any other that starts. A holder has nothing to wait for.
        let holds = node.inherited.held.as_ref().is_some_and(|held| !held.is_empty());
        let inherited =
            |(site, why)| (site, SiteResult { state: CheckState::FailsHere, local_failure: Some(why) });
        Self {
            is_awaited: AtomicBool::new(traffic.is_some() && !holds),
            node,
            traffic,
            records: Mutex::new(Records::inherit(records)),
            origin: now,
            results: watch::Sender::new(only_here.into_iter().map(inherited).collect()),
            sampled: watch::Sender::default(),
        }
    }

    fn now(&self) -> Time {
        self.origin + self.node.started.elapsed()
    }

    /// Empty on a witness.
    fn plan(&self) -> Arc<Plan> {
        self.traffic.as_ref().map(|traffic| traffic.workers.plan()).unwrap_or_default()
    }

    /// Whether the first tests of this process have not ended yet. Until then, the node takes no address from another one.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst)
    }

    /// Whether this node has no result for a site yet. Until all are there, one that passes says nothing about the others.
    pub(crate) fn awaits(&self, service: &str) -> bool {
        self.is_awaited() && self.plan().service(service).is_some_and(|site| TestRequest::of(site).is_some())
    }

    /// The sites whose test has not passed.
    pub(crate) fn results(&self) -> watch::Receiver<BTreeMap<String, SiteResult>> {
        self.results.subscribe()
    }

    /// The sites whose test has failed here while another node passed it, and has not passed since; with the reason.
    fn local_failures(&self) -> BTreeMap<String, String> {
        let results = self.results.borrow();
        results.iter().filter_map(|(site, it)| Some((site.clone(), it.local_failure.clone()?))).collect()
    }

    /// Adds the sites whose test has a local failure, unless they have another inability.
    pub(crate) fn add_inabilities(&self, inabilities: &mut Inabilities) {
        for (site, why) in self.local_failures() {
            inabilities
                .entry(site)
                .or_insert(Inability { why: Obstacle::new(Check::SiteTest, why), is_here: true });
        }
    }

    /// Whether the servers of a service have just served a client, so that failed health checks are no outage.
    pub(crate) fn is_served_despite_checks(&self, service: &str) -> bool {
        self.records.lock().get(service).is_some_and(|record| record.served.is_fresh(self.now()))
    }

    /// This node's alarms, by service.
    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let (plan, now) = (self.plan(), self.now());
        let mut alarms = Vec::new();
        for (name, record) in
            self.records.lock().iter().filter(|(_, record)| record.judge.level() > Level::Ok)
        {
            if let Some(service) = plan.service(name) {
                alarms.extend(record.alarms(service, &self.node.config.name, now));
            }
        }
        alarms
    }

    /// The services with `requests-fail` that the kernel forwards. All it can know is that servers do not reply.
    pub(crate) fn forwarded_without_reply(&self) -> Vec<String> {
        let plan = self.plan();
        let is_forwarded =
            |name| plan.service(name).is_some_and(|it| it.settings.data_path() == DataPath::Kernel);
        let records = self.records.lock();
        let failing = records.iter().filter(|(_, record)| record.judge.whole().level() >= Level::NoneServed);
        failing.filter(|(name, _)| is_forwarded(name.as_str())).map(|(name, _)| name.clone()).collect()
    }

    /// The services in which a quarter of the clients fail without an alarm, because none of them is a regular.
    pub(crate) fn unconfirmed(&self) -> Vec<String> {
        let is_unconfirmed = |record: &Record| {
            let finding = record.judge.whole().tally();
            record.judge.level() == Level::Ok && is_quarter(finding.failing, finding.clients)
        };
        self.records
            .lock()
            .iter()
            .filter(|(_, record)| is_unconfirmed(record))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Describes the recent clients and the last test of a service.
    pub(crate) fn evidence(&self, service: &ServicePlan) -> Evidence {
        // No response passes this node.
        if service.direct.is_some() || service.settings.direct_return {
            return Evidence { summary: "not judged".to_owned(), ..Evidence::default() };
        }
        let votes = self.records.lock().joined_votes(service, self.now());
        evidence::describe(votes, milliseconds(self.node.started.elapsed()), unix_ms())
    }

    /// The recent clients of each service that has some, through all nodes.
    pub(crate) fn recent_clients(&self) -> RecentClients {
        let (plan, now) = (self.plan(), self.now());
        let records = self.records.lock();
        let voters = |service: &Arc<ServicePlan>| {
            let mut voters = records.joined_votes(service, now).voters;
            // A client that a TLS route has passed on votes only there.
            for target in service.settings.routes.iter().filter_map(|route| plan.service(&route.service)) {
                voters.extend(records.joined_votes(target, now).voters);
            }
            (!voters.is_empty()).then(|| (service.name.to_string(), voters))
        };
        RecentClients(plan.services.iter().filter_map(voters).collect())
    }
}

/// The voters by service.
pub(crate) struct RecentClients(BTreeMap<String, Vec<Voter>>);

impl RecentClients {
    pub(crate) fn has(&self, service: &str) -> bool {
        self.0.contains_key(service)
    }

    /// The warnings about a change. `shuts_out` gets a service and a client.
    pub(crate) fn lockouts(&self, shuts_out: impl Fn(&str, IpAddr) -> bool) -> Vec<String> {
        let warning = |(service, voters): (&String, &Vec<Voter>)| {
            evidence::lockout(service, voters, |client| shuts_out(service, client))
        };
        let mut warnings: Vec<String> = self.0.iter().filter_map(warning).collect();
        if warnings.len() > LOCKOUTS_SHOWN {
            let more = warnings.split_off(LOCKOUTS_SHOWN).len();
            warnings.push(format!("this also shuts out clients of {more} more services"));
        }
        warnings
    }
}

/// The state for the new process of an upgrade. The regulars follow in the state file.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct UpgradeData {
    now: Time,
    records: BTreeMap<String, Record>,
    only_here: BTreeMap<String, String>,
}

impl Lifecycle for Verdicts {
    const NAME: &'static str = "verdicts";
    type UpgradeData = UpgradeData;

    fn upgrade_data(&self) -> UpgradeData {
        let records = self.records.lock().upgrade_data();
        let mut only_here = self.local_failures();
        only_here.retain(|service, _| records.contains_key(service));
        UpgradeData { now: self.now(), records, only_here }
    }

    async fn close(self: Arc<Self>, end: End) {
        if end != End::Withdraw {
            saved::save(&self).await;
        }
    }
}
