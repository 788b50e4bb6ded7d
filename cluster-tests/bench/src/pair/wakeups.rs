//! How often programs go to sleep, and so wake up. Unlike CPU time, that hardly depends on the machine.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Result;
use cygnet_lab::cpu;

/// The counter of each thread, at one moment.
pub(super) struct Wakeups(BTreeMap<u32, u64>);

impl Wakeups {
    /// Reads the counters of these processes and their descendants.
    pub(super) fn read(roots: &[u32]) -> Result<Self> {
        let mut counters = BTreeMap::new();
        for root in roots {
            // A thread may end meanwhile.
            counters.extend(cpu::threads(*root)?.into_iter().filter_map(|id| Some((id, of_thread(id)?))));
        }
        Ok(Self(counters))
    }

    pub(super) fn since(&self, earlier: &Self) -> u64 {
        self.0.iter().map(|(id, count)| count.saturating_sub(*earlier.0.get(id).unwrap_or(&0))).sum()
    }
}

fn of_thread(id: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?.trim().parse().ok()
}
