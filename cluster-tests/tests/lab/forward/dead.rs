//! The resets for a server whose sessions end: how soon they begin, and that they stop before it gets clients again.

use cygnet_lab::backend::Backend;
use cygnet_lab::figures::{figure, is_benchmark};
use cygnet_lab::pair::{Pair, SERVICE};
use cygnet_lab::peers::cygnet::NodeSettings;
use cygnet_lab::probe::{Probe, Settings, unix_ms};
use serde_json::Value;

use super::*;

/// Clients of each kind: few, for they have the same processors as the balancers here.
const FEW: u32 = 20;
/// From the last failed check of a server until all of its clients are reset.
const RESET_LIMIT_MS: u64 = 1000;

#[test]
fn the_clients_of_a_dead_server_are_reset_within_a_second_of_its_failed_check() -> Result<()> {
    enter::alone(|| {
        let (all, mut standing) = start()?;
        standing.connect(CLIENT, SocketAddr::new(VIP, PORT), FEW)?;
        standing.connect(CLIENT, SocketAddr::new(VIP6.parse()?, PORT), FEW)?;
        let clients = *standing.by_server().get("db2").context("db2 has clients")?;
        // The server's host disappears silently.
        all.pair.lab.cut_port("db2", "eth0")?;
        until(LIMIT, &format!("{clients} clients of db2 to notice"), || {
            Ok((standing.unaware_of("db2") == 0).then_some(()))
        })?;
        let noticed = unix_ms();
        let events = all.node("lb1")?.json(&["events"])?;
        let of_tcp = |event: &&Value| event["kind"] == "server-down" && event["subject"] == "service db";
        let failed = events["events"].as_array().into_iter().flatten().filter(of_tcp);
        let failed = failed.filter_map(|event| event["unix_ms"].as_u64()).max().context("no failed check")?;
        let took = noticed.saturating_sub(failed);
        figure("clients of a dead server are reset", &format!("{took} ms after its failed check"));
        ensure!(!is_benchmark() || took <= RESET_LIMIT_MS, "{took} ms: {events}");
        standing.finish_without("db2").map(drop)
    })
}

#[test]
fn a_server_that_returns_from_a_drain_resets_no_new_client() -> Result<()> {
    enter::alone(|| {
        let (mut pair, mut addresses) = (Pair::build()?, Vec::new());
        for (node, number) in &SERVERS[..2] {
            pair.lab.add_node(node, &[Link::new("eth0", "front", &format!("192.0.2.{number}/24"))])?;
            let address = format!("192.0.2.{number}:{PORT}").parse()?;
            pair.backends.push(Backend::start(node, address)?);
            addresses.push(address);
        }
        let cluster = ClusterSettings { forward: Some(addresses), ..ClusterSettings::default() };
        let all = CygnetPair::start_on(pair, &NodeSettings::pair(), &cluster)?;
        let quiet = Duration::from_millis(400);
        for round in 0..4 {
            all.node("lb1")?.json(&["server", "drain", "backend2", "--move", "--comment", "test"])?;
            until(LIMIT, "the resets to begin", || {
                Ok(nft("lb1", "list tables")?.contains("cygnet_reset").then_some(()))
            })?;
            let probe = Probe::start_warm(CLIENT, &Settings::new(SERVICE))?;
            // The drain itself resets clients until the server has lost its buckets.
            probe.settled(unix_ms(), quiet, LIMIT)?;
            let failed = probe.tick().failed;
            all.node("lb1")?.json(&["server", "ready", "backend2"])?;
            probe.settled(unix_ms(), quiet, LIMIT)?;
            let report = probe.finish()?;
            ensure!(
                report.failures() == failed,
                "round {round}: {:?}, {failed} of them before",
                report.failed
            );
        }
        Ok(())
    })
}
