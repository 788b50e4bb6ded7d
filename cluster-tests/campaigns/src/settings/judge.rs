//! The promise about a setting, judged from samples. Pure.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::clients::ClientFailure;
use super::table::{Case, Effect, Target};

/// A client that has failed for so long rules out the verdict OK.
pub(super) const OUTAGE: Duration = Duration::from_secs(15);
/// A client that fails for so long was not merely unlucky on a busy machine.
const DISTURBANCE: Duration = Duration::from_secs(6);

/// The cluster's status, as one balancer reports it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    pub verdict: String,
    /// The kinds of the conditions that lower the verdict, with their texts.
    pub conditions: Vec<(String, String)>,
}

impl Report {
    pub(super) fn is_ok(&self) -> bool {
        self.verdict == "OK"
    }
}

/// The state of clients, kernels and balancers at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// The time since the setting was made.
    pub at: Duration,
    /// The longest failure of a client that is going on.
    pub failure: Option<ClientFailure>,
    /// Whether each client has had a result.
    pub is_complete: bool,
    pub holders: Vec<&'static str>,
    /// The node of each client.
    pub shares: Vec<Option<&'static str>>,
    pub reports: Vec<Report>,
}

impl Sample {
    pub(super) fn is_served(&self) -> bool {
        self.is_complete && self.failure.is_none()
    }

    pub(super) fn all_say_ok(&self) -> bool {
        self.reports.iter().all(Report::is_ok)
    }

    pub(super) fn none_says_ok(&self) -> bool {
        !self.reports.iter().any(Report::is_ok)
    }

    pub(super) fn has_failed_for(&self, time: Duration) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.length >= time)
    }

    pub(super) fn has_other_shares(&self, earlier: &Self) -> bool {
        self.shares.iter().zip(&earlier.shares).any(|(now, then)| then.is_some() && now != then)
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdicts: Vec<&str> = self.reports.iter().map(|report| report.verdict.as_str()).collect();
        write!(
            f,
            "after {} s, {:?} held the address, the verdicts were {verdicts:?}",
            self.at.as_secs(),
            self.holders
        )?;
        match &self.failure {
            Some(ClientFailure { length, text }) => {
                write!(f, ", and a client had failed for {} s: {text}", length.as_secs())?;
            }
            None => write!(f, ", and no client failed")?,
        }
        let worst = self.reports.iter().find(|report| !report.is_ok());
        let mut conditions = worst.into_iter().flat_map(|report| &report.conditions);
        conditions.try_for_each(|(kind, text)| write!(f, "\n{kind}: {text}"))
    }
}

/// The ways to break the promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Breach {
    /// The verdict was OK although clients failed, or would have after a takeover.
    Missed,
    /// The verdict was not OK although everything worked.
    FalseAlarm,
    /// An address or a share has moved for nothing, or clients failed that the setting does not affect.
    Harm,
    /// A real takeover contradicts the row's `effect`.
    WrongRow,
}

/// The first breach in the samples of a case, with its evidence. `before` is the last sample without the setting.
pub(super) fn judge(case: Case, before: &Sample, samples: &[Sample]) -> Option<(Breach, String)> {
    let (effect, may_move) = (case.setting.effect, case.setting.may_move);
    let find = |breach, is_wrong: &dyn Fn(&Sample) -> bool| {
        samples.iter().find(|sample| is_wrong(sample)).map(|sample| (breach, sample.to_string()))
    };
    let is_harmless = effect == Effect::Harmless;
    // Only a node that does better may get an address or a share.
    let address_stays = !may_move && (is_harmless || case.target != Target::Holder);
    let shares_stay = address_stays && (is_harmless || case.target != Target::Spread);
    let clients_work = !may_move && (is_harmless || case.target == Target::Standby);
    let is_harmed = |sample: &Sample| {
        address_stays && sample.holders != before.holders
            || shares_stay && sample.has_other_shares(before)
            || clients_work && sample.has_failed_for(DISTURBANCE)
    };
    let last = samples.last()?;
    find(Breach::Harm, &is_harmed)
        .or_else(|| find(Breach::FalseAlarm, &|sample| is_harmless && !sample.all_say_ok()))
        .or_else(|| find(Breach::Missed, &|sample| sample.has_failed_for(OUTAGE) && !sample.none_says_ok()))
        .or_else(|| {
            (effect == Effect::Harmful && !last.none_says_ok()).then(|| (Breach::Missed, last.to_string()))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Table;

    fn sample(failed: u64, holder: &'static str, verdicts: [&str; 2]) -> Sample {
        Sample {
            failure: (failed > 0)
                .then(|| ClientFailure { length: Duration::from_secs(failed), text: String::new() }),
            holders: vec![holder],
            reports: verdicts
                .map(|verdict| Report { verdict: verdict.to_owned(), ..Report::default() })
                .into(),
            ..Sample::default()
        }
    }

    fn breach(case: &str, samples: &[Sample]) -> Option<Breach> {
        let before = sample(0, "lb1", ["OK"; 2]);
        judge(Table::built_in().case(case).unwrap(), &before, samples).map(|(breach, _)| breach)
    }

    #[test]
    fn no_node_may_say_ok_after_an_outage_or_beside_a_broken_standby() {
        let down = sample(20, "lb1", ["DOWN"; 2]);
        assert_eq!(breach("input-drops-port:both", &[sample(14, "lb1", ["OK"; 2]), down.clone()]), None);
        assert_eq!(
            breach("input-drops-port:both", &[sample(15, "lb1", ["DOWN", "OK"]), down]),
            Some(Breach::Missed)
        );
        assert_eq!(breach("input-drops-port:standby", &[sample(0, "lb1", ["OK"; 2])]), Some(Breach::Missed));
    }

    #[test]
    fn only_a_holder_that_does_worse_may_lose_its_address() {
        let moved = [sample(0, "lb2", ["DEGRADED"; 2])];
        assert_eq!(breach("input-drops-port:holder", &moved), None);
        assert_eq!(breach("input-drops-port:both", &moved), Some(Breach::Harm));
        assert_eq!(breach("port-scan:both", &moved), Some(Breach::Harm));
    }

    #[test]
    fn a_harmless_setting_leaves_the_verdict_ok_all_the_time() {
        let samples = [sample(0, "lb1", ["OK", "DEGRADED"]), sample(0, "lb1", ["OK"; 2])];
        assert_eq!(breach("port-scan:both", &samples), Some(Breach::FalseAlarm));
        assert_eq!(breach("port-scan:both", &samples[1..]), None);
    }
}
