//! The last phase, for the locations that serve files: `root`, `alias`, `index` and `try_files`.
//!
//! nginx selects a location anew for an index or a fallback, and Cygnet does not. So neither is served where that
//! other location could keep a client out.

mod holdings;
mod indexes;
mod media_types;
mod names;
mod programs;
mod scripts;

pub(in crate::nginx::http) use media_types::own_types;

use std::path::Path;

use percent_encoding::{percent_decode_str, utf8_percent_encode};

use holdings::Holdings;
use indexes::serves_alike;
use programs::Programs;

use super::content::OTHER_HANDLERS;
use super::redirects::{self, End};
use super::{ENCODED_IN_PATH, Logins, NewPath, Writer};
use crate::draft::Value;
use crate::draft::edits::{self, Edit};
use crate::nginx::catalog;
use crate::nginx::http::conditions::{Conditions, Test};
use crate::nginx::http::fastcgi::Program;
use crate::nginx::http::locations::{Kind, Route};
use crate::nginx::http::patterns::PathTest;
use crate::nginx::http::policies::{self, Effect};
use crate::nginx::http::proxy::PASSES;
use crate::nginx::http::rewrite::Replacement;
use crate::nginx::http::rules::{Action, NOT_TRANSLATED};
use crate::nginx::http::search::Paths;
use crate::nginx::http::{pages, responses};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::protection::FORBIDDEN;
use crate::report::{Directive, Notes, Severity};

/// The directory and path of the files for some requests.
struct Mapping {
    when: Conditions,
    directory: String,
    path: Option<NewPath>,
}

/// How a location finds and labels its files, whichever of its rules sends them.
#[derive(Clone)]
struct Lookup<'w, 'a> {
    /// The keys that accompany `files`.
    keys: Vec<(&'static str, Value)>,
    /// The value of `try_files`.
    names: Vec<String>,
    programs: Programs<'a>,
    finds_index: bool,
    /// The policies for the static indexes that another location refuses.
    denials: Vec<Effect>,
    /// The file for the last argument of `try_files`, and the location from which nginx sends it.
    fallback: Option<(String, &'w Route<'a>)>,
}

impl<'w, 'a> Writer<'w, 'a> {
    pub(super) fn add_files(
        &mut self,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
        logins: &Logins,
    ) {
        let has_files =
            root_of(route).is_some() && !route.scope.own().get("try_files").is_some_and(names::finds_nothing);
        for (when, end) in self.ends(when, route, has_files) {
            self.add_lookup((&when, &end), route, rewritten, logins);
        }
    }

