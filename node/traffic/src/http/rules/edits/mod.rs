//! Changes to the headers of requests and responses.
//!
//! The writer of a head leaves out the lines that [`HeaderEdits::removes`] or [`HeaderEdits::filters`]. The other changes
//! follow in their order. Their variables are expanded when the rules decide, which is long before a response arrives.

mod location;
mod reserved;
mod step;

use std::sync::Arc;

use cygnet_config::model::{Change, HeaderEdit, Http};

use super::variables::Variables;
use crate::http::section::is_same_name;
use crate::http::{lines, wildcard};
use crate::local_arc::LocalArc;
pub(super) use location::Relocation;
pub(super) use reserved::{Reserved, overrides_path};
use step::Step;

const HSTS: &str = "Strict-Transport-Security";
/// The headers of `protect`. The last is only sent over TLS.
const PROTECTION: [(&str, &str); 4] = [
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "SAMEORIGIN"),
    ("Referrer-Policy", "strict-origin-when-cross-origin"),
    (HSTS, "max-age=31536000"),
];

/// The changes to the headers of one message.
#[derive(Debug, Default)]
pub struct HeaderEdits {
    /// The names of the headers that are removed or replaced.
    names: Vec<String>,
    /// The patterns of the sender's headers that are removed.
    patterns: Vec<String>,
    /// The names and patterns that are exempt from those.
    exempt: Vec<String>,
    steps: Vec<Step>,
}

impl HeaderEdits {
    /// Merges lists of edits. One that sets, removes or keeps a header cancels the earlier ones of that header.
    pub(super) fn new<'e>(edits: impl IntoIterator<Item = &'e HeaderEdit>) -> Self {
        let is_final = |edit: &HeaderEdit| {
            edit.errors && matches!(edit.change, Change::Remove | Change::Keep | Change::Set(_))
        };
        let mut merged: Vec<&HeaderEdit> = Vec::new();
        for edit in edits {
            // A site and the target of its rule may have inherited the same edit.
            merged.retain(|earlier| *earlier != edit && !(is_final(edit) && is_same_header(earlier, edit)));
            merged.push(edit);
        }
        let mut all = Self::default();
        for edit in merged {
            match edit.change {
                Change::Keep => all.exempt.push(edit.name.clone()),
                _ if edit.is_pattern() => all.patterns.push(edit.name.clone()),
                _ if is_final(edit) => all.names.push(edit.name.clone()),
                _ => {}
            }
            all.steps.extend(Step::of_edit(edit));
        }
        all
    }

    /// Adds the headers of `protect` and `hsts` of these services, unless an edit replaces or removes them.
    pub(super) fn with_defaults(mut self, services: &[&Http], is_tls: bool) -> Self {
        let protects = services.iter().any(|http| http.protect);
        let hsts = services.iter().find_map(|http| http.hsts.as_deref());
        for (name, usual) in PROTECTION {
            let value = hsts.filter(|_| name == HSTS).or(protects.then_some(usual));
            let applies = (is_tls || name != HSTS) && !self.removes(name.as_bytes());
            self.steps.extend(value.filter(|_| applies).map(|value| Step::of_default(name, value)));
        }
        self
    }

    /// Adds the repair of `Location`, unless an edit sets, removes or keeps that header.
    pub(super) fn with_relocation(mut self, relocation: Option<Relocation>) -> Self {
        let applies = !self.removes(b"location") && !self.exempts(b"location");
        self.steps.extend(relocation.filter(|_| applies).map(Step::of_relocation));
        self
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.patterns.is_empty() && self.steps.is_empty()
    }

    /// Whether a header is dropped, be it the sender's or the proxy's own.
    #[must_use]
    pub fn removes(&self, name: &[u8]) -> bool {
        self.names.iter().any(|known| is_same_name(known.as_bytes(), name))
    }

    /// Whether a pattern drops the sender's header.
    #[must_use]
    pub fn filters(&self, name: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| wildcard::matches_any_spelling(pattern, name))
            && !self.exempts(name)
    }

    fn exempts(&self, name: &[u8]) -> bool {
        self.exempt.iter().any(|pattern| wildcard::matches(pattern, name))
    }

    /// Whether a field is dropped from the trailer, where it could override a line of the head.
    #[must_use]
    pub fn removes_trailer(&self, name: &[u8]) -> bool {
        self.removes(name)
            || self.filters(name)
            || self.steps.iter().any(|step| is_same_name(step.name.as_bytes(), name))
    }

    /// Appends the values of the steps, one line for each.
    pub(super) fn expand(&self, variables: &Variables<'_>, out: &mut Vec<u8>) {
        for step in &self.steps {
            step.expand(variables, out);
            out.push(b'\n');
        }
    }

    /// Changes a head that lacks its empty line. `status` is 0 for a request.
    pub fn apply(&self, values: &[u8], status: u16, head: &mut Vec<u8>) {
        self.steps_with(values).for_each(|(step, value)| step.apply(value, status, head));
    }

    /// Like [`Self::apply`], for a response of the proxy itself, from which nothing has been left out yet.
    pub(super) fn apply_to_own(&self, values: &[u8], status: u16, head: &mut Vec<u8>) {
        if !self.names.is_empty() {
            lines::remove(head, |name| self.removes(name));
        }
        self.apply(values, status, head);
    }

    /// The changes as `Name: value`, and the removals as `-Name`.
    #[must_use]
    pub fn describe(&self, values: &[u8]) -> Vec<String> {
        let mut all: Vec<String> =
            self.steps_with(values).filter_map(|(step, value)| step.describe(value)).collect();
        for name in self.names.iter().chain(&self.patterns) {
            if !all.iter().any(|line| line.starts_with(&format!("{name}:"))) {
                all.push(format!("-{name}"));
            }
        }
        all
    }

    fn steps_with<'a>(&'a self, values: &'a [u8]) -> impl Iterator<Item = (&'a Step, &'a [u8])> {
        self.steps.iter().zip(values.split(|byte| *byte == b'\n'))
    }
}

