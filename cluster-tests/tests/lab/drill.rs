//! `cygnet drill` moves the address there and back under a client, with preemption and without, and its report matches the
//! client's view.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{CLIENT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, print_report};
use serde_json::Value;

use crate::probes::wait_for;

/// Runs a drill while a client is active, and checks the report.
fn drilled(preempt: bool) -> Result<CygnetPair> {
    let all = CygnetPair::start(&ClusterSettings { preempt, ..ClusterSettings::default() })?;
    let settings = probe::Settings { deadline: Duration::from_secs(5), ..probe::Settings::new(SERVICE) };
    let probe = Probe::start_warm(CLIENT, &settings)?;
    let since = probe::unix_ms();
    let done = all.node("lb1")?.command(&["drill", "--yes", "-o", "json"])?;
    let report: Value = serde_json::from_slice(&done.stdout)?;
    println!("{report:#}");
    ensure!(done.status.success() && report["verdict"] == "passed", "{done:?}");
    all.holder_is("lb1")?;
    let moves = report["moves"].as_array().context("moves")?;
    let way = |one: &Value| [one["from"].clone(), one["to"].clone()];
    ensure!(moves.iter().map(way).eq([["lb1", "lb2"], ["lb2", "lb1"]]), "{report}");
    ensure!(moves[0]["connections"].as_u64() >= Some(settings.sessions as u64), "{report}");
    let seen = report["seen"].as_array().context("sightings")?;
    ensure!(seen.len() == 4 && seen.iter().all(|one| one["attempts"].as_u64() > Some(5)), "{report}");
    probe.settled(since, Duration::from_millis(500), LIMIT)?;
    let said = probe.finish()?;
    print_report("a drill", &said);
    ensure!(said.failures() == 0 && said.fates() == "up 5", "{:?} {}", said.failed, said.fates());
    Ok(all)
}

#[test]
fn a_drill_brings_the_address_back_where_nodes_preempt() -> Result<()> {
    enter::lab(|| drilled(true).map(drop))
}

#[test]
fn a_drill_does_not_fetch_back_an_address_that_has_returned_to_the_preferred_node() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        all.node("lb1")?.json(&["node", "drain", "--yes"])?;
        all.holder_is("lb2")?;
        all.node("lb1")?.json(&["node", "ready"])?;
        let done = all.node("lb2")?.command(&["drill", "--yes", "-o", "json"])?;
        // Normally the address returns while the drill waits for the checks of lb1. If the drill is faster, it passes.
        if done.status.success() {
            return all.holder_is("lb2");
        }
        let report: Value = serde_json::from_slice(&done.stdout)?;
        ensure!(done.status.code() == Some(6) && report["moves"][0].is_null(), "{done:?}");
        all.holder_is("lb1")
    })
}

#[test]
fn a_drill_returns_the_address_without_preemption_and_needs_a_peer() -> Result<()> {
    enter::lab(|| {
        let mut all = drilled(false)?;
        all.node_mut("lb2")?.kill()?;
        let alone = all.node("lb1")?.command(&["drill", "--yes"])?;
        ensure!(alone.status.code() == Some(6), "{alone:?}");
        all.holder_is("lb1")
    })
}

#[test]
fn a_drill_does_not_pass_while_a_service_of_its_addresses_is_down() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings { preempt: false, ..ClusterSettings::default() })?;
        let lb1 = all.node("lb1")?;
        let more = format!(
            "[[vip]]\nname = 'mail'\naddress = '192.0.2.101'\nid = 52\n\
             [[service]]\nname = 'smtp'\nlisten = ['192.0.2.101:25']\nservers = ['10.1.0.11:8080']\n\
             [[service]]\nname = 'shop'\nlisten = ['{VIP}:81']\nservers = ['10.1.0.11:9']\n"
        );
        lb1.force_apply(&ClusterSettings { preempt: false, more, ..ClusterSettings::default() }.text())?;
        wait_for(lb1, &["DOWN  active=lb1 ", "down=1/3"])?;

        let done = lb1.command(&["drill", "--yes", "--vip", "www"])?;
        let report = String::from_utf8_lossy(&done.stdout);
        ensure!(done.status.code() == Some(4) && report.starts_with("DRILL: incomplete\n"), "{done:?}");
        ensure!(report.contains("- not tested, because down: shop; see"), "{report}");
        all.holder_is("lb1")?;

        let of_other_address = lb1.json(&["drill", "--yes", "--vip", "mail"])?;
        ensure!(of_other_address["verdict"] == "passed", "{of_other_address}");
        Ok(())
    })
}
