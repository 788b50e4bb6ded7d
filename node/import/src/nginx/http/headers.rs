//! Translates the changes to request and response headers. A block that has one `proxy_set_header` or `add_header` inherits none.

use super::variables::Constants;
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::nginx::upstream::Destination;
use crate::secrets::header_value;
use crate::{Directive, Notes, Value};

/// The headers that Cygnet manages itself.
const HOP_BY_HOP: [&str; 8] =
    ["connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// Header names, each with a template, or `false` to remove the header.
pub(super) type Edits = Vec<(String, Value)>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RequestHeaders {
    pub(super) edits: Edits,
    /// The directive that appends the client to `X-Forwarded-For`. Only a whole service can do so.
    pub(super) appends: Option<Directive>,
    /// Whether the server gets the name of the upstream as `Host`.
    pub(super) has_upstream_host: bool,
}

pub(super) fn is_edited(edits: &Edits, name: &str) -> bool {
    edits.iter().any(|(known, _)| known.eq_ignore_ascii_case(name))
}

pub(super) fn for_requests(
    to: &Destination<'_>,
    scope: &Scope<'_>,
    constants: &Constants,
    notes: &mut Notes,
) -> RequestHeaders {
    let default_port = if to.has_tls { ":443" } else { ":80" };
    let authority = if to.authority.starts_with("unix:") { to.host() } else { to.authority };
    let proxy_host = authority.strip_suffix(default_port).unwrap_or(authority);
    let mut headers = RequestHeaders { has_upstream_host: true, ..RequestHeaders::default() };
    for statement in scope.all(&[&format!("{}_set_header", to.module())]) {
        let Some(name) = editable_name(statement, notes) else { continue };
        let (canonical, value) =
            (name.to_ascii_lowercase(), statement.arg(1).replace("$proxy_host", proxy_host));
        let is_host = canonical == "host";
        headers.has_upstream_host &= !is_host;
        if value.strip_prefix("$http_") == Some(&canonical.replace('-', "_")) {
            continue;
        }
        if canonical == "x-forwarded-for" && value == "$proxy_add_x_forwarded_for" {
            headers.appends = Some(statement.directive);
            continue;
        }
        match constants.template(&value, scope) {
            Some(value) if !value.trim().is_empty() => add(&mut headers.edits, name, value),
            _ if is_host => {
                notes
                    .lost(statement.directive, "the value has no translation, so the client's `Host` passes");
            }
            value => {
                if value.is_none() {
                    notes.lost(statement.directive, "the value has no translation, so the header is removed");
                }
                remove(&mut headers.edits, name);
            }
        }
    }
    if headers.has_upstream_host {
        headers.edits.insert(0, ("Host".to_owned(), proxy_host.into()));
    }
    headers
}

/// `module` is the prefix of the proxy's directives, or `None` for a response of nginx itself.
pub(super) fn for_responses(
    module: Option<&str>,
    scope: &Scope<'_>,
    constants: &Constants,
    notes: &mut Notes,
) -> Edits {
    let mut edits = Edits::new();
    if let Some(module) = module {
        for statement in scope.all(&[&format!("{module}_hide_header")]) {
            editable_name(statement, notes).into_iter().for_each(|name| remove(&mut edits, name));
        }
        if let Some(tokens) = scope.get("server_tokens").filter(|tokens| tokens.is_off()) {
            notes.translated(tokens.directive);
            remove(&mut edits, "Server");
        }
    }
    for statement in scope.all(&["add_header"]) {
        let Some(name) = editable_name(statement, notes) else { continue };
        let (directive, is_for_errors) = (statement.directive, statement.has("always"));
        match constants.template(statement.arg(1), scope) {
            _ if module.is_none() && name.eq_ignore_ascii_case("content-type") => {}
            _ if module.is_some() && name.eq_ignore_ascii_case("set-cookie") => {
                notes.lost(directive, "the cookie is not set, because it would replace those of the server");
            }
            None => notes.lost(directive, "the value has no translation, so the header is not added"),
            Some(value) if value.trim().is_empty() => {}
            Some(value) => {
                if !is_for_errors {
                    notes.minor(directive, "error responses get the header too");
                }
                if module.is_some() && !is_edited(&edits, name) {
                    notes.minor(directive, "the header replaces one of the same name from the server");
                }
                add(&mut edits, name, value);
            }
        }
    }
    edits
}

fn editable_name<'s>(statement: &'s Statement, notes: &mut Notes) -> Option<&'s str> {
    let name = statement.arg(0);
    if HOP_BY_HOP.contains(&name.to_ascii_lowercase().replace('_', "-").as_str()) {
        notes.not_needed(statement.directive, "Cygnet manages connections and WebSocket upgrades itself");
        return None;
    }
    if name.is_empty() || !name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it)) {
        notes.lost(statement.directive, "this is not the name of a header");
        return None;
    }
    notes.translated(statement.directive);
    Some(name)
}

/// Sets a header. Where nginx would send two lines, their values are joined.
fn add(edits: &mut Edits, name: &str, value: String) {
    let value = match edits.extract_if(.., |(known, _)| known.eq_ignore_ascii_case(name)).last() {
        Some((_, Value::Text(earlier) | Value::Secret(earlier))) if earlier != value => {
            format!("{earlier}, {value}")
        }
        _ => value,
    };
    edits.push((name.to_owned(), header_value(name, value)));
}

fn remove(edits: &mut Edits, name: &str) {
    if !is_edited(edits, name) {
        edits.push((name.to_owned(), false.into()));
    }
}
