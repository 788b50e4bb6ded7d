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

use cygnet_netlink::guard::Resignation;
use cygnet_netlink::wire::Message;
use cygnet_netlink::wire::trailer::Stamp;

use super::port::{Advert, Speaks, Written};
use super::run::Driver;
use crate::time::Time;
use crate::vip::station::RouterId;

/// Between two that differ in their stamp only: the guard must not be flooded through its pipe. With shorter intervals three of
/// them are not long.
const SPACING: Duration = Duration::from_millis(100);

/// The source addresses and the advert, with its stamp and key ID if it is signed.
type Registered = (Vec<IpAddr>, Message, Option<(u8, Stamp)>);

/// The resignation that the guard has for one virtual router.
#[derive(Default)]
pub(super) struct GuardResignation {
    /// What it was made of.
    told: Option<Registered>,
    /// When.
    at: Time,
    /// One for the group, or for each peer.
    resignations: Vec<Resignation>,
}

impl GuardResignation {
    fn is_recent(&self, now: Time) -> bool {
        now.since(self.at) < SPACING
    }
}

/// Whether the two are signed under one key, and say the same.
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
        let outlet = self.outlets.entry(id).or_default();
        let (settings, resignation) = (router.settings(), router.holder().resignation());
        if resignation.is_none() && outlet.bequest.told.is_none() {
            return;
        }
        let (speaks, name) = (Speaks::of(settings), settings.interface.clone());
        let mac = settings.mac().filter(|_| settings.peers.is_empty());
        let port = self.ports.get(&name);
        let now = resignation.zip(port.and_then(|port| port.sources(&speaks)));
        let key = settings.auth.as_ref().and_then(|auth| auth.signs_with()).cloned();
        let signed = key.as_ref().zip(outlet.stamps.after_last());
        if key.is_some() && signed.is_none() {
            // Nothing was said yet, so there is nothing to take back.
            return;
        }
        let now =
            now.map(|(message, sources)| (sources, message, signed.map(|(key, stamp)| (key.id(), stamp))));
        let (at, told) = (Time::ZERO + self.origin.elapsed(), &outlet.bequest.told);
        if *told == now || outlet.bequest.is_recent(at) && is_all_but_stamp(told, &now) {
            return;
        }
        self.disinherit(id);
        let Some((_, message, _)) = &now else { return };
        let advert = Advert { message, seal: signed };
        let written = self.ports.get(&name).and_then(|port| port.written(&speaks, &advert));
        let Some(adverts) = written else { return };
        let resignation = |Written { source, destination, bytes: payload }| {
            let interface = name.clone();
            Resignation { interface, source, destination, payload, mac }
        };
        let resignations: Vec<Resignation> = adverts.into_iter().map(resignation).collect();
        for resignation in &resignations {
            self.guardian.resign(resignation);
        }
        self.outlets.entry(id).or_default().bequest = GuardResignation { told: now, at, resignations };
    }

    /// Takes it back.
    fn disinherit(&mut self, id: RouterId) {
        let Some(outlet) = self.outlets.get_mut(&id) else { return };
        for resignation in std::mem::take(&mut outlet.bequest).resignations {
            self.guardian.unresign(&resignation);
        }
    }
}
