//! Derives the targets, and the packets of their probes, from the configuration and the state of this host. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use cygnet_base::vip::Mode;
use cygnet_config::all_servers;
use cygnet_config::model::{ClusterConfig, DataPath, Endpoint, PortRange, Service, Transport, Vip};
use cygnet_ha::vip::{Role, VipView};
use cygnet_netlink::netfilter::probes::{Ruleset, Selection};
use cygnet_netlink::netfilter::spread::TUNNEL;
use cygnet_netlink::netfilter::tunnel::SPREAD;
use cygnet_netlink::network::kernel::{Address, Link, Snapshot};
use cygnet_netlink::wire::Mac;

use super::endpoint;
use super::target::{Access, Hops, Probe, Target, Test};
use crate::shared::running::Running;
use crate::types::probes::{Port, ProbePacket, Purpose, Stage};

/// Maximum number of ports that are probed.
pub(super) const PORTS_MAX: usize = 256;
/// The number of no member. A probe of the walk is dropped before its next hop is resolved.
const NO_MEMBER: u16 = 65_534;

/// The ports that are probed, each with its virtual address and the index of its first service.
#[derive(Debug, Default)]
pub(super) struct Ports {
    pub(super) all: BTreeMap<Port, (usize, usize)>,
    /// Those of `all` that serve HTTP/3. They do not count against [`PORTS_MAX`].
    pub(super) quic: BTreeSet<Port>,
    /// Those of `all` that stand for a range, each with the whole range.
    pub(super) ranges: BTreeMap<Port, PortRange>,
    /// The servers of the services that the kernel forwards.
    forwarded_to: BTreeSet<IpAddr>,
    /// There are more than [`PORTS_MAX`].
    pub(super) is_cut: bool,
    /// There would be some without `probes = false`.
    pub(super) has_disabled: bool,
}

impl Ports {
    pub(super) fn of(cluster: &ClusterConfig) -> Self {
        let mut ports = Self::default();
        for (vip_index, vip) in cluster.vips.iter().enumerate() {
            for (index, service) in cluster.services.iter().enumerate() {
                for port in ports_of(service, vip) {
                    if !vip.probes {
                        ports.has_disabled = true;
                    } else if ports.all.len() < PORTS_MAX {
                        ports.all.entry(port).or_insert((vip_index, index));
                    } else {
                        ports.is_cut |= !ports.all.contains_key(&port);
                    }
                }
            }
        }
        ports.add_ranges(cluster);
        ports.add_quic(cluster);
        ports
    }

    /// The probed port for which a sampled packet between `port` and `remote` counts.
    pub(super) fn of_sample(&self, port: Port, remote: IpAddr) -> Option<Port> {
        if self.all.contains_key(&port) {
            return Some(port);
        }
        // A flow that the kernel forwards from the virtual address may have a source port in a range.
        if self.forwarded_to.contains(&remote) {
            return None;
        }
        let mut ranges = self.ranges.iter();
        ranges
            .find(|(first, range)| first.udp == port.udp && range.contains(port.address))
            .map(|(first, _)| *first)
    }

    fn add_ranges(&mut self, cluster: &ClusterConfig) {
        for (&port, &(_, service)) in &self.all {
            let listening = cluster.services[service].listen.iter().filter_map(Endpoint::range);
            let mut own = listening.filter(|range| !range.is_single() && covers(range.first(), port));
            self.ranges.extend(own.next().map(|range| (port, range.with_ip(port.address.ip()))));
        }
        let forwarded = cluster.services.iter().filter(|service| service.data_path() == DataPath::Kernel);
        let servers = forwarded.flat_map(all_servers).filter_map(|server| server.address.inet());
        self.forwarded_to = servers.map(|address| address.ip()).collect();
    }

    fn add_quic(&mut self, cluster: &ClusterConfig) {
        let services: Vec<&Service> = cluster.services.iter().filter(|service| service.has_http3()).collect();
        // The ports of redirects are not in `listen`.
        let serves = |service: &&Service, port: Port| {
            listens_on(service, port)
                && service.listen.iter().filter_map(Endpoint::inet).any(|at| at.port() == port.address.port())
        };
        let served =
            self.all.iter().filter(|(port, _)| services.iter().any(|service| serves(service, **port)));
        let quic: Vec<_> = served.map(|(port, owners)| (Port { udp: true, ..*port }, *owners)).collect();
        self.quic.extend(quic.iter().map(|(port, _)| *port));
        self.all.extend(quic);
    }
}

