//! The record of a node's fitness: the results of its checks, and whether they let it take an address. Pure.
//!
//! ```text
//!   features --results--> Fitness --lost----> the ranking: a holder yields to a node that has lost less
//!       |                    +-----wait-----> preemption, and `cygnet why`
//!       |                    +-----pending--> `switchover`, `node drain`, `drill`, and a share of a spread address
//!    compare <-- the same check on the other nodes
//! ```
//!
//! docs/reference/failover.md states the rule for operators, and has to change with this file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Backlog, LOST_MAX};
use crate::spread::LogState;

/// The subject of a check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    /// The node as a whole, and so all its addresses.
    Node,
    /// A virtual address, by name.
    Address(String),
    /// A service, by name.
    Service(String),
}

impl Subject {
    /// The prefix that marks a virtual address in a list of services. No service has a space in its name.
    pub const ADDRESS_PREFIX: &str = "vip ";

    /// The subject with this entry in a list of services.
    #[must_use]
    pub fn listed_as(entry: &str) -> Self {
        match entry.strip_prefix(Self::ADDRESS_PREFIX) {
            Some(vip) => Self::Address(vip.to_owned()),
            None => Self::Service(entry.to_owned()),
        }
    }

    /// Its entry in a list of services; `None` for the node.
    #[must_use]
    pub fn entry(&self) -> Option<String> {
        match self {
            Self::Node => None,
            Self::Address(vip) => Some(format!("{}{vip}", Self::ADDRESS_PREFIX)),
            Self::Service(name) => Some(name.clone()),
        }
    }
}

/// The checks that a node runs on itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Check {
    /// A service has a usable server.
    Servers,
    /// Its servers pass their health checks. This takes the place of `Servers` while they serve clients all the same.
    HealthChecks,
    /// The service that checks a site's logins has a usable server.
    Login,
    /// The test of a site.
    SiteTest,
    /// The `[vip.check]` of an address.
    Program,
    /// The path test: clients reach a port through this node.
    Path,
    /// The node listens on a service's ports, or its kernel forwards them.
    Listener,
    /// No worker hangs.
    Workers,
    /// A service has a certificate that clients accept.
    Certificate,
    /// The files and directories of a service can be read.
    Files,
    /// The node gets source ports and sockets for connections to the servers.
    Ports,
    /// The disk has room for the bodies that a service buffers.
    Uploads,
    /// All nodes have the connections that the kernels forward, and their rules.
    Connections,
    /// The kernel has the rules of each service that it is to forward.
    Rules,
    /// The interfaces of an address are up.
    Link,
    /// The node runs the newest configuration, and writes its log.
    Configuration,
    /// The node can set the address up: its routes, its hook and its share.
    Takeover,
    /// A check that the other node or program has not named, or that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl Check {
    /// Whether a failure leaves a service no client. Otherwise its votes show how many are served.
    #[must_use]
    pub fn stops_service(self) -> bool {
        !matches!(self, Self::HealthChecks | Self::Ports | Self::Uploads)
    }

    /// The name in a sentence, and in the manual.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Servers | Self::HealthChecks => "the check of the servers",
            Self::Login => "the check of the auth service",
            Self::SiteTest => "the site test",
            Self::Program => "the `[vip.check]`",
            Self::Path => "the path test",
            Self::Listener => "the check of the listeners",
            Self::Workers => "the check of the workers",
            Self::Certificate => "the check of the certificates",
            Self::Files => "the check of the files",
            Self::Ports => "the check of the source ports",
            Self::Uploads => "the check of the room for uploads",
            Self::Connections => "the check of the forwarded connections",
            Self::Rules => "the check of the rules in the kernel",
            Self::Link => "the check of the network link",
            Self::Configuration => "the check of the configuration",
            Self::Takeover => "the rehearsal of the takeover",
            Self::Unknown => "a check",
        }
    }
}

/// The result of a check on the other nodes, while it fails on this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Elsewhere {
    /// One of them passes it.
    Passes,
    /// None of those that have run it passes it.
    Fails,
    /// None has run it.
    Unknown,
}

impl Elsewhere {
    /// From whether each node that has run the check has passed it.
    pub fn of(passes: impl IntoIterator<Item = bool>) -> Self {
        match passes.into_iter().max() {
            Some(true) => Self::Passes,
            Some(false) => Self::Fails,
            None => Self::Unknown,
        }
    }
}

