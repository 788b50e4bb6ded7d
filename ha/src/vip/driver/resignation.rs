//! The resignation advert that the guard sends for this node when its process has died. Routers outside the cluster
//! (keepalived, ucarp) do not get the death notice, and would otherwise wait for three intervals.
//!
//! The guard has the advert only while this node holds the address. It is withdrawn before the address is released, so
//! that a crash in between sends nothing rather than something wrong.
//!
//! A signed resignation must be newer than the last advert, and recent when it arrives. So it is renewed after each
//! advert, at most every [`SPACING`]. After a crash in between it is rejected as a replay, and the others wait for the
//! usual three intervals.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::guard::Resignation;
use cygnet_netlink::wire::Message;
use cygnet_netlink::wire::trailer::Stamp;

use super::context::Context;
use super::port::{Advert, Destinations, EncodedAdvert};
use crate::vip::core::{RouterId, VipCore};

/// Minimum interval between two resignations that differ only in their stamp, so that the guard's pipe is not
/// flooded. With shorter advertisement intervals, waiting for three of them costs little.
const SPACING: Duration = Duration::from_millis(100);

/// The source addresses and the advert, with its stamp and key ID if it is signed.
type Registered = (Vec<IpAddr>, Message, Option<(u8, Stamp)>);

/// The resignation that the guard has for one virtual router.
#[derive(Default)]
struct GuardResignation {
    /// The advert from which the resignations were built.
    advert: Option<Registered>,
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
        (Some((from, message, Some((key, _)))), Some((other_from, other_message, Some((other_key, _))))) => {
            (from, message, key) == (other_from, other_message, other_key)
        }
        _ => false,
    }
}

/// The resignations that the guard has, for all virtual routers.
#[derive(Default)]
pub(super) struct Resignations(BTreeMap<RouterId, GuardResignation>);

impl Resignations {
    /// Updates the guard's resignation for a virtual router. `stamp`: one that follows the router's last advert.
    pub(super) fn register(&mut self, id: RouterId, stamp: Option<Stamp>, context: &mut Context) {
        let now = context.now();
        let Some(router) = context.core.router(id) else { return };
        let current = self.0.entry(id).or_default();
        let message = router.holder().resignation();
        if message.is_none() && current.advert.is_none() {
            return;
        }
        let settings = router.settings();
        let key = settings.auth.as_ref().and_then(|auth| auth.signs_with());
        let signing = key.zip(stamp);
        if key.is_some() && signing.is_none() {
            // No advert was sent yet, so there is nothing to resign from.
            return;
        }
        let destinations = Destinations::of(settings);
        let port = context.interfaces.port(settings);
        let wanted = message.zip(port.and_then(|port| port.sources(&destinations)));
        let wanted = wanted
            .map(|(message, sources)| (sources, message, signing.map(|(key, stamp)| (key.id(), stamp))));
        if current.advert == wanted || current.is_recent(now) && is_all_but_stamp(&current.advert, &wanted) {
            return;
        }
        for resignation in std::mem::take(current).resignations {
            context.guardian.unresign(&resignation);
        }
        let Some((_, message, _)) = &wanted else { return };
        let encoded = port.and_then(|port| port.encode_advert(&destinations, &Advert { message, signing }));
        let Some(encoded) = encoded else { return };
        let mac = settings.mac().filter(|_| settings.peers.is_empty());
        let resignation = |EncodedAdvert { source, destination, bytes: payload }| Resignation {
            interface: settings.interface.clone(),
            source,
            destination,
            payload,
            mac,
        };
        let resignations: Vec<Resignation> = encoded.into_iter().map(resignation).collect();
        for resignation in &resignations {
            context.guardian.resign(resignation);
        }
        *current = GuardResignation { advert: wanted, at: now, resignations };
    }

    pub(super) fn forget_ended(&mut self, core: &VipCore) {
        self.0.retain(|id, _| core.router(*id).is_some());
    }
}
