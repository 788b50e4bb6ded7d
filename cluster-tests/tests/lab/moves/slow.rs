//! Another program changes very many rules, and the kernel blocks all other rule changes meanwhile. A move waits or is refused,
//! the elections continue, and no connection breaks. All labs share one kernel, so these tests run alone.

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cygnet_lab::enter;
use cygnet_lab::pair::{BALANCERS, CLIENT, SERVICE};
use cygnet_lab::probe::{self, Probe};
use cygnet_lab::process::in_node;
use cygnet_lab::scenario::print_report;
use cygnet_lab::wait;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::healed::heals;
use super::{nothing_is_left, pair, said_of};

/// Numbers of ranges that take a typical kernel less, and more, than the second for which a move waits.
const RANGES: [u32; 2] = [80_000, 200_000];
/// ... and a very quick one.
const RANGES_MAX: u32 = 4_000_000;
/// nft reads its file for some seconds before it calls the kernel.
const LIMIT: Duration = Duration::from_secs(60);
/// Longer than the second for which a node waits for its kernel, and shorter than resets are held back.
const SLOW: Duration = Duration::from_millis(1500);
/// A change of rules takes 20 ms, most of them for starting nft. One that is not over after this time waits for another.
const HELD: Duration = Duration::from_millis(200);

/// A processor on which the lab does not run. The kernel loads a large set without rescheduling for seconds, and would
/// stop any node that is on the same processor.
#[derive(Clone, Copy)]
struct Spare(usize);

impl Spare {
    /// Keeps this thread, and all that it starts from now on, off one processor.
    fn reserve() -> Result<Self> {
        let mut allowed = sched_getaffinity(None)?;
        ensure!(allowed.count() > 1, "this test needs two processors");
        let spare = (0..CpuSet::MAX_CPU).rfind(|cpu| allowed.is_set(*cpu)).context("no processor")?;
        allowed.unset(spare);
        sched_setaffinity(None, &allowed)?;
        Ok(Self(spare))
    }

    fn load(self, node: &str, file: &Path) -> Result<Child> {
        let mut command = in_node(node, "taskset");
        command.args(["--cpu-list", &self.0.to_string(), "nft", "-f"]).arg(file);
        command.stdout(Stdio::null()).spawn().context("cannot start nft")
    }
}

/// Writes a file that creates a large set and deletes it again.
fn many_ranges(count: u32) -> Result<PathBuf> {
    let range = |number: u32| format!("{}/31", std::net::Ipv4Addr::from(0x0a00_0000 + 4 * number));
    let ranges: Vec<String> = (0..count).map(range).collect();
    let file = Path::new(enter::FILES).join("many.nft");
    let text = format!(
        "add table inet busy\nadd set inet busy many {{ type ipv4_addr; flags interval; }}\n\
         add element inet busy many {{ {} }}\ndelete table inet busy\n",
        ranges.join(", ")
    );
    std::fs::write(&file, text)?;
    Ok(file)
}

fn nft(node: &str, words: &[&str]) -> Result<Child> {
    in_node(node, "nft").args(words).stdout(Stdio::null()).spawn().context("cannot start nft")
}

/// Loads `ranges` ranges on the node, or more if the kernel is too fast, and returns once a small rule change blocks.
fn keep_the_kernel_busy(spare: Spare, node: &str, mut ranges: u32) -> Result<(u32, Vec<Child>)> {
    while ranges <= RANGES_MAX {
        if let Some(busy) = load(spare, node, &many_ranges(ranges)?)? {
            return Ok((ranges, busy));
        }
        ranges *= 2;
    }
    bail!("{RANGES_MAX} ranges were loaded, and nothing had to wait for them")
}

/// Keeps the kernel busy for about `time`.
fn keep_the_kernel_busy_for(spare: Spare, time: Duration, node: &str) -> Result<Vec<Child>> {
    let (ranges, busy) = keep_the_kernel_busy(spare, node, RANGES[0])?;
    let began = Instant::now();
    busy.into_iter().try_for_each(|mut child| child.wait().map(drop))?;
    let took = HELD + began.elapsed();
    let more = f64::from(ranges) * time.as_secs_f64() / took.as_secs_f64();
    keep_the_kernel_busy(spare, node, more as u32).map(|(_, busy)| busy)
}

/// `None`: nothing had to wait for it.
fn load(spare: Spare, node: &str, file: &Path) -> Result<Option<Vec<Child>>> {
    let mut load = spare.load(node, file)?;
    let waiting = wait::until(LIMIT, "the kernel to be busy with rules", || {
        if load.try_wait()?.is_some() {
            return Ok(Some(None));
        }
        let mut small = nft(node, &["add table inet small; delete table inet small"])?;
        let began = Instant::now();
        while began.elapsed() < HELD {
            if small.try_wait()?.is_some() {
                return Ok(None);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok(Some(Some(small)))
    })?;
    Ok(waiting.map(|waiting| vec![load, waiting]))
}

#[test]
fn slow_rule_changes_break_no_connection_and_delay_no_advertisement() -> Result<()> {
    enter::alone(|| {
        let spare = Spare::reserve()?;
        let all = pair()?;
        let settings = probe::Settings { deadline: Duration::from_secs(5), ..probe::Settings::new(SERVICE) };
        let probe = Probe::start_warm(CLIENT, &settings)?;
        let (mut holder, mut other) = ("lb1", "lb2");
        for (slow, ranges) in BALANCERS.into_iter().zip(RANGES) {
            all.redundant()?;
            let (_, busy) = keep_the_kernel_busy(spare, slow, ranges)?;
            let since = probe::unix_ms();
            let done = all.node(holder)?.command(&["switchover", "--to", other, "--yes"])?;
            let said = said_of(&done);
            println!("{slow} is slow: {said}");
            let moved = done.status.success() && said.contains("0 were broken");
            ensure!(moved || done.status.code() == Some(6) && said.contains("stays"), "{said}");
            if moved {
                (holder, other) = (other, holder);
            }
            all.holder_is(holder)?;
            for mut child in busy {
                child.wait()?;
            }
            probe.settled(since, Duration::from_millis(500), LIMIT)?;
        }
        let report = probe.finish()?;
        print_report("moves while the kernel changes other rules", &report);
        ensure!(report.failures() == 0 && report.fates() == "up 5", "{:?} {}", report.failed, report.fates());
        BALANCERS.iter().try_for_each(|node| nothing_is_left(node))
    })
}

#[test]
fn a_split_heals_without_loss_when_rule_changes_are_slow() -> Result<()> {
    enter::alone(|| {
        let spare = Spare::reserve()?;
        heals("a split heals, the kernel is slow to change rules", |node| {
            keep_the_kernel_busy_for(spare, SLOW, node)
        })
    })
}
