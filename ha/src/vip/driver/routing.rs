//! Keeps the kernel's routes equal to those that the virtual routers need ([`super::route_plan`]).
//!
//! A router needs its routes while its addresses are on this node, also on the loopback during a move: the connections
//! that remain here need the way back to their clients, and only they get it ([`kept`]).
//!
//! The routes are first added together with the addresses, so that
//! no packet meets one without the other. After each change in the kernel a task compares all of them, restores what is
//! missing, and removes the rest, including those of an earlier process.
//!
//! That task exempts the other members from the routes. Otherwise a wrong route would end the quorum that its rollback needs.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::IpAddr;

use cygnet_base::events::{Fault, Severity};
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, RouteView};
use cygnet_netlink::network::routes::{self, Route, diversion, kept};
use cygnet_netlink::process::privilege::Privilege;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::context::Context;
use super::kernel::KERNEL_TIMEOUT;
use super::route_plan::{Planned, confine, plan};
use super::virtual_macs::VirtualMacs;
use crate::vip::core::{RouterId, VipCore, VirtualRouter};
use crate::vip::role::Role;

const NOT_COMPARED: Fault = Fault::warning(
    "vip",
    "this node cannot read or change the routes of virtual addresses",
    "it is retried; see `ip route`",
);

/// The pause after a comparison, in multiples of its duration. This bounds the cost on a host with a large routing table
/// that changes constantly.
const PAUSE_FACTOR: u32 = 10;

/// The routes that the kernel has refused, with the reason.
pub(super) type Compared = io::Result<Vec<(Route, String)>>;

/// Why a router needs its routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// The node holds all addresses, so a missing route is a fault.
    Holds,
    /// The addresses are arriving or leaving.
    Moves,
    /// Only the connections of a move need them.
    Keeps,
}

/// The routes for the connections of all moves, and the addresses of those connections.
#[derive(Default)]
pub(super) struct KeptRoutes {
    sources: Vec<IpAddr>,
    routes: Vec<Route>,
}

impl KeptRoutes {
    /// Adds the routes. Blocks. The next comparison reports a failure.
    pub(super) fn add(&self) {
        if !self.routes.is_empty() {
            routes::add(&self.routes);
            let _ = kept::select(&self.sources, &self.routes);
        }
    }
}

/// A running comparison.
struct Comparison {
    began: Time,
    plans: Vec<(RouterId, Need, Vec<Planned>)>,
    task: JoinHandle<Compared>,
}

/// The driver's state for the routes of all virtual routers.
#[derive(Default)]
pub(super) struct Routing {
    running: Option<Comparison>,
    /// The routers that needed routes at the last comparison.
    needs: Vec<(RouterId, Need)>,
    /// The kernel or the settings have changed since then.
    is_stale: bool,
    not_before: Time,
    /// The last comparison removes all routes, and none was added since.
    is_clear: bool,
    views: BTreeMap<RouterId, Vec<RouteView>>,
}

impl Routing {
    /// Requests a comparison.
    pub(super) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Whether a requested comparison has not begun yet.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    /// The state of a router's routes at the last comparison.
    pub(super) fn views(&self, router: RouterId) -> Vec<RouteView> {
        self.views.get(&router).cloned().unwrap_or_default()
    }

    /// Waits for the result of the running comparison; for ever if there is none.
    pub(super) async fn next(&mut self) -> Compared {
        match &mut self.running {
            Some(running) => (&mut running.task).await?,
            None => pending().await,
        }
    }

    /// Plans a router's routes, and notifies the guard before any of them is added.
    fn plan_routes(&mut self, id: RouterId, macs: &VirtualMacs, context: &mut Context) -> Vec<Planned> {
        let (Some(router), Some(snapshot)) = (context.core.router(id), context.snapshot()) else {
            return Vec::new();
        };
        // A node that has lost the addresses must not send from the virtual MAC.
        let mac_link = macs.link(id).filter(|_| router.holder().role() == Role::Active);
        let planned = plan(router.settings(), snapshot, mac_link);
        if !planned.is_empty() {
            context.guardian.routes();
            self.is_clear = false;
        }
        planned
    }

    /// The routes to add together with a router's addresses. A predecessor process still manages its own.
    pub(super) fn routes_to_add(
        &mut self,
        id: RouterId,
        macs: &VirtualMacs,
        context: &mut Context,
    ) -> Vec<Route> {
        let routes = self.plan_routes(id, macs, context).into_iter().map(|planned| planned.route).collect();
        if context.core.has_predecessor() { Vec::new() } else { routes }
    }

    /// The routes to add together with addresses on the loopback.
    pub(super) fn kept_routes(&mut self, macs: &VirtualMacs, context: &mut Context) -> KeptRoutes {
        let plans = keeping_routers(&context.core)
            .into_iter()
            .flat_map(|id| confine(&self.plan_routes(id, macs, context)));
        let routes = plans.map(|planned| planned.route).collect();
        KeptRoutes { sources: kept_sources(&context.core), routes }
    }

