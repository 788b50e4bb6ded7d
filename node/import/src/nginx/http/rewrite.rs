//! Reads the conditions of `if`, and the patterns and replacements of `rewrite`.

use std::net::IpAddr;

use regex::bytes::Regex;

use super::conditions::{Conditions, Test};
use super::patterns::{self, PathTest};
use super::variables::{self, Constants};
use crate::draft::Value;
use crate::draft::edits::header_value;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::nginx::values;
use crate::syntax::{escapes, pcre};

/// The methods of HTTP and WebDAV, and those of caches.
const METHODS: [&str; 25] = [
    "GET",
    "HEAD",
    "POST",
    "PUT",
    "DELETE",
    "OPTIONS",
    "PATCH",
    "TRACE",
    "CONNECT",
    "PROPFIND",
    "PROPPATCH",
    "MKCOL",
    "COPY",
    "MOVE",
    "LOCK",
    "UNLOCK",
    "REPORT",
    "SEARCH",
    "MKCALENDAR",
    "MKACTIVITY",
    "CHECKOUT",
    "MERGE",
    "ACL",
    "PURGE",
    "BAN",
];

/// The condition of an `if`.
#[derive(Clone)]
pub(super) enum Condition {
    Constant(bool),
    Holds(Test),
    Fails(Test),
    /// Holds for all methods but these, and so also for those that the importer does not know.
    OtherMethods(Vec<String>),
    /// Holds while this file exists, such as a maintenance page.
    File(String),
}

impl Condition {
    /// `None` if the opposite has no translation.
    pub(super) fn negated(&self) -> Option<Self> {
        match self {
            Self::Constant(holds) => Some(Self::Constant(!holds)),
            Self::Holds(test) => Some(Self::Fails(test.clone())),
            Self::Fails(test) => Some(Self::Holds(test.clone())),
            Self::OtherMethods(_) | Self::File(_) => None,
        }
    }
}

/// The variable, operator and operand of an `if`. A test for a file has no variable.
pub(super) fn split_condition(statement: &Statement) -> Option<(&str, &str, &str)> {
    let mut words: Vec<&str> = statement.args.words_from(0).iter().map(String::as_str).collect();
    *words.first_mut()? = words.first()?.strip_prefix('(')?;
    *words.last_mut()? = words.last()?.strip_suffix(')')?;
    let words = words.strip_prefix(&[""]).unwrap_or(&words);
    match *words.strip_suffix(&[""]).filter(|_| words.len() != 3).unwrap_or(words) {
        ["-f" | "-e" | "-d", path] | ["-f" | "-e" | "-d", path, ""] => Some(("", "", path)),
        [variable] => Some((variable, "", "")),
        [variable, operator, operand] if !operator.contains('=') || !operand.contains('$') => {
            Some((variable, operator, operand))
        }
        _ => None,
    }
}

/// Evaluates a condition on a known value.
pub(super) fn holds(value: &str, operator: &str, operand: &str) -> Option<bool> {
    let matches = match operator.trim_start_matches('!') {
        // By itself, a variable is false if it is empty or `0`.
        "" => !matches!(value, "" | "0"),
        "=" => value == operand,
        operator => compile(operator, operand)?.is_match(value.as_bytes()),
    };
    Some(matches != operator.starts_with('!'))
}

/// Returns `None` if the condition has no translation.
pub(super) fn condition(
    statement: &Statement,
    scope: &Scope<'_>,
    constants: &Constants,
) -> Option<Condition> {
    let (variable, operator, operand) = split_condition(statement)?;
    if variable.is_empty() {
        return file(operand, scope, constants);
    }
    let is_set_later = |set: &Statement| set.arg(0) == variable && set.directive > statement.directive;
    if scope.own().named("set").any(is_set_later) {
        return None;
    }
    compare((variable.strip_prefix('$')?, operator, operand), scope, constants)
}

