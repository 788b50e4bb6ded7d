//! The limit on a worker's handshakes in progress. Beyond it the oldest is closed, so that clients who never finish
//! cannot use up the memory.

use std::collections::VecDeque;

use crate::proxy::io::slots::Key;

/// Maximum number of handshakes over TCP in progress in a worker. Each takes some 30 KiB in OpenSSL, so 120 MiB in all.
pub(crate) const HANDSHAKES_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct HandshakeLimit {
    max: usize,
    /// The oldest first. Finished handshakes are only removed from the front, so some entries are stale.
    queue: VecDeque<Key>,
    count: usize,
}

impl HandshakeLimit {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, queue: VecDeque::new(), count: 0 }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn begin(&mut self, key: Key) {
        self.count += 1;
        self.queue.push_back(key);
    }

    pub(crate) fn finish(&mut self) {
        self.count = self.count.saturating_sub(1);
        if self.count == 0 {
            self.queue.clear();
        }
    }

    /// Removes the oldest entry, which may be stale, if the limit is exceeded.
    pub(crate) fn pop_excess(&mut self) -> Option<Key> {
        (self.count > self.max).then(|| self.queue.pop_front())?
    }

    /// Removes stale entries from the front of the queue.
    pub(crate) fn prune(&mut self, mut has_finished: impl FnMut(Key) -> bool) {
        while self.queue.front().is_some_and(|key| has_finished(*key)) {
            self.queue.pop_front();
        }
    }
}
