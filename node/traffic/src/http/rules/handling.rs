//! The handling of the requests of one rule, with the settings of its service and of its target merged in.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use cygnet_config::model::{
    Algorithm, BasicAuth, Change, Compress, Forwarded, HashOf, HeaderEdit, Http, HttpFile, Piece, Rule,
    Service, Template, Variable,
};
use http::StatusCode;

use super::authentication::Authenticator;
use super::content::{PLAIN_TEXT, Page, SharedContent};
use super::edits::{Edits, ExpandedEdits, HeaderEdits, Layers, PolicyLayers, Relocation, Reserved, alt_svc};
use super::guards::RateLimit;
use super::rewrite::Rewrite;
use super::script_call::script_call;
use super::variables::Variables;
use super::{Denial, FileRequest, Forward, Output, Request, Resources, Target};
use crate::hash::hash_of_bytes;
use crate::http::files::{Directory, Script, Usage, Wanted};
use crate::http::message::CheckedHeaders;

#[derive(Debug)]
pub(super) struct Handling<T> {
    /// The service that the rule names, instead of its own.
    pub(super) target: Option<T>,
    /// The limit of the rule alone.
    pub(super) rate: Option<RateLimit>,
    pub(super) passwords: Option<SharedContent>,
    /// That of the rule or its service, and then that of the target.
    pub(super) authenticators: Box<[Authenticator<T>]>,
    /// Whether the rule turns a login of its service off.
    pub(super) waives_login: bool,
    max_body: Option<u64>,
    /// The limit of the rule or its target, which no policy raises.
    route_max_body: Option<u64>,
    buffers: bool,
    pub(super) buffers_responses: bool,
    pub(super) compress: Option<Arc<Compress>>,
    pub(super) forwarded: Forwarded,
    pub(super) uses_captures: bool,
    /// Whether the rule needs the path without repeated slashes, even if they select no other rule.
    pub(super) merges_slashes: bool,
    /// Whether a request could gain something by avoiding this rule, or by reaching it under another path.
    pub(super) is_guard: bool,
    pub(super) rewrite: Option<Rewrite>,
    pub(super) request_edits: Layers,
    /// Without and with TLS.
    response_edits: [Arc<Layers>; 2],
    pub(super) step: Step,
}

/// The action of a rule.
#[derive(Debug)]
pub(super) enum Step {
    Forward,
    Files(Files),
    /// Only the servers have the directory, so the name of a script decides.
    RemoteScripts(Files),
    Redirect {
        location: Template,
        status: Option<u16>,
    },
    Respond {
        status: u16,
        body: Body,
    },
    Health {
        servers: usize,
    },
}

