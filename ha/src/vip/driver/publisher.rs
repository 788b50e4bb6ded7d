//! Publishes the views of the virtual routers, and the set of all virtual addresses that this node knows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::VipSettings;

use super::advertised::SeenAddresses;
use super::adverts::Adverts;
use super::channels::ThreadChannels;
use super::context::Context;
use super::routing::Routing;
use super::spreading::Spreading;
use super::steering::Steering;
use crate::vip::core::UPDATE_INTERVAL;
use crate::vip::router::VirtualRouter;
use crate::vip::shared::RouterId;
use crate::vip::view::VipView;

/// The pause between two publications without a change, for each router. It bounds the cost of frequent adverts.
const PAUSE_PER_ROUTER: Duration = Duration::from_millis(1);

/// The parts of the driver that contribute to a view.
pub(super) struct ViewSources<'a> {
    pub(super) adverts: &'a Adverts,
    pub(super) routing: &'a Routing,
    pub(super) steering: &'a Steering,
    pub(super) spreading: &'a Spreading,
}

pub(super) struct Publisher {
    published: Time,
    /// The end of the pause, if a publication waits for it.
    postponed_until: Option<Time>,
    has_changed: bool,
    /// Each router's nf_tables chains, as last known.
    chains: BTreeMap<RouterId, Vec<String>>,
    advertised: SeenAddresses,
}

impl Publisher {
    pub(super) fn new() -> Self {
        Self {
            published: Time::ZERO,
            postponed_until: None,
            has_changed: true,
            chains: BTreeMap::new(),
            advertised: SeenAddresses::default(),
        }
    }

    /// When the views were published last.
    pub(super) fn published(&self) -> Time {
        self.published
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.postponed_until
    }

    pub(super) fn mark_changed(&mut self) {
        self.has_changed = true;
    }

    /// Publishes at once after a change, otherwise after a short pause. Ages and counters wake no task.
    pub(super) fn publish(
        &mut self,
        now: Time,
        sources: &ViewSources<'_>,
        channels: &ThreadChannels,
        context: &mut Context,
    ) {
        self.has_changed |= context.core.has_changed();
        let pause = UPDATE_INTERVAL.min(PAUSE_PER_ROUTER * context.core.routers().len() as u32);
        self.postponed_until = Some(self.published + pause).filter(|end| !self.has_changed && now < *end);
        if self.postponed_until.is_some() {
            return;
        }
        let has_changed = std::mem::take(&mut self.has_changed);
        self.published = now;
        self.chains.retain(|id, _| context.core.router(*id).is_some());
        let routers = context.core.routers().iter().filter(|router| !router.is_leaving());
        let views: Arc<Vec<VipView>> =
            Arc::new(routers.map(|router| self.view(now, router, sources, context)).collect());
        channels.views.send_if_modified(|current| {
            let before = std::mem::replace(current, Arc::clone(&views));
            has_changed || !before.iter().map(VipView::progress).eq(views.iter().map(VipView::progress))
        });
        self.publish_known_addresses(now, channels, context);
    }

    fn view(
        &mut self,
        now: Time,
        router: &VirtualRouter,
        sources: &ViewSources<'_>,
        context: &Context,
    ) -> VipView {
        let chains = self.chains.entry(router.id()).or_default();
        if let Some(current) = sources.steering.rules(router.settings().all_addresses()) {
            *chains = current;
        }
        let wire = context.interfaces.wire_state(now, router);
        let mut view =
            context.core.view(now, router, wire, sources.adverts.view(router, context), chains.clone());
        let spread = view.spread.take().map(|spread| sources.spreading.complete(&view.name, spread));
        VipView { routes: sources.routing.views(router.id()), spread, ..view }
    }

    fn publish_known_addresses(&mut self, now: Time, channels: &ThreadChannels, context: &Context) {
        for port in context.interfaces.ports() {
            self.advertised.remember(port.watcher.seen_addresses());
        }
        let is_local = |address| {
            context
                .snapshot()
                .is_some_and(|snapshot| snapshot.addresses.iter().any(|own| own.address == address))
        };
        self.advertised.forget(now, is_local);
        // Unsupported addresses are virtual too.
        let mut known: BTreeSet<IpAddr> =
            channels.settings.borrow().iter().flat_map(VipSettings::all_addresses).collect();
        known.extend(self.advertised.addresses());
        if **channels.known.load() != known {
            channels.known.store(Arc::new(known));
        }
    }
}
