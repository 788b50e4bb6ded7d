//! Where the addresses go: on the interface itself, or on a link of its own with the MAC of the virtual router
//! ([`cygnet_netlink::network::virtual_mac`]).
//!
//! Such a link is created when its addresses are added, and removed when none of them is ours. Each kernel snapshot
//! is compared with the wanted links, so those of an earlier process are removed too. Both operations are too slow
//! for an election, and run on another thread.

use std::io;
use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::vip::{Mode, VipSettings};
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::virtual_mac::{self, Before, Made, VirtualMac};
use cygnet_netlink::process::privilege::Privilege;
use futures_util::FutureExt;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::addresses::{Done, KERNEL_TIMEOUT, RunningJob};
use super::kernel_state::{self, Seen};
use super::run::Driver;
use crate::vip::Role;
use crate::vip::core::{Router, RouterId};
use crate::vip::holder::Presence;

/// The link of one virtual router.
#[derive(Debug, Default)]
pub(super) struct Home {
    /// The link's index, while it exists.
    link: Option<u32>,
    /// Another program has put the address on the interface itself.
    crowded: bool,
}

/// Links that are being removed.
pub(super) struct Removal {
    names: Vec<String>,
    task: JoinHandle<io::Result<usize>>,
}

impl Driver {
    /// The index of the router's interface.
    pub(super) fn interface_index(&self, router: RouterId) -> Option<u32> {
        self.ports.get(&self.station.router(router)?.settings().interface)?.seen.index
    }

    /// The last known state of the interface on which a router has an address.
    pub(super) fn interface_of(&self, settings: &VipSettings, address: IpAddr) -> Option<&Seen> {
        match settings.interface_of(address) {
            name if name == settings.interface => self.ports.get(name).map(|port| &port.seen),
            name => self.other_links.seen(name),
        }
    }

    /// The link that a virtual router is to have.
    fn virtual_mac(&self, router: &Router) -> Option<VirtualMac> {
        let settings = router.settings();
        let interface = self.ports.get(&settings.interface)?.seen.index?;
        settings.virtual_mac.then(|| VirtualMac { interface, id: settings.id, is_ipv4: settings.is_ipv4() })
    }

    /// The index of the link with the router's virtual MAC, while it exists.
    pub(super) fn home_link(&self, router: RouterId) -> Option<u32> {
        self.router_io.get(&router)?.home.link
    }

    /// The index of the link or interface that carries an address; `None` if it does not exist.
    pub(super) fn home(&self, id: RouterId, address: IpAddr) -> Option<u32> {
        let settings = self.station.router(id)?.settings();
        match settings.mac_of(address) {
            Some(_) => self.home_link(id),
            None => self.interface_of(settings, address)?.index,
        }
    }

    /// The guard must know the link before there is an address on it.
    pub(super) fn register_link(&mut self, id: RouterId) {
        if let Some(link) = self.station.router(id).and_then(|router| self.virtual_mac(router)) {
            self.guardian.link(&link.name());
        }
    }

    /// Starts creating the link with a virtual MAC that an address needs.
    ///
    /// # Errors
    /// Why the link cannot be created, in one line.
    pub(super) fn create_link(&mut self, id: RouterId, address: IpAddr) -> Result<RunningJob, String> {
        let router = self.station.router(id).ok_or("it is gone")?;
        let link = self.virtual_mac(router).filter(|_| router.settings().mac_of(address).is_some());
        let link = link.ok_or("the interface is gone")?;
        if self.router_io.get(&id).is_some_and(|router_io| router_io.home.crowded) {
            let interface = &router.settings().interface;
            return Err(format!(
                "it is on {interface} itself, which would answer with another MAC; remove it there"
            ));
        }
        // The guard is notified first, so that a crash at any moment leaves nothing behind.
        self.guardian.link(&link.name());
        // The running removal may be of this very link.
        let removal = self.removal.take();
        let before = self.arp_before.get(&link.interface).copied();
        let made = async move {
            if let Some(removal) = removal {
                let _ = removal.task.await;
            }
            spawn_blocking(move || link.add(before)).await.map_err(io::Error::from)?
        };
        let task = tokio::spawn(made);
        Ok(Box::pin(async move {
            Done::Made(match timeout(KERNEL_TIMEOUT, task).await {
                Err(_) => Err("the kernel did not make the link for the virtual MAC in time".to_owned()),
                Ok(Err(error)) => Err(error.to_string()),
                Ok(Ok(made)) => made.map_err(|error| Privilege::NetAdmin.explain(&error)),
            })
        }))
    }

