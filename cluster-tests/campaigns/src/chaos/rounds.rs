//! The barrier between the threads of the steps and the thread that judges.

use std::sync::{Condvar, Mutex, PoisonError};

use super::world::lock;

#[derive(Debug, Default)]
struct State {
    round: usize,
    /// Steps that are at work.
    busy: usize,
    /// Steps that wait for the next round.
    parked: usize,
    is_over: bool,
}

#[derive(Debug, Default)]
pub(super) struct Rounds {
    state: Mutex<State>,
    changed: Condvar,
}

/// Counts a step as busy until it is dropped.
pub(super) struct Busy<'a>(&'a Rounds);

impl Rounds {
    pub(super) fn enter(&self) -> Busy<'_> {
        self.update(|state| state.busy += 1);
        Busy(self)
    }

    /// Begins the next round, and wakes the parked steps.
    pub(super) fn advance(&self) {
        self.update(|state| {
            state.round += 1;
            state.busy += std::mem::take(&mut state.parked);
        });
    }

    /// Wakes the parked steps for good.
    pub(super) fn finish(&self) {
        self.update(|state| state.is_over = true);
        self.advance();
    }

    /// Blocks until every step has ended or is parked.
    pub(super) fn wait_for_quiet(&self) {
        drop(self.changed.wait_while(lock(&self.state), |state| state.busy > 0));
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut lock(&self.state));
        self.changed.notify_all();
    }
}

impl Busy<'_> {
    /// Blocks until the next round. Returns false if the run is over instead.
    pub(super) fn park(&self) -> bool {
        let mut state = lock(&self.0.state);
        if !state.is_over {
            let round = state.round;
            state.busy -= 1;
            state.parked += 1;
            self.0.changed.notify_all();
            let woken = self.0.changed.wait_while(state, |state| state.round == round);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
        !state.is_over
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.update(|state| state.busy -= 1);
    }
}
