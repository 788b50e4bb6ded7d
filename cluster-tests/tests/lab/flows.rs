//! Proxied UDP flows through upgrades and planned moves. A flow has survived if its server still sees its first source.

mod dtls;
pub(crate) mod echo;
mod endings;
mod load;
mod paths;
mod traffic;
mod turn;
mod upgrades;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, Pair, VIP, back_address};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::wait;
use serde_json::{Value, json};

use crate::moves::six::{self, VIP6};
use crate::moves::{SETTLING, nothing_is_left, said_of};
use echo::{Flow, SERVER_NODE, Server};

/// The port of the service, and of its server.
const PORT: u16 = 3478;
const SERVICE4: SocketAddr = SocketAddr::new(VIP, PORT);
const SERVICE6: SocketAddr = SocketAddr::new(std::net::IpAddr::V6(VIP6), PORT);
const BOTH_FAMILIES: [SocketAddr; 2] = [SERVICE4, SERVICE6];

#[derive(Clone, Copy)]
enum Event {
    Upgrade,
    Switchover,
    SwitchoverBack,
}

/// The session of a real protocol must survive these events, in this order.
const EVENTS: [Event; 3] = [Event::Upgrade, Event::Switchover, Event::SwitchoverBack];

impl Event {
    fn name(self) -> &'static str {
        match self {
            Self::Upgrade => "upgrade",
            Self::Switchover => "switchover",
            Self::SwitchoverBack => "switchover back",
        }
    }

    fn run(self, all: &CygnetPair) -> Result<()> {
        match self {
            Self::Upgrade => all.node("lb1")?.json(&["upgrade"]).map(drop),
            Self::Switchover => switch_over(all, "lb1").map(drop),
            Self::SwitchoverBack => switch_over(all, "lb2").map(drop),
        }
    }
}

/// One address in each family, and the UDP service `calls` on both.
fn cluster() -> ClusterSettings {
    let server = back_address(SERVER_NODE);
    ClusterSettings {
        preempt: false,
        vip_lines: six::UNADVERTISED,
        more: format!(
            "[[service]]\nname = 'calls'\ntransport = 'udp'\nlisten = ['{SERVICE4}', '{SERVICE6}']\n\
             servers = ['{server}:{PORT}']\nidle_timeout = '10m'\n"
        ),
        ..ClusterSettings::default()
    }
}

/// The lab with both families, before any node runs.
fn network() -> Result<Pair> {
    let pair = Pair::build()?;
    six::number(&pair.lab)?;
    Ok(pair)
}

fn start_nodes(pair: Pair, cluster: &ClusterSettings) -> Result<CygnetPair> {
    CygnetPair::start_on(pair, &NodeSettings::pair(), cluster)
}

fn start(cluster: &ClusterSettings) -> Result<(CygnetPair, Server)> {
    let pair = network()?;
    let server = Server::start(&[PORT])?;
    Ok((start_nodes(pair, cluster)?, server))
}

/// Applies [`cluster`] with one more line in its `[[vip]]`.
fn set_vip_key(all: &CygnetPair, line: &str) -> Result<()> {
    all.node("lb1")?.apply(&cluster().text().replacen("[[service]]", &format!("{line}\n[[service]]"), 1))
}

/// Moves the address away from `from`, and returns its entry of `moved`.
fn switch_over(all: &CygnetPair, from: &str) -> Result<Value> {
    all.redundant()?;
    let output = all.node(from)?.json(&["switchover", "--yes"])?;
    output["moved"].get(0).cloned().with_context(|| output.to_string())
}

/// Checks that a move has counted so many flows as kept, and none of them as a connection.
fn ensure_move_kept(moved: &Value, flows: usize) -> Result<()> {
    let is_right = moved["flows"] == flows && moved["flows_break"].is_null() && moved["connections"] == 0;
    ensure!(is_right, "expected {flows} kept flows: {moved}");
    Ok(())
}

fn ensure_upgrade_kept(upgraded: &Value, flows: usize) -> Result<()> {
    ensure!(
        upgraded["flows"] == json!({"kept": flows, "broken": 0}),
        "expected {flows} kept flows: {upgraded}"
    );
    Ok(())
}

/// Runs a command that must succeed, and returns its text.
fn text_of(all: &CygnetPair, node: &str, args: &[&str]) -> Result<String> {
    let output = all.node(node)?.command(args)?;
    ensure!(output.status.success(), "{args:?}: {}", said_of(&output));
    Ok(said_of(&output))
}

/// The exit status and the JSON of `connections remaining`.
fn remaining(all: &CygnetPair, node: &str, options: &[&str]) -> Result<(Option<i32>, Value)> {
    let output = all.node(node)?.command(&[&["connections", "remaining", "-o", "json"], options].concat())?;
    let shown = serde_json::from_slice(&output.stdout).with_context(|| said_of(&output))?;
    Ok((output.status.code(), shown))
}

