//! Recognizes the rewrites of a path that Cygnet has.

use super::predicate::{Field, Pattern, Test};
use super::{format, request};
use crate::haproxy::values::literal_of;
use crate::pcre;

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

/// A new path of text and groups.
pub(super) fn whole_path(regex: &str, replacement: &str) -> Option<Rewrite> {
    let is_path = replacement.starts_with('/') && !replacement.contains(['%', '?', '#', '{', '}', ' ']);
    if !is_path || !pcre::is_portable(regex) || cygnet_config::compile_regex(regex, true).is_err() {
        return None;
    }
    Some(Rewrite {
        from: Pattern::Regex(request::decode_regex(regex)?),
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
pub(super) fn replace_path(regex: &str, replacement: &str) -> Option<Rewrite> {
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
    pair(&from, to).filter(|_| keeps_segments)
}

/// `set-path /new%[path]`, `set-path %[path,regsub(^/old,/new)]`, and `set-path /new` for one `exact` path.
pub(super) fn set_path(format: &str, exact: Option<&str>) -> Option<Rewrite> {
    if let Some(prefix) = format.strip_suffix("%[path]") {
        return pair("/", prefix);
    }
    let Some(arguments) = format.strip_prefix("%[path,regsub(").and_then(|it| it.strip_suffix(")]")) else {
        return pair(exact?, format);
    };
    let mut arguments = arguments.split(',').map(|argument| argument.trim_matches(['"', '\'']));
    let (regex, to) = (arguments.next()?.strip_prefix('^')?, arguments.next()?);
    pair(&literal_of(regex.strip_suffix("/?").unwrap_or(regex))?, to)
}

/// `reqrep ^([^\ :]*)\ /old/(.*) \1\ /new/\2`, which edits the request line.
pub(super) fn replace_line(regex: &str, replacement: &str) -> Option<Rewrite> {
    let (method, path) = regex.split_once(") ")?;
    let replacement = replacement.strip_prefix(r"\1 ")?.replace(r"\2", r"\1").replace(r"\3", r"\2");
    replace_path(path, &replacement).filter(|_| method.starts_with("^([^ "))
}