    /// Adds the rules for requests that all go to one `end` if their file is missing.
    fn add_lookup(
        &mut self,
        (when, end): (&Conditions, &End),
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
        logins: &Logins,
    ) {
        let Route { statement, scope, kind, .. } = route;
        if let Some(handler) = possible_handler(route) {
            return self.refuse(
                when,
                NOT_TRANSLATED,
                handler,
                "this may produce the response instead of a file",
            );
        }
        let try_files = scope.own().get("try_files");
        let named = scope.named_location(&end.uri).filter(|_| end.uri.starts_with('@'));
        try_files.inspect(|it| self.context.notes.translated(it.directive));
        let tries_files = named.is_none() || !try_files.is_some_and(names::finds_nothing);
        let is_page = matches!(kind, Kind::Literal(path) if pages::is_stock_page(path, scope));
        let root = root_of(route);
        if root.is_none() && tries_files && !is_page && statement.name != "server" {
            self.context
                .notes
                .different(statement.directive, "without `root`, nginx's own welcome page is not served");
        }
        if let Some(try_files) = try_files.filter(|_| root.is_none() && end.uri.starts_with('/')) {
            self.context.notes.broken(
                try_files.directive,
                "without `root` there is no fallback, so these requests get status 404",
            );
        }
        let (Some(root), true, false) = (root, tries_files, is_page) else {
            return match named {
                Some(named) => self.add_named_location(when, (route, named), rewritten, logins),
                None => self.add_not_found(when, route),
            };
        };
        let Some(mapping) = self.mapping(root, when, route, rewritten) else {
            return self.refuse(when, NOT_TRANSLATED, root, "the path of the files has no translation");
        };
        let holdings = self.holdings(root, &mapping, route, rewritten);
        let programs = self.programs((when, end), &holdings);
        let named = named.filter(|_| programs.fallback.is_none());
        // The servers of a named location leave no room for those of scripts.
        let programs = if named.is_some() { Programs::default() } else { programs };
        let Some(mut lookup) = self.lookup(root, (when, end), &holdings, programs, named.is_some()) else {
            return match named {
                Some(named) => self.add_named_location(when, (route, named), rewritten, logins),
                None => self.add_not_found(when, route),
            };
        };
        pages::keep(&mapping.directory, root.directive, self.context);
        self.add_steps_of_runner(&mapping.when, &lookup.programs, logins);
        let others = if lookup.finds_index {
            indexes::directories_of_others(self.routes, when, route, rewritten)
        } else {
            Vec::new()
        };
        for (directories, other) in others {
            // No rule can select just the directories whose index a regular expression matches.
            if rewritten.is_none()
                && other.when.paths().any(|test| test.literal().is_none())
                && let Some(denial) = indexes::denial(other, self.routes, &format!("/{}", indexes::INDEX))
            {
                lookup.denials.push(denial);
                continue;
            }
            let own = self.mapping(root, &directories, route, rewritten).filter(|it| {
                named.is_none()
                    && rewritten.is_none()
                    && it.when.is_expressible()
                    && indexes::takes_each_index(other)
            });
            let source = other.statement.directive;
            match (serves_alike(other, route), own, named) {
                (true, ..) if !lookup.programs.indexes.is_empty() => {
                    self.judge_static_index(other, &holdings, &lookup);
                }
                (true, Some(mapping), _) => {
                    let mut action = self.files_action(&mapping, &lookup, [route, other]);
                    logins.apply(&mut action);
                    self.add(&mapping.when, action, &[source, root.directive]);
                }
                (true, None, _) if has_same(&HEADERS, &other.scope, scope) => {}
                (true, None, _) => {
                    self.context.notes.lost(source, "its headers do not apply to a request for a directory");
                }
                (false, _, Some(named)) if !indexes::is_guarded(other) => {
                    let consequence = "a directory whose index it could get goes to the named location";
                    self.context.notes.lost(source, consequence);
                    self.add_named_location(&directories, (route, named), rewritten, logins);
                }
                (false, ..) => self.refuse(
                    &directories,
                    FORBIDDEN,
                    other.statement,
                    "Cygnet cannot apply this location to the index of a directory",
                ),
            }
        }
        if lookup.programs.runner.is_some() {
            self.add_files_and_scripts(
                &mapping,
                &lookup,
                &holdings,
                logins,
                &[statement.directive, root.directive],
            );
            return self.add_not_found(when, route);
        }
        let mut action = self.files_action(&mapping, &lookup, [route, route]);
        if let Some((try_files, named)) = try_files.zip(named) {
            self.compare_with_named(try_files, scope, named);
            let first = self.rules.len();
            self.add_named_location(&mapping.when, (route, named), rewritten, logins);
            self.put_files_first(first, (&mapping.when, &action), try_files);
        } else {
            logins.apply(&mut action);
            self.add(&mapping.when, action, &[statement.directive, root.directive]);
        }
        // An `alias` takes only whole segments.
        self.add_not_found(when, route);
    }

    /// Adds the responses of the `if`s in the location that runs the scripts.
    fn add_steps_of_runner(&mut self, when: &Conditions, programs: &Programs<'a>, logins: &Logins) {
        let only_indexes = programs.fallback.is_none() && programs.extension.is_none();
        let when = if only_indexes { when.directories() } else { Some(when.clone()) };
        let Some((runner, when)) = programs.runner.as_ref().zip(when) else { return };
        for step in &programs.steps {
            let first = self.rules.len();
            self.repeat_steps(&[step], &when, runner);
            self.rules[first..].iter_mut().for_each(|rule| logins.apply(&mut rule.action));
            if !only_indexes && self.takes_files(first) {
                self.lose_in_part(
                    step,
                    "it also applies to the files of the locations whose fallback runs here",
                );
            }
        }
    }

