//! Translates the `internal` locations whose files a server names in `X-Accel-Redirect`.

use std::collections::BTreeMap;

use cygnet_config::DOWNLOADS_MAX;

use super::conditions::Conditions;
use super::locations::{self, Kind, Route};
use super::pages;
use super::patterns::PathTest;
use super::phases::{absolute, own_types, sends_files};
use super::variables::Constants;
use crate::context::Context;
use crate::draft::Value;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;

/// The value of `downloads` for a server.
pub(super) fn of<'a>(
    server: &'a Statement,
    scope: &Scope<'a>,
    constants: &Constants,
    context: &mut Context,
) -> Option<Value> {
    let mut all = BTreeMap::new();
    for route in locations::routes(server, scope, &Conditions::default()) {
        let own = route.scope.own();
        // nginx applies these to the download too, and Cygnet does not.
        let is_guarded = !own.any_of(&["deny", "auth_basic", "auth_request", "limit_except"]).is_empty();
        let Some(internal) = own.get("internal").filter(|_| !is_guarded && all.len() < DOWNLOADS_MAX) else {
            continue;
        };
        let Some((prefix, directory, root)) = directory(&route, constants) else { continue };
        context.notes.translated(internal.directive);
        context.notes.translated(root.directive);
        let types = own_types(&route.scope, &context.notes);
        for header in own.any_of(&["add_header", "expires", "types", "default_type"]).into_iter().chain(types)
        {
            context
                .notes
                .lost(header.directive, "a download has the headers of the response that has named it");
        }
        pages::keep(&directory, root.directive, context);
        all.insert(prefix, directory);
    }
    (!all.is_empty()).then(|| Value::map(all))
}

/// The prefix of a location that only sends files, their directory, and the directive that names it.
fn directory<'a>(route: &Route<'a>, constants: &Constants) -> Option<(String, String, &'a Statement)> {
    let Some(PathTest::Prefix(prefix)) = route.when.literal_path() else { return None };
    if !sends_files(route) || route.when.paths().count() > 1 || pages::has_page(route) {
        return None;
    }
    let root = route.scope.all(&["root", "alias"]).pop()?;
    let directory = match (&*root.name, route.kind) {
        ("root", _) => format!("{}{prefix}", root.arg(0)),
        (_, Kind::Literal(_)) => root.arg(0).to_owned(),
        _ => root.arg(0).strip_suffix("$1")?.to_owned(),
    };
    Some((prefix.clone(), absolute(&constants.text(&directory, &route.scope)?), root))
}