/// The condition for a comparison of a variable.
pub(super) fn compare(
    (variable, operator, operand): (&str, &str, &str),
    scope: &Scope<'_>,
    constants: &Constants,
) -> Option<Condition> {
    let is_negated = operator.starts_with('!');
    if let Some(value) = constants.value(variable, scope) {
        return holds(&value, operator, operand).map(Condition::Constant);
    }
    if variables::is_defined(variable, scope) {
        return None;
    }
    // `if` runs before the subrequest that sets such a variable.
    if variables::set_by_auth(variable, scope).is_some() {
        return holds("", operator, operand).map(Condition::Constant);
    }
    let operator = operator.trim_start_matches('!');
    let constant = |holds: bool| Some(Condition::Constant(holds != is_negated));
    let test = match (variable, operator) {
        ("request_uri", "=") => uri("~", &format!("^{}$", regex::escape(operand)))?,
        ("request_uri", "~" | "~*") => uri(operator, operand)?,
        ("host", "=") => Test::Hosts(
            Some(values::host_names(operand))
                .filter(|names| *names == [operand] && !operand.contains('*'))?,
        ),
        ("host", "~" | "~*") => Test::header_matches("host", host_regex(operand)?),
        ("uri", "=") => Test::Path(PathTest::Exact(operand.to_owned())),
        ("uri", "~" | "~*") => Test::Path(PathTest::from_regex(operand, operator == "~*")?),
        ("remote_addr", "=") if constants.trusts_proxies || scope.get("set_real_ip_from").is_none() => {
            // nginx compares texts, so a network equals no client.
            if !operand.parse::<IpAddr>().is_ok_and(|address| address.to_string() == operand) {
                return constant(false);
            }
            Test::Clients(vec![operand.to_owned()])
        }
        ("request_method", "=") if is_method(operand) => Test::Methods(vec![operand.to_owned()]),
        ("request_method", "=") => return constant(false),
        ("request_method", "~" | "~*") => match listed_methods(operand) {
            Some(methods) => Test::Methods(methods),
            None => {
                let regex = compile(operator, operand)?;
                let others = METHODS.into_iter().filter(|it| regex.is_match(it.as_bytes()) == is_negated);
                return Some(Condition::OtherMethods(others.map(str::to_owned).collect()));
            }
        },
        _ => return header_or_parameter(variable, (operator, is_negated), operand),
    };
    Some(if is_negated { Condition::Fails(test) } else { Condition::Holds(test) })
}

/// A regular expression for the values of `Host` whose name matches a pattern.
pub(super) fn host_regex(pattern: &str) -> Option<String> {
    let tokens =
        pcre::tokens(pattern).into_iter().map(|token| if token == "$" { r"\.?(:[0-9]*)?$" } else { token });
    let regex = format!("(?i){}", tokens.collect::<String>());
    (pcre::is_portable(&regex) && cygnet_config::check_regex(&regex, true).is_ok()).then_some(regex)
}

fn file(path: &str, scope: &Scope<'_>, constants: &Constants) -> Option<Condition> {
    let root = scope.get("root").map_or("/usr/share/nginx/html", |root| root.arg(0));
    let path = constants.text(&path.replace("$document_root", root), scope)?;
    path.starts_with('/').then_some(Condition::File(path))
}

/// nginx refuses a request whose method has other characters.
fn is_method(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|it| it.is_ascii_uppercase() || "_-".contains(it))
}

/// Reads `^GET$` or `^(GET|HEAD)$`.
fn listed_methods(operand: &str) -> Option<Vec<String>> {
    let inner = operand.strip_prefix('^')?.strip_suffix('$')?;
    let names: Vec<_> = match inner.strip_prefix('(').and_then(|it| it.strip_suffix(')')) {
        Some(list) => list.trim_start_matches("?:").split('|').collect(),
        None => vec![inner],
    };
    names.into_iter().map(|name| is_method(name).then(|| name.to_owned())).collect()
}

pub(super) fn compile(operator: &str, operand: &str) -> Option<Regex> {
    let operand = pcre::expand_lookahead(operand).unwrap_or_else(|| operand.to_owned());
    let flags = if operator == "~*" { "(?i)" } else { "" };
    cygnet_config::compile_regex(&format!("{flags}{operand}"), false)
        .ok()
        .filter(|_| pcre::is_portable(&operand))
}

/// The test of `$request_uri`; `None` if the pattern looks for an escape that Cygnet decodes, or for slashes that it merges.
fn uri(operator: &str, operand: &str) -> Option<Test> {
    let is_decoded = escapes::decode_regex(operand).is_none_or(|decoded| decoded != operand);
    let unescaped = operand.replace(r"\/", "/");
    if is_decoded || unescaped.contains("//") || unescaped.contains("/{") {
        return None;
    }
    Some(Test::Uri(compile(operator, operand)?.as_str().to_owned()))
}

