//! A silent node is not a dead one, and a dead one is silent.

use std::time::Instant;

use cygnet_lab::figures::is_benchmark;
use cygnet_lab::pair::back_address;

use super::*;

/// Well above the time after which a silent node would leave the walk.
const SILENCE: Duration = Duration::from_secs(5);

/// Drops the cluster's link between a node and these others. All still reach clients and servers.
fn cut_links(node: &str, others: &[&str]) -> Result<()> {
    let others = Vec::from_iter(others.iter().map(|other| back_address(other).to_string())).join(", ");
    let rules = format!(
        "table ip cut {{ chain i {{ type filter hook input priority 0; ip saddr {{ {others} }} drop; }}; \
         chain o {{ type filter hook output priority 0; ip daddr {{ {others} }} drop; }}; }}"
    );
    nft(node, &rules).map(drop)
}

fn lost_links_lose_nothing(mode: Mode) -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(mode))?;
        let load = Load::start(&cluster)?;
        for (node, others) in [(NODES[1], &NODES[2..3]), (NODES[0], &NODES[1..3])] {
            cut_links(node, others)?;
            std::thread::sleep(SILENCE);
            load.wait_until_served_by(&cluster.serving())?;
            nft(node, "delete table ip cut")?;
        }
        ensure_nothing_failed(&format!("{mode:?}, lost cluster links"), &load.finish(&NODES)?)
    })
}

/// New clients fail until the frozen node has lost its buckets.
fn frozen_nodes_lose_no_connection(mode: Mode) -> Result<()> {
    enter::lab(|| {
        let cluster = Cluster::start(Settings::new(mode))?;
        let load = Load::start(&cluster)?;
        for node in [NODES[1], NODES[0]] {
            cluster.freeze(node, SILENCE)?;
            load.wait_until_served_by(&cluster.serving())?;
        }
        let outcome = load.finish(&NODES)?;
        figure(&format!("spread, {mode:?}, frozen nodes"), &outcome.to_string());
        ensure!((outcome.living.0, outcome.kernel.0) == (0, 0), "{outcome}: {:#?}", outcome.failures);
        Ok(())
    })
}

#[test]
fn a_lost_cluster_link_loses_nothing() -> Result<()> {
    lost_links_lose_nothing(Mode::Holder)
}

#[test]
#[ignore = "make spread"]
fn a_lost_cluster_link_loses_nothing_with_the_tunnel() -> Result<()> {
    lost_links_lose_nothing(Mode::Tunnel)
}

#[test]
fn a_frozen_node_loses_no_connection() -> Result<()> {
    frozen_nodes_lose_no_connection(Mode::Holder)
}

#[test]
#[ignore = "make spread"]
fn a_frozen_node_loses_no_connection_with_the_tunnel() -> Result<()> {
    frozen_nodes_lose_no_connection(Mode::Tunnel)
}

fn addresses_of_the_dead_expire(mode: Mode) -> Result<()> {
    enter::lab(|| {
        let mut cluster = Cluster::start(Settings::new(mode))?;
        for node in [NODES[0], NODES[2]] {
            let load = Load::start(&cluster)?;
            cluster.kill_with_guard(node)?;
            let ended = Instant::now();
            wait::until(LIMIT, "the addresses to expire", || {
                let left = cluster.lab.ip(node, "address")?;
                Ok(VIPS.iter().all(|vip| !left.contains(&format!("{vip}/"))).then_some(()))
            })?;
            cluster.settle()?;
            load.wait_until_served_by(&cluster.serving())?;
            let outcome = load.finish(&cluster.running())?;
            // The kernel takes a moment to close the listeners (docs/develop/rare-cases.md).
            let is_only_then = outcome.last_lost_request.is_none_or(|sent| sent < ended);
            let (lost, all) = outcome.living;
            let is_few = lost * 10 < all || !is_benchmark();
            ensure!(is_only_then && is_few, "{outcome}: {:#?}", outcome.failures);
        }
        Ok(())
    })
}

#[test]
fn a_node_that_is_killed_with_its_guard_keeps_no_address() -> Result<()> {
    addresses_of_the_dead_expire(Mode::Holder)
}

#[test]
#[ignore = "make spread"]
fn a_node_that_is_killed_with_its_guard_keeps_no_route() -> Result<()> {
    addresses_of_the_dead_expire(Mode::Routed)
}
