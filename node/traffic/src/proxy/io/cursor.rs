//! Visits a large table a part at a time, so that no tick of a worker takes long.

use std::ops::Range;

/// The slots of one tick: a round over 100,000 takes 20 s.
const SLOTS_PER_TICK: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct Cursor(usize);

impl Cursor {
    /// The next slots of a table that has `count`. The first ones follow the last.
    pub(crate) fn advance(&mut self, count: usize) -> Range<usize> {
        let start = if self.0 < count { self.0 } else { 0 };
        self.0 = count.min(start + SLOTS_PER_TICK);
        start..self.0
    }
}
