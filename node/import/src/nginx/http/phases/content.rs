//! The last phase, for the locations that pass their requests to servers.

use super::{Logins, NOT_FOUND, NewPath, ONE_SLASH, WHOLE_SEGMENTS, Writer};
use crate::nginx::http::conditions::Conditions;
use crate::nginx::http::limits;
use crate::nginx::http::locations::{Kind, Route};
use crate::nginx::http::patterns::{PathTest, Pattern};
use crate::nginx::http::proxy::{PASSES, Proxy, Uri};
use crate::nginx::http::rewrite::Replacement;
use crate::nginx::http::rules::{Action, NOT_TRANSLATED};
use crate::nginx::tree::Statement;
use crate::protection::FORBIDDEN;
use crate::report::Severity;

/// The handlers that are neither files nor an HTTP server.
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
/// A transparent image of one pixel.
const EMPTY_GIF: &[u8] = b"GIF89a\x01\0\x01\0\x80\0\0\0\0\0\xff\xff\xff!\xf9\x04\x01\0\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;";

impl<'a> Writer<'_, 'a> {
    pub(super) fn add_content(
        &mut self,
        when: &Conditions,
        route: &Route<'a>,
        rewritten: Option<&NewPath>,
        logins: &Logins,
    ) {
        let Route { statement, scope, .. } = route;
        if self.rules.hide(when) {
            return;
        }
        if let Some(page) = scope.own().any_of(&STATUS_PAGES).pop() {
            let consequence = "these requests count as missing; `cygnet status`, the page and the metrics have such figures";
            self.context.notes.lost(page.directive, consequence);
            return self.add(when, Action::stand_in(NOT_FOUND), &[statement.directive]);
        }
        if let Some(pass) = scope.own().get("fastcgi_pass") {
            for (when, end) in self.ends(when, route, true) {
                if let Err(cause) = self.add_scripts((&when, &end), route, rewritten, logins) {
                    self.refuse(&when, NOT_TRANSLATED, pass, cause);
                }
            }
            return;
        }
        if let Some(handler) = scope.own().any_of(&OTHER_HANDLERS).pop() {
            return self.refuse(
                when,
                NOT_TRANSLATED,
                handler,
                "Cygnet passes requests on over HTTP or FastCGI only",
            );
        }
        if let Some(image) = scope.own().get("empty_gif") {
            let mut action = Action::respond(200);
            action.set("file", self.context.draft.file("empty.gif", EMPTY_GIF));
            logins.apply(&mut action);
            self.context.notes.minor(image.directive, "all methods get the image, without `Last-Modified`");
            return self.add_response(when, action, image, scope);
        }
        match (scope.own().any_of(&PASSES).pop(), scope.own().get("try_files")) {
            (None, _) => self.add_files(when, route, rewritten, logins),
            (Some(pass), Some(try_files)) => {
                self.refuse(when, NOT_TRANSLATED, try_files, "Cygnet tests only the files that it serves");
                self.add_proxy(pass, when, route, rewritten, logins);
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
                    self.context.notes.lost(pass.directive, "the server gets the request's query too");
                }
                new_path.apply(&mut action);
            }
            (_, Some(rewritten)) => rewritten.clone().apply(&mut action),
            // Even if the URI changes nothing else, it merges repeated slashes, which takes a `rewrite`.
            (Some(Uri::Prefix(uri)), None) => match replace_prefix(whole, prefix, &uri) {
                Some((_, _, Fit::Segments)) | None if uri == prefix => {}
                Some(_) if uri == prefix && matches!(whole.literal_path(), Some(PathTest::Exact(_))) => {}
                Some((narrowed, new_path, fit)) => {
                    match fit {
                        Fit::Segments => self.context.notes.lost(pass.directive, WHOLE_SEGMENTS),
                        Fit::Group if uri == "/" => self.context.notes.minor(pass.directive, ONE_SLASH),
                        Fit::Group | Fit::Exact => {}
                    }
                    when = narrowed;
                    new_path.apply(&mut action);
                }
                None => return self.refuse(whole, NOT_TRANSLATED, pass, "the prefix cannot be replaced"),
            },
            (None, None) => {}
        }
        if let Some(body) = scope.get("proxy_pass_request_body").filter(|body| body.is_off()) {
            // Only nginx itself has a reason to send requests to the location of an `auth_request`.
            let mut subrequests = self.routes.iter().filter_map(|it| it.scope.enabled("auth_request"));
            let is_login =
                subrequests.any(|it| whole.literal_path().is_some_and(|own| own.matches(it.arg(0))));
            let severity = if is_login { Severity::Minor } else { Severity::Lost };
            self.context.notes.remark(
                body.directive,
                severity,
                "a request that a client sends to this location keeps its body",
            );
        }
        logins.apply(&mut action);
        self.add(&when, action, &[statement.directive, pass.directive]);
        // If the rule takes only whole segments, the rest must not reach a location that is more open.
        let limit = |route: &Route<'_>| route.scope.get("client_max_body_size").map(|it| it.directive);
        let is_guarded = *logins != Logins::default() || scope.get("root").is_some();
        if when != *whole && (is_guarded || self.routes.iter().any(|other| limit(other) != limit(route))) {
            self.add_not_found(whole, route);
        }
    }

    /// Continues in the named location of a `try_files`. The logins and the size limit of `origin` still apply.
    pub(super) fn add_named_location(
        &mut self,
        when: &Conditions,
        (origin, named): (&Route<'a>, &'a Statement),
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
        self.enter(when, &route, rewritten);
        self.is_in_named_location = false;
        limits::keep_first_size(
            &mut self.rules[first..],
            [&origin.scope, &route.scope],
            &mut self.context.notes,
        );
        for rule in self.rules[first..].iter_mut().filter(|rule| rule.action.serves()) {
            if logins.conflict_with(&rule.action) {
                let consequence =
                    "a rule has one login of each kind, so the requests that need two get status 403";
                self.context.notes.closed(named.directive, consequence);
                rule.action = Action::stand_in(FORBIDDEN);
            } else {
                logins.apply(&mut rule.action);
            }
        }
    }
}

/// How a rule replaces a prefix.
enum Fit {
    Exact,
    /// nginx also cuts a segment, which takes a group.
    Group,
    /// The rule takes only the paths in which a segment ends there.
    Segments,
}

/// The conditions and the path with which a rule replaces the location's prefix by the URI of `proxy_pass`.
fn replace_prefix(when: &Conditions, prefix: &str, uri: &str) -> Option<(Conditions, NewPath, Fit)> {
    let Replacement { when: narrowed, to, is_exact } = Replacement::new(when, prefix, uri)?;
    if is_exact {
        return Some((narrowed, NewPath::of_prefix(to), Fit::Exact));
    }
    let pattern = Pattern::new(&format!("{}(.*)", PathTest::Prefix(prefix.to_owned()).regex()), false);
    Some(match pattern.filter(|pattern| when.capturing(pattern).is_some()) {
        None => (narrowed, NewPath::of_prefix(to), Fit::Segments),
        pattern => (when.clone(), NewPath { to: format!("{uri}{{1}}"), pattern, script: None }, Fit::Group),
    })
}
