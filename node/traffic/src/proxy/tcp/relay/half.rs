//! One direction of a relayed connection, as a state machine without sockets.
//!
//! ```text
//!          received, all written              end of input
//!         +-----------------------+
//!         v                       |
//!      [ Read ] ------------------+---------------------------+
//!         |  ^                                                v
//!         |  | wrote the rest       wrote the rest      [ Shutdown ] --> [ Nothing ]
//!         v  |
//!      [ Write ]
//! ```
//!
//! Bytes that could not be written at once are kept, at most one read of them, and nothing more is read until
//! they are written: a slow reader slows its sender down, and costs one buffer.
//!
//! A direction with several large reads in a streak is a bulk transfer: it may borrow a pipe, and then its bytes
//! are spliced through the kernel. [ Read ] becomes [ Fill ], [ Write ] becomes [ Drain ]. A pipe is filled
//! only when it is empty, so "would block" can only mean that the source has nothing. The bound stays the
//! same.

/// Large reads in a streak, of half a buffer at least, until a direction counts as bulk: some 256 KiB. The
/// kernel returns what has arrived, often a few bytes less than the buffer holds.
const LARGE_READS: u8 = 4;
/// Fills in a streak of less than [`SMALL_FILL`] until a direction no longer counts as bulk. A fast sender whose
/// bytes are read even faster has small fills for a moment, and should keep its pipe. 8 and 64 cost the same
/// CPU on long responses.
const SMALL_FILLS: u8 = 64;
/// Below this size a splice costs more than a copy.
const SMALL_FILL: usize = 16 * 1024;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Want<'a> {
    /// Read from the source, try to write it at once, and report with [`Half::received`] or
    /// [`Half::end_of_input`].
    Read,
    /// Write these bytes, and report with [`Half::wrote`].
    Write(&'a [u8]),
    /// Splice from the source into the pipe, and report with [`Half::filled`] or [`Half::end_of_input`].
    Fill,
    /// Splice this many bytes from the pipe to the destination, and report with [`Half::drained`].
    Drain(usize),
    /// Shut the destination down, and report with [`Half::finish`].
    Shutdown,
    /// This direction has finished.
    Nothing,
}

/// Bytes that were read and not yet written.
#[derive(Debug)]
struct Backlog {
    bytes: Vec<u8>,
    written: usize,
}

#[derive(Debug, Default)]
pub(super) struct Half {
    /// Nearly always `None`, so that a connection costs no memory for it.
    backlog: Option<Box<Backlog>>,
    /// Bytes in the pipe.
    piped: u32,
    /// Large reads in a streak; with a pipe: small fills in a streak.
    streak: u8,
    has_pipe: bool,
    eof: bool,
    finished: bool,
}

