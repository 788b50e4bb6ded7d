//! The resignation advert that the guard sends for this node when its process has died. Routers outside the cluster
//! (keepalived, ucarp) do not get the death notice, and would otherwise wait for three intervals.
//!
//! The guard has the advert only while this node holds the address. It is withdrawn before the address is released, so
//! that a crash in between sends nothing rather than something wrong.
//!
//! A signed resignation must be newer than the last advert, and recent when it arrives. So it is renewed after each
//! advert, at most every [`SPACING`]. After a crash in between it is rejected as a replay, and the others wait for the
//! usual three intervals.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::guard::Resignation;
use cygnet_netlink::wire::Message;
use cygnet_netlink::wire::trailer::Stamp;

use super::port::{Advert, Destinations, EncodedAdvert};
use super::run::Driver;
use crate::vip::core::RouterId;

/// Minimum interval between two resignations that differ only in their stamp, so that the guard's pipe is not
/// flooded. With shorter advertisement intervals, waiting for three of them costs little.
const SPACING: Duration = Duration::from_millis(100);

/// The source addresses and the advert, with its stamp and key ID if it is signed.
type Registered = (Vec<IpAddr>, Message, Option<(u8, Stamp)>);

/// The resignation that the guard has for one virtual router.
#[derive(Default)]
pub(super) struct GuardResignation {
    /// The advert from which the resignations were built.
    told: Option<Registered>,
    /// When they were registered.
    at: Time,
    /// One for the group, or for each peer.
    resignations: Vec<Resignation>,
}

impl GuardResignation {
    fn is_recent(&self, now: Time) -> bool {
        now.since(self.at) < SPACING
    }
}

/// Whether two resignations are signed with the same key, and differ only in their stamp.
fn is_all_but_stamp(one: &Option<Registered>, other: &Option<Registered>) -> bool {
    match (one, other) {
        (Some((from, says, Some((key, _)))), Some((other_from, other_says, Some((other_key, _))))) => {
            (from, says, key) == (other_from, other_says, other_key)
        }
        _ => false,
    }
}

impl Driver {
    /// Updates the guard's resignation for this virtual router.
    pub(super) fn register_resignation(&mut self, id: RouterId) {
        let Some(router) = self.station.router(id) else { return };
        let router_io = self.router_io.entry(id).or_default();
        let (settings, resignation) = (router.settings(), router.holder().resignation());
        if resignation.is_none() && router_io.guard_resignation.told.is_none() {
            return;
        }
        let (recipients, name) = (Destinations::of(settings), settings.interface.clone());
        let mac = settings.mac().filter(|_| settings.peers.is_empty());
        let port = self.ports.get(&name);
        let now = resignation.zip(port.and_then(|port| port.sources(&recipients)));
        let key = settings.auth.as_ref().and_then(|auth| auth.signs_with()).cloned();
        let signed = key.as_ref().zip(router_io.stamps.after_last());
        if key.is_some() && signed.is_none() {
            // No advert was sent yet, so there is nothing to resign from.
            return;
        }
        let now =
            now.map(|(message, sources)| (sources, message, signed.map(|(key, stamp)| (key.id(), stamp))));
        let (at, told) = (Time::ZERO + self.origin.elapsed(), &router_io.guard_resignation.told);
        if *told == now || router_io.guard_resignation.is_recent(at) && is_all_but_stamp(told, &now) {
            return;
        }
        self.withdraw_resignation(id);
        let Some((_, message, _)) = &now else { return };
        let advert = Advert { message, signing: signed };
        let written = self.ports.get(&name).and_then(|port| port.encode_advert(&recipients, &advert));
        let Some(adverts) = written else { return };
        let resignation = |EncodedAdvert { source, destination, bytes: payload }| {
            let interface = name.clone();
            Resignation { interface, source, destination, payload, mac }
        };
        let resignations: Vec<Resignation> = adverts.into_iter().map(resignation).collect();
        for resignation in &resignations {
            self.guardian.resign(resignation);
        }
        self.router_io.entry(id).or_default().guard_resignation =
            GuardResignation { told: now, at, resignations };
    }

    /// Withdraws the guard's resignation for this virtual router.
    fn withdraw_resignation(&mut self, id: RouterId) {
        let Some(router_io) = self.router_io.get_mut(&id) else { return };
        for resignation in std::mem::take(&mut router_io.guard_resignation).resignations {
            self.guardian.unresign(&resignation);
        }
    }
}
