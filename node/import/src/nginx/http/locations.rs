//! Orders the locations of a server so that the first match is the one that nginx selects.
//!
//! On each level, nginx takes an exact match. Otherwise it finds the longest prefix, and searches the locations nested in that.
//! Unless the prefix has `^~`, it then takes the first regular expression that matches. Only then does the prefix itself count.

use std::cmp::Reverse;
use std::collections::HashSet;

use super::conditions::{Conditions, Test};
use super::fastcgi;
use super::patterns::{self, PathTest, Pattern};
use super::search::Paths;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::syntax::pcre;

#[derive(Clone, Debug)]
pub(super) struct Route<'a> {
    pub(super) when: Conditions,
    /// The `location`, or the `server` for requests that match none.
    pub(super) statement: &'a Statement,
    pub(super) scope: Scope<'a>,
    pub(super) kind: Kind<'a>,
}

impl<'a> Route<'a> {
    /// The location's regular expression, unless another one may have replaced its groups.
    pub(super) fn groups(&self) -> Option<Pattern> {
        let (modifier, pattern) = split(self.statement);
        if !modifier.starts_with('~') || !self.statement.block.any_of(&["if", "rewrite"]).is_empty() {
            return None;
        }
        Pattern::new(pattern, modifier == "~*")
    }

    /// Whether the location goes straight to its access rules and content.
    pub(super) fn is_simple(&self) -> bool {
        matches!(self.kind, Kind::Literal(_) | Kind::Other)
            && (self.statement.name == "server"
                || self
                    .statement
                    .block
                    .any_of(&["return", "rewrite", "if"])
                    .iter()
                    .all(|it| self.tests_script(it)))
    }

    /// The `if`s that can respond to a request which a redirect has led here with one of these paths. `None` if a step may
    /// depend on that path, or change it.
    pub(super) fn steps_for(&self, paths: &Paths) -> Option<Vec<&'a Statement>> {
        let all = self.statement.block.any_of(&["return", "rewrite", "if"]);
        let mut steps = Vec::new();
        for step in all.into_iter().filter(|it| self.statement.name != "server" && !self.tests_script(it)) {
            let words = step.args.peek();
            let is_by_request = ["$request_method", "$http_", "$host", "$scheme", "$remote_addr"]
                .iter()
                .any(|variable| words.concat().trim_start_matches('(').starts_with(variable));
            let keeps_path = step.block.statements().iter().all(|it| {
                it.name != "rewrite"
                    && it.name != "break"
                    && !it.name.ends_with("_pass")
                    && !it.args.peek().concat().contains("$uri")
            });
            match (&*step.name, words) {
                ("if", _) if is_by_request && keeps_path => steps.push(step),
                ("rewrite", [pattern, ..]) => {
                    let matched = narrow(&Conditions::default(), pattern, false);
                    matched
                        .is_none_or(|(when, _)| paths.clone().meeting(&when, "").is_empty())
                        .then_some(())?;
                }
                _ => return None,
            }
        }
        matches!(self.kind, Kind::Literal(_) | Kind::Other).then_some(steps)
    }

    /// Whether the location refuses all requests.
    pub(super) fn is_refusal(&self) -> bool {
        let denies = |it: &&Statement| it.name == "deny" && it.args.peek() == ["all"];
        match self.scope.own().any_of(&["return", "rewrite", "if"]).first() {
            _ if self.kind == Kind::Wider => true,
            Some(step) => {
                step.name == "return"
                    && step.args.peek().first().is_some_and(|status| status.starts_with('4'))
            }
            None => {
                self.scope.all(&["allow", "deny"]).first().is_some_and(denies)
                    && self.scope.get("satisfy").is_none()
            }
        }
    }

    /// Whether a statement only tests that the location's script exists.
    pub(super) fn tests_script(&self, statement: &Statement) -> bool {
        self.statement.block.get("fastcgi_pass").is_some() && fastcgi::tested_file(statement).is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind<'a> {
    /// A location with this path or prefix, which the URI of `proxy_pass` replaces.
    Literal(&'a str),
    /// A regular expression, a named location or the server.
    Other,
    /// The redirect that nginx sends for a proxied prefix without its final slash.
    AddSlash(&'a str),
    /// The location's pattern has no translation, and the conditions match more requests.
    Wider,
}

/// The routes for the requests of a server, which meet `when`.
pub(super) fn routes<'a>(server: &'a Statement, scope: &Scope<'a>, when: &Conditions) -> Vec<Route<'a>> {
    let mut routes = Vec::new();
    add_level(&mut routes, scope, when);
    routes.push(Route { when: when.clone(), statement: server, scope: scope.clone(), kind: Kind::Other });
    routes
}

/// The one route that gets all these requests.
pub(super) fn route_of<'r, 'a>(routes: &'r [Route<'a>], requests: &Conditions) -> Option<&'r Route<'a>> {
    let path = requests.literal_path()?;
    let route = routes.iter().find(|route| route.when.and(Test::Path(path.clone())).is_some())?;
    route.when.covers(requests).then_some(route)
}

/// The modifier and the pattern of a location. nginx also accepts them as one word.
fn split(location: &Statement) -> (&str, &str) {
    if location.args.peek().len() > 1 {
        return (location.arg(0), location.arg(1));
    }
    let mut modifiers = ["=", "^~", "~*", "~", "@"].into_iter();
    modifiers.find_map(|it| Some((it, location.arg(0).strip_prefix(it)?))).unwrap_or(("", location.arg(0)))
}

fn prefix(path: &str) -> Test {
    Test::Path(PathTest::Prefix(path.to_owned()))
}

/// The prefix locations of a level, longest first, each with whether it has `^~`.
fn prefixes<'a>(scope: &Scope<'a>) -> Vec<(&'a Statement, &'a str, bool)> {
    let all = scope.own().named("location").map(|location| (location, split(location)));
    let mut prefixes: Vec<_> = all
        .filter(|(_, (modifier, path))| matches!(*modifier, "" | "^~") && path.starts_with('/'))
        .map(|(location, (modifier, path))| (location, path, modifier == "^~"))
        .collect();
    prefixes.sort_by_key(|(_, path, _)| Reverse(path.len()));
    prefixes
}

