//! Translates the changes to responses, in nginx's order: those of the proxy, `expires`, `add_header`, `gzip`.

use super::headers::editable_name;
use super::patterns::Pattern;
use super::variables::{Constants, map_default};
use crate::edits::{self, Edit, REMOVE};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::nginx::values;
use crate::{Notes, Value, pcre};

/// The headers of a server that nginx does not pass on by default.
pub(super) const HIDDEN: [&str; 2] = ["Server", "X-Accel-*"];

/// The edits for a response that no server has sent.
pub(super) fn of_own(scope: &Scope<'_>, constants: &Constants, notes: &mut Notes) -> Vec<Edit> {
    let mut edits = Vec::new();
    add_headers(&mut edits, scope, constants, notes);
    edits
}

/// The edits for a server's response. `default_redirect` is the pair of URLs that `proxy_redirect default` stands for.
pub(super) fn of_server(
    module: &str,
    default_redirect: Option<(String, &str)>,
    scope: &Scope<'_>,
    constants: &Constants,
    notes: &mut Notes,
) -> Vec<Edit> {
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
    add_headers(&mut edits, scope, constants, notes);
    edits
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
    for statement in &statements {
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
        if changes.len() > 1 {
            notes.different(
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
        for (position, statement) in scope.all(&[name]).into_iter().filter(|it| !it.is_off()).enumerate() {
            let Some(changes) = cookie_changes(statement, scope, constants) else {
                notes.lost(
                    statement.directive,
                    "the pattern has no translation, so `Set-Cookie` stays as it is",
                );
                continue;
            };
            notes.translated(statement.directive);
            if position > 0 {
                notes.different(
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

fn add_headers(edits: &mut Vec<Edit>, scope: &Scope<'_>, constants: &Constants, notes: &mut Notes) {
    if let Some(expires) = scope.enabled("expires") {
        add_expires(edits, expires, notes);
    }
    for statement in scope.all(&["add_header"]) {
        let Some(name) = editable_name(statement, notes) else { continue };
        let is_for_errors = statement.has("always");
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
            notes.different(statement.directive, edits::OPTIONAL_PART);
        }
        if !is_for_errors && edits::get(edits, name) == Some(&REMOVE) {
            notes.different(statement.directive, "error responses get the header too");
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
                notes.different(statement.directive, "only the usual types of text are compressed");
                return Some(true.into());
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
