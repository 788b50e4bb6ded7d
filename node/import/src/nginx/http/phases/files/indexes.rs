//! Finds the locations that nginx selects anew for the index of a directory.

use super::{possible_handler, root_of};
use crate::draft::Table;
use crate::nginx::access;
use crate::nginx::http::conditions::{Conditions, Test};
use crate::nginx::http::locations::{self, Route};
use crate::nginx::http::patterns::PathTest;
use crate::nginx::http::phases::NewPath;
use crate::nginx::http::phases::content::OTHER_HANDLERS;
use crate::nginx::http::policies::{self, Effect};
use crate::nginx::http::proxy::PASSES;
use crate::nginx::http::search::Paths;
use crate::nginx::http::survey;
use crate::syntax::pcre;

pub(super) const INDEX: &str = "index.html";

/// The requests for directories whose index another location may get, each with that location.
pub(super) fn directories_of_others<'w, 'a>(
    routes: &'w [Route<'a>],
    when: &Conditions,
    route: &Route<'_>,
    rewritten: Option<&NewPath>,
) -> Vec<(Conditions, &'w Route<'a>)> {
    let mut all = Vec::new();
    let Some(any_directory) = PathTest::from_regex("/$", false) else { return all };
    // A request can become one for a directory without ending in a slash itself.
    let becomes_directory = rewritten.is_some_and(|new| new.to.ends_with('/'))
        && (rewritten.is_some_and(|new| new.pattern.is_some())
            || matches!(when.literal_path(), Some(PathTest::Exact(_))));
    for (other, test) in index_locations(routes, route) {
        let directories = match rewritten {
            _ if becomes_directory => Some(when.clone()),
            Some(_) => when.and(Test::Path(any_directory.clone())),
            None => when.and(Test::Path(test.unwrap_or_else(|| any_directory.clone()))),
        };
        all.extend(directories.map(|directories| (directories, other)));
    }
    all
}

/// The other locations that may get the index of a route's directory, each with those directories if they are not all.
fn index_locations<'w, 'a>(
    routes: &'w [Route<'a>],
    route: &Route<'_>,
) -> Vec<(&'w Route<'a>, Option<PathTest>)> {
    let is_other = |other: &&Route<'_>| !std::ptr::eq(other.statement, route.statement);
    if let Some(PathTest::Exact(path)) = route.when.literal_path() {
        let index = route.when.with_path(PathTest::Exact(format!("{path}{INDEX}")));
        return locations::route_of(routes, &index)
            .filter(|_| path.ends_with('/'))
            .map(|other| (other, None))
            .into_iter()
            .collect();
    }
    if route
        .when
        .paths()
        .any(|test| samples(test).any(|it| test.matches(&it) && !test.matches(&(it + INDEX))))
    {
        return routes.iter().filter(is_other).map(|other| (other, None)).collect();
    }
    // The route matches the index too, so only one of higher precedence can take it.
    let earlier = routes.iter().take_while(is_other);
    earlier
        .filter_map(|other| {
            let test = other.when.paths().find(|test| selects(test, INDEX))?;
            Some((other, directories_of(test)))
        })
        .collect()
}

/// Whether another location may get an index with this name.
pub(super) fn may_divert(other: &Route<'_>, route: &Route<'_>, name: &str) -> bool {
    let leaves_route = |test: &PathTest| {
        samples(test).any(|directory| test.matches(&directory) && !test.matches(&(directory + name)))
    };
    !std::ptr::eq(other.statement, route.statement)
        && (other.when.paths().any(|test| selects(test, name)) || route.when.paths().any(leaves_route))
}

/// Whether a test may match an index by its name.
fn selects(test: &PathTest, name: &str) -> bool {
    let pattern = test.regex();
    let extension = survey::extension(name);
    let start = extension.get(..3).unwrap_or(&extension);
    let names_it = test.literal().is_none()
        && !start.is_empty()
        && pcre::tokens(&pattern)
            .windows(start.len() + 1)
            .any(|it| matches!(it[0], r"\." | "." | "(" | "|" | ":") && it[1..].concat() == start);
    names_it || samples(test).any(|it| !test.matches(&it) && test.matches(&(it + name)))
}

