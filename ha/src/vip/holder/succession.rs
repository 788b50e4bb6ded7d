//! Passes the role to another process of this node, without a gap.
//!
//! ```text
//!   old: Active, advertises ........................... ends without a word, and leaves the address where it is
//!   new: Down; knows that the address is no leftover, and begins as Active: adopts it, announces it, advertises
//! ```
//! For a moment both processes send the same adverts from the same address, so other routers see one router.

use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use super::Holder;
use crate::vip::Role;
use crate::vip::election::Action;

impl Holder {
    /// Leaves addresses that this holder has not added to the other process of an upgrade, until [`Holder::end_upgrade`].
    pub fn begin_upgrade(&mut self) {
        self.has_sibling = true;
    }

    /// Makes this holder begin as Active once it can serve, because the predecessor process holds the addresses.
    pub fn succeed(&mut self) {
        self.succeeds = self.settings.mode == Mode::Hold && self.role == Role::Down;
    }

    /// Handles the end of the other process. From now on an address that we have not added counts as stale.
    pub fn end_upgrade(&mut self) {
        (self.succeeds, self.has_sibling) = (false, false);
    }

    /// Joins the election: from the start, or as the successor of another process.
    pub(super) fn join(&mut self, now: Time) -> Vec<Action> {
        match std::mem::take(&mut self.succeeds) {
            true => self.election.succeed(now),
            false => self.election.start(now),
        }
    }

    /// Whether this holder still waits to succeed the predecessor process.
    #[must_use]
    pub fn has_predecessor(&self) -> bool {
        self.succeeds
    }
}
