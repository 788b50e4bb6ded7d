//! Decides what happens to a request of a service that balances by request (`docs/reference/rules.md`).
//!
//! HTTP/1, HTTP/2 and `cygnet config explain` all call [`Rules::decide`]. It takes these steps, and the first that
//! refuses the request ends them:
//!
//! 1. the service's access list, request rate and `refuse_trace`;
//! 2. the first rule that matches, which must be the same for all readings of the [`path`] if it guards anything;
//! 3. the policies and the restrictions of other rules that match a path that the request reaches, and the
//!    clients that they admit;
//! 4. the rule's request rate, and the client certificates, the access list and request rate of the service that it names;
//! 5. the request rates of the policies, which may delay the request;
//! 6. the passwords, after the rates so that guessing is limited too;
//! 7. the size of the body;
//! 8. the authentication services;
//! 9. the rule's action.
//!
//! A step that has to wait returns its [`Action`], and the request is decided again with the result in its [`History`].
//! A decision borrows from the rules and from the worker's [`Scratch`]. Only captures, files, encoded values and counts of
//! servers allocate.

mod action;
mod authentication;
mod conditions;
mod content;
mod edits;
mod guards;
mod handling;
mod history;
pub(crate) mod lint;
mod listing;
mod login;
mod mounts;
pub mod path;
mod permission;
mod policies;
mod policy_set;
mod proxies;
mod reach;
mod request;
mod response;
mod restrictions;
mod rewrite;
mod rule_set;
mod script_call;
mod server_counts;
mod variables;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::literals::Stem;
use cygnet_config::model::{ClientRate, Compress, Http, HttpFile, Lookup, Rule, Selector, Service, Template};
use cygnet_config::{PathIndex, all_servers};
use ipnet::IpNet;

pub use action::{Action, FileRequest, Forward, Matched};
pub use authentication::{AuthResponse, Subrequest};
use conditions::{Matcher, Subject};
use content::page_in;
pub use content::{Content, Page, SharedContent};
pub use edits::{Edits, ExpandedEdits, ResponseEdits};
use edits::{PolicyLayers, Reserved};
pub use guards::Owner;
use guards::RateLimit;
use handling::{Body, Handling, Step};
pub use history::History;
pub use listing::{Listed, Viewer};
pub use login::Login;
use mounts::Mount;
use path::Reading;
use policies::Policies;
pub use policy_set::PolicySet;
use proxies::TrustedProxies;
use reach::Reach;
pub use request::{Origin, Request, Url, host_in};
use response::Responder;
pub use response::{Denial, LocalResponse};
pub use restrictions::reaching_other_routes;
use restrictions::{Held, Restrictions, Search};
pub use rule_set::RuleSet;
pub use server_counts::ServerGroup;
use variables::Variables;

use crate::access::{Permits, may_pass};
use crate::clients::Rates;
use crate::http::files::Downloads;
use crate::http::message::CheckedHeaders;

/// How long a request waits before it checks again whether its password has been hashed.
const PASSWORD_POLL: Duration = Duration::from_millis(10);
/// How long a request waits for that in all. The thread computes some 500 hashes of `cygnet access password` meanwhile.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(30);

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
    /// The servers of the named service, or of the own one. `None` if there are none to count, as for findings.
    fn servers(&self, service: Option<&str>) -> Option<Box<dyn ServerGroup>>;
    /// The counters for the `request_rate` of a rule, or of the service itself.
    fn rates(&mut self, rule: Option<&Rule>, rate: ClientRate) -> Arc<Rates>;
    /// The same for the policy at this position.
    fn policy_rates(&mut self, position: usize, rate: ClientRate) -> Arc<Rates>;
}

/// The buffers that a decision is written to. Each worker has one.
#[derive(Debug, Default)]
pub struct Scratch {
    path: Vec<u8>,
    out: Output,
}

#[derive(Debug, Default)]
struct Output {
    /// A request target or header lines.
    text: Vec<u8>,
    /// The expanded values of edits.
    values: Vec<u8>,
}