#[derive(Debug)]
pub(super) struct Files {
    root: Arc<Path>,
    pub(super) directory: Arc<Directory>,
    /// Whether the root stands for the prefix that `path` has matched.
    removes_prefix: bool,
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
    /// `http` has the settings of `service`, the rule's own. `targets` finds the services that they name.
    pub(super) fn new(
        rule: &Rule,
        (service, http): (&Service, &Http),
        policies: &PolicyLayers,
        targets: impl Fn(&str) -> Option<T>,
        resources: &mut impl Resources,
    ) -> Self {
        let target = rule.service.as_deref().and_then(&targets);
        let of_target = target.as_ref().and_then(|target| target.settings().http.as_ref());
        let services: Vec<&Http> =
            std::iter::once(http).chain(of_target.filter(|_| rule.health.is_none())).collect();
        let request_edits: Vec<&HeaderEdit> =
            services.iter().flat_map(|http| &http.request_headers).chain(&rule.request_headers).collect();
        let relocation =
            Relocation::new(&request_edits, rule, service, target.as_ref().map_or(service, Target::settings));
        let response_edits = [false, true].map(|is_tls| {
            let alt_svc = (is_tls && service.has_http3()).then(|| alt_svc(service));
            let configured =
                services.iter().flat_map(|http| &http.response_headers).chain(&rule.response_headers);
            let edits = alt_svc.iter().chain(configured);
            Arc::new(policies.over_response(
                HeaderEdits::new(edits).with_defaults(&services, is_tls).with_relocation(relocation.clone()),
            ))
        });
        let passwords = match &rule.basic_auth {
            Some(BasicAuth::Off) => None,
            Some(BasicAuth::File(path)) => Some(path),
            None => http.basic_auth.as_ref(),
        };
        let max_body = rule.max_body.or_else(|| services.iter().filter_map(|http| http.max_body).min());
        let own_auth = if rule.auth.is_some() { rule.own_auth() } else { http.auth.as_ref() };
        let auths = own_auth.into_iter().chain(services[1..].iter().filter_map(|http| http.auth.as_ref()));
        let is_on = |compress: &&Compress| **compress != Compress::Off;
        let compress =
            rule.compress.as_ref().or_else(|| services.iter().map(|http| &http.compress).find(is_on));
        Self {
            authenticators: auths
                .map(|auth| Authenticator {
                    settings: Arc::new(auth.clone()),
                    service: targets(&auth.service),
                })
                .collect(),
            waives_login: (http.basic_auth.is_some() && passwords.is_none())
                || (http.auth.is_some() && own_auth.is_none()),
            // A slow client would occupy one of few workers, and PHP runs a script even if its body is cut off.
            buffers: rule
                .buffer
                .unwrap_or_else(|| rule.runs_scripts() || services.iter().any(|http| http.buffer)),
            buffers_responses: rule
                .buffer_responses
                .unwrap_or_else(|| rule.runs_scripts() || services.iter().any(|http| http.buffer_responses)),
            compress: compress.filter(is_on).cloned().map(Arc::new),
            forwarded: forwarded(http, of_target.unwrap_or(http)),
            is_guard: is_guard(rule, service, target.as_ref().map(Target::settings)),
            uses_captures: rule.last_capture() > 0,
            merges_slashes: http.merge_slashes && builds_path(rule),
            rewrite: Rewrite::of(rule),
            rate: rule
                .request_rate
                .map(|rate| RateLimit { rate, counters: resources.rates(Some(rule), rate) }),
            passwords: passwords.map(|path| resources.file(HttpFile::Passwords, path)),
            max_body: max_body.map(|size| size.0),
            route_max_body: rule.max_body.or_else(|| of_target?.max_body).map(|size| size.0),
            request_edits: policies.over_request(HeaderEdits::new(request_edits)),
            response_edits,
            step: Step::new(rule, resources),
            target,
        }
    }

