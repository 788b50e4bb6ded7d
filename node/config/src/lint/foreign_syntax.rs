//! Finds the syntax of nginx, Caddy and HAProxy in values where it is valid, but only literal text.
//!
//! The value of a header may be a secret, so a warning quotes only the variables that this module lists.

use std::sync::LazyLock;

use regex::Regex;

use crate::model::{
    Change, CheckKind, Conditions, Fallback, HeaderEdit, HeaderTest, Listed, Piece, Policy, Rule, Selector,
    Service, Template, TryFile, Variable,
};
use crate::text::problem::Fault;
use crate::{CLUSTER_FILE, Problem};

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
        r"^\$[a-zA-Z_]+$|://\$[a-zA-Z]|\$(proxy|remote|request|sent|server|ssl|time|upstream)_[a-z]|\$(hostname|msec)|%\[[a-z]",
    )
});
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

/// The warnings for one service or site.
pub(crate) fn warnings(service: &Service) -> Vec<Problem> {
    let mut found = Findings::default();
    if service.site.as_ref().is_some_and(|site| site.names.iter().any(|name| name == "_")) {
        let remedy = "write \"*\"";
        found.add("names", Some(Fault::new("\"_\" is a host name here, and no default site", remedy)));
    }
    if let Some(http) = &service.http {
        found.add("http.auth.login", http.auth.as_ref().and_then(|auth| in_url(auth.login.as_ref()?)));
        found.headers("http.request_headers", &http.request_headers);
        found.headers("http.response_headers", &http.response_headers);
    }
    if let Some(CheckKind::Http(check)) = service.check.as_ref().map(|check| &check.kind) {
        found.add("check.path", in_literal(&check.path));
        found.add("check.headers", check.headers.iter().find_map(|line| in_literal(line)));
    }
    for (index, rule) in service.rules.iter().enumerate() {
        found.rule(&format!("rule[#{}]", index + 1), rule);
    }
    for (index, policy) in service.policies.iter().enumerate() {
        found.policy(&format!("policy[#{}]", index + 1), policy);
    }
    let problems = found.0.into_iter().map(|(key, Fault { what, remedy })| {
        Problem::new(CLUSTER_FILE, format!("{}[{}].{key}", service.table(), service.name), what, remedy)
    });
    problems.collect()
}

/// Faults, each with its key within the service.
#[derive(Default)]
struct Findings(Vec<(String, Fault)>);

impl Findings {
    fn add(&mut self, key: &str, fault: Option<Fault>) {
        self.0.extend(fault.map(|fault| (key.to_owned(), fault)));
    }

    fn selector(&mut self, key: &str, selector: Selector<'_>) {
        self.conditions(key, selector.when);
        for exception in selector.unless {
            self.conditions(&format!("{key}.unless"), exception);
        }
    }

    fn policy(&mut self, key: &str, policy: &Policy) {
        self.selector(key, policy.selector());
        self.add(
            &format!("{key}.auth.login"),
            policy.auth.as_ref().and_then(|auth| in_url(auth.login.as_ref()?)),
        );
        self.headers(&format!("{key}.request_headers"), &policy.request_headers);
        self.headers(&format!("{key}.response_headers"), &policy.response_headers);
    }

    fn rule(&mut self, key: &str, rule: &Rule) {
        self.selector(key, rule.selector());
        if let Some(Fallback::File(file)) = &rule.fallback {
            self.add(&format!("{key}.fallback"), in_fallback(file));
        }
        if rule.try_files.iter().any(|(TryFile::Suffix(name) | TryFile::Fixed(name))| name.ends_with(".php"))
        {
            self.add(&format!("{key}.try_files"), Some(runs_no_php()));
        }
        if let Some(location) = &rule.redirect {
            let remedy =
                "write {1} for a group of `path_regex`, or write {rest} for what follows the rule's `path`";
            self.add(&format!("{key}.redirect"), in_url(location));
            self.add(&format!("{key}.redirect"), capture(&location.to_string(), remedy));
        }
        if let Some(path) = rule.rewrite.as_ref().map(Template::to_string) {
            let remedy = "write {1} for a group of `path_regex`, or only the new prefix: what follows the rule's `path` is kept";
            self.add(&format!("{key}.rewrite"), capture(&path, remedy).or_else(|| in_literal(&path)));
        }
        self.add(&format!("{key}.auth.login"), rule.own_auth().and_then(|auth| in_url(auth.login.as_ref()?)));
        self.add(&format!("{key}.text"), rule.text.as_deref().and_then(in_literal));
        self.headers(&format!("{key}.request_headers"), &rule.request_headers);
        self.headers(&format!("{key}.response_headers"), &rule.response_headers);
    }

