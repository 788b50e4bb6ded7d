//! The largest configurations are switched over, drained and stopped. Their times are figures, not limits.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cygnet_lab::figures::figure;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, Pair, SERVERS, back_address};
use cygnet_lab::peers::cygnet::{Cygnet, LIMIT, NodeSettings};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{enter, wait};

use super::session::{ensure_all_through, open_all};
use super::{SETTLING, nothing_is_left};
use crate::flows::echo::{Flow, SERVER_NODE, Server};

/// The port of the TCP service, and of the UDP service and its server.
const PORT: u16 = 7000;
/// Clients use about so many addresses, because all namespaces share one small table of neighbours.
const USED: usize = 20;
/// The time in which all addresses must reach a node that has started.
const START_MAX: Duration = Duration::from_secs(90);

fn addresses(count: u32) -> Vec<IpAddr> {
    (0..count)
        .map(|number| Ipv4Addr::from_bits(Ipv4Addr::new(10, 9, 1, 1).to_bits() + number).into())
        .collect()
}

fn list(addresses: &[IpAddr]) -> String {
    format!("{:?}", addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>())
}

fn start(vips: &str) -> Result<(CygnetPair, Server)> {
    let pair = Pair::build()?;
    for (host, node) in (1..).zip([BALANCERS[0], BALANCERS[1], CLIENT]) {
        pair.lab.ip(node, &format!("address add 10.9.0.{host}/16 dev {FRONT}"))?;
    }
    let server = Server::start(&[PORT])?;
    let settings = NodeSettings::pair().to_vec();
    let nodes = settings.iter().map(Cygnet::start).collect::<Result<Vec<_>>>()?;
    nodes[0].apply(&format!(
        "{vips}[[service]]\nname = 'web'\nlisten = ['0.0.0.0:{PORT}']\nservers = ['{}']\n\
         [[service]]\nname = 'calls'\ntransport = 'udp'\nlisten = ['0.0.0.0:{PORT}']\nservers = ['{}:{PORT}']\n\
         idle_timeout = '10m'\n",
        SERVERS[0].1,
        back_address(SERVER_NODE)
    ))?;
    Ok((CygnetPair { pair, nodes, settings }, server))
}

/// Waits until `holder` has all addresses on its interface, and the other node none.
fn wait_for_holder(all: &CygnetPair, addresses: &[IpAddr], holder: &str, limit: Duration) -> Result<()> {
    let mut counts = Vec::new();
    let outcome = wait::until(limit, &format!("{holder} alone to hold all addresses"), || {
        counts.clear();
        for node in BALANCERS {
            let held: BTreeSet<IpAddr> =
                all.pair.lab.addresses(node)?.iter().map(|held| held.address).collect();
            counts.push((node, addresses.iter().filter(|address| held.contains(address)).count()));
        }
        let is_right =
            counts.iter().all(|&(node, count)| count == if node == holder { addresses.len() } else { 0 });
        Ok(is_right.then_some(()))
    });
    outcome.with_context(|| format!("addresses: {counts:?}"))
}

fn wait_for_standby(all: &CygnetPair, node: &str) -> Result<()> {
    wait::until(START_MAX, &format!("{node} to stand by for all addresses, and the pair to be well"), || {
        let shown = all.node(node)?.get("/v1/vips")?;
        let vips = shown["vips"].as_array().context("no addresses")?;
        let stands_by = vips.iter().all(|vip| vip["role"] == "standby" && !vip["holder"].is_null());
        Ok((stands_by && all.node(node)?.command(&["status", "--check"])?.status.success()).then_some(()))
    })
}

