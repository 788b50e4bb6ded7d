//! Translates `error_page`, where it names a file.

use std::path::{Path, PathBuf};

use cygnet_traffic::http::files::scripts;

use super::conditions::Conditions;
use super::locations::{self, Kind, Route};
use super::proxy::{PASSES, is_plain_path};
use super::{auth, phases, rewrite};
use crate::context::Context;
use crate::draft::Value;
use crate::input::files::hidden_by_unit;
use crate::nginx::access;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::report::{Directive, Notes, Severity};

const PAGE_BYTES_MAX: usize = 1 << 20;
/// nginx's prefix, whose files go with its package.
const STOCK_DIRECTORY: &str = "/usr/share/nginx";

/// The value of `pages` for a server. Only nginx's own pages are copied: a deployment may replace any other.
pub(super) fn pages<'a>(server: &'a Statement, scope: &Scope<'a>, context: &mut Context) -> Option<Value> {
    scope.get("error_page")?;
    let routes = locations::routes(server, scope, &Conditions::default());
    let mut of_bad_gateway = None;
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
            context.notes.lost(
                statement.directive,
                "a client that sends plain HTTP to the TLS port gets an error, and no redirect",
            );
            continue;
        }
        if statuses == ["404"] && scripts::extension(Path::new(uri), true).is_some() && has_fallback(&routes)
        {
            let how = "the few requests that get status 404 without reaching the script have Cygnet's text";
            context.notes.different(statement.directive, how);
            continue;
        }
        let statuses: Option<Vec<u16>> =
            statuses.iter().map(|it| it.parse().ok().filter(|it| (400..600).contains(it))).collect();
        let statuses = statuses.ok_or("errors keep their status, and lead to no other location");
        let (mut statuses, path) = match statuses.and_then(|it| Ok((it, file(uri, scope, &routes)?))) {
            Ok(found) => found,
            Err(consequence) => {
                context.notes.lost(statement.directive, consequence);
                continue;
            }
        };
        statuses.retain(|status| compare_locations((statement, uri), *status, &routes, &mut context.notes));
        if statuses.contains(&502) {
            of_bad_gateway = Some(statement.directive);
        }
        if !statuses.is_empty()
            && let Some(path) = page(statement, path, context)
        {
            pages.extend(statuses.into_iter().map(|status| (status, path.clone())));
        }
    }
    // Without a reachable server, Cygnet responds with 503 where nginx has 502.
    let page = |wanted| pages.iter().find(|(status, _)| *status == wanted).map(|(_, path)| path.clone());
    if let Some(source) = of_bad_gateway.filter(|_| page(503).is_some_and(|own| page(502) != Some(own))) {
        context
            .notes
            .lost(source, "while no server accepts connections, clients get the page for 503 instead");
    }
    pages.extend(page(502).filter(|_| page(503).is_none()).map(|path| (503, path)));
    (!pages.is_empty())
        .then(|| Value::map(pages.into_iter().map(|(status, path)| (status.to_string(), path))))
}

/// Whether the paths that no other location takes go somewhere else if they name no file.
fn has_fallback(routes: &[Route<'_>]) -> bool {
    let rest = routes.iter().find(|route| route.when.covers(&Conditions::default()));
    let last = rest.and_then(|route| route.scope.own().get("try_files")?.args.peek().last());
    last.is_some_and(|last| !last.starts_with('='))
}

/// nginx sends a page from its own location, and Cygnet from the one that has failed. Reports what that changes, and
/// returns whether the page may be sent.
fn compare_locations(
    (page, uri): (&Statement, &str),
    status: u16,
    routes: &[Route<'_>],
    notes: &mut Notes,
) -> bool {
    let Some(own) = routes.iter().find(|route| route.when.matches_path(uri)) else { return true };
    let can_fail = |route: &&Route<'_>| {
        let has_servers = !route.scope.own().any_of(&[&PASSES[..], &["fastcgi_pass"]].concat()).is_empty();
        route.is_simple()
            && route.scope.get("internal").is_none()
            && match status {
                404 => !has_servers,
                500.. => has_servers,
                _ => true,
            }
    };
    let mut failing = routes.iter().filter(can_fail);
    let guards = guards_of(&own.scope);
    if !guards.is_empty() && matches!(status, 401 | 403) {
        notes.different(
            page.directive,
            "a refused client may not have this page either, and gets Cygnet's text",
        );
        return false;
    }
    if !guards.is_empty() && failing.clone().any(|route| guards_of(&route.scope) != guards) {
        notes.lost(
            page.directive,
            "the page has access rules that other locations lack, so errors have Cygnet's text",
        );
        return false;
    }
    if failing.any(|route| error_headers(&route.scope) != error_headers(&own.scope)) {
        notes.lost(
            page.directive,
            "the page gets the `always` headers of the location that has failed, instead of its own",
        );
    }
    true
}

/// The directives that keep clients out of a location.
fn guards_of(scope: &Scope<'_>) -> Vec<Directive> {
    let mut guards = scope.all(&["allow", "deny"]);
    if guards.first().is_some_and(|it| it.name == "allow" && it.args.peek() == ["all"]) {
        guards.clear();
    }
    guards.retain(|it| it.name == "deny");
    guards.extend(["auth_basic", "auth_request"].into_iter().filter_map(|name| scope.enabled(name)));
    guards.iter().map(|it| it.directive).collect()
}

fn error_headers<'a>(scope: &Scope<'a>) -> Vec<&'a [String]> {
    let headers = scope.all(&["add_header"]).into_iter().map(|it| it.args.peek());
    headers.filter(|words| words.last().is_some_and(|last| last == "always")).collect()
}

