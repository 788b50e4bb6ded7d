//! Moves whose datagrams are special, or take a special path.

use std::path::Path;

use cygnet_lab::enter::FILES;
use cygnet_lab::pair::{CLIENT, FRONT, front_address};
use cygnet_lab::peers::cygnet::{api, program};
use cygnet_lab::process::{Process, in_node};
use cygnet_lab::switch;

use super::*;

/// A datagram of this size has four fragments.
const FRAGMENTED: usize = 5000;
/// The largest datagram without fragments over IPv6. In the tunnel, it does not fit into one packet.
const FULL_SIZED: usize = 1452;

pub(super) fn with_anti_spoofing() -> Result<Pair> {
    let pair = network()?;
    for (node, own) in six::OWN.into_iter().filter(|(node, _)| BALANCERS.contains(node)) {
        switch::filter_sources(node, &[VIP])?;
        switch::filter_ipv6_sources(node, &[own.parse()?, VIP6])?;
    }
    Ok(pair)
}

/// The fate of the first response of the full size after a move.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstResponse {
    Arrives,
    /// The former holder learns from its loss that the path behind the tunnel needs fragments.
    MayBeLost,
}

/// Moves the address there and back, with flows of this size that begin on each node.
fn move_there_and_back(pair: Pair, size: usize, first: FirstResponse, what: &str) -> Result<()> {
    let server = Server::start(&[PORT])?;
    let all = start_nodes(pair, &cluster())?;
    let mut earlier: Vec<(&str, Vec<Flow>)> = Vec::new();
    for node in BALANCERS {
        let flows = Flow::open_with_size(&BOTH_FAMILIES, 2, size)?;
        let event = format!("UDP flows {what}, switchover from {node}");
        let (moved, loss) = traffic::in_flows(&flows, &event, || switch_over(&all, node))?;
        if first == FirstResponse::MayBeLost {
            let took = server.wait_until_through(&flows, node).context(event.clone())?;
            ensure!(took < Duration::from_secs(2), "{event}: large responses were lost for {took:?}");
        }
        let count = flows.len();
        earlier.push((node, flows));
        for (node, flows) in &earlier {
            server.ensure_sources(flows, &[node]).context(event.clone())?;
        }
        ensure_move_kept(&moved, count)?;
        loss.ensure_small()?;
    }
    close_flows(&all, "lb2")
}

#[test]
fn flows_survive_moves_behind_anti_spoofing() -> Result<()> {
    enter::lab(|| {
        let pair = with_anti_spoofing()?;
        switch::track_connections(&pair.lab)?;
        move_there_and_back(pair, FULL_SIZED, FirstResponse::Arrives, "behind anti-spoofing")
    })
}

#[test]
fn fragmented_flows_survive_moves() -> Result<()> {
    enter::lab(|| move_there_and_back(network()?, FRAGMENTED, FirstResponse::Arrives, "with fragments"))
}

#[test]
fn fragmented_flows_survive_moves_behind_anti_spoofing() -> Result<()> {
    enter::lab(|| {
        move_there_and_back(
            with_anti_spoofing()?,
            FRAGMENTED,
            FirstResponse::MayBeLost,
            "with fragments in the tunnel",
        )
    })
}

#[test]
fn flows_to_a_range_of_ports_survive_an_upgrade_and_a_move() -> Result<()> {
    /// The first, a middle and the last port of the range.
    const PORTS: [u16; 3] = [5000, 5100, 5199];
    enter::lab(|| {
        let pair = network()?;
        let server = Server::start(&[&[PORT], &PORTS[..]].concat())?;
        let more = format!(
            "[[service]]\nname = 'calls'\ntransport = 'udp'\nalgorithm = 'source-hash'\n\
             listen = ['{SERVICE4}', '{VIP}:5000-5199', '[{VIP6}]:5000-5199']\nservers = ['{}:*']\n",
            back_address(SERVER_NODE)
        );
        let all = start_nodes(pair, &ClusterSettings { more, ..cluster() })?;
        let services = PORTS.map(|port| BOTH_FAMILIES.map(|service| SocketAddr::new(service.ip(), port)));
        let flows = Flow::open(services.as_flattened(), 2)?;
        let upgrade = || all.node("lb1")?.json(&["upgrade"]);
        let (upgraded, loss) = traffic::in_flows(&flows, "UDP flows to a range, upgrade", upgrade)?;
        server.ensure_sources(&flows, &["lb1"]).context("after the upgrade")?;
        ensure_upgrade_kept(&upgraded, flows.len())?;
        loss.ensure_small()?;

        let (moved, loss) =
            traffic::in_flows(&flows, "UDP flows to a range, switchover", || switch_over(&all, "lb1"))?;
        server.ensure_sources(&flows, &["lb1"]).context("after the switchover")?;
        server.ensure_sources(&Flow::open(services.as_flattened(), 1)?, &["lb2"]).context("new flows")?;
        ensure_move_kept(&moved, flows.len())?;
        loss.ensure_small()?;
        close_flows(&all, "lb1")
    })
}

