//! Sends the adverts and the announcements of all virtual routers, and counts them.

use std::collections::BTreeMap;
use std::io;

use cygnet_base::clock::utc;
use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_netlink::wire::Message;
use cygnet_netlink::wire::trailer::Stamp;

use super::context::Context;
use super::port::{Advert, Destinations};
use crate::vip::core::{Input, RouterId, Sent, VipCore};
use crate::vip::router::VirtualRouter;
use crate::vip::stamps::Stamps;

#[derive(Default)]
pub(super) struct Adverts(BTreeMap<RouterId, RouterAdverts>);

#[derive(Default)]
struct RouterAdverts {
    count: u64,
    last: Option<Time>,
    /// The timestamps of the signed adverts.
    stamps: Stamps,
    /// The last announcement has failed, which was reported.
    has_failed_announcement: bool,
}

impl Adverts {
    /// Sends an advert; from the virtual MAC if it `claims` the address. Returns the result for the core.
    pub(super) fn send(
        &mut self,
        id: RouterId,
        message: &Message,
        claims: bool,
        context: &Context,
    ) -> Option<Input> {
        let now = context.now();
        let settings = context.core.router(id)?.settings();
        let port = context.interfaces.port(settings)?;
        let adverts = self.0.entry(id).or_default();
        let auth = settings.auth.as_ref().and_then(|auth| auth.signs_with().map(|key| (key, auth.freshness)));
        let signing = auth.map(|(key, freshness)| (key, adverts.stamps.next(utc(), freshness)));
        let mac = settings.mac().filter(|_| claims);
        match port.send(&Destinations::of(settings), &Advert { message, signing }, mac) {
            Ok(true) => {
                adverts.count += 1;
                adverts.last = Some(now);
                Some(Input::Sent(id))
            }
            Ok(false) => None,
            Err(error) => Some(Input::NotSent { router: id, why: explain_send_error(&error) }),
        }
    }

    /// Announces each address that a router holds to its neighbours, and reports the first failure.
    pub(super) fn announce(&mut self, id: RouterId, context: &mut Context) {
        let Some(router) = context.core.router(id) else { return };
        let settings = router.settings();
        if settings.routed || context.interfaces.port(settings).is_none() {
            return;
        }
        let unheld: Vec<_> = router.holder().unheld().collect();
        let mut failure = None;
        for address in settings.all_addresses().filter(|address| !unheld.contains(address)) {
            failure = failure.or(context.interfaces.announce(settings, address).err());
        }
        let adverts = self.0.entry(id).or_default();
        if let Some(error) = failure.as_ref().filter(|_| !adverts.has_failed_announcement) {
            let what = "the address could not be announced to its neighbours";
            let subject = format!("vip {}", settings.name);
            context.events.record(Severity::Warning, &subject, what, error.to_string());
        }
        adverts.has_failed_announcement = failure.is_some();
    }

    /// A stamp that is newer than that of a router's last signed advert.
    pub(super) fn next_stamp(&self, id: RouterId) -> Option<Stamp> {
        self.0.get(&id)?.stamps.after_last()
    }

    pub(super) fn view(&self, router: &VirtualRouter, context: &Context) -> Sent {
        let port = context.interfaces.port(router.settings());
        let sources =
            port.and_then(|port| port.sources(&Destinations::of(router.settings()))).unwrap_or_default();
        let adverts = self.0.get(&router.id());
        Sent {
            count: adverts.map_or(0, |adverts| adverts.count),
            last: adverts.and_then(|adverts| adverts.last),
            source: sources.first().copied(),
            second_source: sources.get(1).copied(),
        }
    }

    pub(super) fn forget_ended(&mut self, core: &VipCore) {
        self.0.retain(|id, _| core.router(*id).is_some());
    }
}

/// Explains a send error, with the remedy if one is known.
fn explain_send_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            format!("{error}; a firewall of this host drops it: let IP protocol 112 out")
        }
        _ => error.to_string(),
    }
}