/// The state of a check that has not passed. One that passes has no entry in the record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckState {
    /// It fails. All nodes run it all the time, so their lists of lost services show whether it fails there too.
    Fails,
    /// It fails, and another node has repeated it and passed.
    FailsHere,
    /// It has failed only here, and now the others fail too. That is no sign that this node has recovered.
    FailedHereFirst,
    /// It fails on the other nodes too.
    FailsEverywhere,
    /// It has not run since the start or `node ready`, and cannot before a server of its service is back.
    Untestable,
    /// It has no result since the start or `node ready`, or no other node has repeated its failure.
    #[default]
    #[serde(other)]
    Pending,
}

/// The state of a failing check, once the other nodes have been asked to repeat it.
#[must_use]
pub fn compare(before: CheckState, elsewhere: Elsewhere) -> CheckState {
    match (elsewhere, before) {
        (Elsewhere::Passes, _) => CheckState::FailsHere,
        (Elsewhere::Fails, CheckState::FailsHere | CheckState::FailedHereFirst) => {
            CheckState::FailedHereFirst
        }
        (Elsewhere::Fails, _) => CheckState::FailsEverywhere,
        (Elsewhere::Unknown, unchanged) => unchanged,
    }
}

/// A check that has not passed on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    /// The subject of the check.
    pub subject: Subject,
    /// The check.
    pub check: Check,
    /// How far it is from passing.
    pub state: CheckState,
}

impl CheckResult {
    /// A check without a result.
    #[must_use]
    pub fn pending(subject: Subject, check: Check) -> Self {
        Self { subject, check, state: CheckState::Pending }
    }

    /// Whether its subject counts as lost in the ranking.
    fn is_loss(&self) -> bool {
        matches!(self.state, CheckState::Fails | CheckState::FailsHere)
    }

    /// Whether the node takes no address from a working node, whatever that one has lost.
    fn forbids_preemption(&self) -> bool {
        match self.state {
            CheckState::FailsEverywhere => false,
            // Only services are in the list that would show the same failure on the holder.
            CheckState::Fails => self.subject == Subject::Node,
            _ => true,
        }
    }
}

/// `the path test for vip www has not passed yet`.
impl fmt::Display for CheckResult {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = self.subject.entry().map(|entry| format!(" for {entry}")).unwrap_or_default();
        let state = match self.state {
            CheckState::Pending => "has not passed yet",
            CheckState::Untestable => "cannot run without a server",
            CheckState::Fails => "fails",
            CheckState::FailsHere => "fails, and passes on another node",
            CheckState::FailedHereFirst => "failed on this node first, and has not passed since",
            CheckState::FailsEverywhere => "fails on all nodes",
        };
        write!(out, "{}{subject} {state}", self.check.label())
    }
}

/// The results that count for one address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressFitness {
    /// The entries of the lost services, each with its first failed check.
    lost: BTreeMap<String, Check>,
    /// The first result that forbids preemption.
    wait: Option<CheckResult>,
    /// The first check whose result is still to come. No command and no share brings clients here until then.
    pub pending: Option<CheckResult>,
    /// The node has lost all services of the address.
    pub is_unserved: bool,
}

impl AddressFitness {
    /// Sums results up.
    pub fn of<'r>(results: impl IntoIterator<Item = &'r CheckResult>) -> Self {
        let mut fitness = Self::default();
        for result in results {
            if let Some(entry) = result.is_loss().then(|| result.subject.entry()).flatten() {
                fitness.lost.entry(entry).or_insert(result.check);
            }
            if fitness.wait.is_none() && result.forbids_preemption() {
                fitness.wait = Some(result.clone());
            }
            if fitness.pending.is_none() && result.state == CheckState::Pending {
                fitness.pending = Some(result.clone());
            }
        }
        fitness
    }

    /// The entries of the lost services, in order.
    pub fn lost(&self) -> impl ExactSizeIterator<Item = &String> {
        self.lost.keys()
    }

    /// Whether a service, or the check of an address, is lost.
    #[must_use]
    pub fn has_lost(&self, entry: &str) -> bool {
        self.lost.contains_key(entry)
    }

    /// The lost services that the sorted list of another node lacks, each with its failed check.
    pub fn lost_beyond<'f>(&'f self, other: &'f [String]) -> impl Iterator<Item = (&'f String, &'f Check)> {
        self.lost.iter().filter(|(entry, _)| other.binary_search(entry).is_err())
    }

    /// The check for which this node waits before it takes the address from a working node; `None` if it may take it.
    /// `lost_by_holder` is the sorted list in the status of a holder that has lost no more than this node.
    #[must_use]
    pub fn wait(&self, lost_by_holder: Option<&[String]>) -> Option<CheckResult> {
        self.wait.clone().or_else(|| {
            // A full list lacks an unknown number of services.
            let shared = lost_by_holder.filter(|shared| shared.len() < LOST_MAX)?;
            let (entry, check) = self.lost_beyond(shared).next()?;
            Some(CheckResult {
                subject: Subject::listed_as(entry),
                check: *check,
                state: CheckState::FailsHere,
            })
        })
    }
}