    pub(super) fn response_edits(&self, variables: &Variables<'_>) -> Edits<'_> {
        self.response_layers(variables.request).select(variables.policies)
    }

    fn response_layers(&self, request: &Request<'_>) -> &Arc<Layers> {
        &self.response_edits[usize::from(request.origin.is_https)]
    }

    /// The size limit of the body, given that of the request's policies.
    pub(super) fn max_body(&self, of_policies: Option<u64>) -> Option<u64> {
        match of_policies {
            Some(limit) => Some(limit.min(self.route_max_body.unwrap_or(u64::MAX))),
            None => self.max_body,
        }
    }

    fn files(&self) -> Option<&Files> {
        match &self.step {
            Step::Files(files) | Step::RemoteScripts(files) => Some(files),
            _ => None,
        }
    }

    pub(super) fn directory(&self) -> Option<&Directory> {
        self.files().map(|files| &*files.directory)
    }

    pub(super) fn runs_scripts(&self) -> bool {
        self.directory().is_some_and(Directory::runs_scripts)
    }

    /// The script that a request runs, if that is known. `scratch` is overwritten.
    pub(super) fn script<'v>(
        &self,
        variables: &Variables<'v>,
        scratch: &mut Vec<u8>,
    ) -> Option<Cow<'v, Script>> {
        match &self.step {
            Step::Files(files) => {
                let (directory, script) = variables.request.history.script.as_deref()?;
                Arc::ptr_eq(directory, &files.directory).then_some(Cow::Borrowed(script))
            }
            Step::RemoteScripts(files) => {
                scratch.clear();
                let wanted = self.wanted(files, variables, scratch).ok()?;
                wanted.candidates.iter().find_map(|candidate| candidate.script(&files.root)).map(Cow::Owned)
            }
            _ => None,
        }
    }

    /// The directory of `files`, and the part of the request's path that stands for it.
    pub(super) fn root_and_prefix<'v>(&self, variables: &Variables<'v>) -> Option<(&Path, &'v [u8])> {
        let files = self.files()?;
        let path = variables.url.path;
        let length = if files.removes_prefix && self.rewrite.is_none() {
            path.len() - variables.rest.len()
        } else {
            0
        };
        Some((&*files.root, &path[..length]))
    }

    /// Whether the request goes to a server.
    pub(super) fn forwards(&self, Variables { request, script, .. }: &Variables<'_>) -> bool {
        match &self.step {
            Step::Forward => true,
            Step::Files(files) if files.directory.has_servers => {
                request.history.lacks_file || !is_read(request)
            }
            _ => script.is_some(),
        }
    }

    /// Writes the target for a server into `out`, which is empty, if `rewrite` or `fallback` changes it.
    pub(super) fn rewrite(&self, variables: &Variables<'_>, out: &mut Output) -> Result<(), Denial> {
        if let Some(target) = self.fallback_target(variables)? {
            out.text.extend(target);
            return Ok(());
        }
        match &self.rewrite {
            Some(rewrite) if matches!(self.step, Step::Forward) || variables.script.is_some() => {
                rewrite.write(variables, &mut out.text).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// The path and the query of the request's script, if that is a `fallback` with a query.
    pub(super) fn fallback_target(&self, variables: &Variables<'_>) -> Result<Option<Vec<u8>>, Denial> {
        let Some((script, files)) = variables.script.zip(self.files()) else { return Ok(None) };
        let Some(query) = files.directory.fallback_query(script) else { return Ok(None) };
        let mut scratch = Vec::new();
        let (path, rest) = self.path_and_query(files, variables, &mut scratch)?;
        let mut target = self.root_and_prefix(variables).map_or(Vec::new(), |(_, prefix)| prefix.to_vec());
        script.write_path(&mut target);
        let mut separator = b'?';
        if !query.text.0.is_empty() {
            target.push(separator);
            variables.expand_query(&query.text, path, &mut target);
            separator = b'&';
        }
        if let [_, rest @ ..] = rest
            && query.keeps_rest
        {
            target.push(separator);
            target.extend_from_slice(rest);
        }
        Ok(Some(target))
    }

    /// Writes the changes to a request for `service` into `out`, which has at most the new target.
    pub(super) fn forward<'a>(
        &'a self,
        service: &'a T,
        (checked, reserved): (&'a CheckedHeaders, &'a Reserved),
        max_body: Option<u64>,
        variables: &Variables<'_>,
        out: &'a mut Output,
    ) -> Forward<'a, T> {
        let (request, Output { text, values }) = (variables.request, out);
        // The host in an absolute target would override an edited `Host`.
        let is_absolute = !matches!(request.target, [b'/' | b'*', ..]) && !request.host.is_empty();
        if text.is_empty() && (is_absolute || variables.url.is_normalised) {
            variables.write(Variable::Uri, text);
        }
        let hash = hash(service.settings(), variables, values);
        let target_length = text.len();
        let request_edits = self.request_edits.select(variables.policies);
        request_edits.expand(variables, text);
        let (target, request_values) = text.split_at(target_length);
        Forward {
            service,
            target: (!target.is_empty()).then_some(target),
            request_edits,
            request_values,
            checked,
            reserved,
            is_proxied: request.origin.is_proxied,
            forwarded: self.forwarded,
            response: self.expand_response_edits(variables, values),
            max_body,
            buffers: self.buffers,
            hash,
            script: variables.script.and_then(|script| {
                let (_, prefix) = self.root_and_prefix(variables)?;
                Some(Box::new(script_call(script, self.directory()?, prefix, variables)))
            }),
        }
    }

    pub(super) fn expand_response_edits<'a>(
        &'a self,
        variables: &Variables<'_>,
        values: &'a mut Vec<u8>,
    ) -> ExpandedEdits<'a> {
        values.clear();
        self.response_edits(variables).expand(variables, values);
        ExpandedEdits {
            layers: self.response_layers(variables.request),
            policies: variables.policies,
            values,
        }
    }

    /// `scratch` is empty.
    pub(super) fn file_request(
        &self,
        files: &Files,
        variables: &Variables<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<FileRequest, Denial> {
        let mut wanted = self.wanted(files, variables, scratch)?;
        if !is_read(variables.request) {
            wanted.candidates.retain(|candidate| candidate.usage != Usage::Send);
            if wanted.candidates.is_empty() {
                return Err(Denial::NotReadOnly);
            }
        }
        let has_servers = files.directory.has_servers;
        Ok(FileRequest { root: Arc::clone(&files.root), wanted, has_servers, permitted: None })
    }

    /// `scratch` is empty.
    fn wanted(
        &self,
        files: &Files,
        variables: &Variables<'_>,
        scratch: &mut Vec<u8>,
    ) -> Result<Wanted, Denial> {
        let (path, _) = self.path_and_query(files, variables, scratch)?;
        Ok(files.directory.wanted(path, variables.request.fields))
    }

    /// The path that is looked up in the directory, and the query with its `?`. `scratch` is empty.
    fn path_and_query<'v>(
        &self,
        files: &Files,
        variables: &Variables<'v>,
        scratch: &'v mut Vec<u8>,
    ) -> Result<(&'v [u8], &'v [u8]), Denial> {
        Ok(match &self.rewrite {
            Some(rewrite) => {
                let length = rewrite.write(variables, scratch)?;
                scratch.split_at(length)
            }
            None if files.removes_prefix => (variables.rest, variables.url.query),
            None => (variables.url.path, variables.url.query),
        })
    }
}

