//! Forward authentication: the request to the service that decides, and the meaning of its response.

use std::sync::Arc;

use bytes::Bytes;
use cygnet_config::model::{Auth, Forwarded, Template, Variable};

use super::edits::{HeaderEdits, Reserved, overrides_path};
use super::variables::Variables;
use super::{History, Output, Request};
use crate::http::message::{Field, fields};
use crate::http::section::name_of;
use crate::http::{lines, wildcard};

/// The client's headers that concern its body or its resource, and those that the proxy sets.
const WITHHELD: [&str; 6] = ["content-*", "if-*", "range", "trailer", "x-forwarded-*", "x-original-*"];

/// One `auth` setting, with the service that it names.
#[derive(Clone, Debug)]
pub(super) struct Authenticator<T> {
    pub(super) settings: Arc<Auth>,
    /// `None` if the plan lacks it.
    pub(super) service: Option<T>,
}

/// A request to an authentication service.
#[derive(Debug)]
pub struct Subrequest<'a, T> {
    pub service: &'a T,
    pub settings: &'a Arc<Auth>,
    /// A complete head, without a body.
    pub head: &'a [u8],
}

/// The response of an authentication service.
#[derive(Clone, Debug)]
pub struct AuthResponse {
    /// It counts only for equal settings, because the configuration may change while a request waits.
    pub settings: Arc<Auth>,
    /// 0 if there was no complete response.
    pub status: u16,
    /// The header lines, without those of the connection.
    pub lines: Vec<u8>,
    pub body: Bytes,
}

impl<T> Authenticator<T> {
    pub(super) fn response<'h>(&self, history: &'h History) -> Option<&'h AuthResponse> {
        history.auth.iter().find(|response| response.settings == self.settings)
    }

    /// Writes the head of the subrequest. `of_site` are the edits of the protected request, and `own` those of the service.
    pub(super) fn write_request(
        &self,
        variables: &Variables<'_>,
        reserved: &Reserved,
        [of_site, own]: [&HeaderEdits; 2],
        out: &mut Output,
    ) {
        let (Variables { request, url, .. }, Output { text: head, values }) = (variables, out);
        for part in ["GET ", &self.settings.path, " HTTP/1.1\r\n"] {
            head.extend_from_slice(part.as_bytes());
        }
        lines::append(b"Host", url.authority, head);
        let is_withheld = |name: &[u8]| {
            WITHHELD.iter().any(|pattern| wildcard::matches_any_spelling(pattern, name))
                || overrides_path(name)
                || reserved.filters(name, of_site, Forwarded::Replace, request.origin.is_proxied)
                || own.filters(name)
        };
        for field in fields(request.fields).filter(is_end_to_end) {
            if field.is("authorization") || field.is("cookie") || !is_withheld(field.name) {
                field.write(head);
            }
        }
        lines::append(b"X-Forwarded-Method", request.method, head);
        lines::append(b"X-Original-Method", request.method, head);
        lines::append(b"X-Forwarded-Host", url.authority, head);
        for (start, variable) in [
            ("X-Forwarded-Proto: ", Variable::Scheme),
            ("X-Forwarded-Uri: ", Variable::Uri),
            ("X-Forwarded-For: ", Variable::Client),
            ("X-Original-URL: ", Variable::Url),
        ] {
            head.extend_from_slice(start.as_bytes());
            variables.write(variable, head);
            head.extend_from_slice(b"\r\n");
        }
        own.expand(variables, values);
        own.apply_to_own(values, 0, head);
        head.extend_from_slice(b"\r\n");
    }
}

impl AuthResponse {
    /// A response that lets no request pass.
    #[must_use]
    pub fn failed(settings: Arc<Auth>) -> Self {
        Self { settings, status: 0, lines: Vec::new(), body: Bytes::new() }
    }

    #[must_use]
    pub fn permits(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Whether the service has decided against the request, and has not failed.
    pub(super) fn refuses(&self) -> bool {
        (300..500).contains(&self.status)
    }

    /// The page to which the client is redirected. A script could not use it, and gets the 401.
    pub(super) fn login(&self, request: &Request<'_>) -> Option<&Template> {
        self.settings.login.as_ref().filter(|_| self.status == 401 && lines::accepts_html(request.fields))
    }

    pub(super) fn header(&self, name: &str) -> Option<&[u8]> {
        lines::value(&self.lines, name)
    }

    /// Appends the lines that `headers` selects to a request's head, unless an edit replaces or removes them.
    pub(super) fn write_identity(&self, edits: &HeaderEdits, head: &mut Vec<u8>) {
        for field in fields(&self.lines).filter(|field| is_end_to_end(field) && !edits.removes(field.name)) {
            if self.settings.headers.iter().any(|pattern| wildcard::matches(pattern, field.name)) {
                field.write(head);
            }
        }
    }

    /// Appends the lines of a refusal for the client, except those that its sender adds.
    pub(super) fn write_refusal(&self, edits: &HeaderEdits, head: &mut Vec<u8>) {
        let is_added =
            |field: &Field<'_>| ["content-length", "date", "set-cookie"].iter().any(|name| field.is(name));
        fields(&self.lines)
            .filter(|field| !is_added(field) && !edits.filters(field.name))
            .for_each(|field| field.write(head));
    }

    /// Appends the cookies for the client, which renew its session. A shared cache must not pass them to others.
    pub fn write_cookies(&self, head: &mut Vec<u8>) {
        let start = head.len();
        fields(&self.lines).filter(|field| field.is("set-cookie")).for_each(|field| field.write(head));
        if head.len() > start {
            lines::append(b"Cache-Control", b"private", head);
        }
    }
}

/// Whether a field can be copied into another message.
fn is_end_to_end(field: &Field<'_>) -> bool {
    name_of(field.name).is_none() && !field.is_hop_by_hop()
}
