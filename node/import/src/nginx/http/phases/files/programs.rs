//! Finds the scripts that a location with files runs as an index or as the fallback of `try_files`.
//!
//! nginx selects a location anew for such a script. Cygnet runs it in the rule that has the files, so that rule lists only the
//! scripts which this other location would get, and would run for the same clients.

use std::path::Path;

use cygnet_traffic::http::files::scripts;

use super::holdings::Holdings;
use super::indexes::{denial, has_no_further_guards, has_same_root};
use super::scripts::LISTED_MAX;
use super::{names, root_of, sends_files};
use crate::draft::edits;
use crate::nginx::http::conditions::{Conditions, Test};
use crate::nginx::http::fastcgi::{self, Program};
use crate::nginx::http::limits;
use crate::nginx::http::locations::{self, Kind, Route};
use crate::nginx::http::patterns::PathTest;
use crate::nginx::http::phases::Writer;
use crate::nginx::http::phases::redirects::{End, Fallback};
use crate::nginx::http::policies::Effect;
use crate::nginx::http::rules::Action;
use crate::nginx::http::search::Paths;
use crate::nginx::tree::Statement;
use crate::report::Severity;

/// The scripts of a location with files.
#[derive(Clone, Default)]
pub(super) struct Programs<'a> {
    /// The location with `fastcgi_pass` that runs them.
    pub(super) runner: Option<Route<'a>>,
    /// The names of `index` that run.
    pub(super) indexes: Vec<String>,
    /// The names of `index` that are scripts, and that nginx never runs here.
    pub(super) refused: Vec<String>,
    /// The entries of `scripts` for the indexes.
    listed: Vec<String>,
    /// Further entries, which hold only for the directories that match the test.
    below: Option<(PathTest, String)>,
    /// The policies that keep other indexes from running.
    denials: Vec<Effect>,
    /// The extension that makes a script of a missing path, with its dot.
    pub(super) extension: Option<String>,
    /// Its path is that below the directory.
    pub(super) fallback: Option<Fallback>,
    /// Whether nginx passes the request's path as the name of the fallback script.
    keeps_name: bool,
    /// The `if`s of the runner.
    pub(super) steps: Vec<&'a Statement>,
}

impl Programs<'_> {
    /// The same without the indexes.
    pub(super) fn only_fallback(&self) -> Self {
        Self {
            runner: self.runner.clone(),
            fallback: self.fallback.clone(),
            keeps_name: self.keeps_name,
            ..Self::default()
        }
    }

    /// The directories in which any index runs, if those are not all, and the scripts for them.
    pub(super) fn widened(&self) -> Option<(PathTest, Self)> {
        let (directories, script) = self.below.clone()?;
        Some((directories, Self { listed: vec![script], below: None, ..self.clone() }))
    }

    /// A test for the paths that continue after an index. Cygnet would run that index, whereas nginx finds no such file.
    pub(super) fn past_index(&self) -> Option<PathTest> {
        let is_fallback = |script: &String| self.fallback.as_ref().is_some_and(|it| it.path == *script);
        if self.listed.iter().all(is_fallback) {
            return None;
        }
        let endings = self.indexes.iter().map(|name| format!("/{name}")).chain(self.extension.clone());
        let names: Vec<_> = endings.map(|ending| format!("{}/", regex::escape(&ending))).collect();
        PathTest::from_regex(&names.join("|"), false)
    }
}

