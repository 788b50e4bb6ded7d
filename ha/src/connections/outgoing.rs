//! What another node has still to be told.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use super::endpoints::{Endpoints, Key};
use super::table::{BUCKETS, Buckets, Table};
use super::wire::{Head, Heard, Writer};
use crate::time::Time;

/// Frames on the way to a node: 64 KiB, for what the sockets hold delays the messages of the log. 50 ms at 10 Mbit/s.
const WINDOW: u32 = 8;

/// Single changes that wait for a node. Beyond that whole buckets are sent again.
const CHANGES_MAX: usize = 4096;

/// Changes wait so long for others: a frame costs both nodes some 50 us, whatever is in it.
const GATHER: Duration = Duration::from_millis(5);

/// So many changes wait no longer: they fill a frame.
const GATHERED: usize = 600;

/// A node with nothing to say says so this often. Who has not answered yet is asked as often.
const PULSE: Duration = Duration::from_secs(1);

/// The same while an acknowledgement is missing: the last frame may be lost.
const PULSE_WAITING: Duration = Duration::from_millis(200);

/// An eighth of the list is compared this often, all of it in a minute.
const COMPARE: Duration = Duration::from_millis(7500);

/// Half a year at 200 frames a second.
const SEQUENCE_MAX: u32 = u32::MAX - 1_000_000;

const CHUNKS: usize = 8;
const CHUNK: usize = BUCKETS / CHUNKS;

/// What a node has to tell.
pub(super) struct View<'n> {
    pub(super) own: &'n Table,
    pub(super) endpoints: &'n Endpoints,
    pub(super) held: &'n BTreeSet<IpAddr>,
    /// Every node knows all of it.
    pub(super) everywhere: bool,
    /// Its kernel refuses some of the other nodes' connections.
    pub(super) lacking: bool,
}

/// What another node is told, and how far that is.
#[derive(Debug)]
pub(super) struct Outgoing {
    session: u32,
    /// It has said something in this session: it understands us.
    pub(super) answers: bool,
    sequence: u32,
    acknowledged: u32,
    /// Frames that it has missed.
    missed: u32,
    /// Connections that have changed, and when.
    changed: VecDeque<(Key, Time)>,
    /// Buckets that it has to be told as a whole.
    stale: Buckets,
    /// In which frame each bucket was sent last.
    sent_in: Vec<u32>,
    /// Parts of the list to be compared, a bit for each.
    compare: u8,
    compared_in: u32,
    next_comparison: (Time, usize),
    /// Since when its list may differ from ours.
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
    /// `session`: one that this node has not had before.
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
            next_comparison: (now + COMPARE, 0),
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

    /// Begins anew with a node that may know something else than was thought.
    pub(super) fn renew(&mut self, session: u32, now: Time) {
        let (lost, answers) = (self.lost, self.answers);
        *self = Self { lost, answers, ..Self::new(session, now) };
    }

    /// The numbers of the frames will not last much longer.
    pub(super) fn is_worn(&self) -> bool {
        self.sequence >= SEQUENCE_MAX
    }

    /// A connection has begun or ended. Who has not answered yet is told all later.
    pub(super) fn change(&mut self, key: Key, bucket: usize, now: Time) {
        if self.answers && self.changed.len() < CHANGES_MAX {
            self.changed.push_back((key, now));
        } else if self.answers {
            self.stale.set(bucket, true);
            self.differs_since.get_or_insert(now);
        }
    }

    /// This node holds other addresses now.
    pub(super) fn held_changed(&mut self) {
        self.held_due = true;
    }

    /// The other node knows the list, but perhaps for the changes of the last moments.
    pub(super) fn is_level(&self) -> bool {
        self.answers && self.differs_since.is_none() && !self.held_due
    }

    /// It knows the whole list, once it has what was sent.
    pub(super) fn is_whole(&self) -> bool {
        self.is_level() && self.changed.is_empty()
    }

    /// ... and it has.
    pub(super) fn is_settled(&self) -> bool {
        self.is_whole() && self.acknowledged == self.sequence
    }

    /// When the oldest change came that was not sent yet.
    fn unsent_since(&self) -> Option<Time> {
        self.differs_since.into_iter().chain(self.changed.front().map(|(_, since)| *since)).min()
    }

    /// For how long the oldest change has been waiting that the node may not know yet.
    pub(super) fn behind(&self, now: Time) -> Duration {
        let sent = self.flight.front().map(|(_, since)| *since);
        self.unsent_since().into_iter().chain(sent).min().map_or(Duration::ZERO, |since| now.since(since))
    }

    /// The node has answered.
    pub(super) fn acknowledge(&mut self, heard: &Heard, now: Time) {
        let news = self.acknowledged..=self.sequence;
        if heard.session != self.session || !news.contains(&heard.sequence) {
            return;
        }
        self.acknowledged = heard.sequence;
        (self.known, self.refused) = (heard.known, heard.refused);
        while self.flight.front().is_some_and(|(sequence, _)| *sequence <= heard.sequence) {
            self.flight.pop_front();
        }
        if heard.missed != self.missed {
            self.lost += u64::from(heard.missed.wrapping_sub(self.missed));
            self.missed = heard.missed;
            // What was in them is not known any more; the comparison finds it.
            (self.compare, self.held_due) = (u8::MAX, true);
            self.differs_since.get_or_insert(now);
        }
        let wrong = heard.wrong.iter().flat_map(|wrong| wrong.iter());
        // Those that were sent after the answer may be right by now.
        for bucket in wrong.filter(|bucket| self.sent_in[*bucket] <= heard.sequence) {
            self.stale.set(bucket, true);
            self.differs_since.get_or_insert(now);
        }
        let compared = self.compare == 0 && self.compared_in <= heard.sequence;
        if compared && heard.wrong.is_none() && !self.stale.any() {
            self.differs_since = None;
        }
    }

    /// When there is something to say; `None`: not before an answer.
    pub(super) fn due(&self, acknowledge: bool) -> Time {
        let Some(last) = self.last_sent else { return Time::ZERO };
        if acknowledge {
            return Time::ZERO;
        }
        let waiting = self.sequence != self.acknowledged;
        let pulse = last + if waiting { PULSE_WAITING } else { PULSE };
        if !self.answers || self.sequence - self.acknowledged >= WINDOW {
            return pulse;
        }
        let news =
            self.compare != 0 || self.stale.any() || self.held_due || self.is_whole() != self.said_whole;
        if news && self.changed.is_empty() || self.changed.len() >= GATHERED {
            return Time::ZERO;
        }
        let gathered = if self.changed.is_empty() { pulse } else { last + GATHER };
        gathered.min(pulse).min(self.next_comparison.0)
    }

    /// The next frame. To be had when it is due.
    pub(super) fn frame(&mut self, now: Time, node: &View<'_>, heard: Option<Heard>) -> Vec<u8> {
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
            level: self.is_level(),
            whole: self.is_whole(),
            everywhere: node.everywhere,
            lacking: node.lacking,
            missed: self.missed,
            heard,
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
            self.next_comparison = (now + COMPARE, (chunk + 1) % CHUNKS);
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