/// Whether a listening address takes the clients of a port, by its own address or as a wildcard.
fn covers(at: SocketAddr, port: Port) -> bool {
    let is_wildcard = at.ip().is_unspecified() && at.is_ipv4() == port.address.is_ipv4();
    at.port() == port.address.port() && (is_wildcard || at.ip() == port.address.ip())
}

/// Whether a service listens on this port.
pub(super) fn listens_on(service: &Service, port: Port) -> bool {
    // Direct return would pass a probe on to a server before any rule of the probes has seen it.
    service.data_path() != DataPath::Direct
        && !service.direct_return
        && (service.transport == Transport::Udp) == port.udp
        && service.listeners().filter_map(Endpoint::inet).any(|at| covers(at, port))
}

/// The ports of a service that are probed: each single one, and the first of each range.
pub(crate) fn ports_of(service: &Service, vip: &Vip) -> Vec<Port> {
    let udp = service.transport == Transport::Udp;
    let numbers: BTreeSet<u16> = service.listeners().filter_map(Endpoint::inet).map(|at| at.port()).collect();
    let on =
        |address| numbers.iter().map(move |number| Port { address: SocketAddr::new(address, *number), udp });
    vip.all_addresses().flat_map(on).filter(|port| listens_on(service, *port)).collect()
}

/// Whether the samples of a probed port can be those of a data port.
fn stands_for_data_port(service: &Service, port: Port) -> bool {
    let mut own =
        service.listen.iter().filter_map(Endpoint::range).filter(|range| covers(range.first(), port));
    let declared = service.data_port_ranges().map(|ports| *ports.start());
    own.next().is_some_and(|range| {
        let inside = declared.filter(|start| range.ports().contains(start));
        inside.chain([port.address.port()]).any(|number| service.has_data_port(number))
    })
}

/// The state of this host.
pub(super) struct Host<'h> {
    pub(super) running: &'h Running,
    pub(super) views: &'h [VipView],
    pub(super) network: &'h Snapshot,
    pub(super) firewall: &'h Ruleset,
    pub(super) has_policy_routing: bool,
}

/// How the probes of a port are addressed, to this node and from it.
#[derive(Clone, Debug)]
pub(super) struct Way {
    /// The interface of the virtual address.
    pub(super) link: Link,
    pub(super) tunnel: Option<Link>,
    /// This node's own address on `link`, in the family of the port.
    pub(super) own: Option<IpAddr>,
    pub(super) is_forwarded: bool,
    /// The MAC to which clients send their packets, if it is not the interface's.
    virtual_mac: Option<Mac>,
    route_as: SocketAddr,
    deliver_as: IpAddr,
}

impl Way {
    /// The interface on which probes arrive.
    pub(super) fn entrance(&self) -> &Link {
        self.tunnel.as_ref().unwrap_or(&self.link)
    }

    /// The length of a client's largest packet. Jumbo frames may be meant for other traffic.
    pub(super) fn full_length(&self) -> u16 {
        const ETHERNET_MTU: u16 = 1500;
        u16::try_from(self.link.mtu).map_or(ETHERNET_MTU, |mtu| mtu.min(ETHERNET_MTU))
    }

    pub(super) fn packet(&self, id: u16, probe: &Probe) -> ProbePacket {
        let service = if self.is_forwarded { Purpose::Forwarded } else { Purpose::Proxied };
        let next_hop = SocketAddr::new(SPREAD.hop(NO_MEMBER, probe.port.address.ip()), 0);
        let (purpose, client, route_as) = match probe.test {
            Test::Peer => (service, None, self.route_as),
            Test::Client(client) => (service, Some(client), self.route_as),
            Test::Walk(client) => (Purpose::Walk, client, next_hop),
            Test::Hop(client) => (Purpose::Hop, client, next_hop),
            Test::Segment(client) => (Purpose::Hop, Some(client), next_hop),
            Test::Size { .. } | Test::Mac { .. } => (Purpose::Hop, None, next_hop),
            Test::Source { is_virtual } => {
                (Purpose::Direct, is_virtual.then(|| probe.port.address.ip()), next_hop)
            }
        };
        let mac = match (probe.test, self.virtual_mac) {
            (Test::Peer | Test::Client(_) | Test::Mac { is_virtual: true }, Some(mac)) => mac,
            _ => self.entrance().mac,
        };
        ProbePacket {
            id,
            port: probe.port,
            purpose,
            mac: mac.0,
            tunnel: self.tunnel.is_some(),
            client,
            route_as,
            deliver_as: self.own.filter(|_| purpose == Purpose::Direct).unwrap_or(self.deliver_as),
            length: if probe.test == (Test::Size { is_full: true }) { self.full_length() } else { 0 },
            is_established: matches!(probe.test, Test::Segment(_)),
        }
    }
}

