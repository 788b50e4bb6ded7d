//! The addresses that the kernel is adding for an Active router. Its announcement and its advert wait for them.
//!
//! If one address cannot be added, all are given up, unless no other router would do better.

use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::vip::{VipSettings, shown};
use cygnet_netlink::wire::Message;

use super::Action;
use super::addresses::{Addresses, shown_interfaces};
use crate::vip::election::Reason;

#[derive(Clone, Debug, Default)]
pub(super) struct Adding {
    /// The reason for the takeover; `None` if the router has claimed the addresses before.
    takeover: Option<Reason>,
    /// The latest advert of the election.
    advert: Option<Message>,
    /// The addresses that the kernel has not confirmed yet.
    waiting: Vec<IpAddr>,
    /// The addresses that have entered the settings of an Active router.
    newly_configured: Vec<IpAddr>,
    /// The addresses that were there already.
    adopted: Vec<IpAddr>,
    /// The first address that is newly left out, with the error.
    refused: Option<(IpAddr, String)>,
    /// After all are added, the router waits for the rest of its sync group.
    waits_for_group: bool,
}

impl Adding {
    pub(super) fn for_takeover(reason: Reason, addresses: Vec<IpAddr>, waits_for_group: bool) -> Self {
        Self { takeover: Some(reason), waiting: addresses, waits_for_group, ..Self::default() }
    }

    /// For addresses that an Active router lacks.
    pub(super) fn again(addresses: Vec<IpAddr>) -> Self {
        Self { waiting: addresses, ..Self::default() }
    }

    /// The actions that add the addresses.
    pub(super) fn additions(&self) -> Vec<Action> {
        self.waiting.iter().copied().map(Action::AddAddress).collect()
    }

    pub(super) fn add_newly_configured(&mut self, addresses: &[IpAddr]) {
        self.waiting.extend(addresses);
        self.newly_configured.extend(addresses);
    }

    pub(super) fn delay_advert(&mut self, advert: Message) {
        self.advert = Some(advert);
    }

    /// Whether the router has claimed nothing yet, and so need not resign.
    pub(super) fn is_takeover(&self) -> bool {
        self.takeover.is_some()
    }

    pub(super) fn is_last(&self, address: IpAddr) -> bool {
        self.waiting == [address]
    }

    pub(super) fn is_complete(&self) -> bool {
        self.waiting.is_empty() && !self.waits_for_group
    }

    pub(super) fn waits_only_for_group(&self) -> bool {
        self.waiting.is_empty() && self.waits_for_group
    }

    pub(super) fn on_added(&mut self, address: IpAddr, is_new: bool) {
        self.waiting.retain(|waiting| *waiting != address);
        if !is_new {
            self.adopted.push(address);
        }
    }

    /// Whether the router stays Active although it has failed to add this address. It needs an advertised one.
    pub(super) fn may_go_without(
        &self,
        address: IpAddr,
        is_last_resort: bool,
        addresses: &Addresses,
        settings: &VipSettings,
    ) -> bool {
        let has_another =
            settings.addresses.iter().any(|other| *other != address && !addresses.is_unheld(*other));
        has_another
            && match self.takeover {
                // The old holder knew the result of the rehearsal, and has still found this node the better one.
                Some(Reason::Requested(_) | Reason::Relieves { .. }) => addresses.is_blocked(address),
                Some(Reason::Preempts { .. } | Reason::PreemptsRank { .. }) => false,
                Some(Reason::Upgraded) => true,
                // The ranking then moves all addresses to a better node, with their connections.
                None if self.newly_configured.contains(&address) => true,
                _ => is_last_resort || addresses.is_unheld(address),
            }
    }

    pub(super) fn go_without(&mut self, address: IpAddr, error: String, addresses: &mut Addresses) {
        self.waiting.retain(|waiting| *waiting != address);
        if addresses.on_refused(address, &error) {
            self.refused.get_or_insert((address, error));
        }
    }

    /// The events, the announcement and the advert that follow the last address.
    pub(super) fn complete(self, addresses: &Addresses, settings: &VipSettings) -> Vec<Action> {
        debug_assert!(self.waiting.is_empty(), "nothing is claimed that the kernel lacks");
        let mut actions = Vec::new();
        if let Some(reason) = &self.takeover {
            let all = addresses.shown();
            let interface = shown_interfaces(settings, settings.all_addresses());
            let what = if addresses.are_all_permanent() {
                format!("this node is active, and has {all} on {interface} as its own")
            } else {
                format!("this node is active, and holds {all} on {interface}")
            };
            actions.push(Action::event(reason.severity(), what, reason.to_string()));
            if !self.adopted.is_empty() {
                let what = format!("this node adopts {}, which was there already", shown(&self.adopted));
                actions.push(Action::event(
                    Severity::Info,
                    what,
                    "it is removed when this node is no longer active",
                ));
            }
        }
        if let Some((address, error)) = self.refused {
            let interface = settings.interface_of(address);
            let what = format!(
                "this node cannot add {address} to {interface}, and holds the other addresses without it"
            );
            actions.push(Action::event(Severity::Warning, what, error));
        }
        actions.push(Action::Announce);
        actions.extend(self.advert.map(Action::SendAdvert));
        actions
    }
}
