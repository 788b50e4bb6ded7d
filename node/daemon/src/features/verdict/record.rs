//! All that this node knows about the clients and the test of one service.

use cygnet_base::time::{Time, milliseconds};
use cygnet_config::model::DataPath;
use cygnet_traffic::health::site_test::{SiteTestResult, TestRequest};
use cygnet_traffic::outcome::FailureCause;
use cygnet_traffic::plan::{ServicePlan, client_id};
use serde::{Deserialize, Serialize};

use super::judge::Judge;
use super::remedy;
use super::saved::SavedService;
use super::served::Served;
use super::service::ServiceJudge;
use super::site_test::SiteTest;
use crate::types::verdict::{Alarm, AlarmPhase, Level, ServiceVotes, Voter};

/// Maximum number of a service's regulars in the state file. The others return within minutes, or rarely.
const SAVED_REGULARS_MAX: usize = 128;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) judge: ServiceJudge,
    /// `None` if the service has no test.
    pub(super) test: Option<SiteTest>,
    /// The last client, with or without a vote.
    pub(super) last_client: Option<Time>,
    /// The last client or test, for the other nodes.
    pub(super) changed: Time,
    /// The sum of the counters that grow with each client.
    #[serde(skip)]
    pub(super) activity: u64,
    #[serde(skip)]
    pub(super) served: Served,
}

impl Record {
    pub(super) fn new(service: &ServicePlan) -> Self {
        Self {
            test: TestRequest::of(service).map(|request| SiteTest::new(request.id(), request.is_configured)),
            ..Self::default()
        }
    }

    /// Follows a change of the service. The results of another request say nothing about the new one.
    pub(super) fn follow(&mut self, service: &ServicePlan, now: Time) {
        let new = Self::new(service).test;
        match &mut self.test {
            Some(test) if Some(test.id()) == new.as_ref().map(SiteTest::id) => test.outdate(),
            test => {
                *test = new;
                self.judge.record_test(now, false);
            }
        }
    }

    /// Changes the test, unless another one has replaced it, and passes its result to the judge.
    pub(super) fn update_test<T>(
        &mut self,
        id: u64,
        now: Time,
        change: impl FnOnce(&mut SiteTest) -> T,
    ) -> Option<T> {
        let test = self.test.as_mut().filter(|test| test.id() == id)?;
        let result = change(test);
        self.judge.record_test(now, test.fails());
        self.changed = now;
        Some(result)
    }

    pub(super) fn has_local_failure(&self) -> bool {
        self.test.as_ref().is_some_and(SiteTest::has_local_failure)
    }

    /// `GET /: status 500`, if the test fails.
    pub(super) fn failing_test(&self, service: &ServicePlan) -> Option<String> {
        let test = self.test.as_ref().filter(|test| test.fails())?;
        let (SiteTestResult::Failed(what) | SiteTestResult::Doubtful(what)) = test.result()? else {
            return None;
        };
        Some(format!("{}: {what}", TestRequest::of(service)?.label()))
    }

    fn describe_test(&self, service: &ServicePlan) -> Option<String> {
        let test = self.test.as_ref()?;
        let (state, what) = match test.result()? {
            SiteTestResult::Passed(what) => ("passed", what),
            SiteTestResult::Failed(what) | SiteTestResult::Doubtful(what) if test.fails() => ("failed", what),
            SiteTestResult::Failed(what) | SiteTestResult::Doubtful(what) => ("has never passed", what),
            SiteTestResult::Skipped(why) => ("was skipped", why),
            SiteTestResult::NoServer => ("was skipped", &"no server is usable".to_owned()),
        };
        Some(format!("{} {state}: {what}", TestRequest::of(service)?.label()))
    }

    pub(super) fn votes(&self, service: &ServicePlan, now: Time) -> ServiceVotes {
        let whole = self.judge.whole();
        let voters = whole.votes().map(|vote| Voter {
            client: vote.client,
            age_ms: milliseconds(now.since(vote.time)),
            failure: vote.failure.map(FailureCause::label),
            fails: vote.fails(),
            is_regular: self.judge.regulars.contains(client_id(vote.client)),
        });
        ServiceVotes {
            service: service.name.to_string(),
            voters: voters.collect(),
            idle_ms: self.last_client.map(|last| milliseconds(now.since(last))),
            test: self.describe_test(service),
            has_expired: whole.finding().phase == AlarmPhase::Expiring
                && self.last_client.is_none_or(|last| last <= whole.last_failure()),
        }
    }

    /// That of the whole service comes first.
    pub(super) fn alarms(&self, service: &ServicePlan, node: &str, now: Time) -> Vec<Alarm> {
        let is_kernel = service.settings.data_path() == DataPath::Kernel;
        let alarm = |judge: &Judge| {
            let finding = judge.finding();
            Alarm {
                service: service.name.to_string(),
                server: None,
                level: judge.level(),
                phase: finding.phase,
                clients: finding.clients,
                failing: finding.failing,
                cause: finding.cause.map(|cause| cause.to_string()).unwrap_or_default(),
                test: None,
                quiet_ms: milliseconds(now.since(judge.last_failure())),
                remedy: remedy::of(finding.cause, node, is_kernel),
            }
        };
        let mut alarms = Vec::new();
        if self.judge.whole().level() > Level::Ok {
            alarms.push(Alarm { test: self.failing_test(service), ..alarm(self.judge.whole()) });
        }
        for ((name, _), judge) in self.judge.servers().iter().filter(|(_, judge)| judge.level() > Level::Ok) {
            alarms.push(Alarm { server: Some(name.clone()), ..alarm(judge) });
        }
        alarms
    }

    pub(super) fn save(&self) -> SavedService {
        let regulars = self.judge.regulars.iter();
        let older = regulars.len().saturating_sub(SAVED_REGULARS_MAX);
        SavedService {
            regulars: regulars.skip(older).collect(),
            passed_test: self.test.as_ref().filter(|test| test.must_pass()).map(SiteTest::id),
        }
    }

    pub(super) fn restore(&mut self, saved: &SavedService) {
        saved.regulars.iter().for_each(|client| self.judge.regulars.insert(*client));
        if let Some(test) = self.test.as_mut().filter(|test| Some(test.id()) == saved.passed_test) {
            test.set_passed();
        }
    }

    pub(super) fn upgrade_data(&self) -> Self {
        Self { judge: self.judge.upgrade_data(), test: self.test.clone(), ..*self }
    }
}
