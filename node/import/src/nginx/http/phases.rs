//! Writes the rules of one server in the order of nginx's phases: `return` and `rewrite`, then access, then content.
//!
//! Where a restriction has no translation, its requests get status 403. Where their handling has none, they get 501. Left out,
//! either would pass them on to the rules of another location.

use std::path::Path;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::conditions::{Conditions, Test};
use super::locations::{self, Kind, Route};
use super::patterns::PathTest;
use super::proxy::{PASSES, Pools};
use super::rewrite::{self, Condition, Replacement};
use super::rules::{self, Action, NOT_TRANSLATED, Rule};
use super::variables::Constants;
use super::{headers, limits, pages};
use crate::nginx::access::{self, Access, Permitted};
use crate::nginx::catalog;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::protection::FORBIDDEN;
use crate::{Context, Directive, Value};

const NOT_FOUND: u16 = 404;
const OTHER_HANDLERS: [&str; 7] = [
    "fastcgi_pass",
    "uwsgi_pass",
    "scgi_pass",
    "memcached_pass",
    "api",
    "js_content",
    "content_by_lua_block",
];
const STATUS_PAGES: [&str; 3] = ["stub_status", "check_status", "vhost_traffic_status_display"];
const WHOLE_SEGMENTS: &str = "whole segments of the path are matched and replaced, with one slash between them; other paths may get status 404";

/// The rules for the requests of a server, which meet `when`. The last rule takes all that remain.
pub(super) fn rules<'a>(
    (server, scope): (&'a Statement, &Scope<'a>),
    when: &Conditions,
    constants: &Constants,
    pools: &mut Pools<'a>,
    context: &mut Context,
) -> Vec<Rule> {
    let routes = locations::routes(server, scope, when);
    let mut writer = Writer { routes: &routes, constants, pools, context, rules: Vec::new() };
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
    writer.rules
}

struct Writer<'w, 'a> {
    routes: &'w [Route<'a>],
    constants: &'w Constants,
    pools: &'w mut Pools<'a>,
    context: &'w mut Context,
    rules: Vec<Rule>,
}

impl<'w, 'a> Writer<'w, 'a> {
    fn add(&mut self, when: &Conditions, action: Action, sources: &[Directive]) {
        let notes = &mut self.context.notes;
        if action.pool.is_none() {
            sources.iter().for_each(|source| notes.enforced(*source));
        }
        if rules::is_hidden(&self.rules, when) {
            return;
        }
        if action.pool.is_some() && !when.is_expressible() {
            let message = format!(
                "a rule cannot have all these conditions, so the requests get status {NOT_TRANSLATED}"
            );
            sources.iter().for_each(|source| notes.broken(*source, &message));
            return self.add(when, Action::respond(NOT_TRANSLATED), sources);
        }
        let Some((bare, with_port)) =
            action.with_host_header("{host}").zip(action.with_host_header("{host}:{port}"))
        else {
            return self.rules.push(Rule { when: when.clone(), action, sources: sources.to_vec() });
        };
        sources.last().inspect(|it| {
            notes.minor(**it, "`$http_host` is written in lower case, and without a final dot");
        });
        if let Some(when) = when.unless([Test::header_matches("host", ":[0-9]+$".to_owned())]) {
            self.add(&when, bare, sources);
        }
        self.add(when, with_port, sources);
    }

    fn refuse(&mut self, when: &Conditions, status: u16, statement: &Statement, cause: &str) {
        let message = format!("{cause}, so these requests get status {status}");
        if status == FORBIDDEN {
            self.context.notes.closed(statement.directive, message);
        } else {
            self.context.notes.broken(statement.directive, message);
        }
        self.add(when, Action::respond(status), &[statement.directive]);
    }

