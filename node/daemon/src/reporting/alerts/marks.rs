//! The compact form in which a node reports its conditions: 250 failed services must fit into one report.

use std::collections::BTreeMap;

use cygnet_traffic::hash::hash_of_name;
use serde::{Deserialize, Serialize};

/// Maximum number of marks in a report, which take 5 KiB. Conditions beyond that may be announced by two nodes.
const MARKS_MAX: usize = 640;
/// A mark is a 32-bit number in hexadecimal: the key, and three flags in the lowest bits.
const DIGITS: usize = 8;
const SEEN: u32 = 1;
const OWNED: u32 = 2;
const TAKEN: u32 = 4;
const FLAGS: u32 = SEEN | OWNED | TAKEN;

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
    /// The node owns the condition, and will announce its end.
    pub(super) owned: bool,
    /// The node has taken the condition over from an absent owner, and may have announced its end since.
    pub(super) taken: bool,
}

pub(super) type Marks = BTreeMap<Key, Mark>;

/// Encodes the first [`MARKS_MAX`] marks that have a flag.
pub(super) fn encode(marks: impl Iterator<Item = (Key, Mark)>) -> String {
    let number = |(Key(key), Mark { seen, owned, taken })| {
        key | (u32::from(seen) * SEEN) | (u32::from(owned) * OWNED) | (u32::from(taken) * TAKEN)
    };
    let numbers = marks.map(number).filter(|number| number & FLAGS != 0).take(MARKS_MAX);
    numbers.map(|number| format!("{number:0DIGITS$x}")).collect::<Vec<_>>().concat()
}

/// Decodes another node's marks; `None` if they are malformed.
pub(super) fn decode(text: &str) -> Option<Marks> {
    let mark = |digits: &[u8]| {
        let number = u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
        let has = |flag: u32| number & flag != 0;
        Some((Key(number & !FLAGS), Mark { seen: has(SEEN), owned: has(OWNED), taken: has(TAKEN) }))
    };
    text.as_bytes().chunks(DIGITS).map(mark).collect()
}
