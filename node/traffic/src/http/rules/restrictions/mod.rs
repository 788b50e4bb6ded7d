//! The rules that keep clients out: those with `basic_auth`, `auth`, or `respond` from 400 on.
//!
//! The first rule that matches routes a request. The restriction of another rule holds for it too, as a policy would, if
//! that rule matches a path that the request [reaches](super::reach). Unlike a policy, such a rule has a place in the
//! order, and the rules before it can be [`exceptions`].

mod exceptions;
mod matching;

use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use cygnet_base::time::Time;
use cygnet_config::model::{BasicAuth, Piece, Rule, ScriptPattern, Service};
use percent_encoding::percent_decode_str;

use exceptions::{Exception, Order, is_catch_all, is_restriction, refuses_everybody, serves};
pub(super) use matching::Search;

use super::authentication::Authenticator;
use super::conditions::Matcher;
use super::handling::Handling;
use super::literals::{self, Stem};
use super::{Denial, Request, RuleSet, Target, guards};
use crate::http::files::scripts;

#[derive(Debug)]
pub(super) struct Restrictions {
    /// In the order of their rules.
    entries: Box<[Restriction]>,
    /// One for each rule.
    routes: Box<[Route]>,
}

#[derive(Debug)]
struct Restriction {
    position: usize,
    demand: Demand,
    /// What it compares of the request target. Only that can differ after a rewrite, or for a file.
    scope: Scope,
    /// One for each earlier rule.
    exceptions: Box<[Exception]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Demand {
    /// No client may request its paths. That hides the name of a front controller, which must still run.
    Nobody,
    Refusal,
    Login {
        has_password: bool,
        has_service: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    AllTargets,
    Queries,
    Paths,
}

/// What the restrictions need to know of a rule.
#[derive(Debug)]
struct Route {
    serves: bool,
    /// The parts of paths that it names, apart from `path` and `path_is`.
    parts: Box<[Vec<u8>]>,
    /// The beginning of `rewrite` that is the same for all requests, decoded.
    rewritten: Vec<u8>,
    /// Whether that names a script.
    rewrites_to_script: bool,
    /// The rules for other servers, to which its rewritten paths mean nothing.
    unrelated: RuleSet,
}

impl Restrictions {
    /// `None` if no rule of the service is a restriction. `compiled` has the same rules.
    pub(super) fn new<T: Target>(service: &Service, compiled: &[(Matcher, Handling<T>)]) -> Option<Self> {
        let rules = &service.rules;
        if !rules.iter().any(is_restriction) {
            return None;
        }
        let entries = entries(rules, &Order::new(rules));
        let servers = |position: usize| {
            let target = compiled[position].1.target.as_ref().map_or(service, Target::settings);
            target.servers.iter().map(|server| (&server.address, &server.host))
        };
        let unrelated = |position: usize| {
            let rule = &rules[position];
            if rule.rewrite.is_none() || rule.has_directory() {
                return RuleSet::default();
            }
            let own: HashSet<_> = servers(position).collect();
            let shares_server = |other: usize| {
                rules[other].forwards()
                    && (rules[other].service == rule.service || servers(other).any(|it| own.contains(&it)))
            };
            (0..rules.len()).filter(|other| !rules[*other].refuses() && !shares_server(*other)).collect()
        };
        let routes = rules.iter().enumerate().map(|(position, rule)| Route::new(rule, unrelated(position)));
        (!entries.is_empty()).then(|| Self { entries: entries.into(), routes: routes.collect() })
    }

    /// The beginnings of the paths that the restrictions name.
    pub(super) fn stems(&self, rules: &[Rule]) -> impl Iterator<Item = Stem> {
        self.for_files().map(|restriction| Stem::of(&rules[restriction.position].when))
    }

    fn for_files(&self) -> impl Iterator<Item = &Restriction> {
        self.entries.iter().filter(|restriction| restriction.scope == Scope::Paths)
    }

    /// Whether some file can add a restriction to a request of the rule at `position`.
    pub(super) fn may_cover_files(&self, position: usize) -> bool {
        self.for_files().any(|restriction| restriction.position != position)
    }

    fn each(&self, held: RuleSet) -> impl Iterator<Item = &Restriction> {
        self.entries.iter().filter(move |restriction| held.contains(restriction.position))
    }

    /// The first of these rules that responds with an error.
    pub(super) fn refusal(&self, held: RuleSet) -> Option<usize> {
        self.each(held).find(|it| !matches!(it.demand, Demand::Login { .. })).map(|it| it.position)
    }

    /// Checks the passwords of these rules, after their rates, which limit guessing.
    pub(super) fn authenticate<T>(
        &self,
        held: RuleSet,
        rules: &[(Matcher, Handling<T>)],
        request: &Request<'_>,
        now: Time,
    ) -> Result<(), Denial> {
        let counted = &request.history.counted_rules;
        for restriction in self.each(held) {
            let (_, handling) = &rules[restriction.position];
            if !counted.replace(counted.get().with(restriction.position)).contains(restriction.position) {
                guards::count_again(handling.rate.as_ref(), request, now)?;
            }
            if matches!(restriction.demand, Demand::Login { has_password: true, .. }) {
                guards::authenticate(handling.passwords.as_ref(), request)?;
            }
        }
        Ok(())
    }

    /// The positions of those of these rules that name a password file themselves.
    pub(super) fn with_passwords(&self, held: RuleSet) -> impl Iterator<Item = usize> {
        let logins =
            self.each(held).filter(|it| matches!(it.demand, Demand::Login { has_password: true, .. }));
        logins.map(|restriction| restriction.position)
    }

    /// The authentication services that these rules name themselves.
    pub(super) fn authenticators<'r, T>(
        &'r self,
        held: RuleSet,
        rules: &'r [(Matcher, Handling<T>)],
    ) -> impl Iterator<Item = &'r Authenticator<T>> {
        let logins =
            self.each(held).filter(|it| matches!(it.demand, Demand::Login { has_service: true, .. }));
        logins.filter_map(|restriction| rules[restriction.position].1.authenticators.first())
    }
}