/// The check of the configuration: how far each node is behind the log, by the nodes' reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlogs {
    /// That of this node.
    pub own: Backlog,
    /// Those of the peers that have one.
    pub peers: BTreeMap<u64, Backlog>,
    /// `None` if this node passes the check.
    pub state: Option<CheckState>,
    /// For the nodes of a spread address, which compare it in their heartbeats while they have no cluster link.
    pub log: LogState,
}

impl Backlogs {
    /// The entry for the record.
    #[must_use]
    pub fn result(&self) -> Option<CheckResult> {
        Some(CheckResult { subject: Subject::Node, check: Check::Configuration, state: self.state? })
    }
}

/// The record of this node. It is all that the elections know of its features.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    /// All results. They count for each address that is not in `by_vip`.
    pub all: AddressFitness,
    /// The results for an address and its sync group.
    pub by_vip: BTreeMap<String, AddressFitness>,
    /// For the entries of failed programs, the names of the peers that have passed that check since it failed here.
    pub passed_by: BTreeMap<String, BTreeSet<String>>,
    /// By which the ranking compares the nodes that have lost equally many services.
    pub backlogs: Backlogs,
    /// The checks of the node as a whole that have not passed.
    of_node: BTreeSet<Check>,
}

impl Fitness {
    /// A record whose results count for all addresses.
    #[must_use]
    pub fn new(results: &[CheckResult]) -> Self {
        let of_node = results.iter().filter(|result| result.subject == Subject::Node);
        Self {
            all: AddressFitness::of(results),
            of_node: of_node.map(|result| result.check).collect(),
            ..Self::default()
        }
    }

    /// The record of a process whose features have not reported yet.
    #[must_use]
    pub fn starting() -> Self {
        Self::new(&[CheckResult::pending(Subject::Node, Check::Servers)])
    }

    /// The results that count for an address.
    #[must_use]
    pub fn of(&self, vip: &str) -> &AddressFitness {
        self.by_vip.get(vip).unwrap_or(&self.all)
    }

    /// Whether the node as a whole passes a check.
    #[must_use]
    pub fn passes(&self, check: Check) -> bool {
        !self.of_node.contains(&check)
    }

    /// Whether a holder may hand its addresses to a node whose only advantage is its priority. The move would break the
    /// connections that are not copied yet, or might go to an outdated node.
    #[must_use]
    pub fn may_give_way(&self) -> bool {
        self.passes(Check::Connections) && self.passes(Check::Configuration)
    }
}

#[cfg(test)]
mod tests {
    use super::CheckState::{FailedHereFirst, Fails, FailsEverywhere, FailsHere, Pending, Untestable};
    use super::*;

    fn of_web(state: CheckState) -> AddressFitness {
        AddressFitness::of(&[CheckResult {
            subject: Subject::listed_as("web"),
            check: Check::SiteTest,
            state,
        }])
    }

    #[test]
    fn a_failure_that_began_here_outlasts_an_outage_of_all_nodes() {
        let mut state = Pending;
        for (elsewhere, expected) in [
            (Elsewhere::Unknown, Pending),
            (Elsewhere::Fails, FailsEverywhere),
            (Elsewhere::Passes, FailsHere),
            (Elsewhere::Unknown, FailsHere),
            (Elsewhere::Fails, FailedHereFirst),
            (Elsewhere::Fails, FailedHereFirst),
            (Elsewhere::Passes, FailsHere),
        ] {
            state = compare(state, elsewhere);
            assert_eq!(state, expected);
        }
    }

    #[test]
    fn only_a_failure_that_the_holder_shares_permits_preemption() {
        let shared = ["web".to_owned()];
        for (state, lost, waits_beside_same, waits_beside_other) in [
            (Pending, 0, true, true),
            (Untestable, 0, true, true),
            (Fails, 1, false, true),
            (FailsHere, 1, true, true),
            (FailedHereFirst, 0, true, true),
            (FailsEverywhere, 0, false, false),
        ] {
            let fitness = of_web(state);
            assert_eq!(fitness.lost().len(), lost, "{state:?}");
            assert_eq!(fitness.pending.is_some(), state == Pending, "{state:?}");
            assert_eq!(fitness.wait(Some(&shared)).is_some(), waits_beside_same, "{state:?}");
            assert_eq!(fitness.wait(Some(&["mail".to_owned()])).is_some(), waits_beside_other, "{state:?}");
        }
        let wait = of_web(Fails).wait(Some(&[])).unwrap();
        assert_eq!(wait.to_string(), "the site test for web fails, and passes on another node");
    }
}