    /// Adds the rules of a location whose indexes or fallback are scripts.
    fn add_files_and_scripts(
        &mut self,
        mapping: &Mapping,
        lookup: &Lookup<'_, 'a>,
        holdings: &Holdings<'_, 'a>,
        logins: &Logins,
        sources: &[Directive],
    ) {
        let (route, programs) = (holdings.route, &lookup.programs);
        let Some(runner) = &programs.runner else { return };
        let past_index = programs.past_index().map(Test::Path);
        let mut rules = Vec::new();
        let widened =
            programs.widened().map(|(test, programs)| (test, Lookup { programs, ..lookup.clone() }));
        if let Some((test, lookup)) = &widened {
            let directories = mapping.when.and(Test::Path(test.clone())).and_then(|it| it.directories());
            rules.push((directories.and_then(|it| it.unless(past_index.clone())), lookup, runner));
        }
        if !programs.indexes.is_empty() && !has_same(&HEADERS, &route.scope, &runner.scope) {
            rules.push((
                mapping.when.directories().and_then(|it| it.unless(past_index.clone())),
                lookup,
                runner,
            ));
            self.judge_static_index(route, holdings, lookup);
        }
        if programs.extension.is_some() && !has_same(&HEADERS, &route.scope, &runner.scope) {
            let consequence =
                "a script that is requested without its extension gets the headers of the files";
            self.context.notes.lost(runner.statement.directive, consequence);
        }
        rules.push((mapping.when.unless(past_index.clone()), lookup, route));
        let without_indexes = Lookup { programs: programs.only_fallback(), ..lookup.clone() };
        if past_index.is_some() && programs.fallback.is_some() {
            rules.push((Some(mapping.when.clone()), &without_indexes, route));
        }
        for (when, lookup, sender) in rules {
            let Some(when) = when else { continue };
            let mut action = self.files_action(mapping, lookup, [route, sender]);
            logins.apply(&mut action);
            self.add(&when, action, sources);
        }
    }

    /// The requests for directories get the headers of the scripts, also where the index is a file of `sender`.
    fn judge_static_index(
        &mut self,
        sender: &Route<'_>,
        holdings: &Holdings<'_, '_>,
        lookup: &Lookup<'_, '_>,
    ) {
        let Programs { runner: Some(runner), indexes, .. } = &lookup.programs else { return };
        let names = lookup.names.iter().filter_map(|name| name.strip_prefix("{path}/"));
        let names: Vec<_> = names.filter(|name| !indexes.iter().any(|script| script == name)).collect();
        if names.is_empty() || has_same(&HEADERS, &sender.scope, &runner.scope) {
            return;
        }
        let exists = names.iter().any(|name| !holdings.directories_with(name).is_empty());
        let severity = if exists { Severity::Lost } else { Severity::Different };
        self.context.notes.remark(
            sender.statement.directive,
            severity,
            "its headers do not apply to a request for a directory",
        );
    }

    /// Examines the part of the directory that the location's requests can name.
    fn holdings<'h>(
        &mut self,
        root: &Statement,
        mapping: &Mapping,
        route: &'h Route<'a>,
        rewritten: Option<&NewPath>,
    ) -> Holdings<'h, 'a>
    where
        'w: 'h,
    {
        let parent = |path: &str| path.rsplit_once('/').map_or("", |(parent, _)| parent).to_owned();
        let literal = mapping.when.literal_path();
        let start = match (&mapping.path, literal) {
            (Some(NewPath { to, .. }), _) => {
                let fixed = to.split_once('{').map_or_else(|| to.clone(), |(fixed, _)| parent(fixed));
                percent_decode_str(&fixed).decode_utf8_lossy().into_owned()
            }
            (None, Some(PathTest::Exact(path))) if root.name == "root" => path.clone(),
            (None, Some(PathTest::Prefix(path))) if root.name == "root" => parent(path),
            (None, _) => String::new(),
        };
        let prefix = match route.kind {
            // A named location gets the requests of another one.
            _ if rewritten.is_some() || route.statement.args.peek().concat().starts_with('@') => None,
            _ if root.name == "root" => Some(""),
            Kind::Literal(prefix) if mapping.path.is_none() => Some(prefix.trim_end_matches('/')),
            _ => None,
        };
        let tree = self.survey.tree(&mapping.directory, &start, &self.context.files);
        Holdings { tree, directory: mapping.directory.clone(), prefix, route, routes: self.routes }
    }

