//! Writes the rules of one server in the order of nginx's phases: `return` and `rewrite`, then access, then content.
//!
//! Where a restriction has no translation, its requests get status 403. Where their handling has none, they get 501. Left out,
//! either would pass them on to the rules of another location.

mod access;
mod content;
mod files;
mod redirects;
mod script;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

pub(super) use files::{absolute, own_types, sends_files};

use super::auth::Auth;
use super::conditions::{Conditions, Test};
use super::locations::{self, Kind, Route};
use super::patterns::Pattern;
use super::policies::Effect;
use super::proxy::{Pools, is_plain_path};
use super::rules::{Action, NOT_TRANSLATED, Rule, Rules};
use super::survey::Survey;
use super::variables::Constants;
use super::{pages, responses};
use crate::context::Context;
use crate::draft::Value;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::protection::FORBIDDEN;
use crate::report::Directive;

const NOT_FOUND: u16 = 404;
const WHOLE_SEGMENTS: &str = "whole segments of the path are matched and replaced, with one slash between them; other paths may count as missing";
const ONE_SLASH: &str =
    "a new path that would begin with `//` has only whole segments, with one slash before them";

/// The rules for the requests of a server, which meet `when`. The last rule takes all that remain.
pub(super) fn rules<'a>(
    (server, scope): (&'a Statement, &Scope<'a>),
    when: &Conditions,
    constants: &Constants,
    pools: &mut Pools<'a>,
    survey: &mut Survey,
    context: &mut Context,
) -> Vec<Rule> {
    let routes = locations::routes(server, scope, when);
    let mut writer = Writer {
        routes: &routes,
        constants,
        pools,
        survey,
        context,
        rules: Rules::default(),
        is_in_named_location: false,
    };
    if let Some(reject) = scope.enabled("ssl_reject_handshake").filter(|_| constants.is_tls) {
        writer.context.notes.open(
            reject.directive,
            "the handshake succeeds with any server name; only requests for this server's hosts get status 421",
        );
        writer.add(when, Action::respond(421), &[reject.directive]);
    }
    if let Some((whole_server, locations)) = routes.split_last() {
        writer.run_rewrites(scope, when, whole_server);
        locations.iter().for_each(|route| writer.add_location(route));
        writer.serve(when, whole_server, None);
    }
    writer.rules.reachable()
}

struct Writer<'w, 'a> {
    routes: &'w [Route<'a>],
    constants: &'w Constants,
    pools: &'w mut Pools<'a>,
    survey: &'w mut Survey,
    context: &'w mut Context,
    rules: Rules,
    is_in_named_location: bool,
}

impl<'w, 'a> Writer<'w, 'a> {
    fn add(&mut self, when: &Conditions, action: Action, sources: &[Directive]) {
        let notes = &mut self.context.notes;
        if !action.serves() {
            sources.iter().for_each(|source| notes.enforced(*source));
        }
        if self.rules.hide(when) {
            return;
        }
        let lacks_groups = action.pattern.as_ref().is_some_and(|pattern| when.capturing(pattern).is_none());
        if lacks_groups || (action.serves() && !when.is_expressible()) {
            let message = format!(
                "a rule cannot have all these conditions, so the requests get status {NOT_TRANSLATED}"
            );
            sources.iter().for_each(|source| notes.broken(*source, &message));
            return self.add(when, Action::stand_in(NOT_TRANSLATED), sources);
        }
        self.rules.push(Rule { when: when.clone(), action, sources: sources.to_vec() });
    }

    fn refuse(&mut self, when: &Conditions, status: u16, statement: &Statement, cause: &str) {
        let message = format!("{cause}, so these requests get status {status}");
        if status == FORBIDDEN {
            self.context.notes.closed(statement.directive, message);
        } else {
            self.context.notes.broken(statement.directive, message);
        }
        self.add(when, Action::stand_in(status), &[statement.directive]);
    }

    fn add_location(&mut self, route: &Route<'a>) {
        let Route { when, statement, scope, .. } = route;
        if self.rules.hide(when) {
            return;
        }
        if let Some(internal) = scope.get("internal") {
            if pages::has_page(route) {
                self.context.notes.translated(internal.directive);
            }
            if route.kind != Kind::Wider {
                return self.add_not_found(when, route);
            }
        }
        match route.kind {
            Kind::AddSlash(path) => {
                let action =
                    Action::redirect(format!("{}{{query}}", utf8_percent_encode(path, ENCODED_IN_PATH)), 301);
                self.add_response(when, action, statement, scope);
            }
            Kind::Wider => {
                self.refuse(when, FORBIDDEN, statement, "only a wider pattern can stand for one with a look-around, a back-reference or a further pattern around it");
            }
            Kind::Literal(_) | Kind::Other => {
                self.context.notes.translated(statement.directive);
                // nginx runs no `if`, `return` or `rewrite` of the location for the methods that `limit_except` limits.
                if let Some(others) =
                    scope.own().get("limit_except").and_then(|limit| other_methods(limit, when))
                {
                    self.serve(&others, route, None);
                }
                self.enter(when, route, None);
            }
        }
    }