/// Runs a command that must move all tables and break nothing.
fn move_all(node: &Cygnet, command: &[&str], tables: usize, what: &str) -> Result<()> {
    let began = Instant::now();
    let output = node.json(&[command, &["--yes"]].concat())?;
    let took = began.elapsed();
    let moved = output["moved"].as_array().context("no moves")?;
    ensure!(moved.len() == tables, "{} of {tables} have moved: {}", moved.len(), output["refused"]);
    let broken = moved.iter().find(|moved| !moved["breaks"].is_null() || !moved["flows_break"].is_null());
    ensure!(broken.is_none(), "{broken:?}");
    let slowest = moved.iter().filter_map(|moved| moved["took_ms"].as_u64()).max().unwrap_or(0);
    let summary = format!("the command took {took:.1?}, the slowest move {slowest} ms");
    figure(&format!("{what}, {}", command.join(" ")), &summary);
    Ok(())
}

fn switch_over_drain_and_stop(vips: &str, addresses: &[IpAddr], what: &str) -> Result<()> {
    let tables = vips.matches("[[vip]]").count();
    let used = addresses.iter().step_by(addresses.len() / USED).chain(addresses.last());
    let services: Vec<SocketAddr> = used.map(|address| SocketAddr::new(*address, PORT)).collect();
    let (mut all, server) = start(vips)?;
    wait_for_holder(&all, addresses, "lb1", START_MAX)?;
    wait_for_standby(&all, "lb2")?;

    let mut on_lb1 = open_all(CLIENT, &services)?;
    let flows = Flow::open(&services, 1)?;
    move_all(all.node("lb1")?, &["switchover"], tables, what)?;
    wait_for_holder(&all, addresses, "lb2", LIMIT)?;
    std::thread::sleep(SETTLING);
    ensure_all_through(&mut on_lb1, "lb1").context("after the switchover")?;
    let mut on_lb2 = open_all(CLIENT, &services)?;
    ensure_all_through(&mut on_lb2, "lb2").context("new connections")?;

    wait_for_standby(&all, "lb1")?;
    move_all(all.node("lb2")?, &["node", "drain"], tables, what)?;
    wait_for_holder(&all, addresses, "lb1", LIMIT)?;
    std::thread::sleep(SETTLING);
    ensure_all_through(&mut on_lb1, "lb1").context("after the drain")?;
    ensure_all_through(&mut on_lb2, "lb2").context("after the drain")?;
    server.ensure_sources(&flows, &["lb1"]).context("after both moves")?;

    all.node("lb2")?.json(&["node", "ready"])?;
    wait_for_standby(&all, "lb2")?;
    let began = Instant::now();
    all.node_mut("lb1")?.stop()?;
    figure(&format!("{what}, stop"), &format!("took {:.1?}", began.elapsed()));
    wait_for_holder(&all, addresses, "lb2", LIMIT)?;
    ensure_all_through(&mut on_lb2, "lb2").context("after the stop")?;
    ensure_all_through(&mut open_all(CLIENT, &services)?, "lb2").context("new connections after the stop")?;
    BALANCERS.into_iter().try_for_each(nothing_is_left)
}

#[test]
fn a_vip_with_700_addresses_is_switched_over_drained_and_stopped() -> Result<()> {
    enter::alone(|| {
        let addresses = addresses(700);
        let (advertised, unadvertised) = addresses.split_at(200);
        let vip = format!(
            "[[vip]]\nname = 'www'\nid = 51\naddresses = {}\nunadvertised = {}\n",
            list(advertised),
            list(unadvertised)
        );
        switch_over_drain_and_stop(&vip, &addresses, "700 addresses")
    })
}

// Two unoptimised nodes need more than two processors for so many elections.
#[test]
#[ignore = "make crashes"]
fn a_node_with_250_vips_is_switched_over_drained_and_stopped() -> Result<()> {
    enter::alone(|| {
        let addresses = addresses(250);
        let table = |(id, address)| format!("[[vip]]\nname = 'vip{id}'\nid = {id}\naddress = '{address}'\n");
        let vips: String = (1..).zip(&addresses).map(table).collect();
        switch_over_drain_and_stop(&vips, &addresses, "250 [[vip]] tables")
    })
}