    /// Returns `None` if no name has a translation.
    fn lookup(
        &mut self,
        root: &Statement,
        (when, end): (&Conditions, &End),
        holdings: &Holdings<'_, 'a>,
        programs: Programs<'a>,
        has_servers: bool,
    ) -> Option<Lookup<'w, 'a>> {
        let scope = &holdings.route.scope;
        let mut names = names::of(holdings, &programs, (end, has_servers), &mut self.context.notes);
        let mut fallback = None;
        if let Some(try_files) = scope.own().get("try_files") {
            names::judge_slashes(try_files, &names, holdings, has_servers, &mut self.context.notes);
            if !has_servers {
                self.judge_redirect_loop(try_files);
            }
            if !has_servers
                && programs.extension.is_none()
                && (programs.fallback.is_none() || names.is_empty())
            {
                fallback = self.fallback(try_files, (when, end), holdings.route);
            }
        }
        names.extend(fallback.iter().map(|(file, _)| file.clone()));
        if names.is_empty() {
            return None;
        }
        let notes = &mut self.context.notes;
        let types = media_types::of(scope, holdings, notes);
        holdings.judge(root, |extension| types.contains_key(extension), notes);
        let finds_index = names.iter().any(|name| name == names::USUAL[1]);
        let mut keys = Vec::new();
        let usual = if programs.runner.is_some() { &names::USUAL_WITH_SCRIPTS[..] } else { &names::USUAL };
        if names != usual {
            keys.push(("try_files", names.clone().into()));
        }
        if programs.runner.is_some() {
            let fallback = programs.fallback.iter().map(|script| &script.path);
            holdings.judge_beside_scripts(
                root,
                programs.indexes.iter().chain(fallback).map(String::as_str),
                notes,
            );
        }
        keys.extend(holdings.precompressed(notes).map(|codings| ("precompressed", codings)));
        if !types.is_empty() {
            keys.push(("media_types", Value::map(types)));
        }
        keys.extend(holdings.link_targets(root, notes).map(|targets| ("link_targets", targets)));
        let dot_files = holdings.dot_files();
        keys.extend((!dot_files.is_empty()).then(|| ("dot_files", dot_files.into())));
        keys.extend(lists_directories(root, when, scope, &programs, notes).then(|| ("listing", true.into())));
        let mut denials = Vec::new();
        for ending in names.iter().filter_map(|name| name.strip_prefix("{path}")) {
            let is_static =
                |name: &&str| *name != indexes::INDEX && !programs.indexes.iter().any(|it| it == name);
            let Some(name) = ending.strip_prefix('/').filter(is_static) else { continue };
            let others = self.routes.iter().filter(|other| indexes::may_divert(other, holdings.route, name));
            denials.extend(others.filter_map(|other| indexes::denial(other, self.routes, ending)));
        }
        Some(Lookup { keys, names, programs, finds_index, denials, fallback })
    }

    fn judge_redirect_loop(&mut self, try_files: &Statement) {
        let removes_slash = self.rules.iter().any(|rule| {
            rule.action.get("redirect").is_some()
                && rule.when.paths().any(|test| test.matches("/a/") && !test.matches("/a"))
        });
        if removes_slash && names::skips_redirect(try_files) {
            let consequence = "a directory with an index is redirected in a loop: Cygnet adds the slash that a `rewrite` removes";
            self.context.notes.broken(try_files.directive, consequence);
        }
    }

