//! Splits a message that is too long for one frame of the link between nodes, and reassembles it. Without I/O.
//!
//! A fragment is [`MAGIC`], its number, the number of the last one, and payload. A sender queues the fragments of a
//! message together, so a receiver has at most one incomplete message of each node. A lost fragment loses its message.

/// The brace keeps the elections from parsing a fragment. The prefix is not valid JSON, so no whole message has it.
const MAGIC: &[u8] = b"{{";
/// A frame has at most 32 KiB.
pub(super) const PAYLOAD_MAX: usize = 31 * 1024;
/// Must be less than the number of frames that the receiver can queue.
const FRAGMENTS_MAX: u8 = 32;
pub(super) const MESSAGE_MAX: usize = FRAGMENTS_MAX as usize * PAYLOAD_MAX;

/// The frames of a message; `None` if it is too long. A short message is sent as it is.
pub(super) fn split(message: Vec<u8>) -> Option<Vec<Vec<u8>>> {
    if message.len() <= PAYLOAD_MAX {
        return Some(vec![message]);
    }
    let chunks = message.chunks(PAYLOAD_MAX);
    let last = u8::try_from(chunks.len() - 1).ok().filter(|last| *last < FRAGMENTS_MAX)?;
    Some((0..=last).zip(chunks).map(|(number, payload)| [MAGIC, &[number, last], payload].concat()).collect())
}

/// The incomplete message of one node.
#[derive(Debug, Default)]
pub(super) struct Reassembly {
    next: u8,
    message: Vec<u8>,
}

impl Reassembly {
    /// Takes a frame, and returns the message that it completes.
    pub(super) fn push(&mut self, frame: &[u8]) -> Option<Vec<u8>> {
        let Some(fragment) = frame.strip_prefix(MAGIC) else { return Some(frame.to_vec()) };
        let (&[number, last], payload) = fragment.split_first_chunk()?;
        if number != self.next {
            *self = Self::default();
        }
        if number != self.next || last >= FRAGMENTS_MAX || number > last {
            return None;
        }
        self.message.extend_from_slice(payload);
        self.next += 1;
        (number == last).then(|| std::mem::take(self).message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn messages_up_to_the_limit_arrive_whole() {
        let mut reassembly = Reassembly::default();
        for length in [1, PAYLOAD_MAX, PAYLOAD_MAX + 1, 3 * PAYLOAD_MAX, MESSAGE_MAX] {
            let frames = split(message(length)).unwrap();
            let received: Vec<_> = frames.iter().filter_map(|frame| reassembly.push(frame)).collect();
            assert!(received == [message(length)], "{length}");
        }
        assert_eq!(split(message(MESSAGE_MAX + 1)), None);
    }

    #[test]
    fn a_lost_fragment_loses_only_its_message() {
        let frames = split(message(3 * PAYLOAD_MAX)).unwrap();
        for lost in 0..frames.len() {
            let (mut reassembly, mut damaged) = (Reassembly::default(), frames.clone());
            damaged.remove(lost);
            let received: Vec<_> =
                damaged.iter().chain(&frames).filter_map(|frame| reassembly.push(frame)).collect();
            assert!(received == [message(3 * PAYLOAD_MAX)], "{lost}");
        }
    }
}
