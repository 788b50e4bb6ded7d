//! Clients that run on a former holder, where the address stays on the loopback while old connections remain.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result};
use cygnet_lab::net::Lab;
use cygnet_lab::pair::{BALANCERS, CLIENT, Pair, SERVICE};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, wait};

use super::session::{Session, ensure_all_through, open_all};
use super::six::{self, VIP6};
use super::{SETTLING, nothing_is_left, switch};

const SERVICES: [SocketAddr; 2] = [SERVICE, SocketAddr::new(std::net::IpAddr::V6(VIP6), SERVICE.port())];

/// The rules and routes of lb1, without those of link-local addresses, which the kernel adds in its own time.
fn routing(lab: &Lab) -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for command in ["-4 rule", "-6 rule", "route show table all"] {
        let shown = lab.ip("lb1", command)?;
        lines.extend(
            shown.lines().filter(|line| !line.contains("fe80:")).map(|line| format!("{command}: {line}")),
        );
    }
    Ok(lines)
}

/// A pair whose address has moved from lb1 to lb2.
struct Moved {
    all: CygnetPair,
    /// Connections through lb1, from the client's node and from lb1 itself.
    old: Vec<Session>,
    routing_without_cygnet: BTreeSet<String>,
}

impl Moved {
    fn start() -> Result<Self> {
        let pair = Pair::build()?;
        six::number(&pair.lab)?;
        let routing_without_cygnet = routing(&pair.lab)?;
        let cluster = ClusterSettings {
            preempt: false,
            vip_lines: six::UNADVERTISED,
            also_listen: vec![SERVICES[1].to_string()],
            ..ClusterSettings::default()
        };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster)?;
        let mut old = open_all(CLIENT, &SERVICES)?;
        old.extend(open_all("lb1", &SERVICES)?);
        switch(&all, "lb1", "lb2")?;
        std::thread::sleep(SETTLING);
        let mut moved = Self { all, old, routing_without_cygnet };
        moved.ensure_only_new_connections_follow()?;
        Ok(moved)
    }

    fn ensure_only_new_connections_follow(&mut self) -> Result<()> {
        ensure_all_through(&mut open_all("lb1", &SERVICES)?, "lb2").context("new connections from lb1")?;
        ensure_all_through(&mut self.old, "lb1").context("old connections")
    }

    fn ensure_nothing_is_left(&self) -> Result<()> {
        BALANCERS.into_iter().try_for_each(nothing_is_left)?;
        let mut difference = Vec::new();
        let outcome = wait::until(LIMIT, "the routing of lb1 to be as before", || {
            let now = routing(&self.all.pair.lab)?;
            difference = now.symmetric_difference(&self.routing_without_cygnet).cloned().collect();
            Ok(difference.is_empty().then_some(()))
        });
        outcome.context(difference.join("\n"))?;
        ensure_all_through(&mut open_all("lb1", &SERVICES)?, "lb2")
    }
}

#[test]
fn a_client_on_the_former_holder_reaches_the_new_one_while_old_connections_remain() -> Result<()> {
    enter::lab(|| {
        let mut moved = Moved::start()?;
        let mut new = open_all("lb1", &SERVICES)?;
        moved.old.clear();
        moved.ensure_nothing_is_left()?;
        ensure_all_through(&mut new, "lb2").context("after the last old connection")
    })
}

#[test]
fn a_killed_former_holder_leaves_no_rule_and_no_route() -> Result<()> {
    enter::lab(|| {
        let mut moved = Moved::start()?;
        moved.all.node_mut("lb1")?.kill()?;
        moved.ensure_nothing_is_left()
    })
}

#[test]
fn local_clients_follow_the_address_through_an_upgrade_and_the_move_back() -> Result<()> {
    enter::lab(|| {
        let mut moved = Moved::start()?;
        moved.all.node("lb1")?.json(&["upgrade"])?;
        moved.ensure_only_new_connections_follow().context("after the upgrade")?;
        moved.all.redundant()?;
        switch(&moved.all, "lb2", "lb1")?;
        std::thread::sleep(SETTLING);
        ensure_all_through(&mut open_all("lb1", &SERVICES)?, "lb1").context("after the move back")?;
        ensure_all_through(&mut moved.old, "lb1").context("old connections after the move back")?;
        moved.old.clear();
        switch(&moved.all, "lb1", "lb2")?;
        moved.ensure_nothing_is_left()
    })
}