fn wait_until_nothing_remains(all: &CygnetPair, node: &str) -> Result<()> {
    let mut last = Value::Null;
    let outcome = wait::until(LIMIT, &format!("no flow to remain on {node}"), || {
        let (status, shown) = remaining(all, node, &["--flows"])?;
        last = shown;
        Ok((status == Some(0)).then_some(()))
    });
    outcome.context(last)
}

fn wait_until_the_move_has_ended(all: &CygnetPair, former_holder: &str) -> Result<()> {
    wait_until_nothing_remains(all, former_holder)?;
    BALANCERS.into_iter().try_for_each(nothing_is_left)
}

/// Closes all flows, and checks that the move leaves nothing in the kernels.
fn close_flows(all: &CygnetPair, former_holder: &str) -> Result<()> {
    text_of(all, former_holder, &["connections", "close", "--service", "calls", "--yes"])?;
    wait_until_the_move_has_ended(all, former_holder)
}

#[test]
fn flows_survive_an_upgrade_a_switchover_and_the_switchover_back() -> Result<()> {
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        let on_lb1 = Flow::open(&BOTH_FAMILIES, 5)?;
        let (text, loss) =
            traffic::in_flows(&on_lb1, "UDP flows, upgrade", || text_of(&all, "lb1", &["upgrade"]))?;
        server.ensure_sources(&on_lb1, &["lb1"]).context("after the upgrade")?;
        ensure!(text.contains("10 UDP flows go on in the new process"), "{text}");
        ensure!(text.contains(" 0 were broken"), "{text}");
        loss.ensure_small()?;

        let (moved, loss) = traffic::in_flows(&on_lb1, "UDP flows, switchover", || switch_over(&all, "lb1"))?;
        server.ensure_sources(&on_lb1, &["lb1"]).context("after the switchover")?;
        ensure_move_kept(&moved, on_lb1.len())?;
        loss.ensure_small()?;

        let on_lb2 = Flow::open(&BOTH_FAMILIES, 3)?;
        let count = on_lb1.len();
        let flows: Vec<Flow> = on_lb1.into_iter().chain(on_lb2).collect();
        let (moved, loss) =
            traffic::in_flows(&flows, "UDP flows, switchover back", || switch_over(&all, "lb2"))?;
        let (on_lb1, on_lb2) = flows.split_at(count);
        server.ensure_sources(on_lb1, &["lb1"]).context("after the switchover back")?;
        server.ensure_sources(on_lb2, &["lb2"]).context("after the switchover back")?;
        server.ensure_sources(&Flow::open(&BOTH_FAMILIES, 1)?, &["lb1"]).context("new flows")?;
        ensure_move_kept(&moved, on_lb2.len())?;
        loss.ensure_small()?;
        close_flows(&all, "lb2")
    })
}

#[test]
fn flows_stay_on_the_node_of_their_start_through_repeated_moves() -> Result<()> {
    enter::lab(|| {
        let (all, server) = start(&cluster())?;
        let mut flows = [Vec::new(), Vec::new()];
        for holder in [0, 1, 0, 1, 0] {
            flows[holder].extend(Flow::open(&BOTH_FAMILIES, 2)?);
            // Each move begins before the previous one has settled.
            let moved = switch_over(&all, BALANCERS[holder])?;
            for (node, flows) in BALANCERS.into_iter().zip(&flows) {
                server.ensure_sources(flows, &[node])?;
            }
            ensure_move_kept(&moved, flows[holder].len())?;
        }
        std::thread::sleep(SETTLING);
        for (node, flows) in BALANCERS.into_iter().zip(&flows) {
            server.ensure_sources(flows, &[node])?;
        }
        close_flows(&all, "lb1")
    })
}

#[test]
fn flows_survive_a_node_drain_and_a_preemption() -> Result<()> {
    enter::lab(|| {
        let (all, server) = start(&ClusterSettings { preempt: true, ..cluster() })?;
        let on_lb1 = Flow::open(&BOTH_FAMILIES, 5)?;
        let drain = || all.node("lb1")?.json(&["node", "drain", "--yes"]);
        let (drained, loss) = traffic::in_flows(&on_lb1, "UDP flows, node drain", drain)?;
        server.ensure_sources(&on_lb1, &["lb1"]).context("after the drain")?;
        ensure_move_kept(&drained["moved"][0], on_lb1.len())?;
        loss.ensure_small()?;

        let on_lb2 = Flow::open(&BOTH_FAMILIES, 5)?;
        let ((), loss) = traffic::in_flows(&on_lb2, "UDP flows, preemption", || {
            all.node("lb1")?.json(&["node", "ready"])?;
            all.holder_is("lb1")
        })?;
        server.ensure_sources(&on_lb1, &["lb1"]).context("after the preemption")?;
        server.ensure_sources(&on_lb2, &["lb2"]).context("after the preemption")?;
        loss.ensure_small()
    })
}
