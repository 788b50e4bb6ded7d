//! The bounded history of all nodes' events. Each node proposes its own ([`cygnet_base::events`]) in batches, as soft
//! state: a crash loses those not yet sent, and a crash of all nodes those not yet written.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cygnet_base::events::{Census, Event, Severity};
use prost::Message;
use serde::{Deserialize, Serialize};

use super::command::EventBatch;

/// How many events the nodes remember together. At some 250 bytes each: 512 KiB of each snapshot; with the longest texts
/// ([`TEXT_MAX`]) 4 MiB.
pub const HISTORY_EVENTS_MAX: usize = 2048;

/// An entry below this release evicts the oldest event, whatever its kind. Such entries were stored by 0.5.0 and earlier.
const FAIR_EVICTION: u32 = 12;

/// The longest text of an event that goes into the log, bytes: two of them and the names stay below 2 KiB.
pub const TEXT_MAX: usize = 768;

/// The most events in one entry: with the longest texts 128 KiB, which a slow link carries within a heartbeat.
pub const BATCH_EVENTS_MAX: usize = 64;

/// An event, with its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remembered {
    /// Counts from 1 in the order of the log, which may differ from the order in time.
    pub number: u64,
    /// The ID of the node on which the event happened.
    pub node: u64,
    /// A random ID of that node's process, whose sequence starts at 1.
    pub life: u64,
    /// The event, with that node's sequence and clock.
    #[serde(flatten)]
    pub event: Event,
}

/// The events of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chronicle {
    newest: u64,
    events: VecDeque<Arc<Remembered>>,
    /// For each node: the [`Remembered::life`] and sequence number of its last recorded event, to drop duplicates.
    heard: BTreeMap<u64, (u64, u64)>,
    census: Census,
}

/// One event on the wire and in snapshots.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WireEvent {
    /// The sequence of its node.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// By its node's clock, ms since 1970.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// 0: info, 1: warning, else alert.
    #[prost(uint32, tag = "3")]
    pub severity: u32,
    /// As [`Event::subject`].
    #[prost(string, tag = "4")]
    pub subject: String,
    /// As [`Event::kind`].
    #[prost(string, tag = "5")]
    pub kind: String,
    /// As [`Event::what`].
    #[prost(string, tag = "6")]
    pub what: String,
    /// As [`Event::why`].
    #[prost(string, tag = "7")]
    pub why: String,
}

/// A remembered event in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireHistoryEntry {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(uint64, tag = "3")]
    life: u64,
    #[prost(message, optional, tag = "4")]
    event: Option<WireEvent>,
}

/// The position of a node's last recorded event, in a snapshot.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct WireCursor {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    life: u64,
    #[prost(uint64, tag = "3")]
    sequence: u64,
}

/// The history in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct WireHistory {
    #[prost(uint64, tag = "1")]
    newest: u64,
    #[prost(message, repeated, tag = "2")]
    events: Vec<WireHistoryEntry>,
    #[prost(message, repeated, tag = "3")]
    heard: Vec<WireCursor>,
}

