//! Rehearses the takeover of each virtual router: finds the addresses, links and routes that the kernel would refuse.
//!
//! A rehearsal follows each kernel snapshot, on another thread. The holder rehearses too, so that the nodes are compared
//! on the same test.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::vip::{Mode, VipSettings};
use cygnet_netlink::network::kernel::{Link, Snapshot};
use cygnet_netlink::network::rehearsal::{self, Fault};
use cygnet_netlink::network::routes;
use cygnet_netlink::network::virtual_mac::VirtualMac;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use super::conflicts::{has_own_network, uses_neighbour_discovery};
use super::kernel_state::presence;
use super::route_plan::{Planned, plan};
use crate::vip::core::{Input, RouterId};
use crate::vip::router::VirtualRouter;
use crate::vip::takeover::Blocker;

/// The pause after a rehearsal, in multiples of its duration, and its limits. This bounds the cost on a host with a
/// large routing table, or one whose network changes constantly.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The input of a rehearsal.
#[derive(Clone, Default)]
struct Takeovers {
    routers: Vec<(RouterId, VipSettings)>,
    snapshot: Arc<Snapshot>,
}

/// Requests rehearsals from a task, which ends when this is dropped.
pub(super) struct Rehearsals(watch::Sender<Takeovers>);

impl Rehearsals {
    /// Starts the task, which rehearses only the newest request.
    pub(super) fn start(results: mpsc::Sender<Input>) -> Self {
        let (sender, mut requests) = watch::channel(Takeovers::default());
        tokio::spawn(async move {
            while requests.changed().await.is_ok() {
                let takeovers = requests.borrow_and_update().clone();
                let began = Instant::now();
                let Ok(blockers) = spawn_blocking(move || takeovers.rehearse()).await else { continue };
                let pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
                if results.send(Input::Rehearsed(blockers)).await.is_err() {
                    return;
                }
                tokio::time::sleep(pause).await;
            }
        });
        Self(sender)
    }

    /// Requests a rehearsal with the current settings.
    pub(super) fn request(&self, routers: &[VirtualRouter], snapshot: &Arc<Snapshot>) {
        let routers = routers.iter().filter(|router| !router.is_leaving());
        let routers: Vec<_> = routers.map(|router| (router.id(), router.settings().clone())).collect();
        if !routers.is_empty() && !snapshot.truncated {
            self.0.send_replace(Takeovers { routers, snapshot: Arc::clone(snapshot) });
        }
    }
}

impl Takeovers {
    fn rehearse(&self) -> Vec<(RouterId, Vec<Blocker>)> {
        let plan_of = |(_, settings): &(RouterId, VipSettings)| match self.takes_part(settings) {
            true => plan(settings, &self.snapshot, None),
            false => Vec::new(),
        };
        let plans: Vec<Vec<Planned>> = self.routers.iter().map(plan_of).collect();
        let wanted: Vec<_> = plans.iter().flatten().map(|planned| planned.route).collect();
        // Unreadable tables prove no fault.
        let refused = routes::rehearse(&wanted, |address| self.is_local(address)).unwrap_or_default();
        let route_blocker = |planned: &Planned| {
            let (_, Fault { cause, remedy }) = refused.iter().find(|(route, _)| *route == planned.route)?;
            let what = format!("the route {}: {cause}", planned.shown);
            Some(Blocker { address: None, what, remedy: remedy.clone() })
        };
        let permission = rehearsal::permission();
        let of_router = |((id, settings), plan): (&(RouterId, VipSettings), &Vec<Planned>)| {
            let mut blockers = self.address_blockers(settings, permission.as_ref());
            blockers.extend(plan.iter().filter_map(route_blocker));
            (*id, blockers)
        };
        self.routers.iter().zip(&plans).map(of_router).collect()
    }

    /// Whether the router would add addresses to its interfaces. One whose interface is down is out of the election.
    fn takes_part(&self, settings: &VipSettings) -> bool {
        let is_up = |name: &str| self.snapshot.link(name).is_some_and(|link| link.up);
        settings.mode == Mode::Hold
            && !settings.routed
            && is_up(&settings.interface)
            && settings.other_interfaces().into_iter().all(is_up)
    }

    fn is_local(&self, address: IpAddr) -> bool {
        self.snapshot.addresses.iter().any(|own| own.address == address)
            || self.routers.iter().any(|(_, settings)| settings.has_address(address))
    }

    fn address_blockers(&self, settings: &VipSettings, permission: Option<&Fault>) -> Vec<Blocker> {
        let Some(interface) = self.snapshot.link(&settings.interface).filter(|_| self.takes_part(settings))
        else {
            return Vec::new();
        };
        let virtual_mac =
            VirtualMac { interface: interface.index, id: settings.id, is_ipv4: settings.is_ipv4() };
        let link_fault = settings.virtual_mac.then(|| virtual_mac.rehearse(&self.snapshot.links)).flatten();
        let blocker = |address: IpAddr| {
            let link = self.snapshot.link(settings.interface_of(address))?;
            let Fault { cause, remedy } = permission
                .or(link_fault.as_ref().filter(|_| settings.mac_of(address).is_some()))
                .cloned()
                .or_else(|| self.address_fault(settings, address, link))?;
            Some(Blocker { address: Some(address), what: format!("{address}: {cause}"), remedy })
        };
        settings.all_addresses().filter_map(blocker).collect()
    }

    fn address_fault(&self, settings: &VipSettings, address: IpAddr, link: &Link) -> Option<Fault> {
        let has_virtual_mac = settings.mac_of(address).is_some();
        let on_interface = presence(&self.snapshot, Some(link.index), address);
        if has_virtual_mac && (on_interface.shorter.is_some() || (on_interface.exact && !on_interface.marked))
        {
            let cause = format!("it is on {} itself, which would respond with another MAC", link.name);
            return Some(Fault { cause, remedy: "remove it from that interface".to_owned() });
        }
        if address.is_ipv6() {
            return rehearsal::ipv6(link);
        }
        if !uses_neighbour_discovery(settings, address, link, &self.snapshot) {
            return None;
        }
        match has_virtual_mac {
            true => rehearsal::arp(None, false),
            false => rehearsal::arp(Some(&link.name), has_own_network(address, link, &self.snapshot)),
        }
    }
}
