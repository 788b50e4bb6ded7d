//! The namespaces and links of the lab, and the switch's filters.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};

use anyhow::Result;

use super::lock;
use crate::chaos::topology::{NAME_SERVER, Name, address, machines};
use crate::command;
use crate::net::{Lab, Link, port};
use crate::pair::{BACK, BALANCERS, CLIENT, FRONT, MANY_CLIENTS, WITNESS, add_balancer, back_address};

pub(in crate::chaos) struct Network(Mutex<Lab>);

impl Network {
    pub(super) fn build(witness: bool) -> Result<Self> {
        let mut lab = Lab::new()?;
        lab.add_bridge("front")?;
        lab.add_bridge("back")?;
        lab.add_node(CLIENT, &[Link::new(FRONT, "front", "192.0.2.10/24")])?;
        lab.ip(CLIENT, &format!("route add local {MANY_CLIENTS} dev lo"))?;
        for machine in machines().chain([NAME_SERVER]) {
            lab.add_node(machine, &[Link::new(BACK, "back", &format!("{}/24", address(machine)))])?;
        }
        let network = Self(Mutex::new(lab));
        BALANCERS.into_iter().chain(witness.then_some(WITNESS)).try_for_each(|node| network.boot(node))?;
        Ok(network)
    }

    pub(in crate::chaos) fn lab(&self) -> MutexGuard<'_, Lab> {
        lock(&self.0)
    }

    /// Gives a node of the cluster a new kernel state and its links.
    pub(in crate::chaos) fn boot(&self, node: Name) -> Result<()> {
        if node == WITNESS {
            return self
                .lab()
                .add_node(node, &[Link::new(BACK, "back", &format!("{}/24", back_address(node)))]);
        }
        add_balancer(&mut self.lab(), node)
    }

    /// Takes all links of a node out of the switch.
    pub(in crate::chaos) fn disconnect(&self, node: Name) -> Result<()> {
        let lab = self.lab();
        lab.links.get(node).into_iter().flatten().try_for_each(|link| lab.cut_port(node, &link.interface))
    }

    /// Whether the node's kernel has `address` on a link. A node without power has none.
    pub(in crate::chaos) fn has(&self, node: Name, address: IpAddr) -> bool {
        self.lab().addresses(node).is_ok_and(|all| all.iter().any(|held| held.address == address))
    }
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
