//! A holder that cannot set everything up: the results of its rehearsal, and holding only some of its addresses.
//!
//! A rehearsal only predicts, so it never keeps a router out of the election. If an address then really cannot be
//! added, the router gives all of them up, unless no other router would do better.

use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::vip::Mode;

use super::adding::Pending;
use super::{Action, Holder, event};
use crate::vip::election::Reason;
use crate::vip::{Blocker, Role};

impl Holder {
    /// Handles the result of a rehearsal. A holder tries again to add the addresses that it lacks, unless the rehearsal
    /// says that this is futile.
    pub fn rehearsed(&mut self, blockers: Vec<Blocker>) -> Vec<Action> {
        self.blockers = blockers;
        if self.role != Role::Active || self.adding.is_some() || self.election.listens().is_some() {
            return Vec::new();
        }
        let waiting: Vec<IpAddr> = self.unheld().filter(|address| !self.is_blocked(*address)).collect();
        let actions = waiting.iter().copied().map(Action::AddAddress).collect();
        self.adding = (!waiting.is_empty()).then(|| Pending { waiting, ..Pending::default() });
        actions
    }

    /// Sets whether no other router can be expected to take the addresses if this one gives them up.
    pub fn set_last_resort(&mut self, is_last_resort: bool) {
        self.is_last_resort = is_last_resort;
    }

    /// The addresses that this router lacks although it is Active, because the kernel has refused them.
    pub fn unheld(&self) -> impl Iterator<Item = IpAddr> {
        self.places
            .iter()
            .filter(|place| place.refused.is_some() && !place.retired)
            .map(|place| place.address)
    }

    /// The worst reason why this router cannot set everything up.
    #[must_use]
    pub fn blocker(&self) -> Option<Blocker> {
        let mut slots = self.places.iter().filter(|place| !place.retired);
        if let Some((address, error)) = slots.find_map(|place| Some((place.address, place.refused.as_ref()?)))
        {
            let predicted = self.blockers.iter().find(|blocker| blocker.address == Some(address));
            return Some(predicted.cloned().unwrap_or_else(|| Blocker {
                address: Some(address),
                what: format!("{address}: {error}"),
                remedy: format!("check the settings of {}", self.settings.interface_of(address)),
            }));
        }
        let holds = self.settings.mode == Mode::Hold;
        // Of equal candidates, `max_by_key` returns the last.
        self.blockers.iter().rev().filter(|_| holds).max_by_key(|blocker| blocker.shortfall()).cloned()
    }

    /// Whether the last rehearsal has failed.
    #[must_use]
    pub fn has_failed_rehearsal(&self) -> bool {
        !self.blockers.is_empty()
    }

    /// Whether the kernel has refused an address, or would. A blocked IPv4 address may only lack its ARP responses.
    #[must_use]
    pub fn cannot_add(&self, address: IpAddr) -> bool {
        self.unheld().any(|unheld| unheld == address) || (address.is_ipv6() && self.is_blocked(address))
    }

    fn is_blocked(&self, address: IpAddr) -> bool {
        self.blockers.iter().any(|blocker| blocker.address == Some(address))
    }

    /// Whether the router stays Active although it has failed to add this address. It needs an advertised one.
    pub(super) fn may_go_without(&self, address: IpAddr, pending: &Pending) -> bool {
        let is_unheld = |address: IpAddr| self.unheld().any(|unheld| unheld == address);
        let has_another = self.settings.addresses.iter().any(|other| *other != address && !is_unheld(*other));
        has_another
            && match pending.taken_over {
                // The holder knew the result of the rehearsal, and has still found this node the better one.
                Some(Reason::Inherits(_) | Reason::Relieves { .. }) => self.is_blocked(address),
                Some(Reason::Preempts { .. } | Reason::PreemptsRank { .. }) => false,
                Some(Reason::Succeeds) => true,
                // The ranking then hands all addresses to a better node, with their connections.
                None if pending.newly_configured.contains(&address) => true,
                _ => self.is_last_resort || is_unheld(address),
            }
    }

    /// Records that the router goes on without an address.
    pub(super) fn go_without(&mut self, address: IpAddr, error: String, pending: &mut Pending) {
        pending.waiting.retain(|waiting| *waiting != address);
        let Some(place) = self.places.iter_mut().find(|place| place.address == address) else { return };
        place.set_absent();
        if place.refused.replace(error.clone()).is_none() {
            pending.refused.get_or_insert((address, error));
        }
    }

    /// The event about the first address that a takeover or a restore has left out.
    pub(super) fn report_refused(&self, pending: &Pending) -> Option<Action> {
        let (address, error) = pending.refused.as_ref()?;
        let interface = self.settings.interface_of(*address);
        let what = format!(
            "this node cannot add {address} to {interface}, and holds the other addresses without it"
        );
        Some(event(Severity::Warning, what, error.clone()))
    }
}
