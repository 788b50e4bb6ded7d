//! Carries the edits of a response from the decision on its request to the arrival of its head.

use std::sync::Arc;

use super::layers::{Edits, Layers};
use crate::http::rules::PolicySet;
use crate::local_arc::LocalArc;

/// The changes to the response to one request, with their variables expanded.
#[derive(Clone, Copy, Debug)]
pub struct ExpandedEdits<'a> {
    pub(in crate::http::rules) layers: &'a Arc<Layers>,
    pub(in crate::http::rules) policies: PolicySet,
    pub values: &'a [u8],
}

impl<'a> ExpandedEdits<'a> {
    #[must_use]
    pub fn edits(self) -> Edits<'a> {
        self.layers.select(self.policies)
    }
}

/// Keeps [`ExpandedEdits`] until the response's head arrives. Reusing the value reuses its memory.
#[derive(Debug, Default)]
pub struct ResponseEdits {
    layers: Option<LocalArc<Layers>>,
    matched: PolicySet,
    active: PolicySet,
    values: Vec<u8>,
}

impl ResponseEdits {
    pub fn prepare(&mut self, expanded: ExpandedEdits<'_>) {
        self.layers = (!expanded.edits().is_empty()).then(|| LocalArc::new(expanded.layers));
        self.matched = expanded.policies;
        self.active = expanded.policies;
        expanded.values.clone_into(&mut self.values);
    }

    pub fn clear(&mut self) {
        self.layers = None;
    }

    /// Selects the edits for a server's head, and for the trailer that follows it.
    pub fn select(&mut self, status: u16, lines: &[u8]) {
        if let Some(edits) = self.edits() {
            self.active = edits.for_response(status, lines).active;
        }
    }

    /// Whether a server's header is passed on.
    #[must_use]
    pub fn keeps(&self, name: &[u8]) -> bool {
        self.edits().is_none_or(|edits| !edits.removes(name) && !edits.filters(name))
    }

    /// Whether an edit with the value `true` passes a server's header on.
    #[must_use]
    pub fn exempts(&self, name: &[u8]) -> bool {
        self.edits().is_some_and(|edits| edits.exempts(name)) && self.keeps(name)
    }

    #[must_use]
    pub fn removes_trailer(&self, name: &[u8]) -> bool {
        self.edits().is_some_and(|edits| edits.removes_trailer(name))
    }

    pub fn apply(&self, status: u16, head: &mut Vec<u8>) {
        if let Some(edits) = self.edits() {
            edits.apply(&self.values, status, head);
        }
    }

    pub fn apply_to_own(&self, status: u16, head: &mut Vec<u8>) {
        if let Some(edits) = self.edits() {
            edits.for_response(status, head).apply_to_own(&self.values, status, head);
        }
    }

    fn edits(&self) -> Option<Edits<'_>> {
        self.layers.as_ref().map(|layers| Edits { layers, matched: self.matched, active: self.active })
    }
}
