//! Applies new settings and kernel snapshots to the ports and the holders.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cygnet_base::events::{EventLog, Fault, Severity};
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, PRIORITY_OWNER, VipSettings};
use cygnet_netlink::network::kernel::Snapshot;
use tokio::sync::mpsc;

use super::monitor::KernelUpdate;
use super::port::{Destinations, Frame, Port};
use super::run::Driver;
use super::spreading::locate;
use super::{VIPS_MAX, conflicts, kernel_state, supported};
use crate::vip::core::{Input, InterfaceState, Router, RouterId};
use crate::vip::holder::Stray;
use crate::vip::peers::move_message::Hop;
use crate::vip::watch::WatchSettings;

const LEFT_OUT: Fault = Fault::alert("vip", "is left out: this node cannot handle it", "correct its [[vip]]");
const NO_SNAPSHOT: Fault = Fault::alert(
    "vip",
    "this node cannot query the kernel for links and addresses",
    "it is retried; see `dmesg`",
);

impl Driver {
    /// Takes over the new set of addresses.
    pub(super) fn configure(&mut self) {
        let wanted = Arc::clone(&self.outputs.settings.borrow_and_update());
        let wanted = self.supported_settings(&wanted);
        let before = self.addresses_by_router();
        self.input(Input::Configure(wanted));
        for (id, mut addresses) in before {
            let Some(router) = self.station.router(id) else { continue };
            addresses.retain(|address| !router.settings().has_address(*address));
            self.forget_rules(addresses);
        }
        for router in self.station.routers().iter().filter(|router| router.holder().has_predecessor()) {
            // Existing connections belong to the predecessor process.
            self.router_io.entry(router.id()).or_default().tidied = true;
        }
        self.survey();
        self.monitor_control.again.notify_one();
    }

    fn addresses_by_router(&self) -> Vec<(RouterId, Vec<IpAddr>)> {
        self.station
            .routers()
            .iter()
            .map(|router| (router.id(), router.settings().all_addresses().collect()))
            .collect()
    }

    /// Filters out the settings that the driver does not support, with an event for each.
    fn supported_settings(&self, wanted: &[VipSettings]) -> Vec<VipSettings> {
        let mut accepted: Vec<VipSettings> = Vec::new();
        self.events.resolve(&LEFT_OUT);
        for settings in wanted {
            let refused = match supported(settings) {
                _ if accepted.len() == VIPS_MAX => Some(format!("more than {VIPS_MAX} virtual addresses")),
                Err(why) => Some(why),
                Ok(()) => accepted.iter().find_map(|other| conflict(settings, other)),
            };
            match refused {
                None => accepted.push(settings.clone()),
                Some(why) => self.events.raise_for(&LEFT_OUT, &format!("vip {}", settings.name), why),
            }
        }
        accepted
    }

    /// Applies a report of the kernel monitor.
    pub(super) fn update(&mut self, update: KernelUpdate) {
        match update {
            KernelUpdate::Failed(error) => self.events.raise(&NO_SNAPSHOT, error),
            KernelUpdate::Picture { epoch, snapshot } => {
                self.events.resolve(&NO_SNAPSHOT);
                if self.is_old(epoch) {
                    self.monitor_control.again.notify_one();
                    return;
                }
                self.snapshot = Some((epoch, Arc::new(snapshot)));
                self.check_cluster_link();
                self.survey();
            }
        }
    }

    /// Whether a snapshot that was begun in this epoch may lack a change of ours.
    fn is_old(&self, epoch: u64) -> bool {
        self.addresses.is_busy() || epoch != self.monitor_control.epoch.load(Ordering::Acquire)
    }

    /// Brings ports and holders in line with settings and kernel.
    fn survey(&mut self) {
        let Some((epoch, snapshot)) = self.snapshot.clone() else { return };
        self.routing.invalidate();
        self.survey_ports(&snapshot);
        self.listen_for_responses(&snapshot);
        self.input(Input::OwnMacs(conflicts::own_macs(&snapshot)));
        self.rehearse(&snapshot);
        self.notify_link_state();
        self.tidy_loopback(&snapshot);
        let routers: Vec<RouterId> = self.station.routers().iter().map(Router::id).collect();
        for router in routers {
            if self.is_old(epoch) {
                self.monitor_control.again.notify_one();
                break;
            }
            let presences = self.presences(router, &snapshot);
            let found = self.strays(router, &snapshot);
            let link = self.interface_index(router).and_then(|index| snapshot.link_at(index));
            let packets = link.map_or(0, |link| link.received);
            self.input(Input::Addresses { router, presences, found, packets });
            self.tidy_interface(router, &snapshot);
            self.drop_orphans(router, &snapshot);
        }
        self.tidy_links(&snapshot);
    }

    /// Finds the addresses of a router that other programs have put on this node.
    fn strays(&self, id: RouterId, snapshot: &Snapshot) -> Vec<Stray> {
        let Some(settings) = self.station.router(id).map(Router::settings) else { return Vec::new() };
        let find = |address| {
            let index = self.interface_of(settings, address).and_then(|seen| seen.index);
            kernel_state::found(snapshot, (index, settings.interface_of(address)), &[address])
        };
        settings.all_addresses().flat_map(find).collect()
    }