    /// The file that the last argument of `try_files` names, and the location that gets it.
    fn fallback(
        &mut self,
        try_files: &Statement,
        (when, end): (&Conditions, &End),
        route: &Route<'_>,
    ) -> Option<(String, &'w Route<'a>)> {
        let last = Some(&end.uri).filter(|last| *last != redirects::NOT_FOUND)?;
        let path = last.trim_end_matches("$is_args$args").split('?').next().unwrap_or_default();
        let target = self.route_of(&when.with_path(PathTest::Exact(path.to_owned())));
        let target = target.filter(|target| serves_alike(target, route));
        let file = programs::below_directory(path, route);
        // nginx appends such a path to `root` without a slash, and so finds no file.
        if path.starts_with(char::is_alphanumeric) && root_of(route).is_some_and(|root| root.name == "root") {
            self.context.notes.minor(
                try_files.directive,
                "the fallback lacks its first slash, so it names no file, as in nginx",
            );
            return None;
        }
        let Some((file, target)) = file.filter(|file| names::is_fixed(file)).zip(target) else {
            let consequence = "the fallback is no file or script of this directory, has a query without a translation, or has other access rules, so a missing file gets status 404";
            self.context.notes.broken(try_files.directive, consequence);
            return None;
        };
        target.scope.get("internal").inspect(|internal| self.context.notes.translated(internal.directive));
        Some((file.to_owned(), target))
    }

    /// `first` is the location that has got the request, and `sender` is the one from which nginx responds in the end.
    fn files_action(
        &mut self,
        mapping: &Mapping,
        lookup: &Lookup<'_, 'a>,
        [first, sender]: [&Route<'a>; 2],
    ) -> Action {
        let notes = &mut self.context.notes;
        let mut action = Action::default();
        responses::add_for_file(&mut action, &sender.scope, self.constants, notes);
        let Programs { runner, fallback: script, .. } = &lookup.programs;
        let of_script = script.as_ref().map(|script| &script.path).zip(runner.as_ref());
        for (file, target) in lookup.fallback.iter().map(|(file, target)| (file, *target)).chain(of_script) {
            let mut of_target = Action::default();
            responses::add_for_file(&mut of_target, &target.scope, self.constants, notes);
            let source = target.statement.directive;
            if of_target.effects != action.effects {
                notes.lost(source, "as a fallback, its file lacks the headers that depend on a `map`");
            }
            if of_target.response_headers != action.response_headers {
                let runs_it = |other: &&Route<'_>| {
                    Program::of(other, self.constants).is_ok_and(|it| it.fixed.as_ref() == Some(file))
                };
                for other in self
                    .routes
                    .iter()
                    .filter(runs_it)
                    .filter(|it| !has_same(&HEADERS, &it.scope, &target.scope))
                {
                    notes.lost(
                        other.statement.directive,
                        "its script has the headers that it has as a fallback",
                    );
                }
                let file = format!("{}{file}", mapping.directory.trim_end_matches('/'));
                let effect = file_effect(file, &action.response_headers, of_target.response_headers, source);
                action.effects.push(effect);
            }
        }
        action.set("files", mapping.directory.clone());
        action.keys.extend(lookup.keys.iter().cloned());
        action.effects.extend(lookup.denials.iter().cloned());
        action.keys.extend(
            responses::compression(&sender.scope, notes)
                .map(|types| ("compress", with_own_script_type(types))),
        );
        if let Some(path) = mapping.path.clone() {
            path.apply(&mut action);
        }
        if let Some(runner) = runner
            && self.run_programs(&mut action, &lookup.programs, (first, &mapping.directory)).is_none()
        {
            self.context.notes.broken(
                runner.statement.directive,
                "its servers have no translation, so the locations that use its scripts get status 501",
            );
            return Action::stand_in(NOT_TRANSLATED);
        }
        action
    }

