//! The rules that keep clients out: those with `basic_auth`, `auth`, or `respond` from 400 on.
//!
//! The first rule that matches routes a request. The restriction of another rule holds for it too, as a policy would, if
//! that rule matches a path that the request [reaches](super::reach). Unlike a policy, such a rule has a place in the
//! order, and the rules before it can be [`exceptions`].

mod exceptions;
mod matching;

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use cygnet_base::time::Time;
use cygnet_config::PathIndex;
use cygnet_config::literals::{self, Stem};
use cygnet_config::model::{BasicAuth, Endpoint, HostName, Piece, Rule, ScriptPattern, Service};
use percent_encoding::percent_decode_str;

use exceptions::{Exception, Exceptions, Order, is_catch_all, is_restriction, refuses_everybody, serves};
pub(super) use matching::Search;

use super::authentication::Authenticator;
use super::conditions::Matcher;
use super::handling::Handling;
use super::{Denial, Request, RuleSet, Target, guards};
use crate::http::files::scripts;

#[derive(Debug)]
pub(super) struct Restrictions {
    /// In the order of their rules.
    entries: Box<[Restriction]>,
    /// Of the positions in `entries`.
    index: PathIndex,
    /// Whether one of them has a condition or an exception on the path.
    reads_path: bool,
    /// One for each rule.
    routes: Box<[Route]>,
}

/// The restrictions of other rules that hold for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    /// The first rule that responds with an error.
    pub(super) refusal: Option<usize>,
    pub(super) logins: RuleSet,
}

impl Held {
    fn add(&mut self, restriction: &Restriction) -> Result<(), Denial> {
        if let Demand::Login { .. } = restriction.demand {
            return self.logins.insert(restriction.position).map(drop);
        }
        self.refusal = self.refusal.into_iter().chain([restriction.position]).min();
        Ok(())
    }
}

#[derive(Debug)]
struct Restriction {
    position: usize,
    demand: Demand,
    /// What it compares of the request target. Only that can differ after a rewrite, or for a file.
    scope: Scope,
    exceptions: Exceptions,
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
    /// Whether only its servers see the rewritten path.
    rewrites_for_servers: bool,
    destination: Destination,
}

/// Where the requests of a rule end.
#[derive(Debug)]
enum Destination {
    Refusal,
    Proxy,
    /// The rules for one service share the set.
    Servers(Arc<Servers>),
}

type Servers = HashSet<(Endpoint, Option<HostName>)>;

impl Restrictions {
    /// `None` if no rule of the service is a restriction. `compiled` has the same rules.
    pub(super) fn new<T: Target>(service: &Service, compiled: &[(Matcher, Handling<T>)]) -> Option<Self> {
        let rules = &service.rules;
        if !rules.iter().any(is_restriction) {
            return None;
        }
        let entries = entries(rules, &Order::new(rules));
        if entries.is_empty() {
            return None;
        }
        let mut by_service = HashMap::<&str, Arc<Servers>>::new();
        let routes = rules.iter().zip(compiled).map(|(rule, (_, handling))| {
            let target = handling.target.as_ref().map_or(service, Target::settings);
            let servers = by_service.entry(&target.name).or_insert_with(|| {
                Arc::new(target.servers.iter().map(|it| (it.address.clone(), it.host.clone())).collect())
            });
            Route::new(rule, servers)
        });
        Some(Self {
            routes: routes.collect(),
            index: PathIndex::new(entries.iter().map(|it| &rules[it.position].when).enumerate()),
            reads_path: entries.iter().any(|it| compiled[it.position].0.reads_path()),
            entries: entries.into(),
        })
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
        let find = |position| self.entries.binary_search_by_key(&position, |it| it.position).ok();
        held.positions().filter_map(find).map(|at| &self.entries[at])
    }

    /// Checks the passwords of these rules, after their rates, which limit guessing.
    pub(super) fn authenticate<T>(
        &self,
        held: RuleSet,
        rules: &[(Matcher, Handling<T>)],
        request: &Request<'_>,
        now: Time,
    ) -> Result<(), Denial> {
        for restriction in self.each(held) {
            let (_, handling) = &rules[restriction.position];
            if request.history.count_for_rule(restriction.position)? {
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
    /// `servers` are those of the rule's service.
    fn new(rule: &Rule, servers: &Arc<Servers>) -> Self {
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
            rewrites_for_servers: rule.rewrite.is_some() && !rule.has_directory(),
            destination: if rule.refuses() {
                Destination::Refusal
            } else if rule.forwards() {
                Destination::Servers(Arc::clone(servers))
            } else {
                Destination::Proxy
            },
        }
    }

    /// Whether this rule's rewritten paths mean nothing to another rule, because that is for other servers.
    fn is_unrelated(&self, other: &Self) -> bool {
        self.rewrites_for_servers
            && match (&self.destination, &other.destination) {
                (_, Destination::Refusal) => false,
                (Destination::Servers(own), Destination::Servers(other)) => {
                    !Arc::ptr_eq(own, other) && own.is_disjoint(other)
                }
                _ => true,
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
        order.serving.iter().filter(|at| **at != restriction.position).any(|&at| {
            let rule = &rules[at];
            let takes_requests = at < restriction.position
                && order.overlap(at, restriction.position)
                && restriction.exceptions.of(at) != Exception::Always;
            let changes_target = rule.rewrite.is_some() || rule.has_directory();
            takes_requests || (changes_target && restriction.scope != Scope::AllTargets)
        })
    };
    entries(rules, &order).into_iter().filter(reaches).map(|restriction| restriction.position).collect()
}
