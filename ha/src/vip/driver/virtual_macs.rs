//! Where the addresses go: on the interface itself, or on a link of its own with the MAC of the virtual router
//! ([`cygnet_netlink::network::virtual_mac`]).
//!
//! Such a link is created when its addresses are added, and removed when none of them is ours. Each kernel snapshot
//! is compared with the wanted links, so those of an earlier process are removed too. Both operations are too slow
//! for an election, and run on another thread.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::virtual_mac::{self, Before, Made, VirtualMac};
use cygnet_netlink::process::privilege::Privilege;
use futures_util::FutureExt;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::context::Context;
use super::interfaces::Interfaces;
use super::kernel::KERNEL_TIMEOUT;
use super::kernel_state;
use crate::vip::core::{RouterId, VipCore, VirtualRouter};
use crate::vip::holder::Presence;
use crate::vip::role::Role;

/// The links of all virtual routers.
#[derive(Default)]
pub(super) struct VirtualMacs {
    links: BTreeMap<RouterId, MacLink>,
    removal: Option<Removal>,
    /// The interfaces' ARP settings before links were created on them.
    arp_before: Before,
}

/// The link of one virtual router.
#[derive(Debug, Default)]
struct MacLink {
    /// The link's index, while it exists.
    index: Option<u32>,
    /// Another program has put the address on the interface itself.
    is_address_on_parent: bool,
}

/// Links that are being removed.
struct Removal {
    names: Vec<String>,
    task: JoinHandle<io::Result<usize>>,
}

impl VirtualMacs {
    /// The index of the link with the router's virtual MAC, while it exists.
    pub(super) fn link(&self, router: RouterId) -> Option<u32> {
        self.links.get(&router)?.index
    }

    /// The index of the link or interface that carries an address; `None` if it does not exist.
    pub(super) fn carrier(&self, id: RouterId, address: IpAddr, context: &Context) -> Option<u32> {
        let settings = context.core.router(id)?.settings();
        match settings.mac_of(address) {
            Some(_) => self.link(id),
            None => context.interfaces.of_address(settings, address)?.index,
        }
    }

    /// The guard must know the link before there is an address on it.
    pub(super) fn register_link(id: RouterId, context: &mut Context) {
        if let Some(link) =
            context.core.router(id).and_then(|router| virtual_mac_of(router, &context.interfaces))
        {
            context.guardian.link(&link.name());
        }
    }

    /// Starts creating the link with a virtual MAC that an address needs.
    ///
    /// # Errors
    /// Why the link cannot be created, in one line.
    pub(super) fn create_link(
        &mut self,
        id: RouterId,
        address: IpAddr,
        context: &mut Context,
    ) -> Result<impl Future<Output = Result<Made, String>> + use<>, String> {
        let router = context.core.router(id).ok_or("it is gone")?;
        let link = virtual_mac_of(router, &context.interfaces)
            .filter(|_| router.settings().mac_of(address).is_some());
        let link = link.ok_or("the interface is gone")?;
        if self.links.get(&id).is_some_and(|link| link.is_address_on_parent) {
            let interface = &router.settings().interface;
            return Err(format!(
                "it is on {interface} itself, which would answer with another MAC; remove it there"
            ));
        }
        // The guard is notified first, so that a crash at any moment leaves nothing behind.
        context.guardian.link(&link.name());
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
        Ok(async move {
            match timeout(KERNEL_TIMEOUT, task).await {
                Err(_) => Err("the kernel did not make the link for the virtual MAC in time".to_owned()),
                Ok(Err(error)) => Err(error.to_string()),
                Ok(Ok(made)) => made.map_err(|error| Privilege::NetAdmin.explain(&error)),
            }
        })
    }

    /// Records that the link was created.
    pub(super) fn on_link_created(&mut self, id: RouterId, made: &Made, context: &Context) {
        if let Some(link) =
            context.core.router(id).and_then(|router| virtual_mac_of(router, &context.interfaces))
        {
            self.arp_before.insert(link.interface, made.before);
        }
        self.links.entry(id).or_default().index = Some(made.index);
    }

    /// Whether to bring a virtual router's link down before its IPv6 addresses are removed. Each removal makes the
    /// kernel send an MLD report from the virtual MAC, which is another node's by then, so switches would send the
    /// clients' frames here again. The next takeover brings the link up.
    pub(super) fn should_bring_down(&mut self, id: RouterId, link: u32, context: &Context) -> bool {
        let others = context.core.routers().iter().filter(|router| router.id() != id);
        let mut others = others.filter(|router| self.link(router.id()) == Some(link));
        let is_used = others.any(|router| is_wanted(&router));
        let is_ipv4 = context.core.router(id).is_none_or(|router| router.settings().is_ipv4());
        // An active router removes only addresses that have left its settings.
        let is_active = context.core.router(id).is_some_and(|router| router.holder().role() == Role::Active);
        if self.link(id) != Some(link) || is_ipv4 || is_used || is_active {
            return false;
        }
        self.links.values_mut().filter(|it| it.index == Some(link)).for_each(|it| it.index = None);
        true
    }

