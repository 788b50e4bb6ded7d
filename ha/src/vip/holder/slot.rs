//! One address of a virtual router, and its state on our interface.

use std::net::IpAddr;

use super::retry::Retry;
use super::types::{Action, Presence};

/// One address of the virtual router.
#[derive(Clone, Debug)]
pub(super) struct AddressSlot {
    pub(super) address: IpAddr,
    pub(super) presence: Presence,
    /// Added or adopted by us, and not yet removed.
    pub(super) ours: bool,
    pub(super) remove_retry: Option<Retry>,
    /// Why the kernel has refused the address, while the router is Active without it.
    pub(super) refused: Option<String>,
    /// The address has left the settings, and may still have to be removed.
    pub(super) retired: bool,
}

impl AddressSlot {
    /// The slot of an address that is not on the interface.
    pub(super) fn new(address: IpAddr) -> Self {
        Self {
            address,
            presence: Presence::default(),
            ours: false,
            remove_retry: None,
            refused: None,
            retired: false,
        }
    }

    /// Records that the address has vanished with its interface.
    pub(super) fn vanish(&mut self) {
        (self.ours, self.presence, self.remove_retry) = (false, Presence::default(), None);
    }

    /// Records that the address was removed.
    pub(super) fn set_absent(&mut self) {
        (self.ours, self.remove_retry) = (false, None);
        (self.presence.exact, self.presence.marked) = (false, false);
    }

    /// Records that the address is ours: added if `new`, otherwise adopted.
    pub(super) fn set_present(&mut self, new: bool) {
        (self.ours, self.refused) = (true, None);
        (self.presence.exact, self.presence.marked) = (true, new || self.presence.marked);
    }

    /// Whether the address is there with a shorter prefix, as the owner's own or by an operator's doing. It is used
    /// as it is.
    pub(super) fn is_own(&self) -> bool {
        self.presence.shorter.is_some() && !self.presence.exact
    }

    pub(super) fn remove(&self) -> Action {
        Action::RemoveAddress(self.address)
    }
}
