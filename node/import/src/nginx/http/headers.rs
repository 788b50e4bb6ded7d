//! Translates the changes to request headers. A block that has one `proxy_set_header` inherits none.

use super::variables::{Constants, map_default};
use crate::draft::edits::{self, Edit, REMOVE, header_value};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::nginx::upstream::Destination;
use crate::report::{Directive, Notes};

/// The headers that Cygnet manages itself.
const HOP_BY_HOP: [&str; 8] =
    ["connection", "content-length", "expect", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RequestHeaders {
    pub(super) edits: Vec<Edit>,
    /// The directive that appends the client to `X-Forwarded-For`. Only a whole service can do so.
    pub(super) appends: Option<Directive>,
    /// Whether a value has no translation.
    pub(super) is_incomplete: bool,
}

/// `supplied` are the values that Cygnet sends by itself, each after the name of its header.
pub(super) fn for_requests(
    to: &Destination<'_>,
    supplied: &[(&str, &str)],
    scope: &Scope<'_>,
    constants: &Constants,
    notes: &mut Notes,
) -> RequestHeaders {
    let default_port = if to.has_tls { ":443" } else { ":80" };
    let authority = if to.authority.starts_with("unix:") { to.host() } else { to.authority };
    let proxy_host = authority.strip_suffix(default_port).unwrap_or(authority);
    let mut headers = RequestHeaders { edits: invalid_names(scope, notes), ..RequestHeaders::default() };
    let mut has_host = false;
    for statement in scope.all(&[&format!("{}_set_header", to.module())]) {
        if statement.arg(0).eq_ignore_ascii_case("upgrade") && statement.arg(1).is_empty() {
            notes.translated(statement.directive);
            edits::push(&mut headers.edits, "Upgrade", REMOVE);
            continue;
        }
        let Some(name) = editable_name(statement, notes) else { continue };
        let canonical = name.to_ascii_lowercase();
        let value = statement.arg(1).replace("$proxy_host", proxy_host);
        let own_value = format!("$http_{}", canonical.replace('-', "_"));
        has_host |= canonical == "host";
        if (value == own_value && !name.contains('_')) || supplied.contains(&(&canonical, &value)) {
            continue;
        }
        // Behind a trusted proxy, nginx appends the client, and `forwarded = "append"` would append that proxy.
        if canonical == "x-forwarded-for"
            && value == "$proxy_add_x_forwarded_for"
            && !constants.trusts_proxies
        {
            headers.appends = Some(statement.directive);
            continue;
        }
        if value == "$proxy_add_x_forwarded_for" {
            for change in [
                "{header.x-forwarded-for}, {client}".into(),
                edits::change("default", name, "{client}".to_owned()),
            ] {
                edits::push(&mut headers.edits, name, change);
            }
            continue;
        }
        let default = value
            .strip_prefix('$')
            .and_then(|variable| map_default(variable, (&own_value, &own_value), scope));
        let template = constants.template(default.unwrap_or(&value), scope);
        headers.is_incomplete |= template.is_none();
        let is_repeated = edits::get(&headers.edits, name).is_some();
        match template {
            Some(template) if !template.trim().is_empty() => {
                if edits::has_optional_part(&template) {
                    notes.lost(statement.directive, edits::OPTIONAL_PART);
                }
                if template.contains("{cookie.") {
                    notes.minor(
                        statement.directive,
                        "the case of the cookie's name matters, and only `;` ends it",
                    );
                }
                let change = match default {
                    Some(_) => edits::change("default", name, template),
                    None if is_repeated && canonical != "host" => edits::change("add", name, template),
                    None => header_value(name, template),
                };
                edits::push(&mut headers.edits, name, change);
            }
            _ if canonical == "host" => {
                notes
                    .lost(statement.directive, "the value has no translation, so the client's `Host` passes");
            }
            template => {
                if template.is_none() {
                    notes.lost(statement.directive, "the value has no translation, so the header is removed");
                }
                if !is_repeated {
                    edits::push(&mut headers.edits, name, REMOVE);
                }
            }
        }
    }
    if !has_host {
        headers.edits.insert(0, ("Host".to_owned(), proxy_host.into()));
    }
    headers
}

/// Adds the edits that undo those of a `protected` location. Cygnet applies these to the subrequest too, and nginx does not.
pub(super) fn restore_for_login(protected: &Scope<'_>, of_login: &mut Vec<Edit>) {
    // Cygnet sets these itself, or withholds them.
    const NAMES: [&str; 7] =
        ["host", "authorization", "proxy-authorization", "cookie", "forwarded", "x-real-ip", "range"];
    const PREFIXES: [&str; 4] = ["x-forwarded-", "x-original-", "content-", "if-"];
    for directive in ["proxy_set_header", "grpc_set_header"] {
        for statement in protected.all(&[directive]) {
            let Some(name) = statement.args.peek().first() else { continue };
            let canonical = name.to_ascii_lowercase();
            let is_managed = NAMES.contains(&canonical.as_str())
                || HOP_BY_HOP.contains(&canonical.as_str())
                || PREFIXES.iter().any(|prefix| canonical.starts_with(prefix));
            let is_valid = canonical.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            if is_valid && !is_managed && edits::get(of_login, name).is_none() {
                edits::push(of_login, name, format!("{{header.{canonical}}}").into());
            }
        }
    }
}

/// Removes the client's headers that nginx drops. Servers read `_` and `.` as `-`, or trust names such as `SCRIPT_NAME`.
fn invalid_names(scope: &Scope<'_>, notes: &mut Notes) -> Vec<Edit> {
    let [drops_invalid, permits_underscores] = ["ignore_invalid_headers", "underscores_in_headers"]
        .map(|name| scope.get(name).inspect(|it| notes.translated(it.directive)).map(|it| !it.is_off()));
    let patterns: &[&str] = match (drops_invalid, permits_underscores) {
        (Some(false), _) => &[],
        (_, Some(true)) => &["*.*"],
        _ => &["*_*", "*.*"],
    };
    patterns.iter().map(|pattern| ((*pattern).to_owned(), REMOVE)).collect()
}

pub(super) fn is_hop_by_hop(name: &str) -> bool {
    HOP_BY_HOP.contains(&name.to_ascii_lowercase().replace('_', "-").as_str())
}

pub(super) fn editable_name<'s>(statement: &'s Statement, notes: &mut Notes) -> Option<&'s str> {
    let name = statement.arg(0);
    if is_hop_by_hop(name) {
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