    fn add_location(&mut self, route: &Route<'a>) {
        let Route { when, statement, scope, .. } = route;
        if rules::is_hidden(&self.rules, when) {
            return;
        }
        if let Some(internal) = scope.get("internal") {
            if matches!(route.kind, Kind::Literal(path) if pages::has_page(path, scope)) {
                self.context.notes.translated(internal.directive);
            }
            if route.kind != Kind::Wider {
                return self.add(when, Action::respond(NOT_FOUND), &[statement.directive]);
            }
        }
        match route.kind {
            Kind::AddSlash(path) => {
                let action =
                    Action::redirect(format!("{}{{query}}", utf8_percent_encode(path, ENCODED_IN_PATH)), 301);
                self.add_response(when, action, statement, scope);
            }
            Kind::Wider => {
                self.refuse(when, FORBIDDEN, statement, "only a wider pattern can stand for this one");
            }
            Kind::Literal(_) | Kind::Other => {
                self.context.notes.translated(statement.directive);
                // nginx runs no `if`, `return` or `rewrite` of the location for the methods that `limit_except` limits.
                if let Some(others) =
                    scope.own().get("limit_except").and_then(|limit| other_methods(limit, when))
                {
                    self.serve(&others, route, None);
                }
                self.run_rewrites(scope, when, route);
                self.serve(when, route, None);
            }
        }
    }

    /// Translates `return`, `rewrite` and `if` in the innermost block of `scope`.
    fn run_rewrites(&mut self, scope: &Scope<'a>, when: &Conditions, route: &Route<'a>) {
        for statement in scope.own().any_of(&["return", "rewrite", "if", "break"]) {
            match &*statement.name {
                _ if rules::is_hidden(&self.rules, when) => return,
                "return" => self.add_return(statement, scope, when),
                "rewrite" => self.add_rewrite(statement, scope, when, route),
                "if" => self.add_if(statement, scope, when, route),
                _ => return,
            }
        }
    }

    fn add_if(&mut self, statement: &'a Statement, scope: &Scope<'a>, when: &Conditions, route: &Route<'a>) {
        let narrowed = match rewrite::condition(statement, scope, self.constants) {
            Some(Condition::Constant(holds)) => holds.then(|| when.clone()),
            Some(Condition::Holds(test)) => {
                self.note_repeated_header(statement, &test, false);
                self.refuse_without_host(statement, &test, when);
                when.and(test)
            }
            Some(Condition::Fails(test)) => {
                self.note_repeated_header(statement, &test, catalog::is_gate(statement));
                self.refuse_without_host(statement, &test, when);
                when.unless([test])
            }
            Some(Condition::OtherMethods(methods)) => {
                self.context
                    .notes
                    .different(statement.directive, "the condition also holds for all unknown methods");
                when.unless((!methods.is_empty()).then_some(Test::Methods(methods)))
            }
            Some(Condition::File(path)) => return self.add_switch(statement, &path, when),
            None => return self.lose_if(statement, when),
        };
        let Some(narrowed) = narrowed else { return };
        if !narrowed.is_expressible() {
            return self.lose_if(statement, when);
        }
        self.context.notes.translated(statement.directive);
        self.run_rewrites(&scope.enter(statement), &narrowed, route);
        if !rules::is_hidden(&self.rules, &narrowed) {
            for inner in statement.block.statements().iter().filter(|inner| inner.name != "rewrite") {
                self.context
                    .notes
                    .lost(inner.directive, "inside `if`, only `return` and `rewrite` have an effect");
            }
        }
    }

    /// For a request without `Host`, nginx's `$host` is the name of the server. No condition of Cygnet matches that.
    fn refuse_without_host(&mut self, statement: &Statement, test: &Test, when: &Conditions) {
        let is_own_name = |name: &String| name.eq_ignore_ascii_case(&self.constants.server_name);
        if !matches!(test, Test::Hosts(names) if names.iter().any(is_own_name)) || when.has_hosts() {
            return;
        }
        // A rule with a second header would be wider than its conditions.
        let without_host = Test::Header("host".to_owned(), false.into());
        let narrow = when.and(without_host.clone()).filter(Conditions::is_expressible);
        if let Some(when) = narrow.or_else(|| Conditions::default().and(without_host)) {
            self.context.notes.different(statement.directive, "requests without `Host` get status 421");
            self.add(&when, Action::respond(421), &[statement.directive]);
        }
    }

