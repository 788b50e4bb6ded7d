//! Decides what happens to a request of a service that balances by request (`docs/reference/rules.md`).
//!
//! HTTP/1, HTTP/2 and `cygnet config explain` all call [`Rules::decide`]. It takes these steps, and the first that
//! refuses the request ends them:
//!
//! 1. the service's access list and request rate;
//! 2. the first rule that matches, which must be the same for all readings of the [`path`];
//! 3. the rule's request rate, and the client certificates, the access list and request rate of the service that it names;
//! 4. the passwords, after the rates so that guessing is limited too;
//! 5. the size of the body, and the rule's action.
//!
//! A decision borrows from the rules and from the worker's [`Scratch`], and allocates nothing.

pub(crate) mod bypass;
mod conditions;
mod content;
mod edits;
mod guards;
mod handling;
pub mod path;
mod request;
mod response;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::all_servers;
use cygnet_config::model::{ClientRate, Conditions, Http, HttpFile, Rule, Service, Template};
use cygnet_ha::time::Time;

use crate::access::{Permits, may_pass};
use crate::clients::Rates;
use crate::http::message::CheckedHeaders;
use conditions::{Matcher, Subject, Unavailable};
use content::page_in;
use guards::RateLimit;
use handling::{Body, Handling, Step};
use path::Reading;
use request::Variables;
use response::Responder;

pub use content::{Content, Page, SharedContent};
pub use edits::{HeaderEdits, ResponseEdits};
pub use request::{Request, Url, host_in};
pub use response::{Denial, LocalResponse};

/// How long a request waits before it checks again whether its password has been hashed.
const PASSWORD_POLL: Duration = Duration::from_millis(10);

/// A service that requests can be sent to.
pub trait Target: Sized {
    fn settings(&self) -> &Service;
    /// `None` unless the service balances by request.
    fn rules(&self) -> Option<&Rules<Self>>;
    /// Whether the client's certificate was verified as this service requires for the request's host.
    fn covers(&self, request: &Request<'_>) -> bool;
    /// The number of servers that can take new clients.
    fn usable_servers(&self, now: Time) -> usize;
}

/// Provides what the rules of one service refer to, and what outlives them.
pub trait Resources {
    fn file(&mut self, kind: HttpFile, path: &Path) -> SharedContent;
    fn acl(&self, name: &str) -> Arc<dyn Permits>;
    /// The counters for the `request_rate` of a rule, or of the service itself.
    fn rates(&mut self, rule: Option<&Rule>, rate: ClientRate) -> Arc<Rates>;
}

/// The buffers that a decision is written to. Each worker has one.
#[derive(Debug, Default)]
pub struct Scratch {
    path: Vec<u8>,
    out: Vec<u8>,
}

#[derive(Debug)]
pub enum Action<'a, T> {
    Forward(Forward<'a, T>),
    Respond(LocalResponse<'a>),
    /// The request's password is being hashed. Decide again after this time, with [`Request::is_resumed`].
    Wait(Duration),
}

/// How a request is sent to a server.
#[derive(Debug)]
pub struct Forward<'a, T> {
    /// The service whose servers get the request.
    pub service: &'a T,
    /// The new request target; `None` keeps the original bytes.
    pub target: Option<&'a [u8]>,
    /// Decides which of the request's headers are dropped.
    pub request_edits: &'a HeaderEdits,
    pub checked: &'a CheckedHeaders,
    /// The header lines that are added to the request.
    pub request_lines: &'a [u8],
    /// With `response_lines`, the input of [`ResponseEdits::prepare`].
    pub response_edits: &'a Arc<HeaderEdits>,
    pub response_lines: &'a [u8],
    /// The limit for a body without a length. A larger `Content-Length` has been refused.
    pub max_body: Option<u64>,
    /// The hash of the request, if the service selects its servers by one.
    pub hash: Option<u64>,
}

/// The compiled rules and HTTP settings of a service.
#[derive(Debug)]
pub struct Rules<T> {
    rules: Box<[(Matcher, Handling<T>)]>,
    /// For the requests that match no rule.
    default: Handling<T>,
    /// The headers that the conditions compare, and those that select a server.
    checked: CheckedHeaders,
    /// Whether a rule has a condition on the path. If none does, its meaning is the server's business.
    reads_path: bool,
    clients: Option<Arc<dyn Permits>>,
    rate: Option<RateLimit>,
    pages: Box<[(u16, SharedContent)]>,
    /// Whether a server of the service has `name_from_host`.
    pub sends_host: bool,
}

impl<T: Target> Rules<T> {
    /// Compiles the rules of a service. `targets` finds the services that they name.
    pub fn new(
        service: &Service,
        http: &Http,
        targets: impl Fn(&str) -> Option<T>,
        resources: &mut impl Resources,
    ) -> Self {
        let rules = service.rules.iter().map(|rule| {
            let target = rule.service.as_deref().and_then(&targets);
            (Matcher::new(rule, resources), Handling::new(rule, http, target, resources))
        });
        let rules: Box<[(Matcher, Handling<T>)]> = rules.collect();
        let conditions = service.rules.iter().flat_map(|rule| rule.unless.iter().chain([&rule.when]));
        let reads_path = conditions.clone().any(Conditions::has_path);
        let compared = conditions.flat_map(|when| &when.header).map(|header| header.name.as_str());
        let others =
            rules.iter().filter_map(|(_, handling)| handling.target.as_ref()?.settings().http.as_ref());
        let hashed = others.chain([http]).filter_map(|http| http.hash_header.as_deref());
        let checked = CheckedHeaders::new(compared.chain(hashed));
        Self {
            rules,
            checked,
            reads_path,
            sends_host: all_servers(service)
                .filter_map(|server| server.tls.as_ref())
                .any(|tls| tls.name_from_host),
            default: Handling::new(&Rule::default(), http, None, resources),
            clients: service.clients.as_deref().map(|name| resources.acl(name)),
            rate: http.request_rate.map(|rate| RateLimit { rate, counters: resources.rates(None, rate) }),
            pages: http
                .pages
                .iter()
                .map(|(status, path)| (*status, resources.file(HttpFile::Page, path)))
                .collect(),
        }
    }

