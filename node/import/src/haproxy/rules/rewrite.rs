//! Recognizes the rewrites of a path that Cygnet has.

use super::actions::Clause;
use super::format;
use super::predicate::{Field, Pattern, Test};
use crate::haproxy::values::literal_of;
use crate::syntax::{escapes, pcre};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rewrite {
    /// The beginning of the path that is replaced. With a regular expression, the whole path is.
    pub(super) from: Pattern,
    pub(super) to: String,
}

impl Rewrite {
    /// The test for the paths that are rewritten.
    pub(super) fn test(&self) -> Test {
        Test::new(Field::Path, vec![self.from.clone()], false)
    }

    pub(super) fn changes_nothing(&self) -> bool {
        matches!(&self.from, Pattern::Prefix(from) | Pattern::Below(from) if *from == self.to)
    }

    pub(super) fn takes_all_paths(&self) -> bool {
        [Pattern::Prefix("/".to_owned()), Pattern::Regex("^/".to_owned())].contains(&self.from)
    }
}

/// The translation of one action.
#[derive(Default)]
pub(super) struct Rewrites {
    /// For the paths that begin with certain whole segments, which is the usual case and the plainer rule.
    pub(super) usual: Option<Rewrite>,
    /// For the other paths that the action changes.
    pub(super) others: Others,
}

#[derive(Default)]
pub(super) enum Others {
    #[default]
    None,
    Rewritten(Rewrite),
    /// They have no translation.
    Lost(Test),
}

/// `exact` is the only path that the rule applies to, if there is one. Returns `None` if no path has a translation.
pub(super) fn read(action: Clause<'_>, exact: Option<&str>) -> Option<Rewrites> {
    let first = action.get(1);
    let (regex, replacement) = match action.get(0) {
        "set-path" if first.starts_with("%[path,") => substitution(first)?,
        "set-path" => {
            let usual = match first.strip_suffix("%[path]") {
                Some(prefix) => pair("/", prefix),
                None => exact.and_then(|exact| pair(exact, first)),
            };
            return Some(Rewrites {
                usual: Some(usual.or_else(|| whole_path("^/", first))?),
                ..Rewrites::default()
            });
        }
        "reqrep" | "reqirep" => of_request_line(first, action.get(2))?,
        _ => (first.to_owned(), action.get(2).to_owned()),
    };
    let usual = replace_path(&regex, &replacement);
    // The other actions see more than the path, which only the usual forms leave alone.
    if usual.is_none() && !matches!(action.get(0), "set-path" | "replace-path") {
        return None;
    }
    let ignores_case = action.get(0) == "reqirep";
    let regex = if ignores_case { format!("(?i){regex}") } else { regex };
    let others = match whole_path(&regex, &replacement) {
        _ if usual.is_some() && takes_whole_segments(&regex) => Others::None,
        Some(rewrite) => Others::Rewritten(rewrite),
        // HAProxy has sent the others on without a leading slash, which servers refuse.
        None if usual.is_some() && regex.starts_with('^') && replacement.starts_with('\\') => Others::None,
        None if usual.is_some() => Others::Lost(Test::new(Field::Path, vec![Pattern::Regex(regex)], false)),
        None => return None,
    };
    Some(Rewrites { usual, others })
}

/// Whether a regular expression matches only the paths that begin with its segments.
fn takes_whole_segments(regex: &str) -> bool {
    let regex = regex.trim_end_matches('$');
    let start = ["/(.*)", "(/.*)", "(/|$)(.*)"].iter().find_map(|ending| regex.strip_suffix(ending));
    start.is_some_and(|start| start.starts_with('^'))
}

/// A new path of text and groups.
fn whole_path(regex: &str, replacement: &str) -> Option<Rewrite> {
    let is_path = replacement.starts_with('/') && !replacement.contains(['%', '?', '#', '{', '}', ' ']);
    if !is_path || !pcre::is_portable(regex) || cygnet_config::check_regex(regex, true).is_err() {
        return None;
    }
    Some(Rewrite {
        from: Pattern::Regex(escapes::decode_regex(regex)?),
        to: format::with_groups(replacement)?,
    })
}

fn pair(from: &str, to: &str) -> Option<Rewrite> {
    let is_path = |path: &str| path.starts_with('/') && !path.contains(['%', '\\', '?', '*', '{', ' ']);
    let (from, to) = (if from.is_empty() { "/" } else { from }, if to.is_empty() { "/" } else { to });
    let pattern = if from.ends_with('/') { Pattern::Prefix } else { Pattern::Below };
    (is_path(from) && is_path(to)).then(|| Rewrite { from: pattern(from.to_owned()), to: to.to_owned() })
}

/// `replace-path ^/old/(.*) /new/\1` and its usual variants.
fn replace_path(regex: &str, replacement: &str) -> Option<Rewrite> {
    let regex = regex.trim_start_matches('^').trim_end_matches('$');
    // Each ending, the group that has the rest of the path, and whether the rest is without its first slash.
    let endings = [
        ("(/)?(.*)", r"\2", true),
        ("(/|$)(.*)", r"\2", true),
        ("/?(.*)", r"\1", true),
        ("[/]?(.*)", r"\1", true),
        ("(/.*)?", r"\1", false),
        ("(/.*)", r"\1", false),
        ("(.*)", r"\1", false),
    ];
    let (ending, group, drops_slash) = endings.into_iter().find(|(ending, ..)| regex.ends_with(ending))?;
    let (from, to) = (literal_of(regex.strip_suffix(ending)?)?, replacement.strip_suffix(group)?);
    // Otherwise HAProxy joins two segments, or doubles a slash.
    let keeps_segments = (drops_slash || from.ends_with('/')) == to.ends_with('/');
    if !keeps_segments {
        return None;
    }
    // This ending does not match the path without a further slash.
    if ending == "(/.*)" { pair(&format!("{from}/"), &format!("{to}/")) } else { pair(&from, to) }
}

/// The arguments of `replace-path` for `set-path %[path,regsub(^/old,/new)]`.
fn substitution(format: &str) -> Option<(String, String)> {
    let arguments = format.strip_prefix("%[path,regsub(")?.strip_suffix(")]")?;
    let arguments: Vec<_> = arguments.split(',').map(|argument| argument.trim_matches(['"', '\''])).collect();
    let ([regex, to] | [regex, to, "" | "g"]) = arguments[..] else { return None };
    let start = regex.strip_prefix('^')?;
    literal_of(start.strip_suffix("/?").unwrap_or(start))?;
    Some((format!("{regex}(.*)"), format!(r"{to}\1")))
}

/// The same for `reqrep ^([^\ :]*)\ /old/(.*) \1\ /new/\2`, which edits the request line.
fn of_request_line(regex: &str, replacement: &str) -> Option<(String, String)> {
    // The first group may also have the space and the slash after the method.
    let (method, path, replacement) = match regex.split_once(" /)") {
        Some((method, rest)) => {
            (method, format!("/{rest}"), format!("/{}", replacement.strip_prefix(r"\1")?))
        }
        None => {
            let (method, path) = regex.split_once(") ")?;
            (method, path.to_owned(), replacement.strip_prefix(r"\1 ")?.to_owned())
        }
    };
    let replacement = replacement.replace(r"\2", r"\1").replace(r"\3", r"\2");
    method.starts_with("^([^ ").then(|| (format!("^{path}"), replacement))
}