    /// Starts a comparison if one is due. Call it only while no address is being changed.
    pub(super) fn poll(&mut self, macs: &VirtualMacs, context: &mut Context) {
        let is_early = context.core.has_predecessor() || context.snapshot().is_none();
        if is_early || self.running.is_some() {
            return;
        }
        let now = context.now();
        let routers = context.core.routers().iter();
        let mut needs: Vec<_> =
            keeping_routers(&context.core).into_iter().map(|id| (id, Need::Keeps)).collect();
        needs.extend(routers.filter_map(|router| Some((router.id(), need(router)?))));
        if needs == self.needs && !(self.is_stale && self.not_before <= now) {
            return;
        }
        let mut plans = Vec::new();
        for &(id, need) in &needs {
            let plan = self.plan_routes(id, macs, context);
            plans.push((id, need, if need == Need::Keeps { confine(&plan) } else { plan }));
        }
        self.needs = needs;
        self.is_stale = false;
        if self.is_clear {
            return;
        }
        let mut wanted: Vec<Route> =
            plans.iter().flat_map(|(.., plan)| plan).map(|planned| planned.route).collect();
        self.is_clear = wanted.is_empty();
        let sources = kept_sources(&context.core);
        let members = context.cluster().map(|it| it.member_addresses.clone()).unwrap_or_default();
        let task = spawn_blocking(move || {
            let left_out = diversion::exempt(&mut wanted, &members)?;
            let mut refused = routes::replace(&kept::without_overridden(wanted.clone())?)?;
            let why = "it would divert the cluster link to another member";
            refused.extend(left_out.into_iter().map(|route| (route, why.to_owned())));
            kept::select(&sources, &wanted)?;
            Ok(refused)
        });
        self.running = Some(Comparison { began: now, plans, task });
    }

    /// Handles the result of a comparison.
    pub(super) fn on_compared(&mut self, compared: Compared, context: &Context) {
        let Some(Comparison { began, plans, .. }) = self.running.take() else { return };
        let now = context.now();
        self.not_before = now + now.since(began) * PAUSE_FACTOR;
        let compared = compared.map_err(|error| Privilege::NetAdmin.explain(&error));
        context.events.set_fault(&NOT_COMPARED, compared.as_ref().err());
        self.is_clear &= compared.is_ok();
        let view = |planned: &Planned| RouteView {
            route: planned.shown.to_string(),
            error: match &compared {
                Ok(refused) => {
                    refused.iter().find(|(route, _)| *route == planned.route).map(|(_, why)| why.clone())
                }
                Err(error) => Some(error.clone()),
            },
        };
        let before = std::mem::take(&mut self.views);
        for (id, need, plan) in plans {
            let mut views: Vec<RouteView> = plan.iter().map(view).collect();
            match need {
                Need::Holds => report_routes(id, before.get(&id).map_or(&[], Vec::as_slice), &views, context),
                // A source address may be missing for the moment.
                Need::Moves | Need::Keeps => views.retain(|view| view.error.is_none()),
            }
            self.views.insert(id, views);
        }
    }

    /// Removes all routes at shutdown. The guard removes any that remain.
    pub(super) async fn remove_all(&mut self, context: &mut Context) {
        if let Some(running) = self.running.take() {
            let _ = timeout(KERNEL_TIMEOUT, running.task).await;
        }
        let is_ours = context.guardian.has_routes() && !context.core.has_predecessor();
        if is_ours && matches!(timeout(KERNEL_TIMEOUT, spawn_blocking(routes::clear)).await, Ok(Ok(Ok(())))) {
            context.guardian.forget_routes();
        }
    }
}

fn need(router: &VirtualRouter) -> Option<Need> {
    let (settings, holder) = (router.settings(), router.holder());
    if settings.prefixes.is_empty() && settings.routes.is_empty() {
        return None;
    }
    // In watch mode, the other daemon has the routes while it has the addresses.
    match (settings.mode, holder.role()) {
        (Mode::Hold, Role::Active) if holder.is_present() => Some(Need::Holds),
        (Mode::Hold, Role::Active) => Some(Need::Moves),
        _ => {
            (holder.is_ours() || (router.has_loopback() && !router.is_kept_by_move())).then_some(Need::Moves)
        }
    }
}

/// The routers whose routes the connections of a move need. A member of a sync group may rely on those of another.
fn keeping_routers(core: &VipCore) -> Vec<RouterId> {
    let routers = core.routers();
    let moved = routers.iter().filter(|router| router.is_kept_by_move());
    let groups: Vec<&String> = moved.filter_map(|router| router.settings().sync_group.as_ref()).collect();
    let keeping = routers.iter().filter(|router| {
        router.is_kept_by_move()
            || router.settings().sync_group.as_ref().is_some_and(|it| groups.contains(&it))
    });
    keeping.map(VirtualRouter::id).collect()
}

fn kept_sources(core: &VipCore) -> Vec<IpAddr> {
    let routers = keeping_routers(core).into_iter().filter_map(|id| core.router(id));
    routers.flat_map(|router| router.settings().all_addresses()).collect()
}

/// Records an event for each route that has begun or ceased to fail.
fn report_routes(id: RouterId, before: &[RouteView], now: &[RouteView], context: &Context) {
    let Some(router) = context.core.router(id) else { return };
    let subject = format!("vip {}", router.settings().name);
    for RouteView { route, error } in now {
        let had_failed = before.iter().any(|old| old.route == *route && old.error.is_some());
        match (error, had_failed) {
            (Some(why), false) => {
                let what = format!("this node cannot add the route {route}; retrying");
                context.events.record(Severity::Warning, &subject, what, why.as_str());
            }
            (None, true) => {
                context.events.record(
                    Severity::Info,
                    &subject,
                    format!("this node has added the route {route}"),
                    "",
                );
            }
            _ => {}
        }
    }
}
