//! Reads that nothing agreed on before them can contradict (ReadIndex: Ongaro, "Consensus", 2014, section 6.4).
//!
//! ```text
//!   add ──> question ──> leader: a quorum confirms that it still leads ──> answered ──> applied here ──> take_ready
//! ```
//! Whoever reads waits until this node has applied all that was committed when it asked. Nothing is written for it, and one
//! question serves all that wait when it is put.

/// Ticks until a read request is repeated, twice a heartbeat. It can be lost with a frame, or at a leader that has not
/// committed in its term yet.
const RETRY_TICKS: u64 = 4;

/// One read.
struct Reading<R> {
    reader: R,
    /// Answers to this question or to a later one count: the earlier ones were put before the read began.
    since: u64,
    /// What must be applied here.
    index: Option<u64>,
}

/// Reads that wait, each with the `R` that is to be told.
pub(crate) struct Reads<R> {
    waiting: Vec<Reading<R>>,
    /// The number of the last question.
    asked: u64,
    /// When it was put, in ticks; `None`: the next one is due at once.
    asked_at: Option<u64>,
}

impl<R> Reads<R> {
    /// Numbers questions from `first` on. It must be drawn anew in each life of the process: an answer to a question of
    /// an earlier one may still come, and is too old.
    pub(crate) fn new(first: u64) -> Self {
        Self { waiting: Vec::new(), asked: first, asked_at: None }
    }

    /// How many wait.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// A read begins.
    pub(crate) fn add(&mut self, reader: R) {
        self.waiting.push(Reading { reader, since: self.asked.wrapping_add(1), index: None });
        self.asked_at = None;
    }

    /// The question that is to be put now, if one is.
    pub(crate) fn question(&mut self, tick: u64) -> Option<u64> {
        let recent = self.asked_at.is_some_and(|at| tick.saturating_sub(at) < RETRY_TICKS);
        if recent || self.waiting.iter().all(|reading| reading.index.is_some()) {
            return None;
        }
        self.asked = self.asked.wrapping_add(1);
        self.asked_at = Some(tick);
        Some(self.asked)
    }

    /// Repeats pending requests, because the leader has changed.
    pub(crate) fn retry_pending(&mut self) {
        self.asked_at = None;
    }

    /// Handles the leader's commit index for request `number`.
    pub(crate) fn on_response(&mut self, number: u64, index: u64) {
        let open = self.waiting.iter_mut().filter(|reading| reading.index.is_none());
        for reading in open.filter(|reading| reading.since <= number && number <= self.asked) {
            reading.index = Some(index);
        }
    }

    /// Those that may read now: so much is applied here.
    pub(crate) fn take_ready(&mut self, applied: u64) -> Vec<R> {
        let ready =
            self.waiting.extract_if(.., |reading| reading.index.is_some_and(|index| index <= applied));
        ready.map(|reading| reading.reader).collect()
    }

    /// Takes those off for which `lost` gives a reason.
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
    fn an_answer_to_an_older_question_or_to_one_of_an_earlier_life_counts_for_nobody() {
        let mut reads = Reads::new(100);
        reads.add("a");
        assert_eq!(reads.question(0), Some(101));
        reads.add("b");
        reads.on_response(100, 1);
        reads.on_response(7_000, 1);
        assert_eq!(reads.take_ready(u64::MAX), [""; 0]);
        reads.on_response(101, 5);
        assert_eq!(reads.take_ready(4), [""; 0], "what is agreed is not applied here yet");
        assert_eq!(reads.take_ready(5), ["a"], "b came after that question");
        assert_eq!(reads.question(0), Some(102));
        reads.on_response(102, 5);
        assert_eq!((reads.take_ready(5), reads.len()), (vec!["b"], 0));
    }

    #[test]
    fn a_lost_question_is_put_again_and_a_new_leader_is_asked_at_once() {
        let mut reads = Reads::new(0);
        assert_eq!(reads.question(0), None, "nobody reads");
        reads.add(());
        assert_eq!(reads.question(1), Some(1));
        assert_eq!(reads.question(RETRY_TICKS), None);
        assert_eq!(reads.question(1 + RETRY_TICKS), Some(2));
        reads.retry_pending();
        assert_eq!(reads.question(1 + RETRY_TICKS), Some(3));
        reads.on_response(1, 9);
        assert_eq!(reads.question(100), None, "the first answer was good enough");
    }

    #[test]
    fn who_is_given_up_is_told_and_the_others_wait_on() {
        let mut reads = Reads::new(0);
        (0..4).for_each(|reader| reads.add(reader));
        let lost = reads.give_up(|reader| (*reader % 2 == 0).then_some("late"));
        assert_eq!((lost, reads.len()), (vec![(0, "late"), (2, "late")], 2));
    }
}
