//! The demonstration: three nodes serve one address, while one is drained and one dies.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Cluster, Load, Mode, NODES, Settings, VIPS};
use crate::enter;
use crate::peers::cygnet;

/// How long the new clients are counted after each step.
const COUNTING: Duration = Duration::from_secs(3);

/// Runs the demo in a lab of its own.
///
/// # Errors
/// If a step did not happen, or a connection on a living node was lost.
pub fn run(mode: Mode) -> Result<()> {
    cygnet::program()?;
    enter::program(|| play(mode))
}

fn play(mode: Mode) -> Result<()> {
    let way = match mode {
        Mode::Holder => {
            "The router sends all packets to the holder, whose kernel passes each to its client's node."
        }
        Mode::Routed => "BIRD announces the addresses from each node, and the router does ECMP.",
        Mode::Tunnel => {
            "Each node has a subnet of its own. BIRD announces the addresses, and the router does ECMP."
        }
        Mode::Ecmp => "For comparison: the router does ECMP, and the nodes do not pass packets on.",
    };
    println!("Cygnet: three nodes serve {} and {} at once\n", VIPS[0], VIPS[1]);
    println!("  clients -- router -- lb1, lb2, lb3 -- servers\n  {way}");
    println!("  Clients keep long connections, open new ones and send datagrams all the time.");
    let mut cluster = Cluster::start(Settings::new(mode))?;
    let load = Load::start(&cluster)?;
    let mut step = |what: &str, act: &dyn Fn(&mut Cluster) -> Result<()>| -> Result<()> {
        println!("\n== {what}");
        act(&mut cluster)?;
        cluster.settle()?;
        load.wait_until_served_by(&cluster.serving())?;
        let since = Instant::now();
        std::thread::sleep(COUNTING);
        let shares = load.shares_since(since);
        let shares: Vec<String> = shares.iter().map(|(node, count)| format!("{node} {count}")).collect();
        println!("  new connections, as the server sees them: {}", shares.join(", "));
        let status = cluster.node(NODES[2])?.get("/v1/status")?;
        let [verdict, summary] = ["verdict", "summary"].map(|key| status[key].as_str().unwrap_or_default());
        println!("  {}# cygnet status\n  {verdict}  {summary}", NODES[2]);
        Ok(())
    };
    step("all three serve", &|_| Ok(()))?;
    step("lb2 is drained, and keeps its connections", &|cluster| cluster.set_ready(NODES[1], false))?;
    step("lb1 loses its power", &|cluster| cluster.cut_power(NODES[0]))?;
    step("lb2 is ready again", &|cluster| cluster.set_ready(NODES[1], true))?;
    let outcome = load.finish(&cluster.running())?;
    println!("\nThe clients {outcome}.");
    ensure!(outcome.living.0 == 0 || mode == Mode::Ecmp, "{:#?}", outcome.failures);
    Ok(())
}
