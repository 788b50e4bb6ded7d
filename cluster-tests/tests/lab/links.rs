//! Link failures and their effect on clients: the rows of `docs/pair/failures.md`, with the pair and the file from the
//! README.

use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::is_benchmark;
use cygnet_lab::pair::{BACK, FRONT, Pair, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, NodeSettings};
use cygnet_lab::peers::keepalived::{self, Keepalived};
use cygnet_lab::probe::Report;
use cygnet_lab::scenario::{CygnetPair, Fault, print_report};
use cygnet_lab::wait::{holds_for, until};

const README: &str = include_str!("../../../README.md");

/// Requests fail for less than this where a kernel sees its link go down, with an advertisement every 100 ms, ...
const SEEN_LIMIT: Duration = Duration::from_secs(2);
/// ... and else for less than this, with one every second.
const SILENT_LIMIT: Duration = Duration::from_secs(10);
/// Where nothing is to move, nothing has moved after this time: a holder waits for 3 s before it gives way.
const UNMOVED: Duration = Duration::from_secs(5);
/// A standby takes nothing from a living node before it has stood by for 5 s.
const SETTLED: Duration = Duration::from_secs(6);

/// The virtual address and the service of the README, with the lab's ports and servers. Its site would need an authority.
fn cluster_of_the_readme() -> Result<String> {
    let blocks = README.split("```").filter_map(|block| block.strip_prefix("toml\n"));
    let tables =
        blocks.filter(|block| block.starts_with("[[")).filter_map(|block| block.split("[[site]]").next());
    let file: String = tables.collect();
    ensure!(file.contains("10.0.0.11:993") && file.contains("interval = \"100ms\""), "{file}");
    let file = file.replace(".100:993", ".100:80").replace(":993", ":8080").replace("imap", "web");
    let file = file.replace("10.0.0.", "10.1.0.");
    Ok(if is_benchmark() { file } else { file.replace("100ms", "300ms") })
}

/// Runs one row of the table: a fault, and the time for which requests may fail.
fn row(all: &mut CygnetPair, what: &str, limit: Duration, fault: Fault<'_>) -> Result<Report> {
    let report = all.measure(&mut [fault])?;
    print_report(&format!("links, {what}"), &report);
    // The prober's own delay is not the pair's fault.
    let gap = report.longest_gap_ms - report.late_in_gap_ms;
    ensure!(!is_benchmark() || gap < limit.as_secs_f64() * 1e3, "{what}: nobody was served for {gap:.0} ms");
    Ok(report)
}

/// The address stays where it is.
fn unmoved(all: &CygnetPair, holder: &str) -> Result<()> {
    holds_for(UNMOVED, &format!("{holder} holds the address"), || Ok(all.pair.lab.holders(VIP)? == [holder]))
}

#[test]
fn the_pair_of_the_readme_serves_on_when_any_one_link_or_node_fails() -> Result<()> {
    enter::lab(|| {
        let settings = NodeSettings::encrypted_pair();
        let mut all = CygnetPair::start_with(&settings, &ClusterSettings::default())?;
        all.node("lb1")?.apply(&cluster_of_the_readme()?)?;
        all.holder_is("lb1")?;
        all.redundant()?;
        std::thread::sleep(SETTLED);

        // Towards the servers, over which the nodes talk as well.
        row(&mut all, "holder's cable to servers and nodes", SEEN_LIMIT, &mut |all| {
            all.pair.lab.carrier_lost("lb1", BACK)
        })?;
        all.holder_is("lb2")?;
        all.pair.lab.carrier_back("lb1", BACK)?;
        all.holder_is("lb1")?;
        all.redundant()?;

        row(&mut all, "standby's cable to servers and nodes", SEEN_LIMIT, &mut |all| {
            all.pair.lab.carrier_lost("lb2", BACK)
        })?;
        unmoved(&all, "lb1")?;
        all.pair.lab.carrier_back("lb2", BACK)?;

        row(&mut all, "link between the nodes alone", SEEN_LIMIT, &mut |all| {
            all.pair.lab.partition(BACK, "lb1", "lb2")
        })?;
        unmoved(&all, "lb1")?;
        all.pair.lab.heal_partitions()?;

        // Towards the clients.
        row(&mut all, "standby's cable to clients", SEEN_LIMIT, &mut |all| {
            all.pair.lab.carrier_lost("lb2", FRONT)
        })?;
        all.holder_is("lb1")?;
        all.pair.lab.carrier_back("lb2", FRONT)?;
        all.redundant()?;
        row(&mut all, "holder's cable to clients", SEEN_LIMIT, &mut |all| {
            all.pair.lab.carrier_lost("lb1", FRONT)
        })?;
        all.holder_is("lb2")?;
        all.pair.lab.carrier_back("lb1", FRONT)?;
        all.holder_is("lb1")?;
        all.redundant()?;

        row(&mut all, "holder dies", SEEN_LIMIT, &mut |all| all.node_mut("lb1")?.kill())?;
        all.holder_is("lb2")?;
        all.restart("lb1")?;
        all.holder_is("lb1")
    })
}

