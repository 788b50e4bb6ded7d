//! Checks what a configuration needs anew from this node's interfaces, addresses and routes.

use std::net::{IpAddr, SocketAddr};

use cygnet_base::vip::{Mode, PRIORITY_OWNER, VipSettings, VirtualRoute, shown};
use cygnet_config::model::{
    ClusterConfig, DataPath, Direct, DsrBinding, Endpoint, NodeConfig, Service, Transport, Vip,
};
use cygnet_config::{CLUSTER_FILE, NODE_FILE, Problem, vip_settings};
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::source::resolve_route;
use cygnet_netlink::sockets::occupant;
use ipnet::IpNet;

use super::preflight::Inputs;
use crate::base::secrets::keys;
use crate::features::node_mode::file::is_set_to_coexist;
use crate::features::node_mode::other_daemon;
use crate::shared::network::address_check::{self, interface_remedy, meant, own_interface};

/// The parts of a configuration that need something new from this node's network.
pub(super) struct NetworkNeeds<'c> {
    vips: Vec<&'c VipSettings>,
    /// The routes whose gateways must be in a network of this node, and were not so before.
    routes: Vec<(&'c VipSettings, &'c VirtualRoute)>,
    sources: Vec<&'c Service>,
    direct: Vec<(&'c Service, &'c Direct)>,
    /// Services with new listen addresses.
    listening: Vec<&'c Service>,
    /// The new listen addresses of `[page]`.
    page: Vec<SocketAddr>,
    /// The virtual routers of the running configuration.
    before: Vec<VipSettings>,
}