/// One of `own` in the family of `like`, and if possible a global one.
fn own_address(own: &[&Address], like: IpAddr, fits: impl Fn(&Address) -> bool) -> Option<IpAddr> {
    let usable = own.iter().filter(|entry| entry.address.is_ipv4() == like.is_ipv4() && fits(entry));
    usable.min_by_key(|entry| !entry.global).map(|entry| entry.address)
}

impl Host<'_> {
    /// `ports` must be those of the running configuration.
    pub(super) fn survey(&self, ports: &Ports) -> (Vec<Target>, BTreeMap<Port, Way>) {
        let (mut targets, mut ways) = (Vec::new(), BTreeMap::new());
        let (mut links, mut addresses, mut interfaces) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let cluster = &self.running.cluster;
        let own_addresses = self.own_addresses();
        for (&port, &(vip, service)) in &ports.all {
            let (Some(vip), Some(service)) = (cluster.vips.get(vip), cluster.services.get(service)) else {
                continue;
            };
            let mut target = Target {
                vip: vip.name.clone(),
                service: service.name.clone(),
                last_port: ports.ranges.get(&port).map(|range| range.last_port()),
                ..Target::new(port)
            };
            match self.examine(&mut target, vip, service, &own_addresses) {
                Ok(way) => {
                    let is_relayed = target.is_spread && !matches!(target.access, Access::None(_));
                    target.walks =
                        is_relayed && links.insert((&vip.name, way.link.index, port.address.is_ipv4()));
                    target.tests_moves = vip.spread.is_none() && !vip.routed && way.link.is_ethernet;
                    target.tests_source =
                        target.serves && vip.mode == Mode::Hold && !vip.virtual_mac && way.own.is_some();
                    target.hops = if target.walks { target.hops } else { Hops::None };
                    target.tests_mtu = target.access == Access::Link && interfaces.insert(way.link.index);
                    target.is_routed = vip.routed && !way.is_forwarded && addresses.insert(port.address.ip());
                    ways.insert(port, way);
                }
                Err(reason) => target.access = Access::None(reason),
            }
            targets.push(target);
        }
        (targets, ways)
    }

    /// Fills in this node's part in the port.
    fn examine(
        &self,
        target: &mut Target,
        vip: &Vip,
        service: &Service,
        own_addresses: &[&Address],
    ) -> Result<Way, &'static str> {
        let address = target.port.address.ip();
        let view =
            self.views.iter().find(|view| view.name == vip.name).ok_or("its election has not begun")?;
        let interface = view.interfaces.get(&address).unwrap_or(&view.interface);
        let link = self.network.link(interface).ok_or("it lacks the interface")?;
        let (holds, is_forwarded) = (view.role == Role::Active, service.data_path() == DataPath::Kernel);
        let is_tunnelled = view.spread.as_ref().is_some_and(|spread| spread.tunnel);
        let tunnel = self.network.link(TUNNEL).filter(|_| is_tunnelled);
        target.is_forwarded = is_forwarded;
        target.is_redirect = service
            .listen
            .iter()
            .filter_map(Endpoint::inet)
            .all(|at| at.port() != target.port.address.port());
        target.is_spread = vip.spread.is_some() && !is_forwarded;
        target.serves = if target.is_spread { view.gets_clients() } else { holds };
        target.may_stall &= !is_forwarded || (service.client_rate.is_none() && service.clients.is_none());
        // The kernel passes a server's refusal on, which is normal for a data port.
        target.may_stall &= !is_forwarded || !stands_for_data_port(service, target.port);
        target.hops = match (is_tunnelled, vip.routed) {
            (false, true) => Hops::FromAll,
            (false, false) if !holds => Hops::FromHolder,
            _ => Hops::None,
        };

        let own = own_address(own_addresses, address, |entry| entry.interface == link.index);
        let is_local = self.network.addresses.iter().any(|entry| entry.address == address);
        target.keeps_address = is_local && !target.serves;
        let route_as = if is_forwarded {
            self.server_of(service, address).ok_or("it forwards to no server on another machine")
        } else {
            // A former holder may route the address's responses into the tunnel, so that a strict rp_filter drops
            // packets to it on the link. That ends before the node gets new clients.
            let local = is_local.then_some(address);
            let other = own.or_else(|| own_address(own_addresses, address, |it| it.global));
            let local = if target.keeps_address { other.or(local) } else { local.or(other) };
            local
                .map(|it| SocketAddr::new(it, target.port.address.port()))
                .ok_or("it has no address of that family")
        };
        target.access = match route_as {
            Err(reason) => Access::None(reason),
            Ok(_) if tunnel.is_some() && target.is_spread => Access::Tunnel,
            Ok(_) if is_tunnelled => Access::None("the other nodes are in other subnets"),
            Ok(_) if !link.is_ethernet => Access::None("its interface is no Ethernet"),
            Ok(_) => Access::Link,
        };
        let route_as = route_as.unwrap_or(target.port.address);
        let needs_stand_in = !is_local && !is_forwarded && self.firewall.needs_local(address);
        target.is_inexact = needs_stand_in && self.firewall.distinguishes(address, route_as.ip());
        target.selection = self.firewall.selection(endpoint(target.port));
        target.may_count_probes = target.selection == Selection::ByClient;
        if target.selection == Selection::ByRate {
            target.access = Access::None("its firewall has a rate limit, which probes would use up");
        } else if self.firewall.has_legacy() {
            target.access = Access::None("its legacy iptables cannot be read, and might ban probes");
        }
        self.add_doubts(target, vip, holds);
        let deliver_as = if needs_stand_in { route_as.ip() } else { address };
        let virtual_mac =
            if holds && target.access == Access::Link { self.virtual_mac(address, link) } else { None };
        target.has_virtual_mac = virtual_mac.is_some();
        Ok(Way {
            virtual_mac,
            link: link.clone(),
            tunnel: tunnel.cloned(),
            own,
            is_forwarded,
            route_as,
            deliver_as,
        })
    }

    /// The MAC of the macvlan on `link` that has the address, whether Cygnet or keepalived has created it.
    fn virtual_mac(&self, address: IpAddr, link: &Link) -> Option<Mac> {
        let has_address = |it: &&Link| {
            self.network.addresses.iter().any(|entry| entry.address == address && entry.interface == it.index)
        };
        let macvlans = self.network.links.iter().filter(|it| it.is_macvlan && it.parent == Some(link.index));
        macvlans.filter(has_address).map(|it| it.mac).next()
    }

    fn add_doubts(&self, target: &mut Target, vip: &Vip, holds: bool) {
        // Another daemon may add routes and a virtual MAC.
        let is_watched = vip.mode == Mode::Watch;
        let lacks_routes = !holds && (is_watched || !vip.routes.is_empty() || !vip.prefixes.is_empty());
        // Rules for the interface of a virtual MAC may drop the other nodes, and admit clients.
        let takes_other_way = holds && (is_watched || vip.virtual_mac);
        let doubts: [(bool, &[Stage]); 4] = [
            (target.is_inexact, &[Stage::Input]),
            // A firewall's reverse-path rule is in prerouting.
            (lacks_routes, &[Stage::Prerouting, Stage::Routing, Stage::RouteBack]),
            (self.has_policy_routing, &[Stage::Routing, Stage::RouteBack]),
            (
                takes_other_way,
                &[Stage::Prerouting, Stage::Translation, Stage::Routing, Stage::Input, Stage::Forward],
            ),
        ];
        target
            .doubted
            .extend(doubts.into_iter().filter(|(applies, _)| *applies).flat_map(|(_, stages)| stages));
    }

    /// The usable addresses of this host that are not virtual.
    fn own_addresses(&self) -> Vec<&Address> {
        let virtual_addresses: BTreeSet<IpAddr> =
            self.running.cluster.vips.iter().flat_map(Vip::all_addresses).collect();
        let is_own = |entry: &&Address| !entry.tentative && !virtual_addresses.contains(&entry.address);
        self.network.addresses.iter().filter(is_own).collect()
    }

    /// A server that this node has a route to.
    fn server_of(&self, service: &Service, like: IpAddr) -> Option<SocketAddr> {
        let routed = service.servers.iter().filter(|server| {
            self.running.sources.get(&(service.name.clone(), server.name.clone())).is_none_or(Result::is_ok)
        });
        routed.filter_map(|server| server.address.inet()).find(|at| {
            let is_local =
                at.ip().is_loopback() || self.network.addresses.iter().any(|it| it.address == at.ip());
            at.is_ipv4() == like.is_ipv4() && !is_local
        })
    }
}
