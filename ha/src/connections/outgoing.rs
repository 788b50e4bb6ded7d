//! The sending side of the sync with one peer.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use super::endpoints::{Endpoints, Key};
use super::table::{BUCKETS, Buckets, Table};
use super::wire::{Ack, Head, Writer};

/// Maximum frames in flight to a peer: 64 KiB, or 50 ms at 10 Mbit/s. Data in the socket buffers delays Raft's
/// messages.
const WINDOW: u32 = 8;

/// Maximum single changes queued for a peer. Beyond that, whole buckets are sent again.
const CHANGES_MAX: usize = 4096;

/// Delay for batching changes: a frame costs both nodes some 50 us, regardless of its size.
const BATCH_DELAY: Duration = Duration::from_millis(5);

/// This many changes fill a frame, and are sent without delay.
const BATCH_FULL: usize = 600;

/// Heartbeat interval when idle, and towards a peer that has not responded yet.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// Heartbeat interval while an acknowledgement is missing, because the last frame may be lost.
const HEARTBEAT_UNACKNOWLEDGED: Duration = Duration::from_millis(200);

/// An eighth of the list is compared this often, all of it in a minute.
const COMPARE_INTERVAL: Duration = Duration::from_millis(7500);

/// Half a year at 200 frames a second.
const SEQUENCE_MAX: u32 = u32::MAX - 1_000_000;

const CHUNKS: usize = 8;
const CHUNK: usize = BUCKETS / CHUNKS;

/// This node's state, from which frames are built.
pub(super) struct View<'n> {
    pub(super) own: &'n Table,
    pub(super) endpoints: &'n Endpoints,
    pub(super) held: &'n BTreeSet<IpAddr>,
    /// Every peer has the whole list.
    pub(super) everywhere: bool,
    /// This node's kernel refuses some of the peers' connections.
    pub(super) lacking: bool,
}

/// The queue for one peer, and the progress of the sync.
#[derive(Debug)]
pub(super) struct Outgoing {
    session: u32,
    /// The peer has responded in this session.
    pub(super) answers: bool,
    sequence: u32,
    acknowledged: u32,
    /// The number of frames that the peer has missed.
    missed: u32,
    /// Connections that have changed, and when.
    changed: VecDeque<(Key, Time)>,
    /// Buckets that must be sent as a whole.
    stale: Buckets,
    /// In which frame each bucket was sent last.
    sent_in: Vec<u32>,
    /// Parts of the list to be compared, a bit for each.
    compare: u8,
    compared_in: u32,
    next_comparison: (Time, usize),
    /// Since when the peer's copy may differ from our list.
    differs_since: Option<Time>,
    held_due: bool,
    said_whole: bool,
    /// Frames that are not acknowledged, with the time of their oldest change.
    flight: VecDeque<(u32, Time)>,
    last_sent: Option<Time>,
    pub(super) lost: u64,
    pub(super) known: u32,
    pub(super) refused: u32,
}

impl Outgoing {
    /// `session` must be one that this node has not used before.
    pub(super) fn new(session: u32, now: Time) -> Self {
        Self {
            session,
            answers: false,
            sequence: 0,
            acknowledged: 0,
            missed: 0,
            changed: VecDeque::new(),
            stale: Buckets::default(),
            sent_in: vec![0; BUCKETS],
            compare: u8::MAX,
            compared_in: 0,
            next_comparison: (now + COMPARE_INTERVAL, 0),
            differs_since: Some(now),
            held_due: true,
            said_whole: false,
            flight: VecDeque::new(),
            last_sent: None,
            lost: 0,
            known: 0,
            refused: 0,
        }
    }

    /// Starts a new session, because the state of the peer's copy is unknown.
    pub(super) fn renew(&mut self, session: u32, now: Time) {
        let (lost, answers) = (self.lost, self.answers);
        *self = Self { lost, answers, ..Self::new(session, now) };
    }

    /// Whether the sequence numbers are nearly exhausted.
    pub(super) fn is_sequence_exhausted(&self) -> bool {
        self.sequence >= SEQUENCE_MAX
    }

    /// Queues a connection that has begun or ended. A peer that has not responded yet gets the whole list later.
    pub(super) fn change(&mut self, key: Key, bucket: usize, now: Time) {
        if self.answers && self.changed.len() < CHANGES_MAX {
            self.changed.push_back((key, now));
        } else if self.answers {
            self.stale.set(bucket, true);
            self.differs_since.get_or_insert(now);
        }
    }

    /// Queues the changed set of addresses that this node holds.
    pub(super) fn held_changed(&mut self) {
        self.held_due = true;
    }

    /// Whether the peer is in sync, except perhaps for the latest changes.
    pub(super) fn is_nearly_in_sync(&self) -> bool {
        self.answers && self.differs_since.is_none() && !self.held_due
    }

    /// Whether the peer is in sync once the frames in flight arrive.
    pub(super) fn is_whole(&self) -> bool {
        self.is_nearly_in_sync() && self.changed.is_empty()
    }

    /// Whether the peer is in sync, with no frames in flight.
    pub(super) fn is_settled(&self) -> bool {
        self.is_whole() && self.acknowledged == self.sequence
    }