impl Output {
    fn clear(&mut self) {
        self.text.clear();
        self.values.clear();
    }
}

/// The compiled rules and HTTP settings of a service.
#[derive(Debug)]
pub struct Rules<T> {
    rules: Box<[(Matcher, Handling<T>)]>,
    index: PathIndex,
    /// For the requests that match no rule.
    default: Handling<T>,
    policies: Option<Box<Policies<T>>>,
    restrictions: Option<Box<Restrictions>>,
    /// The directories that rules publish under paths which a policy or a rule restricts.
    mounts: Box<[Mount]>,
    /// Their distinct names, if there are any.
    restricted_roots: Option<Arc<[PathBuf]>>,
    /// The headers that the conditions compare, and those that select a server.
    checked: CheckedHeaders,
    reserved: Reserved,
    proxies: Option<Box<TrustedProxies>>,
    /// Whether a condition, a file or a login depends on the path. Otherwise its meaning is the server's business.
    reads_path: bool,
    /// A path that repeated slashes make ambiguous loses them, unless it would then select one of these rules.
    refuse_merged: BTreeSet<usize>,
    refuses_trace: bool,
    /// Whether a rule runs scripts on the service's own servers, which then take no HTTP.
    has_fastcgi_servers: bool,
    rate_status: u16,
    clients: Option<Arc<dyn Permits>>,
    rate: Option<RateLimit>,
    pages: Box<[(u16, SharedContent)]>,
    /// Whether a server of the service has `name_from_host`.
    pub sends_host: bool,
    pub downloads: Option<Box<Downloads>>,
}