/// nginx takes a missing value for an empty one, and Cygnet does not match it at all.
fn header_or_parameter(
    variable: &str,
    (operator, is_negated): (&str, bool),
    operand: &str,
) -> Option<Condition> {
    let (kind, name) = variable.split_once('_')?;
    let regex = |regex: &str| Value::map([("regex", header_value(name, regex.to_owned()))]);
    let (value, is_negated) = match operator {
        "" => (regex("^([^0]|0.)"), is_negated),
        "=" if operand.is_empty() => (regex("."), !is_negated),
        "=" => (header_value(name, operand.to_owned()), is_negated),
        _ => (regex(compile(operator, operand).filter(|regex| !regex.is_match(b""))?.as_str()), is_negated),
    };
    let test = match kind {
        "http" => Test::Header(name.replace('_', "-"), value),
        // nginx compares the encoded value.
        "arg" if !operand.contains(['%', ' ']) && (operator != "=" || !operand.contains('+')) => {
            Test::Query(name.to_owned(), value)
        }
        _ => return None,
    };
    Some(if is_negated { Condition::Fails(test) } else { Condition::Holds(test) })
}

/// Escapes each `.` between two letters or digits, which is meant as a dot in a pattern such as `^/index.php(.*)$`.
pub(super) fn escape_dots(pattern: &str) -> String {
    let is_inside_word = |at: usize| {
        pattern[..at].ends_with(char::is_alphanumeric) && pattern[at + 1..].starts_with(char::is_alphanumeric)
    };
    let escape = |(at, character): (usize, char)| {
        (character == '.' && is_inside_word(at)).then_some('\\').into_iter().chain([character])
    };
    pattern.char_indices().flat_map(escape).collect()
}

/// Splits a `rewrite` that replaces one prefix by another, such as `^/old/(.*)$ /new/$1`, into the two. `when`: the requests
/// that reach it.
pub(super) fn split_prefixes(
    pattern: &str,
    replacement: &str,
    when: &Conditions,
) -> Option<(String, String)> {
    let head = replacement.strip_suffix("$1")?;
    let pattern = pattern.strip_suffix('$').unwrap_or(pattern);
    if matches!(pattern, "(.*)" | "^(.*)" | "^(/.*)") {
        return Some(("/".to_owned(), format!("{head}/")));
    }
    match patterns::split_literal(pattern)? {
        (prefix, "(.*)") => Some((prefix, head.to_owned())),
        (prefix, "(/.*)") => Some((format!("{prefix}/"), format!("{head}/"))),
        (prefix, "/?(.*)") => {
            let with_slash = format!("{prefix}/");
            let has_slash =
                when.literal_path().and_then(PathTest::literal).is_some_and(|it| it.starts_with(&with_slash));
            Some((if has_slash { with_slash } else { prefix }, head.to_owned()))
        }
        _ => None,
    }
}

/// The conditions and the replacement with which a rule replaces the prefix `from` by `to`.
pub(super) struct Replacement {
    pub(super) when: Conditions,
    pub(super) to: String,
    /// Cygnet replaces whole segments, whereas nginx may also cut one.
    pub(super) is_exact: bool,
}

impl Replacement {
    /// `when` matches only paths that begin with `from`. A rule replaces all that it matches, which may be more than `from`.
    pub(super) fn new(when: &Conditions, from: &str, to: &str) -> Option<Self> {
        let root = PathTest::Prefix("/".to_owned());
        let test = when.literal_path().unwrap_or(&root);
        let matched = test.literal()?;
        let to = format!("{to}{}", matched.strip_prefix(from)?);
        let has_slashes = matched.ends_with('/') && to.ends_with('/');
        let (when, is_exact) = match test {
            PathTest::Exact(_) => (when.clone(), has_slashes || !matched.ends_with('/')),
            PathTest::Prefix(prefix) if !prefix.ends_with('/') => {
                (when.and(Test::Path(PathTest::Segments(prefix.clone())))?, false)
            }
            _ => (when.clone(), has_slashes),
        };
        let is_replaceable = when.literal_path().is_none_or(|test| test.condition().0 != "path_regex");
        is_replaceable.then_some(Self { when, to, is_exact })
    }
}

/// Whether a `rewrite` may give the request for this path another one, instead of redirecting it.
pub(super) fn may_replace(rewrite: &Statement, path: &str) -> bool {
    let [pattern, target, flag @ ..] = rewrite.args.peek() else { return true };
    let redirects = !target.starts_with('/') || flag.iter().any(|it| it == "redirect" || it == "permanent");
    !redirects && PathTest::wider_than(pattern, false).matches(path)
}