impl Chronicle {
    /// Whether no event was ever recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.newest == 0
    }

    /// The number of the newest event; 0 before the first.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// The events after `number` (0: all that are kept), in the order in which they came in.
    pub fn after(&self, number: u64) -> impl DoubleEndedIterator<Item = &Arc<Remembered>> {
        let at = self.events.partition_point(|event| event.number <= number);
        self.events.range(at..)
    }

    /// The last recorded event of this process of `node`.
    pub fn known(&self, node: u64, life: u64) -> u64 {
        self.heard.get(&node).filter(|(heard, _)| *heard == life).map_or(0, |(_, sequence)| *sequence)
    }

    /// Adds the new events of `node` from an entry of this release. Returns their number.
    pub(super) fn put(&mut self, node: u64, batch: &EventBatch, release: u32) -> usize {
        let before = self.newest;
        for wire in &batch.events {
            if self.known(node, batch.life) >= wire.sequence {
                continue;
            }
            self.heard.insert(node, (batch.life, wire.sequence));
            self.newest += 1;
            let event = wire.to_event();
            let remembered = Remembered { number: self.newest, node, life: batch.life, event };
            self.evict(release);
            self.push(Arc::new(remembered));
        }
        usize::try_from(self.newest - before).unwrap_or(usize::MAX)
    }

    /// Forgets the position of a removed member; its events stay.
    pub(super) fn forget(&mut self, node: u64) {
        self.heard.remove(&node);
    }

    fn evict(&mut self, release: u32) {
        if self.events.len() < HISTORY_EVENTS_MAX {
            return;
        }
        let kinds = self.events.iter().map(|remembered| remembered.event.kind.as_str());
        let oldest = if release >= FAIR_EVICTION { self.census.eviction(kinds) } else { 0 };
        if let Some(evicted) = self.events.remove(oldest) {
            self.census.remove(&evicted.event.kind);
        }
    }

    fn push(&mut self, event: Arc<Remembered>) {
        debug_assert!(
            self.events.back().is_none_or(|last| last.number < event.number),
            "the history is sorted by number"
        );
        self.census.add(&event.event.kind);
        self.events.push_back(event);
        debug_assert!(self.events.len() <= HISTORY_EVENTS_MAX, "the history is bounded");
    }

    pub(super) fn to_wire(&self) -> WireHistory {
        let event = |event: &Arc<Remembered>| {
            let Remembered { number, node, life, event } = event.as_ref();
            WireHistoryEntry { number: *number, node: *node, life: *life, event: Some(WireEvent::of(event)) }
        };
        let heard = |(node, (life, sequence)): (&u64, &(u64, u64))| WireCursor {
            node: *node,
            life: *life,
            sequence: *sequence,
        };
        WireHistory {
            newest: self.newest,
            events: self.events.iter().map(event).collect(),
            heard: self.heard.iter().map(heard).collect(),
        }
    }

    /// `None` if the events are out of order, or too many.
    pub(super) fn from_wire(wire: WireHistory) -> Option<Self> {
        if wire.events.len() > HISTORY_EVENTS_MAX {
            return None;
        }
        let mut chronicle = Self { newest: wire.newest, ..Self::default() };
        let mut last = 0;
        for WireHistoryEntry { number, node, life, event } in wire.events {
            if number <= last || number > wire.newest {
                return None;
            }
            last = number;
            chronicle.push(Arc::new(Remembered { number, node, life, event: event?.to_event() }));
        }
        chronicle.heard =
            wire.heard.into_iter().map(|heard| (heard.node, (heard.life, heard.sequence))).collect();
        Some(chronicle)
    }
}

impl WireEvent {
    /// Converts an event for the wire, and truncates long texts.
    #[must_use]
    pub fn of(event: &Event) -> Self {
        Self {
            sequence: event.sequence,
            unix_ms: event.unix_ms,
            severity: match event.severity {
                Severity::Info => 0,
                Severity::Warning => 1,
                Severity::Alert => 2,
            },
            subject: cut(&event.subject),
            kind: cut(&event.kind),
            what: cut(&event.what),
            why: cut(&event.why),
        }
    }

    fn to_event(&self) -> Event {
        let severity = match self.severity {
            0 => Severity::Info,
            1 => Severity::Warning,
            _ => Severity::Alert,
        };
        let Self { sequence, unix_ms, subject, kind, what, why, .. } = self.clone();
        Event { sequence, unix_ms, severity, subject, kind, what, why }
    }

    /// The length of the longest text, bytes.
    pub(super) fn longest(&self) -> usize {
        let Self { subject, kind, what, why, .. } = self;
        [subject, kind, what, why].into_iter().map(String::len).max().unwrap_or(0)
    }
}

/// Truncates a text to [`TEXT_MAX`] bytes, and marks the cut.
fn cut(text: &str) -> String {
    const SIGN: &str = "...";
    if text.len() <= TEXT_MAX {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(TEXT_MAX - SIGN.len());
    format!("{}{SIGN}", &text[..end])
}

#[cfg(test)]
mod tests;