impl Half {
    pub(super) fn want(&self) -> Want<'_> {
        if let Some(backlog) = &self.backlog {
            Want::Write(&backlog.bytes[backlog.written..])
        } else if self.piped > 0 {
            Want::Drain(self.piped as usize)
        } else if self.eof {
            if self.finished { Want::Nothing } else { Want::Shutdown }
        } else if self.has_pipe {
            Want::Fill
        } else {
            Want::Read
        }
    }

    /// `bytes` were read into a buffer of `capacity` bytes, and the first `accepted` of them were written.
    pub(super) fn received(&mut self, bytes: &[u8], capacity: usize, accepted: usize) {
        debug_assert!(self.backlog.is_none() && self.piped == 0);
        self.streak = if bytes.len() >= capacity / 2 { self.streak.saturating_add(1) } else { 0 };
        if let Some(rest @ [_, ..]) = bytes.get(accepted..) {
            self.backlog = Some(Box::new(Backlog { bytes: rest.to_vec(), written: 0 }));
        }
    }

    /// A direction that starts with bytes that were read before there was a destination.
    pub(super) fn with_early_data(bytes: Vec<u8>) -> Self {
        let backlog = (!bytes.is_empty()).then(|| Box::new(Backlog { bytes, written: 0 }));
        Self { backlog, ..Self::default() }
    }

    /// Takes the early data out, for a caller that has to filter or encrypt it.
    pub(super) fn take_early_data(&mut self) -> Option<Vec<u8>> {
        self.backlog.take().map(|backlog| backlog.bytes)
    }

    /// `count` of the bytes from [`Want::Write`] were written.
    pub(super) fn wrote(&mut self, count: usize) {
        if let Some(backlog) = &mut self.backlog {
            backlog.written += count;
            if backlog.written >= backlog.bytes.len() {
                // The memory is freed: connections with a backlog are few, and not always the same.
                self.backlog = None;
            }
        }
    }

    /// Whether a pipe would pay off.
    pub(super) fn is_bulk(&self) -> bool {
        !self.has_pipe && self.streak >= LARGE_READS
    }

    /// Records whether the direction got a pipe. If none was free, it tries again after more large reads.
    pub(super) fn set_pipe(&mut self, has_pipe: bool) {
        self.has_pipe = has_pipe;
        self.streak = 0;
    }

    /// Whether the pipe is empty and not needed any more.
    pub(super) fn is_done_with_pipe(&self) -> bool {
        self.has_pipe && self.piped == 0 && (self.streak >= SMALL_FILLS || self.eof)
    }

    pub(super) fn has_empty_pipe(&self) -> bool {
        self.has_pipe && self.piped == 0
    }

    /// The pipe has been taken back.
    pub(super) fn release_pipe(&mut self) {
        debug_assert!(self.piped == 0);
        self.has_pipe = false;
        self.streak = 0;
    }

    /// The pipe has been taken back because it was idle. The transfer is likely to be bulk again: one large
    /// read is enough to borrow the next pipe.
    pub(super) fn release_idle_pipe(&mut self) {
        self.release_pipe();
        self.streak = LARGE_READS - 1;
    }

    /// `count` bytes went into the pipe.
    pub(super) fn filled(&mut self, count: usize) {
        self.piped = u32::try_from(count).unwrap_or(u32::MAX);
        self.streak = if count < SMALL_FILL { self.streak.saturating_add(1) } else { 0 };
    }

    /// `count` bytes went out of the pipe.
    pub(super) fn drained(&mut self, count: usize) {
        self.piped = self.piped.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
    }

    /// The source will send no more.
    pub(super) fn end_of_input(&mut self) {
        self.eof = true;
    }

    /// Whether the source will send no more.
    pub(super) fn has_input_ended(&self) -> bool {
        self.eof
    }

    /// Records that the destination was shut down.
    pub(super) fn finish(&mut self) {
        self.finished = true;
    }

    /// Whether everything has been passed on, including the end.
    pub(super) fn is_finished(&self) -> bool {
        self.finished
    }

    /// Bytes that wait to be written.
    pub(super) fn backlog(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes.len() - backlog.written) + self.piped as usize
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BUFFER: usize = 64;
    const PIPE: usize = 256;

    /// Drives the machine with a source and a destination that give and take what `dice` (0 to its argument)
    /// says. Returns what arrived, whether the end was passed on, and how often a pipe was borrowed.
    fn run(
        input: &[u8],
        mut dice: impl FnMut(usize) -> usize,
        ends: bool,
    ) -> Result<(Vec<u8>, bool, u32), TestCaseError> {
        let (mut half, mut read, mut out, mut end, mut pipes) = (Half::default(), 0, Vec::new(), false, 0);
        // Each step may move nothing, hence the generous bound.
        for _ in 0..input.len() * 40 + 1_000 {
            prop_assert!(half.backlog() <= PIPE, "more than one buffer is pending");
            if half.is_bulk() {
                half.set_pipe(dice(3) > 0);
                pipes += u32::from(half.has_empty_pipe());
            }
            if half.is_done_with_pipe() || half.has_empty_pipe() && dice(20) == 0 {
                half.release_pipe();
            }
            match half.want() {
                Want::Read | Want::Fill if read == input.len() && !ends => break,
                Want::Read | Want::Fill if read == input.len() => half.end_of_input(),
                Want::Read => {
                    // Bulk transfers fill the buffer.
                    let size = if dice(4) > 0 { BUFFER } else { 1 + dice(BUFFER - 1) };
                    let bytes = &input[read..input.len().min(read + size)];
                    let accepted = dice(bytes.len());
                    out.extend_from_slice(&bytes[..accepted]);
                    half.received(bytes, BUFFER, accepted);
                    read += bytes.len();
                    prop_assert_eq!(half.backlog(), bytes.len() - accepted);
                }
                Want::Write(bytes) => {
                    prop_assert!(!bytes.is_empty() && !end);
                    let count = dice(bytes.len());
                    out.extend_from_slice(&bytes[..count]);
                    half.wrote(count);
                }
                Want::Fill => {
                    let count = (1 + dice(PIPE - 1)).min(input.len() - read);
                    half.filled(count);
                    read += count;
                }
                Want::Drain(held) => {
                    let count = dice(held);
                    out.extend_from_slice(&input[read - held..read - held + count]);
                    half.drained(count);
                }
                Want::Shutdown => {
                    prop_assert!(
                        read == input.len() && out.len() == input.len(),
                        "the end before the last byte"
                    );
                    end = true;
                    half.finish();
                }
                Want::Nothing => {
                    prop_assert!(half.is_finished());
                    break;
                }
            }
        }
        Ok((out, end, pipes))
    }

    proptest! {
        #[test]
        fn every_byte_passes_once_and_in_order_and_the_end_after_the_last(
            input in prop::collection::vec(any::<u8>(), 0..4_000),
            rolls in prop::collection::vec(any::<usize>(), 1..500),
            ends in any::<bool>(),
        ) {
            let mut rolls = rolls.into_iter().cycle();
            // Some rolls are the highest, three in a streak, so that the run comes to its end.
            let mut count = 0u32;
            let dice = |highest: usize| {
                count += 1;
                if count % 8 > 4 { highest } else { rolls.next().unwrap_or(0) % (highest + 1) }
            };
            let (out, end, _) = run(&input, dice, ends)?;
            prop_assert_eq!(out, input);
            prop_assert_eq!(end, ends);
        }
    }

    #[test]
    fn a_direction_that_fills_the_buffer_switches_to_a_pipe() {
        let input = vec![7; 100 * BUFFER];
        let (out, end, pipes) = run(&input, |highest| highest, true).expect("no failure");
        assert!(out == input && end && pipes > 0);
    }

    #[test]
    fn a_pipe_that_carries_little_is_given_back() {
        let mut half = Half::default();
        (0..LARGE_READS).for_each(|_| half.received(&[0; BUFFER], BUFFER, BUFFER));
        assert!(half.is_bulk());
        half.set_pipe(true);
        for _ in 0..SMALL_FILLS {
            assert!(!half.is_done_with_pipe());
            assert_eq!(half.want(), Want::Fill);
            half.filled(SMALL_FILL - 1);
            assert!(!half.is_done_with_pipe(), "there are bytes in it");
            half.drained(SMALL_FILL - 1);
        }
        assert!(half.is_done_with_pipe());
        half.release_pipe();
        assert_eq!((half.want(), half.is_bulk()), (Want::Read, false));
    }

    #[test]
    fn an_idle_direction_regains_a_pipe_after_one_large_read() {
        for (size, expected) in [(BUFFER / 2, true), (BUFFER / 2 - 1, false)] {
            let mut half = Half::default();
            half.set_pipe(true);
            half.release_idle_pipe();
            assert!(!half.is_bulk());
            half.received(&[0; BUFFER][..size], BUFFER, size);
            assert_eq!(half.is_bulk(), expected, "{size}");
        }
    }

    #[test]
    fn nothing_is_kept_when_all_was_written_at_once() {
        let mut half = Half::default();
        half.received(b"abc", BUFFER, 3);
        assert_eq!((half.want(), half.backlog()), (Want::Read, 0));
        half.received(b"abc", BUFFER, 1);
        assert_eq!(half.want(), Want::Write(b"bc"));
        half.wrote(2);
        assert!(half.backlog.is_none(), "the memory is given back");
    }
}
