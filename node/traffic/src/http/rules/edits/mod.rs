//! Changes to the headers of requests and responses.
//!
//! The writer of a head leaves out the lines that [`Edits::removes`] or [`Edits::filters`]. The other changes
//! follow in their order. Their variables are expanded when the rules decide, which is long before a response arrives.

mod layers;
mod location;
mod reserved;
mod response;
mod step;

use cygnet_config::model::{Change, HeaderEdit, Http, Piece, Service, Template, TlsListen, Variable};

use crate::http::section::is_same_name;
use crate::http::wildcard;
pub use layers::Edits;
pub(super) use layers::{Layers, PolicyLayers};
pub(super) use location::Relocation;
pub(super) use reserved::{Reserved, overrides_path};
pub use response::{ExpandedEdits, ResponseEdits};
use step::Step;

const HSTS: &str = "Strict-Transport-Security";
/// The headers of `protect`. The last is only sent over TLS.
const PROTECTION: [(&str, &str); 4] = [
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "SAMEORIGIN"),
    ("Referrer-Policy", "strict-origin-when-cross-origin"),
    (HSTS, "max-age=31536000"),
];

/// The edit that announces HTTP/3, in place of what a server announces. It names the port of the request's host, because a
/// router in front may translate that.
///
/// Browsers present no client certificate over QUIC. So a service that requests one withdraws its earlier announcements.
pub(super) fn alt_svc(service: &Service) -> HeaderEdit {
    let text = |text: &str| Piece::Text(text.to_owned());
    let pieces = if service.tls.as_ref().is_some_and(TlsListen::verifies_clients) {
        vec![text("clear")]
    } else {
        vec![text("h3=\":"), Piece::Variable(Variable::Port), text("\"")]
    };
    HeaderEdit { name: "Alt-Svc".to_owned(), change: Change::Set(Template(pieces)), errors: true }
}

/// One layer of changes: those of a route, or those of a policy.
#[derive(Debug, Default)]
pub(super) struct HeaderEdits {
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

    fn is_empty(&self) -> bool {
        self.names.is_empty() && self.patterns.is_empty() && self.exempt.is_empty() && self.steps.is_empty()
    }

    /// Whether a header is dropped, be it the sender's or the proxy's own.
    fn removes(&self, name: &[u8]) -> bool {
        self.names.iter().any(|known| is_same_name(known.as_bytes(), name))
    }

    /// Whether a pattern drops the sender's header.
    fn filters(&self, name: &[u8]) -> bool {
        self.patterns.iter().any(|pattern| wildcard::matches_any_spelling(pattern, name))
            && !self.exempts(name)
    }

    fn exempts(&self, name: &[u8]) -> bool {
        self.exempt.iter().any(|pattern| wildcard::matches(pattern, name))
    }

    /// Whether an edit names this header, other than to keep it.
    fn changes(&self, name: &[u8]) -> bool {
        self.removes(name) || self.steps.iter().any(|step| is_same_name(step.name.as_bytes(), name))
    }

    /// Whether the edits of earlier layers to this header are void.
    fn overrides(&self, name: &[u8]) -> bool {
        self.removes(name) || self.exempt.iter().any(|known| is_same_name(known.as_bytes(), name))
    }
}

fn is_same_header(one: &HeaderEdit, other: &HeaderEdit) -> bool {
    if one.is_pattern() || other.is_pattern() {
        return one.name.eq_ignore_ascii_case(&other.name);
    }
    is_same_name(one.name.as_bytes(), other.name.as_bytes())
}
