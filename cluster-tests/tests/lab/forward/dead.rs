//! Measures how soon the clients of a dead server are reset.

use cygnet_lab::figures::figure;
use cygnet_lab::probe::unix_ms;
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
        ensure!(took <= RESET_LIMIT_MS, "{took} ms: {events}");
        standing.finish_without("db2").map(drop)
    })
}
