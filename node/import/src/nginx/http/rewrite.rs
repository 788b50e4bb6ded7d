//! Reads the conditions of `if`, and the patterns and replacements of `rewrite`.

use super::conditions::{Conditions, Test};
use super::patterns::{self, PathTest};
use super::variables::Constants;
use crate::Value;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::nginx::values;
use crate::secrets::header_value;

/// The condition of an `if`.
pub(super) enum Condition {
    Constant(bool),
    Holds(Test),
    Fails(Test),
    /// A test for a file, such as a maintenance page.
    File,
}

/// Returns `None` if the condition has no translation.
pub(super) fn condition(
    statement: &Statement,
    scope: &Scope<'_>,
    constants: &Constants,
) -> Option<Condition> {
    let mut words: Vec<&str> = statement.args.iter().map(String::as_str).collect();
    *words.first_mut()? = words.first()?.strip_prefix('(')?;
    *words.last_mut()? = words.last()?.strip_suffix(')')?;
    let words = words.strip_prefix(&[""]).unwrap_or(&words);
    let (variable, operator, operand) =
        match *words.strip_suffix(&[""]).filter(|_| words.len() != 3).unwrap_or(words) {
            [test, ..] if test.trim_start_matches('!').starts_with('-') => return Some(Condition::File),
            [variable] => (variable, "!=", ""),
            [variable, operator, operand] if !operator.contains('=') || !operand.contains('$') => {
                (variable, operator, operand)
            }
            _ => return None,
        };
    let (variable, is_negated) = (variable.strip_prefix('$')?, operator.starts_with('!'));
    let operator = operator.trim_start_matches('!');
    if let Some(value) = constants.value(variable, scope).filter(|_| operator == "=") {
        return Some(Condition::Constant((value == operand) != is_negated));
    }
    let test = match (variable, operator) {
        ("host", "=") => Test::Hosts(Some(values::host_names(operand)).filter(|names| *names == [operand])?),
        ("uri", "=") => Test::Path(PathTest::Exact(operand.to_owned())),
        ("uri", _) => Test::Path(PathTest::from_regex(operand, operator == "~*")?),
        ("remote_addr", "=") if scope.get("set_real_ip_from").is_none() => {
            Test::Clients(vec![values::network(operand)?])
        }
        ("request_method", _) => Test::Methods(methods(operand)?),
        _ => header_test(variable.strip_prefix("http_")?, operator, operand)?,
    };
    Some(if is_negated { Condition::Fails(test) } else { Condition::Holds(test) })
}

/// Reads `GET` or `^(GET|HEAD)$`.
fn methods(operand: &str) -> Option<Vec<String>> {
    let names = operand.trim_start_matches(['^', '(']).trim_end_matches(['$', ')']).split('|');
    let is_method = |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphabetic());
    names.map(|name| is_method(name).then(|| name.to_ascii_uppercase())).collect()
}

fn header_test(name: &str, operator: &str, operand: &str) -> Option<Test> {
    let text = |text| header_value(name, text);
    let value = match operator {
        "=" if operand.is_empty() => false.into(),
        "=" => text(operand.to_owned()),
        _ => {
            let pattern = if operator == "~*" { format!("(?i){operand}") } else { operand.to_owned() };
            // nginx matches a missing header as the empty string, and Cygnet does not match it at all.
            cygnet_config::compile_regex(&pattern, false).ok().filter(|regex| !regex.is_match(b""))?;
            Value::map([("regex", text(pattern))])
        }
    };
    Some(Test::Header(name.replace('_', "-"), value))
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

/// Splits a `rewrite` that replaces one prefix by another, such as `^/old/(.*)$ /new/$1`, into the two.
pub(super) fn split_prefixes(pattern: &str, replacement: &str) -> Option<(String, String)> {
    let head = replacement.strip_suffix("$1")?;
    let pattern = pattern.strip_suffix('$').unwrap_or(pattern);
    if matches!(pattern, "(.*)" | "^(.*)" | "^(/.*)") {
        return Some(("/".to_owned(), format!("{head}/")));
    }
    match patterns::split_literal(pattern)? {
        (prefix, "(.*)") => Some((prefix, head.to_owned())),
        (prefix, "(/.*)") => Some((format!("{prefix}/"), format!("{head}/"))),
        (prefix, "/?(.*)") => Some((prefix, head.to_owned())),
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