impl<T: Target> Rules<T> {
    /// Compiles the rules of a service. `targets` finds the services that they name.
    pub fn new(
        service: &Service,
        http: &Http,
        targets: impl Fn(&str) -> Option<T>,
        resources: &mut impl Resources,
    ) -> Self {
        let layers = PolicyLayers::new(&service.policies);
        let rules = service.rules.iter().map(|rule| {
            (
                Matcher::new(rule.selector(), resources),
                Handling::new(rule, (service, http), &layers, &targets, resources),
            )
        });
        let rules: Box<[(Matcher, Handling<T>)]> = rules.collect();
        let others = || rules.iter().filter_map(|(_, handling)| Some(handling.target.as_ref()?.settings()));
        let settings: Vec<&Http> = others().filter_map(|other| other.http.as_ref()).chain([http]).collect();
        let conditions = service.selectors().flat_map(Selector::conditions);
        let reads_path = service.rules.iter().any(|rule| rule.selector().has_path())
            || service.rules.iter().any(|rule| rule.has_directory() || rule.own_auth().is_some())
            || settings.iter().any(|http| http.auth.is_some());
        let compared = conditions.flat_map(|when| &when.header).map(|header| header.name.as_str());
        let hashed = settings
            .iter()
            .flat_map(|http| &http.hash_header)
            .flat_map(|hashed| hashed.names(Lookup::Header));
        let checked = CheckedHeaders::new(compared.chain(hashed));
        let reserved = Reserved::new(service, &settings, others().any(|other| other.clients.is_some()));
        let restrictions = Restrictions::new(service, &rules).map(Box::new);
        let of_policies = service.policies.iter().filter(|policy| policies::names_paths(policy));
        let mut stems: Vec<Stem> = of_policies.map(|policy| Stem::of(&policy.when)).collect();
        stems.extend(restrictions.iter().flat_map(|restrictions| restrictions.stems(&service.rules)));
        let mounts = Mount::all(service, &stems, resources);
        let roots: BTreeSet<&PathBuf> = mounts.iter().map(|mount| &mount.directory).collect();
        let restricted_roots = (!roots.is_empty()).then(|| roots.into_iter().cloned().collect());
        Self {
            restrictions,
            mounts,
            restricted_roots,
            reserved,
            proxies: TrustedProxies::new(http, resources).map(Box::new),
            rules,
            index: PathIndex::new(service.rules.iter().map(|rule| &rule.when).enumerate()),
            checked,
            reads_path,
            refuse_merged: (0..service.rules.len())
                .filter(|at| !http.merge_slashes && restricts_path(&service.rules[*at]))
                .collect(),
            refuses_trace: http.refuse_trace,
            has_fastcgi_servers: service
                .rules
                .iter()
                .any(|rule| rule.runs_scripts() && rule.service.is_none()),
            rate_status: http.rate_status,
            downloads: Downloads::of(http).map(Box::new),
            policies: Policies::new(service, &targets, resources).map(Box::new),
            sends_host: all_servers(service)
                .filter_map(|server| server.tls.as_ref())
                .any(|tls| tls.name_from_host),
            default: Handling::new(&Rule::default(), (service, http), &layers, &targets, resources),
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

    /// Whether a field is dropped from the trailer of a request.
    #[must_use]
    pub fn removes_trailer(&self, matched: Matched, name: &[u8]) -> bool {
        let Handling { request_edits, forwarded, .. } = self.handling(matched.rule);
        let request_edits = request_edits.select(matched.policies);
        request_edits.removes_trailer(name)
            || self.checked.contains(name)
            || self.reserved.filters(name, request_edits, *forwarded, false)
    }

    /// The responses that are compressed under the rule at `position`, or under none.
    #[must_use]
    pub fn compress(&self, position: Option<usize>) -> Option<&Arc<Compress>> {
        self.handling(position).compress.as_ref()
    }

    /// Whether responses are buffered under the rule at `position`, or under none.
    #[must_use]
    pub fn buffers_responses(&self, position: Option<usize>) -> bool {
        self.handling(position).buffers_responses
    }

    /// The limit for the body of a request, and the position of the policy that sets it.
    #[must_use]
    pub fn body_limit(&self, matched: Matched) -> Option<(u64, Option<usize>)> {
        let policies = self.policies.as_ref();
        let max =
            self.handling(matched.rule).max_body(policies.and_then(|it| it.max_body(matched.policies)))?;
        Some((max, policies.and_then(|it| it.with_max_body(matched.policies, max))))
    }

    /// The clients in `network` that have reached a `request_rate`, each with that limit.
    #[must_use]
    pub fn limited(&self, network: IpNet, now: Time) -> Vec<(Owner, ClientRate, IpAddr)> {
        let of_rules =
            self.rules.iter().enumerate().map(|(at, (_, handling))| (Owner::Rule(at), &handling.rate));
        let mut found = Vec::new();
        for (owner, limit) in of_rules.chain([(Owner::Service, &self.rate)]) {
            if let Some(RateLimit { rate, counters }) = limit {
                found.extend(
                    counters.exhausted(network, *rate, now).into_iter().map(|client| (owner, *rate, client)),
                );
            }
        }
        found.extend(self.policies.iter().flat_map(|policies| policies.limited(network, now)));
        found
    }

    /// The client of a request, which a trusted proxy may have named.
    ///
    /// # Errors
    /// The client is unknown.
    pub fn origin(&self, request: &Request<'_>) -> Result<Origin, Denial> {
        self.proxies.as_ref().map_or(Ok(request.origin), |proxies| proxies.origin(request))
    }

    /// Passes on the lists that make up `trusted_proxies`.
    pub fn for_each_proxy_list(&self, visit: impl FnMut(&dyn Permits)) {
        if let Some(proxies) = &self.proxies {
            proxies.set().for_each_list(visit);
        }
    }

    fn handling(&self, position: Option<usize>) -> &Handling<T> {
        position.map_or(&self.default, |position| &self.rules[position].1)
    }

    /// Decides on a request to `own`, the service of these rules.
    pub fn decide<'a>(
        &'a self,
        own: &'a T,
        (request, url): (&Request<'_>, Url<'_>),
        scratch: &'a mut Scratch,
        now: Time,
    ) -> (Matched, Action<'a, T>) {
        let Scratch { path: buffer, out } = scratch;
        let reads_path =
            self.reads_path || self.policies.as_ref().is_some_and(|policies| policies.reads_path);
        let shortened = reads_path.then(|| path::without_single_dots(url.path)).flatten();
        let url = shortened.as_ref().map_or(url, |path| Url { path, is_normalised: true, ..url });
        let mut selected = self.admit(request, now).and_then(|()| self.select(request, url, buffer));
        let merged;
        let mut routed = url;
        let wants_merged = match selected {
            Ok(found) => found.is_some_and(|(position, _)| self.rules[position].1.merges_slashes),
            Err(denial) => denial == Denial::AmbiguousPath,
        };
        if wants_merged && url.path.windows(2).any(|pair| pair == b"//") {
            merged = path::merge_slashes(url.path);
            let merged = Url { path: &merged, is_normalised: true, ..url };
            let of_merged = self.select(request, merged, buffer);
            if !matches!(of_merged, Ok(Some((position, _))) if self.refuse_merged.contains(&position)) {
                routed = merged;
                selected = of_merged;
            }
        }
        if selected == Err(Denial::AmbiguousPath) {
            selected = self.select_decoded(request, routed, buffer);
        }
        let (position, prefix) = selected.ok().flatten().unzip();
        let mut handling = self.handling(position);
        let captures = match position {
            Some(position) if handling.uses_captures => self.rules[position].0.captures(routed.path, buffer),
            _ => Vec::new(),
        };
        let rest = path::after(routed.path, prefix.unwrap_or(0));
        let mut variables =
            Variables { rule: position, rest, captures: &captures, ..Variables::new(request, routed) };
        let script = handling.script(&variables, &mut out.text);
        variables.script = script.as_deref();
        if let Some(position) = position.filter(|_| handling.waives_login) {
            let is_exempt = |it: &Subject<'_>| matches!(self.rules[position].0.find(it), Ok(Some(_)));
            variables.keeps_login = self.reach(&variables).runs_closed_script(buffer, is_exempt);
        }
        let mut passed = selected.map(drop);
        // A refusal gets the response headers of its policies too.
        if let Some(policies) = &self.policies {
            let matching = policies.of_url(request, url, buffer).and_then(|found| {
                variables.policies = found;
                variables.policies = policies.of_route(&self.reach(&variables), buffer, &mut out.text)?;
                Ok(())
            });
            passed = passed.and(matching);
        }
        let held = self.search(&self.reach(&variables)).map(|search| search.of_route(buffer, &mut out.text));
        match held {
            None => {}
            Some(Ok(Held { refusal: None, logins })) => variables.restrictions = logins,
            // The client gets the same response as for the restricted path itself.
            Some(Ok(Held { refusal: rule, .. })) => {
                handling = self.handling(rule);
                variables =
                    Variables { rule, policies: variables.policies, ..Variables::new(request, routed) };
            }
            Some(Err(denial)) => passed = passed.and(Err(denial)),
        }
        let target = handling.target.as_ref().unwrap_or(own);
        out.clear();
        let action = match passed.and_then(|()| self.check(handling, target, &variables, now)) {
            Ok(()) => self.act(own, handling, &variables, out, now),
            Err(Denial::PasswordPending) if request.history.password_wait(now) < PASSWORD_TIMEOUT => {
                Action::Wait(PASSWORD_POLL)
            }
            Err(Denial::Delayed) => Action::Wait(request.history.delay(now)),
            // The choice of a server applies the access list again, and selects the abuse server.
            Err(Denial::ClientDenied) if target.settings().abuse.is_some() && !handling.runs_scripts() => {
                self.forward(target, handling, &variables, out)
            }
            Err(denial) => self.deny(denial, own, handling, &variables, out),
        };
        let Variables { rule, policies, restrictions, .. } = variables;
        (Matched { rule, policies, restrictions }, action)
    }

    fn reach<'v>(&'v self, variables: &'v Variables<'v>) -> Reach<'v, T> {
        Reach { handling: self.handling(variables.rule), variables, mounts: &self.mounts }
    }

    /// `None` if no other rule can restrict the request. Without a rule, it has matched none and keeps its path.
    fn search<'v>(&'v self, reach: &'v Reach<'v, T>) -> Option<Search<'v, T>> {
        let restrictions = self.restrictions.as_deref()?;
        Some(Search {
            restrictions,
            rules: &self.rules,
            index: &self.index,
            position: reach.variables.rule?,
            reach,
        })
    }

    /// Checks whether a request may take the action of its rule. `target` is the service that the rule leads to.
    fn check(
        &self,
        handling: &Handling<T>,
        target: &T,
        variables: &Variables<'_>,
        now: Time,
    ) -> Result<(), Denial> {
        let Variables { request, policies: matched, .. } = *variables;
        if let Some(policies) = &self.policies {
            policies.admit(matched, request)?;
        }
        let forwards = handling.forwards(variables);
        // A request counts only in its first decision, so the guards of a fallback's servers apply to the files too.
        let may_forward = matches!(handling.step, Step::Forward | Step::Files(_) | Step::RemoteScripts(_));
        let other = handling.target.as_ref().filter(|_| may_forward).and_then(Target::rules);
        if other.is_some() && !target.covers(request) {
            return Err(Denial::OtherHandshake);
        }
        guards::count(handling.rate.as_ref(), request, now)?;
        other.map_or(Ok(()), |other| other.admit(request, now))?;
        if let Some(policies) = &self.policies {
            policies.count(matched, request, now)?;
            policies.authenticate(matched, request)?;
        }
        if let Some(restrictions) = &self.restrictions {
            restrictions.authenticate(variables.restrictions, &self.rules, request, now)?;
        }
        guards::authenticate(handling.passwords.as_ref(), request)?;
        guards::authenticate(self.default.passwords.as_ref().filter(|_| variables.keeps_login), request)?;
        guards::authenticate(other.and_then(|other| other.default.passwords.as_ref()), request)?;
        let has_no_servers = target.settings().servers.is_empty() && target.settings().emergency.is_none();
        let is_other_protocol =
            self.has_fastcgi_servers && handling.target.is_none() && variables.script.is_none();
        if forwards && (has_no_servers || is_other_protocol) {
            return Err(Denial::NoRule);
        }
        match request.content_length.zip(self.max_body(handling, variables)) {
            Some((length, max)) if forwards && length > max => Err(Denial::BodyTooLarge),
            _ => Ok(()),
        }
    }

    fn max_body(&self, handling: &Handling<T>, variables: &Variables<'_>) -> Option<u64> {
        handling.max_body(self.policies.as_ref().and_then(|policies| policies.max_body(variables.policies)))
    }

    fn forward<'a>(
        &'a self,
        target: &'a T,
        handling: &'a Handling<T>,
        variables: &Variables<'_>,
        out: &'a mut Output,
    ) -> Action<'a, T> {
        let max_body = self.max_body(handling, variables);
        Action::Forward(handling.forward(target, (&self.checked, &self.reserved), max_body, variables, out))
    }

    /// Continues with a request that has passed the proxy's own guards.
    fn act<'a>(
        &'a self,
        own: &'a T,
        handling: &'a Handling<T>,
        variables: &Variables<'_>,
        out: &'a mut Output,
        now: Time,
    ) -> Action<'a, T> {
        let (request, target) = (variables.request, handling.target.as_ref().unwrap_or(own));
        let responder = |out| Responder::new(handling.response_edits(variables), *variables, out);
        let deny = |denial, out| self.deny(denial, own, handling, variables, out);
        let of_policies =
            self.policies.iter().flat_map(|policies| policies.authenticators(variables.policies));
        let of_rules =
            self.restrictions.iter().flat_map(|it| it.authenticators(variables.restrictions, &self.rules));
        let of_service = self.default.authenticators.iter().filter(|_| variables.keeps_login);
        for authenticator in
            handling.authenticators.iter().chain(of_service).chain(of_rules).chain(of_policies)
        {
            let service =
                authenticator.service.as_ref().and_then(|service| Some((service, service.rules()?)));
            return match (authenticator.response(request.history), service) {
                (Some(response), _) if response.permits() => continue,
                (Some(response), _) if response.refuses() => Action::Respond(responder(out).relay(response)),
                (None, Some((service, rules))) => {
                    let edits = [
                        handling.request_edits.select(variables.policies),
                        rules.default.request_edits.select(PolicySet::default()),
                    ];
                    authenticator.write_request(variables, &self.checked, &self.reserved, edits, out);
                    Action::Authenticate(Subrequest {
                        service,
                        settings: &authenticator.settings,
                        head: &out.text,
                    })
                }
                _ => deny(Denial::AuthFailed, out),
            };
        }
        match &handling.step {
            Step::Files(files) if !handling.forwards(variables) => {
                match handling.file_request(files, variables, &mut out.text) {
                    Ok(mut file) => {
                        self.permit_files(&mut file, &self.reach(variables), &mut out.text);
                        Action::Serve(file, handling.expand_response_edits(variables, &mut out.values))
                    }
                    Err(denial) => deny(denial, out),
                }
            }
            Step::RemoteScripts(_) if variables.script.is_none() => deny(Denial::NoScript, out),
            Step::Forward | Step::Files(_) | Step::RemoteScripts(_) => match handling.rewrite(variables, out)
            {
                Ok(()) => self.forward(target, handling, variables, out),
                Err(denial) => deny(denial, out),
            },
            Step::Redirect { location, status } => {
                Action::Respond(responder(out).redirect(location, *status))
            }
            Step::Health { servers } => {
                Action::Respond(responder(out).report_health(target.usable_servers(now) >= *servers))
            }
            Step::Respond { status, body } => match self.body(*status, body) {
                Some(page) => Action::Respond(responder(out).respond(*status, page)),
                None => deny(Denial::FileMissing, out),
            },
        }
    }

    fn deny<'a>(
        &self,
        denial: Denial,
        own: &T,
        handling: &Handling<T>,
        variables: &Variables<'_>,
        out: &'a mut Output,
    ) -> Action<'a, T> {
        let status = self.status_of(denial);
        let page = handling
            .target
            .as_ref()
            .and_then(|target| target.rules()?.page(status))
            .or_else(|| self.page(status));
        let responder = Responder::new(handling.response_edits(variables), *variables, out);
        Action::Respond(responder.deny(denial, status, page, &own.settings().name))
    }

    fn status_of(&self, denial: Denial) -> u16 {
        match denial {
            Denial::TooManyRequests(_) => self.rate_status,
            _ => denial.describe().0,
        }
    }

    /// Refuses a request before any rule, with the service's page and response headers.
    pub fn refuse<'a>(
        &self,
        denial: Denial,
        request: &Request<'_>,
        scratch: &'a mut Scratch,
    ) -> LocalResponse<'a> {
        let url = request.url().unwrap_or_default();
        let status = self.status_of(denial);
        self.responder((request, url), scratch).deny(denial, status, self.page(status), "")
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
        let variables = Variables::new(request, url);
        Responder::new(self.default.response_edits(&variables), variables, &mut scratch.out)
    }

    /// Applies the access list, the request rate and `refuse_trace` of the service.
    fn admit(&self, request: &Request<'_>, now: Time) -> Result<(), Denial> {
        if !may_pass(self.clients.as_ref(), request.origin.client) {
            return Err(Denial::ClientDenied);
        }
        guards::count(self.rate.as_ref(), request, now)?;
        if self.refuses_trace && request.method.eq_ignore_ascii_case(b"TRACE") {
            return Err(Denial::Trace);
        }
        Ok(())
    }

    /// Finds the first rule that matches, and the length of the prefix that it matched, without a final slash.
    fn select(
        &self,
        request: &Request<'_>,
        url: Url<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Option<(usize, usize)>, Denial> {
        if !self.reads_path || path::is_plain(url.path) {
            return self.first_match(request, url);
        }
        let [literal, normalised, parameters_first] =
            Reading::ALL.map(|reading| self.select_by(reading, request, url, buffer));
        let (literal, others) = (literal?, [normalised?, parameters_first?]);
        let position = |found: &Option<(usize, usize)>| found.map(|(position, _)| position);
        let agree = others.iter().all(|other| position(other) == position(&literal));
        if agree {
            return Ok(literal);
        }
        // Servlet containers append `;jsessionid=` to their links until a cookie arrives.
        let bare = path::without_final_parameters(url.path).ok_or(Denial::AmbiguousPath)?;
        let of_bare = self.select(request, Url { path: bare, ..url }, buffer)?;
        let has_guard = [literal, of_bare].iter().any(|found| self.handling(position(found)).is_guard);
        if has_guard { Err(Denial::AmbiguousPath) } else { Ok(literal) }
    }

    /// Selects the rule for a path whose readings disagree. If its escapes only decide between two routes, the decoded path
    /// counts, as npm expects for `/@scope%2fname`. So it does for a redirect, after which no server reads the path.
    fn select_decoded(
        &self,
        request: &Request<'_>,
        url: Url<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Option<(usize, usize)>, Denial> {
        let literal = self.select_by(Reading::Literal, request, url, buffer)?;
        let decoded = self.select_by(Reading::Normalised, request, url, buffer)?;
        let [of_literal, of_decoded] =
            [literal, decoded].map(|found| self.handling(found.map(|(position, _)| position)));
        let is_redirect = matches!(of_decoded.step, Step::Redirect { .. });
        let has_guard = of_literal.is_guard || of_decoded.is_guard;
        if !path::is_only_escaped(url.path) || (has_guard && !is_redirect) {
            return Err(Denial::AmbiguousPath);
        }
        let Some((position, prefix)) = decoded else { return Ok(None) };
        let prefix = path::literal_length(url.path, prefix);
        // What a rule takes from the path keeps its encoding, so it must mean the same in both readings.
        let splits_escape = !matches!(path::after(url.path, prefix), [] | [b'/', ..]);
        let splits_path = is_redirect || of_decoded.rewrite.is_some() || of_decoded.directory().is_some();
        if of_decoded.uses_captures || (splits_path && prefix > 0 && splits_escape) {
            return Err(Denial::AmbiguousPath);
        }
        Ok(Some((position, prefix)))
    }

    fn select_by(
        &self,
        reading: Reading,
        request: &Request<'_>,
        url: Url<'_>,
        buffer: &mut Vec<u8>,
    ) -> Result<Option<(usize, usize)>, Denial> {
        reading.read(url.path, buffer);
        if path::has_dot_segment(buffer) {
            return Err(Denial::DotSegment);
        }
        self.first_match(request, Url { path: buffer, ..url })
    }

    fn first_match(&self, request: &Request<'_>, url: Url<'_>) -> Result<Option<(usize, usize)>, Denial> {
        let subject = Subject { request, host: url.name(), path: url.path };
        let first = self.index.first(url.path, |position| self.rules[position].0.find(&subject).transpose());
        let Some((position, prefix)) = first else { return Ok(None) };
        let prefix = prefix?;
        Ok(Some((position, prefix - usize::from(url.path[..prefix].ends_with(b"/")))))
    }

    fn body(&self, status: u16, body: &Body) -> Option<Page> {
        match body {
            Body::Text(page) => Some(page.clone()),
            Body::File(file) => page_in(file),
            Body::Default(page) => self.page(status).or_else(|| Some(page.clone())),
        }
    }
}

/// Whether a rule admits or refuses clients by the path.
fn restricts_path(rule: &Rule) -> bool {
    let selector = rule.selector();
    let has_login = rule.basic_auth.is_some() || rule.auth.is_some();
    selector.has_path() && (rule.restricts() || has_login || selector.clients().next().is_some())
}