    /// Records that the link was created.
    pub(super) fn on_link_created(&mut self, id: RouterId, made: &Made) {
        if let Some(link) = self.station.router(id).and_then(|router| self.virtual_mac(router)) {
            self.arp_before.insert(link.interface, made.before);
        }
        self.router_io.entry(id).or_default().home.link = Some(made.index);
    }

    /// Whether to bring a virtual router's link down before its IPv6 addresses are removed. Each removal makes the
    /// kernel send an MLD report from the virtual MAC, which is another node's by then, so switches would send the
    /// clients' frames here again. The next takeover brings the link up.
    pub(super) fn should_bring_down(&mut self, id: RouterId, link: u32) -> bool {
        let others = self.station.routers().iter().filter(|router| router.id() != id);
        let mut others = others.filter(|router| self.home_link(router.id()) == Some(link));
        let is_used = others.any(|router| is_wanted(&router));
        let is_ipv4 = self.station.router(id).is_none_or(|router| router.settings().is_ipv4());
        // An active router removes only addresses that have left its settings.
        let is_active = self.station.router(id).is_some_and(|router| router.holder().role() == Role::Active);
        if self.home_link(id) != Some(link) || is_ipv4 || is_used || is_active {
            return false;
        }
        let homes = self.router_io.values_mut().map(|router_io| &mut router_io.home);
        homes.filter(|home| home.link == Some(link)).for_each(|home| home.link = None);
        true
    }

    /// Looks up a virtual router's addresses in a snapshot, in the order of its settings. The snapshot must not be
    /// older than our last change.
    pub(super) fn presences(&mut self, id: RouterId, snapshot: &Snapshot) -> Vec<Presence> {
        let Some(router) = self.station.router(id) else { return Vec::new() };
        let settings = router.settings();
        let dying: &[String] = self.removal.as_ref().map_or(&[], |removal| &removal.names);
        let index = |address| self.interface_of(settings, address).and_then(|seen| seen.index);
        let on_interface = |address| kernel_state::presence(snapshot, index(address), address);
        if settings.mode == Mode::Watch {
            let anywhere = |address| kernel_state::presence_anywhere(snapshot, index(address), address);
            return settings.all_addresses().map(anywhere).collect();
        }
        if settings.routed {
            let is_added = |address| self.router_io.get(&id).is_some_and(|io| io.routed.contains(&address));
            let presence = |exact| Presence { exact, marked: exact, shorter: None };
            return settings.all_addresses().map(is_added).map(presence).collect();
        }
        if !settings.virtual_mac {
            return settings.all_addresses().map(on_interface).collect();
        }
        let wanted = self.virtual_mac(router);
        let mut links = snapshot.links.iter().filter(|link| link.enabled && !dying.contains(&link.name));
        let link =
            links.find(|link| wanted.is_some() && VirtualMac::of(link) == wanted).map(|link| link.index);
        let with_mac = settings.all_addresses().filter(|address| settings.mac_of(*address).is_some());
        let crowded = with_mac.map(on_interface).any(|on| on.shorter.is_some() || (on.exact && !on.marked));
        let presence = |address| match settings.mac_of(address) {
            Some(_) => {
                let on = kernel_state::presence(snapshot, link, address);
                // No other program uses that link.
                Presence { marked: on.exact, ..on }
            }
            None => on_interface(address),
        };
        let presences = settings.all_addresses().map(presence).collect();
        self.router_io.entry(id).or_default().home = Home { link, crowded };
        presences
    }

