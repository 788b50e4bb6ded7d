//! A pair without clients sleeps.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Result, ensure};
use cygnet_lab::figures::figure;
use cygnet_lab::peers::cygnet::ClusterSettings;
use cygnet_lab::scenario::CygnetPair;
use cygnet_lab::{cpu, enter};

/// Of both nodes and their guards, in a second. They need about 120.
const WAKE_UPS_MAX: f64 = 180.0;
/// Covers the rounds of the health checks and the alerts.
const WINDOW: Duration = Duration::from_secs(2);
/// The nodes come to rest some seconds after their start. A stall of the machine wakes them again.
const WINDOWS_MAX: usize = 30;

/// How often each thread of the nodes and their guards has gone to sleep. Preemptions are the machine's, and do not count.
fn sleeps(all: &CygnetPair) -> Result<BTreeMap<u32, u64>> {
    let count = |thread: u32| {
        let status = fs::read_to_string(format!("/proc/{thread}/status")).ok()?;
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        Some((thread, count.trim().parse::<u64>().ok()?))
    };
    let mut sleeps = BTreeMap::new();
    for node in &all.nodes {
        sleeps.extend(cpu::threads(node.process.pid())?.into_iter().filter_map(count));
    }
    Ok(sleeps)
}

fn wake_ups_per_second(all: &CygnetPair) -> Result<f64> {
    let began = Instant::now();
    let before = sleeps(all)?;
    thread::sleep(WINDOW);
    let after = sleeps(all)?;
    let count: u64 = after.iter().map(|(thread, count)| count - before.get(thread).unwrap_or(&0)).sum();
    ensure!(count > 0, "no thread was found, or none runs");
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

#[test]
fn a_pair_at_rest_seldom_wakes_up() -> Result<()> {
    enter::lab(|| {
        let more = "[[hook]]\nname = 'chat'\nevents = ['alert']\ncommand = ['/bin/true']\n".to_owned();
        let all =
            CygnetPair::start(&ClusterSettings { interval_ms: 1000, more, ..ClusterSettings::default() })?;
        let mut rates = Vec::new();
        loop {
            let rate = wake_ups_per_second(&all)?;
            if rate <= WAKE_UPS_MAX {
                figure("a pair at rest", &format!("{rate:.0} wake-ups a second"));
                return Ok(());
            }
            rates.push(rate.round());
            ensure!(rates.len() < WINDOWS_MAX, "the pair does not come to rest: {rates:?} wake-ups a second");
        }
    })
}