#[test]
fn a_silent_switch_port_failure_moves_the_address_once_and_a_switch_failure_does_not() -> Result<()> {
    enter::lab(|| {
        let cluster = ClusterSettings { interval_ms: 1000, preempt: false, ..ClusterSettings::default() };
        let mut all = CygnetPair::start_with(&NodeSettings::pair(), &cluster)?;
        std::thread::sleep(SETTLED);
        // Both lose servers and each other.
        for node in ["lb1", "lb2"] {
            all.pair.lab.carrier_lost(node, BACK)?;
        }
        unmoved(&all, "lb1")?;
        for node in ["lb1", "lb2"] {
            all.pair.lab.carrier_back(node, BACK)?;
        }
        unmoved(&all, "lb1")?;

        row(&mut all, "holder's switch port to servers and nodes, in silence", SILENT_LIMIT, &mut |all| {
            all.pair.lab.cut_port("lb1", BACK)
        })?;
        all.holder_is("lb2")?;
        let events = all.node("lb2")?.command(&["events"])?;
        let events = String::from_utf8_lossy(&events.stdout).into_owned();
        ensure!(events.contains("192.0.2.1 advertises that it cannot serve"), "{events}");
        all.pair.lab.heal_port("lb1", BACK)?;
        all.redundant()?;
        unmoved(&all, "lb2")
    })
}

#[test]
fn a_node_with_a_silently_failed_client_port_leaves_the_address_to_the_other() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start_with(&NodeSettings::encrypted_pair(), &ClusterSettings::default())?;
        all.node("lb1")?.apply(&cluster_of_the_readme()?)?;
        for (cut, other) in [("lb2", "lb1"), ("lb1", "lb2")] {
            all.holder_is("lb1")?;
            all.redundant()?;
            row(&mut all, &format!("{cut}'s switch port to clients, in silence"), SEEN_LIMIT, &mut |all| {
                all.pair.lab.cut_port(cut, FRONT)
            })?;
            all.holder_is(other)?;
            unmoved(&all, other)?;
            let status = String::from_utf8_lossy(&all.node(cut)?.command(&["status", "-o", "wide"])?.stdout)
                .into_owned();
            ensure!(status.contains("no packets come"), "{status}");
            all.pair.lab.heal_port(cut, FRONT)?;
        }
        all.holder_is("lb1")
    })
}

#[test]
fn keepalived_takes_over_from_a_node_that_reaches_no_server() -> Result<()> {
    enter::lab(|| {
        let pair = Pair::build()?;
        let cluster = ClusterSettings { interval_ms: 100, ..ClusterSettings::default() };
        let _node = Cygnet::start_all(&[NodeSettings::new("lb1", &["lb1"])], &cluster)?;
        let holds = |node: &str| {
            until(LIMIT, &format!("{node} to hold the address"), || {
                Ok((pair.lab.holders(VIP)? == [node]).then_some(()))
            })
        };
        holds("lb1")?;
        let mut other = Keepalived::start("lb2", &keepalived::Settings::new(100))?;
        holds_for(Duration::from_secs(1), "lb1 is preferred", || Ok(pair.lab.holders(VIP)? == ["lb1"]))?;
        pair.lab.carrier_lost("lb1", BACK)?;
        holds("lb2")?;
        pair.lab.carrier_back("lb1", BACK)?;
        holds("lb1")?;
        other.stop()
    })
}