fn entries(rules: &[Rule], order: &Order<'_>) -> Vec<Restriction> {
    let mut entries = Vec::new();
    for (position, rule) in rules.iter().enumerate().filter(|(_, rule)| is_restriction(rule)) {
        let names_paths = order.names_paths(position);
        if is_catch_all(rule, names_paths) {
            continue;
        }
        let demand = if refuses_everybody(rule) {
            Demand::Nobody
        } else if rule.refuses() {
            Demand::Refusal
        } else {
            Demand::Login {
                has_password: matches!(rule.basic_auth, Some(BasicAuth::File(_))),
                has_service: rule.own_auth().is_some(),
            }
        };
        let scope = if names_paths {
            Scope::Paths
        } else if rule.when.query.is_empty() {
            Scope::AllTargets
        } else {
            Scope::Queries
        };
        entries.push(Restriction { position, demand, scope, exceptions: order.exceptions(position) });
    }
    entries
}

impl Route {
    fn new(rule: &Rule, unrelated: RuleSet) -> Self {
        let mut parts = literals::parts(&rule.when);
        let extensions = rule.scripts.iter().filter_map(ScriptPattern::extension);
        parts.extend(extensions.map(|extension| format!(".{extension}").into_bytes()));
        let fixed = match rule.rewrite.as_ref().and_then(|rewrite| rewrite.0.first()) {
            Some(Piece::Text(text)) => text.split('?').next().unwrap_or_default(),
            _ => "",
        };
        let rewritten = percent_decode_str(fixed).decode_utf8_lossy();
        let script = rewritten.trim_end_matches('/');
        Self {
            serves: serves(rule),
            parts: parts.into(),
            rewrites_to_script: rule.lists_script(script)
                || scripts::extension(Path::new(script), true).is_some(),
            rewritten: rewritten.as_bytes().to_vec(),
            unrelated,
        }
    }

    /// Whether `rewrite` names this script, which is relative to the rule's directory.
    fn names_script(&self, script: &Path) -> bool {
        Path::new(OsStr::from_bytes(&self.rewritten)).strip_prefix("/") == Ok(script)
    }
}

/// The positions of the rules whose restriction may hold for a request that another rule routes.
///
/// Other proxies apply only the first match, so an importer gives these rules `first_match`.
#[must_use]
pub fn reaching_other_routes(rules: &[Rule]) -> Vec<usize> {
    if !rules.iter().any(is_restriction) {
        return Vec::new();
    }
    let order = Order::new(rules);
    let reaches = |restriction: &Restriction| {
        let mut routes =
            rules.iter().enumerate().filter(|(at, rule)| *at != restriction.position && serves(rule));
        routes.any(|(at, rule)| {
            let takes_requests = at < restriction.position
                && order.overlap(at, restriction.position)
                && restriction.exceptions[at] != Exception::Always;
            let changes_target = rule.rewrite.is_some() || rule.has_directory();
            takes_requests || (changes_target && restriction.scope != Scope::AllTargets)
        })
    };
    entries(rules, &order).into_iter().filter(reaches).map(|restriction| restriction.position).collect()
}