/// The path by which Cygnet finds the page of an `error_page`.
fn page(statement: &Statement, path: String, context: &mut Context) -> Option<String> {
    let is_stock = Path::new(&path).starts_with(STOCK_DIRECTORY);
    let content = context.files.read_uncounted(&context.files.resolve(&path, Path::new("")));
    let Some(content) = content.ok().filter(|page| page.len() <= PAGE_BYTES_MAX) else {
        let consequence = "the page cannot be read here or exceeds 1 MiB, so errors have Cygnet's text";
        let severity = if is_stock { Severity::Different } else { Severity::Lost };
        context.notes.remark(statement.directive, severity, consequence);
        return None;
    };
    context.notes.translated(statement.directive);
    if is_stock {
        return Some(context.draft.file(path.rsplit('/').next().unwrap_or_default(), content));
    }
    keep(&path, statement.directive, context);
    context.draft.local_files.insert(path.clone());
    Some(path)
}

/// Adds the step for a file or directory that Cygnet reads where nginx did.
pub(super) fn keep(path: &str, source: Directive, context: &mut Context) {
    let verb = if access::note_if_missing(path, source, context) { "Create" } else { "Keep" };
    context.draft.step(match hidden_by_unit(path) {
        Some(hidden) => {
            format!("Move {path} on each node, and change its path in the result: the systemd unit hides {hidden}.")
        }
        None => format!("{verb} {path} on each node, readable for the user cygnet."),
    });
}

/// Whether a location only holds an `error_page` that comes with nginx.
pub(super) fn is_stock_page(path: &str, scope: &Scope<'_>) -> bool {
    let root = Path::new(STOCK_DIRECTORY).join(scope.get("root").map_or("html", |root| root.arg(0)));
    let names_it = |page: &&Statement| page.args.peek().last().is_some_and(|uri| uri == path);
    root.starts_with(STOCK_DIRECTORY) && scope.all(&["error_page"]).iter().any(names_it)
}

/// Whether a location has the file of an `error_page`, where the importer looks for it.
pub(super) fn has_page(location: &Route<'_>) -> bool {
    let has_root = !location.scope.own().any_of(&["root", "alias"]).is_empty();
    let mut uris = location.scope.all(&["error_page"]).into_iter().filter_map(|page| page.args.peek().last());
    uris.any(|uri| match location.kind {
        Kind::Literal(path) => uri.starts_with(path),
        _ => !has_root && location.when.matches_path(uri),
    })
}

/// The file that nginx sends for the URI of an error page. It selects a location anew for that, which may run the file.
/// The error is the cause of the loss.
fn file(uri: &str, server: &Scope<'_>, routes: &[Route<'_>]) -> Result<String, &'static str> {
    const NO_FILE: &str = "errors keep their status, and lead to no other location";
    let route = routes.iter().find(|route| route.when.matches_path(uri)).filter(|_| is_plain_path(uri));
    let route = route.ok_or(NO_FILE)?;
    if scripts::extension(Path::new(uri), true).is_some() {
        return Err("Cygnet runs no script for an error, so errors have its own text; name a static page");
    }
    let rewrites = server.own().named("rewrite").filter(|it| rewrite::may_replace(it, uri));
    if !phases::sends_files(route) || rewrites.count() > 0 {
        return Err(NO_FILE);
    }
    let (directory, name) = match (route.scope.all(&["root", "alias"]).pop(), route.kind) {
        (None, _) => ("html", uri),
        (Some(root), _) if root.name == "root" => (root.arg(0), uri),
        (Some(alias), Kind::Literal(prefix)) if route.scope.own().get("alias").is_some() => {
            (alias.arg(0), uri.strip_prefix(prefix).ok_or(NO_FILE)?)
        }
        _ => return Err(NO_FILE),
    };
    let path: PathBuf = Path::new(STOCK_DIRECTORY).join(format!("{directory}{name}")).components().collect();
    Ok(path.display().to_string())
}
