//! Translates the changes to responses, in nginx's order: those of the proxy, `expires`, `add_header`, `gzip`.

use super::dependent;
use super::headers::editable_name;
use super::patterns::Pattern;
use super::rules::Action;
use super::variables::{Constants, map_default};
use crate::draft::Value;
use crate::draft::edits::{self, Edit, REMOVE};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::nginx::values;
use crate::report::Notes;
use crate::syntax::pcre;

/// The headers of a server that nginx does not pass on by default.
pub(super) const HIDDEN: [&str; 2] = ["Server", "X-Accel-*"];

/// nginx's `charset_types`, beside `text/html`.
const CHARSET_TYPES: [&str; 5] =
    ["text/xml", "text/plain", "text/vnd.wap.wml", "application/javascript", "application/rss+xml"];

/// Adds the changes to a response that no server has sent.
pub(super) fn add_own(action: &mut Action, scope: &Scope<'_>, constants: &Constants, notes: &mut Notes) {
    add_headers(action, scope, constants, notes);
    add_charset(&mut action.response_headers, scope, true, notes);
}

/// Adds the changes to the response with a static file.
pub(super) fn add_for_file(action: &mut Action, scope: &Scope<'_>, constants: &Constants, notes: &mut Notes) {
    if let Some(etag) = scope.get("etag") {
        notes.translated(etag.directive);
        if etag.is_off() {
            edits::push(&mut action.response_headers, "ETag", REMOVE);
        }
    }
    add_own(action, scope, constants, notes);
}

/// The changes to a server's response. `default_redirect` is the pair of URLs that `proxy_redirect default` stands for.
pub(super) fn of_server(
    module: &str,
    default_redirect: Option<(String, &str)>,
    scope: &Scope<'_>,
    constants: &Constants,
    notes: &mut Notes,
) -> Action {
    let mut edits: Vec<Edit> = HIDDEN.iter().map(|name| ((*name).to_owned(), REMOVE)).collect();
    for statement in scope.all(&[&format!("{module}_hide_header")]) {
        if let Some(name) = editable_name(statement, notes) {
            edits::push(&mut edits, name, REMOVE);
        }
    }
    for statement in scope.all(&[&format!("{module}_pass_header")]) {
        let Some(name) = editable_name(statement, notes) else { continue };
        edits.retain(|(hidden, _)| !hidden.eq_ignore_ascii_case(name));
        if name.to_ascii_lowercase().starts_with("x-accel-") {
            edits.push((name.to_owned(), true.into()));
        }
    }
    if module == "proxy" {
        add_redirects(&mut edits, default_redirect, scope, constants, notes);
        add_cookies(&mut edits, scope, constants, notes);
    }
    let mut action = Action { response_headers: edits, ..Action::default() };
    add_headers(&mut action, scope, constants, notes);
    add_charset(&mut action.response_headers, scope, false, notes);
    action
}

/// `is_own`: whether the type is Cygnet's, which labels text as UTF-8. A server's own label stays.
fn add_charset(edits: &mut Vec<Edit>, scope: &Scope<'_>, is_own: bool, notes: &mut Notes) {
    let Some(charset) = scope.enabled("charset") else { return };
    let name = charset.arg(0);
    let recodes = scope.enabled("override_charset").is_some()
        || scope.get("source_charset").is_some_and(|source| !source.arg(0).eq_ignore_ascii_case(name));
    if recodes || !name.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it)) {
        return notes.lost(charset.directive, "no text is recoded, and `Content-Type` stays as it is");
    }
    notes.translated(charset.directive);
    let mut types = vec!["text/html"];
    match scope.get("charset_types") {
        Some(given) => {
            types.extend(given.args.peek().iter().map(String::as_str).filter(|it| *it != "text/html"));
        }
        None => types.extend(CHARSET_TYPES),
    }
    let escaped: Vec<_> = types.iter().map(|name| regex::escape(name)).collect();
    let types = if types.contains(&"*") { "[^;]+".to_owned() } else { escaped.join("|") };
    let label = if is_own && !name.eq_ignore_ascii_case("utf-8") { "(?:; charset=utf-8)?" } else { "" };
    edits::push(
        edits,
        "Content-Type",
        edits::replace(format!("^({types}){label}$"), format!("{{1}}; charset={name}")),
    );
}

/// Whether a later line may match what an earlier one has written. nginx applies only the first that matches.
fn may_chain(earlier: &Statement, later: &Statement) -> bool {
    let (Some(written), Some(wanted)) = (earlier.args.peek().get(1), later.args.peek().first()) else {
        // `proxy_redirect default` writes a URL of this site.
        return later.args.peek().first().is_some_and(|it| it.starts_with('~') || it.ends_with("://"));
    };
    match &*later.name {
        "proxy_cookie_flags" => wanted.starts_with('~') || earlier.args.peek()[0].starts_with('~'),
        "proxy_redirect" if written.starts_with('/') || written.contains('$') => {
            wanted.starts_with('~') || wanted.ends_with("://") || wanted.contains('$')
        }
        _ => wanted.starts_with('~') || written.starts_with(&**wanted) || wanted.starts_with(&**written),
    }
}

