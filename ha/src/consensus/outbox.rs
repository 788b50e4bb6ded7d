//! The send queue for one peer. Pushing never blocks.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::frame::Frame;
use super::limits::{OUTBOX_BYTES, OUTBOX_FRAMES, OUTBOX_SYNC_FRAMES};

/// A bounded queue of frames. When it is full, the oldest Raft message is dropped; other frames are refused. Frames
/// of the connection sync have their own queue, with the lowest priority.
#[derive(Default)]
pub struct Outbox {
    queue: Mutex<Queue>,
    filled: Notify,
}

#[derive(Default)]
struct Queue {
    open: bool,
    frames: VecDeque<(usize, Frame)>,
    bytes: usize,
    /// Frames of the connection sync.
    later: VecDeque<Frame>,
    dropped: u64,
}

impl Outbox {
    /// Starts accepting frames, because the connection is established.
    pub fn open(&self) {
        self.queue.lock().open = true;
    }

    /// Drops all queued frames, because the connection is gone. True if a snapshot was among them.
    pub fn close(&self) -> bool {
        let mut queue = self.queue.lock();
        queue.open = false;
        queue.bytes = 0;
        let frames = std::mem::take(&mut queue.frames);
        let later = std::mem::take(&mut queue.later);
        queue.dropped += (frames.len() + later.len()) as u64;
        frames.iter().any(|(_, frame)| matches!(frame, Frame::Snapshot(_)))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.queue.lock().open
    }

    /// How many frames were dropped since the start.
    pub fn dropped(&self) -> u64 {
        self.queue.lock().dropped
    }

    /// How many frames and bytes wait.
    pub fn waiting(&self) -> (usize, usize) {
        let queue = self.queue.lock();
        (queue.frames.len(), queue.bytes)
    }

    /// Queues a frame. False if there is no connection, or the queue is full.
    pub fn push(&self, frame: Frame) -> bool {
        let size = frame.size();
        {
            let mut queue = self.queue.lock();
            if !queue.open {
                return false;
            }
            if matches!(frame, Frame::Connections(_)) {
                let taken = queue.later.len() < OUTBOX_SYNC_FRAMES;
                if taken {
                    queue.later.push_back(frame);
                    self.filled.notify_one();
                } else {
                    queue.dropped += 1;
                }
                return taken;
            }
            while queue.frames.len() >= OUTBOX_FRAMES || queue.bytes + size > OUTBOX_BYTES {
                if !queue.drop_oldest() {
                    queue.dropped += 1;
                    return false;
                }
            }
            queue.bytes += size;
            queue.frames.push_back((size, frame));
        }
        self.filled.notify_one();
        true
    }

    /// The next frame; waits for one.
    pub(crate) async fn next(&self) -> Frame {
        loop {
            if let Some(frame) = self.pop() {
                return frame;
            }
            self.filled.notified().await;
        }
    }

    /// The next frame, if one waits.
    pub fn pop(&self) -> Option<Frame> {
        let mut queue = self.queue.lock();
        let Some((size, frame)) = queue.frames.pop_front() else { return queue.later.pop_front() };
        queue.bytes -= size;
        Some(frame)
    }
}

impl Queue {
    /// Drops the oldest Raft message. Snapshots stay, because Raft waits for their result.
    fn drop_oldest(&mut self) -> bool {
        let Some(at) = self.frames.iter().position(|(_, frame)| matches!(frame, Frame::Raft(_))) else {
            return false;
        };
        if let Some((size, _)) = self.frames.remove(at) {
            self.bytes -= size;
            self.dropped += 1;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Message;

    use super::*;

    fn raft(term: u64) -> Frame {
        Frame::Raft(Box::new(Message { term, ..Message::default() }))
    }

    #[test]
    fn a_full_outbox_drops_the_oldest_raft_message_and_refuses_other_frames() {
        let outbox = Outbox::default();
        assert!(!outbox.push(Frame::Ping { mute: false }), "nothing is taken without a connection");
        outbox.open();
        for _ in 0..OUTBOX_FRAMES - 1 {
            assert!(outbox.push(Frame::NotProposed { sequence: 1 }));
        }
        assert!(outbox.push(raft(1)));
        assert!(outbox.push(raft(2)));
        assert_eq!(outbox.dropped(), 1);
        assert!(outbox.push(Frame::Ping { mute: false }), "in place of the last raft message");
        assert!(!outbox.push(Frame::Ping { mute: false }), "no room");
        assert!(!outbox.push(raft(3)), "nothing to drop for it");
        assert_eq!(outbox.dropped(), 4);
    }

    #[test]
    fn connection_sync_frames_have_lowest_priority_and_their_own_limit() {
        let outbox = Outbox::default();
        let about = |byte| Frame::Connections(vec![byte]);
        assert!(!outbox.push(about(1)), "nothing is taken without a connection");
        outbox.open();
        for byte in 0..OUTBOX_SYNC_FRAMES {
            assert!(outbox.push(about(byte as u8)));
        }
        assert!(!outbox.push(about(99)), "no room");
        for _ in 0..OUTBOX_FRAMES {
            assert!(outbox.push(raft(1)));
        }
        assert_eq!(outbox.dropped(), 1);
        for _ in 0..OUTBOX_FRAMES {
            assert_eq!(outbox.pop(), Some(raft(1)));
        }
        assert_eq!((outbox.pop(), outbox.pop()), (Some(about(0)), Some(about(1))));
        outbox.close();
        assert_eq!(outbox.pop(), None);
    }

    #[test]
    fn close_reports_a_lost_snapshot() {
        let outbox = Outbox::default();
        outbox.open();
        outbox.push(raft(1));
        assert!(!outbox.close());
        outbox.open();
        outbox.push(Frame::Snapshot(Box::default()));
        assert!(outbox.close());
        assert!(!outbox.is_open());
    }
}