    /// The operator's page for a status.
    #[must_use]
    pub fn page(&self, status: u16) -> Option<Page> {
        self.pages.iter().find(|(known, _)| *known == status).and_then(|(_, file)| page_in(file))
    }

    /// Whether a field is dropped from the trailer of a request that has matched the rule at `position`, or none.
    #[must_use]
    pub fn removes_trailer(&self, position: Option<usize>, name: &[u8]) -> bool {
        self.handling(position).request_edits.removes(name) || self.checked.contains(name)
    }

    fn handling(&self, position: Option<usize>) -> &Handling<T> {
        position.map_or(&self.default, |position| &self.rules[position].1)
    }

    /// Decides on a request to `own`, the service of these rules. Also returns the position of the rule that matched.
    pub fn decide<'a>(
        &'a self,
        own: &'a T,
        (request, url): (&Request<'_>, Url<'_>),
        scratch: &'a mut Scratch,
        now: Time,
    ) -> (Option<usize>, Action<'a, T>) {
        let matched = match self.admit(request, now) {
            Ok(()) => self.select(request, url, &mut scratch.path),
            Err(denial) => Err(denial),
        };
        let (position, prefix) = matched.ok().flatten().unzip();
        let handling = self.handling(position);
        let variables = Variables { request, url, rest: path::after(url.path, prefix.unwrap_or(0)) };
        let target = handling.target.as_ref().unwrap_or(own);
        let checked = matched.and_then(|_| check(handling, target, request, now));
        scratch.out.clear();
        let out = &mut scratch.out;
        let edits = handling.response_edits(request.tls.is_some());
        let responder = |out| Responder { edits, variables, out };
        let deny = |denial: Denial, out| {
            let status = denial.describe().0;
            let page = target.rules().and_then(|rules| rules.page(status)).or_else(|| self.page(status));
            responder(out).deny(denial, page, &own.settings().name)
        };
        let response = match (checked, &handling.step) {
            (Err(Denial::PasswordPending), _) => return (position, Action::Wait(PASSWORD_POLL)),
            // The choice of a server applies the access list again, and selects the abuse server.
            (Err(Denial::ClientDenied), _) if target.settings().abuse.is_some() => {
                return (
                    position,
                    Action::Forward(handling.forward(target, None, &self.checked, &variables, out)),
                );
            }
            (Err(denial), _) => deny(denial, out),
            (Ok(()), Step::Forward { rewrite }) => {
                return (
                    position,
                    Action::Forward(handling.forward(
                        target,
                        rewrite.as_deref(),
                        &self.checked,
                        &variables,
                        out,
                    )),
                );
            }
            (Ok(()), Step::Redirect { location, status }) => responder(out).redirect(location, *status),
            (Ok(()), Step::Health { servers }) => {
                responder(out).report_health(target.usable_servers(now) >= *servers)
            }
            (Ok(()), Step::Respond { status, body }) => match self.body(*status, body) {
                Some(page) => responder(out).respond(*status, page),
                None => deny(Denial::FileMissing, out),
            },
        };
        (position, Action::Respond(response))
    }

