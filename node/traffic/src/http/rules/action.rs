//! The results of a decision on a request.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::Forwarded;

use super::edits::{Edits, ExpandedEdits, Reserved};
use super::{History, LocalResponse, PolicySet, RuleSet, Subrequest};
use crate::http::fastcgi::ScriptCall;
use crate::http::files::Wanted;
use crate::http::message::CheckedHeaders;
use crate::http::section::is_forwarding;

/// The rule and the policies that a request has matched.
#[derive(Clone, Copy, Debug, Default)]
pub struct Matched {
    /// The position of the rule.
    pub rule: Option<usize>,
    pub policies: PolicySet,
    /// The other rules whose logins it needs.
    pub restrictions: RuleSet,
}

#[derive(Debug)]
pub enum Action<'a, T> {
    Forward(Forward<'a, T>),
    Respond(LocalResponse<'a>),
    Serve(FileRequest, ExpandedEdits<'a>),
    /// Send this request, and decide again with its response in the [`History`].
    Authenticate(Subrequest<'a, T>),
    /// The request's password is being hashed, or a rate limit delays it. Decide again after this time.
    Wait(Duration),
}

/// A request for a static file, or for a script. The rules decide again with a script that is found, in [`History::script`].
#[derive(Debug)]
pub struct FileRequest {
    pub root: Arc<Path>,
    pub wanted: Wanted,
    /// Whether the rules decide again if there is no such file, with [`History::lacks_file`].
    pub has_servers: bool,
    /// The files that may be sent; `None` for all. For another one the rules decide again, with [`History::files`].
    pub permitted: Option<Vec<PathBuf>>,
}

/// How a request is sent to a server.
#[derive(Debug)]
pub struct Forward<'a, T> {
    /// The service whose servers get the request.
    pub service: &'a T,
    /// The new request target; `None` keeps the original bytes.
    pub target: Option<&'a [u8]>,
    pub request_edits: Edits<'a>,
    /// The expanded values of these edits.
    pub request_values: &'a [u8],
    pub checked: &'a CheckedHeaders,
    pub(super) reserved: &'a Reserved,
    pub(super) is_proxied: bool,
    pub forwarded: Forwarded,
    pub response: ExpandedEdits<'a>,
    /// The limit for a body without a length. A larger `Content-Length` has been refused.
    pub max_body: Option<u64>,
    /// Whether a body is read completely before a server is selected.
    pub buffers: bool,
    /// The hash of the request, if the service selects its servers by one.
    pub hash: Option<u64>,
    /// Set if the server gets FastCGI.
    pub script: Option<Box<ScriptCall<'a>>>,
}

impl<T> Forward<'_, T> {
    /// Whether a header is dropped, be it the client's or the proxy's own. A script has its client in its parameters, and
    /// would take `X-Forwarded-*` for the sign of a proxy that it has to trust.
    #[must_use]
    pub fn removes(&self, name: &[u8]) -> bool {
        let needs_none = self.script.is_some() && self.forwarded == Forwarded::Replace;
        self.request_edits.removes(name) || (needs_none && is_forwarding(name) && self.filters(name))
    }

    /// Whether the client's header is dropped because it is reserved, or matches a pattern.
    #[must_use]
    pub fn filters(&self, name: &[u8]) -> bool {
        self.reserved.filters(name, self.request_edits, self.forwarded, self.is_proxied)
    }

    /// Adds the user's identity to a head that lacks its empty line, and applies the edits.
    pub fn edit(&self, history: &History, head: &mut Vec<u8>) {
        for response in history.auth.iter().filter(|response| response.permits()) {
            response.write_identity(self.request_edits, head);
        }
        self.request_edits.apply(self.request_values, 0, head);
    }
}
