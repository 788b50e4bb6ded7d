//! The alarms and the evidence in the JSON of the status, and the votes that nodes exchange.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The verdict from the clients and the test of one service or server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Level {
    #[default]
    Ok,
    Degraded,
    /// Also `DEGRADED`, but with an alert: no client is served, yet too few fail to be sure of an outage.
    NoneServed,
    Down,
}

/// The recent clients of a service, through all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// For people: `14 of 14 clients served`, or `no client since 03:12`.
    pub summary: String,
    /// The number of clients that have a vote, and of those that do not fail.
    pub clients: usize,
    pub served: usize,
    /// Why the others fail, the commonest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<FailingClients>,
    /// The last result of the site's test on this node, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub test: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingClients {
    /// `status 500`, `banned`, or a cause of the access log.
    pub cause: String,
    pub clients: usize,
}

impl Evidence {
    /// The summary with the causes: `5 of 14 clients served (status 500: 8, banned: 1)`.
    #[must_use]
    pub fn with_causes(&self) -> String {
        let causes: Vec<String> =
            self.causes.iter().map(|it| format!("{}: {}", it.cause, it.clients)).collect();
        if causes.is_empty() {
            self.summary.clone()
        } else {
            format!("{} ({})", self.summary, causes.join(", "))
        }
    }
}

/// A service or a server whose level is not `Ok` on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    pub service: String,
    /// `None` if the alarm is about the whole service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    pub level: Level,
    pub phase: AlarmPhase,
    /// The number of clients that have a vote, and of those that fail.
    pub clients: usize,
    pub failing: usize,
    /// The commonest cause; empty if no client fails.
    pub cause: String,
    /// The test and its result, if it fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<String>,
    /// The time since a client or the test last failed.
    pub quiet_ms: u64,
    pub remedy: String,
}

/// The numbers of an alarm that is not `Active` are the last ones that called for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AlarmPhase {
    #[default]
    Active,
    /// Its reason is gone, so it ends within a minute.
    Recovering,
    /// It ends within a minute too, but only because its clients have stayed away.
    Expiring,
}

/// The bans in force, and their effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BanFacts {
    pub networks: usize,
    /// The connections, flows and requests that the connected nodes have refused since their processes started.
    pub hits: u64,
}

impl BanFacts {
    #[must_use]
    pub fn describe(self) -> String {
        format!("bans: {} in force, {} hits", self.networks, self.hits)
    }
}

/// Requests the votes of another node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct VotesQuery {
    /// Only the services that have had a client or a test within this time.
    pub(crate) within_ms: u64,
    /// Whether to wait for the next reading of the workers, so that no client so far is missing.
    pub(crate) is_complete: bool,
}

/// One node's votes for a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceVotes {
    pub(crate) service: String,
    pub(crate) voters: Vec<Voter>,
    /// The time since the last client, with or without a vote.
    pub(crate) idle_ms: Option<u64>,
    /// Each node shows its own.
    #[serde(skip)]
    pub(crate) test: Option<String>,
    /// Whether an alarm has ended only because its clients have stayed away.
    pub(crate) has_expired: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub(crate) client: IpAddr,
    pub(crate) age_ms: u64,
    /// The cause, if the last result is a failure.
    pub(crate) failure: Option<String>,
    /// Whether the client fails by the rule, which may take several failures.
    pub(crate) fails: bool,
    pub(crate) is_regular: bool,
}
