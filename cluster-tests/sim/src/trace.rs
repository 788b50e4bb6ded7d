//! The trace of a run, as a hash, and on demand as text.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::{Arguments, Write};

use cygnet_base::time::Time;

use crate::digest;

/// How often each named situation has occurred.
pub type Counts = BTreeMap<&'static str, u64>;

/// The record of a run. Features write to it through a shared reference to the world.
#[derive(Debug, Default)]
pub struct Trace {
    /// Covers the time and the node of each line, and details that get no line. Formatting would cost more than the run.
    hash: Cell<u64>,
    events: Cell<u64>,
    text: Option<RefCell<String>>,
    counts: RefCell<Counts>,
    /// The last value of each node's roles, by their topic.
    roles: BTreeMap<(u64, &'static str), u64>,
}

impl Trace {
    /// A record; with the text if `keep` is set.
    pub fn new(keep: bool) -> Self {
        Self { text: keep.then(RefCell::default), ..Self::default() }
    }

    /// Records an event; `node` 0 is no particular node.
    pub fn note(&self, now: Time, node: u64, what: Arguments<'_>) {
        self.mix(node, &[now.0]);
        digest::add(format_args!("{} {node} {what}", now.0));
        self.events.update(|events| events + 1);
        if let Some(text) = &self.text {
            let (seconds, micros) = (now.0 / 1_000_000_000, now.0 / 1_000 % 1_000_000);
            // Writing into a string cannot fail.
            let _ = writeln!(text.borrow_mut(), "{seconds:>3}.{micros:06} n{node} {what}");
        }
    }

    /// Hashes numbers that get no line (FNV-1a, over words).
    pub fn mix(&self, node: u64, numbers: &[u64]) {
        for number in std::iter::once(&node).chain(numbers) {
            self.hash.update(|hash| (hash ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23));
        }
    }

    /// Records a node's role if its `value` has changed.
    pub fn role(&mut self, now: Time, node: u64, topic: &'static str, value: u64, role: Arguments<'_>) {
        if self.roles.insert((node, topic), value) != Some(value) {
            self.note(now, node, format_args!("{topic}: {role}"));
        }
    }

    pub fn count(&self, what: &'static str) {
        *self.counts.borrow_mut().entry(what).or_default() += 1;
    }

    pub fn counts(&self) -> Counts {
        self.counts.borrow().clone()
    }

    /// Two runs with the same hash were the same.
    pub fn hash(&self) -> u64 {
        self.hash.get()
    }

    /// The number of lines.
    pub fn events(&self) -> u64 {
        self.events.get()
    }

    /// The text, if it was kept.
    pub fn text(&self) -> String {
        self.text.as_ref().map(|text| text.borrow().clone()).unwrap_or_default()
    }
}