    /// The time of the oldest unsent change.
    fn unsent_since(&self) -> Option<Time> {
        self.differs_since.into_iter().chain(self.changed.front().map(|(_, since)| *since)).min()
    }

    /// The age of the oldest change that the peer has not acknowledged.
    pub(super) fn behind(&self, now: Time) -> Duration {
        let sent = self.flight.front().map(|(_, since)| *since);
        self.unsent_since().into_iter().chain(sent).min().map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Handles the peer's acknowledgement.
    pub(super) fn acknowledge(&mut self, ack: &Ack, now: Time) {
        let news = self.acknowledged..=self.sequence;
        if ack.session != self.session || !news.contains(&ack.sequence) {
            return;
        }
        self.acknowledged = ack.sequence;
        (self.known, self.refused) = (ack.known, ack.refused);
        while self.flight.front().is_some_and(|(sequence, _)| *sequence <= ack.sequence) {
            self.flight.pop_front();
        }
        if ack.missed != self.missed {
            self.lost += u64::from(ack.missed.wrapping_sub(self.missed));
            self.missed = ack.missed;
            // The contents of the lost frames are not kept; a full comparison finds the difference.
            (self.compare, self.held_due) = (u8::MAX, true);
            self.differs_since.get_or_insert(now);
        }
        let wrong = ack.wrong.iter().flat_map(|wrong| wrong.iter());
        // A bucket that was sent after the acknowledged frame may be correct by now.
        for bucket in wrong.filter(|bucket| self.sent_in[*bucket] <= ack.sequence) {
            self.stale.set(bucket, true);
            self.differs_since.get_or_insert(now);
        }
        let compared = self.compare == 0 && self.compared_in <= ack.sequence;
        if compared && ack.wrong.is_none() && !self.stale.any() {
            self.differs_since = None;
        }
    }

    /// When the next frame is due.
    pub(super) fn due(&self, acknowledge: bool) -> Time {
        let Some(last) = self.last_sent else { return Time::ZERO };
        if acknowledge {
            return Time::ZERO;
        }
        let waiting = self.sequence != self.acknowledged;
        let pulse = last + if waiting { HEARTBEAT_UNACKNOWLEDGED } else { HEARTBEAT };
        if !self.answers || self.sequence - self.acknowledged >= WINDOW {
            return pulse;
        }
        let news =
            self.compare != 0 || self.stale.any() || self.held_due || self.is_whole() != self.said_whole;
        if news && self.changed.is_empty() || self.changed.len() >= BATCH_FULL {
            return Time::ZERO;
        }
        let gathered = if self.changed.is_empty() { pulse } else { last + BATCH_DELAY };
        gathered.min(pulse).min(self.next_comparison.0)
    }

    /// Builds the next frame. Call it when one is due.
    pub(super) fn frame(&mut self, now: Time, node: &View<'_>, ack: Option<Ack>) -> Vec<u8> {
        let mut writer = Writer::new(node.endpoints);
        let mut counted = false;
        if self.answers && self.sequence - self.acknowledged < WINDOW {
            let oldest = self.unsent_since().unwrap_or(now);
            self.fill(&mut writer, now, node);
            let whole = self.is_whole();
            counted = !writer.is_empty() || whole != self.said_whole;
            if counted {
                self.sequence += 1;
                self.flight.push_back((self.sequence, oldest));
                self.said_whole = whole;
            }
        }
        self.last_sent = Some(now);
        writer.finish(&Head {
            seed: node.own.seed(),
            session: self.session,
            sequence: self.sequence,
            counted,
            level: self.is_nearly_in_sync(),
            whole: self.is_whole(),
            everywhere: node.everywhere,
            lacking: node.lacking,
            missed: self.missed,
            ack,
        })
    }

    fn fill(&mut self, writer: &mut Writer<'_>, now: Time, node: &View<'_>) {
        let View { own, endpoints, held, .. } = *node;
        if std::mem::take(&mut self.held_due) {
            writer.held(held);
        }
        while !writer.is_full()
            && let Some((key, _)) = self.changed.pop_front()
        {
            writer.change(&key, own.get(endpoints, &key).as_ref());
        }
        while !writer.is_full()
            && let Some(bucket) = self.stale.first()
        {
            self.stale.set(bucket, false);
            self.sent_in[bucket] = self.sequence + 1;
            writer.bucket(bucket, own.items(bucket));
        }
        if now >= self.next_comparison.0 {
            let chunk = self.next_comparison.1;
            self.compare |= 1 << chunk;
            self.next_comparison = (now + COMPARE_INTERVAL, (chunk + 1) % CHUNKS);
        }
        // Only now are both lists the same, if nothing was lost.
        while !writer.is_full() && self.changed.is_empty() && self.compare != 0 {
            let chunk = self.compare.trailing_zeros() as usize;
            self.compare &= self.compare - 1;
            self.compared_in = self.sequence + 1;
            let first = chunk * CHUNK;
            writer.digests(first, (first..first + CHUNK).map(|bucket| own.short_digest(bucket)));
        }
    }
}
