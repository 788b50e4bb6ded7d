//! Adds the addresses at a takeover, handles failures to add or remove one, and restores one that another program has
//! removed.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, shown};
use cygnet_netlink::wire::Message;

use super::retry::Retry;
use super::slot::AddressSlot;
use super::{Action, Holder, event};
use crate::vip::Role;
use crate::vip::election::Reason;

/// Minimum interval for restoring an address, in case another daemon keeps removing it.
pub const READD_SPACING: Duration = Duration::from_secs(1);

/// A takeover or a restore that waits for addresses to be added.
#[derive(Clone, Debug, Default)]
pub(super) struct Pending {
    /// The event of the take-over; without it the addresses are only added again.
    pub(super) taken_over: Option<Reason>,
    pub(super) advert: Option<Message>,
    /// The addresses that the kernel has not confirmed yet.
    pub(super) waiting: Vec<IpAddr>,
    /// The addresses that have entered the settings of an Active router.
    pub(super) newly_configured: Vec<IpAddr>,
    /// The addresses that were there already.
    pub(super) adopted: Vec<IpAddr>,
    /// The first address that is newly left out, with the error.
    pub(super) refused: Option<(IpAddr, String)>,
    /// After all are added, wait for the group.
    pub(super) holds_back: bool,
}

impl Pending {
    /// Whether the kernel has confirmed all addresses.
    pub(super) fn is_complete(&self) -> bool {
        self.waiting.is_empty() && !self.holds_back
    }
}

impl Holder {
    /// Handles the result of [`Action::AddAddress`]: whether the address was new.
    pub fn added(&mut self, now: Time, address: IpAddr, answer: Result<bool, String>) -> Vec<Action> {
        let Some(place) = self.places.iter_mut().find(|place| place.address == address) else {
            return Vec::new();
        };
        if let Ok(new) = answer {
            place.set_present(new);
        }
        // Adding another address has failed meanwhile, or this one has left the settings.
        let is_unwanted = place.ours && (self.role != Role::Active || place.retired);
        let mut actions = Vec::from_iter(is_unwanted.then(|| place.remove()));
        let Some(mut pending) = self.adding.take().filter(|_| self.role == Role::Active) else {
            return actions;
        };
        match answer {
            Ok(new) => {
                pending.waiting.retain(|waiting| *waiting != address);
                pending.adopted.extend((!new).then_some(address));
            }
            Err(error) if self.may_go_without(address, &pending) => {
                self.go_without(address, error, &mut pending);
            }
            Err(error) => return self.failed_to_add(now, address, &error, &pending),
        }
        match pending.is_complete() {
            true => actions.extend(self.added_all(now, pending)),
            false => self.adding = Some(pending),
        }
        actions
    }

    /// Handles the result of [`Action::RemoveAddress`].
    pub fn removed(&mut self, now: Time, address: IpAddr, answer: Result<bool, String>) -> Vec<Action> {
        let Some(place) = self.places.iter_mut().find(|place| place.address == address) else {
            return Vec::new();
        };
        match answer {
            Ok(_) => {
                place.set_absent();
                if self.is_ours() {
                    return Vec::new();
                }
                self.final_advert.take().map(Action::SendAdvert).into_iter().collect()
            }
            Err(error) => {
                self.final_advert = None;
                if (self.role == Role::Active && !place.retired) || !place.ours {
                    // The removal took so long that the address is wanted again, by this holder or by its successor.
                    return Vec::new();
                }
                let first = place.remove_retry.is_none();
                place.remove_retry = Some(Retry::after(now, place.remove_retry));
                if !first {
                    return Vec::new();
                }
                let what = format!("this node cannot remove {address}: two nodes may hold it");
                vec![event(Severity::Alert, what, error)]
            }
        }
    }

    pub(super) fn added_all(&mut self, now: Time, pending: Pending) -> Vec<Action> {
        self.add_retry = None;
        let mut actions = Vec::new();
        if let Some(reason) = &pending.taken_over {
            let (all, interface) =
                (self.shown_addresses(), self.shown_interfaces(self.settings.all_addresses()));
            let what = match self.configured().all(AddressSlot::is_own) {
                true => format!("this node is active, and has {all} on {interface} as its own"),
                false => format!("this node is active, and holds {all} on {interface}"),
            };
            actions.push(event(reason.severity(), what, reason.to_string()));
            if !pending.adopted.is_empty() {
                let what = format!("this node adopts {}, which was there already", shown(&pending.adopted));
                let why = "it is removed when this node is no longer active".to_owned();
                actions.push(event(Severity::Info, what, why));
            }
        }
        actions.extend(self.report_refused(&pending));
        actions.push(Action::Announce);
        self.announce = Some(self.next_announcement(now, 0));
        actions.extend(pending.advert.map(Action::SendAdvert));
        actions
    }

    /// A node that cannot add the address must not stay Active: it would be a black hole.
    fn failed_to_add(&mut self, now: Time, address: IpAddr, error: &str, pending: &Pending) -> Vec<Action> {
        let first = self.add_retry.is_none();
        self.add_retry = Some(Retry::after(now, self.add_retry));
        let mut actions = Vec::new();
        if first {
            let what = format!("this node cannot add {address} to {}", self.settings.interface_of(address));
            actions.push(event(Severity::Alert, what, error.to_owned()));
        }
        let message = self.election.stop(&format!("{address} cannot be added: {error}"));
        let followed = self.follow(now, message);
        // At a take-over nothing was claimed yet, so there is nothing to resign from.
        let claimed = pending.taken_over.is_none();
        actions.extend(
            followed.into_iter().filter(|action| claimed || !matches!(action, Action::SendAdvert(_))),
        );
        actions
    }

    /// Adds the addresses that are gone although this node is Active.
    pub(super) fn add_again(&mut self, now: Time, why: &str) -> Vec<Action> {
        self.readd_not_before = now + READD_SPACING;
        let gone = self.needed().filter(|place| !place.presence.any());
        let waiting: Vec<IpAddr> = gone.map(|place| place.address).collect();
        let what =
            format!("{} was gone from {}", shown(&waiting), self.shown_interfaces(waiting.iter().copied()));
        let event = event(Severity::Warning, what, why.to_owned());
        let actions = std::iter::once(event).chain(waiting.iter().copied().map(Action::AddAddress)).collect();
        self.adding = Some(Pending { waiting, ..Pending::default() });
        actions
    }

    /// Whether all other addresses have been added, and only this one is pending.
    #[must_use]
    pub fn is_last_to_add(&self, address: IpAddr) -> bool {
        self.adding.as_ref().is_some_and(|pending| pending.waiting == [address])
    }

    /// Whether this router is Active and advertising, but the kernel lacks one of its addresses.
    pub(super) fn lacks_address(&self) -> bool {
        self.settings.mode == Mode::Hold
            && self.role == Role::Active
            && self.election.listens().is_none()
            && self.adding.is_none()
            && !self.is_present()
    }
}
