//! The HTTP filter of a relay, with the limits on its heads.

use super::head_deadline::HeadDeadline;
use crate::http::{Filter, NO_ROOM_FOR_HEAD, Refusal};
use crate::proxy::limits::head_budget::HeadBudget;

/// An HTTP filter with the limits on its incomplete heads: a deadline, and a share of the budget.
pub(super) struct MeteredFilter {
    pub(super) filter: Filter,
    pub(super) deadline: HeadDeadline,
    charged: u32,
}

impl MeteredFilter {
    pub(super) fn new(filter: Filter) -> Self {
        Self { filter, deadline: HeadDeadline::default(), charged: 0 }
    }

    /// Charges the budget for the filter's incomplete head, and refuses that request if the limit is exceeded.
    pub(super) fn charge(&mut self, budget: &mut HeadBudget) -> Result<(), Refusal> {
        if budget.charge(&mut self.charged, self.filter.held()) {
            Ok(())
        } else {
            self.filter.refuse_head(NO_ROOM_FOR_HEAD)
        }
    }

    pub(super) fn release(&mut self, budget: &mut HeadBudget) {
        budget.charge(&mut self.charged, 0);
    }
}
