//! The JSON types of `GET /v1/responses`.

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
