//! Proposes drains in the form that all members understand.

use cygnet_base::levels::DRAIN_ORDER_LEVEL;

use super::handle::{Committed, Handle, ProposeError};
use crate::state::{Kind, SetDrain};

impl Handle {
    /// Commits a drain or its end. While a member is older, it goes without its stamp.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn set_drain(&self, set: SetDrain) -> Result<Committed, ProposeError> {
        if set.is_deferred {
            // A node that has just started may not know yet that the log has stamps.
            self.agreed().await?;
        }
        let has_older = !self.older_than(DRAIN_ORDER_LEVEL).is_empty();
        match set.change {
            Some(change) if has_older => self.propose(Kind::from(change)).await,
            _ => self.propose(Kind::SetDrain(set)).await,
        }
    }
}