impl<'c> NetworkNeeds<'c> {
    pub(super) fn new(
        node: &NodeConfig,
        vips: &'c [VipSettings],
        cluster: &'c ClusterConfig,
        running: &ClusterConfig,
    ) -> Self {
        let before = vip_settings(node, running, &keys::read).unwrap_or_default();
        let known = |vip: &&VipSettings| {
            let is_it = |old: &VipSettings| {
                let same_place = old.interface == vip.interface && old.virtual_mac == vip.virtual_mac;
                let same_interfaces = old.other_interfaces() == vip.other_interfaces();
                let same_addresses =
                    old.all_addresses().eq(vip.all_addresses()) && old.prefixes == vip.prefixes;
                old.name == vip.name
                    && same_place
                    && same_interfaces
                    && same_addresses
                    && old.peers == vip.peers
            };
            before.iter().any(is_it)
        };
        let olds = running.services_by_name();
        let same = |service: &Service| olds.get(service.name.as_str());
        let sourced = |service: &&Service| {
            service.source.is_some()
                && service.data_path() != DataPath::Kernel
                && same(service).is_none_or(|old| old.source != service.source)
        };
        Self {
            vips: vips.iter().filter(|vip| !known(vip)).collect(),
            routes: routes_to_own_networks(vips)
                .filter(|(_, route)| !routes_to_own_networks(&before).any(|(_, old)| old.via == route.via))
                .collect(),
            sources: cluster.services.iter().filter(sourced).collect(),
            direct: cluster
                .services
                .iter()
                .filter(|service| same(service).is_none_or(|old| old.dsr != service.dsr))
                .filter_map(|service| Some((service, service.dsr.as_ref()?)))
                .collect(),
            listening: cluster
                .services
                .iter()
                .filter(|service| same(service).is_none_or(|old| old.listeners().ne(service.listeners())))
                .collect(),
            page: page_listeners(cluster)
                .filter(|at| !page_listeners(running).any(|old| old == *at))
                .collect(),
            before,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        let no_addresses = self.vips.is_empty() && self.routes.is_empty() && self.listening.is_empty();
        no_addresses && self.page.is_empty() && self.sources.is_empty() && self.direct.is_empty()
    }

    /// Finds virtual addresses that are this node's own: if another node took one, both would have it.
    /// `has_other_daemon`: whether keepalived or ucarp runs here, whose addresses may be the only ones of an interface.
    pub(super) fn own_addresses_in(
        &self,
        snapshot: &Snapshot,
        has_other_daemon: impl Fn() -> bool,
    ) -> Vec<Problem> {
        let held = |vip: &&&VipSettings| vip.mode == Mode::Hold && vip.priority != PRIORITY_OWNER;
        let taken = self.vips.iter().filter(held).filter_map(|vip| {
            let own = |address: IpAddr| {
                let interface = own_interface(address, snapshot)?;
                // A daemon needs an IPv4 address of the node's own to advertise from.
                let is_source = address.is_ipv4() && interface == vip.interface;
                let is_virtual =
                    self.before.iter().any(|old| old.mode == Mode::Hold && old.has_address(address))
                        || (!is_source && has_other_daemon());
                (!is_virtual).then_some((address, interface))
            };
            let (address, interface) = vip.all_addresses().find_map(own)?;
            let what = format!("\"{address}\" is the own address of {interface} on this node");
            let remedy = "choose an address that no machine has".to_owned();
            Some(Problem::new(CLUSTER_FILE, format!("vip[{}].address", vip.name), what, remedy))
        });
        taken.collect()
    }

    /// Finds a machine of another pair that still runs: keepalived or ucarp is there, and has one of the new virtual
    /// addresses, or a port on it is taken.
    pub(super) fn other_balancer_in(&self, snapshot: &Snapshot, node: &NodeConfig) -> Option<Problem> {
        let is_used = |address: &IpAddr| {
            let is_taken = |service: &&Service| {
                let listen = service.listeners().filter_map(Endpoint::inet);
                let mut listen = listen.filter(|at| at.ip() == *address || at.ip().is_unspecified());
                listen.any(|at| occupant::of(at, service.transport == Transport::Udp).is_some())
            };
            snapshot.addresses.iter().any(|own| own.address == *address && !own.ours)
                || self.listening.iter().any(is_taken)
        };
        let mut held = self.vips.iter().filter(|vip| vip.mode == Mode::Hold).peekable();
        held.peek()?;
        let daemon = other_daemon::find().filter(|_| !is_set_to_coexist(&node.state_dir))?;
        let vip = held.find(|vip| vip.all_addresses().any(|address| is_used(&address)))?;
        let what =
            format!("{daemon} runs on this node, and {} or its ports are in use", shown(&vip.addresses));
        let remedy = "stop it, or run `cygnet node coexist` on this node first (docs/migrate/change-over.md)";
        Some(Problem::new(CLUSTER_FILE, format!("vip[{}]", vip.name), what, remedy))
    }

    /// Finds listen addresses that no node has.
    pub(super) fn unknown_listeners_in(
        &self,
        snapshot: &Snapshot,
        cluster: &ClusterConfig,
        change: &Inputs,
    ) -> Vec<Problem> {
        let Some(elsewhere) = change.elsewhere.as_ref().filter(|_| !snapshot.truncated) else {
            return Vec::new();
        };
        let services = self.listening.iter().map(|service| {
            (format!("service[{}].listen", service.name), address_check::missing(cluster, service, snapshot))
        });
        let page = (
            "page.listen".to_owned(),
            address_check::missing_of(cluster, self.page.iter().copied(), snapshot),
        );
        let problems = services.chain([page]).flat_map(|(key, missing)| {
            missing.into_iter().filter(|address| !elsewhere.contains(address)).map(move |address| {
                let vips = cluster.vips.iter().flat_map(Vip::all_addresses);
                let own = snapshot.addresses.iter().map(|own| own.address).filter(|own| !own.is_loopback());
                let what = format!("\"{address}\" is no virtual address, and on no interface of any node");
                let remedy = match meant(address, vips).or_else(|| meant(address, own)) {
                    Some(meant) => format!("did you mean \"{meant}\"?"),
                    None => {
                        "add a [[vip]] with it; with mode = \"watch\" if another program moves it".to_owned()
                    }
                };
                Problem::new(CLUSTER_FILE, key.clone(), what, remedy)
            })
        });
        problems.collect()
    }

    /// Virtual addresses that would be on another interface than their network: clients or servers there could not
    /// reach them.
    pub(super) fn wrong_interfaces_in(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let beside = |vip: &VipSettings| {
            let right = |address: IpAddr| {
                Some((address, address_check::right_interface(address, vip.interface_of(address), snapshot)?))
            };
            let (address, right) = vip.all_addresses().find_map(right)?;
            let what = format!(
                "{address} would be on {}, and belongs to the network of {right}",
                vip.interface_of(address)
            );
            let remedy = interface_remedy(&vip.name, address, right, vip.all_addresses().nth(1).is_some());
            Some(Problem::new(NODE_FILE, format!("vip.{}.interface", vip.name), what, remedy))
        };
        self.vips.iter().filter_map(|vip| beside(vip)).collect()
    }

    /// Finds an address that would take the route of a network away from the interface that node.toml names for it.
    pub(super) fn divided_networks_in(&self, snapshot: &Snapshot, all: &[VipSettings]) -> Vec<Problem> {
        let networks = all.iter().flat_map(|vip| vip.networks().map(|it| (it, vip.interface_of(it.addr()))));
        let networks: Vec<(IpNet, &str)> = networks.collect();
        let misplaced = |vip: &VipSettings| {
            let right = |address: IpAddr| {
                let is_named = vip.interfaces.contains_key(&address.into());
                let mut others = networks
                    .iter()
                    .filter(|(network, on)| network.contains(&address) && *on != vip.interface);
                let (_, right) = others.next().filter(|_| !is_named)?;
                let link = snapshot.link(&vip.interface)?;
                let own = snapshot.addresses.iter().filter(|own| own.interface == link.index);
                let mut own = own.filter_map(|own| IpNet::new(own.address, own.prefix).ok());
                (!own.any(|network| network.contains(&address))).then_some((address, *right))
            };
            let (address, right) = vip.all_addresses().find_map(right)?;
            let what = format!("{address} would be on {}, and its network is on {right}", vip.interface);
            let remedy = interface_remedy(&vip.name, address, right, vip.all_addresses().nth(1).is_some());
            Some(Problem::new(NODE_FILE, format!("vip.{}.interfaces", vip.name), what, remedy))
        };
        self.vips.iter().filter_map(|vip| misplaced(vip)).collect()
    }

    /// Finds new routes whose gateways are in no network of this node.
    pub(super) fn unreachable_gateways_in(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let unreachable = |(vip, route): &(&VipSettings, &VirtualRoute)| {
            let via = route.via?;
            let mut networks = snapshot
                .addresses
                .iter()
                .filter(|own| !self.before.iter().any(|old| old.has_address(own.address)))
                .filter_map(|own| IpNet::new(own.peer.unwrap_or(own.address), own.prefix).ok());
            // The kernel may have a route to the gateway that this very change removes.
            let was_ours =
                self.before.iter().flat_map(networks_on_link).any(|network| network.contains(&via));
            if networks.any(|network| network.contains(&via))
                || (!was_ours && resolve_route(via).is_ok_and(|route| route.gateway.is_none()))
            {
                return None;
            }
            let what = format!("the gateway {via} is in no network of this node");
            let remedy = "correct it, or give the virtual address in its network a prefix length";
            Some(Problem::new(CLUSTER_FILE, format!("vip[{}].routes", vip.name), what, remedy))
        };
        self.routes.iter().filter_map(unreachable).collect()
    }

    pub(super) fn missing_in(&self, snapshot: &Snapshot) -> Vec<Problem> {
        let no_interface = |vip: &&VipSettings| {
            let is_missing = |name: &&str| snapshot.link(name).is_none();
            let what = match vip.other_interfaces().into_iter().find(is_missing) {
                _ if is_missing(&vip.interface.as_str()) => {
                    format!("vip {} is to be on {}", vip.name, vip.interface)
                }
                Some(other) if vip.mode == Mode::Hold => format!("vip {} needs {other}", vip.name),
                _ => return None,
            };
            let names: Vec<&str> = snapshot.links.iter().map(|link| link.name.as_str()).collect();
            let remedy = format!("it has {}; correct the node file", names.join(", "));
            Some(Problem::new(
                NODE_FILE,
                "interface",
                format!("{what}, and this node has no such interface"),
                remedy,
            ))
        };
        let vips = self.vips.iter().filter_map(no_interface);
        let no_source = |service: &&Service| {
            let source = service.source.filter(|source| !source.is_loopback())?;
            let here = snapshot.addresses.iter().any(|own| own.address == source);
            let what = format!("\"{source}\" is on no interface of this node");
            let remedy = "add it there, or remove it: the nodes' own `source` counts".to_owned();
            (!here).then(|| {
                Problem::new(CLUSTER_FILE, format!("service[{}].source", service.name), what, remedy)
            })
        };
        let direct = self.direct.iter().filter_map(|(service, direct)| {
            let (key, what, remedy) = dsr_problem(direct, snapshot)?;
            Some(Problem::new(CLUSTER_FILE, format!("service[{}].dsr.{key}", service.name), what, remedy))
        });
        let no_peer = |vip: &&VipSettings| {
            let is_here = |peer: &IpAddr| snapshot.addresses.iter().any(|own| own.address == *peer);
            (!vip.peers.is_empty() && vip.peers.iter().all(is_here)).then(|| {
                let what = format!(
                    "{} is this node itself: no other router would get its advertisements",
                    shown(&vip.peers)
                );
                let remedy =
                    "add the addresses of the other speakers, or remove it: the multicast group is used then";
                Problem::new(CLUSTER_FILE, format!("vip[{}].peers", vip.name), what, remedy)
            })
        };
        let no_ethernet = |vip: &&VipSettings| {
            let link = snapshot.link(&vip.interface).filter(|link| vip.virtual_mac && !link.is_ethernet)?;
            let what = format!("{} is no Ethernet link, and carries no virtual MAC", link.name);
            let remedy = "remove it, or name another interface in the node file".to_owned();
            Some(Problem::new(CLUSTER_FILE, format!("vip[{}].virtual_mac", vip.name), what, remedy))
        };
        let vips = vips.chain(self.vips.iter().filter_map(no_peer));
        let vips = vips.chain(self.vips.iter().filter_map(no_ethernet));
        vips.chain(self.sources.iter().filter_map(no_source)).chain(direct).collect()
    }
}

fn page_listeners(cluster: &ClusterConfig) -> impl Iterator<Item = SocketAddr> {
    cluster.page.iter().flat_map(|page| page.listen.iter().copied())
}

/// The routes whose gateways are in no network that comes with the addresses of their own router.
fn routes_to_own_networks(vips: &[VipSettings]) -> impl Iterator<Item = (&VipSettings, &VirtualRoute)> {
    let all = vips.iter().flat_map(|vip| vip.routes.iter().map(move |route| (vip, route)));
    all.filter(|(vip, route)| {
        route.via.is_some_and(|via| !networks_on_link(vip).any(|network| network.contains(&via)))
    })
}

/// The networks that the holder of a router reaches directly, by prefix lengths and by routes without a gateway.
fn networks_on_link(vip: &VipSettings) -> impl Iterator<Item = IpNet> {
    vip.networks().chain(vip.routes.iter().filter(|route| route.via.is_none()).map(|route| route.to))
}

/// Why this node could not run a DSR service: the key, the cause and the remedy.
fn dsr_problem(direct: &Direct, snapshot: &Snapshot) -> Option<(&'static str, String, String)> {
    let address = direct.address;
    if let Some(own) = snapshot.addresses.iter().find(|own| own.address == address) {
        let on = snapshot.links.iter().find(|link| link.index == own.interface);
        let on = on.map_or_else(|| "an interface".to_owned(), |link| link.name.clone());
        let what = format!("\"{address}\" is on {on} of this node, whose kernel would answer clients itself");
        return Some(("address", what, format!("remove it there: `ip address del {address} dev {on}`")));
    }
    match &direct.binding {
        DsrBinding::Interface(name) if snapshot.link(name).is_none() => {
            let names: Vec<&str> = snapshot.links.iter().map(|link| link.name.as_str()).collect();
            let what = format!("this node has no interface {name}");
            Some(("interface", what, format!("it has {}", names.join(", "))))
        }
        _ => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use cygnet_config::{parse_cluster, parse_node};
    use cygnet_netlink::network::kernel::{Address, Link};
    use cygnet_netlink::wire::Mac;

    use super::*;

    pub(in crate::operations::configuration) const NODE: &str = "name = \"lb1\"\ninterface = \"eth0\"\n[cluster]\nname = \"demo\"\ninsecure = true\n\
                        [[cluster.member]]\nid = 1\nname = \"lb1\"\naddress = \"10.0.0.1:7300\"\n";
    pub(in crate::operations::configuration) const VIP: &str = "[[vip]]\nname = \"www\"\naddress = \"192.0.2.100\"\nprotocol = \"vrrp3\"\nid = 51\nmode = \"hold\"\n";
    pub(in crate::operations::configuration) const SERVICE: &str = "[[service]]\nname = \"web\"\nlisten = [\"10.0.0.1:80\"]\nsource = \"10.0.0.9\"\n\
                           [[service.server]]\nname = \"s0\"\naddress = \"10.1.0.9:80\"\n";

    fn node() -> NodeConfig {
        parse_node(NODE, "node.toml").unwrap()
    }

    pub(in crate::operations::configuration) fn cluster(text: &str) -> ClusterConfig {
        parse_cluster(text, "c.toml").unwrap()
    }

    fn told_of(new: &str, running: &str, snapshot: &Snapshot) -> Vec<String> {
        let (node, new, running) = (node(), cluster(new), cluster(running));
        let vips = vip_settings(&node, &new, &keys::read).unwrap();
        let problems = NetworkNeeds::new(&node, &vips, &new, &running).missing_in(snapshot);
        problems.into_iter().map(|problem| problem.what).collect()
    }

    fn machine(interface: &str, address: &str) -> Snapshot {
        let link =
            Link { index: 2, name: interface.to_owned(), mac: Mac([0; 6]), up: true, ..Link::default() };
        let address = Address {
            interface: 2,
            address: address.parse().unwrap(),
            prefix: 24,
            peer: None,
            tentative: false,
            deprecated: false,
            temporary: false,
            global: true,
            ours: false,
        };
        Snapshot { links: vec![link], addresses: vec![address], ..Snapshot::default() }
    }

    #[test]
    fn a_missing_interface_or_source_address_is_rejected() {
        let both = format!("{VIP}{SERVICE}");
        assert_eq!(told_of(&both, "", &machine("eth0", "10.0.0.9")), Vec::<String>::new());
        let problem_lines = told_of(&both, "", &machine("eth1", "10.0.0.8"));
        assert_eq!(problem_lines[0], "vip www is to be on eth0, and this node has no such interface");
        assert_eq!(problem_lines[1], "\"10.0.0.9\" is on no interface of this node");
    }

    #[test]
    fn a_listen_address_that_no_node_has_is_rejected_with_a_suggestion() {
        let problem_lines = |listen: &str, elsewhere: Option<&str>| {
            let service = SERVICE.replace("10.0.0.1:80", listen);
            let (node, new) = (node(), cluster(&format!("{VIP}{service}")));
            let vips = vip_settings(&node, &new, &keys::read).unwrap();
            let running = ClusterConfig::default();
            let elsewhere = elsewhere.map(|address| vec![address.parse().unwrap()]);
            let needs = NetworkNeeds::new(&node, &vips, &new, &running);
            let found = needs.unknown_listeners_in(
                &machine("eth0", "10.0.0.9"),
                &new,
                &Inputs { elsewhere, is_first_start: false },
            );
            found
                .into_iter()
                .map(|problem| format!("{}; {}", problem.what, problem.remedy))
                .collect::<Vec<_>>()
        };
        let nobodys = "\"192.0.2.10\" is no virtual address, and on no interface of any node; did you mean \"192.0.2.100\"?";
        assert_eq!(problem_lines("192.0.2.10:80", Some("10.0.0.8")), [nobodys]);
        let right =
            [("192.0.2.100:80", "10.0.0.8"), ("10.0.0.9:80", "10.0.0.8"), ("10.0.0.8:80", "10.0.0.8")];
        for (listen, elsewhere) in right {
            assert_eq!(problem_lines(listen, Some(elsewhere)), Vec::<String>::new(), "{listen}");
        }
        assert_eq!(problem_lines("192.0.2.10:80", None), Vec::<String>::new(), "the others may have it");
    }

    #[test]
    fn a_listen_address_of_the_page_that_no_node_has_is_rejected() {
        let new =
            cluster("[page]\nlisten = ['10.0.0.77:8404', '10.0.0.8:8404']\ntls = false\npublic = true\n");
        let change = Inputs { elsewhere: Some(vec!["10.0.0.8".parse().unwrap()]), is_first_start: false };
        let count = |running| {
            let needs = NetworkNeeds::new(&node(), &[], &new, running);
            needs.unknown_listeners_in(&machine("eth0", "10.0.0.9"), &new, &change).len()
        };
        let empty = ClusterConfig::default();
        assert_eq!((count(&empty), count(&new)), (1, 0));
    }

    #[test]
    fn a_virtual_address_equal_to_a_node_address_is_rejected() {
        let problem_lines = |own: &str, vip: &str| {
            let (node, new) = (node(), cluster(vip));
            let vips = vip_settings(&node, &new, &keys::read).unwrap();
            let running = ClusterConfig::default();
            let found = NetworkNeeds::new(&node, &vips, &new, &running)
                .own_addresses_in(&machine("eth0", own), || true);
            found.into_iter().map(|problem| problem.what).collect::<Vec<_>>()
        };
        assert_eq!(problem_lines("192.0.2.2", VIP), Vec::<String>::new());
        assert_eq!(
            problem_lines("192.0.2.100", VIP),
            ["\"192.0.2.100\" is the own address of eth0 on this node"]
        );
        let watched = VIP.replace("\"hold\"", "\"watch\"");
        assert_eq!(
            problem_lines("192.0.2.100", &watched),
            Vec::<String>::new(),
            "another program has put it there"
        );
    }

    /// Runs a check of the change from `running` to `new`, on a node that has 198.51.100.100 on eth2.
    fn with_eth2(
        running: &str,
        new: &str,
        check: impl Fn(&NetworkNeeds<'_>, &[VipSettings]) -> Vec<Problem>,
    ) -> Vec<String> {
        let node = format!("{NODE}[vip.www]\ninterfaces = {{ \"198.51.100.100\" = \"eth2\" }}\n");
        let (node, running, new) = (parse_node(&node, "node.toml").unwrap(), cluster(running), cluster(new));
        let vips = vip_settings(&node, &new, &keys::read).unwrap();
        check(&NetworkNeeds::new(&node, &vips, &new, &running), &vips).into_iter().map(|it| it.what).collect()
    }

    #[test]
    fn the_only_address_of_a_second_interface_may_be_virtual_already() {
        let new = format!("{VIP}unadvertised = ['198.51.100.100/24']\n");
        let snapshot = machine("eth2", "198.51.100.100");
        let count = |running: &str, has_keepalived| {
            with_eth2(running, &new, |needs, _| needs.own_addresses_in(&snapshot, || has_keepalived)).len()
        };
        assert_eq!((count("", false), count("", true)), (1, 0));
        assert_eq!(count(&new.replace("/24", "/25"), false), 0);
    }

    #[test]
    fn an_address_in_the_network_of_another_interface_is_rejected() {
        let running = format!("{VIP}unadvertised = ['198.51.100.100/24']\n");
        let adding = |address: &str| {
            let new = running.replace("['", &format!("['{address}', '"));
            with_eth2(&running, &new, |needs, all| {
                needs.divided_networks_in(&machine("eth0", "192.0.2.1"), all)
            })
        };
        assert_eq!(
            adding("198.51.100.101/24"),
            ["198.51.100.101 would be on eth0, and its network is on eth2"]
        );
        assert_eq!(adding("203.0.113.1/24"), Vec::<String>::new());
        let new = running.replace("['", "['198.51.100.101', '");
        let other_family = machine("eth0", "2001:db8::1");
        assert_eq!(
            with_eth2(&running, &new, |needs, all| needs.divided_networks_in(&other_family, all)).len(),
            1
        );
    }

    #[test]
    fn a_longer_prefix_that_cuts_a_gateway_off_is_rejected() {
        let running = format!(
            "{VIP}unadvertised = ['198.51.100.100/24']\nroutes = [{{ to = '203.0.113.0/24', via = '198.51.100.1' }}]\n"
        );
        let changing_to = |prefix: &str| {
            let new = running.replace("100/24", prefix);
            with_eth2(&running, &new, |needs, _| {
                needs.unreachable_gateways_in(&machine("eth2", "198.51.100.100"))
            })
        };
        assert_eq!(changing_to("100/28"), ["the gateway 198.51.100.1 is in no network of this node"]);
        assert_eq!(changing_to("100/25"), Vec::<String>::new());
    }

    #[test]
    fn peers_that_are_all_this_node_are_rejected() {
        let with_peers = |peers: &str| format!("{VIP}peers = [{peers}]\n");
        let problem_lines = |peers: &str| told_of(&with_peers(peers), VIP, &machine("eth0", "192.0.2.11"));
        assert_eq!(problem_lines("\"192.0.2.11\", \"192.0.2.12\""), Vec::<String>::new());
        assert_eq!(
            problem_lines("\"192.0.2.11\""),
            ["192.0.2.11 is this node itself: no other router would get its advertisements"]
        );
        let running = with_peers("\"192.0.2.11\"");
        assert_eq!(told_of(&running, &running, &machine("eth0", "192.0.2.11")), Vec::<String>::new());
    }

    #[test]
    fn dsr_needs_a_foreign_address_and_a_local_interface() {
        let problem_lines = |place: &str| {
            let text = format!(
                "[[service]]\nname = \"dns\"\n[service.dsr]\naddress = \"10.0.0.80\"\n{place}\n\
                 [[service.server]]\nname = \"s0\"\naddress = \"10.0.0.11:53\"\n{VIP}"
            );
            move |own: &str| told_of(&text, VIP, &machine("eth0", own))
        };
        let with_vip = problem_lines("vip = \"www\"");
        assert_eq!(with_vip("10.0.0.1"), Vec::<String>::new());
        assert_eq!(
            with_vip("10.0.0.80"),
            ["\"10.0.0.80\" is on eth0 of this node, whose kernel would answer clients itself"]
        );
        assert_eq!(problem_lines("interface = \"eth7\"")("10.0.0.1"), ["this node has no interface eth7"]);
    }

    #[test]
    fn existing_problems_do_not_block_unrelated_changes() {
        let both = format!("{VIP}{SERVICE}");
        let more = format!("{both}[[service.server]]\nname = \"s1\"\naddress = \"10.1.0.1:80\"\n");
        assert_eq!(told_of(&more, &both, &machine("eth1", "10.0.0.8")), Vec::<String>::new());
    }
}
