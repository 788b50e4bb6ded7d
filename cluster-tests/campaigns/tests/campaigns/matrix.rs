//! A short form of the failure matrix: one fault, once, on all three pairs. `make matrix` produces the figures; these tests show
//! that each pair can be measured, with the expected result.

use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_campaigns::matrix::{Contender, Fault, Trial, measure};
use cygnet_lab::enter;
use cygnet_lab::figures::figure;

fn tried(contender: Contender, fault: Fault, interval: Duration) -> Result<Trial> {
    let trial = measure(contender, fault, interval)?;
    let Trial { gap_ms, failed, .. } = &trial;
    let what = format!("matrix, {fault:?}, {}", contender.name());
    figure(&what, &format!("gap {gap_ms:.0} ms, {failed} requests failed"));
    Ok(trial)
}

/// The election dies with the node, so the failure is noticed.
#[test]
fn a_killed_node_of_cygnet_is_replaced() -> Result<()> {
    let interval = Duration::from_millis(100);
    enter::lab(|| {
        let trial = tried(Contender::Cygnet, Fault::ProcessKilled, interval)?;
        ensure!(trial.recovered && trial.holders == ["lb2"], "{trial:?}");
        Ok(())
    })
}

#[test]
fn the_address_stays_on_a_node_whose_haproxy_was_killed() -> Result<()> {
    enter::lab(|| {
        let trial = tried(Contender::Keepalived, Fault::ProcessKilled, Duration::from_millis(100))?;
        ensure!(!trial.recovered && trial.holders == ["lb1"], "{trial:?}");
        Ok(())
    })
}

#[test]
fn ucarp_with_pen_can_be_measured_beside_them() -> Result<()> {
    enter::lab(|| {
        let trial = tried(Contender::Ucarp, Fault::PortCut, Duration::from_secs(1))?;
        ensure!(trial.recovered && trial.failed > 0, "{trial:?}");
        Ok(())
    })
}

/// The node's kernel continues to forward, and then the other node's does.
#[test]
fn a_kernel_service_keeps_its_connections_when_its_node_is_cut_off() -> Result<()> {
    enter::lab(|| {
        let trial = tried(Contender::Kernel, Fault::PortCut, Duration::from_millis(100))?;
        ensure!(trial.recovered && trial.sessions == "up 5", "{trial:?}");
        Ok(())
    })
}

#[test]
fn a_killed_haproxy_fails_over_with_a_track_script() -> Result<()> {
    enter::lab(|| {
        let trial = tried(Contender::Checked, Fault::ProcessKilled, Duration::from_millis(100))?;
        ensure!(trial.recovered && trial.holders == ["lb2"], "{trial:?}");
        Ok(())
    })
}
