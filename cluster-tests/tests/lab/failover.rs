//! The holder dies, loses its link, is cut off in silence, or freezes, and afterwards exactly one node has the address.
//! In `make matrix`, with advertisements every 50 ms, the longest gap that a client sees is under 250 ms.

use std::path::Path;

use anyhow::{Result, ensure};
use cygnet_lab::clients::Crowd;
use cygnet_lab::command::Signal;
use cygnet_lab::figures::{figure, is_benchmark, median_and_max, runs};
use cygnet_lab::hanging_file::HangingFile;
use cygnet_lab::pair::{CLIENT, FRONT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ADVERT_INTERVAL_MS, ClusterSettings, LIMIT};
use cygnet_lab::probe::Report;
use cygnet_lab::scenario::{CygnetPair, print_report};
use cygnet_lab::{enter, wait};

/// Three advertisements of 50 ms, the skew of priority 100, and the announcement make 180 ms; the rest is the machine's.
const GAP_LIMIT_MS: f64 = 250.0;

fn cluster() -> ClusterSettings {
    let interval_ms = if is_benchmark() { 50 } else { ADVERT_INTERVAL_MS };
    ClusterSettings { interval_ms, ..ClusterSettings::default() }
}

/// The gaps of several runs of one fault.
struct Gaps {
    what: &'static str,
    all: Vec<f64>,
}

impl Gaps {
    fn new(what: &'static str) -> Self {
        Self { what, all: Vec::new() }
    }

    fn add(&mut self, report: &Report) {
        print_report(&format!("failover, {}", self.what), report);
        // The prober's own delay is not the pair's fault.
        self.all.push(report.longest_gap_ms - report.late_in_gap_ms);
    }

    /// All runs complete before any is evaluated, so that the figures show how often and by how much the limit is
    /// missed.
    fn judge(&self) -> Result<()> {
        figure(&format!("failover, {}", self.what), &median_and_max(&self.all, "ms"));
        let long: Vec<_> = self.all.iter().filter(|gap| **gap >= GAP_LIMIT_MS).collect();
        ensure!(!self.all.is_empty(), "no run");
        ensure!(
            !is_benchmark() || long.is_empty(),
            "{}: {} of {} gaps too long: {long:?} ms",
            self.what,
            long.len(),
            self.all.len()
        );
        Ok(())
    }
}

/// The fault has had its effect, though lb1 may not know yet.
fn taken_by_lb2(all: &CygnetPair) -> Result<()> {
    let holders = all.pair.lab.holders(VIP)?;
    ensure!(holders.iter().any(|node| node == "lb2"), "lb2 did not take over: {holders:?}");
    Ok(())
}

#[test]
fn a_killed_holder_is_replaced_and_loses_its_address() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster())?;
        let (mut gaps, mut returns) =
            (Gaps::new("holder killed with -9"), Gaps::new("killed holder comes back"));
        for _ in 0..runs() {
            all.redundant()?;
            let report = all.measure(&mut [&mut |all| all.node_mut("lb1")?.kill()])?;
            gaps.add(&report);
            ensure!(!report.fates().contains("up"), "sessions outlived the holder: {}", report.fates());
            all.holder_is("lb2")?;
            returns.add(&all.measure(&mut [&mut |all| {
                all.restart("lb1")?;
                all.holder_is("lb1")
            }])?);
        }
        gaps.judge()?;
        returns.judge()
    })
}

#[test]
fn a_holder_without_link_is_replaced() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster())?;
        let (mut gaps, mut returns) = (Gaps::new("holder's link down"), Gaps::new("link comes back"));
        for _ in 0..runs() {
            all.redundant()?;
            gaps.add(&all.measure(&mut [&mut |all| all.pair.lab.link_down("lb1", FRONT)])?);
            all.holder_is("lb2")?;
            returns.add(&all.measure(&mut [&mut |all| {
                all.pair.lab.link_up("lb1", FRONT)?;
                all.holder_is("lb1")
            }])?);
        }
        gaps.judge()?;
        returns.judge()
    })
}

#[test]
fn a_partitioned_holder_is_replaced_and_one_holder_remains_after_the_heal() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster())?;
        let mut gaps = Gaps::new("holder's port cut, then healed");
        for _ in 0..runs() {
            all.redundant()?;
            let report = all.measure(&mut [&mut |all| all.pair.lab.cut_port("lb1", FRONT), &mut |all| {
                taken_by_lb2(all)?;
                all.pair.lab.heal_port("lb1", FRONT)
            }])?;
            gaps.add(&report);
            all.holder_is("lb1")?;
        }
        gaps.judge()
    })
}

#[test]
fn a_frozen_holder_is_replaced_and_yields_or_preempts_when_resumed() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster())?;
        let mut gaps = Gaps::new("holder frozen, then continued");
        for _ in 0..runs() {
            all.redundant()?;
            let report = all.measure(&mut [&mut |all| all.signal("lb1", Signal::Stop), &mut |all| {
                taken_by_lb2(all)?;
                all.signal("lb1", Signal::Continue)
            }])?;
            gaps.add(&report);
            all.holder_is("lb1")?;
        }
        gaps.judge()
    })
}

#[test]
fn a_cleanly_stopped_holder_resigns() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&cluster())?;
        let mut gaps = Gaps::new("holder stopped with SIGTERM");
        for _ in 0..runs() {
            all.redundant()?;
            gaps.add(&all.measure(&mut [&mut |all| all.node_mut("lb1")?.stop()])?);
            all.holder_is("lb2")?;
            all.restart("lb1")?;
            all.holder_is("lb1")?;
        }
        gaps.judge()
    })
}

#[test]
fn a_log_file_that_hangs_stops_neither_the_takeover_nor_the_guard() -> Result<()> {
    enter::lab(|| {
        let mut all = CygnetPair::start(&ClusterSettings::default())?;
        all.node_mut("lb2")?.stop()?;
        let log = HangingFile::mount(&Path::new(enter::FILES).join("logs/cygnet-lb2.log"))?;
        all.restart("lb2")?;
        all.redundant()?;
        ensure!(log.has_writer());

        all.node_mut("lb1")?.kill()?;
        all.holder_is("lb2")?;
        ensure!(Crowd::new(SERVICE, 10).run_in(CLIENT)?.succeeded == 10);

        // The guard logs the first removal, and must still make the second.
        for _ in 0..2 {
            all.signal("lb2", Signal::Stop)?;
            wait::until(LIMIT, "the guard to remove the address", || {
                Ok(all.pair.lab.holders(VIP)?.is_empty().then_some(()))
            })?;
            all.signal("lb2", Signal::Continue)?;
            all.holder_is("lb2")?;
        }
        Ok(())
    })
}
