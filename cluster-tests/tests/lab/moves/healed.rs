//! Both nodes hold the address during a split, and one yields when it heals. That node's connections continue.

use std::process::Child;
use std::time::Duration;

use anyhow::{Result, ensure};
use cygnet_lab::enter;
use cygnet_lab::figures::runs;
use cygnet_lab::pair::{BALANCERS, CLIENT, FRONT, SERVICE, VIP};
use cygnet_lab::peers::cygnet::{ClusterSettings, LIMIT};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::scenario::{CygnetPair, print_report};
use cygnet_lab::wait;

use super::nothing_is_left;

#[test]
fn a_split_heals_without_a_failed_request_and_the_sessions_of_both_holders_go_on() -> Result<()> {
    enter::lab(|| heals("a split heals, advertisements every 100 ms", |_| Ok(Vec::new())))
}

/// lb1 returns to a network in which lb2 has taken its address. `before` runs on lb2 at that moment.
pub(super) fn heals(title: &str, before: impl Fn(&str) -> Result<Vec<Child>>) -> Result<()> {
    let all = CygnetPair::start(&ClusterSettings::default())?;
    for _ in 0..runs() {
        let report = heal(&all, &before)?;
        print_report(title, &report);
        ensure!(report.failures() == 0, "{:?}", report.failed);
        ensure!(report.sessions.iter().all(|session| session.fate == "up"), "{}", report.fates());
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))?;
    }
    Ok(())
}

fn heal(all: &CygnetPair, before: impl Fn(&str) -> Result<Vec<Child>>) -> Result<probe::Report> {
    all.pair.lab.cut_port("lb1", FRONT)?;
    wait::until(LIMIT, "both to hold the address", || {
        Ok((all.pair.lab.holders(VIP)?.len() == 2).then_some(()))
    })?;
    // The client reaches lb2 only, which will give way.
    let settings = probe::Settings { deadline: Duration::from_secs(4), ..probe::Settings::new(SERVICE) };
    let probe = Probe::start_warm(CLIENT, &settings)?;
    let others = before("lb2")?;
    let since = probe::unix_ms();
    all.pair.lab.heal_port("lb1", FRONT)?;
    all.holder_is("lb1")?;
    others.into_iter().try_for_each(|mut other| other.wait().map(drop))?;
    probe.settled(since, Duration::from_millis(500), LIMIT)?;
    probe.finish()
}