fn add_level<'a>(routes: &mut Vec<Route<'a>>, scope: &Scope<'a>, when: &Conditions) {
    add_final_matches(routes, scope, when);
    add_prefixes(routes, scope, when);
}

/// Adds the matches that end the search: exact ones and regular expressions, also in nested locations.
fn add_final_matches<'a>(routes: &mut Vec<Route<'a>>, scope: &Scope<'a>, when: &Conditions) {
    let locations: Vec<_> = scope.own().named("location").map(|it| (it, split(it))).collect();
    let literals = || locations.iter().filter(|(_, (modifier, _))| matches!(*modifier, "" | "^~" | "="));
    let paths: HashSet<&str> = literals().map(|(_, (_, path))| *path).collect();
    for &(statement, (modifier, path)) in literals() {
        let mut add = |exact: &str, statement: &'a Statement, kind| {
            let when = when.and(Test::Path(PathTest::Exact(exact.to_owned())));
            routes.extend(when.map(|when| Route { when, statement, scope: scope.enter(statement), kind }));
        };
        if modifier == "=" {
            add(path, statement, Kind::Literal(path));
        }
        let is_proxied = !statement.block.any_of(&["proxy_pass", "grpc_pass", "fastcgi_pass"]).is_empty();
        if let Some(bare) =
            path.strip_suffix('/').filter(|it| is_proxied && !it.is_empty() && !paths.contains(it))
        {
            // Of an exact and a prefix location with one path, the exact one sends the redirect.
            let exact = literals().find(|(_, split)| *split == ("=", path));
            add(bare, exact.map_or(statement, |(exact, _)| *exact), Kind::AddSlash(path));
        }
    }
    let prefixes = prefixes(scope);
    let longer = |path: &str, only_final: bool| -> Vec<Test> {
        let below =
            prefixes.iter().filter(|(_, other, _)| other.len() > path.len() && other.starts_with(path));
        below.filter(|(.., is_final)| *is_final || !only_final).map(|(_, path, _)| prefix(path)).collect()
    };
    for (statement, path, _) in prefixes.iter().filter(|(it, ..)| it.block.get("location").is_some()) {
        if let Some(when) = when.and(prefix(path)).and_then(|when| when.unless(longer(path, false))) {
            add_final_matches(routes, &scope.enter(statement), &when);
        }
    }
    if !locations.iter().any(|(_, (modifier, _))| modifier.starts_with('~')) {
        return;
    }
    // Regular expressions apply outside each `^~`, and again below a longer prefix that has none.
    let finals: Vec<_> =
        prefixes.iter().filter(|(.., is_final)| *is_final).map(|(_, path, _)| *path).collect();
    let reopened = prefixes
        .iter()
        .filter(|(_, path, is_final)| !is_final && finals.iter().any(|it| path.starts_with(it)));
    let mut areas: Vec<_> =
        reopened.filter_map(|(_, path, _)| when.and(prefix(path))?.unless(longer(path, true))).collect();
    areas.extend(when.unless(finals.iter().map(|path| prefix(path))));
    for &(statement, (modifier, pattern)) in locations.iter().filter(|(_, (it, _))| it.starts_with('~')) {
        for area in &areas {
            let Some((when, is_exact)) = narrow(area, pattern, modifier == "~*") else { continue };
            let scope = scope.enter(statement);
            add_level(routes, &scope, &when);
            routes.push(Route {
                when,
                statement,
                scope,
                kind: if is_exact { Kind::Other } else { Kind::Wider },
            });
        }
    }
}

