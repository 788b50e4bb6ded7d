//! Translates `try_files` and `index` into the names under which a rule looks for a file.

use std::path::Path;

use cygnet_config::TRY_FILES_MAX;
use cygnet_traffic::http::files::scripts;

use super::holdings::Holdings;
use super::indexes::{self, INDEX};
use super::programs::Programs;
use crate::nginx::http::phases::redirects::End;
use crate::nginx::http::proxy::is_plain_path;
use crate::nginx::http::variables::substitute;
use crate::nginx::tree::Statement;
use crate::report::Notes;

/// The names of a rule without `try_files`.
pub(super) const USUAL: [&str; 2] = ["{path}", "{path}/index.html"];

/// The same for a rule with `scripts`.
pub(super) const USUAL_WITH_SCRIPTS: [&str; 3] = ["{path}", "{path}/index.php", "{path}/index.html"];

/// The arguments of `try_files` but the last.
fn candidates(try_files: &Statement) -> &[String] {
    try_files.args.words_from(0).split_last().map_or(&[][..], |(_, candidates)| candidates)
}

/// Whether `try_files` only leads to its last argument, as with `/dev/null`.
pub(super) fn finds_nothing(try_files: &Statement) -> bool {
    candidates(try_files).iter().all(|name| matches!(&**name, "" | "/dev/null" | "/nonexistent"))
}

/// Whether `try_files` looks for the `index` of a directory.
pub(super) fn tries_index(try_files: &Statement) -> bool {
    candidates(try_files).iter().any(|name| name == "$uri/" || name == "${uri}/")
}

/// Whether `try_files` can have this path as a fixed name.
pub(super) fn is_fixed(path: &str) -> bool {
    is_plain_path(path) && !path.ends_with('/') && !path.contains("/.") && !path.contains(['%', ';', '\\'])
}

/// The names for a location, without the last argument of `try_files`, for which they leave room.
pub(super) fn of(
    holdings: &Holdings<'_, '_>,
    programs: &Programs<'_>,
    (end, has_servers): (&End, bool),
    notes: &mut Notes,
) -> Vec<String> {
    let try_files = holdings.route.scope.own().get("try_files");
    let implied = ["$uri".to_owned(), "$uri/".to_owned()];
    let source = try_files.unwrap_or(holdings.route.statement).directive;
    let mut names = Vec::new();
    for candidate in try_files.map_or(&implied[..], candidates) {
        let found = match candidate.strip_prefix("$uri").or(candidate.strip_prefix("${uri}")) {
            Some("/") => of_indexes(holdings, programs, notes),
            Some(suffix)
                if is_name(suffix.strip_prefix('/').unwrap_or(suffix)) && !suffix.starts_with("/.") =>
            {
                vec![format!("{{path}}{suffix}")]
            }
            None if matches!(&**candidate, "" | "/dev/null" | "/nonexistent") => Vec::new(),
            // Such a file closes the site for all methods, and Cygnet sends it only for GET and HEAD.
            None if is_fixed(candidate) && !has_servers => vec![candidate.clone()],
            _ => {
                let template = substitute(candidate, str::to_owned, |name| end.variable(name));
                let is_name = |it: &String| it.contains('{') && is_fixed(&it.replace(['{', '}'], ""));
                let template = template.filter(|it| holdings.prefix == Some("") && is_name(it));
                if template.is_none() {
                    notes.lost(source, format!("no file is looked up as `{candidate}`"));
                }
                Vec::from_iter(template)
            }
        };
        for name in found {
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }
    names.extend(programs.extension.iter().map(|extension| format!("{{path}}{extension}")));
    if names.len() >= TRY_FILES_MAX {
        names.truncate(TRY_FILES_MAX - 1);
        notes.lost(source, format!("only the first {} names are looked up", names.len()));
    }
    names
}

fn is_name(name: &str) -> bool {
    name.chars().all(|it| it.is_alphanumeric() || "._-".contains(it))
}

/// The names of `index` that Cygnet can send. nginx selects a location anew for an index, which may run or guard it.
fn of_indexes(holdings: &Holdings<'_, '_>, programs: &Programs<'_>, notes: &mut Notes) -> Vec<String> {
    let Holdings { route, routes, .. } = holdings;
    let statements = route.scope.all(&["index"]);
    if statements.is_empty() {
        return vec![USUAL[1].to_owned()];
    }
    let is_taken = |name: &str| {
        let mut others = routes.iter().filter(|other| indexes::may_divert(other, route, name));
        others.any(|other| indexes::denial(other, routes, &format!("/{name}")).is_none())
    };
    let mut names = Vec::new();
    for index in statements {
        notes.translated(index.directive);
        for name in index.args.words_from(0) {
            let is_plain = is_name(name) && !name.starts_with('.');
            let is_script = scripts::extension(Path::new(name), true).is_some();
            // An absolute name stands for all other directories, as a fallback does.
            let is_fallback = End::of_rewrite("^", name).fallback().zip(programs.fallback.as_ref());
            if programs.refused.contains(name)
                || is_fallback.is_some_and(|(own, other)| own.value() == other.value())
            {
                continue;
            }
            if name == INDEX || programs.indexes.contains(name) || (is_plain && !is_script && !is_taken(name))
            {
                names.push(format!("{{path}}/{name}"));
                continue;
            }
            let consequence = format!("`{name}` does not stand for a directory");
            // An index of the server is not meant for a location with another directory.
            let own = route.scope.own();
            let is_inherited = own.get("index").is_none() && !own.any_of(&["root", "alias"]).is_empty();
            let is_known = holdings.tree.is_complete;
            if name.starts_with('/') && !names.is_empty() {
                notes.different(
                    index.directive,
                    "a directory without one of the other names counts as missing",
                );
            } else if !is_plain
                || !holdings.directories_with(name).is_empty()
                || (!is_known && names.is_empty() && !is_inherited)
            {
                notes.lost(index.directive, consequence);
            } else if is_known {
                notes.minor(index.directive, format!("{consequence}; none has such a file now"));
            } else {
                notes.different(index.directive, consequence);
            }
        }
    }
    names
}

/// Reports the directories whose request without a final slash gets another response than from nginx.
pub(super) fn judge_slashes(
    try_files: &Statement,
    names: &[String],
    holdings: &Holdings<'_, '_>,
    has_servers: bool,
    notes: &mut Notes,
) {
    let first = candidates(try_files).iter().find(|name| name.starts_with("$uri/"));
    let consequence = match first.map(String::as_str) {
        Some(_) if has_servers => {
            "a directory is found only with its final slash, and otherwise goes to the named location"
        }
        None | Some("$uri/") => return,
        Some(_) => "a directory with an index is served after a redirect that adds its slash",
    };
    let mut indexes = names.iter().filter_map(|name| name.strip_prefix("{path}/"));
    // The request for the location's own directory has its slash.
    if indexes.any(|name| holdings.directories_with(name).iter().any(|directory| !directory.is_empty())) {
        notes.lost(try_files.directive, consequence);
    } else {
        notes.different(try_files.directive, consequence);
    }
}

/// Whether nginx sends an index without the redirect that Cygnet needs for it.
pub(super) fn skips_redirect(try_files: &Statement) -> bool {
    candidates(try_files).iter().find(|name| name.starts_with("$uri/")).is_some_and(|name| name != "$uri/")
}
