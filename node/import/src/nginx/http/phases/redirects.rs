//! Internal redirects: where the request for a missing file goes, and whether that is a script.
//!
//! `try_files`, `rewrite` and a named location spell the same redirect differently. An [`End`] has it in one form.

use std::path::Path;

use super::Writer;
use crate::nginx::http::conditions::{Conditions, Test};
use crate::nginx::http::fastcgi::{self, Program, Split};
use crate::nginx::http::locations::{self, Route};
use crate::nginx::http::patterns::{PathTest, Pattern};
use crate::nginx::http::search::Paths;
use crate::nginx::http::variables::substitute;
use crate::nginx::tree::Statement;

pub(super) const NOT_FOUND: &str = "=404";
/// Stands for a redirect without a translation. The files are still served, and the report names the loss.
const UNKNOWN: &str = "=501";

/// Where the requests for missing files go.
pub(super) struct End {
    /// As the last argument of `try_files`: a URI, a named location or a status.
    pub(super) uri: String,
    /// The pattern whose groups it, or another argument, can use.
    pub(super) groups: Option<Pattern>,
    /// After a `rewrite`, the steps of the server do not run again.
    pub(super) is_rewrite: bool,
}

impl End {
    /// The same redirect as a `rewrite` makes.
    pub(super) fn of_rewrite(pattern: &str, target: &str) -> Self {
        let uri = match pattern.trim_start_matches('^').trim_end_matches('$') {
            "(.*)" | "(.+)" | "(/.*)" => target.replace("$1", "$uri"),
            "/(.*)" | "/(.+)" | "/?(.*)" => target.replace("/$1", "$uri"),
            _ => target.to_owned(),
        };
        // Unlike `try_files`, `rewrite` keeps the query, unless it ends with `?`.
        let uri = match uri.strip_suffix('?') {
            Some(without_query) => without_query.to_owned(),
            None if uri.ends_with("$request_uri") || uri.ends_with("$is_args$args") => uri,
            None => format!("{uri}{}$args", if uri.contains('?') { '&' } else { '?' }),
        };
        Self { groups: Pattern::new(pattern, false).filter(|_| has_group(&uri)), uri, is_rewrite: true }
    }

    /// The path, and the query in the form of `fallback`.
    pub(super) fn split(&self) -> Option<(&str, String)> {
        const OWN_QUERY: [&str; 4] = ["$is_args$args", "$is_args$query_string", "$args", "$query_string"];
        let Some((path, query)) = self.uri.split_once('?') else {
            let kept = OWN_QUERY.iter().find_map(|end| self.uri.strip_suffix(end));
            let keeps = kept.is_some() || self.uri.ends_with("$request_uri");
            return Some((kept.unwrap_or(&self.uri), if keeps { "" } else { "?" }.to_owned()));
        };
        let (own, added): (Vec<_>, Vec<_>) = query.split('&').partition(|part| OWN_QUERY.contains(part));
        let added = added.join("&");
        if !added.chars().all(|it| it.is_ascii_graphic() && !"?#{}".contains(it)) {
            return None;
        }
        let added = substitute(&added, str::to_owned, |name| self.variable(name))?;
        let start = if added.is_empty() { "" } else { "?" };
        Some((path, format!("{start}{added}{}", if own.is_empty() { "?" } else { "" })))
    }

    /// Cygnet's name for a variable in `fallback` and `try_files`.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        match name {
            "uri" | "document_uri" => Some("{path}".to_owned()),
            _ => self.groups.as_ref()?.variable(name),
        }
    }

    /// The file that it names, if that is the same for all requests.
    pub(super) fn fallback(&self) -> Option<Fallback> {
        let (given, query) = self.split()?;
        let continued = ["/$uri", "$uri", "$request_uri"].iter().find_map(|end| given.strip_suffix(end));
        let path = continued.unwrap_or(given).to_owned();
        fastcgi::is_literal(&path).then_some(Fallback { path, has_path_info: continued.is_some(), query })
    }
}

/// A redirect to one script.
#[derive(Clone)]
pub(super) struct Fallback {
    pub(super) path: String,
    /// Whether the request's path follows that of the script.
    pub(super) has_path_info: bool,
    /// Empty if the request keeps its own, and gets no more.
    pub(super) query: String,
}

impl Fallback {
    /// The value of `fallback`.
    pub(super) fn value(&self) -> String {
        format!("{}{}{}", self.path, if self.has_path_info { "{path}" } else { "" }, self.query)
    }

    /// The paths that nginx selects a location for.
    pub(super) fn paths(&self) -> Paths {
        let test = match self.has_path_info {
            true => PathTest::Prefix(format!("{}/", self.path)),
            false => PathTest::Exact(self.path.clone()),
        };
        Paths::default().matching(&test.regex())
    }
}