    fn headers(&mut self, key: &str, edits: &[HeaderEdit]) {
        for edit in edits {
            let key = format!("{key}.{}", edit.name);
            if edit.name.starts_with(['-', '+']) || (edit.name.contains('*') && !edit.is_pattern()) {
                let what = "a leading `-` or `+`, or a `*`, is part of the header's name here";
                let remedy = "write the exact name, with a value to set the header, { add = \"...\" } to add a line, or false to remove it";
                self.add(&key, Some(Fault::new(what, remedy)));
            }
            if let Change::Replace { to, .. } = &edit.change {
                self.add(&key, capture(&to.to_string(), "write {1} for a group of `regex`"));
            }
            self.add(&key, edit.value().and_then(in_template));
        }
    }

    fn conditions(&mut self, key: &str, when: &Conditions) {
        for (name, paths) in
            [("path", &when.path), ("path_is", &when.path_is), ("path_ends", &when.path_ends)]
        {
            if paths.iter().filter_map(Listed::value).any(|path| resembles_regex(path)) {
                let what = "this looks like a regular expression, but is compared as text";
                self.add(&format!("{key}.{name}"), Some(Fault::new(what, "write `path_regex`")));
            }
        }
        if when.method.iter().any(|method| method.contains(['|', '*', '!', '^', '$'])) {
            let what = "this looks like a pattern, but is compared as text";
            let remedy = "write a list such as [\"GET\", \"HEAD\"], and `unless` for the opposite";
            self.add(&format!("{key}.method"), Some(Fault::new(what, remedy)));
        }
        let headers = when.header.iter().map(|it| ("header", it));
        for (table, condition) in headers.chain(when.query.iter().map(|it| ("query", it))) {
            if let HeaderTest::OneOf(values) = &condition.test {
                let fault = values.iter().find_map(|value| in_header_condition(value));
                self.add(&format!("{key}.{table}.{}", condition.name), fault);
            }
        }
    }
}

fn in_fallback(file: &str) -> Option<Fault> {
    if file.contains('{') || translations(file).next().is_some() {
        let remedy = r#"write try_files = ["{path}", "{path}.html", "{path}/index.html"]"#;
        return Some(Fault::new("a variable is literal text here", remedy));
    }
    file.ends_with(".php").then(runs_no_php)
}

fn runs_no_php() -> Fault {
    let remedy = "write fallback = \"servers\" instead, with a web server that does (docs/web/php.md)";
    Fault::new("Cygnet does not run PHP", remedy)
}

fn resembles_regex(path: &str) -> bool {
    path.ends_with('$') || ["|", "(.+)", "]+"].iter().any(|mark| path.contains(mark))
}

fn in_header_condition(value: &str) -> Option<Fault> {
    // Media ranges such as `image/*` are real values.
    let has_wildcard = (value.starts_with('*') || value.ends_with('*')) && !value.ends_with("/*");
    if has_wildcard || value.starts_with(['~', '^']) {
        let remedy = "write { regex = '...' }, or true for any value";
        return Some(Fault::new("this looks like a pattern, but is compared as text", remedy));
    }
    in_literal(value)
}

/// The variables of other proxies in a text, each with our spelling.
fn translations(text: &str) -> impl Iterator<Item = (&str, &'static str)> {
    CANDIDATE.find_iter(text).filter_map(|found| Some((found.as_str(), fixed_variable(found.as_str())?)))
}

/// Checks the target of a redirect.
fn in_url(url: &Template) -> Option<Fault> {
    in_template(url).or_else(|| unencoded_parameter(url))
}

/// Finds a variable in the query whose value may have `&` or `+`.
fn unencoded_parameter(url: &Template) -> Option<Fault> {
    let query = url.0.iter().position(|piece| matches!(piece, Piece::Text(text) if text.contains('?')))?;
    let found = url.0[query..].iter().find(|piece| {
        matches!(
            piece,
            Piece::Variable(
                Variable::Uri
                    | Variable::Path
                    | Variable::Query
                    | Variable::Rest
                    | Variable::ClientSubject
                    | Variable::ClientIssuer
                    | Variable::ClientCertificate
            )
        )
    })?;
    let what =
        format!("{found} is not encoded in this query, so a value with `&` or `+` does not arrive whole");
    Some(Fault::new(what, format!("write {}", Piece::Encoded(Box::new(found.clone())))))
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

/// Checks a value that cannot have variables.
fn in_literal(text: &str) -> Option<Fault> {
    let all = SPELLINGS.iter().flat_map(|(ours, foreign)| foreign.iter().chain([ours]));
    let braced = all.copied().find(|name| name.starts_with('{') && text.contains(name));
    let variable = translations(text).next().map(|(foreign, _)| foreign).or(braced)?;
    let remedy = "only `redirect`, `login`, `hash_header` and the edits of headers have such variables";
    Some(Fault::new(format!("{variable} is literal text here"), remedy))
}

fn capture(text: &str, remedy: &str) -> Option<Fault> {
    let found = CAPTURE.find(text)?.as_str();
    Some(Fault::new(format!("{found} is sent as literal text"), remedy))
}