/// Whether a rule does more than choose among servers and files. `target` is the other service that it names.
fn is_guard(rule: &Rule, own: &Service, target: Option<&Service>) -> bool {
    let restricts = rule.restricts()
        || rule.basic_auth.is_some()
        || rule.auth.is_some()
        || rule.selector().clients().next().is_some()
        || rule.request_headers.iter().any(|edit| edit.change == Change::Remove);
    let target_restricts = target.is_some_and(|target| {
        let has_login = |http: &Http| http.basic_auth.is_some() || http.auth.is_some();
        target.clients.is_some()
            || target.client_rate.is_some()
            || target.tls.is_some()
            || target.http.as_ref().is_some_and(|http| has_login(http) || http.request_rate.is_some())
    });
    let serves = rule.files.is_some() || (rule.forwards() && !target.unwrap_or(own).servers.is_empty());
    restricts || target_restricts || !serves
}

/// Whether a rule puts the request's path, or a part of it, into a new one.
fn builds_path(rule: &Rule) -> bool {
    let has_path = |piece: &Piece| matches!(piece, Piece::Variable(Variable::Path | Variable::Rest));
    rule.rewrite.is_some()
        || rule.last_capture() > 0
        || rule.redirect.as_ref().is_some_and(|location| location.0.iter().any(has_path))
        || rule.fallback_script().is_some_and(|script| script.query.is_some())
}

fn is_read(request: &Request<'_>) -> bool {
    matches!(request.method, b"GET" | b"HEAD")
}

/// The site's `forwarded`, unless it has none, or the servers of the rule's `target` rely on a replaced header.
fn forwarded(site: &Http, target: &Http) -> Forwarded {
    match (site.forwarded, target.forwarded) {
        (Forwarded::Keep, of_target) | (_, of_target @ Forwarded::Replace) => of_target,
        (of_site, _) => of_site,
    }
}

/// The hash by which a service selects the server for a request; `None` if it has another algorithm, or the value is missing.
/// `scratch` is empty.
fn hash(service: &Service, variables: &Variables<'_>, scratch: &mut Vec<u8>) -> Option<u64> {
    let (Algorithm::RequestHash(of), url) = (service.algorithm, variables.url) else { return None };
    match of {
        HashOf::Path => Some(hash_of_bytes(url.path)),
        HashOf::Uri => Some(hash_of_bytes(url.path.iter().chain(url.query))),
        HashOf::Header => variables
            .expand(service.http.as_ref()?.hash_header.as_ref()?, scratch)
            .then(|| hash_of_bytes(scratch.as_slice())),
    }
}

impl Step {
    fn new(rule: &Rule, resources: &mut impl Resources) -> Self {
        if let Some(root) = &rule.files {
            let removes_prefix = rule.when.path_is.is_empty();
            return Self::Files(Files {
                root: root.as_path().into(),
                directory: Directory::of(rule),
                removes_prefix,
            });
        }
        if let Some(root) = &rule.fastcgi.root {
            let directory = Directory::of(rule);
            return Self::RemoteScripts(Files {
                root: root.as_path().into(),
                directory,
                removes_prefix: false,
            });
        }
        match (&rule.redirect, rule.respond, rule.health) {
            (Some(location), ..) => Self::Redirect { location: location.clone(), status: rule.status },
            (_, Some(status), _) => Self::Respond { status, body: Body::new(rule, status, resources) },
            (.., Some(servers)) => Self::Health { servers: servers as usize },
            _ => Self::Forward,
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
