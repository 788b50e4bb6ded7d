//! Finds the syntax of nginx, Caddy and HAProxy in values where it is valid, but only literal text.

use toml::Value;

use super::Place;
use crate::finding::{Cause, Finding};
use crate::model::{
    Auth, Change, CheckKind, Conditions, Fallback, HeaderEdit, HeaderTest, Listed, Policy, Rule, Selector,
    Service, Template, TryFile,
};
use crate::text::problem::Fault;
use crate::values::foreign_variables::{capture, in_literal, in_template, lone_word, translations};

pub(super) fn findings(service: &Service) -> Vec<Finding> {
    let mut own = Table::new(Place::service(service));
    if service.site.as_ref().is_some_and(|site| site.names.iter().any(|name| name == "_")) {
        own.mistake(
            "names",
            Some(Fault::new("\"_\" is a host name here, and no default site", "write \"*\"")),
        );
    }
    if let Some(http) = &service.http {
        own.login("http.auth.login", http.auth.as_ref());
        own.headers("http.request_headers", &http.request_headers);
        own.headers("http.response_headers", &http.response_headers);
    }
    if let Some(CheckKind::Http(check)) = service.check.as_ref().map(|check| &check.kind) {
        own.mistake("check.path", in_literal(&check.path));
        own.mistake("check.headers", check.headers.iter().find_map(|line| in_literal(line)));
    }
    let mut found = own.found;
    for (position, rule) in service.rules.iter().enumerate() {
        found.extend(Table::new(Place::rule(service, position)).rule(rule));
    }
    for (position, policy) in service.policies.iter().enumerate() {
        found.extend(Table::new(Place::policy(service, position)).policy(policy));
    }
    found
}

/// A service, rule or policy, with its findings so far.
struct Table {
    place: Place,
    found: Vec<Finding>,
}

impl Table {
    fn new(place: Place) -> Self {
        Self { place, found: Vec::new() }
    }

    fn add(&mut self, cause: Cause, key: &str, fault: Option<Fault>) {
        self.found.extend(fault.map(|fault| self.place.key(key).finding(cause, fault.what, fault.remedy)));
    }

    fn mistake(&mut self, key: &str, fault: Option<Fault>) {
        self.add(Cause::ForeignSyntax, key, fault);
    }

    fn policy(mut self, policy: &Policy) -> Vec<Finding> {
        self.selector(policy.selector());
        self.login("auth.login", policy.auth.as_ref());
        self.headers("request_headers", &policy.request_headers);
        self.headers("response_headers", &policy.response_headers);
        self.found
    }

    fn rule(mut self, rule: &Rule) -> Vec<Finding> {
        self.selector(rule.selector());
        self.file_names(rule);
        for (name, value) in &rule.fastcgi.params {
            self.value(&format!("fastcgi.params.{name}"), value.as_ref());
        }
        if let Some(location) = &rule.redirect {
            let remedy = "write {1} for a group of `path_regex`, {rest} for what follows the rule's `path`, or %24 for a `$`";
            self.mistake(
                "redirect",
                in_template(location).or_else(|| capture(&location.to_string(), remedy)),
            );
        }
        if let Some(path) = rule.rewrite.as_ref().map(Template::to_string) {
            let remedy = "write {1} for a group of `path_regex`, or only the new prefix: what follows the rule's `path` is kept; for a `$`, write %24";
            self.mistake("rewrite", capture(&path, remedy).or_else(|| in_literal(&path)));
        }
        self.login("auth.login", rule.own_auth());
        let in_text = rule.text.as_deref().and_then(in_literal).map(|fault| {
            Fault::new(
                fault.what,
                format!("{}; to send it as it is, name a `file` with the text", fault.remedy),
            )
        });
        self.mistake("text", in_text);
        self.headers("request_headers", &rule.request_headers);
        self.headers("response_headers", &rule.response_headers);
        self.found
    }

    fn file_names(&mut self, rule: &Rule) {
        if let Some(Fallback::File(file)) = &rule.fallback
            && rule.fallback_script().is_none()
        {
            let script = file.trim_end_matches("{path}");
            if script.ends_with(".php") {
                self.add(Cause::UnusableScript, "fallback", Some(unlisted_script(script)));
            } else if file.contains('{') || translations(file).next().is_some() {
                let remedy = r#"write try_files = ["{path}", "{path}.html", "{path}/index.html"]"#;
                self.mistake("fallback", Some(Fault::new("a variable is literal text here", remedy)));
            }
        }
        let unlisted = rule.try_files.iter().find_map(|name| match name {
            // A media type makes the source public, so it is served.
            _ if rule.media_types.contains_key("php") => None,
            TryFile::Suffix(suffix) => {
                (suffix.ends_with(".php") && !rule.runs_scripts()).then_some("/**.php")
            }
            TryFile::Built(_) => None,
            TryFile::Fixed(file) => {
                (file.ends_with(".php") && !rule.lists_script(file)).then_some(file.as_str())
            }
        });
        self.add(Cause::UnusableScript, "try_files", unlisted.map(unlisted_script));
    }

