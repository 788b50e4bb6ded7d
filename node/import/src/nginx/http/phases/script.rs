//! The first phase: `if`, `return` and `rewrite`.

use std::path::Path;

use cygnet_traffic::http::files::media_types;

use super::redirects::End;
use super::{NOT_FOUND, NewPath, ONE_SLASH, WHOLE_SEGMENTS, Writer};
use crate::draft::edits;
use crate::nginx::catalog;
use crate::nginx::http::branches::Alternative;
use crate::nginx::http::conditions::{Conditions, Test};
use crate::nginx::http::locations::{self, Route};
use crate::nginx::http::patterns::{PathTest, Pattern};
use crate::nginx::http::proxy::{PASSES, is_plain_path, restores_uri};
use crate::nginx::http::rewrite::{self, Condition, Replacement};
use crate::nginx::http::rules::{Action, NOT_TRANSLATED};
use crate::nginx::http::search::Paths;
use crate::nginx::http::{branches, limits, survey};
use crate::nginx::scope::Scope;
use crate::nginx::tree::{Block, Statement};
use crate::protection::FORBIDDEN;

impl<'a> Writer<'_, 'a> {
    /// Translates `return`, `rewrite` and `if` in the innermost block of `scope`.
    pub(super) fn run_rewrites(&mut self, scope: &Scope<'a>, when: &Conditions, route: &Route<'a>) {
        for statement in scope.own().any_of(&["return", "rewrite", "if", "break"]) {
            match &*statement.name {
                _ if self.rules.hide(when) => return,
                "return" => self.add_return(statement, scope, when, route),
                "rewrite" if statement.arg(1) == "$request_uri" && restores_uri(scope.own()) => {
                    self.context.notes.not_needed(statement.directive, "Cygnet keeps the encoding of a path");
                }
                "rewrite" => self.add_rewrite(statement, scope, when, route),
                "if" if route.tests_script(statement) => {
                    for part in std::iter::once(statement).chain(statement.block.statements()) {
                        part.args.ignore_all();
                        self.context.notes.translated(part.directive);
                        self.context.notes.enforced(part.directive);
                    }
                }
                "if" if std::ptr::eq(scope.own(), route.scope.own())
                    && only_adds_headers(statement, route) => {}
                "if" => self.add_if(statement, scope, when, route),
                _ => return,
            }
        }
    }

    /// Translates the steps of a location, and then its content: for each `if` that adds headers, and for the other requests.
    pub(super) fn enter(&mut self, when: &Conditions, route: &Route<'a>, rewritten: Option<&NewPath>) {
        self.run_rewrites(&route.scope, when, route);
        // Of several that hold, the last one counts.
        for statement in
            route.scope.own().any_of(&["if"]).into_iter().rev().filter(|it| only_adds_headers(it, route))
        {
            let alternatives = branches::alternatives(statement, &route.scope, self.constants);
            let narrowed = alternatives.map(|all| {
                Vec::from_iter(
                    all.into_iter().filter_map(|it| self.narrow_all(statement, it.conditions, when)),
                )
            });
            let Some(narrowed) = narrowed.filter(|all| all.iter().all(Conditions::is_expressible)) else {
                self.lose_if(statement, when);
                continue;
            };
            self.context.notes.translated(statement.directive);
            let branch = Route { scope: route.scope.in_branch(statement), ..route.clone() };
            narrowed.iter().for_each(|when| self.serve(when, &branch, rewritten));
        }
        self.serve(when, route, rewritten);
    }

    fn narrow_all(
        &mut self,
        statement: &Statement,
        conditions: Vec<Condition>,
        when: &Conditions,
    ) -> Option<Conditions> {
        conditions.into_iter().try_fold(when.clone(), |when, it| self.narrow(statement, it, &when))
    }

    pub(super) fn add_if(
        &mut self,
        statement: &'a Statement,
        scope: &Scope<'a>,
        when: &Conditions,
        route: &Route<'a>,
    ) {
        let Some(alternatives) = branches::alternatives(statement, scope, self.constants) else {
            return self.lose_if(statement, when);
        };
        // With `try_files` or a URI in `proxy_pass`, even an empty block changes what nginx does.
        let only_assigns = statement.block.statements().iter().all(|inner| inner.name == "set");
        if only_assigns && scope.own().get("try_files").is_none() && !has_uri(scope.own()) {
            return self
                .context
                .notes
                .not_needed(statement.directive, "the uses of the variable have their own verdicts");
        }
        for Alternative { conditions, case } in alternatives {
            let Some(narrowed) = self.narrow_all(statement, conditions, when) else { continue };
            if !narrowed.is_expressible() {
                return self.lose_if(statement, when);
            }
            self.context.notes.translated(statement.directive);
            let run =
                |writer: &mut Writer<'_, 'a>| writer.run_rewrites(&scope.enter(statement), &narrowed, route);
            match case {
                Some((name, value)) => self.in_case((&name, &value), run),
                None => run(self),
            }
            if !self.rules.take(&narrowed) {
                for inner in statement.block.statements().iter().filter(|inner| inner.name != "rewrite") {
                    self.context.notes.lost(
                        inner.directive,
                        "inside this `if`, only `return` and `rewrite` have an effect",
                    );
                }
            }
        }
    }

    /// The requests that also meet a condition of an `if`, unless none is left for its block.
    pub(super) fn narrow(
        &mut self,
        statement: &Statement,
        condition: Condition,
        when: &Conditions,
    ) -> Option<Conditions> {
        match condition {
            Condition::Constant(holds) => holds.then(|| when.clone()),
            Condition::Holds(test) => {
                self.note_comparison(statement, &test, false);
                self.refuse_without_host(statement, &test, when);
                when.and(test)
            }
            Condition::Fails(test) => {
                self.note_comparison(statement, &test, catalog::is_gate(statement));
                self.refuse_without_host(statement, &test, when);
                when.unless([test])
            }
            Condition::OtherMethods(methods) => {
                self.context
                    .notes
                    .different(statement.directive, "the condition also holds for all unknown methods");
                when.unless((!methods.is_empty()).then_some(Test::Methods(methods)))
            }
            Condition::File(path) => {
                self.add_switch(statement, &path, when);
                None
            }
        }
    }

    /// For a request without `Host`, nginx's `$host` is the name of the server. No condition of Cygnet matches that.
    fn refuse_without_host(&mut self, statement: &Statement, test: &Test, when: &Conditions) {
        let is_own_name = |name: &String| name.eq_ignore_ascii_case(&self.constants.server_name);
        let matches_own_name = match (test, rewrite::split_condition(statement)) {
            (Test::Hosts(names), _) => names.iter().any(is_own_name),
            (_, Some(("$host", _, pattern))) => {
                rewrite::holds(&self.constants.server_name, "~*", pattern) == Some(true)
            }
            _ => false,
        };
        if !matches_own_name || when.has_hosts() {
            return;
        }
        // A rule with a second header would be wider than its conditions.
        let without_host = Test::Header("host".to_owned(), false.into());
        let narrow = when.and(without_host.clone()).filter(Conditions::is_expressible);
        if let Some(when) = narrow.or_else(|| Conditions::default().and(without_host)) {
            self.context.notes.different(statement.directive, "requests without `Host` get status 421");
            self.add(&when, Action::stand_in(421), &[statement.directive]);
        }
    }

    /// nginx tests the first line of a header, or all lines joined. No condition of Cygnet can do either.
    fn note_comparison(&mut self, statement: &Statement, test: &Test, admits: bool) {
        if matches!(test, Test::Query(..)) {
            let how = "the parameter is decoded, the case of its name matters, and contradicting repetitions get status 400";
            return self.context.notes.different(statement.directive, how);
        }
        let Test::Header(name, _) = test else { return };
        // There is only one `Host`.
        if name == "host" {
            return;
        }
        let how = "a header that is sent in several lines matches if any line does";
        if admits && *test != Test::header_matches(name, ".".to_owned()) {
            self.context.notes.open(
                statement.directive,
                format!("{how}, so a client can add a line to that of a proxy in front"),
            );
        } else {
            self.context.notes.minor(statement.directive, how);
        }
    }

    /// A file that is missing now, such as a maintenance page, keeps no request out.
    fn add_switch(&mut self, statement: &Statement, path: &str, when: &Conditions) {
        if self.context.files.resolve(path, Path::new("")).exists() || !catalog::is_gate(statement) {
            return self.lose_if(statement, when);
        }
        self.context.notes.open(
            statement.directive,
            "Cygnet tests no files, so the block has no effect when this one is created",
        );
    }

    fn lose_if(&mut self, statement: &Statement, when: &Conditions) {
        if catalog::is_gate(statement) {
            let cause = "the condition has no translation: Cygnet compares the host, path, URI, method, scheme, client, a header or a parameter, without look-arounds";
            self.context.notes.enforced(statement.directive);
            for when in doubted(statement, when) {
                self.refuse(&when, FORBIDDEN, statement, cause);
            }
        } else {
            self.context
                .notes
                .lost(statement.directive, "the condition has no translation, so the block is skipped");
        }
    }

    fn add_return(&mut self, statement: &Statement, scope: &Scope<'_>, when: &Conditions, route: &Route<'_>) {
        let (status, text) =
            statement.arg(0).parse().map_or((302, statement.arg(0)), |it| (it, statement.arg(1)));
        let action = match status {
            301..=303 | 307 | 308 => {
                let location =
                    self.template(text, scope, route.groups()).filter(|(location, _)| is_url(location));
                location.map(|(location, pattern)| Action { pattern, ..Action::redirect(location, status) })
            }
            444 => {
                self.lose_in_part(statement, "the client gets 403 instead of no response");
                Some(Action::respond(FORBIDDEN))
            }
            200..=599 => {
                self.constants.text(text, scope).map(|text| self.response(status, text, scope, when))
            }
            _ => None,
        };
        match action {
            Some(action) => self.add_response(when, action, statement, scope),
            None if text.contains("$1") => {
                let cause = "only the groups of a `location` or a `rewrite` have a translation, and a redirect must begin with `/` or a scheme";
                self.refuse(when, NOT_TRANSLATED, statement, cause);
            }
            None => self.refuse(when, NOT_TRANSLATED, statement, "the response has no translation"),
        }
    }

    fn response(&mut self, status: u16, text: String, scope: &Scope<'_>, when: &Conditions) -> Action {
        let mut action = Action::respond(status);
        let added =
            scope.all(&["add_header"]).into_iter().find(|it| it.arg(0).eq_ignore_ascii_case("content-type"));
        // As for a file, the extension in the request selects the type.
        let path = when.literal_path().and_then(PathTest::literal).unwrap_or_default();
        let by_path = media_types::of_extension(&survey::extension(path));
        let default = scope.get("default_type").map(|it| it.arg(0));
        let content_type = added.map(|it| it.arg(1)).or(by_path).or(default);
        if let Some(given) = content_type
            && added.is_none()
            && !text.is_empty()
            && given != "text/plain"
        {
            action.response_headers.push(("Content-Type".to_owned(), edits::escape(given).into()));
        }
        let extension =
            ["json", "html"].into_iter().find(|it| content_type.is_some_and(|given| given.contains(it)));
        match extension {
            _ if text.is_empty() || matches!(status, 204 | 205 | 304) => {}
            Some(extension) => {
                action
                    .keys
                    .push(("file", self.context.draft.file(&format!("response.{extension}"), text).into()));
            }
            None => action.keys.push(("text", text.into())),
        }
        action
    }

    fn add_rewrite(
        &mut self,
        statement: &Statement,
        scope: &Scope<'a>,
        when: &Conditions,
        route: &Route<'a>,
    ) {
        let (pattern, target, flag) = (statement.arg(0), statement.arg(1), statement.arg(2));
        let escaped = rewrite::escape_dots(pattern);
        let prefixes = rewrite::split_prefixes(&escaped, target.trim_end_matches('?'), when);
        if prefixes.is_some() && escaped != pattern {
            self.context.notes.different(statement.directive, "a `.` in the path matches only a dot, and a path with another character there gets status 404");
        }
        let narrowed = match &prefixes {
            Some((from, _)) => when.and(Test::Path(PathTest::Prefix(from.clone()))).map(|it| (it, true)),
            None => locations::narrow(when, pattern, false),
        };
        let (area, Some((when, is_exact))) = (when, narrowed) else { return };
        let is_exact = is_exact && when.is_expressible();
        let is_absolute = ["http://", "https://", "$scheme"].iter().any(|start| target.starts_with(start));
        let is_narrowed = prefixes.is_some();
        if is_absolute || matches!(flag, "redirect" | "permanent") {
            if !is_exact || self.add_redirect(statement, scope, &when, prefixes).is_none() {
                self.refuse(
                    &when,
                    NOT_TRANSLATED,
                    statement,
                    "the pattern or its captures have no translation",
                );
            }
        } else if !is_exact || self.add_internal_rewrite(statement, &when, route, prefixes).is_none() {
            self.refuse(
                &when,
                NOT_TRANSLATED,
                statement,
                "the new path, its query or its location has no translation",
            );
        }
        // The pattern may match more than whole segments, and those requests must not pass as they are.
        let whole = if escaped == pattern {
            Some(when)
        } else {
            area.and(Test::Path(PathTest::wider_than(pattern, false)))
        };
        let Some(whole) = whole.filter(|_| is_narrowed) else { return };
        if escaped == pattern || whole.is_expressible() {
            self.add(&whole, Action::respond(NOT_FOUND), &[statement.directive]);
        } else {
            // A rule with only one of the two patterns would also refuse the requests of other locations.
            self.refuse(
                area,
                NOT_FOUND,
                statement,
                "the location's other paths cannot be told from this pattern",
            );
        }
    }

    fn add_redirect(
        &mut self,
        statement: &Statement,
        scope: &Scope<'_>,
        when: &Conditions,
        prefixes: Option<(String, String)>,
    ) -> Option<()> {
        let (target, drops_query) =
            statement.arg(1).strip_suffix('?').map_or((statement.arg(1), false), |it| (it, true));
        let by_groups = self.template(target, scope, Pattern::new(statement.arg(0), false));
        let has_groups = by_groups.as_ref().is_some_and(|(location, groups)| {
            is_url(location) && groups.as_ref().is_some_and(|it| when.capturing(it).is_some())
        });
        let replacement = prefixes
            .and_then(|(from, to)| Replacement::new(when, &from, &self.constants.template(&to, scope)?))
            .filter(|it| !has_groups || (it.is_exact && !drops_query));
        let mut pattern = None;
        let (when, location) = match replacement {
            Some(replacement) => {
                if !replacement.is_exact {
                    self.lose_in_part(statement, WHOLE_SEGMENTS);
                }
                if drops_query {
                    self.lose_in_part(statement, "the redirect keeps the query");
                }
                match (replacement.when.literal_path(), replacement.to.strip_suffix('/')) {
                    (None, Some(origin)) => (replacement.when, format!("{origin}{{uri}}")),
                    _ => (replacement.when, format!("{}{{rest}}", replacement.to)),
                }
            }
            None => {
                let (mut location, groups) = by_groups?;
                pattern = groups;
                if !drops_query && location.contains(['?', '#']) {
                    self.lose_in_part(statement, "the redirect drops the request's query");
                } else if !drops_query && (location.contains("{uri}") || location.contains("{query}")) {
                    self.context
                        .notes
                        .minor(statement.directive, "the redirect has the request's query once, not twice");
                } else if !drops_query {
                    location.push_str("{query}");
                }
                (when.clone(), location)
            }
        };
        let status = if statement.arg(2) == "permanent" { 301 } else { 302 };
        is_url(&location).then(|| {
            self.add_response(
                &when,
                Action { pattern, ..Action::redirect(location, status) },
                statement,
                scope,
            );
        })
    }

    fn add_internal_rewrite(
        &mut self,
        statement: &Statement,
        when: &Conditions,
        route: &Route<'a>,
        prefixes: Option<(String, String)>,
    ) -> Option<()> {
        let is_in_location = route.statement.name == "location";
        // Without a flag, the later steps get the new path.
        let has_flag = !statement.arg(2).is_empty();
        let steps =
            if has_flag { Vec::new() } else { route.statement.block.any_of(&["return", "rewrite", "if"]) };
        let is_or_has_it = |step: &&Statement| {
            std::ptr::eq(*step, statement)
                || step.block.statements().last().is_some_and(|it| std::ptr::eq(it, statement))
        };
        let later = steps.iter().position(is_or_has_it).map_or(&steps[..], |at| &steps[at + 1..]);
        let stays = statement.arg(2) == "break" && is_in_location;
        let given = statement.arg(1).split('?').next()?;
        let by_rewrite =
            self.rewritten(statement, when, route, prefixes).and_then(|(narrowed, rewritten, is_exact)| {
                let path = if given.contains('$') {
                    PathTest::Prefix(rewritten.to.split(['{', '?']).next()?.to_owned())
                } else {
                    PathTest::Exact(given.to_owned())
                };
                let target = if stays { route } else { self.route_of(&when.with_path(path.clone()))? };
                Some((narrowed, rewritten, is_exact, path, target))
            });
        let (narrowed, rewritten, is_exact, new_path, target) = by_rewrite.or_else(|| {
            let end = End::of_rewrite(statement.arg(0), statement.arg(1));
            let fallback = end.fallback()?;
            let target = if stays { route } else { self.runner_of(&fallback, when)? };
            target.scope.own().get("fastcgi_pass")?;
            let path = PathTest::Segments(fallback.path.clone());
            let rewritten =
                NewPath { to: fallback.value(), pattern: end.groups, script: Some(fallback.path) };
            Some((when.clone(), rewritten, true, path, target))
        })?;
        let new_paths = Paths::default().matching(&new_path.regex());
        let lets_pass = |step: &&Statement| {
            step.name == "rewrite"
                && new_paths.clone().matching(&PathTest::wider_than(step.arg(0), false).regex()).is_empty()
        };
        if !later.iter().all(|step| lets_pass(step) || route.tests_script(step)) {
            return None;
        }
        if !stays {
            let steps = target.steps_for(&new_paths).filter(|_| !has_uri(target.scope.own()))?;
            self.repeat_steps(&steps, &narrowed, target);
        }
        if !is_exact {
            self.lose_in_part(statement, WHOLE_SEGMENTS);
        } else if rewritten.to.starts_with("/{") {
            self.context.notes.minor(statement.directive, ONE_SLASH);
        }
        self.context.notes.translated(statement.directive);
        target.scope.get("internal").inspect(|internal| self.context.notes.translated(internal.directive));
        let first = self.rules.len();
        self.serve(&narrowed, target, Some(&rewritten));
        let sends_files = self.rules[first..].iter().any(|rule| rule.action.get("files").is_some());
        let may_be_directory = given.contains('$') || given.ends_with('/');
        if statement.arg(2) == "break" && sends_files && may_be_directory {
            self.note_return_for_index(statement, &when.with_path(new_path));
        }
        // nginx has applied the limit of the first location before it rewrites.
        if is_in_location && !self.is_in_named_location {
            let limit = limits::max_body(&route.scope, &mut self.context.notes);
            limits::lower_size(&mut self.rules[first..], limit);
        }
        Some(())
    }

    /// The requests that a rule's `rewrite` can give the new path, that path, and whether these are all.
    fn rewritten(
        &self,
        statement: &Statement,
        when: &Conditions,
        route: &Route<'a>,
        prefixes: Option<(String, String)>,
    ) -> Option<(Conditions, NewPath, bool)> {
        // A final `?` drops the client's query, which otherwise follows by itself.
        let whole = Some(statement.arg(1)).filter(|it| !it.ends_with('?'))?;
        let given = whole.split('?').next()?;
        let replacement = match (&prefixes, when.literal_path()) {
            (Some((from, to)), _) => Replacement::new(when, from, to),
            (None, Some(PathTest::Exact(from))) => Replacement::new(when, from, given),
            _ => None,
        };
        let by_groups = self.whole_path(whole, when, &route.scope, Pattern::new(statement.arg(0), false));
        let has_groups = by_groups
            .as_ref()
            .and_then(|it| it.pattern.as_ref())
            .is_some_and(|it| when.capturing(it).is_some());
        match replacement.filter(|it| given == whole && is_plain_path(&it.to) && (it.is_exact || !has_groups))
        {
            Some(Replacement { when, to, is_exact }) => Some((when, NewPath::of_prefix(to), is_exact)),
            None => Some((when.clone(), by_groups?, true)),
        }
    }

    /// `break` keeps a request in its location, but nginx selects one anew for the index of a directory.
    fn note_return_for_index(&mut self, rewrite: &Statement, rewritten: &Conditions) {
        let returns = |route: &Route<'_>| route.scope.own().get("return").is_some();
        let may_return = match self.route_of(rewritten) {
            Some(route) => returns(route),
            None => self.routes.iter().any(|route| returns(route) && route.when.overlaps(rewritten)),
        };
        if may_return {
            self.context.notes.different(
                rewrite.directive,
                "if the new path is a directory, Cygnet sends its index or redirects to it, where nginx may pass the index to a `return`",
            );
        }
    }
}