    fn mapping(
        &self,
        root: &Statement,
        when: &Conditions,
        route: &Route<'_>,
        rewritten: Option<&NewPath>,
    ) -> Option<Mapping> {
        let constant = self.constants.text(root.arg(0), &route.scope);
        if root.name == "root" {
            // `files` removes the prefix that `path` matches, so `rewrite` puts it back.
            let prefix = when.literal_path().map(PathTest::condition).filter(|(key, _)| *key == "path");
            let kept = prefix.map(|(_, prefix)| NewPath::of_prefix(encode(&prefix)));
            return Some(Mapping {
                when: when.clone(),
                directory: absolute(&constant?),
                path: rewritten.cloned().or(kept),
            });
        }
        if rewritten.is_some() {
            return None;
        }
        let owner = self
            .routes
            .iter()
            .find(|it| it.scope.own().get("alias").is_some_and(|it| std::ptr::eq(it, root)))?;
        let Kind::Literal(prefix) = owner.kind else {
            let alias = constant.as_deref().unwrap_or(root.arg(0));
            let (directory, rest) = alias.split_at(alias.split('$').next()?.rfind('/')?);
            let path =
                self.whole_path(rest, when, &route.scope, route.groups()).filter(|_| !rest.contains('?'))?;
            return Some(Mapping { when: when.clone(), directory: absolute(directory), path: Some(path) });
        };
        let alias = constant?;
        let is_exact = matches!(owner.when.literal_path(), Some(PathTest::Exact(_)));
        let is_file = !alias.ends_with('/') && (is_exact || Path::new(prefix).extension().is_some());
        let (directory, name) = if is_file { alias.split_at(alias.rfind('/')?) } else { (&*alias, "/") };
        if prefix.ends_with('/') && !alias.ends_with('/') {
            // nginx joins the two without a slash, and so finds no file in that directory.
            return None;
        }
        let Replacement { when, to, .. } = Replacement::new(when, prefix, name)?;
        let path = (to != "/" || is_exact).then(|| NewPath::of_prefix(encode(&to.replace("//", "/"))));
        Some(Mapping { when, directory: absolute(directory), path })
    }

    /// One rule sends the files and forwards the other requests, so it has the settings of the named location.
    fn compare_with_named(&mut self, try_files: &Statement, scope: &Scope<'a>, named: &'a Statement) {
        let Some(server) = self.routes.last() else { return };
        let of_named = server.scope.enter(named);
        let notes = &mut self.context.notes;
        if !has_same(&HEADERS, scope, &of_named) {
            notes.lost(
                try_files.directive,
                "the files get the headers of the named location instead of their own",
            );
        }
        if ["auth_basic", "auth_request"]
            .iter()
            .any(|it| scope.enabled(it).is_none() && of_named.enabled(it).is_some())
        {
            notes.broken(try_files.directive, "the files need the login of the named location too");
        }
        if scope.get("limit_req").is_none() && of_named.get("limit_req").is_some() {
            notes.lost(try_files.directive, "the files count against the `limit_req` of the named location");
        }
    }

    /// Lets the rules of a named location, from `first` on, look for a file before they use their servers.
    fn put_files_first(
        &mut self,
        first: usize,
        (when, files): (&Conditions, &Action),
        try_files: &Statement,
    ) {
        let notes = &mut self.context.notes;
        for rule in &mut self.rules[first..] {
            let action = &mut rule.action;
            if action.pool.is_none()
                || action.get("rewrite").or(action.get("files")).or(action.get("scripts")).is_some()
                || !rule.when.paths().eq(when.paths())
            {
                notes.lost(
                    try_files.directive,
                    "no file is served where the named location responds or rewrites",
                );
                continue;
            }
            for (key, value) in &files.keys {
                action.set(key, value.clone());
            }
            notes.different(
                try_files.directive,
                "the servers get all methods but GET and HEAD, and scripts, also for a file that exists",
            );
            action.set("fallback", "servers");
            action.pattern.clone_from(&files.pattern);
            action
                .effects
                .extend(files.effects.iter().filter(|it| it.kind == policies::Kind::Index).cloned());
        }
    }
}

/// Whether a directory without an index is listed. Otherwise it counts as missing, which is reported if nginx refuses it.
fn lists_directories(
    root: &Statement,
    when: &Conditions,
    scope: &Scope<'_>,
    programs: &Programs<'_>,
    notes: &mut Notes,
) -> bool {
    let autoindex = scope.enabled("autoindex").inspect(|it| notes.translated(it.directive));
    let indexes: Vec<_> = scope.all(&["index"]).into_iter().flat_map(|it| it.args.peek()).collect();
    // An absolute name is the index of every directory.
    let has_none = !scope.own().get("try_files").is_none_or(names::tries_index)
        || indexes.iter().any(|name| name.starts_with('/'))
        || Paths::of(when).matching("/$").is_empty();
    if has_none {
        return false;
    }
    if let Some(autoindex) = autoindex {
        let how = "the list has Cygnet's form, and only the entries that the client can fetch";
        notes.different(autoindex.directive, how);
        if let Some(format) = scope.get("autoindex_format").filter(|format| format.arg(0) != "html") {
            notes.lost(format.directive, "directories are listed in HTML");
        }
        return true;
    }
    if programs.fallback.is_some() {
        notes.different(
            root.directive,
            "a directory without an index gets the fallback instead of status 403, or of the redirect that adds its slash",
        );
    }
    false
}

