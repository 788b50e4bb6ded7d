//! The JSON types of `GET /v1/responses`, and of the findings from responses.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::connections::SilentNode;

/// The names of the status classes, in the order of [`ResponseCount::by_class`].
pub const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The HTTP responses of a service, or of one of its servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseCount {
    pub service: String,
    /// `None`: all responses to the service's clients, including Cygnet's own.
    pub server: Option<String>,
    /// The number of responses from 1xx to 5xx.
    pub by_class: [u64; 5],
}

impl ResponseCount {
    #[must_use]
    pub fn total(&self) -> u64 {
        self.by_class.iter().sum()
    }

    /// The responses with a status of 500 or more.
    #[must_use]
    pub fn errors(&self) -> u64 {
        self.by_class[4]
    }
}

/// `GET /v1/responses`: the recent responses through all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentResponses {
    /// The period that is counted.
    pub over_ms: u64,
    /// The services and servers that had responses: those with the most errors first, then the busiest.
    pub counts: Vec<ResponseCount>,
    /// The nodes that could not be counted.
    pub silent: Vec<SilentNode>,
}

/// Adds up the counts of the same service and server, and sorts them for [`RecentResponses::counts`].
pub(crate) fn sum(counts: impl IntoIterator<Item = ResponseCount>) -> Vec<ResponseCount> {
    let mut sums: BTreeMap<_, [u64; 5]> = BTreeMap::new();
    for ResponseCount { service, server, by_class } in counts {
        let sum = sums.entry((service, server)).or_default();
        sum.iter_mut().zip(by_class).for_each(|(sum, count)| *sum = sum.saturating_add(count));
    }
    let count = |((service, server), by_class)| ResponseCount { service, server, by_class };
    let mut sums: Vec<ResponseCount> = sums.into_iter().map(count).collect();
    sums.sort_by_key(|count| Reverse((count.errors(), count.total())));
    sums
}

/// A server that responds to many requests with an error, or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErringServer {
    pub service: String,
    pub server: String,
    /// How many of its recent responses had a status of 500 or more, or were cut off; 0 if it has stopped responding.
    pub errors: u64,
    /// Whether all its recent clients fail.
    #[serde(default)]
    pub fails_all: bool,
    /// The requests in flight, if it has stopped responding; otherwise 0.
    #[serde(default)]
    pub waiting: u64,
}

/// A service none of whose requests through this node has succeeded lately.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub service: String,
    /// The addresses of the servers that get its clients.
    pub servers: Vec<String>,
    /// The number of recent clients that fail.
    pub failures: u64,
    /// The commonest cause.
    pub cause: String,
    /// The evidence that does not come from clients alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<String>,
    /// Whether the requests are those for static files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_files: bool,
    pub remedy: String,
    /// The time since the latest one, if that is too long to know whether the service still fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quiet_ms: Option<u64>,
}