/// The policy that refuses the files with this ending for which nginx selects a refusing location. `None` if it would refuse
/// other requests too.
pub(super) fn denial(location: &Route<'_>, routes: &[Route<'_>], ending: &str) -> Option<Effect> {
    const KEYS: [&str; 4] = ["path", "path_is", "path_regex", "unless"];
    let covered = Paths::of(&location.when).matching(&format!("{}$", regex::escape(ending)));
    let mut served = routes.iter().filter(|it| !it.is_refusal() && it.when.overlaps(&location.when));
    if !location.is_refusal()
        || !location.when.is_expressible()
        || served.any(|it| !covered.clone().routed_to(it, routes, "").is_empty())
    {
        return None;
    }
    let mut conditions = Table::default();
    location.when.only_paths().write(&mut conditions);
    let value = |key| Some((key, conditions.get(key)?.clone()));
    let mut keys: Vec<_> = KEYS.into_iter().filter_map(value).collect();
    keys.extend([("path_ends", ending.into()), ("deny", true.into())]);
    Some(Effect { kind: policies::Kind::Index, keys, sources: vec![location.statement.directive] })
}

pub(super) fn is_guarded(location: &Route<'_>) -> bool {
    !location.is_simple()
        || !location.scope.own().any_of(&["deny", "auth_basic", "auth_request", "limit_except"]).is_empty()
}

/// Whether a location serves the same files as `first` to all clients that have passed that.
pub(super) fn serves_alike(other: &Route<'_>, first: &Route<'_>) -> bool {
    std::ptr::eq(other.statement, first.statement)
        || (other.is_simple()
            && has_no_further_guards(other, first)
            && has_same_root(other, first)
            && other.scope.own().any_of(&[&PASSES[..], &OTHER_HANDLERS].concat()).is_empty()
            && possible_handler(other).is_none())
}

/// Whether all clients that have passed `first` also pass the access rules of a location.
pub(super) fn has_no_further_guards(other: &Route<'_>, first: &Route<'_>) -> bool {
    const GUARDS: [&[&str]; 5] =
        [&["allow", "deny"], &["auth_basic"], &["auth_basic_user_file"], &["auth_request"], &["satisfy"]];
    let [own_guards, first_guards] = [other, first].map(|route| {
        GUARDS.iter().flat_map(|names| route.scope.all(names)).map(|it| it.directive).collect::<Vec<_>>()
    });
    (own_guards.is_empty() || own_guards == first_guards)
        && other.scope.own().get("limit_except").is_none()
        && access::lost_restrictions(&other.scope).is_empty()
}

pub(super) fn has_same_root(one: &Route<'_>, other: &Route<'_>) -> bool {
    root_of(one).zip(root_of(other)).is_some_and(|(one, other)| {
        std::ptr::eq(one, other) || (one.name == "root" && other.name == "root" && one.arg(0) == other.arg(0))
    })
}

/// Whether a location matches the index of each of its [`directories_of`].
pub(super) fn takes_each_index(location: &Route<'_>) -> bool {
    let takes = |test: &PathTest| match test {
        PathTest::Exact(path) => path.rsplit('/').next() == Some(INDEX),
        _ => test.literal().is_none() && samples(test).all(|directory| test.matches(&(directory + INDEX))),
    };
    location.when.paths().next().is_some() && location.when.paths().all(takes)
}

/// The directories whose index a test may match; `None` for all.
fn directories_of(test: &PathTest) -> Option<PathTest> {
    if let Some(path) = test.literal() {
        return Some(PathTest::Exact(format!("{}/", path.rsplit_once('/')?.0)));
    }
    let pattern = test.regex();
    let text = pattern.trim_start_matches("(?i)");
    let Some(start) = pcre::anchored_prefix(text).filter(|start| start.len() > 1) else {
        // The name of an index has no slash, so the directory has all that the pattern needs up to its last one.
        let directory = pcre::up_to_last_slash(text)?;
        return PathTest::from_regex(&format!("{directory}(?:.*/)?$"), pattern.starts_with("(?i)"));
    };
    let (parent, name) = start.rsplit_once('/')?;
    let (start, rest) = if INDEX.starts_with(&name.to_ascii_lowercase()) {
        (parent, "(?:/.*)?/$")
    } else {
        (&*start, ".*/$")
    };
    PathTest::from_regex(&(PathTest::Prefix(start.to_owned()).regex() + rest), pattern.starts_with("(?i)"))
}

/// Directories at and below the beginning of the paths that a test matches.
fn samples(test: &PathTest) -> impl Iterator<Item = String> {
    let start = pcre::anchored_prefix(test.regex().trim_start_matches("(?i)")).unwrap_or_default();
    let parent = start.rsplit_once('/').map_or("", |(parent, _)| parent);
    [format!("{parent}/"), format!("{start}/"), format!("{start}a/")].into_iter()
}
