//! Decides whether a request may be sent again.

use cygnet_config::model::{Http, Retry};

use super::outgoing::Outgoing;
use crate::http::message::RequestFacts;

/// The most retries of a request, including those of attempts that no server has processed.
const RETRIES_MAX: u8 = 4;

#[derive(Default)]
pub(super) struct Retries {
    count: u8,
    /// Whether the one retry of a request that a server may have processed is used up.
    pub(super) is_spent: bool,
}

impl Retries {
    pub(super) fn is_first_attempt(&self) -> bool {
        self.count == 0
    }

    pub(super) fn has_more(&self) -> bool {
        self.count < RETRIES_MAX
    }

    /// Whether the request may be sent again after a server may have processed it.
    pub(super) fn allows_processed(
        &self,
        http: Option<&Http>,
        facts: &RequestFacts,
        body: &Outgoing,
    ) -> bool {
        let is_allowed = http.is_some_and(|http| http.retry == Retry::Idempotent);
        is_allowed && body.is_short(facts.body) && facts.is_idempotent && !self.is_spent
    }

    pub(super) fn record(&mut self, may_be_processed: bool) {
        self.count += 1;
        self.is_spent |= may_be_processed;
    }
}
