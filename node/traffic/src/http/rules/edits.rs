//! Changes to the headers of requests and responses.

use std::sync::Arc;

use cygnet_config::model::{HeaderEdit, Http, Piece, Template, Variable};

use super::request::Variables;
use crate::http::section::is_same_name;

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
    names: Box<[Box<[u8]>]>,
    /// The new lines that have no variables.
    fixed: Box<[u8]>,
    /// The new headers that have variables.
    variable: Box<[(String, Template)]>,
    /// The lines that are added unless the message has a header of their name; at most those of [`PROTECTION`].
    defaults: Box<[(&'static str, String)]>,
}

impl HeaderEdits {
    /// Merges lists of edits. Of several edits to one header, the last counts.
    pub(super) fn new<'e>(edits: impl IntoIterator<Item = &'e HeaderEdit>) -> Self {
        let mut merged: Vec<&HeaderEdit> = Vec::new();
        for edit in edits {
            merged.retain(|earlier| !is_same_name(earlier.name.as_bytes(), edit.name.as_bytes()));
            merged.push(edit);
        }
        let (mut fixed, mut variable) = (Vec::new(), Vec::new());
        for (name, value) in merged.iter().filter_map(|edit| Some((&edit.name, edit.value.as_ref()?))) {
            match value.0.as_slice() {
                [Piece::Text(text)] => fixed.extend(format!("{name}: {text}\r\n").bytes()),
                _ => variable.push((name.clone(), value.clone())),
            }
        }
        let names = merged.iter().map(|edit| edit.name.as_bytes().into()).collect();
        Self { names, fixed: fixed.into(), variable: variable.into(), defaults: Box::default() }
    }

    /// Adds the headers of `protect` and `hsts` of these services, unless an edit names them.
    pub(super) fn with_defaults(self, services: &[&Http], is_tls: bool) -> Self {
        let protects = services.iter().any(|http| http.protect);
        let hsts = services.iter().find_map(|http| http.hsts.as_deref());
        let defaults = PROTECTION.into_iter().filter_map(|(name, usual)| {
            let value = hsts.filter(|_| name == HSTS).or(protects.then_some(usual))?;
            let applies = (is_tls || name != HSTS) && !self.removes(name.as_bytes());
            applies.then(|| (name, format!("{name}: {value}\r\n")))
        });
        Self { defaults: defaults.collect(), ..self }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.defaults.is_empty()
    }

    /// Whether the message's own header of this name is dropped.
    #[must_use]
    pub fn removes(&self, name: &[u8]) -> bool {
        self.names.iter().any(|known| is_same_name(known, name))
    }

    /// The names of the headers that are removed or replaced.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.names.iter().map(AsRef::as_ref)
    }

    /// Appends the lines that have variables. A line about the client's certificate is left out if there is none.
    pub(super) fn write_variable(&self, variables: &Variables<'_>, out: &mut Vec<u8>) {
        let has_certificate = variables.request.tls.is_some_and(|tls| tls.certificate.is_some());
        for (name, value) in &self.variable {
            if has_certificate || !value.variables().any(Variable::needs_certificate) {
                out.extend_from_slice(name.as_bytes());
                out.extend_from_slice(b": ");
                variables.expand(value, out);
                // An empty variable may leave a space at the end, which HTTP/2 forbids.
                out.truncate(out.trim_ascii_end().len());
                out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// Appends the other lines. Bit n of `present` says that the message has the header of the nth default.
    pub(super) fn write_fixed(&self, present: u8, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.fixed);
        for (nth, (_, line)) in self.defaults.iter().enumerate() {
            if present & (1 << nth) == 0 {
                out.extend_from_slice(line.as_bytes());
            }
        }
    }
}

/// The changes to the response to one request, kept until its head arrives. Reusing the value reuses its memory.
#[derive(Debug, Default)]
pub struct ResponseEdits {
    edits: Option<Arc<HeaderEdits>>,
    /// The lines with variables, expanded.
    lines: Vec<u8>,
    /// The defaults that the response has itself, one bit for each.
    present: u8,
}

impl ResponseEdits {
    /// Takes the edits of a [`Forward`](super::Forward).
    pub fn prepare(&mut self, edits: &Arc<HeaderEdits>, lines: &[u8]) {
        self.edits = (!edits.is_empty()).then(|| Arc::clone(edits));
        self.lines.clear();
        self.lines.extend_from_slice(lines);
        self.present = 0;
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.edits.is_none()
    }

    /// Notes a header of the response, and returns whether it is passed on.
    pub fn keeps(&mut self, name: &[u8]) -> bool {
        let Some(edits) = &self.edits else { return true };
        let default =
            edits.defaults.iter().position(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
        self.present |= default.map_or(0, |nth| 1 << nth);
        !edits.removes(name)
    }

    /// Whether a field is dropped from an interim response.
    #[must_use]
    pub fn removes(&self, name: &[u8]) -> bool {
        self.edits.as_ref().is_some_and(|edits| edits.removes(name))
    }

    /// Whether a field is dropped from the trailer, where it could override the line that the head has got.
    #[must_use]
    pub fn removes_trailer(&self, name: &[u8]) -> bool {
        self.edits.as_ref().is_some_and(|edits| {
            edits.removes(name)
                || edits.defaults.iter().any(|(known, _)| is_same_name(known.as_bytes(), name))
        })
    }

    /// Appends the new lines, after [`Self::keeps`] has seen all headers.
    pub fn write(&self, out: &mut Vec<u8>) {
        if let Some(edits) = &self.edits {
            edits.write_fixed(self.present, out);
            out.extend_from_slice(&self.lines);
        }
    }
}