/// The client's routes stand in for a cloud, which ignores announcements.
fn deliver_to(all: &CygnetPair, node: &str) -> Result<()> {
    let (_, own) = six::OWN.into_iter().find(|(name, _)| *name == node).context("no such node")?;
    all.pair.lab.ip(CLIENT, &format!("route replace {VIP} via {}", front_address(node)))?;
    all.pair.lab.ip(CLIENT, &format!("route replace {VIP6} via {own} dev {FRONT}")).map(drop)
}

#[test]
fn new_flows_begin_on_the_new_holder_while_the_network_delivers_to_the_former_one() -> Result<()> {
    enter::lab(|| {
        let api_call = Path::new(FILES).join("api-call");
        let hook = format!(
            "[[hook]]\nname = 'address'\nevents = ['active']\nlatest_only = true\n\
             command = ['/bin/sh', '-c', 'while [ -e {} ]; do sleep 0.1; done']\n",
            api_call.display()
        );
        let (all, server) = start(&ClusterSettings { more: cluster().more + &hook, ..cluster() })?;
        deliver_to(&all, "lb1")?;
        let old = Flow::open(&BOTH_FAMILIES, 3)?;
        std::fs::write(&api_call, "")?;
        let mut command = in_node("lb1", program()?);
        command.arg("--api").arg(api("lb1")).args(["switchover", "--yes"]);
        let mut switchover = Process::start("switchover", command)?;
        all.node("lb2")?.wait_vip(LIMIT, "lb2 to be active", |vip| vip.role == "active")?;
        std::thread::sleep(SETTLING);
        let new = Flow::open(&BOTH_FAMILIES, 3)?;
        server.ensure_sources(&old, &["lb1"]).context("while the hook runs")?;
        server.ensure_sources(&new, &["lb2"]).context("while the hook runs")?;

        deliver_to(&all, "lb2")?;
        std::fs::remove_file(&api_call)?;
        ensure!(switchover.wait_end(LIMIT)?.success(), "{}", switchover.log());
        std::thread::sleep(SETTLING);
        server.ensure_sources(&old, &["lb1"]).context("after the hook")?;
        server.ensure_sources(&new, &["lb2"]).context("after the hook")?;
        close_flows(&all, "lb1")
    })
}

#[test]
fn flows_to_a_spread_address_start_again_only_when_their_bucket_moves() -> Result<()> {
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        set_vip_key(&all, "spread = 'source-port-hash'")?;
        wait::until(LIMIT, "both nodes to serve", || {
            let flows = Flow::open(&BOTH_FAMILIES, 10)?;
            let serves = |node| flows.iter().any(|flow| server.has_begun_on(flow, node));
            Ok(BALANCERS.into_iter().all(serves).then_some(()))
        })?;
        std::thread::sleep(SETTLING);
        let (on_lb1, on_lb2): (Vec<_>, Vec<_>) =
            Flow::open(&BOTH_FAMILIES, 20)?.into_iter().partition(|flow| server.has_begun_on(flow, "lb1"));
        ensure!(!on_lb1.is_empty() && !on_lb2.is_empty(), "one node has all flows");
        for event in EVENTS {
            let name = format!("UDP flows to a spread address, {}", event.name());
            let ((), loss) = traffic::in_flows(&on_lb1, &name, || event.run(&all))?;
            server.ensure_sources(&on_lb1, &["lb1"]).context(name.clone())?;
            server.ensure_sources(&on_lb2, &["lb2"]).context(name)?;
            loss.ensure_small()?;
        }
        all.node("lb2")?.json(&["node", "drain", "--yes"])?;
        server.wait_until_through(&on_lb2, "lb1")?;
        server.ensure_sources(&on_lb1, &["lb1"]).context("after the drain")?;
        server.ensure_sources(&on_lb2, &["lb2", "lb1"]).context("after the drain")
    })
}
