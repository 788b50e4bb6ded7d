//! `cygnet drill` moves the address there and back under a client, with preemption and without, and its report matches the
//! client's view.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{CLIENT, SERVICE};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, print_report};
use serde_json::Value;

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
fn a_drill_returns_the_address_without_preemption_and_needs_a_peer() -> Result<()> {
    enter::lab(|| {
        let mut all = drilled(false)?;
        all.node_mut("lb2")?.kill()?;
        let alone = all.node("lb1")?.command(&["drill", "--yes"])?;
        ensure!(alone.status.code() == Some(6), "{alone:?}");
        all.holder_is("lb1")
    })
}
