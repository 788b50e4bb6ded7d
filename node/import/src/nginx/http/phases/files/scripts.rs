//! The last phase, for the locations with `fastcgi_pass`.
//!
//! A rule with `scripts` does more than such a location: it sends the files that are no scripts, and runs the first script in a
//! path. So it gets only the paths for which that makes no difference, and the others count as missing.

use super::{Mapping, root_of};
use crate::draft::Value;
use crate::nginx::http::conditions::{Conditions, Test};
use crate::nginx::http::fastcgi::{self, Program, Split};
use crate::nginx::http::locations::Route;
use crate::nginx::http::pages;
use crate::nginx::http::patterns::PathTest;
use crate::nginx::http::phases::redirects::{self, End};
use crate::nginx::http::phases::{Logins, NOT_FOUND, NewPath, Writer};
use crate::nginx::http::rules::Action;
use crate::nginx::http::search::Paths;

/// Maximum number of scripts that a rule names one by one.
pub(super) const LISTED_MAX: usize = 16;

const NO_DIRECTORY: &str = "the directory of the scripts has no translation; name it in `root`";
const NO_EXTENSION: &str = "Cygnet runs only the scripts that a rule lists; name their extension in the location, or one file in `SCRIPT_FILENAME`";

impl<'a> Writer<'_, 'a> {
    /// The error is the cause of the loss.
    pub(in crate::nginx::http::phases) fn add_scripts(
        &mut self,
        (when, end): (&Conditions, &End),
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
        logins: &Logins,
    ) -> Result<(), &'static str> {
        let Route { statement, scope, .. } = route;
        let program = Program::of(route, self.constants)?;
        let mut action = self
            .pools
            .fastcgi(program.pass, scope, self.constants, self.context)
            .ok_or("the destination has no translation")?;
        let mut params = program.params(scope, self.constants, &mut self.context.notes);
        let own_root = fastcgi::root(scope, self.constants);
        let mut narrowed = Some(when.clone());
        let requests = Paths::of(when).routed_to(route, self.routes, "");

        let mut is_local = program.remote.is_none() || program.tests_file;
        if let Some(script) = &program.fixed {
            // Only a node that has the script can resolve the links that lead to it.
            is_local = program.resolves_links && program.remote.is_none();
            action.set("scripts", script);
            action.set("fallback", script);
            if is_local {
                action.set("try_files", vec![script]);
            }
            let has_split = program.split != Split::ByServer;
            let names_script = requests.without(&PathTest::Segments(script.clone()).regex()).is_empty();
            if rewritten.is_none() && !(has_split && names_script) {
                if has_split {
                    self.context
                        .notes
                        .minor(program.pass.directive, "`SCRIPT_NAME` is the whole path, and is not split");
                }
                params.entry("SCRIPT_NAME".to_owned()).or_insert_with(|| "{path}".into());
            }
        } else if let Some(NewPath { script: Some(script), .. }) = rewritten {
            action.set("scripts", script);
        } else if let Some(NewPath { to, .. }) = rewritten {
            action.set("scripts", script_in(to, &program).ok_or(NO_EXTENSION)?);
        } else if program.extensions.is_empty() {
            // Such as the status page of php-fpm, which is no file.
            is_local = program.tests_file;
            let paths = requests.list(LISTED_MAX).filter(|all| all.iter().all(|it| fastcgi::is_literal(it)));
            action.set("scripts", paths.filter(|all| !all.is_empty()).ok_or(NO_EXTENSION)?);
        } else {
            action.set("scripts", Value::list(program.extensions.iter().map(|it| format!("**.{it}"))));
            narrowed = self.narrow_to_scripts(when, requests, &program);
        }
        let is_redirected = rewritten.is_some_and(|it| it.script.is_some());
        is_local &= !is_redirected;
        if let Some(fallback) = self.own_fallback((when, end), route)?.filter(|_| rewritten.is_none()) {
            action.set("fallback", fallback);
        }
        if is_redirected {
            action.keys.retain(|(key, _)| *key != "fallback" && *key != "try_files");
        }
        if program.fixed.is_none() || is_redirected {
            action.set("try_files", vec!["{path}"]);
        }
        let mut sources = vec![statement.directive, program.pass.directive];
        let local = if is_local {
            self.local_scripts(narrowed.as_ref().unwrap_or(when), route, rewritten, &program)?
        } else {
            None
        };
        let root = if let Some((Mapping { when, directory: files, path }, link_targets)) = local {
            action.keys.extend(link_targets.map(|targets| ("link_targets", targets)));
            pages::keep(&files, root_of(route).unwrap_or(statement).directive, self.context);
            action.keys.insert(0, ("files", (&files).into()));
            if path.is_some() && root_of(route).is_some_and(|root| root.name == "alias") {
                params.entry("SCRIPT_NAME".to_owned()).or_insert_with(|| "{path}".into());
            }
            path.into_iter().for_each(|path| path.apply(&mut action));
            narrowed = narrowed.and(Some(when));
            sources.extend(root_of(route).map(|root| root.directive));
            program.root(&files).map(str::to_owned)
        } else {
            if program.resolves_links && is_redirected {
                let how = "after a `rewrite`, the script's directory keeps its links; reload the pool when a deployment switches one";
                self.context.notes.different(program.pass.directive, how);
            }
            rewritten.cloned().into_iter().for_each(|path| path.apply(&mut action));
            Some(program.remote.clone().or(own_root).ok_or(NO_DIRECTORY)?)
        };
        action.keys.extend(Program::settings(root.as_deref(), params).map(|settings| ("fastcgi", settings)));
        logins.apply(&mut action);
        if let Some(narrowed) = narrowed {
            self.add(&narrowed, action, &sources);
        }
        self.add_not_found(when, route);
        Ok(())
    }

    /// The directory in which the node finds the scripts, and its `link_targets`; `None` if only the servers have them.
    fn local_scripts(
        &mut self,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
        program: &Program<'_>,
    ) -> Result<Option<(Mapping, Option<Value>)>, &'static str> {
        let root = root_of(route).ok_or(NO_DIRECTORY)?;
        // `SCRIPT_NAME` follows a `rewrite`. It can be set instead, unless a `PATH_INFO` may follow it.
        let is_whole = route.statement.args.peek().last().is_some_and(|pattern| pattern.ends_with("php)$"));
        let mapping = self.mapping(root, when, route, rewritten);
        let mapping =
            mapping.filter(|it| root.name == "root" || it.path.is_none() || is_whole).ok_or(NO_DIRECTORY)?;
        let holdings = self.holdings(root, &mapping, route, rewritten);
        let needs_files = program.tests_file || program.resolves_links || root.name != "root";
        if !needs_files && holdings.tree.scripts.is_empty() && !program.pass.arg(0).starts_with("unix:") {
            let how = "only the servers seem to have the scripts, so none runs in a directory with a dot in its name";
            self.context.notes.different(program.pass.directive, how);
            return Ok(None);
        }
        Ok(Some((mapping, holdings.link_targets(root, &mut self.context.notes))))
    }

    /// Refuses those `requests` of a location that name no script. Returns the conditions for the paths in which Cygnet finds
    /// the same script as nginx.
    fn narrow_to_scripts(
        &mut self,
        when: &Conditions,
        requests: Paths,
        program: &Program<'_>,
    ) -> Option<Conditions> {
        let extension = match &program.extensions[..] {
            [only] => format!(r"\.{only}"),
            all => format!(r"\.({})", all.join("|")),
        };
        let except = |regex: &str| when.unless(PathTest::from_regex(regex, false).map(Test::Path));
        let with_script = format!("{extension}(/|$)");
        let others = requests.clone().without(&with_script);
        if let Some(when) = except(&with_script).filter(|_| !others.is_empty()) {
            let source = program.pass.directive;
            // A careless pattern also matches `/a.PHP` or `/a.phpx`, which php-fpm refuses.
            if others.without(&format!("(?i){}", program.extensions.join("|"))).is_empty() {
                self.context
                    .notes
                    .minor(source, "a path that only resembles that of a script counts as missing");
            } else {
                self.context.notes.broken(source, "the location's paths without the extension of a script get status 404; give each a location with `=`");
            }
            self.add(&when, Action::stand_in(NOT_FOUND), &[source]);
        }
        let with_path_info = format!("{extension}/");
        let wants_path_info = || !requests.clone().matching(&format!("{with_path_info}[^.]*$")).is_empty();
        let mut ambiguous = match program.split {
            Split::AfterFirst => Vec::new(),
            Split::ByServer if wants_path_info() => Vec::new(),
            Split::AfterLast => vec![format!("{with_path_info}.*{with_path_info}")],
            Split::Nowhere | Split::ByServer => vec![with_path_info.clone()],
        };
        if program.refuses_bare_slash && program.split != Split::Nowhere {
            ambiguous.push(format!("{with_path_info}$"));
        }
        let ambiguous = ambiguous.join("|");
        if ambiguous.is_empty() || requests.matching(&ambiguous).is_empty() {
            return Some(when.clone());
        }
        self.context.notes.minor(
            program.pass.directive,
            "a path with a further script after the first one counts as missing",
        );
        except(&ambiguous)
    }

    /// The script of this location that its `try_files` runs in place of a missing one.
    fn own_fallback(
        &mut self,
        (when, end): (&Conditions, &End),
        route: &Route<'a>,
    ) -> Result<Option<String>, &'static str> {
        let Some(try_files) = route.scope.own().get("try_files") else { return Ok(None) };
        let words = try_files.args.words_from(0);
        let is_script = |word: &&String| matches!(word.as_str(), "$uri" | "$uri/" | "$fastcgi_script_name");
        if !words.first().is_some_and(|first| is_script(&first)) {
            return Err(
                "Cygnet tests only the script that it runs; write `try_files $fastcgi_script_name =404`",
            );
        }
        self.context.notes.translated(try_files.directive);
        let fallback = match words[..words.len() - 1].iter().find(|word| !is_script(word)) {
            // A file among the candidates runs with the request's own query.
            Some(file) => End::of_rewrite("^", file).fallback(),
            None if end.uri == redirects::NOT_FOUND => return Ok(None),
            None => end.fallback(),
        };
        let is_own = |runner: &Route<'_>| std::ptr::eq(runner.statement, route.statement);
        let fallback = fallback.filter(|it| self.runner_of(it, when).is_some_and(is_own));
        if fallback.is_none() {
            self.context.notes.lost(try_files.directive, "a missing script gets status 404");
        }
        Ok(fallback.map(|it| it.value()))
    }
}

/// The script with which a rewritten path begins, whatever the groups in it are.
fn script_in<'t>(rewritten: &'t str, program: &Program<'_>) -> Option<&'t str> {
    let path = rewritten.split('?').next()?;
    let ends = path.match_indices('/').map(|(at, _)| at).filter(|_| program.split != Split::Nowhere);
    let has_extension = |script: &&str| {
        script.rsplit_once('.').is_some_and(|(_, own)| program.extensions.iter().any(|it| it == own))
    };
    ends.chain([path.len()]).map(|end| &path[..end]).find(has_extension).filter(|it| fastcgi::is_literal(it))
}
