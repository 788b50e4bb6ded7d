//! The addresses of one virtual router, and their state in the kernel.
//!
//! An address that we have added is ours, and so is a /32 that was there when we became Active (adopted, with an event).
//! It is removed when the role ends, to avoid two holders. A /32 that is there while we are not Active is removed only
//! if it carries our mark, which shows that an earlier process left it. An address with a shorter prefix is never touched.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, VipSettings, shown};

use super::retry::Retry;
use super::{Action, Presence};
use crate::vip::takeover::Blocker;

/// One address.
#[derive(Clone, Debug)]
struct Slot {
    address: IpAddr,
    presence: Presence,
    /// Added or adopted by us, and not yet removed.
    is_ours: bool,
    removal_retry: Option<Retry>,
    /// Why the kernel has refused the address, while the router is Active without it.
    refusal: Option<String>,
    /// The address has left the settings, and may still have to be removed.
    is_retired: bool,
}

impl Slot {
    fn new(address: IpAddr) -> Self {
        Self {
            address,
            presence: Presence::default(),
            is_ours: false,
            removal_retry: None,
            refusal: None,
            is_retired: false,
        }
    }

    fn disown(&mut self) {
        self.is_ours = false;
        self.removal_retry = None;
    }

    fn set_absent(&mut self) {
        self.disown();
        self.presence.exact = false;
        self.presence.marked = false;
    }

    /// Whether the address is there with a shorter prefix, as the owner's own or by an operator's doing. It is used as it is.
    fn is_permanent(&self) -> bool {
        self.presence.shorter.is_some() && !self.presence.exact
    }
}

/// Decides whether the holder adopts, ignores or removes an address that it has not added.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ownership {
    /// This router holds the addresses, or is about to.
    Active,
    /// The other process of an upgrade may have added it.
    Shared,
    /// If it has our mark, an earlier process has left it.
    Sole,
}

#[derive(Clone, Debug)]
pub(super) struct Addresses {
    /// In the order of the settings, followed by the retired ones.
    slots: Vec<Slot>,
    /// The kernel has reported the addresses at least once.
    is_surveyed: bool,
    /// The result of the last rehearsal. It only predicts, so it never keeps a router out of the election.
    blockers: Vec<Blocker>,
}

impl Addresses {
    pub(super) fn new(settings: &VipSettings) -> Self {
        Self {
            slots: settings.all_addresses().map(Slot::new).collect(),
            is_surveyed: false,
            blockers: Vec::new(),
        }
    }

    fn slot_mut(&mut self, address: IpAddr) -> Option<&mut Slot> {
        self.slots.iter_mut().find(|slot| slot.address == address)
    }

    /// The addresses that are in the settings.
    fn configured(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().filter(|slot| !slot.is_retired)
    }

    /// The same, without those that the kernel has refused.
    fn needed(&self) -> impl Iterator<Item = &Slot> {
        self.configured().filter(|slot| slot.refusal.is_none())
    }

    pub(super) fn knows(&self, address: IpAddr) -> bool {
        self.slots.iter().any(|slot| slot.address == address)
    }

    pub(super) fn is_surveyed(&self) -> bool {
        self.is_surveyed
    }

    pub(super) fn are_present(&self) -> bool {
        self.missing().next().is_none()
    }

    /// The needed addresses that the kernel lacks.
    pub(super) fn missing(&self) -> impl Iterator<Item = IpAddr> {
        self.needed().filter(|slot| !slot.presence.any()).map(|slot| slot.address)
    }

    /// The addresses that another program has on this node.
    pub(super) fn foreign(&self) -> Vec<IpAddr> {
        self.configured()
            .filter(|slot| slot.presence.any() && !slot.is_ours)
            .map(|slot| slot.address)
            .collect()
    }

    pub(super) fn is_any_ours(&self) -> bool {
        self.slots.iter().any(|slot| slot.is_ours)
    }

    pub(super) fn are_all_ours(&self) -> bool {
        self.needed().all(|slot| slot.is_ours && slot.presence.any())
    }

    pub(super) fn are_all_permanent(&self) -> bool {
        self.configured().all(Slot::is_permanent)
    }

