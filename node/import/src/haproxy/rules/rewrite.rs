//! Recognizes the rewrites of a path that replace its beginning, which is the kind that Cygnet has.

use crate::haproxy::values::literal_of;

/// The beginning of the path, and its replacement.
pub(super) type Rewrite = (String, String);

fn pair(from: &str, to: &str) -> Option<Rewrite> {
    let is_path = |path: &str| path.starts_with('/') && !path.contains(['%', '\\', '?', '*', '{', ' ']);
    let (from, to) = (if from.is_empty() { "/" } else { from }, if to.is_empty() { "/" } else { to });
    (is_path(from) && is_path(to)).then(|| (from.to_owned(), to.to_owned()))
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
