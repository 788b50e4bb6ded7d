//! The namespaces and links of the lab, and the switch's filters.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};

use anyhow::{Context, Result};
use cygnet_lab::command;
use cygnet_lab::net::{Lab, Link, port};
use cygnet_lab::pair::{
    BACK, BALANCERS, CLIENT, FRONT, MANY_CLIENTS, WITNESS, add_balancer, back_address, front_address,
};
use cygnet_lab::pebble;
use cygnet_lab::peers::routing::{Speaker, start_router};
use cygnet_lab::process::Process;
use cygnet_lab::site::BEHIND_NAT;

use super::host::HostState;
use super::lock;
use crate::chaos::topology::{
    CONNTRACK_TIMEOUT, DATABASES, ISLAND, ISLAND_FAR, ISLAND_GATEWAY, Mode, NAME_SERVER, Name, PUBLIC,
    ROUTER, ROUTER_ADDRESS, TRACKED, address, machines,
};

pub(in crate::chaos) struct Network {
    lab: Mutex<Lab>,
    /// The state of each node of the cluster after its last boot, before Cygnet ran.
    booted: Mutex<BTreeMap<Name, HostState>>,
    mode: Mode,
    /// The routing daemons of each host.
    routing: Mutex<BTreeMap<Name, Vec<Process>>>,
}

impl Network {
    pub(super) fn build(witness: bool, mode: Mode) -> Result<Self> {
        let mut lab = Lab::new()?;
        lab.add_bridge("front")?;
        lab.add_bridge("back")?;
        lab.add_node(CLIENT, &[Link::new(FRONT, "front", "192.0.2.10/24")])?;
        lab.ip(CLIENT, &format!("route add local {MANY_CLIENTS} dev lo"))?;
        lab.add_node(pebble::NODE, &[Link::new(FRONT, "front", &format!("{}/24", pebble::HOST))])?;
        for machine in machines().chain([NAME_SERVER]) {
            lab.add_node(machine, &[Link::new(BACK, "back", &format!("{}/24", address(machine)))])?;
        }
        lab.add_bridge("tracked")?;
        lab.add_node(ISLAND, &[Link::new(FRONT, "front", &format!("{ISLAND_GATEWAY}/24"))])?;
        lab.ip(ISLAND, &format!("address add {ISLAND_FAR} dev lo"))?;
        BEHIND_NAT.build(&mut lab)?;
        // The bulk data of quiet sessions arrives as it would over a real link.
        DATABASES.iter().try_for_each(|machine| lab.disable_gso(machine, BACK))?;
        [CLIENT, BEHIND_NAT.client].iter().try_for_each(|client| lab.limit_rate(client, FRONT))?;
        let router = (mode == Mode::Routed).then(|| add_router(&mut lab)).transpose()?;
        let routing = Mutex::new([(ROUTER, Vec::from_iter(router))].into());
        let network = Self { lab: Mutex::new(lab), booted: Mutex::default(), mode, routing };
        BALANCERS.into_iter().chain(witness.then_some(WITNESS)).try_for_each(|node| network.boot(node))?;
        Ok(network)
    }

    pub(in crate::chaos) fn lab(&self) -> MutexGuard<'_, Lab> {
        lock(&self.lab)
    }

    /// Gives a node of the cluster a new kernel state and its links.
    pub(in crate::chaos) fn boot(&self, node: Name) -> Result<()> {
        let mut lab = self.lab();
        if node == WITNESS {
            lab.add_node(node, &[Link::new(BACK, "back", &format!("{}/24", back_address(node)))])?;
        } else {
            add_balancer(&mut lab, node)?;
            let host = if node == BALANCERS[0] { 1 } else { 2 };
            lab.add_link(node, &Link::new(TRACKED, "tracked", &format!("10.3.0.{host}/24")))?;
            lab.shorten_conntrack_timeouts(node, CONNTRACK_TIMEOUT)?;
            if self.mode == Mode::Routed {
                // The link is the operator's here, so that it is part of the host's state after the boot.
                lab.ip(node, "link add cygnet0 up type ifb")?;
                // The lab has no IPv6 router, so that session never begins.
                let router = [ROUTER_ADDRESS, "2001:db8::254".parse()?];
                lock(&self.routing).insert(node, Speaker::Bird.start(node, front_address(node), router)?);
            }
        }
        drop(lab);
        lock(&self.booted).insert(node, HostState::of(node)?);
        Ok(())
    }

    /// The differences between the node's state now and after its last boot.
    pub(in crate::chaos) fn changes_since_boot(&self, node: Name) -> Result<Vec<String>> {
        let now = HostState::of(node)?;
        Ok(lock(&self.booted).get(node).context("no such node")?.changes(&now))
    }

    /// Takes all links of a node out of the switch, and ends its routing daemon.
    pub(in crate::chaos) fn disconnect(&self, node: Name) -> Result<()> {
        let lab = self.lab();
        lab.links.get(node).into_iter().flatten().try_for_each(|link| lab.cut_port(node, &link.interface))?;
        lock(&self.routing).remove(node);
        Ok(())
    }

    /// Whether the node's kernel has `address` on a link. A node without power has none.
    pub(in crate::chaos) fn has(&self, node: Name, address: IpAddr) -> bool {
        self.lab().addresses(node).is_ok_and(|all| all.iter().any(|held| held.address == address))
    }
}

/// Adds the router, and makes it the gateway to the public address for all hosts with clients.
fn add_router(lab: &mut Lab) -> Result<Process> {
    lab.add_node(ROUTER, &[Link::new(FRONT, "front", &format!("{ROUTER_ADDRESS}/24"))])?;
    let no_redirects = format!("net.ipv4.conf.{FRONT}.send_redirects=0");
    lab.sysctl(ROUTER, &["net.ipv4.ip_forward=1", "net.ipv4.conf.all.send_redirects=0", &no_redirects])?;
    lab.ip(ROUTER, &format!("route add {MANY_CLIENTS} via 192.0.2.10"))?;
    for host in [CLIENT, BEHIND_NAT.router, pebble::NODE] {
        lab.ip(host, &format!("route add {} via {ROUTER_ADDRESS}", PUBLIC.address))?;
    }
    start_router(lab, ROUTER, &BALANCERS.map(front_address))
}

/// Makes the switch drop the frames between two hosts on `interfaces` that match `filter` (nftables syntax; empty for all).
pub(in crate::chaos) fn block(hosts: [Name; 2], interfaces: &[Name], filter: &str) -> Result<()> {
    let table = hosts.join("_");
    let mut rules = format!(
        "add table bridge {table}\nadd chain bridge {table} cut {{ type filter hook forward priority 0; }}\n"
    );
    for interface in interfaces {
        let [one, other] = hosts.map(|host| port(host, interface));
        for (from, to) in [(&one, &other), (&other, &one)] {
            rules +=
                &format!("add rule bridge {table} cut iifname \"{from}\" oifname \"{to}\" {filter} drop\n");
        }
    }
    command::run_with_input("nft", &["-f", "-"], &rules).map(drop)
}

/// Removes every [`block`] between two hosts.
pub(in crate::chaos) fn unblock(hosts: [Name; 2]) -> Result<()> {
    command::run("nft", &["delete", "table", "bridge", &hosts.join("_")]).map(drop)
}
