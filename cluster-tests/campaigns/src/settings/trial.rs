//! Makes one setting in a running cluster, and watches clients, kernels and verdicts.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cygnet_lab::pair::BALANCERS;
use cygnet_lab::peers::cygnet;
use serde::{Deserialize, Serialize};

use super::clients::Clients;
use super::judge::{Breach, OUTAGE, Report, Sample, judge};
use super::table::{Case, Effect, Variables};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a setting is watched, and so the time in which a broken standby must be reported.
const WATCH: Duration = OUTAGE.saturating_mul(2);
/// A harmful setting is watched no longer once all nodes have reported it for so many samples, which outlast a move.
const REPORTED_SAMPLES: usize = 6;
/// The time in which a cluster without a wrong setting must serve and say OK.
const RECOVERY: Duration = Duration::from_secs(45);
/// The same after `requests-fail`, which by design outlasts the failures by a minute (docs/reference/verdict.md).
const RECOVERY_OF_VOTES: Duration = Duration::from_secs(75);

/// A cluster as a trial sees it.
pub(crate) struct Subject<'a> {
    pub clients: &'a Clients,
    pub variables: Variables,
    /// Whether the node's kernel has the address.
    pub holds: &'a dyn Fn(&'static str) -> bool,
    pub report: fn(&str) -> Report,
}

/// The results of a trial.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Observation {
    /// The longest time for which a client failed.
    pub longest_failure: Duration,
    /// Whether all clients were served at the end of the watch.
    pub is_served: bool,
    /// The different verdicts of the nodes at that time.
    pub verdicts: BTreeSet<String>,
    /// The kinds of their conditions.
    pub conditions: BTreeSet<String>,
    /// The time until a node first said something other than OK.
    pub seen_after: Option<Duration>,
    pub address_moved: bool,
    pub share_moved: bool,
    /// Whether all clients were served after a real takeover, if there was one.
    pub takeover_works: Option<bool>,
    pub breach: Option<(Breach, String)>,
}

impl Observation {
    /// Describes what the clients got.
    pub(crate) fn clients(&self) -> String {
        match (self.is_served, self.longest_failure.as_secs()) {
            (true, 0) => "served".to_owned(),
            (true, seconds) => format!("served after {seconds} s"),
            (false, _) => "fail".to_owned(),
        }
    }
}

impl Subject<'_> {
    pub(super) fn sample(&self, since: Instant) -> Sample {
        let paths = self.clients.paths();
        Sample {
            at: since.elapsed(),
            failure: paths
                .iter()
                .filter_map(|path| path.failure.clone())
                .max_by_key(|failure| failure.length),
            is_complete: paths.iter().all(|path| path.has_result),
            holders: BALANCERS.into_iter().filter(|node| (self.holds)(node)).collect(),
            shares: paths.iter().map(|path| path.node).collect(),
            reports: BALANCERS.map(self.report).into(),
        }
    }

    /// Waits until `condition` has held for `steady`. The error describes the last sample.
    pub(super) fn wait(
        &self,
        limit: Duration,
        steady: Duration,
        condition: impl Fn(&Sample) -> bool,
    ) -> Result<()> {
        let (start, mut since) = (Instant::now(), None);
        loop {
            let sample = self.sample(start);
            since = condition(&sample).then_some(since.unwrap_or(sample.at));
            match since {
                Some(since) if sample.at >= since + steady => return Ok(()),
                None if sample.at > limit => bail!("{sample}"),
                _ => sleep(SAMPLE_INTERVAL),
            }
        }
    }

    /// Waits until all clients have been served, and all nodes have said OK, for `steady`.
    pub(crate) fn settle(&self, steady: Duration) -> Result<()> {
        self.wait(RECOVERY, steady, is_settled)
    }

    /// Makes the setting unless it is there since the boot, and judges the time after it.
    pub(crate) fn watch(&self, case: Case, holder: &str) -> Result<Observation> {
        let before = self.sample(Instant::now());
        if !case.setting.since_boot {
            case.apply(holder, &self.variables)?;
        }
        let (start, mut samples) = (Instant::now(), Vec::<Sample>::new());
        while start.elapsed() < WATCH {
            sleep(SAMPLE_INTERVAL);
            samples.push(self.sample(start));
            if samples.iter().rev().take_while(|sample| sample.none_says_ok()).count() >= REPORTED_SAMPLES {
                break;
            }
        }
        let last = samples.last().unwrap_or(&before);
        let failures = samples.iter().filter_map(|sample| sample.failure.as_ref());
        Ok(Observation {
            longest_failure: failures.map(|failure| failure.length).max().unwrap_or_default(),
            is_served: last.is_served(),
            verdicts: last.reports.iter().map(|report| report.verdict.clone()).collect(),
            conditions: last
                .reports
                .iter()
                .flat_map(|it| &it.conditions)
                .map(|(kind, _)| kind.clone())
                .collect(),
            seen_after: samples.iter().find(|sample| !sample.all_say_ok()).map(|sample| sample.at),
            address_moved: samples.iter().any(|sample| sample.holders != before.holders),
            share_moved: case.target.is_spread()
                && samples.iter().any(|sample| sample.has_other_shares(&before)),
            takeover_works: None,
            breach: judge(case, &before, &samples),
        })
    }

    /// Undoes the setting. The cluster must then serve, and say OK again.
    pub(crate) fn repair(&self, case: Case, holder: &str, observation: &mut Observation) -> Result<()> {
        case.repair(holder, &self.variables)?;
        let is_only_missed = observation.breach.as_ref().is_none_or(|(breach, _)| *breach == Breach::Missed);
        let limit =
            if observation.conditions.contains("requests-fail") { RECOVERY_OF_VOTES } else { RECOVERY };
        if case.setting.effect != Effect::Harmless
            && is_only_missed
            && let Err(error) = self.wait(limit, Duration::ZERO, is_settled)
        {
            let breach =
                if self.sample(Instant::now()).is_served() { Breach::FalseAlarm } else { Breach::Harm };
            observation.breach = Some((breach, format!("the setting was undone; {error}")));
        }
        Ok(())
    }
}

fn is_settled(sample: &Sample) -> bool {
    sample.is_served() && sample.all_say_ok()
}

/// The status of a Cygnet node.
pub(crate) fn cygnet_report(node: &str) -> Report {
    let status = cygnet::get(node, "/v1/status").unwrap_or_default();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or("none").to_owned();
    let problems = status["conditions"].as_array().into_iter().flatten().filter(|it| it["verdict"] != "OK");
    Report {
        verdict: text(&status["verdict"]),
        conditions: problems
            .map(|it| (text(&it["kind"]), format!("{}; {}", text(&it["what"]), text(&it["remedy"]))))
            .collect(),
    }
}
