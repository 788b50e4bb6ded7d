//! Tells a routed address that no router knows from one without clients. Pure.
//!
//! Each node sends beacons for the address to its router, which delivers them to some node while any announces it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use super::target::Target;
use crate::types::probes::{Port, SilentRoute};

const INTERVAL: Duration = Duration::from_secs(2);
/// An address is silent after this many beacons in which no packet has arrived for it.
const SILENT_AFTER: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Beacons {
    routes: BTreeMap<IpAddr, Route>,
    due: Time,
}

#[derive(Debug)]
struct Route {
    vip: String,
    port: Port,
    /// The beacons since the last packet.
    sent: u32,
    had_beacons: bool,
}

impl Beacons {
    pub(super) fn configure(&mut self, targets: &[Target]) {
        let before = std::mem::take(&mut self.routes);
        for Target { vip, port, .. } in targets.iter().filter(|target| target.is_routed) {
            let address = port.address.ip();
            let (sent, had_beacons) = before.get(&address).map_or((0, false), |it| (it.sent, it.had_beacons));
            self.routes.insert(address, Route { vip: vip.clone(), port: *port, sent, had_beacons });
        }
    }

    /// The ports to which a beacon must be sent now.
    pub(super) fn take_due(&mut self, now: Time) -> Vec<Port> {
        if now < self.due {
            return Vec::new();
        }
        self.due = now + INTERVAL;
        self.routes.values_mut().for_each(|route| route.sent = route.sent.saturating_add(1));
        self.routes.values().map(|route| route.port).collect()
    }

    pub(super) fn on_packet(&mut self, address: IpAddr, is_beacon: bool) {
        if let Some(route) = self.routes.get_mut(&address) {
            route.sent = 0;
            route.had_beacons |= is_beacon;
        }
    }

    pub(super) fn silent(&self) -> impl Iterator<Item = SilentRoute> {
        self.routes.iter().filter(|(_, route)| route.sent >= SILENT_AFTER).map(|(address, route)| {
            SilentRoute { vip: route.vip.clone(), address: *address, had_beacons: route.had_beacons }
        })
    }
}