    pub(super) fn holds(&self, address: IpAddr) -> bool {
        self.slots.iter().any(|slot| slot.is_ours && slot.address == address)
    }

    /// The first few needed addresses, for a line of text.
    pub(super) fn shown(&self) -> String {
        shown(&self.needed().map(|slot| slot.address).collect::<Vec<_>>())
    }

    pub(super) fn cede(&mut self, addresses: &[IpAddr]) {
        self.slots.iter_mut().filter(|slot| addresses.contains(&slot.address)).for_each(Slot::disown);
    }

    /// Records that the interface of the adverts has vanished, with the addresses on it.
    pub(super) fn on_interface_missing(&mut self, settings: &VipSettings) {
        for slot in
            self.slots.iter_mut().filter(|slot| settings.interface_of(slot.address) == settings.interface)
        {
            slot.disown();
            slot.presence = Presence::default();
        }
    }

    /// Takes the kernel's state of each address, in the order of the settings. Returns the removals of stale ones.
    pub(super) fn on_snapshot(
        &mut self,
        presences: &[Presence],
        ownership: Ownership,
        settings: &VipSettings,
    ) -> Vec<Action> {
        self.is_surveyed = true;
        let mut actions = Vec::new();
        for (slot, presence) in self.slots.iter_mut().filter(|slot| !slot.is_retired).zip(presences) {
            slot.presence = *presence;
            slot.refusal.take_if(|_| presence.shorter.is_some());
            if ownership != Ownership::Active && !presence.exact {
                slot.disown();
            } else if ownership == Ownership::Sole
                && settings.mode == Mode::Hold
                && presence.marked
                && !slot.is_ours
            {
                slot.is_ours = true;
                let what = format!(
                    "this node removes {} from {}",
                    slot.address,
                    settings.interface_of(slot.address)
                );
                actions.push(Action::event(
                    Severity::Warning,
                    what,
                    "an earlier process of Cygnet left it there",
                ));
                actions.push(Action::RemoveAddress(slot.address));
            }
        }
        actions
    }

    /// Cancels the pending removals, and returns the addresses that a takeover must add.
    pub(super) fn begin_takeover(&mut self) -> Vec<IpAddr> {
        self.slots.iter_mut().filter(|slot| !slot.is_retired).for_each(|slot| slot.removal_retry = None);
        self.configured().filter(|slot| !slot.is_permanent()).map(|slot| slot.address).collect()
    }

    /// Records that an address is ours: added if it `is_new`, and otherwise adopted.
    pub(super) fn on_added(&mut self, address: IpAddr, is_new: bool) {
        let Some(slot) = self.slot_mut(address) else { return };
        slot.is_ours = true;
        slot.refusal = None;
        slot.presence.exact = true;
        slot.presence.marked |= is_new;
    }

    /// Whether an address is ours although the role has ended, or it has left the settings.
    pub(super) fn is_unwanted(&self, address: IpAddr, is_active: bool) -> bool {
        self.slots
            .iter()
            .any(|slot| slot.address == address && slot.is_ours && (!is_active || slot.is_retired))
    }

    /// Records that the router goes on without an address. Returns whether that is new.
    pub(super) fn on_refused(&mut self, address: IpAddr, error: &str) -> bool {
        let Some(slot) = self.slot_mut(address) else { return false };
        slot.set_absent();
        slot.refusal.replace(error.to_owned()).is_none()
    }

    pub(super) fn forget_refusals(&mut self) {
        self.slots.iter_mut().for_each(|slot| slot.refusal = None);
    }

    /// The addresses that the kernel has refused.
    pub(super) fn unheld(&self) -> impl Iterator<Item = IpAddr> {
        self.configured().filter(|slot| slot.refusal.is_some()).map(|slot| slot.address)
    }

    pub(super) fn is_unheld(&self, address: IpAddr) -> bool {
        self.unheld().any(|unheld| unheld == address)
    }

    /// The removal of each address that is ours.
    pub(super) fn removals(&self) -> impl Iterator<Item = Action> {
        self.slots.iter().filter(|slot| slot.is_ours).map(|slot| Action::RemoveAddress(slot.address))
    }

