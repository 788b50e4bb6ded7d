//! The watcher's observations of a virtual address, beyond its holder: plain data for status, CLI and tests.

use cygnet_base::events::Severity;
use cygnet_base::time::{Time, milliseconds};
use serde::{Deserialize, Serialize};

use super::{RouterView, Tallies};

/// The watcher's view of one virtual address. Times are ages or lengths, so that the view means the same wherever it
/// is read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WireView {
    /// Time since the observed holder took the address, ms.
    pub holder_since_ms: Option<u64>,
    /// The holder's advertised interval, µs.
    pub interval_us: Option<u64>,
    /// The running mean of the deviation from that interval, µs.
    pub jitter_us: Option<u64>,
    /// The longest time between two advertisements, µs; 0 before the second.
    pub longest_us: Option<u64>,
    /// The holder's advertisements that did not come in time, since it took the address.
    pub missed: u64,
    /// The hosts that have claimed the address by ARP or neighbour advertisement.
    pub answers: Vec<ClaimantView>,
    /// The address's anomalies since the watch began, by name.
    pub anomalies: Vec<AnomalyView>,
    /// The anomalies on the interface that concern none of our virtual addresses.
    pub segment: Vec<AnomalyView>,
}

/// A MAC that claims the address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimantView {
    /// The MAC.
    pub mac: String,
    /// Time since the last claim, ms.
    pub heard_ms: u64,
    /// The number of claims.
    pub count: u64,
}

/// An anomaly, with its count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnomalyView {
    /// A short stable name.
    pub name: String,
    /// The description of the last occurrence.
    pub what: String,
    /// The severity.
    pub severity: Severity,
    /// The number of occurrences; events are rate-limited, and so fewer.
    pub count: u64,
    /// Time since the last occurrence, ms.
    pub last_ms: u64,
}

impl WireView {
    /// Builds the current view. `segment`: the other anomalies on the interface.
    #[must_use]
    pub fn of(now: Time, router: &RouterView, segment: &Tallies) -> Self {
        let rhythm = router.holder.is_some().then_some(router.rhythm);
        Self {
            holder_since_ms: router.holder.map(|holder| ms(now, holder.since)),
            interval_us: rhythm.map(|rhythm| us(rhythm.interval)),
            jitter_us: rhythm.map(|rhythm| us(rhythm.jitter)),
            longest_us: rhythm.map(|rhythm| us(rhythm.longest)),
            missed: rhythm.map_or(0, |rhythm| rhythm.missed),
            answers: router
                .answers
                .iter()
                .map(|answer| ClaimantView {
                    mac: answer.mac.to_string(),
                    heard_ms: ms(now, answer.heard),
                    count: answer.count,
                })
                .collect(),
            anomalies: anomalies(now, &router.anomalies),
            segment: anomalies(now, segment),
        }
    }
}

fn anomalies(now: Time, tallies: &Tallies) -> Vec<AnomalyView> {
    let view = |(name, tally): (&str, &super::Tally)| AnomalyView {
        name: name.to_owned(),
        what: tally.event.to_string(),
        severity: tally.event.severity(),
        count: tally.count,
        last_ms: ms(now, tally.last),
    };
    tallies.iter().map(view).collect()
}

fn ms(now: Time, then: Time) -> u64 {
    milliseconds(now.since(then))
}

fn us(length: std::time::Duration) -> u64 {
    u64::try_from(length.as_micros()).unwrap_or(u64::MAX)
}