impl<'w, 'a> Writer<'w, 'a> {
    pub(super) fn programs(
        &mut self,
        (when, end): (&Conditions, &End),
        holdings: &Holdings<'_, 'a>,
    ) -> Programs<'a> {
        let route = holdings.route;
        let try_files = route.scope.own().get("try_files");
        let mut programs = self.fallback_script((when, end), route).unwrap_or_default();
        let extension = end.split().and_then(|(path, query)| Some((path.strip_prefix("$uri")?, query)));
        if let Some((try_files, (extension, query))) = try_files.zip(extension)
            && holdings.prefix.is_some()
            && query.len() <= 1
            && scripts::extension(Path::new(&format!("a{extension}")), true) == extension.strip_prefix('.')
            && self.add_ending((try_files, extension), holdings, &mut programs)
        {
            programs.extension = Some(extension.to_owned());
            if !query.is_empty() {
                self.context.notes.different(try_files.directive, "the script also gets the request's query");
            }
        }
        if holdings.prefix.is_none() || !try_files.is_none_or(names::tries_index) {
            return programs;
        }
        for index in route.scope.all(&["index"]) {
            let is_script = |name: &&String| {
                scripts::extension(Path::new(name), true).is_some()
                    && fastcgi::is_literal(&format!("/{name}"))
                    && !name.contains('/')
            };
            for name in index.args.peek().iter().filter(is_script) {
                if self.add_ending((index, &format!("/{name}")), holdings, &mut programs) {
                    programs.indexes.push(name.clone());
                }
            }
        }
        programs
    }

    /// Apart from its own steps, whether `runner` would run the file that `first` has found, for all clients that have passed `first`.
    fn runs_for(&self, runner: &Route<'a>, first: &Route<'a>, uri: &str) -> bool {
        let has_own_test = |it: &Statement| {
            it.args.peek().first().is_some_and(|name| name == "$uri" || name == "$fastcgi_script_name")
        };
        Program::of(runner, self.constants).is_ok_and(|program| {
            program.fixed.as_ref().is_none_or(|script| script == uri)
                && (has_same_root(runner, first) || (program.remote.is_some() && !program.tests_file))
                && runner.scope.own().get("try_files").is_none_or(has_own_test)
                && has_no_further_guards(runner, first)
        })
    }

    /// The paths that the `rewrite` and `if` of the server may treat specially. They run again after an internal redirect.
    fn diverted_by_server(&self) -> Vec<PathTest> {
        let steps = self.routes.last().map(|server| server.scope.own().any_of(&["rewrite", "if"]));
        let test = |step: &Statement| match (&*step.name, step.args.peek()) {
            ("rewrite", [pattern, ..]) => Some(PathTest::wider_than(pattern, false)),
            (_, words)
                if !words.iter().take(2).any(|it| it.ends_with("$uri") || it.ends_with("$document_uri")) =>
            {
                None
            }
            (_, [_, operator, pattern, ..]) if matches!(&**operator, "=" | "~" | "~*") => {
                Some(PathTest::wider_than(
                    pattern.strip_suffix(')').filter(|_| step.args.peek().len() == 3).unwrap_or(pattern),
                    true,
                ))
            }
            _ => PathTest::from_regex("[^/]$", false),
        };
        steps.into_iter().flatten().filter_map(test).collect()
    }

    /// The script that gets the requests for missing files.
    fn fallback_script(
        &mut self,
        (when, end): (&Conditions, &End),
        route: &Route<'a>,
    ) -> Option<Programs<'a>> {
        let named = route.scope.named_location(&end.uri).filter(|_| end.uri.starts_with('@'));
        let (runner, mut fallback) = if let Some(named) = named {
            let scope = self.routes.last()?.scope.enter(named);
            let runner = Route { when: when.clone(), statement: named, scope, kind: Kind::Other };
            let path = Program::of(&runner, self.constants).ok()?.fixed?;
            (runner, Fallback { path, has_path_info: false, query: String::new() })
        } else {
            let fallback = end.fallback()?;
            if !end.is_rewrite && self.diverted_by_server().iter().any(|it| it.matches(&fallback.path)) {
                return None;
            }
            (self.runner_of(&fallback, when)?.clone(), fallback)
        };
        let steps = runner.steps_for(&fallback.paths())?;
        if named.is_none() {
            let below = below_directory(&fallback.path, route)?.to_owned();
            // `{path}` lacks the prefix that an `alias` replaces.
            if below != fallback.path && fallback.value().contains("{path}") {
                return None;
            }
            fallback.path = below;
        }
        if !self.runs_for(&runner, route, &fallback.path) {
            return None;
        }
        for statement in named.into_iter().chain(runner.scope.get("internal")) {
            self.context.notes.translated(statement.directive);
        }
        let keeps_name = named.is_some();
        Some(Programs {
            runner: Some(runner),
            fallback: Some(fallback),
            keeps_name,
            steps,
            ..Programs::default()
        })
    }

    /// Lists the scripts that stand for the location's paths once an ending follows them: the name of an index after its slash,
    /// or an extension. Returns whether a location runs any.
    fn add_ending(
        &mut self,
        (index, ending): (&Statement, &str),
        holdings: &Holdings<'_, 'a>,
        programs: &mut Programs<'a>,
    ) -> bool {
        let (route, routes) = (holdings.route, self.routes);
        let (stems, name) = ending.strip_prefix('/').map_or(("[^/]$", ending), |name| ("/$", name));
        let directories = Paths::default().matching(stems).routed_to(route, routes, "");
        let whose_index_goes_to = |target: &Route<'a>| directories.clone().routed_to(target, routes, name);
        let own_position = routes.iter().position(|it| std::ptr::eq(it.statement, route.statement));
        // This test needs no other location, so it is quick even beside thousands of them.
        let may_get = |(position, other): &(usize, &Route<'a>)| {
            let paths = Paths::of(&route.when).matching(stems).meeting(&other.when, name);
            let is_earlier = Some(*position) < own_position;
            may_get_index(other, route, name)
                && !if is_earlier { paths.missing(&other.when) } else { paths }.is_empty()
        };
        let mut targets: Vec<_> = routes.iter().enumerate().filter(may_get).map(|(_, other)| other).collect();
        targets.retain(|it| !whose_index_goes_to(it).is_empty());
        if targets.iter().any(|it| it.is_refusal())
            && index.args.peek().last().is_some_and(|last| last != name)
        {
            self.context.notes.minor(
                index.directive,
                format!("where a location refuses `{name}`, the next index may stand for the directory"),
            );
        }
        if targets.iter().all(|it| it.is_refusal()) {
            programs.refused.push(name.to_owned());
            return false;
        }
        let suits = |it: &Route<'a>| {
            programs.runner.as_ref().is_none_or(|runner| std::ptr::eq(runner.statement, it.statement))
                && self.runs_for(it, route, ending)
        };
        let Some(runner) = targets.iter().copied().rfind(|it| suits(it)) else { return false };
        targets.retain(|it| !std::ptr::eq(it.statement, runner.statement));
        // The rewrites of the runner divert some scripts, as those of the server do.
        let Some(steps) = runner.steps_for(&Paths::default().without("^")) else { return false };
        let rewrites = runner.scope.own().named("rewrite");
        let by_runner =
            rewrites.filter_map(|it| Some(locations::narrow(&Conditions::default(), it.arg(0), false)?.0));

        let by_server =
            self.diverted_by_server().into_iter().filter_map(|it| Conditions::default().and(Test::Path(it)));
        let diverted: Vec<_> = by_server.chain(by_runner).collect();
        // The steps of the server have had the directory already.
        let of_runner = whose_index_goes_to(runner);
        let is_diverted = diverted.iter().any(|when| {
            let indexes = of_runner.clone().meeting(when, name);
            !if runner.scope.own().get("rewrite").is_some() { indexes } else { indexes.missing(when) }
                .is_empty()
        });
        // A location with one script runs that in place of any other index.
        let fixed = Program::of(runner, self.constants).ok().and_then(|program| program.fixed);
        let script_of = |directory: &str| {
            let path = format!("{directory}{name}");
            let is_run = |script: &&str| {
                fastcgi::is_literal(script) && fixed.as_ref().is_none_or(|only| only == script)
            };
            below_directory(&path, route).filter(is_run).map(str::to_owned)
        };
        let few = of_runner
            .clone()
            .list(LISTED_MAX)
            .and_then(|all| all.iter().map(|it| script_of(it)).collect::<Option<Vec<_>>>());
        let denials: Option<Vec<_>> = targets.iter().map(|other| denial(other, routes, ending)).collect();
        // A runner may send all scripts but some to the fallback. Then only their directories need an index.
        let exempt = exempt_scripts(runner, programs).filter(|_| diverted.len() == 1 && fixed.is_none());
        let exempt = exempt.and_then(|test| {
            let rest = of_runner.clone().without(&test.regex());
            let scripts = Conditions::default().and(Test::Path(test.clone()))?;
            let few = rest.meeting(&scripts, name).list(LISTED_MAX)?;
            let few = few.iter().map(|it| script_of(it)).collect::<Option<Vec<_>>>()?;
            let is_exact = of_runner.clone().matching(&test.regex()).meeting(&diverted[0], name).is_empty();
            is_exact.then_some((test, few))
        });
        match (few, denials, exempt) {
            (None, Some(denials), Some((test, few))) => {
                programs.listed.extend(few);
                programs.below = Some((test, format!("**{ending}")));
                programs.denials.extend(denials);
            }
            (Some(few), ..) if !is_diverted => {
                // A location with files would send the source, which a request shows only where such a file exists.
                let mut present = holdings.directories_with(name).into_iter();
                let has_others = present.any(|directory| !few.contains(&format!("{directory}{ending}")));
                programs.listed.extend(few);
                if !targets.iter().all(|it| it.is_refusal() || (sends_files(it) && !has_others)) {
                    self.context.notes.broken(
                        index.directive,
                        format!("where another location gets `{name}`, it does not stand for its directory"),
                    );
                }
            }
            (_, Some(denials), _) if !is_diverted && fixed.is_none() => {
                programs.listed.push(format!("**{ending}"));
                programs.denials.extend(denials);
            }
            _ => {
                let prefix = holdings.prefix.unwrap_or_default();
                let present = holdings
                    .directories_with(name)
                    .into_iter()
                    .chain([""])
                    .map(|it| format!("{prefix}{it}/"));
                let runs = |directory: &String| {
                    let path = format!("{directory}{name}");
                    let first = routes.iter().find(|it| it.when.matches_path(&path));
                    first.is_some_and(|it| std::ptr::eq(it.statement, runner.statement))
                        && !diverted.iter().any(|it| it.matches_path(&path))
                };
                let mut present: Vec<_> = present.filter(runs).filter_map(|it| script_of(&it)).collect();
                present.sort_by_key(|path| (path.len(), path.clone()));
                present.dedup();
                present.truncate(LISTED_MAX);
                if present.is_empty() {
                    return false;
                }
                programs.listed.extend(present);
                let consequence = format!(
                    "not each `{name}` runs alike, so only those in the rule's `scripts` stand for their directory"
                );
                self.context.notes.broken(index.directive, consequence);
            }
        }
        runner.scope.get("internal").inspect(|internal| self.context.notes.translated(internal.directive));
        programs.runner = Some(runner.clone());
        programs.steps = steps;
        true
    }

    /// Lets the action of a location with files run its scripts too. Returns `None` if the servers have no translation.
    pub(super) fn run_programs(
        &mut self,
        action: &mut Action,
        programs: &Programs<'a>,
        (first, directory): (&Route<'a>, &str),
    ) -> Option<()> {
        let runner = programs.runner.as_ref()?;
        let program = Program::of(runner, self.constants).ok()?;
        let of_runner = self.pools.fastcgi(program.pass, &runner.scope, self.constants, self.context)?;
        let notes = &mut self.context.notes;
        let mut params = program.params(&runner.scope, self.constants, notes);
        let mut scripts = programs.listed.clone();
        if let Some(fallback @ Fallback { path, .. }) = &programs.fallback {
            let source = first.scope.own().get("try_files").unwrap_or(first.statement).directive;
            let is_listed =
                |it: &String| it == path || it.strip_prefix("**").is_some_and(|end| path.ends_with(end));
            if !scripts.iter().any(is_listed) {
                scripts.push(path.clone());
            }
            action.set("fallback", fallback.value());
            notes.minor(
                source,
                "the script also gets directories without an index, hidden files, and the methods other than GET and HEAD for any file",
            );
            // A parameter would hold for the indexes too.
            if programs.keeps_name && programs.indexes.is_empty() {
                params.entry("SCRIPT_NAME".to_owned()).or_insert_with(|| "{path}".into());
            }
            if !program.tests_file && !program.pass.arg(0).starts_with("unix:") {
                let find =
                    |path: &str| self.context.files.resolve(format!("{directory}{path}"), Path::new(""));
                if !find(path).exists() {
                    let severity = if find("").exists() { Severity::Broken } else { Severity::Different };
                    notes.remark(
                        source,
                        severity,
                        &format!("{path} runs only if the node has it too, beside the other files"),
                    );
                }
            }
        }
        action.pool = of_runner.pool;
        // nginx applies the limit of each location that it selects by the path.
        action.max_body = limits::max_body(&first.scope, notes)
            .into_iter()
            .chain(of_runner.max_body.filter(|_| !programs.keeps_name))
            .min();
        action.keys.extend(of_runner.keys.into_iter().filter(|(key, _)| key.starts_with("buffer")));
        action.set("scripts", scripts);
        action.keys.extend(Program::settings(program.root(directory), params).map(|it| ("fastcgi", it)));
        action.effects.extend(programs.denials.iter().cloned());
        // The headers that nginx hides are none of a file, unless the location adds them itself.
        for removal in of_runner.response_headers.into_iter().filter(|(_, change)| *change == edits::REMOVE) {
            if edits::get(&action.response_headers, &removal.0).is_none() {
                action.response_headers.insert(0, removal);
            }
        }
        Some(())
    }
}

