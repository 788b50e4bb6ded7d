//! A pair in which one node runs the real program of the previous release. `make mixed` builds that program.

use std::path::Path;

use anyhow::{Result, ensure};
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVICE};
use cygnet_lab::peers::cygnet::{self, ClusterSettings, LIMIT, NodeSettings};
use cygnet_lab::probe::{self, Probe, unix_ms};
use cygnet_lab::scenario::{CygnetPair, STEADY, print_report};
use cygnet_lab::{enter, wait};

/// Starts a pair in which `older` runs the previous release. No node preempts.
fn start(older: &str) -> Result<CygnetPair> {
    let previous = cygnet::install(&cygnet::previous_program()?, "cygnet-previous")?;
    let settings = NodeSettings::pair()
        .map(|node| NodeSettings { program: (node.name == older).then(|| previous.clone()), ..node });
    CygnetPair::start_with(&settings, &ClusterSettings { preempt: false, ..ClusterSettings::default() })
}

/// Repeats a command until it succeeds: a node refuses some while the last change is still in progress.
fn insist(all: &CygnetPair, node: &str, args: &[&str]) -> Result<()> {
    wait::until(LIMIT, &format!("`cygnet {}` on {node}", args.join(" ")), || {
        Ok(all.node(node)?.command(args)?.status.success().then_some(()))
    })
}

fn switch_over(all: &CygnetPair, to: &str) -> Result<()> {
    insist(all, to, &["switchover", "--to", to, "--yes"])?;
    all.holder_is(to)
}

/// Replaces the program of a node with another version.
fn upgrade(all: &CygnetPair, node: &str, program: &Path) -> Result<()> {
    let result = all.node(node)?.json(&["upgrade", "--binary", &program.display().to_string()])?;
    ensure!(result["from"]["version"] != result["to"]["version"], "both programs are the same: {result}");
    Ok(())
}

#[test]
#[ignore = "make mixed"]
fn moves_a_change_and_the_upgrade_lose_no_connection() -> Result<()> {
    enter::lab(|| {
        let all = start(BALANCERS[0])?;
        let current = cygnet::install(&cygnet::program()?, "cygnet")?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::crowded(SERVICE, 50))?;
        switch_over(&all, BALANCERS[1])?;
        let changed = ClusterSettings { preempt: false, sticky: Some("1h"), ..ClusterSettings::default() };
        all.node(BALANCERS[1])?.apply(&changed.text())?;
        switch_over(&all, BALANCERS[0])?;
        upgrade(&all, BALANCERS[0], &current)?;
        probe.settled(unix_ms(), STEADY, LIMIT)?;
        let report = probe.finish()?;
        print_report("planned changes beside the previous release", &report);
        ensure!(report.failures() == 0, "{} of {}: {:?}", report.failures(), report.requests, report.failed);
        ensure!(report.sessions.iter().all(|session| session.fate == "up"), "{}", report.fates());
        Ok(())
    })
}

#[test]
#[ignore = "make mixed"]
fn each_version_takes_over_when_the_other_is_killed() -> Result<()> {
    enter::lab(|| {
        let mut all = start(BALANCERS[1])?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        for [holder, standby] in [BALANCERS, [BALANCERS[1], BALANCERS[0]]] {
            all.node_mut(holder)?.kill()?;
            all.holder_is(standby)?;
            probe.settled(unix_ms(), STEADY, LIMIT)?;
            all.restart(holder)?;
            all.redundant()?;
        }
        print_report("kills beside the previous release", &probe.finish()?);
        Ok(())
    })
}