fn add_redirects(
    edits: &mut Vec<Edit>,
    default: Option<(String, &str)>,
    scope: &Scope<'_>,
    constants: &Constants,
    notes: &mut Notes,
) {
    let default = default.and_then(|(from, to)| redirect(&from, to, scope, constants));
    let statements = scope.all(&["proxy_redirect"]);
    let mut changes = Vec::new();
    for (position, statement) in statements.iter().enumerate() {
        notes.translated(statement.directive);
        match statement.arg(0) {
            "off" => {}
            "default" => changes.extend(default.clone()),
            from => match redirect(from, statement.arg(1), scope, constants) {
                Some(change) => changes.push(change),
                None => notes.lost(
                    statement.directive,
                    "the pattern has no translation, so `Location` stays as it is",
                ),
            },
        }
        if statements[..position].iter().any(|earlier| may_chain(earlier, statement)) {
            notes.lost(
                statement.directive,
                "this also applies to a `Location` that an earlier line has changed",
            );
        }
    }
    if statements.is_empty() {
        changes.extend(default);
    }
    for change in changes {
        edits::push(edits, "Location", change);
    }
}

fn redirect(from: &str, to: &str, scope: &Scope<'_>, constants: &Constants) -> Option<Value> {
    // nginx makes a path absolute, so that `//` in the rest cannot name another host.
    let to = if to.starts_with('/') { format!("$scheme://$http_host{to}") } else { to.to_owned() };
    let Some(pattern) = from.strip_prefix('~') else {
        let regex = format!("^{}", regex::escape(&constants.text(from, scope)?));
        return Some(edits::replace(regex, constants.template(&to, scope)?));
    };
    let pattern = pattern.strip_prefix('*').map_or_else(|| pattern.to_owned(), |it| format!("(?i){it}"));
    let to = constants.template_with(&to, scope, Some(&Pattern::new(&pattern, false)?))?;
    Some(edits::replace(pcre::spanning(&pattern), to))
}

fn add_cookies(edits: &mut Vec<Edit>, scope: &Scope<'_>, constants: &Constants, notes: &mut Notes) {
    for name in ["proxy_cookie_domain", "proxy_cookie_path", "proxy_cookie_flags"] {
        let statements: Vec<_> = scope.all(&[name]).into_iter().filter(|it| !it.is_off()).collect();
        for (position, statement) in statements.iter().enumerate() {
            let Some(changes) = cookie_changes(statement, scope, constants) else {
                notes.lost(
                    statement.directive,
                    "the pattern has no translation, so `Set-Cookie` stays as it is",
                );
                continue;
            };
            notes.translated(statement.directive);
            if statements[..position].iter().any(|earlier| may_chain(earlier, statement)) {
                notes.lost(
                    statement.directive,
                    "this also applies to a cookie that an earlier line has changed",
                );
            }
            for change in changes {
                edits::push(edits, "Set-Cookie", change);
            }
        }
    }
}

fn cookie_changes(statement: &Statement, scope: &Scope<'_>, constants: &Constants) -> Option<Vec<Value>> {
    let from = constants.text(statement.arg(0), scope)?;
    let (regex, to) = match &*statement.name {
        "proxy_cookie_flags" => return cookie_flags(&from, statement.args.words_from(1)),
        _ if from.starts_with('~') => return None,
        "proxy_cookie_path" => (
            format!("(; *(?i:path)=){}", regex::escape(&from)),
            format!("{{1}}{}", constants.template(statement.arg(1), scope)?),
        ),
        _ => (
            format!(r"(?i)(; *domain=\.?){}(;|$)", regex::escape(from.trim_start_matches('.'))),
            format!("{{1}}{}{{2}}", constants.template(statement.arg(1).trim_start_matches('.'), scope)?),
        ),
    };
    Some(vec![edits::replace(regex, to)])
}

/// Removes each attribute, and appends it again unless its flag begins with `no`.
fn cookie_flags(cookie: &str, flags: &[String]) -> Option<Vec<Value>> {
    const ATTRIBUTES: [&str; 5] = ["Secure", "HttpOnly", "SameSite=Strict", "SameSite=Lax", "SameSite=None"];
    let start = match cookie.strip_prefix('~') {
        Some("" | ".*" | ".+") => String::new(),
        Some(_) => return None,
        None => format!("{}=", regex::escape(cookie)),
    };
    let mut changes = Vec::new();
    for flag in flags {
        let name = regex::escape(flag.trim_start_matches("no").split('=').next()?);
        changes
            .push(edits::replace(format!("(?i)^({start}.*); *{name}(?:=[^;]*)?(;|$)"), "{1}{2}".to_owned()));
        if !flag.starts_with("no") {
            let attribute = ATTRIBUTES.iter().find(|it| it.eq_ignore_ascii_case(flag))?;
            changes.push(edits::replace(format!("(?i)^({start}.*)"), format!("{{1}}; {attribute}")));
        }
    }
    Some(changes)
}

