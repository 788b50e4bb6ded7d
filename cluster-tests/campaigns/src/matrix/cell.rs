//! One cell of the matrix, and its results.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::{Fault, word};

/// The software that a pair runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Contender {
    /// Two Cygnet nodes, VRRPv3.
    Cygnet,
    /// Cygnet with a service that the kernel forwards.
    Kernel,
    /// keepalived with HAProxy, VRRPv3, without tracking HAProxy's process, as in a first installation.
    Keepalived,
    /// keepalived with the usual script, which checks every two seconds whether HAProxy's process exists.
    Checked,
    /// ucarp with Pen: the pair that Cygnet succeeds.
    Ucarp,
}

impl Contender {
    /// All contenders.
    pub const ALL: [Self; 5] = [Self::Cygnet, Self::Kernel, Self::Keepalived, Self::Checked, Self::Ucarp];

    /// The contender's name in the document.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Cygnet => "Cygnet",
            Self::Kernel => "Cygnet, kernel service",
            Self::Keepalived => "keepalived + HAProxy",
            Self::Checked => "keepalived + HAProxy, checked",
            Self::Ucarp => "ucarp + Pen",
        }
    }

    /// Whether this combination is measured: ucarp counts whole seconds, and the script that looks for a process
    /// changes nothing as long as there is one.
    #[must_use]
    pub fn tries(self, fault: Fault, interval_ms: u64) -> bool {
        match self {
            Self::Ucarp => interval_ms.is_multiple_of(1000),
            Self::Checked => fault == Fault::ProcessKilled,
            Self::Cygnet | Self::Kernel | Self::Keepalived => true,
        }
    }

    /// Whether the contender is Cygnet, which is tried in every run.
    pub(super) const fn is_cygnet(self) -> bool {
        matches!(self, Self::Cygnet | Self::Kernel)
    }
}

/// A fault, an advertisement interval, and a contender.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    /// The injected fault.
    pub fault: Fault,
    /// Between two advertisements, ms.
    pub interval_ms: u64,
    /// The pair under test.
    pub contender: Contender,
    /// The results, one for each run.
    pub trials: Vec<Trial>,
}

/// A client's observations of one fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// The longest gap since the fault, ms: from the last request that succeeded before it to the first that did after.
    pub gap_ms: f64,
    /// The prober's own longest delay, ms.
    pub late_ms: f64,
    /// Whether the service came back before the trial ended.
    pub recovered: bool,
    /// Requests that failed.
    pub failed: u64,
    /// Requests that were made.
    pub requests: u64,
    /// The outcome of the five long connections at the client: `reset 5`.
    pub sessions: String,
    /// The holders of the address at the end.
    pub holders: Vec<String>,
}

impl Trial {
    /// Describes the trial in one line.
    pub(super) fn line(&self) -> String {
        let Self { gap_ms, late_ms, recovered, failed, requests, sessions, holders } = self;
        let end = if *recovered { "" } else { ", not recovered" };
        format!(
            "gap {gap_ms:.0} ms (late {late_ms:.0}){end}, {failed} of {requests} failed, sessions {sessions}, held by {}",
            holders.join("+")
        )
    }
}

impl Cell {
    /// The cell's name among the results, by which they are sorted.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}/{:05}/{}", word(&self.fault), self.interval_ms, word(&self.contender))
    }
}
