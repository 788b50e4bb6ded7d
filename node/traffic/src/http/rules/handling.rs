//! What happens to the requests of one rule, with the settings of its service and of its target merged in.

use std::sync::Arc;

use cygnet_config::model::{Algorithm, BasicAuth, HashOf, Http, HttpFile, Rule, Service, Template, Variable};
use http::StatusCode;

use super::content::{PLAIN_TEXT, Page, SharedContent};
use super::edits::HeaderEdits;
use super::guards::RateLimit;
use super::request::Variables;
use super::{Forward, Resources, Target};
use crate::hash::hash_of_bytes;
use crate::http::message::CheckedHeaders;

#[derive(Debug)]
pub(super) struct Handling<T> {
    /// The service that the rule names, instead of its own.
    pub(super) target: Option<T>,
    /// The limit of the rule alone.
    pub(super) rate: Option<RateLimit>,
    pub(super) passwords: Option<SharedContent>,
    pub(super) max_body: Option<u64>,
    pub(super) request_edits: HeaderEdits,
    /// Without and with TLS.
    response_edits: [Arc<HeaderEdits>; 2],
    pub(super) step: Step,
}

/// The action of a rule.
#[derive(Debug)]
pub(super) enum Step {
    Forward { rewrite: Option<String> },
    Redirect { location: Template, status: Option<u16> },
    Respond { status: u16, body: Body },
    Health { servers: usize },
}

/// The body of a fixed response.
#[derive(Debug)]
pub(super) enum Body {
    Text(Page),
    File(SharedContent),
    /// The service's page for the status, or else this one.
    Default(Page),
}

impl<T: Target> Handling<T> {
    /// `http` has the settings of the rule's own service.
    pub(super) fn new(rule: &Rule, http: &Http, target: Option<T>, resources: &mut impl Resources) -> Self {
        let of_target = target.as_ref().and_then(|target| target.settings().http.as_ref());
        let services: Vec<&Http> =
            std::iter::once(http).chain(of_target.filter(|_| rule.health.is_none())).collect();
        let request_edits =
            services.iter().flat_map(|http| &http.request_headers).chain(&rule.request_headers);
        let response_edits = [false, true].map(|is_tls| {
            let edits = services.iter().flat_map(|http| &http.response_headers).chain(&rule.response_headers);
            Arc::new(HeaderEdits::new(edits).with_defaults(&services, is_tls))
        });
        let passwords = match &rule.basic_auth {
            Some(BasicAuth::Off) => None,
            Some(BasicAuth::File(path)) => Some(path),
            None => http.basic_auth.as_ref(),
        };
        let max_body = rule.max_body.or_else(|| services.iter().filter_map(|http| http.max_body).min());
        Self {
            rate: rule
                .request_rate
                .map(|rate| RateLimit { rate, counters: resources.rates(Some(rule), rate) }),
            passwords: passwords.map(|path| resources.file(HttpFile::Passwords, path)),
            max_body: max_body.map(|size| size.0),
            request_edits: HeaderEdits::new(request_edits),
            response_edits,
            step: Step::new(rule, resources),
            target,
        }
    }

    pub(super) fn response_edits(&self, is_tls: bool) -> &Arc<HeaderEdits> {
        &self.response_edits[usize::from(is_tls)]
    }

    /// Writes the changes to a request for `service` into `out`, which is empty.
    pub(super) fn forward<'a>(
        &'a self,
        service: &'a T,
        rewrite: Option<&str>,
        checked: &'a CheckedHeaders,
        variables: &Variables<'_>,
        out: &'a mut Vec<u8>,
    ) -> Forward<'a, T> {
        let request = variables.request;
        if let Some(rewrite) = rewrite {
            out.extend_from_slice(rewrite.as_bytes());
            variables.write(Variable::Rest, out);
        } else if !matches!(request.target, [b'/' | b'*', ..]) && !request.host.is_empty() {
            // The host in an absolute target would override an edited `Host`.
            variables.write(Variable::Uri, out);
        }
        let target = out.len();
        self.request_edits.write_fixed(0, out);
        self.request_edits.write_variable(variables, out);
        let request_lines = out.len();
        let response_edits = self.response_edits(request.tls.is_some());
        response_edits.write_variable(variables, out);
        let out: &'a [u8] = out;
        Forward {
            service,
            target: (target > 0).then(|| &out[..target]),
            request_edits: &self.request_edits,
            checked,
            request_lines: &out[target..request_lines],
            response_edits,
            response_lines: &out[request_lines..],
            max_body: self.max_body,
            hash: hash(service.settings(), variables),
        }
    }
}

/// The hash by which a service selects the server for a request; `None` if it has another algorithm, or the header is missing.
fn hash(service: &Service, Variables { request, url, .. }: &Variables<'_>) -> Option<u64> {
    let Algorithm::RequestHash(of) = service.algorithm else { return None };
    Some(match of {
        HashOf::Path => hash_of_bytes(url.path),
        HashOf::Uri => hash_of_bytes(url.path.iter().chain(url.query)),
        HashOf::Header => {
            let name = service.http.as_ref()?.hash_header.as_ref()?;
            hash_of_bytes(request.header(name.as_bytes()).next()?)
        }
    })
}

impl Step {
    fn new(rule: &Rule, resources: &mut impl Resources) -> Self {
        match (&rule.redirect, rule.respond, rule.health) {
            (Some(location), ..) => Self::Redirect { location: location.clone(), status: rule.status },
            (_, Some(status), _) => Self::Respond { status, body: Body::new(rule, status, resources) },
            (.., Some(servers)) => Self::Health { servers: servers as usize },
            _ => Self::Forward { rewrite: rule.rewrite.clone() },
        }
    }
}

impl Body {
    fn new(rule: &Rule, status: u16, resources: &mut impl Resources) -> Self {
        let page = |text: String| Page { content_type: PLAIN_TEXT, body: text.into() };
        match (&rule.text, &rule.file) {
            (Some(text), _) => Self::Text(page(text.clone())),
            (_, Some(path)) => Self::File(resources.file(HttpFile::Page, path)),
            _ => {
                let phrase = StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason());
                let line = phrase.filter(|_| status >= 400).map(|phrase| format!("{phrase}\n"));
                Self::Default(page(line.unwrap_or_default()))
            }
        }
    }
}
