//! The events that are scheduled, in the order of their times.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use cygnet_base::time::Time;

/// Events of the same time keep their order. They stay in their slots, because they are large.
pub struct Queue<E> {
    /// The time, the sequence and the slot of each event.
    order: BinaryHeap<Reverse<(Time, u64, usize)>>,
    slots: Vec<Option<E>>,
    free: Vec<usize>,
    sequence: u64,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self { order: BinaryHeap::new(), slots: Vec::new(), free: Vec::new(), sequence: 0 }
    }
}

impl<E> Queue<E> {
    pub fn push(&mut self, time: Time, event: E) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.sequence += 1;
        self.order.push(Reverse((time, self.sequence, slot)));
    }

    /// Takes the next event, unless it is later than `end`.
    pub fn pop_until(&mut self, end: Time) -> Option<(Time, E)> {
        self.order.peek().filter(|Reverse((time, ..))| *time <= end)?;
        let Reverse((time, _, slot)) = self.order.pop()?;
        self.free.push(slot);
        Some((time, self.slots[slot].take()?))
    }
}