fn add_expires(edits: &mut Vec<Edit>, expires: &Statement, notes: &mut Notes) {
    let (control, date) = match expires.arg(0) {
        "epoch" => ("no-cache".to_owned(), Some("Thu, 01 Jan 1970 00:00:01 GMT")),
        "max" => ("max-age=315360000".to_owned(), Some("Thu, 31 Dec 2037 23:55:55 GMT")),
        time => match values::duration(time.trim_start_matches(['+', '-'])) {
            Some(age) if time.starts_with('-') && !age.is_zero() => ("no-cache".to_owned(), None),
            Some(age) => (format!("max-age={}", age.as_secs()), None),
            None => return notes.lost(expires.directive, "only a fixed time can become `Cache-Control`"),
        },
    };
    notes.translated(expires.directive);
    let mut set =
        |name, value| edits::push(edits, name, edits::without_errors(edits::change("set", name, value)));
    set("Cache-Control", control);
    match date {
        Some(date) => set("Expires", date.to_owned()),
        None => notes.minor(expires.directive, "`Expires` is not set; caches obey `Cache-Control` before it"),
    }
}

fn add_headers(action: &mut Action, scope: &Scope<'_>, constants: &Constants, notes: &mut Notes) {
    let Action { response_headers: edits, effects, .. } = action;
    if let Some(expires) = scope.enabled("expires") {
        add_expires(edits, expires, notes);
    }
    for statement in scope.all(&["add_header"]) {
        let Some(name) = editable_name(statement, notes) else { continue };
        let is_for_errors = statement.has("always");
        let has_quic = || {
            scope.all(&["listen"]).iter().any(|listen| listen.args.peek().iter().any(|word| word == "quic"))
        };
        if edits::announces_http3(name, statement.arg(1)) && has_quic() {
            notes.not_needed(statement.directive, edits::OWN_ALT_SVC);
            continue;
        }
        if let Some(mut dependent) = dependent::effects(statement, scope, constants) {
            effects.append(&mut dependent);
            continue;
        }
        let canonical = name.to_ascii_lowercase();
        let of_server = format!("$upstream_http_{}", canonical.replace('-', "_"));
        let default = statement
            .arg(1)
            .strip_prefix('$')
            .and_then(|variable| map_default(variable, (&of_server, ""), scope));
        let Some(template) = constants.template(default.unwrap_or(statement.arg(1)), scope) else {
            notes.lost(statement.directive, "the value has no translation, so the header is not added");
            continue;
        };
        // nginx replaces the validators. Of two media types, browsers take the last.
        let replaces = matches!(&*canonical, "etag" | "last-modified" | "content-type");
        if template.trim().is_empty() {
            if replaces && canonical != "content-type" {
                edits::push(edits, name, REMOVE);
            }
            continue;
        }
        // Cygnet passes on the cookies of the authentication service by itself.
        if canonical == "set-cookie" && template == "{auth.set-cookie}" {
            continue;
        }
        if edits::has_optional_part(&template) {
            notes.lost(statement.directive, edits::OPTIONAL_PART);
        }
        // One edit cannot remove a header from all responses, and add it to some.
        if !is_for_errors && edits::get(edits, name) == Some(&REMOVE) {
            effects.push(dependent::for_successes(statement, template));
            continue;
        }
        let verb = if default.is_some() {
            "default"
        } else if replaces {
            "set"
        } else {
            "add"
        };
        let change = edits::change(verb, name, template);
        edits::push(edits, name, if is_for_errors { change } else { edits::without_errors(change) });
    }
}

/// The value of `compress`.
pub(super) fn compression(scope: &Scope<'_>, notes: &mut Notes) -> Option<Value> {
    let gzip = scope.enabled("gzip")?;
    notes.minor(gzip.directive, "Cygnet compresses responses with status 200 from 1 KiB on, and sets `Vary`");
    let mut types = vec!["text/html".to_owned()];
    for statement in scope.all(&["gzip_types"]) {
        notes.translated(statement.directive);
        for name in statement.args.words_from(0).iter().map(|name| name.to_ascii_lowercase()) {
            if name == "*" {
                return Some(vec!["*/*"].into());
            }
            if name.contains('/')
                && !name.contains(['*', ';', ','])
                && name != "text/event-stream"
                && !types.contains(&name)
            {
                types.push(name);
            }
        }
    }
    Some(types.into())
}