    /// nginx tests the first line of a header, or all lines joined. No condition of Cygnet can do either.
    fn note_repeated_header(&mut self, statement: &Statement, test: &Test, admits: bool) {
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
            self.refuse(when, FORBIDDEN, statement, "the condition has no translation");
        } else {
            self.context
                .notes
                .lost(statement.directive, "the condition has no translation, so the block is skipped");
        }
    }

    fn add_return(&mut self, statement: &Statement, scope: &Scope<'_>, when: &Conditions) {
        let (status, text) =
            statement.arg(0).parse().map_or((302, statement.arg(0)), |it| (it, statement.arg(1)));
        let action = match status {
            301..=303 | 307 | 308 => {
                let location = self.constants.template(text, scope).filter(|location| is_url(location));
                location.map(|location| Action::redirect(location, status))
            }
            444 => {
                self.context
                    .notes
                    .different(statement.directive, "the client gets status 403 instead of no response");
                Some(Action::respond(FORBIDDEN))
            }
            200..=599 => self.constants.text(text, scope).map(|text| self.response(status, text, scope)),
            _ => None,
        };
        match action {
            Some(action) => self.add_response(when, action, statement, scope),
            None => self.refuse(when, NOT_TRANSLATED, statement, "the response has no translation"),
        }
    }

    fn response(&mut self, status: u16, text: String, scope: &Scope<'_>) -> Action {
        let mut action = Action::respond(status);
        let added =
            scope.all(&["add_header"]).into_iter().find(|it| it.arg(0).eq_ignore_ascii_case("content-type"));
        let content_type = added.map(|it| it.arg(1)).or(scope.get("default_type").map(|it| it.arg(0)));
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

    fn add_response(&mut self, when: &Conditions, action: Action, statement: &Statement, scope: &Scope<'_>) {
        let response_headers = headers::for_responses(None, scope, self.constants, &mut self.context.notes);
        self.add(when, Action { response_headers, ..action }, &[statement.directive]);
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
        let test = match &prefixes {
            Some((from, _)) => Some(PathTest::Prefix(from.clone())),
            None => PathTest::from_regex(pattern, false),
        };
        let is_exact = test.is_some();
        let test = test.unwrap_or_else(|| PathTest::wider_than(pattern, false));
        let (area, Some(when)) = (when, when.and(Test::Path(test))) else { return };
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
            self.refuse(&when, NOT_TRANSLATED, statement, "Cygnet can only replace a path or its prefix");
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
        let (when, location) = match prefixes {
            Some((from, to)) => {
                let replacement = Replacement::new(when, &from, &self.constants.template(&to, scope)?)?;
                if !replacement.is_exact {
                    self.context.notes.different(statement.directive, WHOLE_SEGMENTS);
                }
                if drops_query {
                    self.context.notes.different(statement.directive, "the redirect keeps the query");
                }
                match (replacement.when.literal_path(), replacement.to.strip_suffix('/')) {
                    (None, Some(origin)) => (replacement.when, format!("{origin}{{uri}}")),
                    _ => (replacement.when, format!("{}{{rest}}", replacement.to)),
                }
            }
            None => {
                let mut location = self.constants.template(target, scope)?;
                if !drops_query && location.contains(['?', '#']) {
                    self.context
                        .notes
                        .different(statement.directive, "the redirect drops the request's query");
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
        is_url(&location)
            .then(|| self.add_response(&when, Action::redirect(location, status), statement, scope))
    }

    fn add_internal_rewrite(
        &mut self,
        statement: &Statement,
        when: &Conditions,
        route: &Route<'a>,
        prefixes: Option<(String, String)>,
    ) -> Option<()> {
        let (replacement, new_path) = match prefixes {
            Some((from, to)) => {
                let replacement = Replacement::new(when, &from, &to)?;
                let new_path = PathTest::Prefix(replacement.to.clone());
                (replacement, new_path)
            }
            None => {
                let PathTest::Exact(from) = when.literal_path()? else { return None };
                (
                    Replacement::new(when, from, statement.arg(1))?,
                    PathTest::Exact(statement.arg(1).to_owned()),
                )
            }
        };
        let is_plain = |it: char| it.is_ascii_graphic() && !"$?#{}".contains(it);
        if !replacement.to.starts_with('/')
            || !replacement.to.chars().all(is_plain)
            || statement.arg(1).ends_with('?')
        {
            return None;
        }
        let is_in_location = route.statement.name == "location";
        let is_last = route
            .statement
            .block
            .any_of(&["return", "rewrite", "if"])
            .last()
            .is_some_and(|it| std::ptr::eq(*it, statement));
        let target = match statement.arg(2) {
            "break" if is_in_location => route,
            "" if !is_last => return None,
            _ => self.route_of(&when.with_path(new_path))?,
        };
        if !replacement.is_exact {
            self.context.notes.different(statement.directive, WHOLE_SEGMENTS);
        }
        self.context.notes.translated(statement.directive);
        target.scope.get("internal").inspect(|internal| self.context.notes.translated(internal.directive));
        let first = self.rules.len();
        self.serve(&replacement.when, target, Some(&replacement.to));
        // nginx has applied the limit of the first location before it rewrites.
        let [own, later] = [route, target].map(|it| limits::max_body(&it.scope, &mut self.context.notes));
        if let Some(own) = own.filter(|own| is_in_location && later.is_none_or(|later| *own < later)) {
            for rule in self.rules[first..].iter_mut().filter(|rule| rule.action.pool.is_some()) {
                rule.action.set("max_body", limits::size_text(own));
            }
        }
        Some(())
    }

    /// The one location that gets all these requests, if it passes their path on as it is.
    fn route_of(&self, requests: &Conditions) -> Option<&'w Route<'a>> {
        let path = requests.literal_path()?;
        let route = self.routes.iter().find(|route| route.when.and(Test::Path(path.clone())).is_some())?;
        let block = &route.statement.block;
        let has_uri = block.any_of(&PASSES).iter().any(|pass| pass.arg(0).matches('/').count() > 2);
        let is_simple = matches!(route.kind, Kind::Literal(_) | Kind::Other)
            && block.any_of(&["return", "rewrite", "if"]).is_empty();
        (is_simple && !has_uri && route.when.covers(requests)).then_some(route)
    }

    /// Translates the access and content phases. `rewritten` replaces the path that `when` matches.
    fn serve(&mut self, when: &Conditions, route: &Route<'a>, rewritten: Option<&str>) {
        let scope = &route.scope;
        if rules::is_hidden(&self.rules, when) {
            return;
        }
        for restriction in access::lost_restrictions(scope) {
            self.refuse(when, FORBIDDEN, restriction, "Cygnet cannot apply this restriction");
        }
        if let Some(limit) = scope.own().get("limit_except") {
            self.limit_methods(limit, when, route, rewritten);
        }
        self.admit(when, scope, route, rewritten);
    }

    /// Translates the access rules of `scope`, and the content for the requests that pass them.
    fn admit(&mut self, when: &Conditions, scope: &Scope<'a>, route: &Route<'a>, rewritten: Option<&str>) {
        let passwords = scope.enabled("auth_basic").zip(scope.get("auth_basic_user_file"));
        let satisfy =
            scope.get("satisfy").inspect(|satisfy| self.context.notes.translated(satisfy.directive));
        let either_suffices = satisfy.is_some_and(|satisfy| satisfy.arg(0) == "any") && passwords.is_some();
        let (permitted, denied, sources) = self.split_by_access(when, scope, !either_suffices);
        match (either_suffices, permitted, denied) {
            (true, Some(permitted), _) => self.add_content(&permitted, route, rewritten, None),
            (false, _, Some(denied)) => {
                let response_headers =
                    headers::for_responses(None, &route.scope, self.constants, &mut self.context.notes);
                self.add(&denied, Action { response_headers, ..Action::respond(FORBIDDEN) }, &sources);
            }
            _ => {}
        }
        let Some((realm, file)) = passwords else {
            scope.get("auth_basic").into_iter().for_each(|off| self.context.notes.translated(off.directive));
            return self.add_content(when, route, rewritten, None);
        };
        if file.arg(0).contains('$') {
            return self.refuse(when, FORBIDDEN, file, "the name of a password file cannot have variables");
        }
        if realm.arg(0).contains('$') {
            self.context
                .notes
                .closed(realm.directive, "the realm cannot be a variable, so all clients need a password");
        }
        self.context.notes.minor(realm.directive, "the realm is the name of the service");
        let path = scope.path(file.arg(0));
        if !self.context.notes.has_verdict(file.directive) {
            access::check_passwords(&path, file.directive, self.context);
        }
        self.context.notes.translated(file.directive);
        let step = format!(
            "Make {path} readable for the user cygnet; its hashes must be bcrypt, SHA-crypt or apr1."
        );
        self.context.draft.step(step);
        self.add_content(when, route, rewritten, Some(path));
    }

    /// The requests that `allow` and `deny` permit, those that they deny, and the directives.
    fn split_by_access(
        &mut self,
        when: &Conditions,
        scope: &Scope<'_>,
        permits_others: bool,
    ) -> (Option<Conditions>, Option<Conditions>, Vec<Directive>) {
        let access =
            Access::of(scope, permits_others, self.context).deny_proxies(scope, &mut self.context.notes);
        let split = |clients: Vec<String>| {
            (when.and(Test::Clients(clients.clone())), when.unless([Test::Clients(clients)]))
        };
        let (permitted, denied) = match access.permitted(self.context) {
            Permitted::All => (Some(when.clone()), None),
            Permitted::None => (None, Some(when.clone())),
            Permitted::Only(clients) => split(clients),
            Permitted::AllBut(clients) => {
                let (denied, permitted) = split(clients);
                (permitted, denied)
            }
        };
        (permitted, denied, access.sources)
    }

    fn limit_methods(
        &mut self,
        limit: &'a Statement,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&str>,
    ) {
        let Some(others) = other_methods(limit, when) else { return };
        if limit.block.statements().iter().any(|inner| inner.name != "allow" && inner.name != "deny") {
            return self.refuse(
                &others,
                FORBIDDEN,
                limit,
                "only `allow` and `deny` can depend on the method",
            );
        }
        self.context.notes.translated(limit.directive);
        // The block's `allow` and `deny` replace those of the location.
        self.admit(&others, &route.scope.enter(limit), route, rewritten);
    }

    fn add_content(
        &mut self,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&str>,
        passwords: Option<String>,
    ) {
        let Route { statement, scope, .. } = route;
        if rules::is_hidden(&self.rules, when) {
            return;
        }
        if let Some(try_files) = scope.own().get("try_files")
            && let Some(named) = fallback_location(try_files, scope)
            && !statement.arg(0).starts_with('@')
        {
            self.context
                .notes
                .lost(try_files.directive, "Cygnet serves no files, so the named location gets all requests");
            return self.add_named_location(when, named, passwords, rewritten);
        }
        if let Some(page) = scope.own().any_of(&STATUS_PAGES).pop() {
            let how =
                "`cygnet status`, the page and the metrics replace it, and these requests get status 404";
            self.context.notes.different(page.directive, how);
            return self.add(when, Action::respond(NOT_FOUND), &[statement.directive]);
        }
        if let Some(handler) = scope.own().any_of(&OTHER_HANDLERS).pop() {
            return self.refuse(when, NOT_TRANSLATED, handler, "Cygnet only passes requests on over HTTP");
        }
        let Some(pass) = scope.own().any_of(&PASSES).pop() else { return self.add_files(when, route) };
        if let Some(try_files) = scope.own().get("try_files") {
            return self.refuse(when, NOT_TRANSLATED, try_files, "Cygnet cannot test whether a file exists");
        }
        let Some(proxy) = self.pools.proxy(pass, scope, self.constants, self.context) else {
            return self.refuse(when, NOT_TRANSLATED, pass, "the destination has no translation");
        };
        let whole = when;
        let (mut when, mut action, mut rewritten) =
            (when.clone(), proxy.action, rewritten.map(str::to_owned));
        if let (Some(uri), Kind::Literal(prefix), None) = (&proxy.uri, route.kind, &rewritten)
            && uri != prefix
        {
            let Some(replacement) = Replacement::new(&when, prefix, uri) else {
                return self.refuse(&when, NOT_TRANSLATED, pass, "the prefix cannot be replaced");
            };
            if !replacement.is_exact {
                self.context.notes.different(pass.directive, WHOLE_SEGMENTS);
            }
            (when, rewritten) = (replacement.when, Some(replacement.to));
        }
        if let Some(path) = rewritten {
            action.keys.insert(0, ("rewrite", path.into()));
        }
        let limit = |route: &Route<'_>| route.scope.get("client_max_body_size").map(|it| it.directive);
        let is_guarded = passwords.is_some() || self.routes.iter().any(|other| limit(other) != limit(route));
        action.keys.extend(passwords.map(|path| ("basic_auth", path.into())));
        self.add(&when, action, &[statement.directive, pass.directive]);
        // If the rule takes only whole segments, the rest must not reach a location that is more open.
        if is_guarded && when != *whole {
            self.add(whole, Action::respond(NOT_FOUND), &[statement.directive]);
        }
    }

    /// Continues in the named location of a `try_files`. The passwords of the first location still apply.
    fn add_named_location(
        &mut self,
        when: &Conditions,
        named: &'a Statement,
        passwords: Option<String>,
        rewritten: Option<&str>,
    ) {
        let Some(server) = self.routes.last() else { return };
        let route = Route {
            when: when.clone(),
            statement: named,
            scope: server.scope.enter(named),
            kind: Kind::Other,
        };
        let first = self.rules.len();
        self.context.notes.translated(named.directive);
        self.run_rewrites(&route.scope, when, &route);
        self.serve(when, &route, rewritten);
        let Some(path) = passwords.map(Value::from) else { return };
        for rule in self.rules[first..].iter_mut().filter(|rule| rule.action.pool.is_some()) {
            if rule.action.get("basic_auth").is_some_and(|own| *own != path) {
                let consequence =
                    "a rule has one password file, so the requests that need two get status 403";
                self.context.notes.closed(named.directive, consequence);
                rule.action = Action::respond(FORBIDDEN);
            } else {
                rule.action.set("basic_auth", path.clone());
            }
        }
    }

    fn add_files(&mut self, when: &Conditions, route: &Route<'_>) {
        let Route { statement, scope, kind, .. } = route;
        let root = scope.own().get("alias").or(scope.get("root"));
        let notes = &mut self.context.notes;
        match root {
            _ if matches!(kind, Kind::Literal(path) if pages::is_page(path, scope)) => {}
            Some(root) if is_welcome_page(root, self.constants) => {
                notes.different(root.directive, "the distribution's welcome page is not served");
            }
            Some(root) => {
                notes.lost(root.directive, "Cygnet serves no files, so these requests get status 404");
            }
            None if statement.name == "server" => {}
            None => {
                notes.lost(statement.directive, "Cygnet serves no files, so these requests get status 404");
            }
        }
        self.add(when, Action::respond(NOT_FOUND), &[statement.directive]);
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

fn is_welcome_page(root: &Statement, constants: &Constants) -> bool {
    matches!(root.arg(0), "/var/www/html" | "/usr/share/nginx/html" | "html")
        && matches!(&*constants.server_name, "_" | "localhost")
}

/// The named location at the end of a `try_files`.
fn fallback_location<'a>(try_files: &Statement, scope: &Scope<'a>) -> Option<&'a Statement> {
    let name = try_files.args.peek().last().filter(|name| name.starts_with('@'))?;
    scope.blocks().flat_map(|block| block.named("location")).find(|location| location.arg(0) == name)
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

/// Whether Cygnet accepts a template as the target of a redirect.
fn is_url(location: &str) -> bool {
    let starts = ["/", "http://", "https://", "{scheme}://", "{uri}", "{path}"];
    starts.iter().any(|start| location.starts_with(start)) && location.chars().all(|it| it.is_ascii_graphic())
}