    /// This node on each link whose addresses do not share the link of a router's adverts.
    fn hops(&self, settings: &VipSettings) -> Vec<Hop> {
        let mut links = BTreeSet::new();
        let others = settings.all_addresses().filter(|address| !settings.shares_advert_link(*address));
        let first_of_link =
            others.filter(|address| links.insert((settings.interface_of(*address), address.is_ipv4())));
        let hop = |serves: IpAddr| {
            let seen = self.interface_of(settings, serves)?;
            Some(Hop { serves, address: seen.own.of(serves.is_ipv4())?, mac: seen.mac })
        };
        first_of_link.filter_map(hop).collect()
    }

    fn survey_ports(&mut self, snapshot: &Snapshot) {
        let now = self.now();
        let settings = || self.station.routers().iter().map(Router::settings);
        self.sources.virtual_addresses = settings().flat_map(VipSettings::all_addresses).collect();
        let owned = settings().filter(|settings| settings.priority == PRIORITY_OWNER);
        self.sources.owned = owned.flat_map(|settings| &settings.addresses).copied().collect();
        // An address that has left the settings is removed from its interface a moment later.
        let named =
            settings().flat_map(|settings| settings.interfaces.values().chain(&settings.track_interfaces));
        self.other_links.update(&named.map(String::as_str).collect(), snapshot, &self.sources);
        let names: BTreeSet<String> = settings().map(|settings| settings.interface.clone()).collect();
        self.ports.retain(|name, _| names.contains(name));
        for name in names {
            let mut watched = Vec::new();
            let mut recipients = BTreeSet::new();
            for router in self.station.routers().iter().filter(|router| router.settings().interface == name) {
                let router_io = self.router_io.entry(router.id()).or_default();
                router_io.watched = (!router.is_leaving()).then_some(watched.len());
                if router.is_leaving() {
                    continue;
                }
                // A router that has just begun to watch resigns after it has removed its addresses.
                if router.settings().mode == Mode::Hold || router.holder().is_ours() {
                    recipients.insert(Destinations::of(router.settings()));
                }
                watched.push(WatchSettings::of(router.settings()));
            }
            let port = self.ports.entry(name).or_insert_with_key(|name| Port::new(name));
            port.update(kernel_state::interface(snapshot, &port.name, &port.seen, &self.sources));
            let own = kernel_state::own_addresses(snapshot, port.seen.index, &self.sources);
            port.watch(own, watched, recipients);
            open(port, now, &self.frame_sender, &self.events);
        }
    }

    /// Notifies every holder of the state of its interface.
    pub(super) fn notify_link_state(&mut self) {
        self.sockets_failed = false;
        let mut grounds = Vec::new();
        for router in self.station.routers() {
            let Some(port) = self.ports.get(&router.settings().interface) else { continue };
            let recipients = Destinations::of(router.settings());
            let sources = port.sources(&recipients).unwrap_or_default();
            let sent = &mut self.router_io.entry(router.id()).or_default().sent;
            (sent.source, sent.second_source) = (sources.first().copied(), sources.get(1).copied());
            let (election, mac) = (port.interface(&recipients), port.seen.mac);
            let is_ipv4 = router.settings().is_ipv4();
            let unadvertised = router.settings().all_addresses().find(|address| address.is_ipv4() != is_ipv4);
            let second_source = sent.second_source.or_else(|| port.seen.own.of(unadvertised?.is_ipv4()));
            let (other_links, hops) =
                (self.other_links.states(router.settings()), self.hops(router.settings()));
            let settings = router.settings();
            let own = |address: IpAddr| self.interface_of(settings, address)?.own.of(address.is_ipv4());
            let snapshot = self.snapshot.as_ref().filter(|_| router.is_spread());
            let (location, missing_hop) = snapshot
                .map(|(_, snapshot)| locate(settings, election.source, own, snapshot))
                .unwrap_or_default();
            let other_macs = self.other_links.macs(settings);
            let probed =
                self.snapshot.as_ref().map(|(_, it)| conflicts::probed(settings, it)).unwrap_or_default();
            let interface = InterfaceState {
                election,
                second_source,
                mac,
                other_macs,
                probed,
                other_links,
                hops,
                location,
                missing_hop,
            };
            grounds.push((router.id(), interface));
        }
        grounds
            .into_iter()
            .for_each(|(router, interface)| self.input(Input::Interface { router, interface }));
    }
}

/// Opens the sockets of an interface, and reports new failures.
pub(super) fn open(port: &mut Port, now: Time, frames: &mpsc::Sender<Frame>, events: &EventLog) {
    if let Some(error) = port.open(now, frames) {
        let subject = format!("interface {}", port.name);
        let what = "there is no socket for advertisements; retrying every second";
        events.record(Severity::Alert, &subject, what, error);
    }
}

/// Why two virtual addresses cannot be handled beside each other: two holders of one address would remove it from
/// each other, and of two with one number the second would never receive an advert.
fn conflict(new: &VipSettings, other: &VipSettings) -> Option<String> {
    let name = &other.name;
    if new.name == *name {
        return Some("there are two of this name".to_owned());
    }
    let is_shared = |address: &IpAddr| {
        other.has_address(*address) && other.interface_of(*address) == new.interface_of(*address)
    };
    if let Some(address) = new.all_addresses().find(is_shared) {
        return Some(format!("`{name}` has the address {address} on {} already", new.interface_of(address)));
    }
    new.shares_id_with(other)
        .then(|| format!("`{name}` has the identifier {} on {} already", new.id, new.interface))
}

#[cfg(test)]
mod tests;
