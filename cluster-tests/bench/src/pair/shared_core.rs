//! The core on which all pairs of a load run, with their clients and servers.

use std::hint::black_box;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cygnet_lab::cpu;
use rustix::io::Errno;
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

/// More than the caches of one core hold.
const EVICTING_BYTES: usize = 4 << 20;

/// The last of the allowed cores, because the first one usually gets the machine's interrupts.
fn core() -> Result<CpuSet> {
    let allowed = sched_getaffinity(None).context("cannot read the allowed cores")?;
    let mut only = CpuSet::new();
    only.set((0..CpuSet::MAX_CPU).rfind(|core| allowed.is_set(*core)).context("no core")?);
    Ok(only)
}

/// Moves all threads of a process and of its descendants to the core.
pub(super) fn confine(root: u32) -> Result<()> {
    let core = core()?;
    for thread in cpu::threads(root)? {
        match sched_setaffinity(Pid::from_raw(thread.try_into()?), &core) {
            // The thread may have ended meanwhile.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error).context("cannot move a thread to its core"),
        }
    }
    Ok(())
}

/// Keeps the core and its caches busy, as a load would. A wake-up on an idle core has another cost.
pub(crate) fn occupy(time: Duration) -> Result<()> {
    let allowed = sched_getaffinity(None)?;
    sched_setaffinity(None, &core()?)?;
    let began = Instant::now();
    let mut memory = vec![0_u8; EVICTING_BYTES];
    while began.elapsed() < time {
        black_box(&mut memory).fill(1);
    }
    Ok(sched_setaffinity(None, &allowed)?)
}