/// Adds a regular expression to conditions, and returns whether the result is exact.
pub(super) fn narrow(when: &Conditions, pattern: &str, ignores_case: bool) -> Option<(Conditions, bool)> {
    let narrowed = match (PathTest::from_regex(pattern, ignores_case), split_lookahead(pattern, ignores_case))
    {
        (_, Some((wider, exception))) => when.and(Test::Path(wider))?.unless([Test::Path(exception)])?,
        (Some(test), _) => when.and(Test::Path(test))?,
        (None, None) => {
            let wider = when.and(Test::Path(PathTest::wider_than(pattern, ignores_case)))?;
            // A look-around may stand in an alternative that no path can match.
            let narrower = PathTest::narrower_than(pattern, ignores_case);
            if !narrower.is_some_and(|it| Paths::of(&wider).without(&it.regex()).is_empty()) {
                return Some((wider, false));
            }
            wider
        }
    };
    let is_exact = narrowed.is_expressible();
    Some((narrowed, is_exact))
}

/// Reads `^/prefix(?!a|b)rest` as the same without the look-ahead, and an exception.
fn split_lookahead(pattern: &str, ignores_case: bool) -> Option<(PathTest, PathTest)> {
    pcre::anchored_prefix(pattern)?;
    let (path, rest) = patterns::split_literal(pattern)?;
    let tokens = pcre::tokens(rest.strip_prefix("(?!")?);
    let mut depth = 1;
    let end = tokens.iter().position(|token| {
        depth += i32::from(*token == "(") - i32::from(*token == ")");
        depth == 0
    })?;
    let start = PathTest::Prefix(path.clone()).regex();
    let wider = match &*tokens[end + 1..].concat() {
        "" | ".*" | ".*$" if path == "/" => PathTest::Prefix(path),
        rest => PathTest::from_regex(&format!("{start}{rest}"), ignores_case)?,
    };
    Some((wider, PathTest::from_regex(&format!("{start}({})", tokens[..end].concat()), ignores_case)?))
}

fn add_prefixes<'a>(routes: &mut Vec<Route<'a>>, scope: &Scope<'a>, when: &Conditions) {
    for (statement, path, _) in prefixes(scope) {
        let Some(when) = when.and(prefix(path)) else { continue };
        let scope = scope.enter(statement);
        add_prefixes(routes, &scope, &when);
        routes.push(Route { when, statement, scope, kind: Kind::Literal(path) });
    }
}