    /// Removes addresses that an earlier process has left on the interface itself.
    pub(super) fn tidy_interface(&mut self, id: RouterId, snapshot: &Snapshot) {
        let Some((router, place)) = self.station.router(id).zip(self.interface_index(id)) else { return };
        let settings = router.settings();
        if !settings.virtual_mac || self.station.has_predecessor() {
            return;
        }
        let is_held = |address| {
            let mut routers = self.station.routers().iter();
            routers.any(|router| router.is_leaving() && router.holder().holds(address))
        };
        for address in settings.all_addresses().filter(|address| settings.mac_of(*address).is_some()) {
            if kernel_state::presence(snapshot, Some(place), address).marked && !is_held(address) {
                let (subject, what) = (
                    format!("vip {}", settings.name),
                    format!("this node removes {address} from {}", settings.interface),
                );
                self.addresses.tidy(place, address, &subject, what, "it has a virtual MAC now");
            }
        }
    }

    /// Removes the links that no router needs any more.
    pub(super) fn tidy_links(&mut self, snapshot: &Snapshot) {
        if self.station.has_predecessor() || !self.removal_is_over() {
            return;
        }
        let wanted = self.station.routers().iter().filter(is_wanted);
        let wanted: Vec<VirtualMac> = wanted.filter_map(|router| self.virtual_mac(router)).collect();
        // Restores the settings of interfaces that no longer need a link.
        let used = |interface: &u32| wanted.iter().any(|virtual_mac| virtual_mac.interface == *interface);
        let (keep, over): (Before, Before) =
            std::mem::take(&mut self.arp_before).into_iter().partition(|(interface, _)| used(interface));
        self.arp_before = keep;
        let wanted: Vec<String> = wanted.iter().map(VirtualMac::name).collect();
        let ours = snapshot.links.iter().filter(|link| VirtualMac::of(link).is_some());
        let there: Vec<String> = ours.map(|link| link.name.clone()).collect();
        self.guardian.forget_links(|name| there.iter().chain(&wanted).any(|known| known == name));
        let names: Vec<String> = there.into_iter().filter(|name| !wanted.contains(name)).collect();
        if !names.is_empty() || !over.is_empty() {
            self.remove_links(names, over);
        }
    }

    /// Whether no removal is running. Reports one that has failed.
    fn removal_is_over(&mut self) -> bool {
        let Some(removal) = &mut self.removal else { return true };
        let Some(removed) = (&mut removal.task).now_or_never() else { return false };
        if let Ok(Err(error)) = removed {
            let what =
                format!("this node cannot remove {}, a link with a virtual MAC", removal.names.join(", "));
            self.events.record(Severity::Warning, "vip", what, error.to_string());
        }
        self.removal = None;
        true
    }

    fn remove_links(&mut self, names: Vec<String>, before: Before) {
        for name in names.iter().filter(|name| !self.guardian.knows_link(name)) {
            let what = format!("this node removes {name}, a link with a virtual MAC");
            self.events.record(Severity::Warning, "vip", what, "an earlier process of Cygnet left it there");
        }
        let is_removed = |router: &&Router| {
            self.virtual_mac(router).is_some_and(|virtual_mac| names.contains(&virtual_mac.name()))
        };
        let removed: Vec<RouterId> =
            self.station.routers().iter().filter(is_removed).map(Router::id).collect();
        for (_, router_io) in self.router_io.iter_mut().filter(|(id, _)| removed.contains(id)) {
            router_io.home.link = None;
        }
        let all = names.clone();
        let task = spawn_blocking(move || virtual_mac::remove(&all, &before));
        self.removal = Some(Removal { names, task });
    }

    /// Removes all links at shutdown. The guard removes any that remain.
    pub(super) async fn end_links(&mut self) {
        if let Some(removal) = self.removal.take() {
            let _ = timeout(KERNEL_TIMEOUT, removal.task).await;
        }
        let names = self.guardian.links();
        let before = std::mem::take(&mut self.arp_before);
        let removal = spawn_blocking(move || virtual_mac::remove(&names, &before));
        if let Ok(Ok(Ok(_))) = timeout(KERNEL_TIMEOUT, removal).await {
            self.guardian.forget_links(|_| false);
        }
    }
}

fn is_wanted(router: &&Router) -> bool {
    router.holder().is_ours() || router.holder().role() == Role::Active
}