fn has_group(text: &str) -> bool {
    text.split('$')
        .skip(1)
        .any(|rest| rest.trim_start_matches('{').starts_with(|it: char| it.is_ascii_digit()))
}

impl<'w, 'a> Writer<'w, 'a> {
    /// Divides the requests of a location by where they go if their file is missing.
    pub(super) fn ends(
        &mut self,
        when: &Conditions,
        route: &Route<'a>,
        has_files: bool,
    ) -> Vec<(Conditions, End)> {
        let words = route.scope.own().get("try_files").map_or(&[][..], |it| it.args.words_from(0));
        let last = words.last().map_or(NOT_FOUND, String::as_str);
        let named = route.scope.named_location(last).filter(|_| has_files && last.starts_with('@'));
        if let Some((named, ends)) = named.and_then(|named| Some((named, ends_of_rewrites(named, when)?))) {
            for statement in named.block.statements().iter().chain([named]) {
                statement.args.ignore_all();
                self.context.notes.translated(statement.directive);
                self.context.notes.enforced(statement.directive);
            }
            return ends;
        }
        let groups = route.groups().filter(|_| words.iter().any(|word| has_group(word)));
        let captured = groups.as_ref().and_then(|pattern| when.capturing(pattern));
        let end =
            End { uri: last.to_owned(), groups: groups.filter(|_| captured.is_some()), is_rewrite: false };
        vec![(captured.unwrap_or_else(|| when.clone()), end)]
    }

    /// The location that runs the script of a redirect, whatever follows its name.
    pub(super) fn runner_of(&self, fallback: &Fallback, when: &Conditions) -> Option<&'w Route<'a>> {
        let goes_to = |route: &&Route<'a>| {
            route.when.overlaps(&when.with_path(PathTest::Prefix(fallback.path.clone())))
                && !fallback.paths().routed_to(route, self.routes, "").is_empty()
        };
        let runner = if fallback.has_path_info {
            let mut takers = self.routes.iter().filter(|it| !it.is_refusal()).filter(goes_to);
            let first = takers.next()?;
            takers.all(|other| std::ptr::eq(other.statement, first.statement)).then_some(first)?
        } else {
            self.route_of(&when.with_path(PathTest::Exact(fallback.path.clone())))?
        };
        let program = Program::of(runner, self.constants).ok()?;
        (!fallback.has_path_info || program.split != Split::Nowhere).then_some(runner)
    }

    /// Adds the responses that the `if`s of a script's location give to the requests that another location leads there.
    pub(super) fn repeat_steps(&mut self, steps: &[&'a Statement], when: &Conditions, runner: &Route<'a>) {
        for step in steps {
            self.add_if(step, &runner.scope, when, runner);
        }
    }

    /// Whether a rule from `first` on can take the request for a file.
    pub(super) fn takes_files(&self, first: usize) -> bool {
        let reading = Test::Methods(vec!["GET".to_owned(), "HEAD".to_owned()]);
        self.rules[first..].iter().any(|rule| rule.when.and(reading.clone()).is_some())
    }
}

/// The redirects of a named location that does nothing else.
fn ends_of_rewrites(named: &Statement, when: &Conditions) -> Option<Vec<(Conditions, End)>> {
    let rewrites: Vec<_> = named.block.statements().iter().filter(|it| it.name != "internal").collect();
    if rewrites.is_empty() || rewrites.iter().any(|it| it.name != "rewrite") {
        return None;
    }
    let status = |uri: &str| End { uri: uri.to_owned(), groups: None, is_rewrite: true };
    let mut ends = Vec::new();
    for (position, rewrite) in rewrites.iter().enumerate() {
        let (pattern, target, flag) = (rewrite.arg(0), rewrite.arg(1), rewrite.arg(2));
        let Some((narrowed, is_exact)) = locations::narrow(when, pattern, false) else { continue };
        let is_last = flag == "last" || (flag.is_empty() && position + 1 == rewrites.len());
        let is_internal =
            is_last || (flag == "break" && Path::new(target).extension().is_some_and(|it| it == "html"));
        let end = if is_internal { End::of_rewrite(pattern, target) } else { status(UNKNOWN) };
        let captured =
            end.groups.as_ref().map_or(Some(narrowed.clone()), |groups| narrowed.capturing(groups));
        match captured.filter(|_| is_exact) {
            Some(narrowed) => ends.push((narrowed, end)),
            None => return Some(ends.into_iter().chain([(when.clone(), status(UNKNOWN))]).collect()),
        }
        if PathTest::takes_all(pattern) {
            return Some(ends);
        }
    }
    ends.push((when.clone(), status(NOT_FOUND)));
    Some(ends)
}
