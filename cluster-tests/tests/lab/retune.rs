//! An administrator changes how the address is elected while it is held: it stays where it is, and no request fails.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cygnet_lab::net::nft;
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, Cygnet, LIMIT, command_against};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, address_monitor, has_its_role_since, print_report};
use cygnet_lab::{enter, wait};

/// Applies the settings, and waits until both nodes run them.
fn apply(all: &CygnetPair, version: u64, settings: &ClusterSettings) -> Result<()> {
    let file = Path::new(enter::FILES).join("changed.toml");
    std::fs::write(&file, settings.text())?;
    let file = file.display().to_string();
    let output = command_against(BALANCERS[0], &["config", "apply", &file, "--yes", "--wait"])?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for name in BALANCERS {
        let what = format!("version {version}");
        all.node(name)?.wait_status(LIMIT, &what, |status| status.config.running == version)?;
    }
    Ok(())
}

/// Whether an election has restarted.
fn began_anew(all: &CygnetPair) -> Result<bool> {
    let mut events = String::new();
    for name in BALANCERS {
        events += &all.node(name)?.json(&["events"])?.to_string();
    }
    Ok(events.contains("a new election begins"))
}

/// A series of settings, each with one more change than the previous one.
fn changes() -> Vec<ClusterSettings> {
    let first = ClusterSettings { preempt: false, ..ClusterSettings::default() };
    let slower = ClusterSettings { interval_ms: 200, ..first.clone() };
    let faster = ClusterSettings { interval_ms: 100, ..first.clone() };
    let preempts = ClusterSettings { preempt: true, vip_lines: "preempt_delay = \"3s\"\n", ..faster.clone() };
    let peers = "peers = [\"192.0.2.1\", \"192.0.2.2\"]\nmin_ttl = 255\n";
    let unicast = ClusterSettings { preempt: true, vip_lines: peers, ..faster };
    vec![first, slower, preempts, unicast, ClusterSettings::default()]
}

#[test]
fn changing_preemption_interval_and_peers_keeps_the_address_and_fails_no_request() -> Result<()> {
    enter::lab(|| {
        let all = CygnetPair::start(&ClusterSettings::default())?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        let monitors = [address_monitor("lb1")?, address_monitor("lb2")?];
        let began = Instant::now();
        for (number, settings) in changes().iter().enumerate() {
            let since = probe::unix_ms();
            apply(&all, number as u64 + 2, settings)?;
            all.holder_is("lb1")?;
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
        }
        let report = probe.finish()?;
        print_report("preemption, interval and peers changed", &report);
        ensure!(report.failures() == 0, "{:?}", report.failed);
        for monitor in &monitors {
            let said = monitor.log();
            ensure!(!said.contains(&VIP.to_string()), "the address was touched: {said}");
        }
        has_its_role_since("lb1", began)?;
        ensure!(!began_anew(&all)?, "an election began anew");
        Ok(())
    })
}

#[test]
fn a_lower_priority_holder_keeps_the_address_until_preemption_is_enabled() -> Result<()> {
    enter::lab(|| {
        let patient = ClusterSettings { preempt: false, ..ClusterSettings::default() };
        let mut all = CygnetPair::start(&patient)?;
        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        all.restart("lb1")?;
        all.redundant()?;
        apply(&all, 2, &ClusterSettings { interval_ms: 100, ..patient.clone() })?;
        all.holder_is("lb2")?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        let since = probe::unix_ms();
        apply(&all, 3, &ClusterSettings { interval_ms: 100, ..ClusterSettings::default() })?;
        all.holder_is("lb1")?;
        probe.settled(since, Duration::from_millis(500), LIMIT)?;
        let report = probe.finish()?;
        print_report("preemption switched on", &report);
        ensure!(report.failures() == 0, "{:?}", report.failed);
        ensure!(!began_anew(&all)?, "an election began anew");
        Ok(())
    })
}

#[test]
fn an_upgrade_applies_a_new_priority_without_moving_the_address() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        let monitor = address_monitor("lb2")?;
        for (which, name, priority) in [(1, "lb2", 120), (0, "lb1", 130), (0, "lb1", 140), (1, "lb2", 90)] {
            let since = probe::unix_ms();
            all.settings[which].priority = priority;
            Cygnet::write_files(&all.settings[which])?;
            all.node(name)?.json(&["upgrade"])?;
            let shown = |node: &Cygnet| Ok(node.json(&["vip"])?["vips"][0]["priority"] == priority);
            let what = format!("{name} to have priority {priority}");
            wait::until(LIMIT, &what, || shown(all.node(name)?).map(|is_it| is_it.then_some(())))?;
            all.holder_is("lb1")?;
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
        }
        let report = probe.finish()?;
        print_report("priorities changed by cygnet upgrade", &report);
        ensure!(report.failures() == 0, "{:?}", report.failed);
        let said = monitor.log();
        ensure!(!said.contains(&VIP.to_string()), "the address was on lb2: {said}");
        Ok(())
    })
}

#[test]
fn the_sessions_of_a_move_outlast_an_added_address_and_upgrades() -> Result<()> {
    enter::lab(|| {
        let settings = ClusterSettings { preempt: false, interval_ms: 250, ..ClusterSettings::default() };
        let all = CygnetPair::start(&settings)?;
        let probe = Probe::start_warm(CLIENT, &probe::Settings::new(SERVICE))?;
        all.node("lb1")?.json(&["switchover", "--yes"])?;
        let both = format!("addresses = ['192.0.2.101', '{VIP}']");
        all.node("lb1")?.apply(&settings.text().replace(&format!("address = \"{VIP}\""), &both))?;
        wait::until(LIMIT, "the new address", || {
            Ok((all.pair.lab.holders([192, 0, 2, 101].into())? == ["lb2"]).then_some(()))
        })?;
        for node in BALANCERS {
            all.node(node)?.json(&["upgrade"])?;
            all.redundant()?;
            probe.settled(probe::unix_ms(), Duration::from_millis(500), LIMIT)?;
        }
        let report = probe.finish()?;
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());
        for node in BALANCERS {
            wait::until(LIMIT, "the new process to end the move", || {
                let has_rules = nft(node, "list tables")?.contains(" cygnet\n");
                let has_address = all.pair.lab.ip(node, "address show lo")?.contains("192.0.2.");
                Ok((!has_rules && !has_address).then_some(()))
            })?;
        }
        Ok(())
    })
}