fn is_same_header(one: &HeaderEdit, other: &HeaderEdit) -> bool {
    if one.is_pattern() || other.is_pattern() {
        return one.name.eq_ignore_ascii_case(&other.name);
    }
    is_same_name(one.name.as_bytes(), other.name.as_bytes())
}

/// The changes to the response to one request, with their variables expanded.
#[derive(Clone, Copy, Debug)]
pub struct ExpandedEdits<'a> {
    pub edits: &'a Arc<HeaderEdits>,
    pub values: &'a [u8],
}

/// Keeps [`ExpandedEdits`] until the response's head arrives. Reusing the value reuses its memory.
#[derive(Debug, Default)]
pub struct ResponseEdits {
    edits: Option<LocalArc<HeaderEdits>>,
    values: Vec<u8>,
}

impl ResponseEdits {
    pub fn prepare(&mut self, ExpandedEdits { edits, values }: ExpandedEdits<'_>) {
        self.edits = (!edits.is_empty()).then(|| LocalArc::new(edits));
        values.clone_into(&mut self.values);
    }

    pub fn clear(&mut self) {
        self.edits = None;
    }

    /// Whether a server's header is passed on.
    #[must_use]
    pub fn keeps(&self, name: &[u8]) -> bool {
        self.edits.as_ref().is_none_or(|edits| !edits.removes(name) && !edits.filters(name))
    }

    #[must_use]
    pub fn removes_trailer(&self, name: &[u8]) -> bool {
        self.edits.as_ref().is_some_and(|edits| edits.removes_trailer(name))
    }

    pub fn apply(&self, status: u16, head: &mut Vec<u8>) {
        if let Some(edits) = &self.edits {
            edits.apply(&self.values, status, head);
        }
    }

    pub fn apply_to_own(&self, status: u16, head: &mut Vec<u8>) {
        if let Some(edits) = &self.edits {
            edits.apply_to_own(&self.values, status, head);
        }
    }
}