    fn login(&mut self, key: &str, auth: Option<&Auth>) {
        self.mistake(key, auth.and_then(|auth| in_template(auth.login.as_ref()?)));
    }

    fn value(&mut self, key: &str, value: Option<&Template>) {
        match value.and_then(in_template) {
            Some(fault) => self.mistake(key, Some(fault)),
            None => self.add(Cause::LiteralText, key, value.and_then(lone_word)),
        }
    }

    fn headers(&mut self, key: &str, edits: &[HeaderEdit]) {
        for edit in edits {
            let key = format!("{key}.{}", edit.name);
            if edit.name.starts_with(['-', '+']) || (edit.name.contains('*') && !edit.is_pattern()) {
                let what = "a leading `-` or `+`, or a `*`, is part of the header's name here";
                let remedy = "write the exact name, with a value to set the header, { add = \"...\" } to add a line, or false to remove it";
                self.mistake(&key, Some(Fault::new(what, remedy)));
            }
            if let Change::Replace { to, .. } = &edit.change {
                self.mistake(&key, capture(&to.to_string(), "write {1} for a group of `regex`"));
            }
            self.value(&key, edit.value());
        }
    }

    /// A condition that matches too little opens a restriction. In an exception or a route, it lets nobody in.
    fn selector(&mut self, selector: Selector<'_>) {
        let cause = if selector.restricts { Cause::VoidRestriction } else { Cause::LiteralText };
        for (key, fault) in in_conditions(selector.when) {
            self.add(cause, &key, Some(fault));
        }
        for (key, fault) in selector.unless.iter().flat_map(in_conditions) {
            self.add(Cause::LiteralText, &format!("unless.{key}"), Some(fault));
        }
    }
}

fn unlisted_script(pattern: &str) -> Fault {
    let remedy =
        format!("add {pattern:?} to `scripts`, so that it runs (docs/web/php.md), or remove it here");
    Fault::new("this script counts as missing", remedy)
}

/// The faults with their keys.
fn in_conditions(when: &Conditions) -> Vec<(String, Fault)> {
    let mut faults = Vec::new();
    let lists = [
        ("path", &when.path, ("^", "(/|$)")),
        ("path_is", &when.path_is, ("^", "$")),
        ("path_ends", &when.path_ends, ("", "$")),
    ];
    for (key, paths, anchors) in lists {
        let fault = paths.iter().filter_map(Listed::value).find_map(|path| in_path(key, path, anchors));
        faults.extend(fault.map(|fault| (key.to_owned(), fault)));
    }
    if when.method.iter().any(|method| method.contains(['|', '*', '!', '^', '$'])) {
        let remedy = "write a list such as [\"GET\", \"HEAD\"], and `unless` for the opposite";
        faults.push((
            "method".to_owned(),
            Fault::new("this looks like a pattern, but is compared as text", remedy),
        ));
    }
    let headers = when.header.iter().map(|it| ("header", it));
    for (table, condition) in headers.chain(when.query.iter().map(|it| ("query", it))) {
        if let HeaderTest::OneOf(values) = &condition.test {
            let fault = values.iter().find_map(|value| in_header_condition(value));
            faults.extend(fault.map(|fault| (format!("{table}.{}", condition.name), fault)));
        }
    }
    faults
}

/// `anchors` make a regular expression match as `key` does.
fn in_path(key: &str, path: &str, (start, end): (&str, &str)) -> Option<Fault> {
    let (what, meant) = if path.ends_with('$') || ["|", "(.+)", "]+"].iter().any(|mark| path.contains(mark)) {
        (
            "this looks like a regular expression, but is compared as text",
            format!("path_regex = {}", Value::from(path)),
        )
    } else if [",/", " /", ",.", ", ."].iter().any(|mark| path.contains(mark)) {
        let separator = if path.contains(',') { ',' } else { ' ' };
        let paths: Vec<&str> = path.split(separator).map(str::trim).filter(|path| !path.is_empty()).collect();
        (
            "this looks like several paths, but is compared as one path",
            format!("{key} = {}", Value::from(paths)),
        )
    } else {
        return None;
    };
    let literal = Value::from(format!("{start}{}{end}", regex::escape(path)));
    Some(Fault::new(what, format!("write {meant}; or for exactly this text, path_regex = {literal}")))
}

/// The value may be a secret, so the remedy does not quote it.
fn in_header_condition(value: &str) -> Option<Fault> {
    // Media ranges such as `image/*` are real values.
    let has_wildcard = (value.starts_with('*') || value.ends_with('*')) && !value.ends_with("/*");
    let what = if has_wildcard || value.starts_with(['~', '^']) {
        "this looks like a pattern, but is compared as text".to_owned()
    } else {
        in_literal(value)?.what
    };
    let remedy = r"write { regex = '...' }, or true for any value; for exactly this text, escape it, as in { regex = '^\*$' }";
    Some(Fault::new(what, remedy))
}