    pub(super) fn on_removed(&mut self, address: IpAddr) {
        self.slot_mut(address).into_iter().for_each(Slot::set_absent);
    }

    /// Schedules the next attempt to remove an address. Returns whether this was the first failure.
    pub(super) fn retry_removal(&mut self, now: Time, address: IpAddr) -> bool {
        let Some(slot) = self.slot_mut(address) else { return false };
        slot.removal_retry.replace(Retry::after(now, slot.removal_retry)).is_none()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.slots.iter().filter_map(|slot| slot.removal_retry?.due()).min()
    }

    /// The removals to try again now.
    pub(super) fn due_removals(&mut self, now: Time) -> Vec<Action> {
        let due = self
            .slots
            .iter_mut()
            .filter_map(|slot| Retry::begin(&mut slot.removal_retry, now).then_some(slot.address));
        due.map(Action::RemoveAddress).collect()
    }

    /// Follows new settings. Returns the addresses to add, which only a router that `holds` has, and those to remove.
    pub(super) fn reconfigure(
        &mut self,
        settings: &VipSettings,
        holds: bool,
        is_adding: bool,
    ) -> (Vec<IpAddr>, Vec<IpAddr>) {
        let mut before: BTreeMap<IpAddr, Slot> =
            self.slots.drain(..).map(|slot| (slot.address, slot)).collect();
        let mut to_add = Vec::new();
        for address in settings.all_addresses() {
            let known = before.remove(&address);
            if holds && known.as_ref().is_none_or(|slot| slot.is_retired) {
                to_add.push(address);
            }
            let mut slot = known.unwrap_or_else(|| Slot::new(address));
            slot.is_retired = false;
            slot.removal_retry.take_if(|_| holds);
            self.slots.push(slot);
        }
        let mut to_remove = Vec::new();
        // A slot that is not ours is still needed if the kernel may be adding its address.
        let is_adding = is_adding || !to_add.is_empty();
        for slot in before.into_values().filter(|slot| slot.is_ours || !slot.is_retired || is_adding) {
            if slot.is_ours && !slot.is_retired {
                to_remove.push(slot.address);
            }
            self.slots.push(Slot { is_retired: true, ..slot });
        }
        (to_add, to_remove)
    }

    pub(super) fn set_blockers(&mut self, blockers: Vec<Blocker>) {
        self.blockers = blockers;
    }

    #[cfg(test)]
    pub(super) fn retries_all_removals(&self) -> bool {
        self.slots.iter().all(|slot| !slot.is_ours || slot.removal_retry.is_some())
    }

    pub(super) fn has_blockers(&self) -> bool {
        !self.blockers.is_empty()
    }

    /// Whether the rehearsal says that the kernel would refuse an address.
    pub(super) fn is_blocked(&self, address: IpAddr) -> bool {
        self.blockers.iter().any(|blocker| blocker.address == Some(address))
    }

    /// A real refusal counts before the results of the rehearsal.
    pub(super) fn worst_blocker(&self, settings: &VipSettings) -> Option<Blocker> {
        if let Some((address, error)) =
            self.configured().find_map(|slot| Some((slot.address, slot.refusal.as_ref()?)))
        {
            let predicted = self.blockers.iter().find(|blocker| blocker.address == Some(address));
            return Some(predicted.cloned().unwrap_or_else(|| Blocker {
                address: Some(address),
                what: format!("{address}: {error}"),
                remedy: format!("check the settings of {}", settings.interface_of(address)),
            }));
        }
        if settings.mode == Mode::Watch {
            return None;
        }
        // Of equal candidates, `max_by_key` returns the last.
        self.blockers.iter().rev().max_by_key(|blocker| blocker.shortfall()).cloned()
    }
}

/// The interfaces of these addresses, for a line of text.
pub(super) fn shown_interfaces(settings: &VipSettings, addresses: impl Iterator<Item = IpAddr>) -> String {
    let names: BTreeSet<&str> = addresses.map(|address| settings.interface_of(address)).collect();
    Vec::from_iter(names).join(", ")
}
