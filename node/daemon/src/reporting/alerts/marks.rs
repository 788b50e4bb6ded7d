//! The compact form in which a node reports its conditions: 250 failed services must fit into one report.

use std::collections::BTreeMap;

use cygnet_traffic::hash::hash_of_name;
use serde::{Deserialize, Serialize};

use crate::types::report::ConditionsReport;

/// Maximum number of marks in a report, which take 7 KiB. Conditions beyond that may be announced by two nodes.
const MARKS_MAX: usize = 640;
/// A mark is a 32-bit number in hexadecimal: the key, and three bits for flags, of which one is used.
const DIGITS: usize = 8;
const SEEN: u32 = 1;
const FLAGS: u32 = 0b111;
/// A counter has three further flags in its lowest bits.
const WILL_END: u64 = 1;
const RELAYED: u64 = 2;
const ANNOUNCED: u64 = 4;
const COUNT_SHIFT: u32 = 3;

/// Identifies a condition on all nodes: a hash of its kind and subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Key(u32);

impl Key {
    pub(super) fn of(kind: &str, subject: &str) -> Self {
        Self((hash_of_name(&format!("{kind} {subject}")) >> 32) as u32 & !FLAGS)
    }
}

/// A node's relation to a condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mark {
    /// The node observes the condition, or has just done so and is still counting towards its alert.
    pub(super) seen: bool,
    /// One of the node's peers observes it.
    pub(super) relayed: bool,
    /// The node is able to announce its end.
    pub(super) will_end: bool,
    /// The node has announced this count itself.
    pub(super) announced: bool,
    /// Odd while the condition is open.
    pub(super) count: u64,
}

/// The marks of one node.
pub(super) type Marks = BTreeMap<Key, Mark>;

/// Encodes the first [`MARKS_MAX`] marks that are not empty.
pub(super) fn encode(marks: impl Iterator<Item = (Key, Mark)>) -> ConditionsReport {
    let encode = |(Key(key), Mark { seen, relayed, will_end, announced, count })| {
        let number = key | (u32::from(seen) * SEEN);
        let counter = (count << COUNT_SHIFT)
            | (u64::from(will_end) * WILL_END)
            | (u64::from(relayed) * RELAYED)
            | (u64::from(announced) * ANNOUNCED);
        (format!("{number:0DIGITS$x}"), counter)
    };
    let (marks, counters) =
        marks.filter(|(_, mark)| *mark != Mark::default()).take(MARKS_MAX).map(encode).unzip();
    ConditionsReport { marks, counters, ..ConditionsReport::default() }
}

/// Decodes another node's marks; `None` if they are malformed.
pub(super) fn decode(report: &ConditionsReport) -> Option<Marks> {
    let mark = |(digits, counter): (&[u8], u64)| {
        let number = u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
        let mark = Mark {
            seen: number & SEEN != 0,
            relayed: counter & RELAYED != 0,
            will_end: counter & WILL_END != 0,
            announced: counter & ANNOUNCED != 0,
            count: counter >> COUNT_SHIFT,
        };
        Some((Key(number & !FLAGS), mark))
    };
    report.marks.as_bytes().chunks(DIGITS).zip(report.counters.iter().copied()).map(mark).collect()
}

/// Another balancer's part in the announcing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Reports,
    /// The node restarts or is upgraded, and its last marks stand meanwhile.
    Expected,
    Absent,
}

/// The last mark of a peer for one condition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerMark {
    pub(super) id: u64,
    pub(super) standing: Standing,
    /// The peer announces before this node.
    pub(super) is_ahead: bool,
    /// The peer's marks are known. Otherwise `mark` is empty.
    pub(super) has_marks: bool,
    pub(super) mark: Mark,
}
