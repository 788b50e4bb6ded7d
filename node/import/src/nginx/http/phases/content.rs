//! The last phase, for the locations that pass their requests to servers.

use super::{Logins, NOT_FOUND, NewPath, WHOLE_SEGMENTS, Writer};
use crate::nginx::http::conditions::Conditions;
use crate::nginx::http::locations::{Kind, Route};
use crate::nginx::http::proxy::{PASSES, Proxy, Uri};
use crate::nginx::http::rewrite::Replacement;
use crate::nginx::http::rules::{self, Action, NOT_TRANSLATED};
use crate::nginx::tree::Statement;
use crate::protection::FORBIDDEN;

pub(super) const OTHER_HANDLERS: [&str; 7] = [
    "fastcgi_pass",
    "uwsgi_pass",
    "scgi_pass",
    "memcached_pass",
    "api",
    "js_content",
    "content_by_lua_block",
];
const STATUS_PAGES: [&str; 3] = ["stub_status", "check_status", "vhost_traffic_status_display"];

impl<'a> Writer<'_, 'a> {
    pub(super) fn add_content(
        &mut self,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
        logins: &Logins,
    ) {
        let Route { statement, scope, .. } = route;
        if rules::is_hidden(&self.rules, when) {
            return;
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
        match (scope.own().any_of(&PASSES).pop(), scope.own().get("try_files")) {
            (None, _) => self.add_files(when, route, rewritten, logins),
            (Some(_), Some(try_files)) => {
                self.refuse(when, NOT_TRANSLATED, try_files, "Cygnet tests only the files that it serves");
            }
            (Some(pass), None) => self.add_proxy(pass, when, route, rewritten, logins),
        }
    }

    fn add_proxy(
        &mut self,
        pass: &Statement,
        whole: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
        logins: &Logins,
    ) {
        let Route { statement, scope, .. } = route;
        let prefix = if let Kind::Literal(prefix) = route.kind { prefix } else { "/" };
        let Some(Proxy { mut action, uri }) =
            self.pools.proxy((pass, prefix), scope, self.constants, self.context)
        else {
            return self.refuse(whole, NOT_TRANSLATED, pass, "the destination has no translation");
        };
        let mut when = whole.clone();
        match (uri, rewritten) {
            (Some(Uri::Whole(uri)), _) => {
                let path = uri.trim_end_matches("${is_args}${args}");
                let new_path = if rewritten.is_none() && !path.contains('?') {
                    self.whole_path(path, whole, scope, route.groups())
                } else {
                    None
                };
                let Some(new_path) = new_path else {
                    return self.refuse(
                        whole,
                        NOT_TRANSLATED,
                        pass,
                        "the path or its query has no translation",
                    );
                };
                if path == uri {
                    self.context.notes.different(pass.directive, "the server gets the request's query too");
                }
                new_path.apply(&mut action);
            }
            (_, Some(rewritten)) => rewritten.clone().apply(&mut action),
            (Some(Uri::Prefix(uri)), None) if uri != prefix => {
                let Some(replacement) = Replacement::new(whole, prefix, &uri) else {
                    return self.refuse(whole, NOT_TRANSLATED, pass, "the prefix cannot be replaced");
                };
                if !replacement.is_exact {
                    self.context.notes.different(pass.directive, WHOLE_SEGMENTS);
                }
                when = replacement.when;
                NewPath { to: replacement.to, pattern: None }.apply(&mut action);
            }
            _ => {}
        }
        if let Some(body) = scope.get("proxy_pass_request_body").filter(|body| body.is_off()) {
            self.context
                .notes
                .different(body.directive, "a request that a client sends to this location keeps its body");
        }
        logins.apply(&mut action);
        self.add(&when, action, &[statement.directive, pass.directive]);
        // If the rule takes only whole segments, the rest must not reach a location that is more open.
        let limit = |route: &Route<'_>| route.scope.get("client_max_body_size").map(|it| it.directive);
        let is_guarded = *logins != Logins::default()
            || scope.get("root").is_some()
            || self.routes.iter().any(|other| limit(other) != limit(route));
        if is_guarded && when != *whole {
            self.add(whole, Action::respond(NOT_FOUND), &[statement.directive]);
        }
    }

    /// Continues in the named location of a `try_files`. The logins of the first location still apply.
    pub(super) fn add_named_location(
        &mut self,
        when: &Conditions,
        named: &'a Statement,
        rewritten: Option<&NewPath>,
        logins: &Logins,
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
        // A `rewrite` can lead back to the first location.
        if std::mem::replace(&mut self.is_in_named_location, true) {
            return self.refuse(when, NOT_TRANSLATED, named, "a request can enter only one named location");
        }
        self.run_rewrites(&route.scope, when, &route);
        self.serve(when, &route, rewritten);
        self.is_in_named_location = false;
        for rule in self.rules[first..].iter_mut().filter(|rule| rule.action.serves()) {
            if logins.conflict_with(&rule.action) {
                let consequence =
                    "a rule has one login of each kind, so the requests that need two get status 403";
                self.context.notes.closed(named.directive, consequence);
                rule.action = Action::respond(FORBIDDEN);
            } else {
                logins.apply(&mut rule.action);
            }
        }
    }
}