    /// Looks up the addresses and the link of a router with a virtual MAC in a snapshot.
    pub(super) fn presences(
        &mut self,
        router: &VirtualRouter,
        snapshot: &Snapshot,
        context: &Context,
    ) -> Vec<Presence> {
        let settings = router.settings();
        let removed: &[String] = self.removal.as_ref().map_or(&[], |removal| &removal.names);
        let index = |address| context.interfaces.of_address(settings, address).and_then(|seen| seen.index);
        let on_interface = |address| kernel_state::presence(snapshot, index(address), address);
        let wanted = virtual_mac_of(router, &context.interfaces);
        let mut links = snapshot.links.iter().filter(|link| link.enabled && !removed.contains(&link.name));
        let link =
            links.find(|link| wanted.is_some() && VirtualMac::of(link) == wanted).map(|link| link.index);
        let with_mac = settings.all_addresses().filter(|address| settings.mac_of(*address).is_some());
        let is_address_on_parent =
            with_mac.map(on_interface).any(|on| on.shorter.is_some() || (on.exact && !on.marked));
        let presence = |address| match settings.mac_of(address) {
            Some(_) => {
                let on = kernel_state::presence(snapshot, link, address);
                // No other program uses that link.
                Presence { marked: on.exact, ..on }
            }
            None => on_interface(address),
        };
        let presences = settings.all_addresses().map(presence).collect();
        self.links.insert(router.id(), MacLink { index: link, is_address_on_parent });
        presences
    }

    /// Removes the links that no router needs any more.
    pub(super) fn remove_unwanted(&mut self, snapshot: &Snapshot, context: &mut Context) {
        if context.core.has_predecessor() || !self.removal_is_over(context) {
            return;
        }
        let wanted = context.core.routers().iter().filter(is_wanted);
        let wanted: Vec<VirtualMac> =
            wanted.filter_map(|router| virtual_mac_of(router, &context.interfaces)).collect();
        // Restores the settings of interfaces that no longer need a link.
        let used = |interface: &u32| wanted.iter().any(|virtual_mac| virtual_mac.interface == *interface);
        let (keep, over): (Before, Before) =
            std::mem::take(&mut self.arp_before).into_iter().partition(|(interface, _)| used(interface));
        self.arp_before = keep;
        let wanted: Vec<String> = wanted.iter().map(VirtualMac::name).collect();
        let ours = snapshot.links.iter().filter(|link| VirtualMac::of(link).is_some());
        let there: Vec<String> = ours.map(|link| link.name.clone()).collect();
        context.guardian.forget_links(|name| there.iter().chain(&wanted).any(|known| known == name));
        let names: Vec<String> = there.into_iter().filter(|name| !wanted.contains(name)).collect();
        if !names.is_empty() || !over.is_empty() {
            self.remove_links(names, over, context);
        }
    }

    /// Whether no removal is running. Reports one that has failed.
    fn removal_is_over(&mut self, context: &Context) -> bool {
        let Some(removal) = &mut self.removal else { return true };
        let Some(removed) = (&mut removal.task).now_or_never() else { return false };
        if let Ok(Err(error)) = removed {
            let what =
                format!("this node cannot remove {}, a link with a virtual MAC", removal.names.join(", "));
            context.events.record(Severity::Warning, "vip", what, error.to_string());
        }
        self.removal = None;
        true
    }

    fn remove_links(&mut self, names: Vec<String>, before: Before, context: &Context) {
        for name in names.iter().filter(|name| !context.guardian.knows_link(name)) {
            let what = format!("this node removes {name}, a link with a virtual MAC");
            context.events.record(
                Severity::Warning,
                "vip",
                what,
                "an earlier process of Cygnet left it there",
            );
        }
        let is_removed = |router: &&VirtualRouter| {
            virtual_mac_of(router, &context.interfaces)
                .is_some_and(|virtual_mac| names.contains(&virtual_mac.name()))
        };
        let removed: Vec<RouterId> =
            context.core.routers().iter().filter(is_removed).map(VirtualRouter::id).collect();
        for (_, link) in self.links.iter_mut().filter(|(id, _)| removed.contains(id)) {
            link.index = None;
        }
        let all = names.clone();
        let task = spawn_blocking(move || virtual_mac::remove(&all, &before));
        self.removal = Some(Removal { names, task });
    }

    /// Removes all links at shutdown. The guard removes any that remain.
    pub(super) async fn remove_all(&mut self, context: &mut Context) {
        if let Some(removal) = self.removal.take() {
            let _ = timeout(KERNEL_TIMEOUT, removal.task).await;
        }
        let names = context.guardian.links();
        let before = std::mem::take(&mut self.arp_before);
        let removal = spawn_blocking(move || virtual_mac::remove(&names, &before));
        if let Ok(Ok(Ok(_))) = timeout(KERNEL_TIMEOUT, removal).await {
            context.guardian.forget_links(|_| false);
        }
    }

    pub(super) fn forget_ended(&mut self, core: &VipCore) {
        self.links.retain(|id, _| core.router(*id).is_some());
    }
}

/// The link that a virtual router is to have.
fn virtual_mac_of(router: &VirtualRouter, interfaces: &Interfaces) -> Option<VirtualMac> {
    let settings = router.settings();
    let interface = interfaces.index(settings)?;
    settings.virtual_mac.then(|| VirtualMac { interface, id: settings.id, is_ipv4: settings.is_ipv4() })
}

fn is_wanted(router: &&VirtualRouter) -> bool {
    router.holder().is_ours() || router.holder().role() == Role::Active
}
