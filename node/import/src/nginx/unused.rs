//! Reports the directives that hold in a location, although no translator has used them.
//!
//! The importer knows these directives, but only in certain places. Anywhere else they are lost, unless [`is_harmless`] proves
//! that nginx ignores them too.

use std::collections::HashSet;

use super::catalog::{self, lists};
use super::scope::Scope;
use super::tree::Statement;
use crate::report::{Directive, Notes};

/// The blocks and steps that are judged wherever a request reaches them, and the settings that are none of a location.
const OF_OTHERS: &str = "server upstream location include if return rewrite break limit_req_zone valid_referers listen \
    server_name server_tokens ssl ssl_* http2 http3 client_header_timeout ignore_invalid_headers underscores_in_headers \
    http stream error_page access_log keepalive_timeout";

/// The directives that only concern the files which a location sends.
const OF_FILES: &str =
    "root alias types default_type etag autoindex disable_symlinks gzip_static brotli_static";

/// Settings, each with the directive without which they do nothing.
const DEPENDENT: [(&str, &str); 6] = [
    ("gzip_types", "gzip"),
    ("auth_basic", "auth_basic_user_file"),
    ("auth_basic_user_file", "auth_basic"),
    ("limit_req_status", "limit_req"),
    ("proxy_ssl_trusted_certificate proxy_ssl_crl", "proxy_ssl_verify"),
    ("grpc_ssl_trusted_certificate", "grpc_ssl_verify"),
];

/// `written` are the sources of the draft, which get their verdict later.
pub(super) fn report(http: &Scope<'_>, written: &HashSet<Directive>, notes: &mut Notes) {
    visit(http, None, &[], written, notes);
}

/// `inherited` are the unused directives of the enclosing blocks.
fn visit<'a>(
    scope: &Scope<'a>,
    location: Option<&Statement>,
    inherited: &[&'a Statement],
    written: &HashSet<Directive>,
    notes: &mut Notes,
) {
    let block = scope.own();
    let is_used = |it: &Statement| notes.has_verdict(it.directive) || written.contains(&it.directive);
    let mut unused: Vec<_> = inherited.iter().copied().filter(|it| block.get(&it.name).is_none()).collect();
    let own = block.statements().iter().filter(|it| !is_used(it) && !lists(OF_OTHERS, &it.name));
    unused.extend(own.filter(|it| catalog::has_translator(&it.name)));
    if let Some(location) = location
        && is_used(location)
        && !ends_early(location, scope, notes)
    {
        for statement in unused.iter().filter(|it| !is_harmless(it, scope, written)) {
            let at = notes.position(location.directive).to_string();
            notes
                .lost(statement.directive, format!("the importer cannot apply this to the location at {at}"));
        }
    }
    unused.retain(|it| it.name != "try_files");
    for inner in block.any_of(&["server", "location"]) {
        let location = (inner.name == "location").then_some(inner);
        visit(&scope.enter(inner), location, &unused, written, notes);
    }
}

/// Whether the requests of a location do not reach its content, or a loss covers them already.
fn ends_early(location: &Statement, scope: &Scope<'_>, notes: &Notes) -> bool {
    let denies_all = scope
        .all(&["allow", "deny"])
        .first()
        .is_some_and(|it| it.name == "deny" && it.args.peek() == ["all"]);
    let mut statements = std::iter::once(location).chain(scope.own().statements());
    denies_all
        || scope.get("internal").is_some()
        || !scope.own().any_of(&["return", "rewrite", "if"]).is_empty()
        || statements.any(|it| notes.is_broken(it.directive))
}

/// Whether nginx ignores a directive in this location.
fn is_harmless(statement: &Statement, scope: &Scope<'_>, written: &HashSet<Directive>) -> bool {
    let name = statement.name.as_str();
    let pass = scope.own().statements().iter().find(|it| it.name.ends_with("_pass"));
    let is_fixed = !scope.own().any_of(&["empty_gif", "stub_status"]).is_empty();
    let only_leads_on = scope
        .own()
        .get("try_files")
        .is_some_and(|it| it.args.peek().last().is_some_and(|last| last.starts_with('@')));
    let sends_files = pass.is_none()
        && !is_fixed
        && !only_leads_on
        && scope.all(&["root", "alias"]).iter().any(|it| written.contains(&it.directive));
    if statement.is_off()
        || DEPENDENT.iter().any(|(names, needed)| lists(names, name) && scope.enabled(needed).is_none())
    {
        return true;
    }
    match name.split_once('_') {
        Some((module @ ("proxy" | "grpc" | "fastcgi"), setting)) => pass.is_none_or(|pass| {
            let has_tls = pass.args.peek().first().is_some_and(|url| url.contains("s://"));
            !pass.name.starts_with(module) || (setting.starts_with("ssl_") && !has_tls)
        }),
        // Only a directory listing needs `autoindex_*`, and only a request for a directory needs `index`.
        _ if lists("index autoindex_*", name) => true,
        _ if lists(OF_FILES, name) => !sends_files,
        // An earlier `all` has decided.
        _ if lists("allow deny", name) => true,
        _ if lists("client_max_body_size client_body_timeout", name) => pass.is_none() && !only_leads_on,
        // The response is that of the named location, nginx's own page, or too short to be compressed.
        _ if lists("add_header expires charset gzip gzip_types", name) => pass.is_none() && !sends_files,
        _ => false,
    }
}
