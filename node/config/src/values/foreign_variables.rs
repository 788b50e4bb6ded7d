//! Recognizes the variables of nginx, Caddy and HAProxy in a value.
//!
//! The value of a header may be a secret, so a message quotes only the variables that this module lists.

use std::sync::LazyLock;

use regex::Regex;

use crate::model::{Template, Variable};
use crate::text::problem::Fault;

/// Our variables, each with its spellings in nginx (`$`), HAProxy (`%`) and Caddy (braces).
const SPELLINGS: [(&str, &[&str]); 14] = [
    (
        "{client}",
        &["$remote_addr", "%[src]", "%ci", "{remote_host}", "{client_ip}", "{http.request.remote.host}"],
    ),
    ("{client_port}", &["$remote_port", "%[src_port]", "%cp", "{remote_port}"]),
    ("{scheme}", &["$scheme", "{http.request.scheme}"]),
    (
        "{host}",
        &["$host", "$http_host", "$server_name", "%[hdr(host)]", "%[req.hdr(host)]", "{http.request.host}"],
    ),
    ("{port}", &["$server_port", "%[dst_port]", "%fp", "{http.request.port}"]),
    ("{uri}", &["$request_uri", "%[capture.req.uri]", "%[pathq]", "%[url]", "%HU", "{http.request.uri}"]),
    ("{path}", &["$uri", "$document_uri", "%[path]", "%HP", "{http.request.uri.path}"]),
    ("{query}", &["$is_args$args", "$args", "$query_string", "%[query]", "%HQ", "{?query}"]),
    ("{request_id}", &["$request_id", "%[unique-id]", "%ID", "{http.request.uuid}"]),
    ("{client_subject}", &["$ssl_client_s_dn", "%[ssl_c_s_dn]", "{tls_client_subject}"]),
    ("{client_issuer}", &["$ssl_client_i_dn", "%[ssl_c_i_dn]", "{tls_client_issuer}"]),
    ("{client_serial}", &["$ssl_client_serial", "{tls_client_serial}"]),
    ("{client_fingerprint}", &["$ssl_client_fingerprint", "{tls_client_fingerprint}"]),
    (
        "{client_certificate}",
        &["$ssl_client_cert", "%[ssl_c_der,base64]", "{tls_client_certificate_der_base64}"],
    ),
];

/// Our variables with a name, each with the starts of its spellings.
const NAMED_SPELLINGS: [(&str, &[&str]); 3] = [
    ("{header.NAME}", &["$http_", "%[hdr(", "%[req.hdr(", "{http.request.header."]),
    ("{cookie.NAME}", &["$cookie_", "%[cook(", "%[req.cook(", "{http.request.cookie."]),
    ("{query.NAME}", &["$arg_", "%[urlp(", "%[url_param(", "{http.request.uri.query."]),
];

/// Anything that may be a variable in [`SPELLINGS`].
static CANDIDATE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\$is_args\$args|\$[a-z0-9_]+|%\[[^\]]+\]|%[a-zA-Z]{2}"));

/// Variables without an equivalent. Other words after a `$` are common in URLs, such as OData's `$filter`.
static UNSUPPORTED: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"://\$[a-zA-Z]|\$(proxy|remote|request|sent|server|ssl|time|upstream)_[a-z]|\$(hostname|msec)|%\[[a-z]",
    )
});

/// A variable of the user's own, or a password.
static LONE_WORD: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\$[a-zA-Z_]+$"));

static CAPTURE: LazyLock<Regex> = LazyLock::new(|| pattern(r"[$\\][1-9]"));

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is a valid constant")
}

/// Our spelling of another proxy's variable.
pub(crate) fn our_variable(foreign: &str) -> Option<&'static str> {
    fixed_variable(foreign).or_else(|| named_variable(foreign))
}

/// Our spelling of a variable for a header, cookie or parameter, anywhere in a text.
fn named_variable(text: &str) -> Option<&'static str> {
    let found = NAMED_SPELLINGS.iter().find(|(_, all)| all.iter().any(|start| text.contains(start)));
    found.map(|(ours, _)| *ours)
}

fn fixed_variable(foreign: &str) -> Option<&'static str> {
    let found = SPELLINGS.iter().find(|(_, all)| all.iter().any(|it| it.eq_ignore_ascii_case(foreign)));
    found.map(|(ours, _)| *ours)
}

/// The variables of other proxies in a text, each with our spelling.
pub(crate) fn translations(text: &str) -> impl Iterator<Item = (&str, &'static str)> {
    CANDIDATE.find_iter(text).filter_map(|found| Some((found.as_str(), fixed_variable(found.as_str())?)))
}

/// Checks a value that can have variables.
pub(crate) fn in_template(template: &Template) -> Option<Fault> {
    let text = template.to_string();
    let mut replacements: Vec<String> =
        translations(&text).map(|(foreign, ours)| format!("{ours} for {foreign}")).collect();
    for (name, _) in Variable::ALL {
        if text.contains(&format!("${{{name}}}")) {
            replacements.push(format!("{{{name}}} for ${{{name}}}"));
        }
    }
    let remedy = if !replacements.is_empty() {
        format!("write {}", replacements.join(", "))
    } else if text.contains("$proxy_add_x_forwarded_for") {
        "remove the header, and write forwarded = \"append\" in the table `http`".to_owned()
    } else if let Some(ours) = named_variable(&text) {
        format!("write {ours}")
    } else if UNSUPPORTED.is_match(&text) {
        "Cygnet has no such variable; docs/reference/rules.md lists those that it has".to_owned()
    } else if text.contains("?{query}") {
        return Some(Fault::new("{query} begins with its own `?`", "remove the `?` before it"));
    } else {
        return None;
    };
    Some(Fault::new("another program's variable is sent as literal text", remedy))
}

/// Checks a value in which [`in_template`] has found nothing for a variable that may just as well be text.
pub(crate) fn lone_word(template: &Template) -> Option<Fault> {
    let remedy = "if it is meant as one, docs/reference/rules.md lists those that Cygnet has";
    LONE_WORD
        .is_match(template.as_text()?)
        .then(|| Fault::new("this looks like a variable, but is sent as text", remedy))
}

/// Checks a value that cannot have variables.
pub(crate) fn in_literal(text: &str) -> Option<Fault> {
    let all = SPELLINGS.iter().flat_map(|(ours, foreign)| foreign.iter().chain([ours]));
    let braced = all.copied().find(|name| name.starts_with('{') && text.contains(name));
    let variable = translations(text).next().map(|(foreign, _)| foreign).or(braced)?;
    let remedy = "only `redirect`, `login`, `hash_header` and the edits of headers have such variables";
    Some(Fault::new(format!("{variable} is literal text here"), remedy))
}

pub(crate) fn capture(text: &str, remedy: &str) -> Option<Fault> {
    let found = CAPTURE.find(text)?.as_str();
    Some(Fault::new(format!("{found} is sent as literal text"), remedy))
}
