//! The results of the probes from another node's own address. Pure.

use cygnet_base::time::Time;

use super::SLOW;
use crate::features::probes::target::ProbeFate;

/// After this many probes in a row that have not passed, the port is not verified.
const MISSES_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct PeerProbes {
    pub(super) due: Time,
    pub(super) last: Option<ProbeFate>,
    /// Since when none has passed, and how many.
    misses: Option<(Time, u32)>,
}

impl PeerProbes {
    pub(super) fn record(&mut self, now: Time, outcome: ProbeFate) {
        let (since, count) = self.misses.unwrap_or((now, 0));
        self.misses = (outcome != ProbeFate::Passed).then_some((since, count.saturating_add(1)));
        self.last = Some(outcome);
    }

    pub(super) fn is_retrying(&self) -> bool {
        self.misses.is_some_and(|(_, count)| count < MISSES_MAX)
    }

    /// Whether the misses outweigh the last proof that the port was open.
    pub(super) fn are_missing(&self, now: Time, proven: Option<Time>) -> bool {
        // A client may pass after the first miss. While probes are lost, nothing renews that proof on an idle port.
        let is_expired =
            self.last == Some(ProbeFate::Lost) && proven.is_some_and(|at| now.since(at) >= SLOW * MISSES_MAX);
        self.misses.is_some_and(|(since, count)| count >= MISSES_MAX && (proven < Some(since) || is_expired))
    }
}