    /// Refuses a request before any rule, with the service's page and response headers.
    pub fn refuse<'a>(
        &self,
        denial: Denial,
        request: &Request<'_>,
        scratch: &'a mut Scratch,
    ) -> LocalResponse<'a> {
        let url = request.url().unwrap_or_default();
        self.responder((request, url), scratch).deny(denial, self.page(denial.describe().0), "")
    }

    /// Redirects a request before any rule, with the service's response headers.
    pub fn redirect<'a>(
        &self,
        location: &Template,
        request: (&Request<'_>, Url<'_>),
        scratch: &'a mut Scratch,
    ) -> LocalResponse<'a> {
        self.responder(request, scratch).redirect(location, None)
    }

    fn responder<'a, 'r>(
        &'r self,
        (request, url): (&'r Request<'r>, Url<'r>),
        scratch: &'a mut Scratch,
    ) -> Responder<'a, 'r> {
        scratch.out.clear();
        let edits = self.default.response_edits(request.tls.is_some());
        Responder { edits, variables: Variables { request, url, rest: url.path }, out: &mut scratch.out }
    }

    /// Applies the access list and the request rate of the service.
    fn admit(&self, request: &Request<'_>, now: Time) -> Result<(), Denial> {
        if !may_pass(self.clients.as_ref(), request.client) {
            return Err(Denial::ClientDenied);
        }
        guards::count(self.rate.as_ref(), request, now)
    }

    /// Finds the first rule that matches, and the length of the prefix that it matched, without a final slash.
    fn select(
        &self,
        request: &Request<'_>,
        url: Url<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Option<(usize, usize)>, Denial> {
        let first_match = |path: &[u8]| {
            let subject = Subject { request, host: url.name(), path };
            for (position, (matcher, _)) in self.rules.iter().enumerate() {
                if let Some(prefix) = matcher.find(&subject).map_err(|Unavailable| Denial::FileMissing)? {
                    return Ok(Some((position, prefix - usize::from(path[..prefix].ends_with(b"/")))));
                }
            }
            Ok(None)
        };
        if !self.reads_path || path::is_plain(url.path) {
            return first_match(url.path);
        }
        let [literal, normalised, parameters_first] = Reading::ALL.map(|reading| {
            reading.read(url.path, buffer);
            if path::has_dot_segment(buffer) { Err(Denial::DotSegment) } else { first_match(buffer) }
        });
        let (literal, others) = (literal?, [normalised?, parameters_first?]);
        let position = |found: &Option<(usize, usize)>| found.map(|(position, _)| position);
        let agree = others.iter().all(|other| position(other) == position(&literal));
        if agree { Ok(literal) } else { Err(Denial::AmbiguousPath) }
    }

    fn body(&self, status: u16, body: &Body) -> Option<Page> {
        match body {
            Body::Text(page) => Some(page.clone()),
            Body::File(file) => page_in(file),
            Body::Default(page) => self.page(status).or_else(|| Some(page.clone())),
        }
    }
}

/// Checks whether a request may take the action of its rule. `target` is the service that the rule leads to.
fn check<T: Target>(
    handling: &Handling<T>,
    target: &T,
    request: &Request<'_>,
    now: Time,
) -> Result<(), Denial> {
    let forwards = matches!(handling.step, Step::Forward { .. });
    let other = handling.target.as_ref().filter(|_| forwards).and_then(Target::rules);
    if other.is_some() && !target.covers(request) {
        return Err(Denial::OtherHandshake);
    }
    guards::count(handling.rate.as_ref(), request, now)?;
    other.map_or(Ok(()), |other| other.admit(request, now))?;
    guards::authenticate(handling.passwords.as_ref(), request)?;
    guards::authenticate(other.and_then(|other| other.default.passwords.as_ref()), request)?;
    if forwards && target.settings().servers.is_empty() && target.settings().emergency.is_none() {
        return Err(Denial::NoRule);
    }
    match request.content_length.zip(handling.max_body) {
        Some((length, max)) if forwards && length > max => Err(Denial::BodyTooLarge),
        _ => Ok(()),
    }
}
