//! Translates `error_page`, where it names a file.

use std::path::Path;

use super::auth;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::{Context, Value};

const PAGE_BYTES_MAX: usize = 1 << 20;

/// The value of `pages` for a server, with copies of the files.
pub(super) fn pages(scope: &Scope<'_>, context: &mut Context) -> Option<Value> {
    let mut pages: Vec<(u16, String)> = Vec::new();
    let mut has_auth = scope.enabled("auth_request").is_some();
    scope.own().walk(&mut |statement| has_auth |= statement.name == "auth_request");
    for statement in scope.all(&["error_page"]) {
        let Some((uri, statuses)) = statement.args.words_from(0).split_last() else { continue };
        if has_auth && auth::is_login(statement) {
            continue;
        }
        if statuses.first().is_some_and(|status| status == "497")
            && statuses[1..].iter().all(|it| it.starts_with('='))
        {
            context.notes.different(
                statement.directive,
                "a client that sends plain HTTP to the TLS port gets an error, and no redirect",
            );
            continue;
        }
        let statuses: Option<Vec<u16>> =
            statuses.iter().map(|it| it.parse().ok().filter(|it| (400..600).contains(it))).collect();
        let Some((statuses, path)) = statuses.zip(file(uri, scope)) else {
            context
                .notes
                .lost(statement.directive, "errors keep their status, and lead to no other location");
            continue;
        };
        let path = context.files.resolve(path, Path::new(""));
        match context.files.read_bytes(&path).ok().filter(|page| page.len() <= PAGE_BYTES_MAX) {
            Some(page) => {
                let copy = context.draft.file(uri.rsplit('/').next().unwrap_or_default(), page);
                pages.extend(statuses.into_iter().map(|status| (status, copy.clone())));
                context.notes.translated(statement.directive);
            }
            None => context
                .notes
                .different(statement.directive, "the page cannot be read, so errors have Cygnet's text"),
        }
    }
    // Without a reachable server, Cygnet responds with 503 where nginx has 502.
    let page = |wanted| pages.iter().find(|(status, _)| *status == wanted).map(|(_, path)| path.clone());
    pages.extend(page(502).filter(|_| page(503).is_none()).map(|path| (503, path)));
    (!pages.is_empty())
        .then(|| Value::map(pages.into_iter().map(|(status, path)| (status.to_string(), path))))
}

/// Whether a location only holds the file of an `error_page`.
pub(super) fn is_page(path: &str, scope: &Scope<'_>) -> bool {
    scope.all(&["error_page"]).iter().any(|page| page.args.peek().last().is_some_and(|uri| uri == path))
}

/// Whether the file of an `error_page` is at or below a path.
pub(super) fn has_page(path: &str, scope: &Scope<'_>) -> bool {
    scope
        .all(&["error_page"])
        .iter()
        .any(|page| page.args.peek().last().is_some_and(|uri| uri.starts_with(path)))
}

/// The file that the server has for a URI, in an exact location or below its own `root`.
fn file(uri: &str, scope: &Scope<'_>) -> Option<String> {
    let is_exact = |location: &&Statement| location.args.peek().concat().trim_start_matches('=') == uri;
    let location = scope.own().named("location").find(is_exact);
    if !uri.starts_with('/')
        || uri.contains('$')
        || location.is_some_and(|it| it.block.get("proxy_pass").is_some())
    {
        return None;
    }
    let root = location.and_then(|location| location.block.get("root")).or(scope.get("root"));
    let root = Path::new("/usr/share/nginx").join(root.map_or("html", |root| root.arg(0)));
    Some(format!("{}{uri}", root.display()))
}