    fn add_response(
        &mut self,
        when: &Conditions,
        mut action: Action,
        statement: &Statement,
        scope: &Scope<'_>,
    ) {
        responses::add_own(&mut action, scope, self.constants, &mut self.context.notes);
        self.add(when, action, &[statement.directive]);
    }

    /// Translates something for one case of a map, in which its variable has this value.
    fn in_case(&mut self, (name, value): (&str, &str), translate: impl FnOnce(&mut Writer<'_, 'a>)) {
        let mut constants = self.constants.clone();
        constants.cases.push((name.to_owned(), value.to_owned()));
        let mut inner = Writer {
            routes: self.routes,
            constants: &constants,
            pools: self.pools,
            survey: self.survey,
            context: self.context,
            rules: std::mem::take(&mut self.rules),
            is_in_named_location: self.is_in_named_location,
        };
        translate(&mut inner);
        self.rules = inner.rules;
    }

    fn add_not_found(&mut self, when: &Conditions, route: &Route<'_>) {
        self.add_response(when, Action::respond(NOT_FOUND), route.statement, &route.scope);
    }

    /// Gives the rules from `first` on an effect.
    fn tag(&mut self, first: usize, effect: &Effect) {
        for rule in self.rules[first..].iter_mut().filter(|rule| !rule.action.effects.contains(effect)) {
            rule.action.effects.push(effect.clone());
        }
    }

    /// Reports that the rules of a directive give some requests another response, although they admit no further ones.
    fn lose_in_part(&mut self, statement: &Statement, consequence: &str) {
        self.context.notes.lost(statement.directive, consequence);
        self.context.notes.enforced(statement.directive);
    }

    fn route_of(&self, requests: &Conditions) -> Option<&'w Route<'a>> {
        locations::route_of(self.routes, requests)
    }

    /// Translates a text. The pattern is returned too if the text needs its groups.
    fn template(
        &self,
        text: &str,
        scope: &Scope<'_>,
        groups: Option<Pattern>,
    ) -> Option<(String, Option<Pattern>)> {
        match self.constants.template(text, scope) {
            Some(template) => Some((template, None)),
            None => Some((self.constants.template_with(text, scope, groups.as_ref())?, groups)),
        }
    }

    /// Translates a text that replaces the whole path, and has no variables but constants and groups.
    fn whole_path(
        &self,
        text: &str,
        when: &Conditions,
        scope: &Scope<'_>,
        groups: Option<Pattern>,
    ) -> Option<NewPath> {
        let (to, groups) = self.template(text, scope, groups)?;
        let literal = (1..=9).fold(to.clone(), |text, number| text.replace(&format!("{{{number}}}"), "x"));
        let pattern = groups.or_else(|| when.pattern())?;
        let (path, query) = literal.split_once('?').unwrap_or((&literal, ""));
        let is_plain_query = query.chars().all(|it| it.is_ascii_graphic() && !matches!(it, '{' | '}' | '#'));
        (is_plain_path(path) && is_plain_query).then_some(NewPath {
            to,
            pattern: Some(pattern),
            script: None,
        })
    }
}

/// The path that a server gets, or that names a file.
#[derive(Clone)]
struct NewPath {
    to: String,
    /// With a pattern, `to` replaces the whole path. Otherwise it replaces what the rule's conditions match.
    pattern: Option<Pattern>,
    /// The script, if `to` is a value of `fallback`. Only that can pass the old path on, or drop the query.
    script: Option<String>,
}

impl NewPath {
    fn of_prefix(to: String) -> Self {
        Self { to, pattern: None, script: None }
    }

    fn apply(self, action: &mut Action) {
        action.keys.insert(0, (if self.script.is_some() { "fallback" } else { "rewrite" }, self.to.into()));
        action.pattern = self.pattern;
    }
}

/// The logins that a location requires.
#[derive(Default, PartialEq)]
struct Logins {
    passwords: Option<String>,
    auth: Option<Auth>,
}

impl Logins {
    /// Whether the action has another login of the same kind.
    fn conflict_with(&self, action: &Action) -> bool {
        let passwords = action.get("basic_auth").and_then(Value::as_str).zip(self.passwords.as_deref());
        let auths = action.auth.as_ref().zip(self.auth.as_ref());
        passwords.is_some_and(|(one, other)| one != other) || auths.is_some_and(|(one, other)| one != other)
    }

    fn apply(&self, action: &mut Action) {
        if let Some(path) = &self.passwords {
            action.set("basic_auth", path);
        }
        if self.auth.is_some() {
            action.auth.clone_from(&self.auth);
        }
    }
}

/// The requests to which a `limit_except` applies.
fn other_methods(limit: &Statement, when: &Conditions) -> Option<Conditions> {
    let mut methods: Vec<_> =
        limit.args.words_from(0).iter().map(|method| method.to_ascii_uppercase()).collect();
    if methods.iter().any(|it| it == "GET") && !methods.iter().any(|it| it == "HEAD") {
        methods.push("HEAD".to_owned());
    }
    when.unless([Test::Methods(methods)])
}

/// The characters that are percent-encoded when a decoded path becomes part of a URL.
const ENCODED_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