/// The directives that decide the headers of a file.
const HEADERS: [&str; 4] = ["add_header", "expires", "charset", "etag"];

/// Whether two locations have equal directives of these names.
fn has_same(names: &[&str], one: &Scope<'_>, other: &Scope<'_>) -> bool {
    names.iter().all(|name| {
        let [one, other] = [one, other].map(|scope| scope.all(&[name]));
        one.iter().map(|it| it.args.peek()).eq(other.iter().map(|it| it.args.peek()))
    })
}

/// Gives a file the `wanted` edits in place of those of its rule. Another rule may have made them already.
fn file_effect(file: String, of_rule: &[Edit], mut wanted: Vec<Edit>, source: Directive) -> Effect {
    for (_, change) in &mut wanted {
        let first = match change {
            Value::List(changes) => changes.first_mut(),
            only => Some(only),
        };
        if let Some(Value::Map(keys)) = first
            && let Some((verb, _)) = keys.iter_mut().find(|(verb, _)| verb == "add")
        {
            "set".clone_into(verb);
        }
    }
    for (name, _) in of_rule {
        if edits::get(&wanted, name).is_none() {
            wanted.push((name.clone(), true.into()));
        }
    }
    let keys = vec![("response_file", file.into()), ("response_headers", Value::Map(wanted))];
    Effect { kind: policies::Kind::File, keys, sources: vec![source] }
}

/// nginx calls a script `application/javascript`, and Cygnet `text/javascript` (RFC 9239).
fn with_own_script_type(mut types: Value) -> Value {
    if let Value::List(all) = &mut types
        && all.contains(&"application/javascript".into())
        && !all.contains(&"text/javascript".into())
    {
        all.push("text/javascript".into());
    }
    types
}

fn root_of<'a>(route: &Route<'a>) -> Option<&'a Statement> {
    route.scope.all(&["root", "alias"]).pop()
}

/// Whether a location sends the file that a request names, if that exists, and does nothing else with it.
pub(in crate::nginx::http) fn sends_files(route: &Route<'_>) -> bool {
    let own = route.scope.own();
    let begins_with_uri = |try_files: &Statement| {
        let is_uri = |name: &String| {
            name == "$uri" || route.when.literal_path() == Some(&PathTest::Exact(name.clone()))
        };
        try_files.args.peek().first().is_some_and(is_uri)
    };
    route.is_simple()
        && own.any_of(&[&PASSES[..], &OTHER_HANDLERS, &["empty_gif"]].concat()).is_empty()
        && own.get("try_files").is_none_or(begins_with_uri)
        && (route.statement.name == "server" || possible_handler(route).is_none())
}

/// A directive because of which nginx may not send the files, which could then be the source of a program.
fn possible_handler<'a>(route: &Route<'a>) -> Option<&'a Statement> {
    root_of(route)?;
    route.scope.own().statements().iter().find(|statement| match &*statement.name {
        "if" => !statement.block.any_of(&[&PASSES[..], &OTHER_HANDLERS, &["root"]].concat()).is_empty(),
        name => !catalog::is_known(name),
    })
}

/// A relative directory is below nginx's prefix, which distributions set alike.
pub(in crate::nginx::http) fn absolute(directory: &str) -> String {
    let path: std::path::PathBuf = Path::new("/usr/share/nginx").join(directory).components().collect();
    path.display().to_string()
}

fn encode(path: &str) -> String {
    utf8_percent_encode(path, ENCODED_IN_PATH).to_string()
}
