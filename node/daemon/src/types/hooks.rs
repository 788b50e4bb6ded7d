//! The JSON types of hooks: their part of a node's report, and `/v1/hooks`.

use std::collections::BTreeMap;

use cygnet_base::events::Event;
use serde::{Deserialize, Serialize};

/// The progress of a node's hooks, as part of its report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HooksReport {
    /// The incarnation of the node's process, as in its events.
    pub life: u64,
    /// The epoch of the replicated log in which the events are numbered.
    pub epoch: u64,
    /// The progress, by the name of the hook.
    pub hooks: BTreeMap<String, Progress>,
    /// The node's runs of hooks that follow an address.
    pub claims: Claims,
    /// The node is being stopped, and takes no address any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// The followed addresses with anything to report, by name; `None`: they did not fit into the report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assignments: Option<BTreeMap<String, AssignmentReport>>,
    /// The hooks that follow a missing address, each with an address that it may have been renamed to.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub orphans: BTreeMap<String, String>,
}

impl HooksReport {
    pub(crate) fn claim(&self, vip: &str) -> Claim {
        self.claims.vips.get(vip).copied().unwrap_or_default()
    }

    pub(crate) fn assignment(&self, vip: &str) -> Option<&AssignmentReport> {
        self.assignments.as_ref()?.get(vip)
    }

    /// The outcome of the hooks for an address that the node holds.
    pub(crate) fn outcome(&self, vip: &str) -> HookOutcome {
        match self.assignment(vip) {
            _ if self.assignments.is_none() => HookOutcome::Unknown,
            Some(it) if it.failed => HookOutcome::Failed(it.error.clone().unwrap_or_default()),
            Some(it) if it.running => HookOutcome::Running,
            _ if self.claim(vip).open => HookOutcome::Succeeded,
            // The hooks have not seen the new role yet.
            _ => HookOutcome::Running,
        }
    }
}

/// How far the holder's hooks are with assigning an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HookOutcome {
    Running,
    Succeeded,
    Failed(String),
    Unknown,
}

/// The state of the hooks that follow one address, on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentReport {
    /// A run is in progress, or about to begin.
    #[serde(skip_serializing_if = "is_default")]
    pub running: bool,
    /// The node holds the address, and its last run since the takeover has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub failed: bool,
    /// Why the node's last run has failed, even if the address has left since.
    #[serde(skip_serializing_if = "is_default")]
    pub error: Option<String>,
    /// Why `verify` keeps failing.
    #[serde(skip_serializing_if = "is_default")]
    pub query_error: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub misassignment: Option<Misassignment>,
    /// New clients arrive at the node, although it does not hold the address.
    #[serde(skip_serializing_if = "is_default")]
    pub gets_clients: bool,
    /// The holder's hook fails, and the network was last known to deliver to this node.
    #[serde(skip_serializing_if = "is_default")]
    pub is_assignee: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub doubt: Option<Doubt>,
}

/// Why a holder without clients doubts that the network delivers its address to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Doubt {
    /// No run has succeeded since the takeover.
    Unconfirmed,
    /// The same, and the address was last assigned to the named node.
    StillAt(String),
    /// The clients arrive at the named node.
    ClientsAt(String),
}

/// The end of an error about a hook without `verify`, which may not assign anything.
pub(crate) const NOTIFIER_REMEDY: &str = "; if the hook only notifies, remove its `latest_only`";

/// The output of `verify` if no node of the cluster has the address.
pub(crate) const NO_NODE: &str = "none";

/// The finding that an address is not assigned to its holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Misassignment {
    /// The output of `verify`.
    pub assignee: String,
    pub holder: String,
    /// The holder's [`Claim::steps`] during the query, so that each finding causes one repair.
    pub steps: u64,
}

/// A node's runs of hooks that follow an address. The holder compares them with those that it knew of before its own
/// last run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Identifies the process that started the counters. A crash may lose counts, so they restart after one.
    pub origin: u64,
    /// The runs, by the name of the virtual address.
    pub vips: BTreeMap<String, Claim>,
}

/// A node's runs for one virtual address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Grows when a run begins and when it ends.
    pub steps: u64,
    /// The node holds the address, or a run is still in progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub open: bool,
}

/// The range of committed events for which a node knows that a hook is done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The node knows nothing of events up to this one.
    pub from: u64,
    /// The hook is done for all events after `from`, up to this one.
    pub through: u64,
    /// Whether the hook is running on that node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub running: bool,
    /// The hook is done for the node's local events up to this sequence, whether they are agreed on yet or not.
    #[serde(default)]
    pub sequence: u64,
    /// Successful runs on that node since its start.
    #[serde(default)]
    pub passed: u64,
    /// `None`: the hook is local.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub turn: Option<Turn>,
}

/// A node's part in the decision which node runs a hook next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// A digest of the keys that select the hook's events.
    pub filter: u32,
    /// The number of the last committed event that the node has processed.
    pub seen: u64,
    /// The number of the first committed event in the node's queue; 0: there is none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub number: u64,
    /// The node's ticket for that event. It grows with each failed attempt.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ticket: u32,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Progress {
    /// Whether the hook is done for the event of this number.
    #[must_use]
    pub fn covers(&self, number: u64) -> bool {
        self.from < number && number <= self.through
    }
}

/// A hook whose last run on a node has failed, whether it is retried or was given up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingHook {
    pub name: String,
    /// Why the last run has failed.
    pub reason: String,
    /// Time since the first failure in a row.
    pub for_ms: u64,
}

/// `GET /v1/hooks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookList {
    /// The node that responds.
    pub node: String,
    pub hooks: Vec<HookView>,
}

/// A hook, from the view of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookView {
    pub name: String,
    /// The hook's key `events`.
    pub events: Vec<String>,
    /// The program that the hook runs, or the server that it calls.
    pub runs: String,
    /// Whether each node runs the hook only for its own events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// The number of pending events, on any node.
    pub waiting: usize,
    /// How long the hook has been running on this node; `None` if it is not running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_ms: Option<u64>,
    /// Why the last attempt on this node has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// The time until the next retry; `None` if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub again_ms: Option<u64>,
    /// The newest event about the hook, and the node that recorded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<HookEvent>,
}

/// An event about a hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookEvent {
    pub node: String,
    #[serde(flatten)]
    pub event: Event,
}

/// `POST /v1/hooks/test`: runs a hook on this node with a test event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestHook {
    pub name: String,
    #[serde(default)]
    pub author: String,
}

/// The response to [`TestHook`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookTested {
    /// The node on which the hook has run.
    pub node: String,
    pub hook: String,
    pub took_ms: u64,
    /// The reason for the failure; `None` on success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// The end of the command's output, or the server's response.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub output: String,
}
