//! Linearizable reads (ReadIndex: Ongaro, "Consensus", 2014, section 6.4).
//!
//! ```text
//!   add ──> question ──> leader: a quorum confirms that it still leads ──> answered ──> applied here ──> take_ready
//! ```
//! A read waits until this node has applied everything that was committed when the read began. Nothing is written,
//! and one request to the leader serves all pending reads.

/// Ticks until a read request is repeated, twice a heartbeat. It can be lost with a frame, or at a leader that has not
/// committed in its term yet.
const RETRY_TICKS: u64 = 4;

/// One read.
struct PendingRead<R> {
    reader: R,
    /// The first request whose response counts: earlier ones were sent before the read began.
    since: u64,
    /// The index that must be applied here.
    index: Option<u64>,
}

/// The pending reads, each with its reply channel `R`.
pub(crate) struct Reads<R> {
    waiting: Vec<PendingRead<R>>,
    /// The number of the last request.
    asked: u64,
    /// The tick of the last request; `None`: the next one is due at once.
    requested_at: Option<u64>,
}

impl<R> Reads<R> {
    /// Numbers requests from `first` on, which must be random for each process: a stale response to an earlier
    /// process may still arrive.
    pub(crate) fn new(first: u64) -> Self {
        Self { waiting: Vec::new(), asked: first, requested_at: None }
    }

    /// The number of pending reads.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Starts a read.
    pub(crate) fn add(&mut self, reader: R) {
        self.waiting.push(PendingRead { reader, since: self.asked.wrapping_add(1), index: None });
        self.requested_at = None;
    }

    /// The number of the request to send now, if one is due.
    pub(crate) fn next_request(&mut self, tick: u64) -> Option<u64> {
        let recent = self.requested_at.is_some_and(|at| tick.saturating_sub(at) < RETRY_TICKS);
        if recent || self.waiting.iter().all(|reading| reading.index.is_some()) {
            return None;
        }
        self.asked = self.asked.wrapping_add(1);
        self.requested_at = Some(tick);
        Some(self.asked)
    }

    /// Repeats pending requests, because the leader has changed.
    pub(crate) fn retry_pending(&mut self) {
        self.requested_at = None;
    }

    /// Handles the leader's commit index for request `number`.
    pub(crate) fn on_response(&mut self, number: u64, index: u64) {
        let open = self.waiting.iter_mut().filter(|reading| reading.index.is_none());
        for reading in open.filter(|reading| reading.since <= number && number <= self.asked) {
            reading.index = Some(index);
        }
    }

    /// Removes the reads whose index is at most `applied`.
    pub(crate) fn take_ready(&mut self, applied: u64) -> Vec<R> {
        let ready =
            self.waiting.extract_if(.., |reading| reading.index.is_some_and(|index| index <= applied));
        ready.map(|reading| reading.reader).collect()
    }

    /// Removes the reads for which `lost` returns an error.
    pub(crate) fn give_up<E>(&mut self, mut lost: impl FnMut(&mut R) -> Option<E>) -> Vec<(R, E)> {
        let mut given_up = Vec::new();
        for mut reading in std::mem::take(&mut self.waiting) {
            match lost(&mut reading.reader) {
                Some(reason) => given_up.push((reading.reader, reason)),
                None => self.waiting.push(reading),
            }
        }
        given_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_read_index_response_is_ignored() {
        let mut reads = Reads::new(100);
        reads.add("a");
        assert_eq!(reads.next_request(0), Some(101));
        reads.add("b");
        reads.on_response(100, 1);
        reads.on_response(7_000, 1);
        assert_eq!(reads.take_ready(u64::MAX), [""; 0]);
        reads.on_response(101, 5);
        assert_eq!(reads.take_ready(4), [""; 0], "what is agreed is not applied here yet");
        assert_eq!(reads.take_ready(5), ["a"], "b came after that question");
        assert_eq!(reads.next_request(0), Some(102));
        reads.on_response(102, 5);
        assert_eq!((reads.take_ready(5), reads.len()), (vec!["b"], 0));
    }

    #[test]
    fn read_index_request_is_retried_and_sent_at_once_to_a_new_leader() {
        let mut reads = Reads::new(0);
        assert_eq!(reads.next_request(0), None, "nobody reads");
        reads.add(());
        assert_eq!(reads.next_request(1), Some(1));
        assert_eq!(reads.next_request(RETRY_TICKS), None);
        assert_eq!(reads.next_request(1 + RETRY_TICKS), Some(2));
        reads.retry_pending();
        assert_eq!(reads.next_request(1 + RETRY_TICKS), Some(3));
        reads.on_response(1, 9);
        assert_eq!(reads.next_request(100), None, "the first answer was good enough");
    }

    #[test]
    fn failed_read_is_removed_and_the_others_keep_waiting() {
        let mut reads = Reads::new(0);
        (0..4).for_each(|reader| reads.add(reader));
        let lost = reads.give_up(|reader| (*reader % 2 == 0).then_some("late"));
        assert_eq!((lost, reads.len()), (vec![(0, "late"), (2, "late")], 2));
    }
}