/// Whether an `if` only adds headers to what its location does anyway.
fn only_adds_headers(statement: &Statement, location: &Route<'_>) -> bool {
    let block = location.scope.own();
    let is_of_headers = |it: &Statement| {
        let mut inner = it.block.statements().iter();
        inner.len() > 0 && inner.all(|it| it.name == "add_header" || it.name == "expires")
    };
    if location.statement.name != "location" || !is_of_headers(statement) {
        return false;
    }
    let steps = block.any_of(&["if", "rewrite", "break", "try_files"]);
    let mut later = steps.iter().skip_while(|it| !std::ptr::eq(**it, statement));
    // Any later `if` that holds takes the place of this one.
    !has_uri(block)
        && steps.iter().all(|it| it.name == "if" && it.block.any_of(&["rewrite", "break"]).is_empty())
        && later.all(|it| is_of_headers(it) || it.block.get("return").is_some())
}

/// The requests that an `if` without a translation may keep from their content.
fn doubted(statement: &Statement, when: &Conditions) -> Vec<Conditions> {
    let narrow = |when: &Conditions, pattern, ignores_case| {
        let (narrowed, _) = locations::narrow(when, pattern, ignores_case)?;
        Some(if narrowed.is_expressible() { narrowed } else { when.clone() })
    };
    let when = match rewrite::split_condition(statement) {
        Some(("$uri", operator @ ("~" | "~*"), pattern)) => narrow(when, pattern, operator == "~*"),
        _ => Some(when.clone()),
    };
    let gates: Vec<_> = statement.block.statements().iter().filter(|it| catalog::is_gate(it)).collect();
    match when {
        Some(when) if gates.iter().all(|it| it.name == "rewrite") => {
            gates.iter().filter_map(|it| narrow(&when, it.arg(0), false)).collect()
        }
        when => when.into_iter().collect(),
    }
}

fn has_uri(location: &Block) -> bool {
    location.any_of(&PASSES).iter().any(|pass| pass.arg(0).matches('/').count() > 2)
}

/// Whether Cygnet accepts a template as the target of a redirect.
fn is_url(location: &str) -> bool {
    let starts = ["/", "http://", "https://", "{scheme}://", "{uri}", "{path}"];
    starts.iter().any(|start| location.starts_with(start)) && location.chars().all(|it| it.is_ascii_graphic())
}