/// The only scripts that a location runs, if its `rewrite` sends all others to the fallback.
fn exempt_scripts(runner: &Route<'_>, programs: &Programs<'_>) -> Option<PathTest> {
    let [rewrite] = runner.scope.own().any_of(&["rewrite"])[..] else { return None };
    let target = End::of_rewrite(rewrite.arg(0), rewrite.arg(1)).fallback()?;
    let (diverted, _) = locations::narrow(&Conditions::default(), rewrite.arg(0), false)?;
    let is_fallback = programs.fallback.as_ref()?.value() == target.value();
    diverted.excepted_paths().next().filter(|_| is_fallback && diverted.paths().next().is_none()).cloned()
}

/// Whether a location may get the index of a directory of `first`.
fn may_get_index(other: &Route<'_>, first: &Route<'_>, name: &str) -> bool {
    if let Some(PathTest::Exact(path)) = other.when.literal_path()
        && !path.ends_with(name)
    {
        return false;
    }
    let starts = other
        .when
        .literal_path()
        .and_then(PathTest::literal)
        .zip(first.when.literal_path().and_then(PathTest::literal));
    !matches!(other.kind, Kind::AddSlash(_))
        && starts.is_none_or(|(one, other)| one.starts_with(other) || other.starts_with(one))
}

/// The path of a file below the location's directory, given its URI.
pub(super) fn below_directory<'u>(uri: &'u str, route: &Route<'_>) -> Option<&'u str> {
    match (root_of(route), route.kind) {
        (Some(root), _) if root.name == "root" => Some(uri),
        (_, Kind::Literal(prefix)) if route.scope.own().get("alias").is_some() => {
            uri.strip_prefix(prefix.trim_end_matches('/'))
        }
        _ => None,
    }
}
