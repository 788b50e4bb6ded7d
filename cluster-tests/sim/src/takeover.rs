//! The settings of a machine and its network that rehearsals and conflict probes find.

use std::net::IpAddr;

use cygnet_ha::vip::Blocker;
use cygnet_ha::vip::core::{Input, InterfaceState, RouterId, VirtualRouter};
use cygnet_ha::vip::holder::{self, Link};
use cygnet_netlink::wire::Mac;

/// The settings that an operator or another machine may change at any time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// The kernel would refuse a route of the virtual addresses.
    pub refuses_route: bool,
    /// The MAC that the interface has got instead of its first one.
    pub new_mac: Option<Mac>,
    /// A machine outside the cluster that responds for the virtual addresses.
    pub responder: Option<Mac>,
}

impl Setup {
    /// The inputs that the driver derives from a kernel snapshot. `own` and `mac`: of the interface.
    pub fn inputs(self, routers: &[VirtualRouter], own: IpAddr, mac: Mac) -> Vec<Input> {
        let mac = self.new_mac.unwrap_or(mac);
        let interface = |router: &VirtualRouter| {
            let adverts = holder::AdvertInterface { link: Link::Up, source: Some(own), socket_error: None };
            let probed = router.settings().all_addresses().collect();
            Input::Interface {
                router: router.id(),
                interface: InterfaceState { adverts, mac, probed, ..InterfaceState::default() },
            }
        };
        let blocker = || Blocker { address: None, what: "a route".to_owned(), remedy: String::new() };
        let rehearsed =
            |router: &VirtualRouter| (router.id(), Vec::from_iter(self.refuses_route.then(blocker)));
        let results = [Input::OwnMacs(vec![mac]), Input::Rehearsed(routers.iter().map(rehearsed).collect())];
        routers.iter().map(interface).chain(results).collect()
    }

    /// The response to a probe for an address.
    pub fn response(self, router: RouterId, address: IpAddr) -> Option<Input> {
        self.responder.map(|mac| Input::AddressResponse { router, address, mac })
    }
}
